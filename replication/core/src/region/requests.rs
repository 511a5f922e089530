//! Memory of earlier requests, which makes retries harmless.
//!
//! A request is remembered by the sequence of its producer, and by the ids of its events, each
//! within its stream. All of this memory together has a limit in bytes. It is divided into shares.
//! A share holds the sequences of some producers, or the ids in the streams of some categories.
//! While there is room, every share takes what it needs. When there is none, the share that has
//! held most for longest forgets its oldest request. So a batch job uses up its own memory, not
//! that of all other clients.
//!
//! A request that is not remembered is either new or forgotten, and only a new one may be written.
//! The gateway looks for event ids in the log. For all else, to tell them apart, each share keeps the newest stamp that it forgot, and a retry says when it
//! was first sent. If it was first sent after that stamp, the request is certainly new. Otherwise
//! no one can tell, and it is refused as forgotten (ADR 0014).
//!
//! All of this follows from the log, so every node remembers and forgets the same requests.

mod stored;

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hasher, RandomState};
use std::sync::Arc;

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

use super::streams::{hash_of, spread};
use crate::event::{ContentHash, EventId, ProducerTag, category, once_for_neighbours};
use crate::id::{Origin, ProducerId, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Approximate number of bytes that all remembered requests may take.
pub const REMEMBERED_BYTES: usize = 96 * 1024 * 1024;
/// Number of parts that the memory is divided into. A hash assigns producers and categories to
/// them.
const SHARES: usize = 256;
/// Bytes that a record takes besides revisions and ids: its receipt, its place in the index, and
/// its producer.
const RECORD_BYTES: usize = 320;
/// Bytes that an id takes: the id itself and its place in the index.
const ID_BYTES: usize = 44;
const _: () = assert!(size_of::<Receipt>() + 2 * size_of::<Record>() + 100 <= RECORD_BYTES);

/// Result of an append. A retry gets the same result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// Origin that the request was first appended in.
    pub origin: Origin,
    /// Number of the first event. The others follow without gaps.
    pub first: Seq,
    /// Number of events.
    pub events: u32,
    /// Hash over the content of the request.
    pub content: ContentHash,
    /// Position of the first event in the order of this region.
    pub position: u64,
    /// Stamp of the bundle.
    pub stamp: Stamp,
    /// Last revision of each stream, in the order in which the request first names them.
    pub last_revisions: Box<[u64]>,
}

/// Properties by which a request is recognised.
#[derive(Debug, Clone, Copy)]
pub struct RequestKey<'a> {
    /// Producer and sequence, if it has them.
    pub producer: Option<ProducerTag>,
    /// Ids that the client gave to events, each with its stream.
    pub ids: &'a [(&'a str, EventId)],
    /// Hash over the content of the request.
    pub content: ContentHash,
    /// Stamp before which it was not sent. [`Stamp::MAX`] if this is the first attempt.
    pub first_sent: Stamp,
}

/// Result of looking up a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Known {
    /// The request was not appended before.
    New,
    /// The request was appended. This is the first result.
    Done(Arc<Receipt>),
    /// A higher epoch of the producer was seen.
    Fenced {
        /// Highest epoch seen.
        epoch: u32,
    },
    /// The request may have been appended. The memory cannot tell any more.
    Forgotten {
        /// Stamp up to which some requests are forgotten.
        until: Stamp,
    },
    /// The id belongs to an event of another request.
    IdReused {
        /// Id that was used twice.
        id: EventId,
    },
    /// The producer appended something else under the same sequence.
    SequenceReused {
        /// Sequence that was used twice.
        sequence: u64,
    },
}

/// Extent of the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remembered {
    /// Bytes in use.
    pub bytes: usize,
    /// Bytes at which requests are forgotten.
    pub bytes_max: usize,
    /// Stamp after which no request is forgotten. `None` if none ever was.
    pub after: Option<Stamp>,
}

/// Producer with at least one remembered request.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Producer {
    epoch: u32,
    remembered: u32,
    /// Highest forgotten sequence of this epoch, since the producer is known. No sequence up to it
    /// is new.
    floor: u64,
}

/// Hash of a stream's name. It is the same on every node, and no client can find a name with the hash of another's stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct StreamKey(u64);

impl StreamKey {
    #[expect(deprecated, reason = "the algorithm of its successor may change")]
    pub(super) fn of(stream: &str) -> Self {
        let mut hasher = std::hash::SipHasher::new();
        hasher.write(stream.as_bytes());
        Self(hasher.finish())
    }
}

/// Key by which a request is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Name {
    Sequence(ProducerTag),
    Event(StreamKey, EventId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Names {
    Sequence(ProducerTag),
    Events(Box<[(StreamKey, EventId)]>),
}

/// Remembered request, with all its keys of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Record {
    names: Names,
    receipt: Arc<Receipt>,
}

