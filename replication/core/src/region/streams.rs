//! Stream heads: the next revision, last position and fingerprint of every stream.

mod listing;
mod rows;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher, Hash, RandomState};

use hashbrown::HashTable;

use super::Refused;
use crate::codec::{DecodeError, Put, Reader};
use crate::fingerprint::{Fingerprint, bucket_of};
pub use listing::{Listed, ListedPage, Listing};
pub(super) use rows::Rows;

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

/// Place of a stream in the table. It is valid until the stream is removed again because a claim
/// failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Place(u32);

impl Place {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_varint(self.0.into());
    }
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let value = reader.varint("number of a stream")?;
        let too_high = DecodeError::Invalid { what: "number of a stream", value };
        Ok(Self(u32::try_from(value).map_err(|_| too_high)?))
    }
}

/// Table of stream heads. Streams are found by name, and listed in the order in which they began,
/// which is the same on every node.
#[derive(Debug, Clone, Default)]
pub(super) struct Streams {
    rows: Rows,
    /// Numbers of rows, found by the hash of the name.
    numbers: HashTable<u32>,
    /// Random hash seed. Clients choose the names, and must not be able to find names with equal
    /// hashes.
    hasher: RandomState,
}

impl Streams {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn head(&self, stream: &str) -> Option<Head> {
        self.find(stream, hash_of(&self.hasher, stream)).map(|nth| *self.rows.head(nth))
    }

    /// Returns the revision that the next event of each stream gets.
    pub(super) fn next_revisions(&self, streams: &[&str]) -> Vec<u64> {
        let next = |nth| self.rows.head(nth).next_revision;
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
            *nth = self.numbers.find(spread(*hash), |_| true).copied();
        }
        let read = likely.iter().flatten().fold(0, |read, nth| read ^ self.rows.touch(*nth));
        std::hint::black_box(read);
        hashes
    }

    /// Returns the place of a stream, if it has events.
    pub(super) fn place(&self, stream: &str) -> Option<Place> {
        self.find(stream, hash_of(&self.hasher, stream)).map(Place)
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
        let mut claimed: Vec<Place> = Vec::with_capacity(events.len());
        for (runs, streams) in runs.chunks(FETCHED_TOGETHER).zip(streams.chunks(FETCHED_TOGETHER)) {
            for (run, hash) in runs.iter().zip(self.fetch(streams)) {
                match self.claim_run(run, hash) {
                    Ok(place) => claimed.extend(std::iter::repeat_n(place, run.len())),
                    Err(refused) => {
                        claimed.into_iter().rev().for_each(|place| self.give_back(place));
                        return Err(refused);
                    }
                }
            }
        }
        Ok(claimed)
    }

    /// Claims all revisions of some events of one stream, or none.
    fn claim_run(&mut self, run: &[(&str, u64)], hash: u32) -> Result<Place, Refused> {
        let place = self.find_or_begin(run[0].0, hash);
        let mut revisions =
            run.iter().map(|(_, found)| *found).zip(self.rows.head(place.0).next_revision..);
        if let Some((found, expected)) = revisions.find(|(found, expected)| found != expected) {
            self.end_if_empty(place);
            return Err(Refused::Numbers { what: "revision", found, expected });
        }
        self.rows.head_mut(place.0).next_revision += run.len() as u64;
        Ok(place)
    }

    /// Undoes one claim. The last claim must be undone first.
    fn give_back(&mut self, place: Place) {
        self.rows.head_mut(place.0).next_revision -= 1;
        self.end_if_empty(place);
    }

    /// Removes a stream without events. Only the last stream of the table can be without events.
    fn end_if_empty(&mut self, Place(nth): Place) {
        if self.rows.head(nth).next_revision > 0 {
            return;
        }
        assert_eq!(nth as usize + 1, self.rows.len(), "only the last stream can be removed");
        let hash = spread(self.rows.hash(nth));
        let entry = self.numbers.find_entry(hash, |other| *other == nth);
        entry.expect("every row has an entry").remove();
        self.rows.pop();
    }

    /// Records one event whose revision was claimed. Returns the stream's last position before it.
    pub(super) fn record(&mut self, place: Place, position: u64, print: Fingerprint) -> u64 {
        let head = self.rows.head_mut(place.0);
        head.fingerprint = head.fingerprint.plus(print);
        std::mem::replace(&mut head.last_position, position)
    }

    pub(super) fn of_buckets(
        &self,
        wanted: impl Fn(usize) -> bool,
    ) -> impl Iterator<Item = (&str, Head)> {
        let of_buckets = self.rows.iter().filter(move |(stream, _)| wanted(bucket_of(stream)));
        of_buckets.map(|(stream, head)| (stream, *head))
    }

    /// Returns a copy of all streams, in the order in which they began. It stays the same while
    /// this table changes.
    pub(super) fn rows(&self) -> Rows {
        self.rows.clone()
    }

    /// Returns a copy of all streams that can be listed by name.
    pub(super) fn listing(&self) -> Listing {
        Listing(self.rows())
    }

    pub(super) fn restore(&mut self, stream: &str, head: Head) {
        let place = self.find_or_begin(stream, hash_of(&self.hasher, stream));
        *self.rows.head_mut(place.0) = head;
    }

    fn find_or_begin(&mut self, stream: &str, hash: u32) -> Place {
        if let Some(nth) = self.find(stream, hash) {
            return Place(nth);
        }
        let nth = self.rows.push(stream, hash, Head::default());
        let rows = &self.rows;
        self.numbers.insert_unique(spread(hash), nth, |nth| spread(rows.hash(*nth)));
        Place(nth)
    }

    fn find(&self, stream: &str, hash: u32) -> Option<u32> {
        self.numbers.find(spread(hash), |nth| self.rows.is_of(*nth, stream, hash)).copied()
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
        let has = |(stream, head): (&str, &Head)| other.head(stream) == Some(*head);
        self.len() == other.len() && self.rows.iter().all(has)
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
