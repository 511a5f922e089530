//! Batches of records, in the second version of Kafka's format.
//!
//! Source: <https://kafka.apache.org/documentation/#recordbatch>.

use std::io::{self, Read as _};

use anabranch_core::Limits;
use anabranch_core::codec::Put;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::transaction::{Producer, Sequences};
use bytes::{Buf, Bytes};

use super::wire::{Broken, Fault, Read, take, varint};

const MAGIC: i8 = 2;
/// Places of the length and of the checksum in a batch. Each covers the bytes after it.
const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
const HEAD_BYTES: usize = 61;
/// Bits of the attributes.
const COMPRESSION: i16 = 0b111;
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
    /// The whole batch.
    pub(super) bytes: Bytes,
    /// Timestamp of its first record.
    pub(super) first_time: i64,
    count: usize,
    codec: i16,
}

impl From<Broken> for Fault {
    fn from(broken: Broken) -> Self {
        Self::new(Code::InvalidRecord, broken)
    }
}

/// Refuses unless a size is within its limit.
pub(super) fn at_most(what: &str, limit: usize, actual: usize) -> Result<(), Fault> {
    if actual <= limit {
        return Ok(());
    }
    Err(Fault::new(
        Code::MessageTooLarge,
        format!("{what}: {actual} were sent, at most {limit} are allowed"),
    ))
}

impl Batch {
    /// Reads the head of exactly one batch.
    pub(super) fn decode(bytes: Bytes, limits: &Limits) -> Result<Self, Fault> {
        at_most("bytes of a batch", limits.payload_bytes, bytes.len())?;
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
        at_most("records of a batch", limits.append_events, count as usize)?;
        let producer = (producer.id >= 0).then(|| (producer, Sequences::of(first_sequence, count)));
        let is_transactional = attributes & TRANSACTIONAL != 0;
        Ok(Self {
            producer,
            is_transactional,
            bytes,
            count: count as usize,
            codec: attributes & COMPRESSION,
            first_time,
        })
    }

    /// Returns true if reading the records can take much longer than their bytes suggest.
    pub(super) fn is_compressed(&self) -> bool {
        self.codec != 0
    }

    /// Reads the records.
    pub(super) fn records(&self, limits: &Limits) -> Result<Vec<Record>, Fault> {
        let mut body = decompress(self.codec, self.bytes.slice(HEAD_BYTES..), limits.append_bytes)?;
        let records = (0..self.count)
            .map(|_| Record::decode(&mut body, self.first_time))
            .collect::<Read<_>>()?;
        if body.is_empty() {
            Ok(records)
        } else {
            Err(Fault::new(Code::InvalidRecord, "the batch has more records than it says"))
        }
    }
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
        let mut bytes = field(body)?.unwrap_or_default();
        let _attributes = bytes.try_get_i8()?;
        let timestamp = first_time.wrapping_add(signed(&mut bytes)?);
        let _offset = signed(&mut bytes)?;
        let key = field(&mut bytes)?;
        let value = field(&mut bytes)?;
        check_headers(bytes.clone())?;
        Ok(Self { timestamp, key, value, headers: bytes })
    }
}

/// Refuses headers that would break the consumers.
pub(super) fn check_headers(mut bytes: Bytes) -> Read<()> {
    let count = signed(&mut bytes)?;
    for _ in 0..count {
        field(&mut bytes)?.ok_or(Broken::Malformed("a header has no name"))?;
        field(&mut bytes)?;
    }
    if count >= 0 && bytes.is_empty() {
        Ok(())
    } else {
        Err(Broken::Malformed("a record has bytes after its headers"))
    }
}

/// Returns the value of the last header with a name. A null value is returned as an empty one.
pub(super) fn header(mut bytes: Bytes, name: &str) -> Read<Option<Bytes>> {
    let mut found = None;
    for _ in 0..signed(&mut bytes)? {
        let is_wanted = field(&mut bytes)?.is_some_and(|other| other == name);
        let value = field(&mut bytes)?;
        if is_wanted {
            found = Some(value.unwrap_or_default());
        }
    }
    Ok(found)
}

/// Returns headers as they are sent.
pub(super) fn headers(pairs: &[(&str, &str)]) -> Bytes {
    let mut out = Vec::new();
    put_signed(&mut out, pairs.len() as i64);
    pairs
        .iter()
        .flat_map(|(name, value)| [name, value])
        .for_each(|text| put_field(&mut out, Some(text.as_bytes())));
    out.into()
}

fn signed(bytes: &mut Bytes) -> Read<i64> {
    let zigzag = varint(bytes)?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

fn field(bytes: &mut Bytes) -> Read<Option<Bytes>> {
    usize::try_from(signed(bytes)?).ok().map(|length| take(bytes, length)).transpose()
}

fn put_signed(out: &mut Vec<u8>, value: i64) {
    out.put_varint(((value << 1) ^ (value >> 63)).cast_unsigned());
}

fn put_field(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_signed(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.put(bytes.unwrap_or_default());
}

/// Writes one batch for the offsets `first..end`. Offsets without a record are holes, which consumers pass over.
pub(super) fn encode(first: u64, end: u64, epoch: i32, records: &[(u64, Record)]) -> Vec<u8> {
    let first_time = records.first().map_or(-1, |(_, record)| record.timestamp);
    let last_time = records.iter().map(|(_, record)| record.timestamp).max().unwrap_or(-1);
    let mut out = Vec::with_capacity(
        HEAD_BYTES + records.iter().map(|(_, record)| record.bytes()).sum::<usize>(),
    );
    out.put(&first.to_be_bytes());
    // The length, the epoch, the format, the checksum, and no attributes.
    out.put(&[0; 4]);
    out.put(&epoch.to_be_bytes());
    out.put(&[MAGIC as u8, 0, 0, 0, 0, 0, 0]);
    out.put(&((end - 1 - first) as u32).to_be_bytes());
    out.put(&first_time.to_be_bytes());
    out.put(&last_time.to_be_bytes());
    // No producer, epoch or sequence.
    out.put(&[0xff; 14]);
    out.put(&(records.len() as u32).to_be_bytes());
    let mut head = Vec::new();
    for (offset, Record { timestamp, key, value, headers }) in records {
        head.clear();
        head.put_byte(0);
        put_signed(&mut head, timestamp.wrapping_sub(first_time));
        put_signed(&mut head, (offset - first).cast_signed());
        put_field(&mut head, key.as_deref());
        put_signed(&mut head, value.as_ref().map_or(-1, |value| value.len() as i64));
        let value = value.as_deref().unwrap_or_default();
        put_signed(&mut out, (head.len() + value.len() + headers.len()) as i64);
        [&*head, value, headers].into_iter().for_each(|part| out.put(part));
    }
    let length = (out.len() - LENGTH_AT - 4) as u32;
    out[LENGTH_AT..][..4].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c(&out[CRC_AT + 4..]);
    out[CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
    out
}

impl Record {
    /// Returns about the number of bytes that the record takes in a batch.
    pub(super) fn bytes(&self) -> usize {
        16 + self.headers.len()
            + [&self.key, &self.value].into_iter().flatten().map(Bytes::len).sum::<usize>()
    }
}
