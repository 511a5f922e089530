//! Maps from keys to fields.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::definition::{Kind, Wins};
use super::field::Field;
use super::memory;
use super::operation::Action;
use super::removals::Removals;
use super::tag::{Loader, Place, Tag, Writer};
use super::twins::Twins;
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::json::Json;

/// Least number of operations before the next search. The search runs after as many operations as
/// there are records, so it costs little for each operation.
const OPERATIONS_MIN: usize = 32;

/// Target of a clear among the [`Twins`]. No key has these bytes.
const ALL_KEYS: &[u8] = &[0xff];

/// Keys of a map, with the fields under them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entries {
    entries: BTreeMap<Box<str>, Entry>,
    /// Clears that a write must have seen to count, if removals win.
    clears: Removals,
    /// Copies of the operations that win: updates, or removals.
    twins: Twins,
    /// Number of operations since the keys were last searched for records to drop.
    since: usize,
    /// Number of records that the last search found and kept.
    left: usize,
    /// Keys by their values, from the first read of the top on. It is not stored.
    ranking: Option<Ranking>,
}

/// Key of a map, with the field under it. The key exists as long as it has an update that counts.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    updates: Vec<Tag>,
    /// Removals that a write must have seen to count, if removals win.
    removals: Removals,
    field: Field,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Ranking {
    order: BTreeSet<(Score, Box<str>)>,
    scores: BTreeMap<Box<str>, Score>,
    /// Keys that have changed since the last read.
    stale: BTreeSet<Box<str>>,
}

/// Value that sorts the best first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Score {
    Highest(Reverse<Value>),
    Lowest(Value),
}

impl Entry {
    fn new(kind: &Kind) -> Self {
        Self {
            updates: Vec::with_capacity(1),
            removals: Removals::default(),
            field: Field::new(kind),
        }
    }

    fn remove(&mut self, inner: &Kind, wins: Wins, place: &Place<'_>) {
        match wins {
            Wins::Write => {
                self.updates.retain(|update| !place.held(update));
                self.field.clear(place);
            }
            // No write that came before can have seen this removal.
            Wins::Removal => (self.updates, self.field) = (Vec::new(), Field::new(inner)),
        }
    }

    /// Returns true if nothing is left to show or to remember.
    fn is_blank(&self) -> bool {
        self.updates.is_empty() && self.removals.tags().is_empty() && self.field.is_blank()
    }

    fn tags(&self) -> impl Iterator<Item = &Tag> {
        self.updates.iter().chain(self.removals.tags())
    }

    fn shown(&self, twins: &Twins) -> Option<&Field> {
        twins.any_whole(&self.updates).then_some(&self.field)
    }
}

/// Adds an operation to others. An operation that has seen it has also seen those that its region held.
fn supersede(tags: &mut Vec<Tag>, place: &Place<'_>) {
    tags.retain(|tag| !place.held(tag));
    tags.push(place.tag.clone());
}

impl Entries {
    pub(super) fn apply(
        &mut self,
        (inner, wins): (&Kind, Wins),
        key: Option<&str>,
        action: &Action,
        place: &Place<'_>,
        stable: &Context,
    ) {
        // Under a key, it does not matter what the client had seen. See `Field::clear`.
        let place = &Place { observed: None, ..place.clone() };
        if let Some(key) = key {
            let entry = self.entries.entry(key.into()).or_insert_with(|| Entry::new(inner));
            if *action == Action::RemoveKey {
                if wins == Wins::Removal {
                    self.twins.note(place, key.as_bytes(), stable);
                }
                if wins == Wins::Write || entry.removals.add(place, &self.twins) {
                    entry.remove(inner, wins, place);
                }
            } else if self.clears.are_held_by(place, &self.twins)
                && entry.removals.are_held_by(place, &self.twins)
            {
                if wins == Wins::Write && place.may_repeat {
                    self.twins.note(place, key.as_bytes(), stable);
                    entry.updates.push(place.tag.clone());
                } else {
                    supersede(&mut entry.updates, place);
                }
                entry.field.apply(inner, None, action, place, stable);
            }
            if entry.is_blank() {
                self.entries.remove(key);
            }
            self.ranking.take_if(|ranking| {
                ranking.stale.insert(key.into());
                ranking.stale.len() > self.entries.len() + OPERATIONS_MIN
            });
        } else {
            self.clear(inner, wins, place, stable);
        }
        self.since += 1;
        if self.since >= self.left.max(OPERATIONS_MIN) {
            self.settle(inner, stable);
        }
    }

