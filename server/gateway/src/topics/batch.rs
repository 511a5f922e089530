//! Batches of records, in the second version of Kafka's format.
//!
//! Source: <https://kafka.apache.org/documentation/#recordbatch>.

mod write;

use std::io::{self, Read as _};

use anabranch_core::Limits;
use anabranch_core::codec::Put;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::transaction::{Producer, Sequences};
use bytes::{Buf, Bytes};
pub(super) use write::{Batches, Shown};

use super::Fault;
use super::parse::{Malformed, Read, take, varint};

const MAGIC: i8 = 2;
/// Places of the length and of the checksum in a batch. Each covers the bytes after it.
const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
/// Places of the attributes, and of the first sequence. The number of records follows that.
const ATTRIBUTES_AT: usize = 21;
const SEQUENCE_AT: usize = 53;
const HEAD_BYTES: usize = 61;
/// Bytes by which a batch may exceed the largest payload. Kafka's default limit leaves out the offset and the length.
pub(super) const FRAME_BYTES: usize = 12;
/// Records of a part, and their bytes. A part fits into one append, and also into one payload. Other numbers would give
/// other retry keys.
const PART_RECORDS: usize = 4096;
const PART_BYTES: usize = Limits::DEFAULT.payload_bytes - HEAD_BYTES;
/// Headers as they are sent, if there are none.
pub(super) const NO_HEADERS: &[u8] = &[0];
/// Bits of the attributes.
const COMPRESSION: i16 = 0b111;
const APPEND_TIME: i16 = 1 << 3;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;
/// Beginning of snappy in blocks, as Java writes it. Two version numbers follow.
const SNAPPY_BLOCKS: &[u8] = b"\x82SNAPPY\0";
/// Largest window that zstd may ask for, as a power of two.
const ZSTD_WINDOW_LOG: u32 = 25;

/// One record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) timestamp: i64,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    /// The headers as they are sent, with their number.
    pub(super) headers: Bytes,
}

/// Batch from a producer, whose records are not read yet.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    /// Its sender, if that is idempotent.
    pub(super) producer: Option<(Producer, Sequences)>,
    pub(super) is_transactional: bool,
    /// True if consumers get the time of the append as the timestamp.
    pub(super) has_append_time: bool,
    pub(super) count: usize,
    head: Bytes,
    body: Bytes,
    /// Time from which the timestamps of its records count.
    first_time: i64,
    codec: i16,
}

impl From<Malformed> for Fault {
    fn from(malformed: Malformed) -> Self {
        Self::new(Code::InvalidRecord, malformed)
    }
}

/// Refuses unless a size is within its limit.
pub(super) fn at_most(what: &str, limit: usize, actual: usize) -> Result<(), Fault> {
    if actual <= limit { Ok(()) } else { Err(too_large(what, limit, actual)) }
}

pub(super) fn too_large(what: &str, limit: usize, actual: usize) -> Fault {
    Fault::new(
        Code::MessageTooLarge,
        format!("{what}: {actual} were sent, at most {limit} are allowed"),
    )
}

impl Batch {
    /// Reads the head of exactly one batch.
    pub(super) fn decode(bytes: Bytes) -> Result<Self, Fault> {
        if bytes.len() < HEAD_BYTES || bytes[CRC_AT - 1] as i8 != MAGIC {
            return Err(Fault::new(Code::InvalidRecord, "only batches of format 2 are served"));
        }
        let mut head = &bytes[LENGTH_AT..HEAD_BYTES];
        if head.get_u32() as usize != bytes.len() - LENGTH_AT - 4 {
            return Err(Fault::new(Code::InvalidRecord, "a partition must get exactly one batch"));
        }
        head.advance(CRC_AT - LENGTH_AT - 4);
        if head.get_u32() != crc32c::crc32c(&bytes[CRC_AT + 4..]) {
            return Err(Fault::new(Code::CorruptMessage, "the checksum of the batch is wrong"));
        }
        let attributes = head.get_i16();
        let _last_offset = head.get_i32();
        let first_time = head.get_i64();
        let _last_time = head.get_i64();
        let producer = Producer { id: head.get_i64(), epoch: head.get_i16() };
        let first_sequence = head.get_i32();
        let count = head.get_i32();
        if count < 1
            || attributes & CONTROL != 0
            || (producer.id >= 0 && (producer.epoch < 0 || first_sequence < 0))
        {
            return Err(Fault::new(Code::InvalidRecord, "the head of the batch is not valid"));
        }
        let producer = (producer.id >= 0).then(|| (producer, Sequences::of(first_sequence, count)));
        let is_transactional = attributes & TRANSACTIONAL != 0;
        Ok(Self {
            producer,
            is_transactional,
            has_append_time: attributes & APPEND_TIME != 0,
            head: bytes.slice(..HEAD_BYTES),
            body: bytes.slice(HEAD_BYTES..),
            count: count as usize,
            codec: attributes & COMPRESSION,
            first_time,
        })
    }

