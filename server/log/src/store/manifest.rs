//! The manifest: the list of a snapshot's parts.
//!
//! A *part* has the kept commands of a range of positions, as a compressed segment with an index file. It never changes.
//! Its records are numbered from its first position. So new parts can take the place of any others, and the numbers of
//! all records still rise.

use std::ops::Range;
use std::sync::Arc;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::{Context, Stamp};

use super::snapshot::KEPT;
use crate::archive::ManifestId;
use crate::archive::part::PartObject;
use crate::index::{Frontier, Span};
use crate::log::SegmentInfo;

/// Number of records that a part may have for each of its positions.
pub(super) const RECORDS_A_POSITION: u64 = 1 << 10;
/// Position before which all parts end.
pub(super) const POSITIONS_END: u64 = KEPT / RECORDS_A_POSITION;

/// Returns the number of the first record in a part that begins at `position`.
pub(super) fn entry_at(position: u64) -> u64 {
    KEPT + position * RECORDS_A_POSITION
}

/// Description of a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// Number of the folder with its files. No other part with the same first position has it.
    pub generation: u64,
    /// Places of its commands among all kept ones, see [`Store::kept_entry`](super::Store::kept_entry).
    pub commands: Range<u64>,
    /// Size of its segment.
    pub bytes: u64,
    /// Size without compression.
    pub plain_bytes: u64,
    /// Present if the part is in the archive. The folder then has at most a copy of the index file.
    pub(super) object: Option<Arc<PartObject>>,
    pub(super) start: Arc<Frontier>,
    pub(super) end: Arc<Frontier>,
}

impl Part {
    /// Returns the positions of its events and gaps.
    pub fn positions(&self) -> Range<u64> {
        self.start.next_position..self.end.next_position
    }

    /// Returns the events that the log held before it, and after it.
    pub fn held(&self) -> Range<Context> {
        self.start.held()..self.end.held()
    }

    /// Returns a stamp that none of its events exceeds.
    pub fn stamp(&self) -> Stamp {
        self.end.stamp
    }

    /// Returns true if its segment is in the archive.
    pub fn is_archived(&self) -> bool {
        self.object.is_some()
    }

    /// Returns the numbers of its records.
    pub(super) fn entries(&self) -> Range<u64> {
        let first = entry_at(self.start.next_position);
        first..first + (self.commands.end - self.commands.start)
    }

    /// Returns its bounds in the index. They include the unused numbers before the next part.
    pub(super) fn span(&self) -> Span {
        let entries = self.entries().start..entry_at(self.end.next_position);
        Span { entries, start: self.start.clone(), end: self.end.clone() }
    }

    pub(super) fn info(&self) -> SegmentInfo {
        SegmentInfo {
            first_index: self.entries().start,
            end_index: self.entries().end,
            bytes: self.bytes,
            plain_bytes: self.plain_bytes,
            is_compressed: true,
            sealed: true,
            is_archived: self.is_archived(),
        }
    }
}

/// The manifest in the archive from which the first parts of a snapshot are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Archived {
    pub(super) id: ManifestId,
    /// Number of the last manifest in the branch whose parts may have events that the one before lacks.
    pub(super) series: u64,
    /// Number of the last one whose parts have lost events, or 0.
    pub(super) purged_in: u64,
}

impl Archived {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.id.encode(out);
        out.put_varint(self.series);
        out.put_varint(self.purged_in);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            id: ManifestId::decode(reader)?,
            series: reader.varint("series in the archive")?,
            purged_in: reader.varint("last purge in the archive")?,
        })
    }
}

/// Parts that cover each position from 0 on once, oldest first. Clones are cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    /// Generation that has last written all parts. Until the next such one, parts only lose events.
    pub(super) series: u64,
    /// Last generation that may have made gaps.
    pub(super) purged_in: u64,
    /// Present if the first parts are in the archive.
    pub(super) archived: Option<Archived>,
    parts: Arc<[Part]>,
}

impl Manifest {
    pub(super) fn empty(series: u64) -> Self {
        Self { series, purged_in: series, archived: None, parts: Arc::new([]) }
    }

