//! Reads a whole store from its files, so that damage is found while another copy is still whole.

use std::ops::Range;
use std::path::PathBuf;

use super::records::Records;
use super::{Part, Snapshot, Store, StoreError};
use crate::error::ReadError;
use crate::record::Record;
use crate::repair::Repair;

/// Bytes of records that one step reads.
const STEP_BYTES: usize = 256 * 1024;

/// Reason why a step did not read its bytes.
#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    /// A segment of the log needs a [`Repair`]. The next step goes on behind it.
    #[error("{}: {error}", .path.display())]
    Segment {
        /// Its first entry.
        first: u64,
        /// Its file.
        path: PathBuf,
        /// The finding.
        error: ReadError,
    },
    /// A file of the snapshot is damaged. Each node has its own, so only a whole snapshot can replace it.
    #[error("{}: {why}", .path.display())]
    Snapshot {
        /// The file, or its folder.
        path: PathBuf,
        /// The finding.
        why: String,
    },
    /// The archive does not answer, or too many files are open. The next step tries again.
    #[error("{0}")]
    Postponed(String),
}

/// One pass over the snapshot and the log.
pub struct Scrubber {
    store: Store,
    reads_archive: bool,
    /// Entry before which an earlier pass has read the parts in the archive.
    archive_from: u64,
    has_read_base: bool,
    /// Entries that are still to be read.
    kept: Range<u64>,
    live: Range<u64>,
    /// First entry of the segment that is being read.
    segment: Option<u64>,
}

impl Store {
    /// Begins a pass over the entries before `committed_end`. An object of the archive that it finds damaged or missing
    /// becomes a [`lost_object`](Self::lost_object).
    pub fn scrubber(&self, committed_end: u64, reads_archive: bool) -> Scrubber {
        // In format 3, a blank record follows the commands.
        let kept =
            self.parts().snapshot().map(Snapshot::entries).map_or(0..0, |it| it.start..it.end + 1);
        Scrubber {
            store: self.clone(),
            reads_archive,
            archive_from: 0,
            has_read_base: false,
            kept,
            live: 0..committed_end,
            segment: None,
        }
    }

    /// Finishes the repair of a committed segment, unless a snapshot has replaced that. Compaction must take no step
    /// meanwhile.
    ///
    /// # Errors
    /// As [`Repair::finish`].
    pub fn finish_repair(&self, repair: Repair) -> std::io::Result<()> {
        let _no_switch = self.hold_switch();
        if repair.entries().end <= self.first_live() { Ok(()) } else { repair.finish() }
    }
}

impl Scrubber {
    /// Returns true once the pass has no more steps.
    pub fn is_done(&self) -> bool {
        self.has_read_base && self.kept.is_empty() && self.live.is_empty()
    }

    /// Leaves out the archived parts before an entry that [`archive_read`](Self::archive_read) has returned.
    pub fn resuming(self, archive_from: u64) -> Self {
        Self { archive_from, ..self }
    }

    /// Returns the entry before which all archived parts are read.
    pub fn archive_read(&self) -> u64 {
        self.archive_from
    }

    /// Reads a little more, and returns the number of bytes.
    ///
    /// # Errors
    /// [`ScrubError`].
    pub fn step(&mut self) -> Result<usize, ScrubError> {
        let store = self.store.clone();
        let _no_switch = store.hold_switch();
        let snapshot = store.snapshot();
        if !self.has_read_base {
            let read = snapshot.map_or(Ok(0), |snapshot| self.read_base(&snapshot));
            self.has_read_base = !matches!(read, Err(ScrubError::Postponed(_)));
            return read;
        }
        if !self.kept.is_empty() {
            if let Some(part) = store.archived_from(self.kept.start) {
                return self.pass_archived(&part);
            }
            let parts = store.parts();
            let kept = parts.all().next().expect("a store has a part");
            let read = read(&kept.log, &mut self.kept, &mut self.segment, false);
            return read.map_err(|error| match error {
                ScrubError::Segment { path, error, .. } => {
                    ScrubError::Snapshot { path, why: error.to_string() }
                }
                error => error,
            });
        }
        self.live.start = self.live.start.max(store.first_live());
        read(&store.shared.live.log, &mut self.live, &mut self.segment, self.reads_archive)
    }

    /// Checks a part in the archive, if this pass reads the archive.
    fn pass_archived(&mut self, part: &Part) -> Result<usize, ScrubError> {
        let is_due = self.reads_archive && part.entries().end > self.archive_from;
        let checked = is_due.then(|| self.store.verify_part(part));
        let bytes = checked.map_or(Ok(0), |checked| checked.map(|()| part.bytes as usize));
        let bytes = unless_unreachable(bytes)?;
        self.kept.start = part.entries().end;
        self.archive_from = self.archive_from.max(self.kept.start);
        Ok(bytes)
    }

    fn read_base(&self, snapshot: &Snapshot) -> Result<usize, ScrubError> {
        let disk = &*self.store.shared.disk;
        let read = || -> Result<usize, StoreError> {
            if !snapshot.folder.has_current(disk)? {
                return Err(super::snapshot::damaged("its description is missing"));
            }
            Ok(snapshot.base(disk)?.len())
        };
        read().map_err(|error| {
            let why = anabranch_core::errors::causes(&error);
            if error.is_out_of_files() {
                ScrubError::Postponed(why)
            } else {
                ScrubError::Snapshot { path: snapshot.dir(), why }
            }
        })
    }
}

/// Reads the first of `entries`, and takes them off. `begun` is the segment whose header was checked last.
fn read(
    log: &dyn Records,
    entries: &mut Range<u64>,
    begun: &mut Option<u64>,
    reads_archive: bool,
) -> Result<usize, ScrubError> {
    let segment = log.segment_from(entries.start);
    let Some(segment) = segment.filter(|it| it.first_index.max(entries.start) < entries.end) else {
        entries.start = entries.end;
        return Ok(0);
    };
    let first = segment.first_index;
    entries.start = entries.start.max(first);
    let records = match log.check(entries.clone(), STEP_BYTES, *begun != Some(first)) {
        Ok(records) => records,
        Err(error) if error.is_out_of_files() => {
            return Err(ScrubError::Postponed(error.to_string()));
        }
        Err(error) => {
            entries.start = segment.end_index;
            return Err(ScrubError::Segment { first, path: log.path_of(first), error });
        }
    };
    *begun = Some(first);
    if let Some(last) = records.last() {
        entries.start = last.index + 1;
        return Ok(records.iter().map(Record::stored_bytes).sum());
    }
    let log = log.as_log().filter(|_| reads_archive);
    let Some((pointer, archive)) =
        log.and_then(|log| log.pointer(entries.start).zip(log.archive()))
    else {
        entries.start = segment.end_index;
        return Ok(0);
    };
    let object = pointer.object_of(entries.start);
    let fetched = archive.fetch(object).map(|it| it.iter().map(Record::stored_bytes).sum());
    let bytes = unless_unreachable(fetched)?;
    entries.start = object.entries.end.min(segment.end_index);
    Ok(bytes)
}

/// Lets a pass go on after a lost object, which the store has noted.
fn unless_unreachable(read: Result<usize, ReadError>) -> Result<usize, ScrubError> {
    read.or_else(|error| {
        if error.is_lost_object() { Ok(0) } else { Err(ScrubError::Postponed(error.to_string())) }
    })
}