    fn clear(&mut self, inner: &Kind, wins: Wins, place: &Place<'_>, stable: &Context) {
        if wins == Wins::Removal {
            self.twins.note(place, ALL_KEYS, stable);
            if !self.clears.add(place, &self.twins) {
                return;
            }
        }
        self.ranking = None;
        self.entries.retain(|_, entry| {
            entry.remove(inner, wins, place);
            !entry.is_blank()
        });
    }

    pub(super) fn settle(&mut self, inner: &Kind, stable: &Context) {
        self.clears.settle(stable);
        (self.since, self.left) = (0, self.clears.tags().len());
        self.entries.retain(|_, entry| {
            entry.field.settle(inner, stable);
            self.twins.thin_out(&mut entry.updates, stable);
            entry.removals.settle(stable);
            self.left += entry.tags().count().max(1) + entry.field.records();
            !entry.is_blank()
        });
        let tags = self.entries.values().flat_map(Entry::tags).chain(self.clears.tags());
        self.twins.settle(tags, stable);
    }

    /// Returns the field under a key, also if the key is removed and only records are left.
    pub(super) fn field(&self, key: &str) -> Option<&Field> {
        self.entries.get(key).map(|entry| &entry.field)
    }

    /// Does the same as [`field`](Self::field). If there is none, adds one that readers do not see.
    pub(super) fn field_mut(&mut self, inner: &Kind, key: &str) -> &mut Field {
        &mut self.entries.entry(key.into()).or_insert_with(|| Entry::new(inner)).field
    }

    /// Returns the field under a key that exists.
    pub(super) fn get(&self, key: &str) -> Option<&Field> {
        self.entries.get(key)?.shown(&self.twins)
    }

    /// Returns the keys that exist, with their fields.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Field)> {
        self.entries.iter().filter_map(|(key, entry)| Some((&**key, entry.shown(&self.twins)?)))
    }

    /// Returns the keys with the best values, the best first. It looks only at keys that have changed since the last call.
    pub(super) fn top(&mut self, inner: &Kind, count: usize) -> Json {
        let mut ranking = self.ranking.take().unwrap_or_else(|| Ranking {
            stale: self.entries.keys().cloned().collect(),
            ..Ranking::default()
        });
        for key in std::mem::take(&mut ranking.stale) {
            if let Some(old) = ranking.scores.remove(&key) {
                ranking.order.remove(&(old, key.clone()));
            }
            if let Some(value) = self.get(&key).and_then(Field::score) {
                let is_min = *inner == Kind::Min;
                let new =
                    if is_min { Score::Lowest(value) } else { Score::Highest(Reverse(value)) };
                ranking.scores.insert(key.clone(), new.clone());
                ranking.order.insert((new, key));
            }
        }
        let row = |(_, key): &(Score, Box<str>)| {
            Some(Json::object([("key", (&**key).into()), ("value", self.get(key)?.value(inner))]))
        };
        let top = ranking.order.iter().take(count).filter_map(row).collect();
        self.ranking = Some(ranking);
        top
    }

    pub(super) fn is_blank(&self) -> bool {
        self.entries.is_empty() && self.clears.tags().is_empty() && self.twins.is_empty()
    }

    /// Returns the approximate bytes of memory in use. The ranking always counts, because a read may make it.
    pub(super) fn memory(&self) -> usize {
        let entries = self.entries.iter().map(|(key, entry)| {
            let tags = memory::tags(&entry.updates) + memory::tags(entry.removals.tags());
            3 * key.len() + tags + entry.field.memory()
        });
        size_of::<Self>()
            + memory::tree::<Box<str>, Entry>(self.entries.len())
            + self.entries.len() * 3 * size_of::<(Score, Box<str>)>()
            + entries.sum::<usize>()
            + self.twins.memory()
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        self.clears.encode(out);
        self.twins.encode(out);
        out.bytes.put_varint(self.entries.len() as u64);
        for (key, entry) in &self.entries {
            out.bytes.put_slice_with_len(key.as_bytes());
            out.tags(&entry.updates);
            entry.removals.encode(out);
            entry.field.encode(out);
        }
    }

    pub(super) fn decode(inner: &Kind, from: &mut Loader) -> Result<Self, DecodeError> {
        let clears = Removals::decode(from)?;
        let twins = Twins::decode(from)?;
        let mut entries = BTreeMap::new();
        for _ in 0..from.reader.count("keys of a map", 3)? {
            let key = from.reader.text("key of a map")?;
            let (updates, removals) = (from.tags()?, Removals::decode(from)?);
            let field = Field::decode(inner, from)?;
            entries.insert(key.as_str().into(), Entry { updates, removals, field });
        }
        Ok(Self { left: entries.len(), entries, clears, twins, since: 0, ranking: None })
    }
}
