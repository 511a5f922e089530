//! Compresses bytes so that the length of one producer's events does not depend on those of another (ADR 0053).
//!
//! Each producer has a stream of zstd of its own, which lasts from one pack to the next. All bytes that no caller has chosen
//! share the *common* stream.
//!
//! ```text
//! pack    length (varint), next bytes of the common stream, piece..
//! piece   number of plain common bytes before it (varint), slot (1), length (varint), next bytes of the slot's stream
//! ```
//!
//! A slot with the bit `RESET` begins a new stream. The slot `PLAIN` is not compressed.

#[cfg(test)]
mod tests;

use std::io;

use anabranch_core::codec::{Put, SliceReader};
use anabranch_core::{Bundle, DecodeError, ProducerId};
use bytes::Bytes;
use zstd::stream::raw::{CParameter, DParameter, Decoder, Encoder, InBuffer, Operation, OutBuffer};

use crate::config::Compression;

/// Number of streams for producers. The one that was idle longest makes room for a new producer.
const SLOTS: usize = 32;
const RESET: u8 = 0x40;
const PLAIN: u8 = 0x80;
/// Size below which a request without a producer is not worth a stream.
const ALONE_BYTES_MIN: usize = 256;

const LEVEL: i32 = 1;
/// A stream remembers 32 KiB. Four times as much saves a twentieth of the bytes of a real history.
const WINDOW_LOG: u32 = 15;
const HASH_LOG: u32 = 13;
/// Least room for the output of one step.
const STEP_BYTES: usize = 4096;

/// Sending side. Its packs must be unpacked in their order, by one [`Unpacker`].
pub struct Packer {
    compression: Compression,
    common: Encoder<'static>,
    slots: Vec<Slot>,
    /// Number of requests that were compressed.
    uses: u64,
    /// Common bytes of the next pack, and the number of them before the last piece.
    plain: Vec<u8>,
    placed: usize,
    pieces: Vec<u8>,
}

struct Slot {
    producer: Option<ProducerId>,
    encoder: Encoder<'static>,
    used: u64,
}

impl Packer {
    /// Begins the first pack.
    pub fn new(compression: Compression) -> Self {
        Self {
            compression,
            common: encoder(),
            slots: Vec::new(),
            uses: 0,
            plain: Vec::new(),
            placed: 0,
            pieces: Vec::new(),
        }
    }

    /// Adds bytes that no caller has chosen.
    pub fn put(&mut self, bytes: &[u8]) {
        self.plain.put(bytes);
    }

    /// Adds an encoded bundle, with or without its signature.
    pub fn put_bundle(&mut self, bytes: &Bytes) {
        if self.compression == Compression::Shared {
            return self.put(bytes);
        }
        let found = Bundle::decode_trusted(bytes.clone()).and_then(|bundle| {
            Ok((bytes.len() - bundle.encoded().len(), bundle.request_ranges()?))
        });
        let Ok((offset, requests)) = found else { return self.put_piece(PLAIN, bytes) };
        let mut done = 0;
        for (producer, range) in requests {
            self.put(&bytes[done..offset + range.start]);
            done = offset + range.end;
            self.put_request(producer, &bytes[offset + range.start..done]);
        }
        self.put(&bytes[done..]);
    }

    fn put_request(&mut self, producer: Option<ProducerId>, bytes: &[u8]) {
        let is_worth_it = producer.is_some() || bytes.len() >= ALONE_BYTES_MIN;
        if self.compression == Compression::Off || !is_worth_it {
            return self.put_piece(PLAIN, bytes);
        }
        let known = self.slots.iter().position(|slot| slot.producer == producer);
        let nth = known.unwrap_or_else(|| self.free_slot());
        let is_new = known.is_none() || producer.is_none();
        self.uses += 1;
        let slot = &mut self.slots[nth];
        (slot.producer, slot.used) = (producer, self.uses);
        if is_new {
            slot.encoder.reinit().expect("a reset cannot fail");
        }
        let compressed = compress(&mut slot.encoder, bytes);
        self.put_piece(nth as u8 | if is_new { RESET } else { 0 }, &compressed);
    }

    fn free_slot(&mut self) -> usize {
        if self.slots.len() < SLOTS {
            self.slots.push(Slot { producer: None, encoder: encoder(), used: 0 });
        }
        (0..self.slots.len()).min_by_key(|nth| self.slots[*nth].used).expect("there is a slot")
    }

