//! Writes that a retry has made in several regions.
//!
//! A field keeps each copy under its own tag. But the copies are one write: once any of them is removed
//! or replaced, the others are *shadowed*, and readers do not see them.

use std::collections::BTreeMap;

use super::copies::{Copies, Stored};
use super::memory;
use super::tag::{Loader, Mark, Place, Tag, Writer, is_stable};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;

/// Records of a field's writes. They take no memory while all writes are stable, and none was doubled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Twins(Option<Box<Records>>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Records {
    recent: Copies<Mark, ()>,
    /// All copies of each write that has several.
    copies: BTreeMap<Tag, Vec<Tag>>,
    /// Events that a clear has seen.
    cleared: Context,
}

impl Stored for () {
    fn encode(&self, _: &mut Vec<u8>) {}
    fn decode(_: &mut Reader) -> Result<Self, DecodeError> {
        Ok(())
    }
}

impl Twins {
    /// Notes a write. Copies of a request are the same write only if they have the same `target`.
    pub(super) fn note(&mut self, place: &Place<'_>, target: &[u8], stable: &Context) {
        if !place.may_repeat {
            return;
        }
        let Records { recent, copies, .. } = &mut **self.0.get_or_insert_default();
        let identity = place.mark.identity ^ xxhash_rust::xxh3::xxh3_128(target);
        let mark = Mark { identity, ..place.mark };
        let earlier = recent.unheard(&mark, place.held).iter();
        let earlier =
            earlier.map(|dot| Tag { origin: dot.origin.clone().into(), seq: dot.seq, ..place.tag });
        let mut all: Vec<Tag> = earlier.collect();
        if !all.is_empty() {
            all.push(place.tag.clone());
            copies.extend(all.iter().map(|tag| (tag.clone(), all.clone())));
        }
        recent.take(mark, place.attempt(()), place.held);
        recent.settle(stable);
    }

    /// Notes a clear. Without records, no write that it has seen can have another copy.
    pub(super) fn note_clear(&mut self, place: &Place<'_>) {
        self.0.iter_mut().for_each(|records| records.cleared.merge(place.held));
    }

    /// Returns true if a clear has seen a copy of the write.
    pub(super) fn is_cleared(&self, tag: &Tag) -> bool {
        let cleared = self.0.as_ref().map(|records| &records.cleared);
        let has = |copy: &Tag| cleared.is_some_and(|cleared| copy.seq <= cleared.seq(&copy.origin));
        self.copies_of(tag).iter().any(has)
    }

    /// Returns all copies of a write that has several.
    pub(super) fn copies_of(&self, tag: &Tag) -> &[Tag] {
        self.0.as_ref().and_then(|records| records.copies.get(tag)).map_or(&[], Vec::as_slice)
    }

    /// Returns true if the write has several copies. None of them may be dropped just to save memory.
    pub(super) fn has(&self, tag: &Tag) -> bool {
        !self.copies_of(tag).is_empty()
    }

    /// Returns true if no copy of the write is gone.
    pub(super) fn is_whole(&self, tag: &Tag, is_there: impl Fn(&Tag) -> bool) -> bool {
        self.copies_of(tag).iter().all(is_there)
    }

    /// Returns true if one of the writes has all its copies among them.
    pub(super) fn any_whole(&self, tags: &[Tag]) -> bool {
        tags.iter().any(|tag| self.is_whole(tag, |copy| tags.contains(copy)))
    }

    /// Drops the stable writes that a later one of the same origin stands for. Each origin's tags are in order.
    pub(super) fn thin_out(&self, tags: &mut Vec<Tag>, stable: &Context) {
        if tags.len() < 2 {
            return;
        }
        let mut origins = Vec::new();
        tags.reverse();
        tags.retain(|tag| {
            if !is_stable(tag, stable) || self.has(tag) {
                return true;
            }
            let is_last = !origins.contains(&tag.origin);
            origins.extend(is_last.then(|| tag.origin.clone()));
            is_last
        });
        tags.reverse();
        tags.shrink_to_fit();
    }

    /// Drops the records that are of no use any more. `there` are all tags of the field.
    pub(super) fn settle<'a>(&mut self, there: impl Iterator<Item = &'a Tag>, stable: &Context) {
        self.0.take_if(|records| {
            records.recent.settle(stable);
            if !records.copies.is_empty() {
                records.copies = there.filter_map(|tag| records.copies.remove_entry(tag)).collect();
            }
            records.recent.is_empty() && records.copies.is_empty()
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn memory(&self) -> usize {
        self.0.as_ref().map_or(0, |records| {
            let copies: usize = records.copies.values().map(memory::tags).sum();
            records.recent.memory() + memory::tree::<Tag, Vec<Tag>>(records.copies.len()) + copies
        })
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes.put_byte(self.0.is_some().into());
        let Some(records) = &self.0 else { return };
        records.recent.encode(&mut out.bytes);
        out.bytes.put_varint(records.copies.len() as u64);
        for (tag, copies) in &records.copies {
            out.tag(tag);
            out.tags(copies);
        }
        records.cleared.encode(&mut out.bytes);
    }

    pub(super) fn decode(from: &mut Loader) -> Result<Self, DecodeError> {
        if from.reader.byte("presence of recent writes")? == 0 {
            return Ok(Self(None));
        }
        let recent = Copies::decode(&mut from.reader)?;
        let count = from.reader.count("doubled writes", 4)?;
        let copies = (0..count).map(|_| Ok((from.tag()?, from.tags()?)));
        let copies = copies.collect::<Result<_, DecodeError>>()?;
        let cleared = Context::decode(&mut from.reader)?;
        Ok(Self(Some(Box::new(Records { recent, copies, cleared }))))
    }
}
