//! The positions of tags in memory. Only their hashes are kept, because nearly every event may have a new tag.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::rows::NameHash;
use super::runs::Union;

/// Returns the hash of a tag. It differs from that of a stream, category or type with the same name.
pub(crate) fn tag_hash(tag: &str, hash: NameHash) -> u64 {
    hash(tag) ^ 0x1656_67b1_9e37_79f9
}

/// The positions of each hash. A run has no other events, and may cross the end of a segment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tags {
    table: HashTable<(u64, Runs)>,
    /// Random hash seed. Clients choose the tags, and can compute their hashes.
    hasher: RandomState,
    /// One past the last position with a tag.
    pub(crate) end: u64,
}

/// Rising runs. Most tags have only one, and then need no list.
#[derive(Debug, Clone)]
enum Runs {
    One(Range<u64>),
    Many(Vec<Range<u64>>),
}

impl Runs {
    fn as_slice(&self) -> &[Range<u64>] {
        match self {
            Self::One(run) => std::slice::from_ref(run),
            Self::Many(runs) => runs,
        }
    }

    fn push(&mut self, next: Range<u64>) {
        match self {
            Self::One(run) if next.start <= run.end => run.end = next.end,
            Self::One(run) => *self = Self::Many(vec![run.clone(), next]),
            Self::Many(runs) => match runs.last_mut() {
                Some(run) if next.start <= run.end => run.end = next.end,
                _ => runs.push(next),
            },
        }
    }
}

impl Tags {
    /// Adds the next positions of a hash.
    pub(crate) fn push(&mut self, tag: u64, run: Range<u64>) {
        self.end = self.end.max(run.end);
        let hash_of = |(tag, _): &(u64, Runs)| self.hasher.hash_one(tag);
        match self.table.entry(self.hasher.hash_one(tag), |(other, _)| *other == tag, hash_of) {
            Entry::Vacant(first) => drop(first.insert((tag, Runs::One(run)))),
            Entry::Occupied(known) => known.into_mut().1.push(run),
        }
    }

    /// Drops the positions before `end`.
    pub(crate) fn drop_before(&mut self, end: u64) {
        // The next segment will need about as much room.
        let next = HashTable::with_capacity(self.table.len());
        for (tag, runs) in std::mem::replace(&mut self.table, next) {
            for run in runs.as_slice().iter().filter(|run| run.end > end) {
                self.push(tag, run.start.max(end)..run.end);
            }
        }
    }

    /// Adds the runs of a hash.
    pub(crate) fn find(&self, tag: u64, union: &mut Union) {
        let found = self.table.find(self.hasher.hash_one(tag), |(other, _)| *other == tag);
        if let Some((_, runs)) = found {
            union.add(union.within(runs.as_slice(), Range::clone).iter().cloned());
        }
    }

    /// Yields each hash with its runs, in a random order.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, &[Range<u64>])> {
        self.table.iter().map(|(tag, runs)| (*tag, runs.as_slice()))
    }
}
