//! Reads records from a compressed segment.

use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use zstd::bulk::Decompressor;

use super::{
    BLOCK_BYTES, BLOCKS_AT, CRC_BYTES, HEAD_BYTES, TRAILER_BYTES, Trailer, checked, encode,
    numbers, pages, read,
};
use crate::cache::ClockCache;
use crate::disk::DiskFile;
use crate::error::ReadError;
use crate::record::{self, Frame, PAYLOAD_MAX, RECORD_OVERHEAD, Record};
use crate::segment::SegmentId;

/// Plain bytes that an open segment keeps, for readers that take one small record after the other.
const CACHE_BYTES: usize = 4 * BLOCK_BYTES;

thread_local! {
    /// Context of zstd. It is larger than a block, so it is used again.
    static ZSTD: RefCell<Decompressor<'static>> = RefCell::default();
}

/// The blocks of an open segment.
pub(crate) struct Blocks {
    file: Arc<dyn DiskFile>,
    id: SegmentId,
    /// Offset after the last block.
    end: u64,
    /// Rows as they are stored.
    rows: Vec<u8>,
    /// Records of recent blocks, by offset.
    recent: ClockCache<u64, Arc<[Record]>>,
}

/// Outcome of reading a block.
enum Block {
    Whole(Arc<[Record]>),
    TooLarge,
    Damaged,
}

impl Blocks {
    /// Reads the rows of a file of `len` bytes. Damaged rows are rebuilt from the blocks.
    pub(crate) fn open(
        file: Arc<dyn DiskFile>,
        id: SegmentId,
        trailer: Trailer,
        len: u64,
    ) -> io::Result<Self> {
        let end = trailer.rows_at;
        let rows = match checked(id.seed(), read(&*file, end..len - TRAILER_BYTES)?) {
            Some(rows) => rows,
            None => {
                tracing::warn!(
                    segment = id.first,
                    "the block table of a segment is damaged; reads still work"
                );
                walk(&*file, end)?
            }
        };
        Ok(Self { file, id, end, rows, recent: ClockCache::new(CACHE_BYTES) })
    }

    /// Reads at least one record, and more while they fit into `max_bytes` and are whole.
    pub(crate) fn read(
        &self,
        mut wanted: Range<u64>,
        mut max_bytes: usize,
    ) -> Result<Vec<Record>, ReadError> {
        let segment = self.id.first;
        let mut records = Vec::new();
        while !wanted.is_empty() {
            let index = wanted.start;
            let offset = self.offset_of(index);
            // A block of several records may begin with one that fits.
            let fits = if records.is_empty() { usize::MAX } else { max_bytes.max(BLOCK_BYTES) };
            let block = match self.block(offset, fits) {
                Ok(Block::Whole(block)) if block.iter().any(|one| one.index == index) => block,
                _ if !records.is_empty() => break,
                Ok(_) => return Err(ReadError::Corrupt { segment, offset, index }),
                Err(source) => return Err(ReadError::Io { segment, source: Arc::new(source) }),
            };
            for record in block.iter().skip_while(|record| record.index != index) {
                let fits = records.is_empty() || record.stored_bytes() <= max_bytes;
                if wanted.next() != Some(record.index) || !fits {
                    return Ok(records);
                }
                max_bytes = max_bytes.saturating_sub(record.stored_bytes());
                records.push(record.clone());
            }
        }
        Ok(records)
    }

    /// Returns some bytes of a record's frame, if its block has pages.
    pub(crate) fn read_pages(&self, index: u64, wanted: Range<usize>) -> Option<Bytes> {
        ZSTD.with_borrow_mut(|zstd| pages::unpack(&*self.file, self.offset_of(index), wanted, zstd))
    }

    fn offset_of(&self, index: u64) -> u64 {
        let (rows, _) = self.rows.as_chunks::<8>();
        let after = rows.partition_point(|row| self.id.first + numbers::<2>(row)[0] <= index);
        rows[..after].last().map_or(BLOCKS_AT, |row| numbers::<2>(row)[1])
    }

    fn block(&self, offset: u64, plain_max: usize) -> io::Result<Block> {
        if let Some(records) = self.recent.find(&offset) {
            return Ok(Block::Whole(records));
        }
        let (_, plain, end) = head(&*self.file, offset)?;
        if end > self.end || plain > RECORD_OVERHEAD + PAYLOAD_MAX {
            return Ok(Block::Damaged);
        }
        if plain > plain_max {
            return Ok(Block::TooLarge);
        }
        let Some(records) = unpack(self.id.seed(), read(&*self.file, offset..end)?, plain) else {
            return Ok(Block::Damaged);
        };
        self.recent.keep(offset, Arc::clone(&records), plain);
        Ok(Block::Whole(records))
    }
}

/// Returns what the block at `offset` says of itself: its records, its plain bytes, and its end.
fn head(file: &dyn DiskFile, offset: u64) -> io::Result<(u64, usize, u64)> {
    let [records, plain, stored] = numbers(&read(file, offset..offset + HEAD_BYTES)?);
    Ok((records, plain as usize, offset + HEAD_BYTES + stored + CRC_BYTES))
}

/// Makes rows from the heads of the blocks. A wrong row misleads no reader, because records state their index.
fn walk(file: &dyn DiskFile, end: u64) -> io::Result<Vec<u8>> {
    let mut rows = Vec::new();
    let mut before = 0;
    let mut offset = BLOCKS_AT;
    while offset < end && before <= u32::MAX.into() {
        rows.extend([before, offset]);
        let (records, _, next) = head(file, offset)?;
        (before, offset) = (before + records, next);
    }
    encode(&rows)
}

/// Returns the records of a block, unless it is damaged.
fn unpack(seed: u32, block: Vec<u8>, plain: usize) -> Option<Arc<[Record]>> {
    let block = checked(seed, block)?;
    let frames = ZSTD.with_borrow_mut(|zstd| zstd.decompress(&block[HEAD_BYTES as usize..], plain));
    let frames = Bytes::from(frames.ok()?);
    let mut records = Vec::new();
    let mut offset = 0;
    while offset < frames.len() {
        let frame = record::parse(seed, offset as u64, &frames.slice(offset..));
        let Ok((Frame::Record(record), len)) = frame else { return None };
        records.push(record);
        offset += len;
    }
    Some(records.into())
}
