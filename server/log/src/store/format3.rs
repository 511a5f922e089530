//! Snapshots of format 3. One folder has all kept commands, as a log whose last record is blank and has a segment of its
//! own. The next purge after an upgrade is finalized replaces such a log by parts.

use std::io;
use std::sync::mpsc;

use bytes::Bytes;

use super::draft::Draft;
use super::kept::Kept;
use super::recovery::IndexedLog;
use super::snapshot::{KEPT, Layout, Snapshot, damaged, failed};
use super::{Store, StoreError};
use crate::index::Frontier;
use crate::record::PAYLOAD_MAX;
use crate::{Lack, Log, LogError, LogOptions, OpenError, ReadError, Record, RecordKind, Writer};

/// Bits that count the records of one generation.
const RECORD_BITS: u32 = 40;

/// Returns the number of a generation's first record.
pub(super) fn first_record(generation: u64) -> u64 {
    KEPT + (generation << RECORD_BITS) % KEPT
}

/// The log of a new generation. It writes only the hard state and the blank record. Parts become its other segments.
pub(super) struct KeptLog {
    log: Log,
    writer: Writer,
    first: u64,
    /// Number of the record after the last part.
    pub(super) next: u64,
}

impl KeptLog {
    pub(super) fn begin(draft: &Draft) -> Result<Self, StoreError> {
        let (log, writer) = draft.store.open_log(draft.generation)?;
        log.refuse_when_full();
        log.salt_hard_state();
        let first = first_record(draft.generation);
        Ok(Self { log, writer, first, next: first })
    }

    pub(super) fn finish(mut self) -> Result<Layout, StoreError> {
        let kind = RecordKind::Blank;
        let blank = Record { index: self.next, term: 0, leader: 0, kind, payload: Bytes::new() };
        let (done, outcome) = mpsc::channel();
        self.log.append(vec![blank], Box::new(move |written| drop(done.send(written))));
        while self.writer.step() {}
        match outcome.try_recv().unwrap_or(Err(LogError::Closed)) {
            Ok(()) => Ok(Layout::Log { commands: self.next - self.first }),
            Err(LogError::Full(Lack::Space)) => Err(failed(io::ErrorKind::StorageFull.into())),
            Err(error) => Err(failed(io::Error::other(error))),
        }
    }
}

impl Store {
    pub(super) fn open_kept_log(&self, snapshot: Snapshot) -> Result<Kept, StoreError> {
        let (log, _) = self.open_log(snapshot.generation)?;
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

    /// Opens or begins the log of a generation.
    fn open_log(&self, generation: u64) -> Result<(Log, Writer), StoreError> {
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
        let (log, writer, _) = opened.map_err(|error| match error {
            OpenError::Io { source, .. } => failed(source),
            error => damaged(error),
        })?;
        Ok((log, writer))
    }
}
