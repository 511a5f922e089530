//! The global order: one order of all events, the same in every region.
//!
//! It merges all origins by (place, stamp, origin, number), up to the last *final* event. The place
//! of an event is its stamp. Events that a region brings late, after it was parked, have a later
//! place ([`Places`]). An event is final if both hold:
//!
//! - Its place is at or below the watermark. So no event can come before it any more.
//! - A majority of the members holds it. So a region that is removed later cannot have shown
//!   another order.
//!
//! The events of a bundle share one stamp, so they stay together.
//!
//! Each origin has no gaps and is already ordered by stamp. So this is a k-way merge, and the
//! global position of a cut is the sum of its numbers. It needs no second log and no coordination
//! between regions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::atlas::members::Places;
use crate::bundle::Chain;
use crate::context::Context;
use crate::id::{Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::region::{Final, Region};
use crate::stamp::Stamp;

/// End of the part of the order that is final, as one region knows it. It never moves backwards
/// within a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Finality {
    /// Watermark: no member can still send an event stamped at or below it.
    pub watermark: Stamp,
    /// Members that the order waits for. Without new messages from them, some event that the region
    /// holds cannot become final.
    pub blocked_by: Vec<RegionName>,
    present: Final,
    /// Parts that were final under earlier members. The present ones may not be known to hold them.
    earlier: Arc<Vec<Final>>,
    frontier: Context,
    places: Places,
    /// Finality of each shard, if this one is [`across`](Self::across) shards.
    shards: Vec<Arc<Finality>>,
}

impl Finality {
    /// Returns what the region's log proves to be final now.
    pub fn of(region: &Region) -> Self {
        let members = region.membership();
        Self {
            watermark: region.watermark(),
            blocked_by: blocked_by(region, Stamp::ZERO),
            present: Final::of(region),
            earlier: Arc::clone(region.final_earlier()),
            frontier: region.frontier().clone(),
            places: members.places().clone(),
            shards: Vec::new(),
        }
    }

    /// Returns what is final in the order over all shards, given by their numbers. An event is final there if it is final
    /// in its own shard, and no shard can bring an earlier one.
    pub fn across(shards: Vec<Arc<Finality>>) -> Self {
        let reach = shards.iter().map(|shard| shard.reach());
        let watermark = if planted::is(Bug::ShardsNotAwaited) { reach.max() } else { reach.min() };
        let mut frontier = Context::new();
        shards.iter().for_each(|shard| frontier.merge(&shard.frontier));
        Self { watermark: watermark.unwrap_or_default(), frontier, shards, ..Self::default() }
    }

    /// Returns a place beyond which no event of one shard is final.
    pub fn reach(&self) -> Stamp {
        self.parts().map(|part| part.watermark).max().unwrap_or_default()
    }

    /// Returns all events that the region held at that point.
    pub fn frontier(&self) -> &Context {
        &self.frontier
    }

    /// Returns the places of one shard's events in the order.
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// Returns true if the events of `origin` up to `last`, which stands at `place`, are final.
    pub fn covers(&self, origin: &Origin, last: Seq, place: Stamp) -> bool {
        match self.shard_of(origin) {
            Some(shard) => place <= self.watermark && shard.covers(origin, last, place),
            None => {
                self.parts().any(|part| place <= part.watermark && last <= part.safe.seq(origin))
            }
        }
    }
    /// Returns the place of an event in the order.
    pub fn place_of(&self, origin: &Origin, seq: Seq, stamp: Stamp) -> Stamp {
        self.shard_of(origin).unwrap_or(self).places.of(origin, seq, stamp)
    }

    fn shard_of(&self, origin: &Origin) -> Option<&Self> {
        self.shards.get(usize::from(origin.shard.0)).map(|shard| &**shard)
    }
    fn parts(&self) -> impl Iterator<Item = &Final> {
        [&self.present].into_iter().chain(&*self.earlier)
    }
}

/// Returns the regions that the order waits for. A parked region waits for its own return. Otherwise
/// these are the silent members: they have not yet promised to send nothing before the newest event
/// held, or their promises do not count since the members changed. Members that lack some events are
/// included too, unless the silent members and those that are known to hold everything form a
/// majority.
///
/// `newest` is the stamp of the newest event in other shards.
pub fn blocked_by(region: &Region, newest: Stamp) -> Vec<RegionName> {
    if let Some(own) = region.origin().filter(|_| !region.is_member()) {
        return vec![own.region.clone()];
    }
    let majority = region.membership().majority();
    let newest = newest.max(region.newest_stamp());
    let unheard = region.unheard();
    let is_silent =
        |member: &RegionName| region.watermark_of(member) < newest || unheard.contains(member);
    let holds_all = |member: &RegionName| {
        region.is_own_or_says(member, |word| word.frontier.covers(region.frontier()))
    };
    let members = region.members();
    let may_hold = members.iter().filter(|member| is_silent(member) || holds_all(member)).count();
    let blocks =
        |member: &&RegionName| is_silent(member) || (may_hold < majority && !holds_all(member));
    members.iter().filter(blocks).cloned().collect()
}

/// Facts about a bundle that the merge needs, with an item that the reader attaches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mergeable<T> {
    /// Number of the first event.
    pub first: Seq,
    /// Number of the last event.
    pub last: Seq,
    /// Stamp of all events.
    pub stamp: Stamp,
    /// Chain hash after the bundle.
    pub chain: Chain,
    /// Item that the reader attached.
    pub item: T,
}

/// Next bundle in the global order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Next<T> {
    /// Origin of the bundle.
    pub origin: Origin,
    /// Global position of `first`.
    pub position: u64,
    /// Place of the bundle in the order: its stamp, or later if it came late.
    pub place: Stamp,
    /// First event to deliver. It is not the first of the bundle if the reader started within the
    /// bundle.
    pub first: Seq,
    /// The bundle itself.
    pub bundle: Mergeable<T>,
}

