//! Turns records into the bytes of a compressed segment.

use std::io::{self, Write};

use super::{BLOCK_BYTES, BLOCKS_AT, MAGIC, Trailer, encode, pages};
use crate::record::{Record, put_record};
use crate::segment::HEADER_BYTES;

const LEVEL: i32 = 1;
/// Bytes of a large record that are compressed between two chances to give way.
const PIECE_BYTES: usize = 2 * BLOCK_BYTES;

/// Producer of all that follows the header, in order. No byte is written twice, as a stream cipher requires.
pub(crate) struct Packer {
    seed: u32,
    zstd: zstd::bulk::Compressor<'static>,
    /// Frames of the next block, and their number.
    frames: Vec<u8>,
    waiting: u64,
    rows: Vec<u64>,
    /// Trailer of the blocks so far.
    trailer: Trailer,
    /// Bytes that were not returned yet.
    out: Vec<u8>,
}

impl Packer {
    pub(crate) fn new(seed: u32) -> io::Result<Self> {
        Ok(Self {
            seed,
            zstd: zstd::bulk::Compressor::new(LEVEL)?,
            frames: Vec::new(),
            waiting: 0,
            rows: Vec::new(),
            trailer: Trailer { records: 0, plain_bytes: HEADER_BYTES, rows_at: BLOCKS_AT },
            out: MAGIC.to_vec(),
        })
    }

    /// Takes the next records, and returns the next bytes of the file.
    pub(crate) fn push(&mut self, records: &[Record], give_way: &dyn Fn()) -> io::Result<Vec<u8>> {
        for record in records {
            if self.frames.len() + record.stored_bytes() > BLOCK_BYTES {
                self.end_block(give_way)?;
            }
            let offset = self.frames.len() as u64;
            put_record(&mut self.frames, self.seed, offset, record);
            self.waiting += 1;
        }
        if self.frames.len() >= BLOCK_BYTES {
            self.end_block(give_way)?;
        }
        Ok(std::mem::take(&mut self.out))
    }

    /// Returns the last bytes of the file.
    pub(crate) fn finish(mut self) -> io::Result<(Vec<u8>, Trailer)> {
        self.end_block(&|| ())?;
        let Trailer { records, plain_bytes, rows_at } = self.trailer;
        self.put_checked(&[&encode(&self.rows)?]);
        self.put_checked(&[&encode(&[records, plain_bytes, rows_at])?]);
        Ok((self.out, self.trailer))
    }

    fn end_block(&mut self, give_way: &dyn Fn()) -> io::Result<()> {
        if self.waiting == 0 {
            return Ok(());
        }
        let plain = self.frames.len() as u64;
        let stored = if pages::are_useful(&self.frames) {
            pages::pack(&self.frames, &mut self.zstd, give_way)?
        } else {
            let mut encoder = zstd::Encoder::with_context(Vec::new(), self.zstd.context_mut());
            encoder.set_pledged_src_size(Some(plain))?;
            for piece in self.frames.chunks(PIECE_BYTES) {
                encoder.write_all(piece)?;
                encoder.flush()?;
                give_way();
            }
            encoder.finish()?
        };
        let head = encode(&[self.waiting, plain, stored.len() as u64])?;
        self.rows.extend([self.trailer.records, self.trailer.rows_at]);
        self.trailer.rows_at += self.put_checked(&[&head, &stored]);
        self.trailer.records += std::mem::take(&mut self.waiting);
        self.trailer.plain_bytes += plain;
        self.frames.clear();
        Ok(())
    }

    /// Adds `parts` and their checksum. Returns the number of bytes.
    fn put_checked(&mut self, parts: &[&[u8]]) -> u64 {
        let start = self.out.len();
        parts.iter().for_each(|part| self.out.extend_from_slice(part));
        let crc = crc32c::crc32c_append(self.seed, &self.out[start..]);
        self.out.extend(crc.to_le_bytes());
        (self.out.len() - start) as u64
    }
}
