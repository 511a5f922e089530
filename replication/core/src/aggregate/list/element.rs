//! One element of a list: its insertion, and the edits since.

use std::collections::BTreeSet;

use super::tree::number_below;
use crate::aggregate::memory;
use crate::aggregate::tag::{Loader, Place, Tag, Writer, is_stable, put_canonical_all};
use crate::aggregate::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::json::Json;
use crate::stamp::Stamp;

/// Element of a list. It has no insertion while only edits of it have arrived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Element {
    /// Slot of the insertion that counts. It gives the element its id.
    pub(super) home: usize,
    /// Slot that shows the element now.
    pub(super) shown_at: Option<usize>,
    /// Number of earlier elements with the same mark. An element with a path has none.
    pub(super) generation: Option<u32>,
    /// Insertions. There are several only under one path, if a region had forgotten the request.
    /// Readers then see the last one.
    insertions: Vec<Insertion>,
    /// Edits that may still matter, in the order of their stamps.
    edits: Vec<Edit>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Insertion {
    /// Events that carry the insertion. There are several if a request reached several regions.
    tags: Vec<Tag>,
    /// Stamp and tag of the event whose value counts. It is the first in global order.
    first: (Stamp, Tag),
    /// Value, or `None` once the insertion is deleted for good.
    value: Option<Value>,
}

impl Insertion {
    fn is_held(&self, place: &Place<'_>) -> bool {
        self.tags.iter().any(|tag| place.held(tag))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Edit {
    at: (Stamp, Tag),
    change: Change,
}

/// Change that an edit makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    Delete,
    /// The element goes to this slot.
    Move(usize),
    /// The element, or one member of it, gets this value.
    Update(Option<Box<str>>, Value),
}

impl Element {
    pub(super) fn new(home: usize) -> Self {
        Self { home, ..Self::default() }
    }

    pub(super) fn insert(&mut self, slot: usize, value: Value, place: &Place<'_>) {
        let first = (place.stamp, place.tag.clone());
        match self.insertions.iter_mut().find(|one| !one.is_held(place)) {
            Some(same) => {
                same.tags.push(place.tag.clone());
                if first < same.first {
                    (same.first, self.home) = (first, slot);
                    same.value = same.value.is_some().then_some(value);
                }
            }
            None => {
                let tags = vec![place.tag.clone()];
                self.insertions.reserve_exact(1);
                self.insertions.push(Insertion { tags, first, value: Some(value) });
                self.home = slot;
            }
        }
    }

    /// Returns true if the operation's region held the element.
    pub(super) fn is_held(&self, place: &Place<'_>) -> bool {
        self.insertions.iter().any(|one| one.is_held(place))
    }

    /// Deletes the insertions that the operation's region held.
    pub(super) fn clear(&mut self, place: &Place<'_>) {
        self.insertions
            .iter_mut()
            .filter(|one| one.is_held(place))
            .for_each(|one| one.value = None);
    }

    /// Returns true if no clear can change the element.
    pub(super) fn is_cleared(&self) -> bool {
        self.insertions.iter().all(|one| one.value.is_none())
    }

    pub(super) fn edit(&mut self, at: (Stamp, Tag), change: Change) {
        let place = self.edits.partition_point(|edit| edit.at < at);
        self.edits.insert(place, Edit { at, change });
    }

    /// Removes an edit, because another copy of its request counts.
    pub(super) fn undo(&mut self, is_it: impl Fn(&Tag) -> bool) {
        self.edits.retain(|edit| !is_it(&edit.at.1));
    }

    /// Takes over the edits that were addressed to another copy of the insertion.
    pub(super) fn absorb(&mut self, other: Self) {
        other.edits.into_iter().for_each(|Edit { at, change }| self.edit(at, change));
    }

    /// Drops the edits that a stable one overrides. An edit that is not stable can still be undone.
    pub(super) fn settle(&mut self, stable: &Context) {
        let is_firm = |edit: &Edit| is_stable(&edit.at.1, stable);
        let deletes = |edit: &Edit| edit.change == Change::Delete && is_firm(edit);
        let mut is_moved = false;
        let mut updated = BTreeSet::new();
        if self.edits.iter().any(deletes) {
            self.insertions.iter_mut().for_each(|one| one.value = None);
            updated.insert(None);
        }
        self.edits.reverse();
        self.edits.retain(|edit| match &edit.change {
            Change::Delete => true,
            Change::Move(_) if is_moved => false,
            Change::Move(_) => {
                is_moved = is_firm(edit);
                true
            }
            Change::Update(member, _) if updated.contains(&None) || updated.contains(member) => {
                false
            }
            Change::Update(member, _) => {
                updated.extend(is_firm(edit).then(|| member.clone()));
                true
            }
        });
        self.edits.reverse();
    }

