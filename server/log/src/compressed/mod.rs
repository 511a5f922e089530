//! Compressed segments (docs/adr/0041-compression.md). One has the name and the header of its plain segment.
//!
//! ```text
//! file     header | magic | blocks | rows | crc32c of the rows | trailer
//! block    records u32 | plain bytes u32 | stored bytes u32 | zstd of whole frames | crc32c
//! row      number of records before a block u32 | offset of the block u32
//! trailer  records u32 | plain bytes u32 | offset of the rows u32 | crc32c
//! ```
//!
//! No frame can begin with the magic. Frames keep their checksums, with offsets that count within the block.

mod blocks;
mod compressor;
mod packer;
mod pages;
#[cfg(test)]
mod tests;

use std::io;

pub(crate) use blocks::Blocks;
pub use compressor::Compressor;
pub(crate) use packer::Packer;

use crate::disk::DiskFile;
use crate::segment::{HEADER_BYTES, SegmentId};

const MAGIC: &[u8; 8] = b"ANABZST\x01";
/// Offset of the first block.
const BLOCKS_AT: u64 = HEADER_BYTES + MAGIC.len() as u64;
/// Most plain bytes in a block, unless it holds a single record.
const BLOCK_BYTES: usize = if cfg!(test) { 1_000 } else { 16 * 1024 };
/// Size of the three numbers that begin a block or the trailer.
const HEAD_BYTES: u64 = 12;
const CRC_BYTES: u64 = 4;
const TRAILER_BYTES: u64 = HEAD_BYTES + CRC_BYTES;

/// Facts at the end of a compressed segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Trailer {
    pub records: u64,
    /// Size that the segment would have without compression.
    pub plain_bytes: u64,
    rows_at: u64,
}

impl Trailer {
    /// Reads the trailer of a segment's file of `len` bytes. Returns `None` if it has no whole one.
    pub(crate) fn read(file: &dyn DiskFile, id: SegmentId, len: u64) -> io::Result<Option<Self>> {
        if len < BLOCKS_AT + TRAILER_BYTES || read(file, HEADER_BYTES..BLOCKS_AT)? != MAGIC {
            return Ok(None);
        }
        Self::read_end(file, id, len)
    }

    /// Does the same for a file that is known to be compressed. Reads only its end.
    pub(crate) fn read_end(
        file: &dyn DiskFile,
        id: SegmentId,
        len: u64,
    ) -> io::Result<Option<Self>> {
        let Some(at) = len.checked_sub(TRAILER_BYTES) else { return Ok(None) };
        let trailer = checked(id.seed(), read(file, at..len)?).map(|bytes| {
            let [records, plain_bytes, rows_at] = numbers(&bytes);
            Self { records, plain_bytes, rows_at }
        });
        Ok(trailer.filter(|trailer| (BLOCKS_AT..at).contains(&trailer.rows_at)))
    }
}

/// Returns true if this is the content of a compressed segment.
pub fn is_compressed(file: &[u8]) -> bool {
    file.get(HEADER_BYTES as usize..).is_some_and(|rest| rest.starts_with(MAGIC))
}

/// Returns the content of a file with its blocks decompressed, for tools that search a data folder.
/// Checks nothing, and leaves all other bytes as they are.
pub fn expand(file: Vec<u8>) -> Vec<u8> {
    if !is_compressed(&file) {
        return file;
    }
    let (header, mut rest) = file.split_at(BLOCKS_AT as usize);
    let mut out = header.to_vec();
    while let Some((head, body)) = rest.split_at_checked(HEAD_BYTES as usize)
        && let [_, _, stored] = numbers(head)
        && let Some(next) = body.get((stored + CRC_BYTES) as usize..)
        && zstd::stream::copy_decode(&body[..stored as usize], &mut out).is_ok()
    {
        rest = next;
    }
    out.extend(rest);
    out
}

fn read(file: &dyn DiskFile, range: std::ops::Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(range.start, &mut bytes)?;
    Ok(bytes)
}

/// Removes the checksum from the end of `bytes`. Returns `None` if it is wrong.
fn checked(seed: u32, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    let crc = bytes.split_off(bytes.len().checked_sub(CRC_BYTES as usize)?);
    (crc == crc32c::crc32c_append(seed, &bytes).to_le_bytes()).then_some(bytes)
}

fn numbers<const N: usize>(mut bytes: &[u8]) -> [u64; N] {
    std::array::from_fn(|_| bytes::Buf::get_u32_le(&mut bytes).into())
}

fn encode(numbers: &[u64]) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    for number in numbers {
        out.extend(u32::try_from(*number).map_err(io::Error::other)?.to_le_bytes());
    }
    Ok(out)
}
