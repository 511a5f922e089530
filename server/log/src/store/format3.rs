//! Snapshots of format 3. One folder has all kept commands, as a log whose last record is blank and has a segment of its
//! own. They are only read: the next purge replaces such a log by parts.

use super::kept::Kept;
use super::recovery::IndexedLog;
use super::snapshot::{KEPT, Snapshot, damaged, failed};
use super::{Store, StoreError};
use crate::index::Frontier;
use crate::record::PAYLOAD_MAX;
use crate::{Log, LogOptions, OpenError, ReadError};

/// Bits that count the records of one generation.
const RECORD_BITS: u32 = 40;

/// Returns the number of a generation's first record.
pub(super) fn first_record(generation: u64) -> u64 {
    KEPT + (generation << RECORD_BITS) % KEPT
}

impl Store {
    pub(super) fn open_kept_log(&self, snapshot: Snapshot) -> Result<Kept, StoreError> {
        let log = self.open_log(snapshot.generation)?;
        let entries = snapshot.entries();
        if log.range() != (entries.start..entries.end + 1) {
            return Err(damaged("segments are missing"));
        }
        let index = self.shared.live.index.sibling(&snapshot.dir());
        index.begin_at(entries.start, Frontier::default());
        let part = IndexedLog::new(log, index);
        part.recover(Some(entries.end)).map_err(|error| match error {
            StoreError::Log(error @ ReadError::Corrupt { .. }) => damaged(error),
            error => error,
        })?;
        if !part.index.frontier().has_events_of(&snapshot.frontier) {
            return Err(damaged("its events do not end where the log begins"));
        }
        Ok(Kept { snapshot, files: None, part: Box::new(part) })
    }

    /// Opens the log of a generation.
    fn open_log(&self, generation: u64) -> Result<Log, StoreError> {
        let shared = &self.shared;
        let options = LogOptions {
            cache_bytes: 0,
            reserve_bytes: 0,
            zeroes_ahead: false,
            max_record_bytes: PAYLOAD_MAX,
            archive: None,
            ..shared.live.log.options().clone()
        };
        let opened = Log::open(shared.disk.clone(), &shared.folder.of(generation), options);
        let (log, ..) = opened.map_err(|error| match error {
            OpenError::Io { source, .. } => failed(source),
            error => damaged(error),
        })?;
        Ok(log)
    }
}
