//! The part of the index that is not in a file yet.

use std::hash::{BuildHasher, RandomState};

use anabranch_core::{Command, Origin, Seq};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::frontier::Frontier;
use super::place::{BundlePlace, Direction, EntryPlace, StreamPlace, StreamSeek};
use super::rows::{NameHash, Rows, bundles_from};
use super::runs::Union;
use super::terms::Probe;

/// Number of events whose streams are looked up together, so that the waits for memory overlap.
const FETCHED_TOGETHER: usize = 32;

/// Rows of the newest entries. The events of each stream are found by its hash.
pub(crate) struct Tail {
    pub(crate) rows: Rows,
    /// The log's frontier after the last row.
    pub(crate) frontier: Frontier,
    /// One past the last entry that was processed, accepted or not.
    pub(crate) end_entry: u64,
    /// For each stream hash, the indexes of its events in `rows.events`, ordered by revision, then position.
    streams: HashTable<(u64, Events)>,
    /// True if the events of each stream hash are ordered by position too.
    is_by_position: bool,
    /// Random hash seed. Clients choose the names, and can compute their hashes.
    hasher: RandomState,
    hash: NameHash,
}

/// Events of one stream. Most streams have only one event here, and then need no list.
enum Events {
    One(u32),
    Many(Vec<u32>),
}

impl Events {
    fn as_slice(&self) -> &[u32] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::Many(events) => events,
        }
    }

    fn insert(&mut self, place: usize, nth: u32) {
        if let Self::One(one) = *self {
            *self = Self::Many(vec![one]);
        }
        if let Self::Many(events) = self {
            events.insert(place, nth);
        }
    }
}

impl Tail {
    pub(crate) fn new(rows: Rows, end_entry: u64, hash: NameHash) -> Self {
        let frontier = rows.end();
        let (streams, hasher) = Default::default();
        let mut tail =
            Self { rows, frontier, end_entry, streams, is_by_position: true, hasher, hash };
        tail.index_events(0);
        tail
    }

    /// Adds an accepted command.
    ///
    /// # Panics
    /// If the command does not continue the log's numbers.
    pub(crate) fn push(&mut self, entry: u64, command: &Command) {
        assert!(entry >= self.end_entry, "entry {entry} comes before {}", self.end_entry);
        self.frontier.advance(command);
        let indexed = self.rows.events.len();
        self.rows.push(entry, command, self.hash);
        self.index_events(indexed);
        self.end_entry = entry + 1;
    }

    /// Drops the rows of entries before `end`. `start` is the frontier at `end`.
    pub(crate) fn drop_before(&mut self, end: u64, start: Frontier) {
        self.rows.drop_before(end, start);
        // The next segment will need about as much room, and growing hashes every stream again.
        let streams = self.streams.len();
        self.is_by_position = true;
        self.streams.clear();
        self.streams.shrink_to(streams, |(stream, _)| self.hasher.hash_one(stream));
        self.index_events(0);
    }

    fn index_events(&mut self, from: usize) {
        let end = self.rows.events.len();
        for first in (from..end).step_by(FETCHED_TOGETHER) {
            let some = first..end.min(first + FETCHED_TOGETHER);
            let mut hashes = [0; FETCHED_TOGETHER];
            for (hash, row) in hashes.iter_mut().zip(&self.rows.events[some.clone()]) {
                *hash = self.hasher.hash_one(row.stream);
            }
            let likely =
                hashes[..some.len()].iter().filter_map(|hash| self.streams.find(*hash, |_| true));
            std::hint::black_box(likely.fold(0, |read, (stream, _)| read ^ stream));
            some.zip(hashes).for_each(|(nth, hash)| self.index_event(nth, hash));
        }
    }

    fn index_event(&mut self, nth: usize, hash: u64) {
        let rows = &self.rows.events;
        let row = rows[nth];
        let after = |other: &u32| rows[*other as usize].revision <= row.revision;
        let hash_of = |(stream, _): &(u64, Events)| self.hasher.hash_one(stream);
        match self.streams.entry(hash, |(stream, _)| *stream == row.stream, hash_of) {
            Entry::Vacant(first) => drop(first.insert((row.stream, Events::One(nth as u32)))),
            Entry::Occupied(known) => {
                let (_, events) = known.into_mut();
                // Nearly always the end: only streams with the same hash come out of order.
                let known = events.as_slice();
                let is_last = known.last().is_none_or(after);
                let place = if is_last { known.len() } else { known.partition_point(after) };
                self.is_by_position &= is_last;
                events.insert(place, nth as u32);
            }
        }
    }

