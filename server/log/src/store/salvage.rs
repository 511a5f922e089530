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

use self::history::{History, Search, Verdict};
use super::format3::first_record;
use super::manifest::Part;
use super::snapshot::{FOLDER, Folder, Layout, Snapshot};
use crate::archive::ArchiveOptions;
use crate::archive::part::{PartObject, file_with};
use crate::archive::pointer::Pointer;
use crate::disk::Disk;
use crate::error::OpenError;
use crate::hard_state;
use crate::index::Frontier;
use crate::options::LogOptions;
use crate::record::RecordKind;
use crate::repair::{Remains, firsts, open};
use crate::segment::{self, SegmentId};

/// The snapshot and the log of a shard that no node uses.
pub struct Salvage {
    disk: Arc<dyn Disk>,
    log_id: [u8; 16],
    archive: Option<ArchiveOptions>,
    live: PathBuf,
    /// Segments with the kept commands, oldest first, if there is a snapshot.
    kept: Option<Vec<Segments>>,
    /// Description of that snapshot, unless it is damaged.
    snapshot: Option<Snapshot>,
    /// Last entry and frontier of the newest saved state.
    saved: Option<(u64, Frontier)>,
    verdict: Verdict,
}

/// Consecutive segments in one folder.
struct Segments {
    dir: PathBuf,
    log_id: [u8; 16],
    /// First record of each.
    firsts: Vec<u64>,
    /// Records that they are known to have.
    known: Range<u64>,
    /// Present for a part in the archive: its object, and the size of the segment in it.
    object: Option<(Arc<PartObject>, u64)>,
}

/// Records and events that a [`Salvage`] could not read.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Number of records that are damaged or missing, by the segment in or after which they were.
    pub records: BTreeMap<PathBuf, u64>,
    /// Number of events in them, including deleted ones, and in the commands behind them that may have been left out
    /// wrongly. Damage at the very end of the log may hide more.
    pub events: u64,
}

