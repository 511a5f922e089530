//! One file of heads.
//!
//! ```text
//! section   leaves (name → head), a filter of their names, a directory (last name → leaf); as many as there are
//! top       last name → filter and directory of a section
//! footer    offset of the top (8)
//! ```
//!
//! Each block ends in a CRC-32C, which also covers the version, the log, the file's positions and the block's offset.
//! Opening a file reads only its top.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anabranch_core::codec::{DecodeError, SliceReader};
use anabranch_core::region::{Select, StoredHead};
use bytes::Bytes;

use super::block::BlockReader;
use super::{Cache, Page, Shared};
use crate::disk::{DiskFile, OpenMode};
use crate::index::filter;

const VERSION: &[u8] = b"ANABHDS\x01";
const FOOTER_BYTES: u64 = 12;

/// Reason why a part of a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Damaged(#[from] DecodeError),
}

impl From<Unreadable> for io::Error {
    fn from(reason: Unreadable) -> Self {
        match reason {
            Unreadable::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => error,
            damage => Self::new(io::ErrorKind::InvalidData, damage),
        }
    }
}

/// Maker of the checksums of one file.
#[derive(Clone, Copy)]
pub(super) struct Checks(u32);

impl Checks {
    pub(super) fn new(log_id: &[u8], positions: &Range<u64>) -> Self {
        let parts = [VERSION, log_id, &positions.start.to_le_bytes(), &positions.end.to_le_bytes()];
        Self(crc32c::crc32c(&parts.concat()))
    }

    pub(super) fn of(self, offset: u64, block: &[u8]) -> [u8; 4] {
        let seed = crc32c::crc32c_append(self.0, &offset.to_le_bytes());
        crc32c::crc32c_append(seed, block).to_le_bytes()
    }
}

struct Section {
    last: Box<[u8]>,
    filter: Range<u64>,
    directory: Range<u64>,
}

/// Heads of the streams with an event in `positions`, as they were at the end of these.
pub(super) struct HeadFile {
    pub(super) series: u64,
    pub(super) positions: Range<u64>,
    pub(super) bytes: u64,
    pub(super) is_damaged: AtomicBool,
    shared: Arc<Shared>,
    /// Number of the file in the caches.
    id: u64,
    /// The file stays open, so a listing can read it after a merge has removed it.
    file: Arc<dyn DiskFile>,
    checks: Checks,
    sections: Vec<Section>,
}

impl HeadFile {
    pub(super) fn open(shared: &Arc<Shared>, positions: Range<u64>) -> Result<Self, Unreadable> {
        let series = shared.newest_pin().series;
        let file = shared.disk.open(&shared.path(series, &positions), OpenMode::Read)?;
        let mut opened = Self {
            series,
            bytes: file.len()?,
            is_damaged: AtomicBool::new(false),
            shared: Arc::clone(shared),
            id: shared.opened.fetch_add(1, Relaxed),
            file,
            checks: Checks::new(&shared.options.log_id, &positions),
            sections: Vec::new(),
            positions,
        };
        opened.sections = opened.read_top()?;
        Ok(opened)
    }

    fn read_top(&self) -> Result<Vec<Section>, Unreadable> {
        let top_end = self.bytes.saturating_sub(FOOTER_BYTES);
        let footer = self.read(&(top_end..self.bytes))?;
        let top_start = u64::from_le_bytes(SliceReader::new(&footer).array("footer")?);
        let top = self.read(&(top_start..top_end))?;
        let mut top = BlockReader::new(&top);
        let mut sections = Vec::new();
        while let Some(mut value) = top.next_from(&[])? {
            let filter = extent(&mut value)?;
            let directory = extent(&mut value)?;
            sections.push(Section { last: top.name[..].into(), filter, directory });
        }
        Ok(sections)
    }

    pub(super) fn path(&self) -> PathBuf {
        self.shared.path(self.series, &self.positions)
    }

    /// Reads every block from the disk.
    pub(super) fn check(&self) -> Result<(), Unreadable> {
        let fresh = Self::open(&self.shared, self.positions.clone())?;
        (0..fresh.sections.len()).try_for_each(|nth| fresh.check_part(nth).map(drop))
    }

    /// Returns the number of parts: the sections, and then the top.
    pub(super) fn parts(&self) -> usize {
        self.sections.len() + 1
    }