/// Merge of the origins into the global order, for one reader.
#[derive(Debug)]
pub struct Merge<T> {
    cut: Context,
    position: u64,
    queues: BTreeMap<Origin, VecDeque<Mergeable<T>>>,
}

impl<T> Merge<T> {
    /// Creates a merge that continues after `cut`, which must be a cut of the global order.
    pub fn after(cut: Context) -> Self {
        Self { position: cut.events(), cut, queues: BTreeMap::new() }
    }

    /// Returns everything that was delivered so far.
    pub fn cut(&self) -> &Context {
        &self.cut
    }
    /// Returns the global position of the next event.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the origins whose next bundle the merge needs before it can continue, each with the
    /// number to start from.
    ///
    /// Other origins may have no bundles queued. The region then holds none of their events beyond the
    /// cut, so they have none stamped at or below the watermark either.
    pub fn needs(&self, finality: &Finality) -> Vec<(Origin, Seq)> {
        let lacking = |(origin, held): (&Origin, Seq)| {
            let queued = self.queues.get(origin).is_some_and(|queue| !queue.is_empty());
            let next = self.cut.seq(origin).next();
            (!queued && held >= next).then(|| (origin.clone(), next))
        };
        finality.frontier.iter().filter_map(lacking).collect()
    }

    /// Adds bundles of `origin` that continue the earlier ones. The first of them may begin before
    /// the cut.
    ///
    /// # Panics
    /// If the bundles leave a gap. The log has none in any origin.
    pub fn push(&mut self, origin: &Origin, bundles: impl IntoIterator<Item = Mergeable<T>>) {
        let queue = self.queues.entry(origin.clone()).or_default();
        for bundle in bundles {
            let next = queue.back().map_or(self.cut.seq(origin), |last| last.last).next();
            assert!(
                bundle.first <= next && next <= bundle.last,
                "bundle {}..={} of {origin} does not continue at {next}",
                bundle.first,
                bundle.last
            );
            queue.push_back(bundle);
        }
    }

    /// Returns the next bundle, if it is final. Call [`needs`](Self::needs) with the same finality
    /// first.
    pub fn next(&mut self, finality: &Finality) -> Option<Next<T>> {
        if !self.needs(finality).is_empty() {
            return None;
        }
        let front = |(origin, queue): (&Origin, &VecDeque<Mergeable<T>>)| {
            let bundle = queue.front()?;
            let place = finality.place_of(origin, bundle.last, bundle.stamp);
            Some((place, bundle.stamp, origin.clone(), bundle.last))
        };
        // Late events of several regions can share a place. Their stamps keep causes before effects.
        // Equal stamps are ordered by origin. Within an origin the first bundle in the queue is
        // next, so the number never decides.
        let (place, _, origin, last) = self.queues.iter().filter_map(front).min()?;
        if !finality.covers(&origin, last, place) {
            return None;
        }
        let bundle = self.queues.get_mut(&origin)?.pop_front()?;
        let first = self.cut.seq(&origin).next().max(bundle.first);
        let position = self.position;
        self.position += bundle.last.0 - first.0 + 1;
        self.cut.advance(&origin, bundle.last);
        Some(Next { origin, position, place, first, bundle })
    }
}

/// Number of events between two marks of the global order.
pub const MARK_EVERY: u64 = 1024;

/// Hash of the global order up to a position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// Number of events before the mark.
    pub position: u64,
    /// Cut that holds the same events.
    pub cut: Context,
    /// Place of the last bundle before the mark.
    pub stamp: Stamp,
    /// Hash over the order of all events before the mark.
    pub chain: Chain,
}

/// Hash of the global order, which grows bundle by bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderHash {
    chain: Chain,
    position: u64,
}

impl Default for OrderHash {
    fn default() -> Self {
        Self { chain: Chain::START, position: 0 }
    }
}

impl OrderHash {
    /// Continues from a mark.
    pub fn after(mark: &Mark) -> Self {
        Self { chain: mark.chain, position: mark.position }
    }
    /// Returns the hash over all events so far.
    pub fn chain(&self) -> Chain {
        self.chain
    }
    /// Returns the number of events so far.
    pub fn position(&self) -> u64 {
        self.position
    }
    /// Adds a whole bundle. Returns a mark if that passed a multiple of [`MARK_EVERY`]. Every
    /// region passes these at the same bundles, so their marks can be compared.
    ///
    /// # Panics
    /// If the bundle does not start at the position reached.
    pub fn add<T>(&mut self, next: &Next<T>, cut: &Context) -> Option<Mark> {
        assert_eq!(next.position, self.position, "the global order has a gap");
        assert_eq!(next.first, next.bundle.first, "only whole bundles can be hashed");
        let mut bytes = Vec::with_capacity(128);
        bytes.extend_from_slice(&self.chain.0);
        next.origin.encode(&mut bytes);
        bytes.extend_from_slice(&next.first.0.to_le_bytes());
        bytes.extend_from_slice(&next.bundle.last.0.to_le_bytes());
        bytes.extend_from_slice(&next.bundle.chain.0);
        let hash = blake3::hash(&bytes);
        self.chain = Chain(hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes"));
        let before = self.position / MARK_EVERY;
        self.position += next.bundle.last.0 - next.first.0 + 1;
        (self.position / MARK_EVERY > before).then(|| Mark {
            position: self.position,
            cut: cut.clone(),
            stamp: next.place,
            chain: self.chain,
        })
    }
}

#[cfg(test)]
mod tests;
