//! Best of the values offered: the largest, the smallest, or the last one written. It can be
//! cleared.

use std::cmp::Ordering;
use std::collections::VecDeque;

use super::tag::{Loader, Place, Tag, Writer, is_stable};
use super::twins::Twins;
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::stamp::Stamp;

/// Rule that decides which offer is better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Better {
    Larger,
    Smaller,
    /// Later by (stamp, origin, number), which is the global order.
    #[default]
    Later,
}

impl Better {
    fn compare(self, a: &Offer, b: &Offer) -> Ordering {
        let written = || (a.stamp, &a.tag).cmp(&(b.stamp, &b.tag));
        match self {
            Self::Larger => a.value.cmp(&b.value).then_with(written),
            Self::Smaller => b.value.cmp(&a.value).then_with(written),
            Self::Later => written(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Offer {
    stamp: Stamp,
    tag: Tag,
    value: Value,
}

/// Offers that are the best, or may still become the best. A better offer can be cleared by a
/// region that has not seen the lesser one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Best {
    better: Better,
    /// Offers of each origin, sorted by origin. An origin holds its earlier offers, so each one is worse than the one before.
    runs: Vec<VecDeque<Offer>>,
    look_at: usize,
    twins: Twins,
}

const OFFERS_MIN: usize = 16;

impl Best {
    pub(super) fn new(better: Better) -> Self {
        Self { better, ..Self::default() }
    }

    pub(super) fn offer(&mut self, value: Value, place: &Place<'_>, stable: &Context) {
        self.twins.note(place, &[], stable);
        let offer = Offer { stamp: place.stamp, tag: place.tag.clone(), value };
        // A region that clears the new offer has also seen what the new offer's region held. So
        // lesser offers among that can go.
        for run in &mut self.runs {
            let held = run.partition_point(|old| place.held(&old.tag));
            let lesser = run.partition_point(|old| self.better.compare(old, &offer).is_gt());
            run.drain(lesser.min(held)..held);
        }
        self.push(offer);
        if self.records() >= self.look_at.max(OFFERS_MIN) {
            self.settle(stable);
            self.look_at = 2 * self.records();
        }
    }

    /// Adds the worst offer of its origin, and drops the runs that are empty.
    fn push(&mut self, offer: Offer) {
        let is_own =
            |run: &VecDeque<Offer>| run.front().is_none_or(|of| of.tag.origin == offer.tag.origin);
        let at = self.runs.iter().position(|run| !run.is_empty() && is_own(run));
        // An emptied run saves an allocation.
        match at.or_else(|| self.runs.iter().position(is_own)) {
            Some(at) => self.runs[at].push_back(offer),
            None => {
                self.runs.reserve_exact(1);
                self.runs.push([offer].into());
            }
        }
        self.runs.retain(|run| !run.is_empty());
        self.runs.sort_unstable_by(|one, other| one[0].tag.origin.cmp(&other[0].tag.origin));
    }

    pub(super) fn clear(&mut self, place: &Place<'_>) {
        self.runs.retain_mut(|run| {
            run.drain(..run.partition_point(|old| place.held(&old.tag)));
            !run.is_empty()
        });
        self.twins.note_clear(place);
    }

    /// Drops offers that can no longer become the best. Every later clear has seen
    /// everything that is stable.
    pub(super) fn settle(&mut self, stable: &Context) {
        let may_go = |tag: &Tag| is_stable(tag, stable) && !self.twins.has(tag);
        let kept = self.best(may_go).map(|best| best.tag.clone());
        self.runs.retain_mut(|run| {
            run.retain(|offer| !may_go(&offer.tag) || Some(&offer.tag) == kept.as_ref());
            run.shrink_to(2 * run.len());
            !run.is_empty()
        });
        self.twins.settle(self.runs.iter().flatten().map(|offer| &offer.tag), stable);
    }

    fn offers(&self) -> impl Iterator<Item = &Offer> {
        self.runs.iter().flatten()
    }

    /// Returns the best of the offers that pass a test.
    fn best(&self, passes: impl Fn(&Tag) -> bool) -> Option<&Offer> {
        let firsts = self.runs.iter().filter_map(|run| run.iter().find(|offer| passes(&offer.tag)));
        firsts.max_by(|one, other| self.better.compare(one, other))
    }

    /// Returns the best value. Retries in opposite orders can replace each other. Then the best of them counts,
    /// unless it was cleared.
    pub(super) fn value(&self) -> Option<&Value> {
        let is_there = |tag: &Tag| self.offers().any(|offer| offer.tag == *tag);
        let is_left = |tag: &Tag| !self.twins.is_cleared(tag);
        let is_tie = || self.offers().filter(|offer| is_left(&offer.tag)).nth(1).is_some();
        let whole = self.best(|tag| self.twins.is_whole(tag, is_there));
        whole.or_else(|| self.best(is_left).filter(|_| is_tie())).map(|offer| &offer.value)
    }
    /// Returns the number of records that [`settle`](Self::settle) searches.
    pub(super) fn records(&self) -> usize {
        self.runs.iter().map(VecDeque::len).sum()
    }
    pub(super) fn is_blank(&self) -> bool {
        self.runs.is_empty() && self.twins.is_empty()
    }
    pub(super) fn memory(&self) -> usize {
        let offers = self.offers().map(|offer| size_of::<Offer>() + offer.value.bytes());
        size_of_val(&self.runs[..]) + offers.sum::<usize>() + self.twins.memory()
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes.put_varint(self.records() as u64);
        for offer in self.offers() {
            out.bytes.put_u64(offer.stamp.0);
            out.tag(&offer.tag);
            offer.value.encode(&mut out.bytes);
        }
        self.twins.encode(out);
    }
    pub(super) fn decode(better: Better, from: &mut Loader) -> Result<Self, DecodeError> {
        let count = from.reader.count("offers", 12)?;
        let mut offers = (0..count)
            .map(|_| {
                let stamp = Stamp(from.reader.u64("stamp of an offer")?);
                let tag = from.tag()?;
                Ok(Offer { stamp, tag, value: Value::decode(&mut from.reader)? })
            })
            .collect::<Result<Vec<Offer>, DecodeError>>()?;
        offers.sort_by(|a, b| better.compare(b, a));
        let mut best =
            Self { look_at: 2 * count, twins: Twins::decode(from)?, ..Self::new(better) };
        offers.into_iter().for_each(|offer| best.push(offer));
        Ok(best)
    }
}