/// Things that a pass meets, from the oldest record to the newest.
enum Found<'a> {
    /// A whole command, with its entry.
    Command(u64, &'a Command),
    /// Records in or after `file` that are damaged or missing.
    Loss { file: &'a Path, records: Range<u64> },
    /// The frontier is `None` if the description of the snapshot is damaged.
    EndOfSnapshot(Option<&'a Frontier>),
    /// The saved state has applied the records up to here.
    Saved(&'a Frontier),
}

type Meet<'a, E> = &'a mut dyn FnMut(Found<'_>) -> Result<(), E>;

impl Salvage {
    /// Returns the base of a shard's snapshot, if there is a whole one.
    pub fn base(disk: &dyn Disk, shard_dir: &Path, options: &LogOptions) -> Option<Bytes> {
        let folder = Folder { path: shard_dir.join(FOLDER), log_id: options.log_id };
        folder.described(disk)?.base(disk).ok()
    }

    /// Reads the files in a shard's folder once, to learn which commands were accepted. `saved` has the last entry and the
    /// frontier of the newest saved state.
    ///
    /// # Errors
    /// A folder cannot be listed; the archive does not answer.
    pub fn new(
        disk: Arc<dyn Disk>,
        shard_dir: &Path,
        options: &LogOptions,
        saved: Option<(u64, Frontier)>,
    ) -> io::Result<Self> {
        let folder = Folder { path: shard_dir.join(FOLDER), log_id: options.log_id };
        let snapshot = folder.described(&*disk);
        let kept = match &snapshot {
            Some(snapshot) => Some(described(&*disk, snapshot)?),
            None => undescribed(&*disk, &folder)?,
        };
        let mut salvage = Self {
            disk,
            log_id: options.log_id,
            archive: options.archive.clone(),
            live: shard_dir.join("log"),
            kept,
            snapshot,
            saved,
            verdict: Verdict::default(),
        };
        let mut search = Search::new();
        salvage.pass(&mut |found| -> io::Result<()> {
            search.take(found);
            Ok(())
        })?;
        salvage.verdict = search.finish();
        Ok(salvage)
    }

    /// Returns true if the log may have refused a command that [`read`](Self::read) gives. It then follows a loss, and
    /// neither the saved state nor enough later commands confirm it.
    pub fn is_unconfirmed(&self, entry: u64) -> bool {
        self.verdict.disputed.contains(&entry)
    }

    /// Gives each whole command that was not refused to `take`, with its entry, in regional order.
    ///
    /// # Errors
    /// Those of `take`; a folder cannot be listed; the archive does not answer.
    pub fn read<E: From<io::Error>>(
        &self,
        take: &mut dyn FnMut(u64, Command) -> Result<(), E>,
    ) -> Result<Losses, E> {
        let mut history = History::default();
        let mut losses = Losses::default();
        let mut end = self.saved.as_ref().map_or(0, |(_, saved)| saved.next_position);
        self.pass(&mut |found| -> Result<(), E> {
            match found {
                Found::Command(entry, command) => {
                    let is_refused = self.verdict.refused.contains(&entry);
                    if !is_refused && let Some(skipped) = history.follow(entry, command) {
                        losses.events += skipped;
                        return take(entry, command.clone());
                    }
                    if self.is_unconfirmed(entry) {
                        losses.events += command.events();
                        end = end.max(command.position().unwrap_or_default());
                    }
                }
                Found::Loss { file, records } => {
                    *losses.records.entry(file.to_owned()).or_default() +=
                        records.end - records.start;
                    history.lose();
                }
                Found::EndOfSnapshot(frontier) => {
                    let end = frontier.map_or(0, |frontier| frontier.next_position);
                    losses.events += end.saturating_sub(history.frontier.next_position);
                    history.leave_snapshot(frontier);
                }
                Found::Saved(frontier) => losses.events += history.reach(frontier).unwrap_or(0),
            }
            Ok(())
        })?;
        losses.events += end.saturating_sub(history.frontier.next_position);
        Ok(losses)
    }

    fn pass<E: From<io::Error>>(&self, meet: Meet<'_, E>) -> Result<(), E> {
        let mut first_live = 1;
        if let Some(kept) = &self.kept {
            let snapshot = self.snapshot.as_ref();
            self.read_kept(kept, meet)?;
            meet(Found::EndOfSnapshot(snapshot.map(|snapshot| &snapshot.frontier)))?;
            first_live = match snapshot {
                Some(snapshot) => snapshot.first_live(),
                None => firsts_in(&*self.disk, &self.live)?.first().copied().unwrap_or(1),
            };
        }
        self.read_live(first_live, meet)
    }

    /// Reads the kept commands. Leaves out those that another part has given already.
    fn read_kept<E: From<io::Error>>(&self, kept: &[Segments], meet: Meet<'_, E>) -> Result<(), E> {
        let mut end = 0;
        let mut once = |found: Found<'_>| -> Result<(), E> {
            if let Found::Command(_, command) = &found
                && let Some(position) = command.position()
            {
                if position + command.events() <= end {
                    return Ok(());
                }
                end = position + command.events();
            }
            meet(found)
        };
        kept.iter().try_for_each(|segments| self.read_segments(segments, &mut once))
    }

    /// Reads the log from the record `first` on, with the saved state in its place.
    fn read_live<E: From<io::Error>>(&self, first: u64, meet: Meet<'_, E>) -> Result<(), E> {
        let mut saved = self.saved.as_ref().filter(|(last, _)| first <= last + 1);
        let known = first..saved.map_or(first, |(last, _)| last + 1);
        let firsts = firsts_in(&*self.disk, &self.live)?;
        let live =
            Segments { dir: self.live.clone(), log_id: self.log_id, firsts, known, object: None };
        self.read_segments(&live, &mut |found| -> Result<(), E> {
            let Some((last, frontier)) = saved else { return meet(found) };
            let after = match found {
                Found::Command(entry, _) if *last < entry => found,
                Found::Loss { file, records } if last + 1 < records.end => {
                    let cut = records.start.max(last + 1);
                    lose(file, records.start..cut, meet)?;
                    Found::Loss { file, records: cut..records.end }
                }
                before => return meet(before),
            };
            saved = None;
            meet(Found::Saved(frontier))?;
            meet(after)
        })?;
        saved.map_or(Ok(()), |(_, frontier)| meet(Found::Saved(frontier)))
    }

    /// Reads the records from `known.start` on. They are known to reach `known.end`.
    fn read_segments<E: From<io::Error>>(&self, of: &Segments, meet: Meet<'_, E>) -> Result<(), E> {
        let dir = &of.dir;
        let mut known = of.known.clone();
        let mut firsts = of.firsts.clone();
        if firsts.first().is_none_or(|first| known.start < *first) {
            firsts.insert(0, known.start);
        }
        for (nth, first) in firsts.iter().copied().enumerate() {
            let file = segment::path(dir, first);
            let next = firsts.get(nth + 1).copied();
            let Remains { records, marked_end } = self.remains(of, first)?;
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

    fn remains(&self, of: &Segments, first: u64) -> io::Result<Remains> {
        let archive =
            || self.archive.as_ref().ok_or_else(|| io::Error::other(OpenError::NoArchive));
        let file = match &of.object {
            Some((object, bytes)) => {
                let ArchiveOptions { store, keys, .. } = archive()?;
                let decrypt = |stored| object.decrypt(&**store, keys.as_deref(), 0, stored);
                let content = store.get(&object.name())?.map(decrypt).transpose()?;
                content.map(|it| file_with(it.slice(..it.len().min(*bytes as usize))))
            }
            None => open(&*self.disk, &of.dir, first)?,
        };
        let Some(file) = file else { return Ok(Remains::default()) };
        let id = SegmentId::of_damaged(&*file, of.log_id, first);
        let Ok(Some(pointer)) = Pointer::read(&*file, id) else { return Ok(Remains::of(file, id)) };
        let archive = &archive()?.store;
        let mut remains = Remains { marked_end: pointer.end, ..Remains::default() };
        for object in &pointer.objects {
            let records = archive.get(&object.name)?.and_then(|bytes| object.decode(&bytes));
            let records = records.into_iter().flatten().filter(|it| it.index < pointer.end);
            remains.records.extend(records.map(|record| (record.index, record)));
        }
        Ok(remains)
    }
}

/// Returns the segments that a description names.
fn described(disk: &dyn Disk, snapshot: &Snapshot) -> io::Result<Vec<Segments>> {
    let folder = &snapshot.folder;
    Ok(match &snapshot.layout {
        Layout::Parts(manifest) => {
            let segments = |part: &Part| Segments {
                log_id: folder.id_of_part(part),
                object: part.object.clone().map(|object| (object, part.bytes)),
                ..of_part(folder, part.generation, part.entries())
            };
            manifest.parts().iter().map(segments).collect()
        }
        Layout::Log { .. } => vec![of_log(disk, folder, snapshot.generation, snapshot.entries())?],
    })
}

/// Returns the segments of a snapshot whose description is damaged. After a crash, some may have the same positions.
fn undescribed(disk: &dyn Disk, folder: &Folder) -> io::Result<Option<Vec<Segments>>> {
    let generations = folder.generations(disk)?;
    let Some(&oldest) = generations.iter().min() else { return Ok(None) };
    if hard_state::is_in(&disk.list(&folder.of(oldest))?) {
        // Later generations are unfinished.
        let first = first_record(oldest);
        return Ok(Some(vec![of_log(disk, folder, oldest, first..first)?]));
    }
    let mut parts = Vec::new();
    for generation in generations {
        let firsts = firsts_in(disk, &folder.of(generation))?;
        parts.extend(firsts.into_iter().map(|first| (first, generation)));
    }
    parts.sort_unstable();
    let segments = |(first, generation)| of_part(folder, generation, first..first);
    Ok(Some(parts.into_iter().map(segments).collect()))
}

fn of_part(folder: &Folder, generation: u64, known: Range<u64>) -> Segments {
    let log_id = folder.id_of(generation);
    Segments { dir: folder.of(generation), log_id, firsts: vec![known.start], known, object: None }
}

fn of_log(
    disk: &dyn Disk,
    folder: &Folder,
    generation: u64,
    known: Range<u64>,
) -> io::Result<Segments> {
    let dir = folder.of(generation);
    Ok(Segments { firsts: firsts_in(disk, &dir)?, dir, log_id: folder.log_id, known, object: None })
}

fn firsts_in(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<u64>> {
    match firsts(disk, dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        firsts => firsts,
    }
}

fn lose<E>(file: &Path, records: Range<u64>, meet: Meet<'_, E>) -> Result<(), E> {
    if records.is_empty() {
        return Ok(());
    }
    meet(Found::Loss { file, records })
}
