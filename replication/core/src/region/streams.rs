//! Stream heads: the next revision, last position and fingerprint of every stream.

mod listing;
mod rows;
mod spill;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use hashbrown::HashTable;

use super::Refused;
use crate::fingerprint::Fingerprint;
pub use listing::{Listed, ListedPage, Listing};
use rows::Rows;
pub use stored::{Select, SortedHeads, StoredHead, StoredHeads, merge_heads};

/// Number of streams that are looked up together.
const FETCHED_TOGETHER: usize = 32;

/// End of a stream in this region's order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Head {
    /// Revision that the next event gets. It equals the number of events in the stream.
    pub next_revision: u64,
    /// Position of the last event.
    pub last_position: u64,
    /// Sum of the fingerprints of all events. Equal sets of events have equal sums.
    pub fingerprint: Fingerprint,
}

/// Place of a stream in the table. It is valid while one command is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Place(u32);

/// Heads in memory.
#[derive(Debug, Clone, Default)]
struct Table {
    rows: Rows,
    /// Numbers of rows, found by the hash of the name.
    numbers: HashTable<u32>,
}

impl Table {
    fn find(&self, stream: &str, hash: u32) -> Option<u32> {
        self.numbers.find(spread(hash), |nth| self.rows.is_of(*nth, stream, hash)).copied()
    }

    fn push(&mut self, stream: &str, hash: u32, stored: StoredHead) -> u32 {
        let nth = self.rows.push(stream, hash, stored);
        self.numbers.insert_unique(spread(hash), nth, |nth| spread(self.rows.hash(*nth)));
        nth
    }

    fn truncate(&mut self, len: usize) {
        for nth in (len as u32..self.rows.len() as u32).rev() {
            let entry = self.numbers.find_entry(spread(self.rows.hash(nth)), |other| *other == nth);
            entry.expect("every row has an entry").remove();
            self.rows.pop();
        }
    }
}

/// Heads of all streams. The first of `table`, `full` and `stored` that has a stream is right.
#[derive(Debug, Clone, Default)]
pub(super) struct Streams {
    count: u64,
    /// The present table. No other one changes.
    table: Table,
    table_bytes_max: Option<usize>,
    /// Tables that were set aside, the newest first, each with the position at that time.
    full: VecDeque<(Table, u64)>,
    stored: Option<Arc<dyn StoredHeads>>,
    /// Position from which on the stream of every event is in a table.
    dropped_until: u64,
    /// Random hash seed. Clients choose the names, and must not be able to find names with equal
    /// hashes.
    hasher: RandomState,
}

impl Streams {
    pub(super) fn len(&self) -> u64 {
        self.count
    }

    pub(super) fn head(&self, stream: &str) -> Option<Head> {
        self.find(stream, hash_of(&self.hasher, stream))
    }

    pub(super) fn first_position(&self, stream: &str) -> Option<u64> {
        let hash = hash_of(&self.hasher, stream);
        let in_table = self.table.find(stream, hash).map(|nth| self.table.rows.stored(nth));
        in_table.or_else(|| self.cold(stream, hash)).map(|stored| stored.first_position)
    }

    fn find(&self, stream: &str, hash: u32) -> Option<Head> {
        match self.table.find(stream, hash) {
            Some(nth) => Some(*self.table.rows.head(nth)),
            None => self.cold(stream, hash).map(|stored| stored.head),
        }
    }

    /// Returns the revision that the next event of each stream gets.
    pub(super) fn next_revisions(&self, streams: &[&str]) -> Vec<u64> {
        let next = |head: Head| head.next_revision;
        let mut revisions = Vec::with_capacity(streams.len());
        for streams in streams.chunks(FETCHED_TOGETHER) {
            let hashed = streams.iter().zip(self.fetch(streams));
            revisions.extend(hashed.map(|(stream, hash)| self.find(stream, hash).map_or(0, next)));
        }
        revisions
    }

    /// Returns the hashes of up to [`FETCHED_TOGETHER`] names, and brings their rows into the processor's cache.
    ///
    /// In a large table, a look-up waits for memory three times, and each wait needs the result of the one
    /// before. The loops here are so short that the processor waits for several streams at once.
    fn fetch(&self, streams: &[&str]) -> [u32; FETCHED_TOGETHER] {
        let mut hashes = [0; FETCHED_TOGETHER];
        hashes
            .iter_mut()
            .zip(streams)
            .for_each(|(hash, stream)| *hash = hash_of(&self.hasher, stream));
        let mut likely = [None; FETCHED_TOGETHER];
        for (nth, hash) in likely.iter_mut().zip(&hashes[..streams.len()]) {
            *nth = self.table.numbers.find(spread(*hash), |_| true).copied();
        }
        let read = likely.iter().flatten().fold(0, |read, nth| read ^ self.table.rows.touch(*nth));
        std::hint::black_box(read);
        hashes
    }

