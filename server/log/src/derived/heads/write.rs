//! Writes a [file of heads](super::file) from front to back, with little memory.

use std::io;
use std::mem::take;

use anabranch_core::codec::Put;
use anabranch_core::region::SortedHeads;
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

/// Writes the heads to an empty file. When this returns, the content is durable.
pub(super) fn write(file: &dyn DiskFile, checks: Checks, heads: SortedHeads<'_>) -> io::Result<()> {
    let mut out = Output { file, checks, written: 0, waiting: Vec::new() };
    let mut heads = heads.peekable();
    let [mut leaf, mut directory, mut top] = <[BlockWriter; 3]>::default();
    let mut hashes = Vec::new();
    let mut value = Vec::new();
    while let Some((name, head)) = heads.next() {
        let name = name.as_bytes();
        value.clear();
        head.encode(&mut value);
        leaf.push(name, &value);
        hashes.push(xxh3_64(name));
        let ends_section = hashes.len() == SECTION_HEADS || heads.peek().is_none();
        if ends_section || leaf.bytes.len() >= LEAF_BYTES {
            directory.push(name, &out.put(&take(&mut leaf).bytes)?);
        }
        if ends_section {
            let pages = filter::build(&take(&mut hashes));
            assert_eq!(pages.len(), 1, "the filter of a section has one page");
            top.push(name, &[out.put(&pages[0])?, out.put(&take(&mut directory).bytes)?].concat());
        }
    }
    let top_start = out.end();
    out.put(&top.bytes)?;
    out.put(&top_start.to_le_bytes())?;
    out.flush()
}

struct Output<'a> {
    file: &'a dyn DiskFile,
    checks: Checks,
    written: u64,
    waiting: Vec<u8>,
}

impl Output<'_> {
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