    /// Returns true if reading the records can take much longer than their bytes suggest.
    pub(super) fn is_compressed(&self) -> bool {
        self.codec != 0
    }

    pub(super) fn bytes(&self) -> usize {
        HEAD_BYTES + self.body.len()
    }

    /// Returns the batch without compression, if its records have at most `limit` bytes.
    pub(super) fn plain(&self, limit: usize) -> Result<Self, Fault> {
        Ok(Self {
            body: decompress(self.codec, self.body.clone(), limit)?,
            codec: 0,
            ..self.clone()
        })
    }

    /// Returns false if this plain batch is certainly too large for one append.
    pub(super) fn may_be_one_append(&self) -> bool {
        self.count <= Limits::DEFAULT.append_events
            && self.body.len() <= Limits::DEFAULT.append_bytes
    }

    /// Reads the records of a batch that may be one append.
    pub(super) fn records(&self) -> Result<Vec<Record>, Fault> {
        let mut body = decompress(self.codec, self.body.clone(), Limits::DEFAULT.append_bytes)?;
        let records = (0..self.count)
            .map(|_| Record::decode(&mut body, self.first_time))
            .collect::<Read<_>>()?;
        check_end(&body).map(|()| records)
    }

    /// Cuts a plain batch into parts, as if its producer had sent these.
    pub(super) fn parts(&self) -> Result<Vec<Self>, Fault> {
        let mut rest = self.body.clone();
        // The number of records and of bytes before each part.
        let mut cuts = vec![(0, 0)];
        for nth in 0..self.count {
            let at = self.body.len() - rest.len();
            Record::decode(&mut rest, 0)?;
            let (first, start) = cuts[cuts.len() - 1];
            let is_full =
                nth - first == PART_RECORDS || self.body.len() - rest.len() - start > PART_BYTES;
            if is_full && nth > first {
                cuts.push((nth, at));
            }
        }
        check_end(&rest)?;
        cuts.push((self.count, self.body.len()));
        let part = |(&(first, start), &(next, end)): (&(usize, usize), &(usize, usize))| {
            let count = next - first;
            let producer = self.producer.map(|(producer, all)| {
                (producer, Sequences::of(Sequences::of(all.first, first as i32).next, count as i32))
            });
            Self { producer, count, body: self.body.slice(start..end), ..self.clone() }
        };
        Ok(cuts.iter().zip(&cuts[1..]).map(part).collect())
    }

    /// Returns the bytes of a transaction's batch, from which [`decode`](Self::decode) makes it again.
    pub(super) fn to_stage(&self) -> Bytes {
        let mut out = [&*self.head, &*self.body].concat();
        let attributes =
            self.codec | TRANSACTIONAL | if self.has_append_time { APPEND_TIME } else { 0 };
        let sequence = self.producer.map_or(-1, |(_, sequences)| sequences.first);
        out[ATTRIBUTES_AT..][..2].copy_from_slice(&attributes.to_be_bytes());
        out[SEQUENCE_AT..][..4].copy_from_slice(&sequence.to_be_bytes());
        out[SEQUENCE_AT + 4..][..4].copy_from_slice(&(self.count as u32).to_be_bytes());
        seal(&mut out);
        out.into()
    }
}

fn check_end(rest: &[u8]) -> Result<(), Fault> {
    if rest.is_empty() {
        Ok(())
    } else {
        Err(Fault::new(Code::InvalidRecord, "the batch has more records than it says"))
    }
}