    /// Returns the entries with events, starting with the one that holds `from`.
    pub(crate) fn entries(&self, from: u64, direction: Direction, limit: usize) -> Vec<EntryPlace> {
        let entries = &self.rows.entries;
        match direction {
            Direction::Forward => {
                let start = entries.partition_point(|place| place.end_position() <= from);
                entries[start..].iter().take(limit).copied().collect()
            }
            Direction::Backward => {
                let end = entries.partition_point(|place| place.position <= from);
                entries[..end].iter().rev().take(limit).copied().collect()
            }
        }
    }

    /// Returns the places of a stream hash in the requested direction, at most `limit`.
    pub(crate) fn stream(
        &self,
        seek: &StreamSeek,
        direction: Direction,
        limit: usize,
    ) -> Vec<StreamPlace> {
        let events = self.events_of(seek.hash);
        let start = self.rows.start.next_position;
        let place = |nth: &u32| {
            let position = self.rows.position_of(*nth as usize);
            let entry = self.rows.entry_at(position).entry;
            StreamPlace { revision: self.rows.events[*nth as usize].revision, position, entry }
        };
        let key = |nth: &u32| {
            (self.rows.events[*nth as usize].revision, self.rows.position_of(*nth as usize))
        };
        let bound = seek.bound(&(start..self.rows.end_position()));
        match direction {
            Direction::Forward => {
                let first = events.partition_point(|nth| match bound {
                    Some(bound) => key(nth) <= bound,
                    None => key(nth).0 < seek.revision,
                });
                events[first..].iter().take(limit).map(place).collect()
            }
            Direction::Backward => {
                let end = events.partition_point(|nth| match bound {
                    Some(bound) => key(nth) < bound,
                    None => key(nth).0 <= seek.revision,
                });
                events[..end].iter().rev().take(limit).map(place).collect()
            }
        }
    }

    fn events_of(&self, hash: u64) -> &[u32] {
        let found = self.streams.find(self.hasher.hash_one(hash), |(stream, _)| *stream == hash);
        found.map_or(&[], |(_, events)| events.as_slice())
    }

    /// Adds the positions that may match a probe. `accepted` has the hashes of the names that its predicate accepts.
    pub(crate) fn find(&self, probe: Probe<'_>, accepted: &[u64], union: &mut Union) {
        let postings = &self.rows.postings;
        let position = |nth: &u32| self.rows.position_of(*nth as usize);
        let run = |nth: &u32| position(nth)..position(nth) + 1;
        match probe {
            Probe::Stream(hash) if self.is_by_position => {
                union.add(union.within(self.events_of(hash), run).iter().map(run));
            }
            Probe::Stream(hash) => {
                union.add_unsorted(self.events_of(hash).iter().map(position).collect())
            }
            Probe::Name(field, hash) => postings[field as usize].find(hash, union),
            Probe::Tag(hash) => self.rows.tags.find(hash, union),
            Probe::Key(key) => self.rows.keys.find(key, union),
            Probe::Accepted(field, _) => postings[field as usize].find_accepted(accepted, union),
        }
    }

    /// Returns the next sequence number of `origin` before `entry` was applied.
    pub(crate) fn seq_at(&self, origin: &Origin, entry: u64) -> Seq {
        let places = self.rows.bundles.get(origin).map_or(&[][..], Vec::as_slice);
        let next = places.get(places.partition_point(|place| place.entry < entry));
        next.map_or(self.frontier.head(origin).next, |place| place.first)
    }

    /// Returns the bundles of `origin`, starting with the one that contains `from`, at most `limit`.
    pub(crate) fn bundles(&self, origin: &Origin, from: Seq, limit: usize) -> Vec<BundlePlace> {
        self.rows.bundles.get(origin).map_or(Vec::new(), |places| bundles_from(places, from, limit))
    }
}