    /// Returns the manifest in which `new` replace the parts with their positions, or follow the last one. Returns the
    /// position of the first misfit if they do not begin and end where their neighbours do.
    pub(super) fn with(&self, new: &[Part]) -> Result<Self, u64> {
        let stays = |old: &&Part| {
            let next = new.partition_point(|part| part.positions().end <= old.positions().start);
            new.get(next).is_none_or(|part| old.positions().end <= part.positions().start)
        };
        let mut parts = Vec::from_iter(self.parts.iter().filter(stays).chain(new).cloned());
        parts.sort_by_key(|part| part.positions().start);
        let mut end = Arc::<Frontier>::default();
        let mut commands = 0;
        for part in &mut parts {
            if part.start != end {
                return Err(end.next_position);
            }
            part.start = std::mem::replace(&mut end, part.end.clone());
            part.commands = commands..commands + (part.commands.end - part.commands.start);
            commands = part.commands.end;
        }
        if end.next_position < self.end().next_position {
            return Err(end.next_position);
        }
        Ok(Self { parts: parts.into(), ..self.clone() })
    }

    /// Returns this manifest with the parts of another one.
    pub(super) fn with_parts_of(self, other: Self) -> Self {
        Self { parts: other.parts, ..self }
    }

    /// Returns the parts in the archive. They come before all others.
    pub(super) fn archived_parts(&self) -> &[Part] {
        &self.parts[..self.parts.partition_point(Part::is_archived)]
    }

    pub(super) fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Returns the log's numbers after the last part.
    pub(super) fn end(&self) -> Arc<Frontier> {
        self.parts.last().map(|last| last.end.clone()).unwrap_or_default()
    }

    /// Returns the log's numbers at `position`, if a part ends there.
    pub(super) fn boundary(&self, position: u64) -> Option<&Frontier> {
        let found = self.parts.binary_search_by_key(&position, |part| part.end.next_position);
        Some(&self.parts[found.ok()?].end)
    }

    /// Returns the first part with `entry` or a later record.
    pub(super) fn part_from(&self, entry: u64) -> Option<&Part> {
        self.parts.get(self.parts.partition_point(|part| part.entries().end <= entry))
    }

    /// Returns the part whose first record is `entry`.
    pub(super) fn part_at(&self, entry: u64) -> Option<&Part> {
        self.part_from(entry).filter(|part| part.entries().start == entry)
    }

    /// Returns the numbers from the first record to the last one of the parts within `positions`.
    pub(super) fn entries(&self, positions: &Range<u64>) -> Range<u64> {
        let before = |end| self.parts.partition_point(|part| part.positions().end <= end);
        match &self.parts[before(positions.start)..before(positions.end)] {
            [] => KEPT..KEPT,
            parts => parts[0].entries().start..parts[parts.len() - 1].entries().end,
        }
    }

    /// Returns the number of the record with the `nth` command.
    pub(super) fn entry_of(&self, nth: u64) -> Option<u64> {
        let part = self.parts.get(self.parts.partition_point(|part| part.commands.end <= nth))?;
        Some(part.entries().start + (nth - part.commands.start))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.series);
        out.put_varint(self.purged_in);
        out.put_byte(self.archived.is_some().into());
        self.archived.iter().for_each(|archived| archived.encode(out));
        encode_parts(self.parts(), out);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            series: reader.varint("series")?,
            purged_in: reader.varint("last purge")?,
            archived: optional(reader, Archived::decode)?,
            parts: decode_parts(reader)?.into(),
        })
    }
}

/// Encodes consecutive parts from position 0 on.
pub(super) fn encode_parts(parts: &[Part], out: &mut Vec<u8>) {
    out.put_varint(parts.len() as u64);
    for Part { generation, commands, bytes, plain_bytes, object, end, .. } in parts {
        for number in [*generation, commands.end, *bytes, *plain_bytes] {
            out.put_varint(number);
        }
        PartObject::encode(object.as_deref(), out);
        end.encode(out);
    }
}

pub(super) fn decode_parts(reader: &mut Reader) -> Result<Vec<Part>, DecodeError> {
    let mut parts: Vec<Part> = Vec::new();
    for _ in 0..reader.count("parts", 15)? {
        let (first, start) =
            parts.last().map(|last| (last.commands.end, last.end.clone())).unwrap_or_default();
        parts.push(Part {
            generation: reader.varint("generation of a part")?,
            commands: first..reader.varint("commands of a part")?,
            bytes: reader.varint("size of a part")?,
            plain_bytes: reader.varint("plain size of a part")?,
            object: PartObject::decode(reader)?.map(Arc::new),
            start,
            end: Frontier::decode(reader)?.into(),
        });
    }
    Ok(parts)
}

fn optional<T>(
    reader: &mut Reader,
    decode: fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    (reader.byte("presence")? == 1).then(|| decode(reader)).transpose()
}
