//! Replaces the payloads of a sealed segment, compresses it, or writes its pointer to the archive again.
//!
//! The new file is written and synced under another name, and then takes the segment's name in one step. So a crash
//! leaves the old segment or the new one. A table of offsets that belongs to the other one is noticed and rebuilt.

use std::io;
use std::sync::Arc;

use anabranch_core::planted::{self, Bug};
use parking_lot::RwLockWriteGuard;

use crate::archive::pointer::Pointer;
use crate::compressed::Packer;
use crate::disk::{DiskFile, OpenMode};
use crate::error::ReadError;
use crate::offsets::{self, Sealed};
use crate::record::{Record, put_record};
use crate::segment::{self, HEADER_BYTES};
use crate::state::{Offsets, Shared};

/// Name of the new file. If a crash leaves it behind, the next rewrite uses it again.
pub(crate) const NAME: &str = "rewrite.new";
/// Bytes between two syncs. Appends wait behind a sync, so syncs must be neither long nor many.
const SYNC_EVERY: u64 = 2 << 20;

/// A segment that is being written again. Dropping it before [`finish`](Self::finish) changes nothing.
pub(crate) struct Rewrite {
    shared: Arc<Shared>,
    file: Arc<dyn DiskFile>,
    /// Name of the new file, until it is finished.
    name: &'static str,
    sealed: Sealed,
    /// Index of the next record.
    next: u64,
    offsets: Vec<u32>,
    /// Present if the new file is compressed. It then needs no `offsets`.
    packer: Option<Packer>,
}

impl Rewrite {
    /// Begins a file that is compressed if the old one is.
    pub(crate) fn begin(shared: Arc<Shared>, first: u64, name: &'static str) -> io::Result<Self> {
        let view = shared
            .state
            .lock()
            .segment_of(first)
            .filter(|view| view.sealed && view.file.is_none())
            .cloned();
        let view = view.ok_or_else(|| io::Error::other("the segment is not sealed yet"))?;
        let file = shared.disk.open(&shared.dir.join(name), OpenMode::ReadWrite)?;
        let sealed = Sealed { id: view.id, end: view.end, bytes: HEADER_BYTES };
        let rewrite =
            Self { shared, file, name, sealed, next: first, offsets: Vec::new(), packer: None };
        rewrite.file.set_len(0)?;
        rewrite.file.write_all_at(0, &[&view.id.header()])?;
        if view.trailer().is_some() { rewrite.compressed() } else { Ok(rewrite) }
    }

    /// Makes the new file a compressed one. It must have no records yet.
    pub(crate) fn compressed(mut self) -> io::Result<Self> {
        self.packer = Some(Packer::new(self.sealed.id.seed())?);
        Ok(self)
    }

    pub(crate) fn has_all(&self) -> bool {
        self.next == self.sealed.end
    }

    /// Reads the next records from the old file. Those in the log's memory may still have deleted events.
    pub(crate) fn read_old(&self, max_bytes: usize) -> Result<Vec<Record>, ReadError> {
        self.shared.read_file(self.next..self.sealed.end, max_bytes)
    }

    /// Writes the next records.
    ///
    /// # Errors
    /// The disk failed or is full. The old segment stays.
    pub(crate) fn push(mut self, records: &[Record], give_way: &dyn Fn()) -> io::Result<Self> {
        for record in records {
            assert_eq!(record.index, self.next, "a rewrite keeps every record");
            self.next += 1;
        }
        let out = match &mut self.packer {
            Some(packer) => packer.push(records, give_way)?,
            None => self.frames(records)?,
        };
        self.write(&out)?;
        Ok(self)
    }

    fn frames(&mut self, records: &[Record]) -> io::Result<Vec<u8>> {
        let seed = self.sealed.id.seed();
        let mut out = Vec::with_capacity(records.iter().map(Record::stored_bytes).sum());
        for record in records {
            let offset = self.sealed.bytes + out.len() as u64;
            self.offsets.push(u32::try_from(offset).map_err(io::Error::other)?);
            put_record(&mut out, seed, offset, record);
        }
        Ok(out)
    }

    fn write(&mut self, out: &[u8]) -> io::Result<()> {
        self.file.write_all_at(self.sealed.bytes, &[out])?;
        if self.sealed.bytes % SYNC_EVERY + out.len() as u64 >= SYNC_EVERY {
            self.file.sync()?;
        }
        self.sealed.bytes += out.len() as u64;
        Ok(())
    }

    /// Puts the new file in the place of the old one.
    ///
    /// # Errors
    /// The disk failed. Readers then get either file, whole.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        assert!(self.has_all(), "a rewrite keeps every record");
        // Most logs have no quarantine. Otherwise the next rewrite tries again.
        let _ = crate::roll::empty_quarantine(&*self.shared.disk, &self.shared.dir);
        if let Some(packer) = self.packer.take() {
            let (out, trailer) = packer.finish()?;
            self.write(&out)?;
            return self.swap_without_table(Offsets::Compressed(trailer));
        }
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
        self.swap_without_table(Offsets::Archived(pointer.into()))
    }

    fn swap_without_table(&self, offsets: Offsets) -> io::Result<()> {
        self.swap(offsets)?;
        // A table that stays is never read.
        let _ =
            self.shared.disk.remove(&segment::offsets_path(&self.shared.dir, self.sealed.id.first));
        Ok(())
    }

    fn swap(&self, offsets: Offsets) -> io::Result<()> {
        if !planted::is(Bug::RewriteNotSynced) {
            self.file.sync()?;
        }
        let Shared { disk, dir, .. } = &*self.shared;
        let path = segment::path(dir, self.sealed.id.first);
        // Freeing a large file takes time. While it is open, that does not happen under the lock.
        let _old = disk.open(&path, OpenMode::Read);
        let alone = self.shared.files.write();
        disk.rename(&dir.join(self.name), &path)?;
        self.publish(offsets, alone);
        disk.sync_dir(dir)
    }

    fn publish(&self, offsets: Offsets, _alone: RwLockWriteGuard<'_, ()>) {
        self.shared.open_segments.clear();
        self.shared.state.lock().replace_segment(self.sealed.id, self.sealed.bytes, offsets);
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        // An unfinished file only takes space. A finished one has another name.
        let _ = self.shared.disk.remove(&self.shared.dir.join(self.name));
    }
}
