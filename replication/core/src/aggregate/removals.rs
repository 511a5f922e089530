//! Removals that a write must have seen to count, in a map where removals win.

use super::tag::{Loader, Place, Tag, Writer, is_stable};
use super::twins::Twins;
use crate::codec::DecodeError;
use crate::context::Context;

/// Tags of removals, in order. The copies of a retry are one removal: a write that has seen any of them has seen it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Removals(Vec<Tag>);

impl Removals {
    /// Adds a removal that `twins` has noted. Returns false if another copy of it has already removed the writes.
    pub(super) fn add(&mut self, place: &Place<'_>, twins: &Twins) -> bool {
        // A write may see another copy, whose region did not hold the earlier removals.
        if !place.may_repeat {
            self.0.retain(|tag| !place.held(tag));
        }
        self.0.insert(self.0.partition_point(|tag| *tag < place.tag), place.tag.clone());
        !twins.has(&place.tag)
    }

    /// Returns true if the region of a write held a copy of each. Only looks at those that it did not hold.
    pub(super) fn are_held_by(&self, place: &Place<'_>, twins: &Twins) -> bool {
        let is_held = |tag: &Tag| twins.copies_of(tag).iter().any(|copy| place.held(copy));
        let mut rest = &self.0[..];
        while let Some(first) = rest.first() {
            let (of_origin, others) =
                rest.split_at(rest.partition_point(|tag| tag.origin == first.origin));
            if !of_origin[of_origin.partition_point(|tag| place.held(tag))..].iter().all(is_held) {
                return false;
            }
            rest = others;
        }
        true
    }

    /// Drops the removals that every later write has seen.
    pub(super) fn settle(&mut self, stable: &Context) {
        self.0.retain(|tag| !is_stable(tag, stable));
    }

    pub(super) fn tags(&self) -> &Vec<Tag> {
        &self.0
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.tags(&self.0);
    }

    pub(super) fn decode(from: &mut Loader) -> Result<Self, DecodeError> {
        from.tags().map(Self)
    }
}