    /// Reads every block of one part from the disk. Returns about the number of its bytes.
    pub(super) fn check_part(&self, nth: usize) -> Result<usize, Unreadable> {
        let Some(section) = self.sections.get(nth) else { return self.read_top().map(|_| 0) };
        let mut bytes = self.read_block(&section.filter)?.len();
        let directory = self.read_block(&section.directory)?;
        let mut directory = BlockReader::new(&directory);
        while let Some(mut leaf) = directory.next_from(&[])? {
            bytes += self.read_block(&extent(&mut leaf)?)?.len();
        }
        Ok(bytes)
    }

    pub(super) fn find(&self, name: &[u8], hash: u64) -> Result<Option<StoredHead>, Unreadable> {
        let Some(section) = self.section(name) else { return Ok(None) };
        if !filter::may_contain(&self.cached(&self.shared.filters, &section.filter)?, hash) {
            return Ok(None);
        }
        let leaf = self.cached(&self.shared.blocks, &self.leaf(section, name)?)?;
        let mut leaf = BlockReader::new(&leaf);
        let value = leaf.next_from(name)?.filter(|_| leaf.name == name);
        Ok(value.map(|mut value| StoredHead::decode(&mut value)).transpose()?)
    }

    /// Reads the first leaf of a selection. A scan does not fill the cache with leaves.
    pub(super) fn page(&self, select: &Select) -> Result<Page, Unreadable> {
        let Some(section) = self.section(&select.from) else { return Ok(Page::default()) };
        let leaf = self.read(&self.leaf(section, &select.from)?)?;
        let mut leaf = BlockReader::new(&leaf);
        let text = |name| String::from_utf8(name).map_err(|_| DecodeError::Text { what: "stream" });
        let mut heads = Vec::new();
        while let Some(mut value) = leaf.next_from(&select.from)? {
            if leaf.name >= select.end {
                return Ok(Page { heads, more_after: None });
            }
            let head = StoredHead::decode(&mut value)?;
            if select.has_head(&head) {
                heads.push((text(leaf.name.clone())?, head));
            }
        }
        Ok(Page { heads, more_after: Some(text(leaf.name)?) })
    }

    pub(super) fn note_damage(&self, reason: &Unreadable) {
        if !self.is_damaged.swap(true, Relaxed) && !self.shared.is_pinned(self) {
            let path = self.path();
            tracing::warn!(?path, %reason, "a file of stream heads is damaged; it is being rebuilt from the log");
        }
    }

    fn section(&self, name: &[u8]) -> Option<&Section> {
        self.sections.get(self.sections.partition_point(|section| *section.last < *name))
    }

    fn leaf(&self, section: &Section, name: &[u8]) -> Result<Range<u64>, Unreadable> {
        let directory = self.cached(&self.shared.blocks, &section.directory)?;
        let short = DecodeError::Invalid { what: "directory", value: section.directory.start };
        Ok(extent(&mut BlockReader::new(&directory).next_from(name)?.ok_or(short)?)?)
    }

    fn cached(&self, cache: &Cache, extent: &Range<u64>) -> Result<Bytes, Unreadable> {
        let key = (self.id, extent.start);
        if let Some(block) = cache.find(&key) {
            return Ok(block);
        }
        let block = self.read(extent)?;
        cache.keep(key, block.clone(), block.len() + 128);
        Ok(block)
    }

    fn read(&self, extent: &Range<u64>) -> Result<Bytes, Unreadable> {
        self.shared.blocks_read.fetch_add(1, Relaxed);
        self.read_block(extent)
    }

    fn read_block(&self, extent: &Range<u64>) -> Result<Bytes, Unreadable> {
        let mut bytes = vec![0; extent.end.min(self.bytes).saturating_sub(extent.start) as usize];
        self.file.read_exact_at(extent.start, &mut bytes)?;
        match bytes.split_last_chunk() {
            Some((block, check)) if *check == self.checks.of(extent.start, block) => {
                bytes.truncate(block.len());
                Ok(bytes.into())
            }
            _ => Err(DecodeError::Checksum { what: "a block" }.into()),
        }
    }
}

fn extent(value: &mut SliceReader<'_>) -> Result<Range<u64>, DecodeError> {
    Ok(value.varint("start of a block")?..value.varint("end of a block")?)
}
