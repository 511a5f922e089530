//! Reads the whole commands of a shard whose files are damaged. That needs no index, heads or hard state, and writes
//! nothing.

mod history;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_core::Command;
use bytes::Bytes;

use self::history::{History, Search};
use super::snapshot::{FOLDER, Folder, Snapshot, first_record};
use crate::archive::Archive;
use crate::archive::pointer::Pointer;
use crate::disk::Disk;
use crate::error::OpenError;
use crate::index::Frontier;
use crate::options::LogOptions;
use crate::record::RecordKind;
use crate::repair::{Remains, firsts, open};
use crate::segment::{self, SegmentId};

/// The snapshot and the log of a shard that no node uses.
pub struct Salvage {
    disk: Arc<dyn Disk>,
    log_id: [u8; 16],
    archive: Option<Arc<dyn Archive>>,
    live: PathBuf,
    /// Folder and first record of the kept commands, if there is a snapshot.
    kept: Option<(PathBuf, u64)>,
    /// Description of that snapshot, unless it is damaged.
    snapshot: Option<Snapshot>,
    /// Entries of the commands that fit behind a loss, but were refused, in order.
    refused: Vec<u64>,
}

/// Records and events that a [`Salvage`] could not read.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Number of records that are damaged or missing, by the segment in or after which they were.
    pub records: BTreeMap<PathBuf, u64>,
    /// Number of events in them, including deleted ones. Damage at the very end of the log may hide more.
    pub events: u64,
}

