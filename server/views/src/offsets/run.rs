//! Runs: the positions of neighbouring offsets, and their rows on disk.
//!
//! A row has its first offset, and then the events in *stretches* whose offsets and positions both rise by one. Each stretch
//! begins with its distance from the end of the one before. Release 0.3.0 has written each position in full.

use std::ops::Range;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_log::derived::states::Change;
use bytes::Bytes;

/// Largest number of positions in a row.
pub(super) const RUN: usize = 1024;
/// Number in a row that is not a position. The length of a hole follows it.
const HOLE: u64 = u64::MAX;
/// First number of a row with stretches. No offset is that large.
const STRETCHES: u64 = u64::MAX;
/// Low bits of a stretch's distance: it goes back, and the number of further events follows.
const BACK: u64 = 1;
const LONG: u64 = 2;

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
        out.put_varint(STRETCHES);
        out.put_varint(self.first);
        let (mut next, mut after) = (self.first, 0);
        for stretch in self.events.chunk_by(|one, next| *next == (one.0 + 1, one.1 + 1)) {
            let (offset, position) = stretch[0];
            let further = stretch.len() as u64 - 1;
            put_hole(&mut out, offset - next);
            let flags =
                if position < after { BACK } else { 0 } | if further > 0 { LONG } else { 0 };
            out.put_varint(position.abs_diff(after) << 2 | flags);
            if further > 0 {
                out.put_varint(further);
            }
            (next, after) = (offset + further + 1, position + further + 1);
        }
        put_hole(&mut out, self.end - next);
        out.into()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let head = reader.varint("first offset")?;
        let has_stretches = head == STRETCHES;
        let mut run =
            Self::empty_at(if has_stretches { reader.varint("first offset")? } else { head });
        let mut after = 0;
        while !reader.is_empty() {
            let (length, positions) = match reader.varint("position")? {
                HOLE => (reader.varint("length of a hole")?, 0..0),
                position if !has_stretches => (1, position..position + 1),
                distance => {
                    let positions = read_stretch(distance, after, &mut reader)?;
                    after = positions.end;
                    (positions.end - positions.start, positions)
                }
            };
            let too_long = DecodeError::Invalid { what: "length of a run", value: length };
            let offsets = run.end..run.end.checked_add(length).ok_or(too_long)?;
            run.end = offsets.end;
            run.events.extend(offsets.zip(positions));
        }
        Ok(run)
    }
}

/// Returns the positions of a stretch. The one before it has ended at `after`.
fn read_stretch(distance: u64, after: u64, reader: &mut Reader) -> Result<Range<u64>, DecodeError> {
    let further = if distance & LONG == 0 { 0 } else { reader.varint("length of a stretch")? };
    let start = match distance & BACK {
        0 => after.checked_add(distance >> 2),
        _ => after.checked_sub(distance >> 2),
    };
    let start = start.filter(|_| further < RUN as u64);
    let positions = start.and_then(|start| Some(start..start.checked_add(further + 1)?));
    positions.ok_or(DecodeError::Invalid { what: "stretch of positions", value: distance })
}

/// Returns the key of the row that ends before an offset.
pub(super) fn row_key(partition: &[u8], end: u64) -> Vec<u8> {
    [partition, &end.to_be_bytes()].concat()
}

/// Returns the key of the partition that a row belongs to.
pub(super) fn partition_key(row: &[u8]) -> &[u8] {
    &row[..row.len().saturating_sub(size_of::<u64>())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_keeps_holes_and_falling_positions_and_neighbours_cost_nothing() {
        let far = 1 << 50;
        let events = vec![(7, far), (8, far + 1), (10, far + 2), (11, 0), (12, 1), (13, 3)];
        let run = Run { first: 5, end: 20, events };
        assert_eq!(Run::decode(run.encode()), Ok(run));
        let dense = Run { first: 0, end: 1_000, events: (0..).zip(far..far + 1_000).collect() };
        assert!(dense.encode().len() < 30);
    }

    #[test]
    fn a_row_of_release_0_3_0_is_read() {
        let row = crate::offsets::encode([5, 90, HOLE, 2, 40, 41]).unwrap();
        let events = vec![(5, 90), (8, 40), (9, 41)];
        assert_eq!(Run::decode(row), Ok(Run { first: 5, end: 10, events }));
    }
}
