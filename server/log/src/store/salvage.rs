//! Reads the whole commands of a shard whose files are damaged. That needs no index, heads or hard state, and writes
//! nothing.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_core::Command;
use bytes::Bytes;

use super::snapshot::{FOLDER, Folder, KEPT, Snapshot, first_record};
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
}

/// Records and events that a [`Salvage`] could not read.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Number of records that are damaged or missing, by the segment in or after which they were.
    pub records: BTreeMap<PathBuf, u64>,
    /// Number of events in them, including deleted ones. Damage at the very end of the log may hide more.
    pub events: u64,
}

/// One pass, from the oldest record to the newest.
struct Pass<'a, E> {
    take: &'a mut dyn FnMut(u64, Command) -> Result<(), E>,
    frontier: Frontier,
    losses: Losses,
    /// True if records were lost since the last command with events.
    may_skip: bool,
    /// Number of events that the log has had at least, or may have had after a loss.
    events: u64,
}

impl Salvage {
    /// Finds the files in a shard's folder.
    ///
    /// # Errors
    /// The folder of the snapshot cannot be listed.
    pub fn new(disk: Arc<dyn Disk>, shard_dir: &Path, options: &LogOptions) -> io::Result<Self> {
        let folder = Folder { path: shard_dir.join(FOLDER), log_id: options.log_id };
        let snapshot = folder.current(&*disk).ok().flatten();
        let generation = match &snapshot {
            Some(snapshot) => Some(snapshot.generation),
            // Later ones are unfinished.
            None => folder.generations(&*disk)?.into_iter().min(),
        };
        Ok(Self {
            disk,
            log_id: options.log_id,
            archive: options.archive.as_ref().map(|archive| Arc::clone(&archive.store)),
            live: shard_dir.join("log"),
            kept: generation.map(|generation| (folder.of(generation), first_record(generation))),
            snapshot,
        })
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
        events: u64,
        take: &mut dyn FnMut(u64, Command) -> Result<(), E>,
    ) -> Result<Losses, E> {
        let mut pass = Pass {
            take,
            frontier: Frontier::default(),
            losses: Losses::default(),
            may_skip: false,
            events,
        };
        let mut first_live = 1;
        if let Some((dir, first)) = &self.kept {
            let entries = self.snapshot.as_ref().map_or(*first..*first, Snapshot::entries);
            self.read_folder(dir, entries, &mut pass)?;
            first_live = self.firsts(&self.live)?.first().copied().unwrap_or(1);
        }
        if let Some(snapshot) = &self.snapshot {
            pass.losses.events += snapshot.position().saturating_sub(pass.frontier.next_position);
            pass.frontier = snapshot.frontier.clone();
            pass.may_skip = false;
            first_live = snapshot.first_live();
        }
        self.read_folder(&self.live, first_live..first_live, &mut pass)?;
        pass.losses.events += pass.events.saturating_sub(pass.frontier.next_position);
        Ok(pass.losses)
    }

    /// Reads the records from `known.start` on. They are known to reach `known.end`.
    fn read_folder<E: From<io::Error>>(
        &self,
        dir: &Path,
        mut known: Range<u64>,
        pass: &mut Pass<'_, E>,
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
                pass.lose(&file, known.start..index);
                known.start = index + 1;
                // Earlier releases have refused commands that they could not decode.
                if record.kind == RecordKind::Command
                    && let Ok(command) = Command::decode(record.payload)
                {
                    pass.offer(index, command)?;
                }
            }
            let end = next.unwrap_or(marked_end.max(known.end));
            pass.lose(&file, known.start..end);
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

impl<E> Pass<'_, E> {
    fn lose(&mut self, file: &Path, records: Range<u64>) {
        if !records.is_empty() {
            *self.losses.records.entry(file.to_owned()).or_default() += records.end - records.start;
            self.may_skip = true;
        }
    }

    fn offer(&mut self, entry: u64, command: Command) -> Result<(), E> {
        let next = self.frontier.next_position;
        let skipped = command.position().map_or(0, |position| position.saturating_sub(next));
        if entry >= KEPT {
            // A snapshot has no refused commands.
            self.frontier.next_position += skipped + command.events();
        } else if let Some(after) = self.after(&command, if self.may_skip { skipped } else { 0 }) {
            self.frontier = after;
        } else {
            // Right after a loss, a refused command can pass for an accepted one. The true ones then do not fit.
            if let Some(position) = command.position().filter(|_| !self.losses.records.is_empty()) {
                self.events = self.events.max(position + command.events());
            }
            return Ok(());
        }
        self.losses.events += skipped;
        self.may_skip &= command.position().is_none();
        (self.take)(entry, command)
    }

    /// Returns the frontier after a command, if the log has accepted it behind `skipped` lost events.
    fn after(&self, command: &Command, skipped: u64) -> Option<Frontier> {
        let mut frontier = self.frontier.clone();
        frontier.next_position += skipped;
        frontier.assume_lost_before(command);
        frontier.accepts(command).then(|| {
            frontier.advance(command);
            frontier
        })
    }
}