impl Record {
    fn name(&self, nth: usize) -> Name {
        match &self.names {
            Names::Sequence(tag) => Name::Sequence(*tag),
            Names::Events(ids) => Name::Event(ids[nth].0, ids[nth].1),
        }
    }
    /// Returns the slots of all keys, if this is record `number` of a share.
    fn slots(&self, hasher: &RandomState, share: usize, number: u32) -> impl Iterator<Item = Slot> {
        let count = match &self.names {
            Names::Sequence(_) => 1,
            Names::Events(ids) => ids.len(),
        };
        (0..count).map(move |nth| {
            let hash = hash_of(hasher, self.name(nth));
            Slot { share: share as u32, number, nth: nth as u32, hash }
        })
    }
    fn bytes(&self) -> usize {
        let ids = match &self.names {
            Names::Sequence(_) => 0,
            Names::Events(ids) => ids.len(),
        };
        RECORD_BYTES + 8 * self.receipt.last_revisions.len() + ID_BYTES * ids
    }
}

/// Part of the memory.
#[derive(Debug, Clone, Default)]
struct Share {
    /// Records, oldest first.
    records: VecDeque<Record>,
    /// Number of the first record. It wraps around.
    first: u32,
    bytes: usize,
    /// Stamp of the oldest record.
    oldest: Stamp,
    /// Newest stamp that this share forgot. [`Stamp::ZERO`] if it never forgot anything.
    forgotten: Stamp,
}

impl Share {
    /// Returns the number of bytes held, times the age of the oldest record.
    fn weight(&self, now: Stamp) -> u128 {
        self.bytes as u128 * (u128::from(now.0.saturating_sub(self.oldest.0)) + 1)
    }

    /// Decides about a request that this share does not remember.
    fn new_or_forgotten(&self, first_sent: Stamp) -> Known {
        let until = self.forgotten;
        if until > Stamp::ZERO && first_sent <= until && !planted::is(Bug::ForgottenIsNew) {
            Known::Forgotten { until }
        } else {
            Known::New
        }
    }

    fn note_oldest(&mut self) {
        self.oldest = self.records.front().map_or(Stamp::ZERO, |record| record.receipt.stamp);
    }
}

/// Place of a key in the memory: its share, the number of its record, and its place among the keys
/// of that record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slot {
    share: u32,
    number: u32,
    nth: u32,
    /// Hash of the key. With it, the index can grow without a look at every record.
    hash: u32,
}

impl Slot {
    fn record<'a>(&self, shares: &'a [Share]) -> &'a Record {
        let share = &shares[self.share as usize];
        &share.records[self.number.wrapping_sub(share.first) as usize]
    }
    fn name(&self, shares: &[Share]) -> Name {
        self.record(shares).name(self.nth as usize)
    }
}

/// Ids of a request's events, by the share that remembers them.
#[derive(Debug, Default)]
pub(super) struct Ids<'a> {
    by_share: BTreeMap<usize, Vec<(StreamKey, EventId)>>,
    /// Stream of the last id, with its share and its key.
    last: Option<(&'a str, usize, StreamKey)>,
}

impl<'a> Ids<'a> {
    pub(super) fn add(&mut self, stream: &'a str, id: EventId) {
        self.last.take_if(|(last, ..)| *last != stream);
        let (_, share, key) =
            *self.last.get_or_insert_with(|| (stream, share_of_ids(stream), StreamKey::of(stream)));
        self.by_share.entry(share).or_default().push((key, id));
    }
}

fn share_of(bytes: &[u8]) -> usize {
    (xxh3_64(bytes) % SHARES as u64) as usize
}
fn share_of_ids(stream: &str) -> usize {
    share_of(category(stream).as_bytes())
}

/// All remembered requests.
#[derive(Debug, Clone)]
pub(super) struct Requests {
    bytes_max: usize,
    bytes: usize,
    shares: Vec<Share>,
    producers: BTreeMap<ProducerId, Producer>,
    index: HashTable<Slot>,
    /// Random hash seed. Clients choose the names, and must not be able to find names with equal
    /// hashes.
    hasher: RandomState,
    duplicates: u64,
    /// Position from which on no request is forgotten. After a checkpoint it may be later than necessary.
    remembers_from: u64,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            bytes_max: REMEMBERED_BYTES,
            bytes: 0,
            shares: vec![Share::default(); SHARES],
            producers: BTreeMap::new(),
            index: HashTable::new(),
            hasher: RandomState::new(),
            duplicates: 0,
            remembers_from: 0,
        }
    }
}

impl PartialEq for Requests {
    fn eq(&self, other: &Self) -> bool {
        let same = |(one, other): (&Share, &Share)| {
            one.forgotten == other.forgotten && one.records == other.records
        };
        self.duplicates == other.duplicates
            && self.producers == other.producers
            && self.shares.iter().zip(&other.shares).all(same)
    }
}