    fn put_piece(&mut self, slot: u8, bytes: &[u8]) {
        self.pieces.put_varint((self.plain.len() - self.placed) as u64);
        self.placed = self.plain.len();
        self.pieces.put_byte(slot);
        self.pieces.put_slice_with_len(bytes);
    }

    /// Appends the pack with all that was added, and begins the next one.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        out.put_slice_with_len(&compress(&mut self.common, &std::mem::take(&mut self.plain)));
        out.put(&std::mem::take(&mut self.pieces));
        self.placed = 0;
    }
}

fn encoder() -> Encoder<'static> {
    let mut encoder = Encoder::new(LEVEL).expect("the level is valid");
    for parameter in [CParameter::WindowLog(WINDOW_LOG), CParameter::HashLog(HASH_LOG)] {
        encoder.set_parameter(parameter).expect("the parameter is valid");
    }
    encoder
}

/// Continues a stream, so that the other side can read it up to the end of `plain`.
fn compress(encoder: &mut Encoder<'static>, plain: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut input = InBuffer::around(plain);
    loop {
        out.reserve(plain.len() - input.pos() + STEP_BYTES);
        let end = out.len();
        let mut output = OutBuffer::around_pos(&mut out, end);
        if input.pos() < plain.len() {
            encoder.run(&mut input, &mut output).expect("compressing into memory");
        } else if encoder.flush(&mut output).expect("compressing into memory") == 0 {
            return out;
        }
    }
}

/// Receiving side.
#[derive(Default)]
pub struct Unpacker {
    common: Option<Decoder<'static>>,
    slots: [Option<Decoder<'static>>; SLOTS],
}

impl std::fmt::Debug for Unpacker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Unpacker")
    }
}

impl Unpacker {
    /// Returns the plain bytes of the next pack.
    ///
    /// # Errors
    /// The pack is malformed, or has more than `bytes_max` plain bytes. No further one can be read then.
    pub fn unpack(&mut self, pack: &[u8], bytes_max: usize) -> Result<Vec<u8>, DecodeError> {
        let invalid = |what, value: usize| DecodeError::Invalid { what, value: value as u64 };
        let mut reader = SliceReader::new(pack);
        let mut common = Vec::new();
        expand(&mut self.common, reader.slice("common bytes")?, &mut common, bytes_max)
            .map_err(|_| invalid("compressed bytes of a pack", pack.len()))?;
        let mut rest = SliceReader::new(&common);
        let mut out = Vec::new();
        while !reader.rest().is_empty() {
            let before = usize::try_from(reader.varint("place of a piece")?).unwrap_or(usize::MAX);
            let (taken, left) =
                rest.rest().split_at_checked(before).ok_or(invalid("place of a piece", before))?;
            out.put(taken);
            rest = SliceReader::new(left);
            let (slot, bytes) = (reader.byte("slot")?, reader.slice("piece")?);
            if slot == PLAIN {
                out.put(bytes);
                continue;
            }
            let stream = self.slots.get_mut(usize::from(slot & !RESET));
            let stream = stream.ok_or(invalid("slot", slot.into()))?;
            let reset =
                stream.as_mut().filter(|_| slot & RESET != 0).map_or(Ok(()), Decoder::reinit);
            reset
                .and_then(|()| expand(stream, bytes, &mut out, bytes_max))
                .map_err(|_| invalid("compressed bytes of a piece", bytes.len()))?;
        }
        out.put(rest.rest());
        if out.len() <= bytes_max { Ok(out) } else { Err(invalid("size of a pack", out.len())) }
    }
}

/// Appends the next plain bytes of a stream, unless `out` then has more than `bytes_max`.
fn expand(
    stream: &mut Option<Decoder<'static>>,
    compressed: &[u8],
    out: &mut Vec<u8>,
    bytes_max: usize,
) -> io::Result<()> {
    let decoder = match stream {
        Some(decoder) => decoder,
        None => {
            let mut decoder = Decoder::new()?;
            decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))?;
            stream.insert(decoder)
        }
    };
    let mut input = InBuffer::around(compressed);
    loop {
        out.reserve(compressed.len() - input.pos() + STEP_BYTES);
        let end = out.len();
        decoder.run(&mut input, &mut OutBuffer::around_pos(out, end))?;
        if out.len() > bytes_max {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if input.pos() == compressed.len() && out.len() < out.capacity() {
            return Ok(());
        }
    }
}
