//! Runs: the positions of neighbouring offsets, and their rows on disk.

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_log::derived::states::Change;
use bytes::Bytes;

/// Largest number of positions in a row.
pub(super) const RUN: usize = 1024;
/// Number in a row that is not a position. The length of a hole follows it.
const HOLE: u64 = u64::MAX;

/// Events at the offsets `first..end` of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub(super) first: u64,
    /// Offset after the run.
    pub end: u64,
    /// Offset and regional position of each event, by offset. Purged events may be left out.
    pub events: Vec<(u64, u64)>,
}

impl Run {
    pub(super) fn empty_at(offset: u64) -> Self {
        Self { first: offset, end: offset, events: Vec::new() }
    }

    pub(super) fn push(&mut self, position: u64) {
        self.events.push((self.end, position));
        self.end += 1;
    }

    /// Returns the part that begins at an offset, with at most [`RUN`] events.
    pub(super) fn from(&self, offset: u64) -> Option<Self> {
        let rest = &self.events[self.events.partition_point(|(at, _)| *at < offset)..];
        (self.first..=self.end).contains(&offset).then(|| Self {
            first: offset,
            end: rest.get(RUN).map_or(self.end, |(at, _)| *at),
            events: rest[..rest.len().min(RUN)].to_vec(),
        })
    }

    /// Returns its rows. The key of each is the key of the partition, and the end of the row.
    pub(super) fn rows(&self, partition: &[u8]) -> impl Iterator<Item = Change> {
        std::iter::successors(self.from(self.first), |part| self.from(part.end))
            .take_while(|part| part.first < part.end)
            .map(|part| (row_key(partition, part.end), Some(part.encode())))
    }

    fn encode(&self) -> Bytes {
        let put_hole = |out: &mut Vec<u8>, length| {
            if length > 0 {
                out.put_varint(HOLE);
                out.put_varint(length);
            }
        };
        let mut out = Vec::new();
        out.put_varint(self.first);
        let mut next = self.first;
        for (offset, position) in &self.events {
            put_hole(&mut out, offset - next);
            out.put_varint(*position);
            next = offset + 1;
        }
        put_hole(&mut out, self.end - next);
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut run = Self::empty_at(reader.varint("first offset")?);
        while !reader.is_empty() {
            let length = match reader.varint("position")? {
                HOLE => reader.varint("length of a hole")?,
                position => {
                    run.events.push((run.end, position));
                    1
                }
            };
            let too_long = DecodeError::Invalid { what: "length of a run", value: length };
            run.end = run.end.checked_add(length).ok_or(too_long)?;
        }
        Ok(run)
    }
}

/// Returns the key of the row that ends before an offset.
pub(super) fn row_key(partition: &[u8], end: u64) -> Vec<u8> {
    [partition, &end.to_be_bytes()].concat()
}

/// Returns the key of the partition that a row belongs to.
pub(super) fn partition_key(row: &[u8]) -> &[u8] {
    &row[..row.len().saturating_sub(size_of::<u64>())]
}
