//! Writes new parts into a folder that is not in use yet.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anabranch_core::Command;
use anabranch_core::planted::{self, Bug};
use bytes::Bytes;

use super::manifest::Part;
use super::snapshot::failed;
use super::{Store, StoreError};
use crate::compressed::Packer;
use crate::disk::{DiskFile, OpenMode};
use crate::index::{Frontier, Home, IndexError, Scan};
use crate::record::{Record, RecordKind};
use crate::segment::{self, SegmentId};

/// Bytes between two syncs. Appends wait behind a sync, so syncs must be neither long nor many.
const SYNC_EVERY: u64 = 2 << 20;

/// Owner of a new generation's folder. Dropping it removes the folder.
pub(super) struct Draft {
    pub(super) store: Store,
    pub(super) generation: u64,
    /// True once a switch may have put the folder in use.
    pub(super) may_be_current: bool,
}

/// A part that is being written.
pub(super) struct PartWriter {
    generation: u64,
    home: Home,
    file: Arc<dyn DiskFile>,
    packer: Packer,
    scan: Scan,
    start: Frontier,
    first: u64,
    /// Number of the next record.
    next: u64,
    bytes: u64,
    plain_bytes: u64,
}

impl Draft {
    /// Creates the folder, durably.
    pub(super) fn begin(store: &Store) -> Result<Self, StoreError> {
        let generation = store.shared.newest_generation.fetch_add(1, Ordering::Relaxed) + 1;
        let draft = Self { store: store.clone(), generation, may_be_current: false };
        let disk = &store.shared.disk;
        let dir = draft.dir();
        disk.create_dir(&dir).map_err(failed)?;
        dir.ancestors().skip(1).try_for_each(|parent| disk.sync_dir(parent)).map_err(failed)?;
        Ok(draft)
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.store.shared.folder.of(self.generation)
    }

    /// Begins a part after `start`. Its checksums depend on `log`, and its records are numbered from `first`.
    pub(super) fn begin_part(
        &self,
        log: [u8; 16],
        first: u64,
        start: Frontier,
    ) -> Result<PartWriter, StoreError> {
        let shared = &self.store.shared;
        let dir = self.dir();
        let id = SegmentId { log, first, first_term: 0 };
        let file = shared.disk.open(&segment::path(&dir, first), OpenMode::CreateNew);
        let file = file.map_err(failed)?;
        file.write_all_at(0, &[&id.header()]).map_err(failed)?;
        Ok(PartWriter {
            generation: self.generation,
            home: shared.live.index.home(&dir, log),
            file,
            packer: Packer::new(id.seed()).map_err(failed)?,
            scan: shared.live.index.scan_from(start.clone(), first),
            start,
            first,
            next: first,
            bytes: segment::HEADER_BYTES,
            plain_bytes: 0,
        })
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.may_be_current {
            let shared = &self.store.shared;
            shared.folder.remove(&*shared.disk, self.generation);
        }
    }
}

impl PartWriter {
    /// Adds the next command. `payload` is its encoding. The writer must not be used after an error.
    pub(super) fn push(
        &mut self,
        command: &Command,
        payload: Bytes,
        give_way: &dyn Fn(),
    ) -> Result<(), StoreError> {
        if !self.scan.offer_kept(self.next, command) {
            return Err(StoreError::Discontinuous { position: self.scan.frontier().next_position });
        }
        let kind = RecordKind::Command;
        let record = Record { index: self.next, term: 0, leader: 0, kind, payload };
        self.next += 1;
        self.plain_bytes += record.stored_bytes() as u64;
        let out = self.packer.push(&[record], give_way).map_err(failed)?;
        self.write(&out).map_err(failed)
    }

    /// Returns the bytes of the records so far, without compression.
    pub(super) fn plain_bytes(&self) -> u64 {
        self.plain_bytes
    }

    /// Returns the number of the next record.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// Makes the segment and its index file durable. The index file covers the numbers before `end_entry`.
    pub(super) fn finish(self, end_entry: u64) -> Result<Part, StoreError> {
        assert!(self.next <= end_entry, "record {} is beyond {end_entry}", self.next);
        let (out, _) = self.packer.finish().map_err(failed)?;
        self.file.write_all_at(self.bytes, &[&out]).map_err(failed)?;
        if !planted::is(Bug::SnapshotNotSynced) {
            self.file.sync().map_err(failed)?;
        }
        self.home.write_scan(&self.scan, end_entry).map_err(|error| match error {
            IndexError::Io { source, .. } => failed(source),
            error => failed(io::Error::other(error)),
        })?;
        Ok(Part {
            generation: self.generation,
            commands: 0..self.next - self.first,
            bytes: self.bytes + out.len() as u64,
            plain_bytes: self.plain_bytes,
            object: None,
            start: self.start.into(),
            end: self.scan.frontier().clone().into(),
        })
    }

    fn write(&mut self, out: &[u8]) -> io::Result<()> {
        if !out.is_empty() {
            self.file.write_all_at(self.bytes, &[out])?;
        }
        let synced = self.bytes / SYNC_EVERY;
        self.bytes += out.len() as u64;
        if self.bytes / SYNC_EVERY > synced { self.file.sync() } else { Ok(()) }
    }
}
