//! Index in memory of the events of one bundle, by type and tag.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Guarded;
use crate::bundle::Bundle;
use crate::event::Request;
use crate::id::{Dot, Origin, Seq};
use crate::query::{Condition, Item, Within};
use crate::refusal::ConditionFailed;
use crate::retention::{Deleted, is_marker};
use crate::rights;

/// Seeds that keep a type apart from the tag of the same name.
const TYPE: u64 = 1;
const TAG: u64 = 2;
/// Bytes of memory that a posting or an entry takes, about.
const ROW_BYTES: usize = 32;

/// Error: events beyond the cursor have left the memory, or delete a stream that the writer may have read.
pub(super) struct Unsearched;

/// Events that a condition can match: neither those of system streams, nor stubs.
///
/// Terms are known by their hashes. A collision can refuse an append, but never lets one pass.
#[derive(Default)]
pub(super) struct Terms {
    entries: Vec<Entry>,
    /// Stream and type of each event, one after the other.
    names: String,
    /// Hash of a term, and the index of an entry that has it.
    postings: BTreeSet<(u64, usize)>,
    /// Indexes of the entries that delete their streams.
    markers: Vec<usize>,
    /// Number of requests that [`catch_up`](Self::catch_up) has added, and of their events.
    requests: usize,
    events: u64,
}

/// An event, with the places of its names.
struct Entry {
    seq: Seq,
    stream: usize,
    kind: usize,
    end: usize,
}

impl Terms {
    pub(super) fn of(bundle: &Bundle) -> Self {
        let mut terms = Self::default();
        for event in bundle.look().iter().flat_map(|request| &request.events) {
            if Within::All.contains(event.stream) && !event.is_stub() {
                terms.add(event.seq, event.stream, event.kind, event.tags());
            }
        }
        terms
    }

    /// Adds the requests that a bundle in the making has gained since the last call. It begins at `first`.
    pub(super) fn catch_up(&mut self, first: Seq, requests: &[Request]) {
        for event in requests[self.requests..].iter().flat_map(|request| &request.events) {
            if Within::All.contains(&event.stream) {
                self.add(first.plus(self.events), &event.stream, &event.kind, event.tags());
            }
            self.events += 1;
        }
        self.requests = requests.len();
    }

    fn add<'a>(&mut self, seq: Seq, stream: &str, kind: &str, tags: impl Iterator<Item = &'a str>) {
        let nth = self.entries.len();
        let at = self.names.len();
        self.names.extend([stream, kind]);
        self.entries.push(Entry {
            seq,
            stream: at,
            kind: at + stream.len(),
            end: self.names.len(),
        });
        self.markers.extend(is_marker(kind).then_some(nth));
        self.postings.insert((hash(TYPE, kind), nth));
        self.postings.extend(tags.map(|tag| (hash(TAG, tag), nth)));
    }

    /// Returns the bytes of memory that it takes, about.
    pub(super) fn bytes(&self) -> usize {
        self.names.len() + ROW_BYTES * (self.entries.len() + self.postings.len())
    }

    /// Returns an event that fails the condition. The bundle is one of `origin`.
    pub(super) fn find(
        &self,
        origin: &Origin,
        condition: &Condition,
        guarded: Option<&Guarded>,
        deleted: &Deleted,
    ) -> Result<Option<ConditionFailed>, Unsearched> {
        let covered = condition.after.seq(origin);
        let first = self.entries.partition_point(|entry| entry.seq <= covered);
        let fails = |nth: &usize| {
            let (seq, stream, kind) = self.entry(*nth);
            // Reads return the events of bounded counters even after a deletion.
            condition.within.contains(stream)
                && (kind == rights::EVENT_TYPE || !deleted.has(stream, origin, seq))
        };
        let find = |item: &Item| {
            let next = |nth: &usize| self.next_match(item, nth + 1);
            std::iter::successors(self.next_match(item, first), next).find(fails)
        };
        let items = &condition.query.items;
        let matched =
            if items.is_empty() { find(&Item::default()) } else { items.iter().find_map(find) };
        let found = match matched {
            None => self.find_deletion(first, &condition.within, guarded)?,
            matched => matched,
        };
        Ok(found.map(|nth| self.entry(nth)).map(|(seq, stream, kind)| ConditionFailed {
            event: Dot { origin: origin.clone(), seq },
            stream: stream.to_owned(),
            kind: kind.to_owned(),
        }))
    }

    /// Returns the first entry from `from` on that deletes a guarded stream.
    fn find_deletion(
        &self,
        from: usize,
        within: &Within,
        guarded: Option<&Guarded>,
    ) -> Result<Option<usize>, Unsearched> {
        let stream = |nth: &usize| self.entry(*nth).1;
        let mut markers =
            self.markers.iter().copied().filter(|nth| from <= *nth && within.contains(stream(nth)));
        match guarded {
            Some(Guarded::Streams(streams)) => {
                Ok(markers.find(|nth| streams.contains(stream(nth))))
            }
            Some(Guarded::All) => Ok(markers.next()),
            None => markers.next().map_or(Ok(None), |_| Err(Unsearched)),
        }
    }

    /// Returns the number, stream and type of an event.
    fn entry(&self, nth: usize) -> (Seq, &str, &str) {
        let Entry { seq, stream, kind, end } = self.entries[nth];
        (seq, &self.names[stream..kind], &self.names[kind..end])
    }

    /// Returns the first matching entry from `from` on. Each term skips ahead to its next entry, until all agree.
    fn next_match(&self, item: &Item, mut from: usize) -> Option<usize> {
        while from < self.entries.len() {
            let mut at = item.tags.iter().try_fold(from, |at, tag| self.next_with(TAG, tag, at))?;
            if !item.types.is_empty() {
                at = item.types.iter().filter_map(|kind| self.next_with(TYPE, kind, at)).min()?;
            }
            if at == from {
                return Some(at);
            }
            from = at;
        }
        None
    }

    fn next_with(&self, seed: u64, name: &str, from: usize) -> Option<usize> {
        let term = hash(seed, name);
        let (found, nth) = self.postings.range((term, from)..).next()?;
        (*found == term).then_some(*nth)
    }
}

fn hash(seed: u64, name: &str) -> u64 {
    xxh3_64_with_seed(name.as_bytes(), seed)
}
