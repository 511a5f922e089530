//! Batches for consumers. A record is copied into them straight from its bundle.

use std::borrow::Cow;

use bytes::BufMut;

use super::{APPEND_TIME, HEAD_BYTES, MAGIC, put_field, put_signed, seal, zigzag};

/// Largest number of offsets that a batch spans. Its records name theirs by a difference of 32 bits.
const BATCH_OFFSETS: u64 = i32::MAX as u64;

/// Record as a consumer gets it.
pub(in crate::topics) struct Shown<'a> {
    pub(in crate::topics) timestamp: i64,
    pub(in crate::topics) is_append_time: bool,
    pub(in crate::topics) key: Option<Cow<'a, [u8]>>,
    pub(in crate::topics) value: Option<&'a [u8]>,
    /// The headers as they are sent, with their number.
    pub(in crate::topics) headers: Cow<'a, [u8]>,
}

/// Head of the batch that takes the next record.
#[derive(Default)]
struct Head {
    /// Its place in the bytes.
    at: usize,
    first: u64,
    end: u64,
    epoch: i32,
    is_append_time: bool,
    first_time: i64,
    highest_time: i64,
    records: u32,
}

/// Batches of one partition, as far as they are written. Offsets without a record are holes, which consumers pass over.
#[derive(Default)]
pub(in crate::topics) struct Batches {
    bytes: Vec<u8>,
    head: Option<Head>,
    pub(in crate::topics) records: usize,
}

impl Batches {
    /// Returns a batch without records, which takes a consumer to the offset `end`.
    pub(in crate::topics) fn hole_before(end: u64, epoch: i32) -> Vec<u8> {
        let head =
            Head { first: end - 1, epoch, first_time: -1, highest_time: -1, ..Head::default() };
        Self { bytes: vec![0; HEAD_BYTES], head: Some(head), records: 0 }.finish(end)
    }

    /// Replaces the first offset of each finished batch. The checksum does not cover it.
    pub(in crate::topics) fn renumber(mut batches: &mut [u8], offset_of: impl Fn(u64) -> u64) {
        while let Some((first, rest)) = batches.split_first_chunk_mut() {
            *first = offset_of(u64::from_be_bytes(*first)).to_be_bytes();
            let (length, rest) = rest.split_first_chunk_mut().expect("a batch has a length");
            batches = &mut rest[u32::from_be_bytes(*length) as usize..];
        }
    }

    pub(in crate::topics) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(in crate::topics) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Adds a record, unless all batches together would exceed `limit` bytes.
    #[inline]
    pub(in crate::topics) fn try_push(
        &mut self,
        offset: u64,
        epoch: i32,
        record: &Shown<'_>,
        limit: usize,
    ) -> bool {
        let Shown { timestamp, is_append_time, ref key, value, ref headers } = *record;
        // The time of an append is in the head, and counts for all records.
        let head = self.head.as_ref().filter(|head| {
            head.epoch == epoch
                && offset - head.first < BATCH_OFFSETS
                && head.is_append_time == is_append_time
                && (!is_append_time || head.first_time == timestamp)
        });
        let time = head.map_or(0, |head| timestamp.wrapping_sub(head.first_time));
        let nth = head.map_or(0, |head| (offset - head.first).cast_signed());
        let length = 1
            + signed_bytes(time)
            + signed_bytes(nth)
            + field_bytes(key.as_deref())
            + field_bytes(value)
            + headers.len();
        let at = self.bytes.len();
        let start = if head.is_some() { at } else { at + HEAD_BYTES };
        if start + signed_bytes(length as i64) + length > limit {
            return false;
        }
        if head.is_none() {
            self.close();
            self.bytes.resize(start, 0);
        }
        let head = self.head.get_or_insert(Head {
            at,
            first: offset,
            end: offset,
            epoch,
            is_append_time,
            first_time: timestamp,
            highest_time: timestamp,
            records: 0,
        });
        head.end = offset + 1;
        head.highest_time = head.highest_time.max(timestamp);
        head.records += 1;
        self.records += 1;
        let out = &mut self.bytes;
        put_signed(out, length as i64);
        out.push(0);
        put_signed(out, time);
        put_signed(out, nth);
        put_field(out, key.as_deref());
        put_field(out, value);
        out.extend_from_slice(headers);
        true
    }

    /// Returns the bytes. The last batch also spans the holes before the offset `end`.
    pub(in crate::topics) fn finish(mut self, end: u64) -> Vec<u8> {
        if let Some(head) = &mut self.head {
            head.end = end.min(head.first + BATCH_OFFSETS);
        }
        self.close();
        self.bytes
    }

    fn close(&mut self) {
        let Some(head) = self.head.take() else { return };
        let mut out = &mut self.bytes[head.at..];
        out.put_u64(head.first);
        // The zeroes are room for the length and the checksum.
        out.put_u32(0);
        out.put_i32(head.epoch);
        out.put_i8(MAGIC);
        out.put_u32(0);
        out.put_i16(if head.is_append_time { APPEND_TIME } else { 0 });
        out.put_u32((head.end - 1 - head.first) as u32);
        out.put_i64(head.first_time);
        out.put_i64(head.highest_time);
        // No producer, epoch or sequence.
        out.put_bytes(0xff, 14);
        out.put_u32(head.records);
        seal(&mut self.bytes[head.at..]);
    }
}

fn signed_bytes(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

fn field_bytes(field: Option<&[u8]>) -> usize {
    field.map_or(1, |field| signed_bytes(field.len() as i64) + field.len())
}