    /// Returns the slot that the element is in, or was in when it was deleted.
    pub(super) fn slot(&self) -> usize {
        let moved = |edit: &Edit| match edit.change {
            Change::Move(slot) => Some(slot),
            _ => None,
        };
        self.edits.iter().rev().find_map(moved).unwrap_or(self.home)
    }

    fn inserted(&self) -> Option<&Value> {
        self.insertions.last()?.value.as_ref()
    }

    pub(super) fn is_shown(&self) -> bool {
        self.inserted().is_some() && self.edits.iter().all(|edit| edit.change != Change::Delete)
    }

    /// Returns the value after all updates. An update of a member does nothing to a value that is not an object.
    pub(super) fn value(&self) -> Json {
        let mut json = self.inserted().map_or(Json::Null, Value::to_json);
        for edit in &self.edits {
            match (&edit.change, &mut json) {
                (Change::Update(None, value), json) => *json = value.to_json(),
                (Change::Update(Some(member), value), Json::Object(members)) => {
                    members.insert(member.to_string(), value.to_json());
                }
                _ => {}
            }
        }
        json
    }

    pub(super) fn memory(&self) -> usize {
        let insertion = |one: &Insertion| {
            let value = one.value.as_ref().map_or(0, Value::bytes);
            size_of::<Insertion>() + memory::tags(&one.tags) + value
        };
        let edit = |edit: &Edit| match &edit.change {
            Change::Update(member, value) => member.as_deref().map_or(0, str::len) + value.bytes(),
            Change::Delete | Change::Move(_) => 0,
        };
        size_of::<Self>()
            + self.insertions.iter().map(insertion).sum::<usize>()
            + self.edits.capacity() * size_of::<Edit>()
            + self.edits.iter().map(edit).sum::<usize>()
    }

    pub(super) fn canonical(&self, out: &mut Vec<u8>) {
        out.put_slice_with_len(self.value().to_string().as_bytes());
        self.insertions.last().inspect(|last| put_canonical_all(&last.tags, out));
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes.put_varint(self.home as u64);
        out.bytes.put_varint(self.generation.map_or(0, |generation| u64::from(generation) + 1));
        out.bytes.put_varint(self.insertions.len() as u64);
        for Insertion { tags, first, value } in &self.insertions {
            out.tags(tags);
            out.stamped(first);
            out.bytes.put_byte(value.is_some().into());
            value.iter().for_each(|value| value.encode(&mut out.bytes));
        }
        out.bytes.put_varint(self.edits.len() as u64);
        for Edit { at, change } in &self.edits {
            out.stamped(at);
            match change {
                Change::Delete => out.bytes.put_byte(0),
                Change::Move(slot) => {
                    out.bytes.put_byte(1);
                    out.bytes.put_varint(*slot as u64);
                }
                Change::Update(member, value) => {
                    out.bytes.put_byte(2 + u8::from(member.is_some()));
                    member
                        .iter()
                        .for_each(|member| out.bytes.put_slice_with_len(member.as_bytes()));
                    value.encode(&mut out.bytes);
                }
            }
        }
    }

    /// Reads an element of a list with this many `slots`.
    pub(super) fn decode(slots: usize, from: &mut Loader) -> Result<Self, DecodeError> {
        let home = number_below(slots, &mut from.reader)?;
        let mut element = Self { home, generation: from.nth()?.checked_sub(1), ..Self::default() };
        for _ in 0..from.reader.count("insertions", 13)? {
            let (tags, first) = (from.tags()?, from.stamped()?);
            let has_value = from.reader.byte("presence of a value")? != 0;
            let value = has_value.then(|| Value::decode(&mut from.reader)).transpose()?;
            element.insertions.reserve_exact(1);
            element.insertions.push(Insertion { tags, first, value });
        }
        for _ in 0..from.reader.count("edits", 12)? {
            let at = from.stamped()?;
            let reader = &mut from.reader;
            let change = match reader.byte("kind of an edit")? {
                0 => Change::Delete,
                1 => Change::Move(number_below(slots, reader)?),
                2 => Change::Update(None, Value::decode(reader)?),
                _ => {
                    let member = reader.text("member")?.as_str().into();
                    Change::Update(Some(member), Value::decode(reader)?)
                }
            };
            element.edits.push(Edit { at, change });
        }
        Ok(element)
    }
}