/// Writes the length and the checksum of a batch.
pub(super) fn seal(batch: &mut [u8]) {
    let length = (batch.len() - LENGTH_AT - 4) as u32;
    batch[LENGTH_AT..][..4].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c(&batch[CRC_AT + 4..]);
    batch[CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
}

fn decompress(codec: i16, bytes: Bytes, limit: usize) -> Result<Bytes, Fault> {
    let mut plain = Vec::new();
    let most = limit as u64 + 1;
    let read = match codec {
        0 => return Ok(bytes),
        1 => flate2::read::MultiGzDecoder::new(&*bytes).take(most).read_to_end(&mut plain),
        2 => snappy(bytes, limit, &mut plain),
        3 => lz4_flex::frame::FrameDecoder::new(&*bytes).take(most).read_to_end(&mut plain),
        4 => zstd::Decoder::with_buffer(&*bytes).and_then(|mut decoder| {
            decoder.window_log_max(ZSTD_WINDOW_LOG)?;
            decoder.take(most).read_to_end(&mut plain)
        }),
        _ => Err(io::Error::other(format!("codec {codec} is not known"))),
    };
    let length = read.map_err(|error| {
        Fault::new(Code::InvalidRecord, format!("the batch cannot be decompressed: {error}"))
    })?;
    if length > limit {
        return Err(Fault::new(
            Code::MessageTooLarge,
            format!("a batch may have {limit} bytes without compression, this one has more"),
        ));
    }
    Ok(plain.into())
}

/// Returns the number of plain bytes. Stops before it would go beyond `limit`.
fn snappy(mut bytes: Bytes, limit: usize, plain: &mut Vec<u8>) -> io::Result<usize> {
    let has_blocks = bytes.starts_with(SNAPPY_BLOCKS);
    if has_blocks {
        take(&mut bytes, SNAPPY_BLOCKS.len() + 8).map_err(io::Error::other)?;
    }
    while !bytes.is_empty() {
        let length = if has_blocks { bytes.try_get_u32()? as usize } else { bytes.len() };
        let block = take(&mut bytes, length).map_err(io::Error::other)?;
        let start = plain.len();
        let end = start + snap::raw::decompress_len(&block)?;
        if end > limit {
            return Ok(end);
        }
        plain.resize(end, 0);
        snap::raw::Decoder::new().decompress(&block, &mut plain[start..])?;
    }
    Ok(plain.len())
}

impl Record {
    fn decode(body: &mut Bytes, first_time: i64) -> Read<Self> {
        let mut rest = &body[..];
        let mut bytes = field(&mut rest)?.unwrap_or_default();
        let _attributes = bytes.try_get_i8()?;
        let timestamp = first_time.wrapping_add(signed(&mut bytes)?);
        let _offset = signed(&mut bytes)?;
        let key = field(&mut bytes)?.map(|key| body.slice_ref(key));
        let value = field(&mut bytes)?.map(|value| body.slice_ref(value));
        check_headers(bytes)?;
        let headers = if bytes == NO_HEADERS { NO_HEADERS.into() } else { body.slice_ref(bytes) };
        body.advance(body.len() - rest.len());
        Ok(Self { timestamp, key, value, headers })
    }
}

/// Refuses headers that would break the consumers.
pub(super) fn check_headers(mut bytes: &[u8]) -> Read<()> {
    let count = signed(&mut bytes)?;
    for _ in 0..count {
        field(&mut bytes)?.ok_or(Malformed("a header has no name"))?;
        field(&mut bytes)?;
    }
    if count >= 0 && bytes.is_empty() {
        Ok(())
    } else {
        Err(Malformed("a record has bytes after its headers"))
    }
}

/// Calls `each` with the name and the value of every header that begins with `$`. A null value is passed as an empty one.
pub(super) fn store_headers<'a>(
    mut bytes: &'a [u8],
    mut each: impl FnMut(&'a [u8], &'a [u8]),
) -> Read<()> {
    if !bytes.contains(&b'$') {
        return Ok(());
    }
    for _ in 0..signed(&mut bytes)? {
        let name = field(&mut bytes)?.unwrap_or_default();
        let value = field(&mut bytes)?.unwrap_or_default();
        if name.starts_with(b"$") {
            each(name, value);
        }
    }
    Ok(())
}

/// Returns headers as they are sent.
pub(super) fn headers(pairs: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    put_signed(&mut out, pairs.len() as i64);
    pairs
        .iter()
        .flat_map(|(name, value)| [name, value])
        .for_each(|text| put_field(&mut out, Some(text.as_bytes())));
    out
}

fn signed(bytes: &mut impl Buf) -> Read<i64> {
    let zigzag = varint(bytes)?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

fn field<'a>(bytes: &mut &'a [u8]) -> Read<Option<&'a [u8]>> {
    let Ok(length) = usize::try_from(signed(bytes)?) else { return Ok(None) };
    bytes.split_off(..length).map(Some).ok_or(Malformed("it ends early"))
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

#[inline]
fn put_signed(out: &mut Vec<u8>, value: i64) {
    let mut value = zigzag(value);
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_field(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_signed(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.put(bytes.unwrap_or_default());
}
