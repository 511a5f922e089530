//! Forward reads in global order: a merge of the origins, up to the end of the final part.

use std::collections::VecDeque;
use std::sync::Arc;

use anabranch_core::order::{Finality, Merge, Mergeable, Next};
use anabranch_core::{Context, Origin, Stamp};
use anabranch_log::store::{BundleSlice, PlacedEvent, Store, StoreError};

use super::cuts::Cuts;
use super::span::Span;
use super::view::View;
use super::walk::{Batch, Coverage, Step, Walk};

/// Events that are looked at in one step.
pub(super) const STEP_EVENTS: usize = 2048;
/// Bytes of bundles that are read ahead for each origin.
const READ_BYTES: usize = 256 * 1024;

/// The global order of a store's events. Reads bundles when the merge needs them.
pub struct Order {
    merge: Merge<BundleSlice>,
    /// Generation of the store that the bundles in the merge are from.
    generation: u64,
}

impl Order {
    /// Begins after `cut`, which is a cut of the global order.
    pub fn after(cut: Context) -> Self {
        Self { merge: Merge::after(cut), generation: 0 }
    }
    /// Returns everything before the next bundle.
    pub fn cut(&self) -> &Context {
        self.merge.cut()
    }
    /// Returns the global position of the next event.
    pub fn position(&self) -> u64 {
        self.merge.position()
    }

    /// Returns the next bundle if it is final.
    pub fn next(
        &mut self,
        store: &Store,
        finality: &Finality,
    ) -> Result<Option<Next<BundleSlice>>, StoreError> {
        self.next_of(|_| store, finality)
    }

    /// Does the same, with the store of each origin.
    pub(super) fn next_of<'a>(
        &mut self,
        store: impl Fn(&Origin) -> &'a Store,
        finality: &Finality,
    ) -> Result<Option<Next<BundleSlice>>, StoreError> {
        for (origin, from) in self.merge.needs(finality) {
            let slices = store(&origin).read_origin(&origin, from, READ_BYTES)?;
            let generation = store(&origin).generation();
            if generation > self.generation {
                // Events that were read ahead may be purged now. They have no place among the gaps.
                *self = Self { merge: Merge::after(self.cut().clone()), generation };
                return self.next_of(store, finality);
            }
            self.merge.push(&origin, slices.into_iter().map(mergeable));
        }
        Ok(self.merge.next(finality))
    }
}

fn mergeable(slice: BundleSlice) -> Mergeable<BundleSlice> {
    let bundle = slice.bundle();
    let first = bundle.first();
    let last = bundle.last();
    Mergeable { first, last, stamp: bundle.stamp(), chain: bundle.chain(), item: slice }
}

/// Returns the events of a bundle that are still to come, with their global positions.
fn placed(next: &Next<BundleSlice>) -> VecDeque<(PlacedEvent, u64)> {
    let first = next.first;
    let events = next.bundle.item.events().filter(|event| event.seq() >= first);
    events.zip(next.position..).collect()
}

/// The first event that a walk delivers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Begin {
    /// The first event that is not covered.
    Here,
    /// The event at this global position.
    Position(u64),
    /// The first event with this stamp or a later one.
    Stamp(Stamp),
}

impl Begin {
    /// Returns the cut before that event, but none outside of `low` and `high`.
    pub(super) fn cut(
        self,
        cuts: &Cuts<'_, impl View>,
        low: &Context,
        high: &Context,
    ) -> Result<Context, StoreError> {
        match self {
            Self::Here => Ok(low.clone()),
            Self::Position(position) => cuts.at_position(low, high, position),
            Self::Stamp(stamp) => cuts.at_stamp(low, high, stamp),
        }
    }
}

/// A walk forwards in global order.
pub(super) struct Ordered {
    order: Order,
    /// Events that are left of the last bundle.
    pending: VecDeque<(PlacedEvent, u64)>,
    begin: Begin,
    /// Finality at the begin of a bounded walk, which ends there.
    bound: Option<Arc<Finality>>,
    /// True if the next events are not final yet.
    blocked: bool,
    /// True if the last step reached the end of the final part.
    has_ended: bool,
    coverage: Coverage,
}

impl Ordered {
    /// Begins after `cut`, a cut of the global order. Everything in it must be in `coverage`.
    pub(super) fn new(
        cut: Context,
        begin: Begin,
        bound: Option<Arc<Finality>>,
        coverage: Coverage,
    ) -> Self {
        let order = Order::after(cut);
        let pending = VecDeque::new();
        Self { order, pending, begin, bound, blocked: false, has_ended: false, coverage }
    }

    fn begun(&mut self, stamp: Stamp, position: u64) -> bool {
        let begun = match self.begin {
            Begin::Here => true,
            Begin::Position(first) => first <= position,
            Begin::Stamp(first) => first <= stamp,
        };
        if begun {
            self.begin = Begin::Here;
        }
        begun
    }

    /// Returns the position of the next event to deliver.
    fn position(&self) -> u64 {
        self.pending.front().map_or(self.order.position(), |(_, position)| *position)
    }
}

impl<V: View> Walk<Span<V>> for Ordered {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        let finality = self.bound.clone().unwrap_or_else(|| span.finality());
        self.has_ended = false;
        let mut looked_at = 0;
        loop {
            while let Some((event, position)) = self.pending.pop_front() {
                let wanted = self.begun(event.stamp(), position);
                let view = span.of(event.origin());
                if let Some(event) = self.coverage.pass(view, event, Some(position), wanted, batch)
                {
                    self.pending.push_front((event, position));
                    return Ok(Step::More);
                }
                looked_at += 1;
            }
            if looked_at >= STEP_EVENTS {
                return Ok(Step::More);
            }
            match self.order.next_of(|origin| span.store(origin), &finality)? {
                Some(next) if next.bundle.item.bundle().is_gap() => {
                    self.begun(next.bundle.stamp, next.position);
                    self.coverage.covered.advance(&next.origin, next.bundle.last);
                    looked_at += 1;
                }
                Some(next) => self.pending = placed(&next),
                None => break,
            }
        }
        self.has_ended = true;
        self.blocked = finality.frontier().events() > self.order.position();
        Ok(Step::End)
    }

    fn covered(&self) -> Option<&Context> {
        Some(&self.coverage.covered)
    }
    fn behind(&self, span: &Span<V>) -> u64 {
        span.final_after(self.position(), self.has_ended)
    }
    fn blocked(&self, _span: &Span<V>) -> bool {
        self.blocked
    }
}