/// Things that a pass meets, from the oldest record to the newest.
enum Found<'a> {
    /// A whole command, with its entry.
    Command(u64, &'a Command),
    /// Records in or after `file` that are damaged or missing.
    Loss { file: &'a Path, records: u64 },
    /// The frontier is `None` if the description of the snapshot is damaged.
    EndOfSnapshot(Option<&'a Frontier>),
}

type Meet<'a, E> = &'a mut dyn FnMut(Found<'_>) -> Result<(), E>;

impl Salvage {
    /// Reads the files in a shard's folder once, to learn which commands were accepted.
    ///
    /// # Errors
    /// A folder cannot be listed; the archive does not answer.
    pub fn new(disk: Arc<dyn Disk>, shard_dir: &Path, options: &LogOptions) -> io::Result<Self> {
        let folder = Folder { path: shard_dir.join(FOLDER), log_id: options.log_id };
        let snapshot = folder.current(&*disk).ok().flatten();
        let generation = match &snapshot {
            Some(snapshot) => Some(snapshot.generation),
            // Later ones are unfinished.
            None => folder.generations(&*disk)?.into_iter().min(),
        };
        let mut salvage = Self {
            disk,
            log_id: options.log_id,
            archive: options.archive.as_ref().map(|archive| Arc::clone(&archive.store)),
            live: shard_dir.join("log"),
            kept: generation.map(|generation| (folder.of(generation), first_record(generation))),
            snapshot,
            refused: Vec::new(),
        };
        let mut search = Search::new();
        salvage.pass(&mut |found| -> io::Result<()> {
            search.take(found);
            Ok(())
        })?;
        salvage.refused = search.finish();
        Ok(salvage)
    }

    /// Returns the base of the snapshot, if there is a whole one.
    pub fn base(&self) -> Option<Bytes> {
        self.snapshot.as_ref()?.base(&*self.disk).ok()
    }

    /// Gives each whole command that was not refused to `take`, with its entry, in regional order. The log is known to
    /// have had at least `events` events.
    ///
    /// # Errors
    /// Those of `take`; a folder cannot be listed; the archive does not answer.
    pub fn read<E: From<io::Error>>(
        &self,
        mut events: u64,
        take: &mut dyn FnMut(u64, Command) -> Result<(), E>,
    ) -> Result<Losses, E> {
        let mut history = History::default();
        let mut losses = Losses::default();
        self.pass(&mut |found| -> Result<(), E> {
            match found {
                Found::Command(entry, command) => {
                    let is_refused = self.refused.binary_search(&entry).is_ok();
                    if !is_refused && let Some(skipped) = history.follow(entry, command) {
                        losses.events += skipped;
                        return take(entry, command.clone());
                    }
                    // A refused command still tells how far the log may have come.
                    if let Some(first) = command.position().filter(|_| !losses.records.is_empty()) {
                        events = events.max(first + command.events());
                    }
                }
                Found::Loss { file, records } => {
                    *losses.records.entry(file.to_owned()).or_default() += records;
                    history.lose();
                }
                Found::EndOfSnapshot(frontier) => {
                    let end = frontier.map_or(0, |frontier| frontier.next_position);
                    losses.events += end.saturating_sub(history.frontier.next_position);
                    history.leave_snapshot(frontier);
                }
            }
            Ok(())
        })?;
        losses.events += events.saturating_sub(history.frontier.next_position);
        Ok(losses)
    }

    fn pass<E: From<io::Error>>(&self, meet: Meet<'_, E>) -> Result<(), E> {
        let mut first_live = 1;
        if let Some((dir, first)) = &self.kept {
            let snapshot = self.snapshot.as_ref();
            self.read_folder(dir, snapshot.map_or(*first..*first, Snapshot::entries), meet)?;
            meet(Found::EndOfSnapshot(snapshot.map(|snapshot| &snapshot.frontier)))?;
            first_live = match snapshot {
                Some(snapshot) => snapshot.first_live(),
                None => self.firsts(&self.live)?.first().copied().unwrap_or(1),
            };
        }
        self.read_folder(&self.live, first_live..first_live, meet)
    }

    /// Reads the records from `known.start` on. They are known to reach `known.end`.
    fn read_folder<E: From<io::Error>>(
        &self,
        dir: &Path,
        mut known: Range<u64>,
        meet: Meet<'_, E>,
    ) -> Result<(), E> {
        let mut firsts = self.firsts(dir)?;
        if firsts.first().is_none_or(|first| known.start < *first) {
            firsts.insert(0, known.start);
        }
        for (nth, first) in firsts.iter().copied().enumerate() {
            let file = segment::path(dir, first);
            let next = firsts.get(nth + 1).copied();
            let Remains { records, marked_end } = self.remains(dir, first)?;
            let is_its = |index: &u64| first <= *index && next.is_none_or(|next| *index < next);
            for (index, record) in records.into_iter().filter(|(index, _)| is_its(index)) {
                if index < known.start {
                    continue;
                }
                lose(&file, known.start..index, meet)?;
                known.start = index + 1;
                // Earlier releases have refused commands that they could not decode.
                if record.kind == RecordKind::Command
                    && let Ok(command) = Command::decode(record.payload)
                {
                    meet(Found::Command(index, &command))?;
                }
            }
            let end = next.unwrap_or(marked_end.max(known.end));
            lose(&file, known.start..end, meet)?;
            known.start = known.start.max(end);
        }
        Ok(())
    }

    fn firsts(&self, dir: &Path) -> io::Result<Vec<u64>> {
        match firsts(&*self.disk, dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            firsts => firsts,
        }
    }

    fn remains(&self, dir: &Path, first: u64) -> io::Result<Remains> {
        let Some(file) = open(&*self.disk, dir, first)? else { return Ok(Remains::default()) };
        let id = SegmentId::of_damaged(&*file, self.log_id, first);
        let Ok(Some(pointer)) = Pointer::read(&*file, id) else { return Ok(Remains::of(file, id)) };
        let archive =
            self.archive.as_ref().ok_or_else(|| io::Error::other(OpenError::NoArchive))?;
        let mut remains = Remains { marked_end: pointer.end, ..Remains::default() };
        for object in &pointer.objects {
            let records = archive.get(&object.name)?.and_then(|bytes| object.decode(&bytes));
            let records = records.into_iter().flatten().filter(|it| it.index < pointer.end);
            remains.records.extend(records.map(|record| (record.index, record)));
        }
        Ok(remains)
    }
}

fn lose<E>(file: &Path, records: Range<u64>, meet: Meet<'_, E>) -> Result<(), E> {
    if records.is_empty() {
        return Ok(());
    }
    meet(Found::Loss { file, records: records.end - records.start })
}
