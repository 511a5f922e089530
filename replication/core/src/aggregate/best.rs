//! Best of the values offered: the largest, the smallest, or the last one written. It can be
//! cleared.

use std::cmp::Ordering;

use super::tag::{Loader, Place, Tag, Writer, is_stable};
use super::twins::Twins;
use super::value::Value;
use crate::codec::{DecodeError, Put};
use crate::context::Context;
use crate::stamp::Stamp;

/// Rule that decides which offer is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Better {
    Larger,
    Smaller,
    /// Later by (stamp, origin, number), which is the global order.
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
    /// Offers, the best first.
    offers: Vec<Offer>,
    look_at: usize,
    twins: Twins,
}

const OFFERS_MIN: usize = 16;

impl Best {
    pub(super) fn offer(
        &mut self,
        better: Better,
        value: Value,
        place: &Place<'_>,
        stable: &Context,
    ) {
        self.twins.note(place, &[], stable);
        let offer = Offer { stamp: place.stamp, tag: place.tag.clone(), value };
        // A region that clears the new offer has also seen what the new offer's region held. So
        // lesser offers among that can go.
        let at = self.offers.partition_point(|old| better.compare(old, &offer).is_gt());
        let lesser = self.offers.split_off(at);
        self.offers.push(offer);
        self.offers.extend(lesser.into_iter().filter(|old| !place.held(&old.tag)));
        if self.offers.len() >= self.look_at.max(OFFERS_MIN) {
            self.settle(stable);
            self.look_at = 2 * self.offers.len();
        }
    }

    pub(super) fn clear(&mut self, place: &Place<'_>) {
        self.offers.retain(|old| !place.held(&old.tag));
        self.twins.note_clear(place);
    }

    /// Drops offers that can no longer become the best. Every later clear has seen
    /// everything that is stable.
    pub(super) fn settle(&mut self, stable: &Context) {
        let mut has_best = false;
        self.offers.retain(|offer| {
            !is_stable(&offer.tag, stable)
                || self.twins.has(&offer.tag)
                || !std::mem::replace(&mut has_best, true)
        });
        self.twins.settle(self.offers.iter().map(|offer| &offer.tag), stable);
    }

    /// Returns the best value. Retries in opposite orders can replace each other. Then the best of them counts,
    /// unless it was cleared.
    pub(super) fn value(&self) -> Option<&Value> {
        let is_there = |tag: &Tag| self.offers.iter().any(|offer| offer.tag == *tag);
        let whole = self.offers.iter().find(|offer| self.twins.is_whole(&offer.tag, is_there));
        let mut tied = self.offers.iter().filter(|offer| !self.twins.is_cleared(&offer.tag));
        whole.or_else(|| tied.next().filter(|_| tied.next().is_some())).map(|offer| &offer.value)
    }
    /// Returns the number of records that [`settle`](Self::settle) searches.
    pub(super) fn records(&self) -> usize {
        self.offers.len()
    }
    pub(super) fn is_blank(&self) -> bool {
        self.offers.is_empty() && self.twins.is_empty()
    }
    pub(super) fn memory(&self) -> usize {
        let offers = self.offers.iter().map(|offer| size_of::<Offer>() + offer.value.bytes());
        offers.sum::<usize>() + self.twins.memory()
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.bytes.put_varint(self.offers.len() as u64);
        for offer in &self.offers {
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
        Ok(Self { offers, look_at: 2 * count, twins: Twins::decode(from)? })
    }
}