    /// Claims the given revisions if each is the next one of its stream, and returns the places of
    /// the streams. Otherwise refuses and claims none.
    pub(super) fn claim<'a>(
        &mut self,
        events: impl Iterator<Item = (&'a str, u64)>,
    ) -> Result<Vec<Place>, Refused> {
        let events: Vec<_> = events.collect();
        let runs: Vec<_> = events.chunk_by(|a, b| a.0 == b.0).collect();
        let streams: Vec<_> = runs.iter().map(|run| run[0].0).collect();
        let mut cold = self.cold_ones(&streams).into_iter();
        let (rows, count) = (self.table.rows.len(), self.count);
        let mut claimed: Vec<Place> = Vec::with_capacity(events.len());
        for (runs, streams) in runs.chunks(FETCHED_TOGETHER).zip(streams.chunks(FETCHED_TOGETHER)) {
            for (run, hash) in runs.iter().zip(self.fetch(streams)) {
                match self.claim_run(run, hash, cold.next().flatten()) {
                    Ok(place) => claimed.extend(std::iter::repeat_n(place, run.len())),
                    Err(refused) => {
                        for Place(nth) in claimed {
                            self.table.rows.head_mut(nth).next_revision -= 1;
                        }
                        self.table.truncate(rows);
                        self.count = count;
                        return Err(refused);
                    }
                }
            }
        }
        Ok(claimed)
    }

    /// Returns the head of each stream that is outside the present table. A claim asks before it changes anything,
    /// because a look-up may not return.
    fn cold_ones(&self, streams: &[&str]) -> Vec<Option<StoredHead>> {
        if !self.has_spilled() {
            return Vec::new();
        }
        let chunks = streams.chunks(FETCHED_TOGETHER);
        let hashed = chunks.flat_map(|streams| streams.iter().zip(self.fetch(streams)));
        let cold = hashed.map(|(stream, hash)| match self.table.find(stream, hash) {
            Some(_) => None,
            None => self.cold(stream, hash),
        });
        cold.collect()
    }

    /// Claims all revisions of some events of one stream, or none.
    fn claim_run(
        &mut self,
        run: &[(&str, u64)],
        hash: u32,
        cold: Option<StoredHead>,
    ) -> Result<Place, Refused> {
        let stream = run[0].0;
        let nth = self.table.find(stream, hash).unwrap_or_else(|| {
            self.count += u64::from(cold.is_none());
            self.table.push(stream, hash, cold.unwrap_or_default())
        });
        let head = self.table.rows.head_mut(nth);
        let mut revisions = run.iter().map(|(_, found)| *found).zip(head.next_revision..);
        if let Some((found, expected)) = revisions.find(|(found, expected)| found != expected) {
            return Err(Refused::Numbers { what: "revision", found, expected });
        }
        head.next_revision += run.len() as u64;
        Ok(Place(nth))
    }

    /// Records one event whose revision was claimed. Returns the stream's last position before it.
    pub(super) fn record(
        &mut self,
        (revision, place): (u64, Place),
        position: u64,
        print: Fingerprint,
    ) -> u64 {
        let head = self.table.rows.grow(place.0, position, revision);
        head.fingerprint = head.fingerprint.plus(print);
        std::mem::replace(&mut head.last_position, position)
    }

    /// Returns a copy of all streams, which are those of a region at `position`.
    pub(super) fn listing(&self, position: u64) -> Listing {
        let tables = [&self.table].into_iter().chain(self.full.iter().map(|(table, _)| table));
        Listing {
            tables: tables.map(|table| table.rows.clone()).collect(),
            stored: self.stored.clone().filter(|_| self.dropped_until > 0),
            dropped_until: self.dropped_until,
            position,
        }
    }
}

/// Returns a hash that is short enough to be stored beside its key.
pub(super) fn hash_of(hasher: &RandomState, key: impl Hash) -> u32 {
    (hasher.hash_one(key) >> 32) as u32
}

/// Spreads a hash over all 64 bits, because the table uses bits from both ends.
pub(super) fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl PartialEq for Streams {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count && self.listing(0).within("").eq(other.listing(0).within(""))
    }
}

impl Eq for Streams {}

/// Last revision of each stream of a request, in the order in which the request first names the
/// streams.
pub(super) struct LastRevisions {
    /// Position of the request's first event.
    first: u64,
    /// For each event so far: its stream, and that stream's place in `last`.
    events: Vec<(Place, usize)>,
    last: Vec<u64>,
}

impl LastRevisions {
    /// Creates the list for a request with so many `events`, from the position `first` on.
    pub(super) fn new(first: u64, events: usize) -> Self {
        Self { first, events: Vec::with_capacity(events), last: Vec::new() }
    }

    /// Notes the next event. `before` is the last position of its stream before it, which leads to the stream's place
    /// without a search.
    pub(super) fn note(&mut self, stream: Place, before: u64, revision: u64) {
        let earlier = before.checked_sub(self.first).and_then(|nth| self.events.get(nth as usize));
        // A new stream has the last position 0, too.
        let nth = earlier.filter(|(of, _)| *of == stream).map_or(self.last.len(), |(_, nth)| *nth);
        match self.last.get_mut(nth) {
            Some(last) => *last = revision,
            None => self.last.push(revision),
        }
        self.events.push((stream, nth));
    }

    pub(super) fn into_boxed(self) -> Box<[u64]> {
        self.last.into()
    }
}
