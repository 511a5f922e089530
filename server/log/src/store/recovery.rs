//! Keeps the index of one log complete: when the store is opened, when a segment is sealed, and when a file is damaged.

use std::ops::Range;

use anabranch_core::Command;
use parking_lot::Mutex;

use super::StoreError;
use super::fetch::READ_BYTES;
use super::records::Records;
use super::snapshot::KEPT;
use crate::index::{EventIndex, IndexError, Scan};
use crate::log::Log;
use crate::record::RecordKind;

/// Summary of the work that opening a store needed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Number of index files that were whole, or that a summary describes.
    pub loaded: usize,
    /// Number of index files that were missing or damaged, and were rebuilt.
    pub rebuilt: usize,
    /// Number of entries that were read to index the part that is not sealed yet.
    pub scanned: u64,
}

/// Largest number of damaged files that one look-up repairs before it gives up.
const REPAIRS: usize = 8;
/// Steps of summaries after a segment with tags. A condition without a cursor asks every file that has no summary.
const STEPS_AFTER_TAGS: usize = 64;

/// The live or the kept records of a store. The index may begin later than a log, also in the middle of a segment.
pub(super) struct IndexedLog<R: ?Sized = Log> {
    pub(super) index: EventIndex,
    /// Held while a damaged index file is rebuilt, so that two readers do not both do it.
    pub(super) repairing: Mutex<()>,
    pub(super) log: R,
}

impl<R> IndexedLog<R> {
    pub(super) fn new(log: R, index: EventIndex) -> Self {
        Self { log, index, repairing: Mutex::new(()) }
    }
}

impl IndexedLog {
    pub(super) fn seal_applied(&self) -> Result<usize, StoreError> {
        let mut sealed = 0;
        while let Some((first_entry, end_entry)) = self.next_sealed() {
            let steps = if self.index.has_new_tags() { STEPS_AFTER_TAGS } else { 1 };
            if !self.index.seal(first_entry, end_entry)? {
                break;
            }
            sealed += 1;
            // Small segments come faster than rounds of `tend_index`. That also repairs or reports a failure.
            let _ = (0..steps).all(|_| matches!(self.index.summarize(), Ok(true)));
        }
        Ok(sealed)
    }

    /// Returns the next segment that is sealed, fully applied, and has no index file yet.
    pub(super) fn next_sealed(&self) -> Option<(u64, u64)> {
        let index = &self.index;
        let start = index.sealed_end();
        let next = self.log.segments_from(start).next()?;
        let first = next.first_index.max(start);
        let fed = next.sealed && next.end_index <= index.end_entry();
        (fed && index.is_next(first)).then_some((first, next.end_index))
    }

    pub(super) fn recover(&self, applied: Option<u64>) -> Result<Recovery, StoreError> {
        let mut recovery = Recovery::default();
        let index = &self.index;
        let log = &self.log;
        let applied_end = applied.map_or(0, |entry| entry + 1);
        let names = index.file_names();
        let start = index.first_entry();
        let sealed = log.segments_from(start).take_while(|segment| segment.sealed);
        let sealed: Vec<_> =
            sealed.map(|segment| segment.first_index.max(start)..segment.end_index).collect();
        while let rest @ &[Range { start: first, end }, ..] =
            &sealed[recovery.loaded + recovery.rebuilt..]
            && index.is_next(first)
        {
            // A file may reach beyond the checkpoint. Its content was applied once, so it will be applied
            // again, with the same result.
            if let Some(loaded) = index.load_summary(&names, rest) {
                recovery.loaded += loaded;
            } else if index.load(first, end) {
                recovery.loaded += 1;
            } else if end <= applied_end {
                self.rebuild(first, end)?;
                recovery.rebuilt += 1;
            } else {
                break;
            }
        }
        index.remove_unused(&names);
        let tail = index.sealed_end().max(log.range().start)..applied_end;
        if !tail.is_empty() {
            recovery.scanned = tail.end - tail.start;
            let mut scan = index.scan(tail.start).expect("the tail can be scanned");
            self.scan(tail.clone(), &mut scan)?;
            index.install_tail(scan, tail.end);
        }
        Ok(recovery)
    }
}

impl<R: Records + ?Sized> IndexedLog<R> {
    /// Runs a look-up, and rebuilds index files that turn out to be damaged.
    pub(super) fn look_up<T>(
        &self,
        look: impl Fn(&EventIndex) -> Result<T, IndexError>,
    ) -> Result<T, StoreError> {
        let index = &self.index;
        for _ in 0..REPAIRS {
            match look(index) {
                Err(IndexError::Damaged { .. }) => {}
                done => return Ok(done?),
            }
            let _repairing = self.repairing.lock();
            // Another reader may have repaired it while this one waited.
            match look(index) {
                Err(IndexError::Damaged { segment, what }) => {
                    tracing::warn!(
                        segment,
                        what,
                        "an index file is damaged; it is being rebuilt from the log"
                    );
                    let end = index.segment_end(segment);
                    self.rebuild(segment, end.expect("only an indexed segment can be damaged"))?;
                }
                done => return Ok(done?),
            }
        }
        Ok(look(index)?)
    }

    pub(super) fn rebuild(&self, first_entry: u64, end_entry: u64) -> Result<(), StoreError> {
        let index = &self.index;
        let mut scan = index.scan(first_entry).expect("segments are rebuilt in order");
        let records_end = self.log.segment_from(first_entry).map_or(end_entry, |it| it.end_index);
        self.scan(first_entry..end_entry.min(records_end), &mut scan)?;
        index.install(scan, end_entry);
        Ok(())
    }

    /// Offers every command of `entries` to `scan`.
    fn scan(&self, entries: Range<u64>, scan: &mut Scan) -> Result<(), StoreError> {
        let mut next = entries.start;
        while next < entries.end {
            next = self.scan_some(next..entries.end, scan)?;
        }
        Ok(())
    }

    /// Offers the first commands of `entries` to `scan`. Returns the next entry.
    pub(super) fn scan_some(
        &self,
        entries: Range<u64>,
        scan: &mut Scan,
    ) -> Result<u64, StoreError> {
        let records = self.log.read(entries.clone(), READ_BYTES)?;
        let Some(last) = records.last() else {
            return Err(StoreError::NoCommand { entry: entries.start });
        };
        for record in records.iter().filter(|record| record.kind == RecordKind::Command) {
            // Earlier releases have refused commands that they could not decode.
            match Command::decode(record.payload.clone()) {
                Ok(command) if record.index >= KEPT && scan.offer_kept(record.index, &command) => {}
                Ok(command) if scan.offer(record.index, &command) => {}
                Ok(_) => tracing::debug!(entry = record.index, "skipped a refused command"),
                Err(_) => tracing::warn!(
                    entry = record.index,
                    "skipped a log entry that is not a valid command"
                ),
            }
        }
        Ok(last.index + 1)
    }
}
