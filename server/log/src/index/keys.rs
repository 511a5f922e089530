//! Retry keys in the index: the ids of events, and the sequences of producers. In a file they are terms, like tags.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use anabranch_core::event::RetryKey;
use hashbrown::HashTable;

use super::look_up::Step;
use super::merge::KEYS_END;
use super::place::Direction;
use super::runs::Union;
use super::{EventIndex, IndexError};

/// The keys of the events that are not in a file yet, each with its position. Nearly every key occurs once.
#[derive(Debug, Clone, Default)]
pub(crate) struct Keys {
    table: HashTable<(u64, u64)>,
    /// Random hash seed. Clients choose the keys.
    hasher: RandomState,
}

impl Keys {
    pub(crate) fn push(&mut self, RetryKey(key): RetryKey, position: u64) {
        let hash_of = |(key, _): &(u64, u64)| self.hasher.hash_one(key);
        self.table.insert_unique(self.hasher.hash_one(key), (key, position), hash_of);
    }

    /// Drops the positions before `end`.
    pub(crate) fn drop_before(&mut self, end: u64) {
        // The next segment will need about as much room.
        let next = HashTable::with_capacity(self.table.len());
        for (key, position) in std::mem::replace(&mut self.table, next) {
            if position >= end {
                self.push(RetryKey(key), position);
            }
        }
    }

    fn positions(&self, key: u64) -> impl Iterator<Item = u64> {
        let likely = self.table.iter_hash(self.hasher.hash_one(key));
        likely.filter(move |(other, _)| *other == key).map(|(_, position)| *position)
    }

    /// Adds the positions of a key.
    pub(crate) fn find(&self, key: u64, union: &mut Union) {
        union.add_unsorted(self.positions(key).collect());
    }

    /// Yields each key with its position, in a random order.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, u64)> {
        self.table.iter().copied()
    }
}

/// Result of [`EventIndex::visit_keys`].
pub(crate) enum Visited {
    /// The file has shown the keys of all events before this position.
    Until(u64),
    /// The file is of release 0.5.0 or older, and has no keys. Its events are at these positions.
    Unindexed(Range<u64>),
    /// The position is not in a file yet.
    Tail,
}

impl EventIndex {
    /// Returns true if all events from `start` on are in memory, and none has one of the keys.
    pub(crate) fn tail_lacks(&self, start: u64, keys: &[RetryKey]) -> bool {
        let rows = &self.shared.state.read().tail.rows;
        rows.start.next_position <= start
            && keys.iter().all(|key| rows.keys.positions(key.0).next().is_none())
    }

    /// Visits the [keys of all terms](super::key_of) in the file that has this position.
    pub(crate) fn visit_keys(
        &self,
        position: u64,
        visit: &mut dyn FnMut(u64),
    ) -> Result<Visited, IndexError> {
        let Step::Sealed(part) = self.at(position, Direction::Forward, |_| ()) else {
            return Ok(Visited::Tail);
        };
        let part = part.open()?;
        let Some(terms) = part.directory.terms.filter(|_| part.directory.has_keys) else {
            return Ok(Visited::Unindexed(part.positions()));
        };
        terms.rows(part.file, &(0..KEYS_END), &mut |row| visit(row.key))?;
        Ok(Visited::Until(part.positions().end))
    }
}
