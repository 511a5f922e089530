//! Writes a [file of heads](super::file) from front to back, with little memory.

use std::io;
use std::mem::take;
use std::sync::Arc;

use anabranch_core::codec::Put;
use anabranch_core::region::StoredHead;
use xxhash_rust::xxh3::xxh3_64;

use super::block::BlockWriter;
use super::file::Checks;
use crate::disk::DiskFile;
use crate::index::filter;

const LEAF_BYTES: usize = 3 * 1024;
/// Number of heads in a section. Their filter has one page.
const SECTION_HEADS: usize = 3072;
/// Bytes that are written and synced together. A sync of the log may have to wait for them.
const WRITE_BYTES: usize = 2 * 1024 * 1024;

/// Writer of an empty file.
pub(super) struct HeadWriter {
    out: Output,
    leaf: BlockWriter,
    directory: BlockWriter,
    top: BlockWriter,
    /// Hashes of the names in the present section.
    hashes: Vec<u64>,
    value: Vec<u8>,
}

impl HeadWriter {
    pub(super) fn new(file: Arc<dyn DiskFile>, checks: Checks) -> Self {
        let out = Output { file, checks, written: 0, waiting: Vec::new() };
        let [leaf, directory, top] = Default::default();
        Self { out, leaf, directory, top, hashes: Vec::new(), value: Vec::new() }
    }

    pub(super) fn push(&mut self, name: &str, head: &StoredHead) -> io::Result<()> {
        if self.hashes.len() == SECTION_HEADS {
            self.end_section()?;
        } else if self.leaf.bytes.len() >= LEAF_BYTES {
            self.end_leaf()?;
        }
        self.value.clear();
        head.encode(&mut self.value);
        self.leaf.push(name.as_bytes(), &self.value);
        self.hashes.push(xxh3_64(name.as_bytes()));
        Ok(())
    }

    /// Ends the file. When this returns, the content is durable.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        if !self.hashes.is_empty() {
            self.end_section()?;
        }
        let top_start = self.out.end();
        self.out.put(&self.top.bytes)?;
        self.out.put(&top_start.to_le_bytes())?;
        self.out.flush()
    }

    fn end_leaf(&mut self) -> io::Result<()> {
        let leaf = take(&mut self.leaf);
        self.directory.push(&leaf.last, &self.out.put(&leaf.bytes)?);
        Ok(())
    }

    fn end_section(&mut self) -> io::Result<()> {
        self.end_leaf()?;
        let pages = filter::build(&take(&mut self.hashes));
        assert_eq!(pages.len(), 1, "the filter of a section has one page");
        let directory = take(&mut self.directory);
        let extents = [self.out.put(&pages[0])?, self.out.put(&directory.bytes)?];
        self.top.push(&directory.last, &extents.concat());
        Ok(())
    }
}

struct Output {
    file: Arc<dyn DiskFile>,
    checks: Checks,
    written: u64,
    waiting: Vec<u8>,
}

impl Output {
    fn end(&self) -> u64 {
        self.written + self.waiting.len() as u64
    }

    /// Appends a block, and returns its encoded start and end.
    fn put(&mut self, block: &[u8]) -> io::Result<Vec<u8>> {
        if self.waiting.len() + block.len() >= WRITE_BYTES {
            self.flush()?;
        }
        let start = self.end();
        self.waiting.put(block);
        self.waiting.put(&self.checks.of(start, block));
        let mut extent = Vec::new();
        extent.put_varint(start);
        extent.put_varint(self.end());
        Ok(extent)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all_at(self.written, &[&self.waiting])?;
        self.written = self.end();
        self.waiting.clear();
        self.file.sync()
    }
}
