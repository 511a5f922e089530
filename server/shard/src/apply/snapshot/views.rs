//! The file in which the views of another node wait, from their arrival until they are loaded (ADR 0052).
//!
//! It is the attachment of the snapshot. Each batch is an encoded [`Chunk::Views`], after its length.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anabranch_log::disk::{Disk, DiskFile, OpenMode};
use bytes::Bytes;

use super::Chunk;

/// Bytes between two syncs. No single sync may hold up the transfer.
const SYNC_EVERY: u64 = 16 << 20;

/// Such a file, and the place of its next batch.
pub(crate) struct ViewsFile {
    file: Arc<dyn DiskFile>,
    offset: u64,
    number: u64,
}

impl ViewsFile {
    pub(super) fn create(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Ok(Self { file: disk.open(path, OpenMode::CreateNew)?, offset: 0, number: 0 })
    }

    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Ok(Self { file: disk.open(path, OpenMode::Read)?, offset: 0, number: 0 })
    }

    pub(super) fn push(&mut self, batch: Bytes) -> io::Result<()> {
        let chunk = Chunk::Views(batch).encode(self.number);
        let len = (chunk.len() as u64).to_le_bytes();
        self.file.write_all_at(self.offset, &[&len, &chunk])?;
        let synced = self.offset / SYNC_EVERY;
        self.offset += (len.len() + chunk.len()) as u64;
        self.number += 1;
        if self.offset / SYNC_EVERY > synced { self.sync() } else { Ok(()) }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn read(&mut self) -> io::Result<Option<Bytes>> {
        let mut len = [0; 8];
        let start = self.offset + len.len() as u64;
        let Some(left) = self.file.len()?.checked_sub(start) else { return Ok(None) };
        self.file.read_exact_at(self.offset, &mut len)?;
        let mut chunk = vec![0; u64::from_le_bytes(len).min(left) as usize];
        self.file.read_exact_at(start, &mut chunk)?;
        self.offset = start + chunk.len() as u64;
        self.number += 1;
        match Chunk::decode(chunk.into()) {
            Ok((number, Chunk::Views(batch))) if number + 1 == self.number => Ok(Some(batch)),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "their file is damaged")),
        }
    }
}

impl Iterator for ViewsFile {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
