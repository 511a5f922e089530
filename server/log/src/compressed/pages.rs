//! Blocks of one large record with tags. They are compressed in pages, because a read by tag wants few of their events.
//!
//! ```text
//! zstd   magic of a skippable zstd frame u32 | bytes of the rows u32 | rows | a zstd frame for each page
//! row    offset of the page's frame u32 | its bytes u32 | its crc32c
//! ```
//!
//! Together these are valid zstd, so a read of the whole block need not know of pages.

use std::io;
use std::ops::Range;

use anabranch_core::query::TAG_PREFIX;
use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

use super::{BLOCK_BYTES, HEAD_BYTES, encode, numbers, read};
use crate::disk::DiskFile;

const SKIPPABLE: u64 = 0x184d_2a50;
const PAGE_BYTES: usize = BLOCK_BYTES / 2;
const ROWS_AT: usize = 8;
const ROW_BYTES: usize = 12;

/// Returns true if a block should have pages. A wrong guess costs only a little room.
pub(super) fn are_useful(plain: &[u8]) -> bool {
    plain.len() > 2 * BLOCK_BYTES && memchr::memmem::find(plain, TAG_PREFIX.as_bytes()).is_some()
}

pub(super) fn pack(
    plain: &[u8],
    zstd: &mut Compressor<'_>,
    give_way: &dyn Fn(),
) -> io::Result<Vec<u8>> {
    let rows = plain.len().div_ceil(PAGE_BYTES) * ROW_BYTES;
    let mut table = vec![SKIPPABLE, rows as u64];
    let mut out = vec![0; ROWS_AT + rows];
    for page in plain.chunks(PAGE_BYTES) {
        let frame = zstd.compress(page)?;
        table.extend([out.len() as u64, frame.len() as u64, crc32c::crc32c(&frame).into()]);
        out.extend(frame);
        give_way();
    }
    out[..ROWS_AT + rows].copy_from_slice(&encode(&table)?);
    Ok(out)
}

/// Returns some plain bytes of the block at `offset`, unless it has no pages or cannot be read.
pub(super) fn unpack(
    file: &dyn DiskFile,
    offset: u64,
    wanted: Range<usize>,
    zstd: &mut Decompressor<'_>,
) -> Option<Bytes> {
    let pages = wanted.start / PAGE_BYTES..wanted.end.div_ceil(PAGE_BYTES);
    let row_at = |page: usize| HEAD_BYTES as usize + ROWS_AT + page * ROW_BYTES;
    let head = read(file, offset..offset + row_at(pages.end) as u64).ok()?;
    let [_, plain_bytes, _, magic] = numbers(&head);
    if magic != SKIPPABLE || plain_bytes < wanted.end as u64 {
        return None;
    }
    let mut plain = vec![0; pages.len() * PAGE_BYTES];
    for (page, out) in pages.zip(plain.chunks_mut(PAGE_BYTES)) {
        let [at, bytes, crc] = numbers(&head[row_at(page)..]);
        let start = offset + HEAD_BYTES + at;
        // A damaged row may have any length.
        let frame = read(file, start..start + bytes.min(2 * PAGE_BYTES as u64)).ok()?;
        if u64::from(crc32c::crc32c(&frame)) != crc {
            return None;
        }
        zstd.decompress_to_buffer(&frame, out).ok()?;
    }
    let start = wanted.start % PAGE_BYTES;
    Some(Bytes::from(plain).slice(start..start + wanted.len()))
}
