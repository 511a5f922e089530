//! Sets in which adding wins over removing. Registers and flags are stored as such sets too.

use std::collections::BTreeMap;

use super::memory;
use super::tag::{Loader, Place, Tag, Writer, put_canonical_all};
use super::twins::Twins;
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;

/// Members, each with the additions that were not removed. Removed members leave no records,
/// because logs are causal: an addition never arrives after its removal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Set {
    members: BTreeMap<Value, Vec<Tag>>,
    twins: Twins,
}

impl Set {
    pub(super) fn add(&mut self, value: Value, place: &Place<'_>, stable: &Context) {
        let mut target = Vec::new();
        value.encode(&mut target);
        self.twins.note(place, &target, stable);
        let tags = self.members.entry(value).or_insert_with(|| Vec::with_capacity(1));
        // An operation that removes the new addition has seen it, and so everything that its region
        // held. So older additions that the region held can go. That is not so if another copy of the
        // new one may be removed instead.
        if !place.may_repeat {
            tags.retain(|old| if place.undone { !place.observed(old) } else { !place.held(old) });
        }
        tags.push(place.tag.clone());
    }

    pub(super) fn remove(&mut self, value: &Value, place: &Place<'_>) {
        if let Some(tags) = self.members.get_mut(value) {
            tags.retain(|old| !place.observed(old));
            if tags.is_empty() {
                self.members.remove(value);
            }
        }
    }

    /// Removes every member that was seen.
    pub(super) fn clear(&mut self, place: &Place<'_>) {
        self.remove_seen(place);
        self.twins.note_clear(place);
    }

    fn remove_seen(&mut self, place: &Place<'_>) {
        self.members.retain(|_, tags| {
            tags.retain(|old| !place.observed(old));
            !tags.is_empty()
        });
    }

    /// Replaces the members that were seen with one value.
    pub(super) fn replace(&mut self, value: Value, place: &Place<'_>, stable: &Context) {
        self.remove_seen(place);
        self.add(value, place, stable);
    }

    pub(super) fn settle(&mut self, stable: &Context) {
        self.members.values_mut().for_each(|tags| self.twins.thin_out(tags, stable));
        self.twins.settle(self.members.values().flatten(), stable);
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Value> {
        self.members.iter().filter(|(_, tags)| self.twins.any_whole(tags)).map(|(value, _)| value)
    }
    /// Returns the values of a register. Retries in opposite orders can replace each other. Then all are shown,
    /// except those that were cleared.
    pub(super) fn values(&self) -> impl Iterator<Item = &Value> {
        let is_left = |tag: &Tag| !self.twins.is_cleared(tag);
        let writes = self.members.values().flatten().filter(|tag| is_left(tag));
        let is_tie = self.members().next().is_none() && writes.count() > 1;
        let tied = self.members.iter().filter(move |(_, tags)| is_tie && tags.iter().any(is_left));
        self.members().chain(tied.map(|(value, _)| value))
    }
    /// Returns the number of records that [`settle`](Self::settle) searches.
    pub(super) fn records(&self) -> usize {
        self.members.values().map(Vec::len).sum()
    }
    pub(super) fn is_blank(&self) -> bool {
        self.members.is_empty() && self.twins.is_empty()
    }
    pub(super) fn memory(&self) -> usize {
        let member = |(value, tags): (&Value, &Vec<Tag>)| value.bytes() + memory::tags(tags);
        let members: usize = self.members.iter().map(member).sum();
        memory::tree::<Value, Vec<Tag>>(self.members.len()) + members + self.twins.memory()
    }

    pub(super) fn canonical(&self, out: &mut Vec<u8>) {
        out.put_varint(self.members.len() as u64);
        for (value, tags) in &self.members {
            value.encode(out);
            let mut all = Context::new();
            tags.iter().for_each(|tag| all.advance(&tag.origin, tag.seq));
            let mut tags = tags.clone();
            self.twins.thin_out(&mut tags, &all);
            put_canonical_all(&tags, out);
        }
    }
    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes.put_varint(self.members.len() as u64);
        for (value, tags) in &self.members {
            value.encode(&mut out.bytes);
            out.tags(tags);
        }
        self.twins.encode(out);
    }
    pub(super) fn decode(from: &mut Loader) -> Result<Self, DecodeError> {
        let count = from.reader.count("members", 2)?;
        let mut members = BTreeMap::new();
        for _ in 0..count {
            let value = Value::decode(&mut from.reader)?;
            members.insert(value, from.tags()?);
        }
        Ok(Self { members, twins: Twins::decode(from)? })
    }
}
