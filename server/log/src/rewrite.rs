//! Replaces the payloads of a sealed segment, or all of it by a pointer to the archive.
//!
//! The new file is written and synced under another name, and then takes the segment's name in one step. So a crash
//! leaves the old segment or the new one. A table of offsets that belongs to the other one is noticed and rebuilt.

use std::io;
use std::sync::Arc;

use parking_lot::RwLockWriteGuard;

use crate::archive::pointer::Pointer;
use crate::disk::{DiskFile, OpenMode};
use crate::offsets::{self, Sealed};
use crate::record::{Record, put_record};
use crate::segment::{self, HEADER_BYTES};
use crate::state::{Offsets, Shared};

/// Name of the new file. If a crash leaves it behind, the next rewrite uses it again.
const NAME: &str = "rewrite.new";
/// Bytes between two syncs. Appends wait behind a sync, so syncs must be neither long nor many.
const SYNC_EVERY: u64 = 2 << 20;

/// A segment that is being written again. Dropping it before [`finish`](Self::finish) changes nothing.
pub(crate) struct Rewrite {
    shared: Arc<Shared>,
    file: Arc<dyn DiskFile>,
    sealed: Sealed,
    offsets: Vec<u32>,
}

impl Rewrite {
    pub(crate) fn begin(shared: Arc<Shared>, first: u64) -> io::Result<Self> {
        let view = shared
            .state
            .lock()
            .segment_of(first)
            .filter(|view| view.sealed && view.file.is_none())
            .cloned();
        let view = view.ok_or_else(|| io::Error::other("the segment is not sealed yet"))?;
        let file = shared.disk.open(&shared.dir.join(NAME), OpenMode::ReadWrite)?;
        let sealed = Sealed { id: view.id, end: view.end, bytes: HEADER_BYTES };
        let rewrite = Self { shared, file, sealed, offsets: Vec::new() };
        rewrite.file.set_len(0)?;
        rewrite.file.write_all_at(0, &[&view.id.header()])?;
        Ok(rewrite)
    }

    fn next_index(&self) -> u64 {
        self.sealed.id.first + self.offsets.len() as u64
    }

    /// Writes the next records.
    ///
    /// # Errors
    /// The disk failed or is full. The old segment stays.
    pub(crate) fn push(mut self, records: &[Record]) -> io::Result<Self> {
        let seed = self.sealed.id.seed();
        let mut out = Vec::with_capacity(records.iter().map(Record::stored_bytes).sum());
        for record in records {
            assert_eq!(record.index, self.next_index(), "a rewrite keeps every record");
            let offset = self.sealed.bytes + out.len() as u64;
            self.offsets.push(u32::try_from(offset).map_err(io::Error::other)?);
            put_record(&mut out, seed, offset, record);
        }
        self.file.write_all_at(self.sealed.bytes, &[&out])?;
        if self.sealed.bytes % SYNC_EVERY + out.len() as u64 >= SYNC_EVERY {
            self.file.sync()?;
        }
        self.sealed.bytes += out.len() as u64;
        Ok(self)
    }

    /// Puts the new file in the place of the old one.
    ///
    /// # Errors
    /// The disk failed. Readers then get either file, whole.
    pub(crate) fn finish(self) -> io::Result<()> {
        assert_eq!(self.next_index(), self.sealed.end, "a rewrite keeps every record");
        self.swap(Offsets::Memory(self.offsets.clone().into()))?;
        // Readers need not wait for the table. Without one, the next start makes it.
        if offsets::write(&*self.shared.disk, &self.shared.dir, &self.sealed, &self.offsets).is_ok()
        {
            self.publish(Offsets::Table, self.shared.files.write());
        }
        Ok(())
    }

    /// Puts a pointer in the place of the old file, instead of records.
    pub(crate) fn finish_as(mut self, pointer: Pointer) -> io::Result<()> {
        assert_eq!(pointer.end, self.sealed.end, "a pointer covers every record");
        self.file.write_all_at(0, &[&pointer.encode(self.sealed.id)])?;
        self.sealed.bytes = pointer.bytes;
        self.swap(Offsets::Archived(pointer.into()))?;
        // A table that stays is never read.
        let _ =
            self.shared.disk.remove(&segment::offsets_path(&self.shared.dir, self.sealed.id.first));
        Ok(())
    }

    fn swap(&self, offsets: Offsets) -> io::Result<()> {
        self.file.sync()?;
        let Shared { disk, dir, .. } = &*self.shared;
        let path = segment::path(dir, self.sealed.id.first);
        // Freeing a large file takes time. While it is open, that does not happen under the lock.
        let _old = disk.open(&path, OpenMode::Read)?;
        let alone = self.shared.files.write();
        disk.rename(&dir.join(NAME), &path)?;
        self.publish(offsets, alone);
        disk.sync_dir(dir)
    }

    fn publish(&self, offsets: Offsets, _alone: RwLockWriteGuard<'_, ()>) {
        self.shared.open_segments.clear();
        let mut state = self.shared.state.lock();
        let view = state.segments.iter_mut().find(|view| view.id == self.sealed.id);
        let view = view.expect("Raft cuts no committed segment");
        (view.bytes, view.offsets) = (self.sealed.bytes, offsets);
        state.cuts += 1;
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        // An unfinished file only takes space. A finished one has another name.
        let _ = self.shared.disk.remove(&self.shared.dir.join(NAME));
    }
}