impl Eq for Requests {}

impl Requests {
    pub(super) fn remembered(&self) -> Remembered {
        let after = self
            .shares
            .iter()
            .map(|share| share.forgotten)
            .max()
            .filter(|stamp| *stamp > Stamp::ZERO);
        Remembered { bytes: self.bytes, bytes_max: self.bytes_max, after }
    }

    pub(super) fn remembers_from(&self) -> u64 {
        self.remembers_from
    }
    pub(super) fn may_forget(&self) -> bool {
        self.remembers_from > 0 || self.bytes > self.bytes_max / 2
    }

    pub(super) fn busy_seconds(&self) -> Vec<u64> {
        let records = self.shares.iter().flat_map(|share| &share.records);
        let mut seconds: Vec<_> = records.map(|one| one.receipt.stamp.unix_ms() / 1_000).collect();
        seconds.sort_unstable();
        seconds.dedup();
        seconds.shrink_to_fit();
        seconds
    }

    pub(super) fn remember_at_most(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }
    pub(super) fn duplicates(&self) -> u64 {
        self.duplicates
    }

    pub(super) fn known(&self, key: &RequestKey<'_>) -> Known {
        if let Some(tag) = key.producer {
            match self.known_by_sequence(tag, key) {
                Known::New => {}
                known => return known,
            }
        }
        self.known_by_ids(key)
    }

    pub(super) fn has_written(&self, tag: ProducerTag) -> Option<bool> {
        let Some(producer) = self.producers.get(&tag.id) else {
            return (self.shares[share_of(&tag.id.0)].forgotten == Stamp::ZERO).then_some(false);
        };
        let is_known =
            || tag.sequence <= producer.floor || self.find(&Name::Sequence(tag)).is_some();
        Some(tag.epoch < producer.epoch || (tag.epoch == producer.epoch && is_known()))
    }

    pub(super) fn receipt_of_event(&self, stream: &str, id: EventId) -> Option<Arc<Receipt>> {
        self.find(&Name::Event(StreamKey::of(stream), id)).map(|record| Arc::clone(&record.receipt))
    }

    pub(super) fn receipt_of(&self, tag: ProducerTag) -> Option<Arc<Receipt>> {
        self.find(&Name::Sequence(tag)).map(|record| Arc::clone(&record.receipt))
    }

    fn known_by_sequence(&self, tag: ProducerTag, key: &RequestKey<'_>) -> Known {
        let share = &self.shares[share_of(&tag.id.0)];
        let unknown = share.new_or_forgotten(key.first_sent);
        let Some(producer) = self.producers.get(&tag.id) else { return unknown };
        if tag.epoch < producer.epoch && !planted::is(Bug::EpochNotFenced) {
            return Known::Fenced { epoch: producer.epoch };
        }
        if tag.epoch > producer.epoch {
            return unknown;
        }
        match self.find(&Name::Sequence(tag)) {
            Some(record) if record.receipt.content != key.content => {
                Known::SequenceReused { sequence: tag.sequence }
            }
            Some(record) => Known::Done(Arc::clone(&record.receipt)),
            // This holds also if the request says that it was never sent before: it may have been
            // under way for long.
            None if tag.sequence <= producer.floor => share.new_or_forgotten(Stamp::ZERO),
            // The producer may have been forgotten completely before, together with the highest
            // sequence it had used.
            None => unknown,
        }
    }

    fn known_by_ids(&self, key: &RequestKey<'_>) -> Known {
        let mut key_of = once_for_neighbours(StreamKey::of);
        let mut remembered = (key.ids.iter())
            .filter_map(|(stream, id)| Some((*id, self.find(&Name::Event(key_of(stream), *id))?)))
            .peekable();
        if let Some((id, _)) = remembered.peek() {
            let id = *id;
            let same = remembered.find(|(_, record)| record.receipt.content == key.content);
            return match same {
                Some((_, record)) => Known::Done(Arc::clone(&record.receipt)),
                None => Known::IdReused { id },
            };
        }
        let shares = key.ids.iter().map(|(stream, _)| &self.shares[share_of_ids(stream)]);
        let mut unknown = shares.map(|share| share.new_or_forgotten(key.first_sent));
        match key.first_sent {
            Stamp::MAX => Known::New,
            _ => unknown.find(|known| *known != Known::New).unwrap_or(Known::New),
        }
    }

    fn find(&self, name: &Name) -> Option<&Record> {
        self.slot_of(name).map(|slot| slot.record(&self.shares))
    }

    fn slot_of(&self, name: &Name) -> Option<Slot> {
        let hash = hash_of(&self.hasher, name);
        self.index
            .find(spread(hash), |slot| slot.hash == hash && slot.name(&self.shares) == *name)
            .copied()
    }

