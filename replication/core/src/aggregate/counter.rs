//! Counters that can be set and cleared.

use super::steps;
use std::collections::BTreeMap;

use super::best::{Best, Better};
use super::copies::Stored;
use super::memory;
use super::tag::{Loader, Mark, Place, Tag, Writer, is_stable};
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::json::Number;
use crate::stamp::Stamp;

/// Least number of parts before the first search for stable ones. Later searches run when there are
/// twice as many parts as the last one left.
const PARTS_MIN: usize = 32;

/// Sum of increments. An increment is kept as a part of its own until every region holds it. Before
/// that, a region without it may clear the counter, or accept the same request again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Counter {
    /// Sum of all increments that are not cleared. Every later clear has seen those that are not among the `parts`.
    sum: Number,
    /// Increments that not every region is known to hold. If a region accepts a request although it
    /// holds one with the same identity, it had forgotten the first. Then both count. So the key is
    /// the mark and a number: how many parts with this mark came before.
    parts: BTreeMap<(Mark, u32), Part>,
    /// Number of parts at which to search for stable ones.
    look_at: usize,
    /// Numbers that the counter was set to. The increments are added to the latest one.
    base: Option<Box<Best>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Part {
    /// Events that carry the increment. There are several if a request reached several regions.
    tags: Vec<Tag>,
    /// Stamp and tag of the event whose amount counts. It is the first in global order.
    first: (Stamp, Tag),
    amount: Number,
    cleared: bool,
}

/// Returns the sum of the parts that are not cleared.
fn sum_of(parts: &BTreeMap<(Mark, u32), Part>) -> Number {
    let counted = parts.values().inspect(|_| steps::count()).filter(|part| !part.cleared);
    counted.fold(Number::ZERO, |sum, part| sum.plus(&part.amount))
}

impl Counter {
    pub(super) fn add(&mut self, amount: Number, place: &Place<'_>, stable: &Context) {
        let tag = place.tag.clone();
        let first = (place.stamp, place.tag.clone());
        let mut number = 0;
        let mut same = self.parts.range_mut((place.mark, 0)..=(place.mark, u32::MAX));
        let part = same.find(|((_, of), part)| {
            number = of.saturating_add(1);
            !part.tags.iter().any(|tag| place.held(tag))
        });
        match part {
            Some((_, part)) => {
                part.tags.push(tag);
                if first < part.first {
                    if !part.cleared {
                        self.sum = self.sum.plus(&amount).plus(&-part.amount.clone());
                    }
                    (part.first, part.amount) = (first, amount);
                }
            }
            None => {
                self.sum = self.sum.plus(&amount);
                let part = Part { tags: vec![tag], first, amount, cleared: false };
                self.parts.insert((place.mark, number), part);
            }
        }
        if self.parts.len() >= self.look_at.max(PARTS_MIN) {
            self.settle(stable);
            self.look_at = 2 * self.parts.len();
        }
    }

    /// Replaces what the setting region held.
    pub(super) fn set(&mut self, to: Value, place: &Place<'_>, stable: &Context) {
        self.clear_increments(place);
        self.base.get_or_insert_default().offer(to, place, stable);
    }

    /// Removes what the clearing region held.
    pub(super) fn clear(&mut self, place: &Place<'_>) {
        self.clear_increments(place);
        self.base.iter_mut().for_each(|base| base.clear(place));
    }

    fn clear_increments(&mut self, place: &Place<'_>) {
        for part in self.parts.values_mut() {
            part.cleared |= part.tags.iter().any(|tag| place.held(tag));
        }
        self.sum = sum_of(&self.parts);
    }

    /// Drops the parts that every region holds.
    pub(super) fn settle(&mut self, stable: &Context) {
        self.base.take_if(|base| {
            base.settle(stable);
            base.is_blank()
        });
        self.parts.retain(|_, part| !part.tags.iter().any(|tag| is_stable(tag, stable)));
        if self.parts.is_empty() {
            // An emptied tree keeps its root, which is large.
            self.parts = BTreeMap::new();
        }
    }

    pub(super) fn total(&self) -> Number {
        match self.base.as_ref().and_then(|base| base.value()) {
            Some(Value::Number(base)) => self.sum.plus(base),
            _ => self.sum.clone(),
        }
    }
    /// Returns true if the counter is as if it had never been written.
    pub(super) fn is_blank(&self) -> bool {
        self.sum == Number::ZERO && self.parts.is_empty() && self.base.is_none()
    }
    /// Returns the number of records that [`settle`](Self::settle) searches.
    pub(super) fn records(&self) -> usize {
        self.parts.len() + self.base.as_ref().map_or(0, |base| base.records())
    }
    pub(super) fn memory(&self) -> usize {
        let heap = self.parts.values().map(|part| memory::tags(&part.tags) + part.amount.bytes());
        let base = self.base.as_ref().map_or(0, |base| size_of::<Best>() + base.memory());
        let heap = base + self.sum.bytes() + heap.sum::<usize>();
        memory::tree::<(Mark, u32), Part>(self.parts.len()) + heap
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        // The stored sum is that of the stable increments.
        self.sum.plus(&-sum_of(&self.parts)).encode(&mut out.bytes);
        out.bytes.put_varint(self.parts.len() as u64);
        for ((mark, number), part) in &self.parts {
            mark.encode(&mut out.bytes);
            out.bytes.put_varint((*number).into());
            out.tags(&part.tags);
            out.stamped(&part.first);
            part.amount.encode(&mut out.bytes);
            out.bytes.put_byte(part.cleared.into());
        }
        out.bytes.put_byte(self.base.is_some().into());
        self.base.iter().for_each(|base| base.encode(out));
    }
    pub(super) fn decode(from: &mut Loader) -> Result<Self, DecodeError> {
        let settled = Number::decode_sum(&mut from.reader)?;
        let count = from.reader.count("parts of a counter", 30)?;
        let mut parts = BTreeMap::new();
        for _ in 0..count {
            let key = (Mark::decode(&mut from.reader)?, from.nth()?);
            let tags = from.tags()?;
            let first = from.stamped()?;
            let amount = Number::decode_sum(&mut from.reader)?;
            let cleared = from.reader.byte("cleared")? != 0;
            parts.insert(key, Part { tags, first, amount, cleared });
        }
        let is_set = from.reader.byte("presence of a base")? != 0;
        let base = is_set.then(|| Best::decode(Better::Later, from).map(Box::new)).transpose()?;
        Ok(Self { sum: settled.plus(&sum_of(&parts)), parts, look_at: 2 * count, base })
    }
}