    /// Remembers a request that enters the log. `now` is the present time as a stamp. Returns the positions of the earlier
    /// requests that have one of its keys.
    pub(super) fn record(
        &mut self,
        tag: Option<ProducerTag>,
        ids: Ids<'_>,
        receipt: Receipt,
        now: Stamp,
    ) -> Vec<u64> {
        let mut alike = Vec::new();
        if tag.is_none() && ids.by_share.is_empty() {
            return alike;
        }
        let receipt = Arc::new(receipt);
        if let Some(tag) = tag {
            alike.extend(self.record_sequence(tag, &receipt));
        }
        for (share, mut ids) in ids.by_share {
            // The first event with an id keeps it, even if the second one arrived in another
            // region.
            ids.retain(|(stream, id)| {
                let first = self.find(&Name::Event(*stream, *id));
                alike.extend(first.map(|first| first.receipt.position));
                first.is_none()
            });
            if !ids.is_empty() {
                let names = Names::Events(ids.into());
                self.push(share, Record { names, receipt: Arc::clone(&receipt) });
            }
        }
        while self.bytes > self.bytes_max {
            let heaviest = (0..SHARES).max_by_key(|nth| self.shares[*nth].weight(now));
            self.forget_oldest(heaviest.expect("the memory has shares"));
        }
        alike
    }

    /// Returns the position of an earlier request with this sequence.
    fn record_sequence(&mut self, tag: ProducerTag, receipt: &Arc<Receipt>) -> Option<u64> {
        let fresh = Producer { epoch: tag.epoch, remembered: 0, floor: 0 };
        let first = self.slot_of(&Name::Sequence(tag));
        let earlier = first.map(|first| first.record(&self.shares).receipt.position);
        let producer = self.producers.entry(tag.id).or_insert(fresh);
        if tag.epoch < producer.epoch {
            // An old instance of the producer sent this request. Another region accepted it before
            // it heard of the new epoch.
            return earlier;
        }
        if tag.epoch > producer.epoch {
            (producer.epoch, producer.floor) = (tag.epoch, 0);
        }
        match first {
            Some(first) => {
                self.duplicates += 1;
                self.take_the_lower(first, receipt);
            }
            None => {
                producer.remembered += 1;
                let names = Names::Sequence(tag);
                self.push(share_of(&tag.id.0), Record { names, receipt: Arc::clone(receipt) });
            }
        }
        earlier
    }

    /// Keeps one of two requests under the same sequence: the one with the lower (stamp, origin),
    /// whichever arrived first. So all regions keep the same.
    fn take_the_lower(&mut self, first: Slot, second: &Arc<Receipt>) {
        let share = &mut self.shares[first.share as usize];
        let record = &mut share.records[first.number.wrapping_sub(share.first) as usize];
        let before = (record.receipt.stamp, &record.receipt.origin);
        if (second.stamp, &second.origin) < before {
            let held = record.bytes();
            record.receipt = Arc::clone(second);
            let holds = record.bytes();
            share.bytes = share.bytes - held + holds;
            self.bytes = self.bytes - held + holds;
            share.note_oldest();
        }
    }

    fn push(&mut self, nth: usize, record: Record) {
        let share = &mut self.shares[nth];
        let number = share.first.wrapping_add(share.records.len() as u32);
        for slot in record.slots(&self.hasher, nth, number) {
            self.index.insert_unique(spread(slot.hash), slot, |slot| spread(slot.hash));
        }
        let bytes = record.bytes();
        share.records.push_back(record);
        share.bytes += bytes;
        share.note_oldest();
        self.bytes += bytes;
    }

    fn forget_oldest(&mut self, nth: usize) {
        let share = &mut self.shares[nth];
        let Some(record) = share.records.pop_front() else { return };
        let number = share.first;
        let bytes = record.bytes();
        share.first = number.wrapping_add(1);
        share.bytes -= bytes;
        share.forgotten = share.forgotten.max(record.receipt.stamp);
        share.note_oldest();
        self.bytes -= bytes;
        let end = record.receipt.position + u64::from(record.receipt.events);
        self.remembers_from = self.remembers_from.max(end);
        for slot in record.slots(&self.hasher, nth, number) {
            let entry = self.index.find_entry(spread(slot.hash), |other| *other == slot);
            entry.expect("every remembered key is in the index").remove();
        }
        if let Names::Sequence(tag) = record.names {
            self.forget_sequence(tag);
        }
    }

    fn forget_sequence(&mut self, tag: ProducerTag) {
        let producer =
            self.producers.get_mut(&tag.id).expect("a producer with a remembered request is known");
        producer.remembered -= 1;
        if producer.remembered == 0 {
            self.producers.remove(&tag.id);
        } else if producer.epoch == tag.epoch {
            producer.floor = producer.floor.max(tag.sequence);
        }
    }
}

#[cfg(test)]
mod tests;
