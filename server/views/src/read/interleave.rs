//! Reads in regional order through a [`Span`]. Each shard keeps its own order, and the stamps decide between shards.

use std::collections::VecDeque;

use anabranch_core::Context;
use anabranch_core::planted::{self, Bug};
use anabranch_log::store::StoreError;

use super::span::Span;
use super::spec::Direction;
use super::view::View;
use super::walk::{Batch, Delivered, Step, Walk};

/// A walk through the only shard of a span.
pub(super) struct Alone<V>(pub(super) Box<dyn Walk<V>>);

impl<V: View> Walk<Span<V>> for Alone<V> {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        span.one().map_or(Ok(Step::End), |view| self.0.step(view, batch))
    }
    fn covered(&self) -> Option<&Context> {
        self.0.covered()
    }
    fn behind(&self, span: &Span<V>) -> u64 {
        span.one().map_or(0, |view| self.0.behind(view))
    }
    fn blocked(&self, span: &Span<V>) -> bool {
        span.one().is_some_and(|view| self.0.blocked(view))
    }
}

/// A walk through several shards.
pub(super) struct Interleaved<V> {
    lanes: Vec<Lane<V>>,
    direction: Direction,
    /// Events that were delivered or passed over. The walk of a lane is ahead of it by the events that are ready.
    covered: Context,
}

struct Lane<V> {
    walk: Box<dyn Walk<V>>,
    ready: VecDeque<Delivered>,
    /// True if this step has found that nothing follows the events that are ready.
    has_ended: bool,
}

impl<V: View> Lane<V> {
    fn cover(&self, covered: &mut Context) {
        if self.ready.is_empty() || planted::is(Bug::CursorAheadOfMerge) {
            self.walk.covered().into_iter().for_each(|passed| covered.merge(passed));
        }
    }
}

impl<V: View> Interleaved<V> {
    /// Takes one walk for each shard of the span.
    pub(super) fn new(walks: Vec<Box<dyn Walk<V>>>, direction: Direction) -> Self {
        let lane = |walk| Lane { walk, ready: VecDeque::new(), has_ended: false };
        let lanes: Vec<_> = walks.into_iter().map(lane).collect();
        let mut covered = Context::new();
        lanes.iter().for_each(|lane| lane.cover(&mut covered));
        Self { lanes, direction, covered }
    }
}

impl<V: View> Walk<Span<V>> for Interleaved<V> {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        let bytes = batch.bytes_max() / self.lanes.len();
        for (lane, view) in self.lanes.iter_mut().zip(span.iter()) {
            lane.has_ended = false;
            if lane.ready.is_empty() {
                let mut own = Batch::new(batch.room(), bytes);
                own.skips_copies = batch.skips_copies;
                lane.has_ended = lane.walk.step(view, &mut own)? == Step::End;
                lane.ready = own.events.into();
                lane.cover(&mut self.covered);
            }
        }
        // An empty lane that has not ended may have the next event.
        while self.lanes.iter().all(|lane| lane.has_ended || !lane.ready.is_empty()) {
            let fronts = self.lanes.iter().enumerate();
            let fronts =
                fronts.filter_map(|(nth, lane)| Some((lane.ready.front()?.event.stamp(), nth)));
            let next =
                if self.direction == Direction::Forwards { fronts.min() } else { fronts.max() };
            let Some((_, nth)) = next else { return Ok(Step::End) };
            let lane = &mut self.lanes[nth];
            let Delivered { event, .. } = lane.ready.pop_front().expect("the lane has a front");
            let dot = event.dot();
            if let Some(event) = batch.push(span.of(&dot.origin), event, None, None) {
                lane.ready.push_front(Delivered { event, global_position: None });
                break;
            }
            self.covered.advance(&dot.origin, dot.seq);
            lane.cover(&mut self.covered);
        }
        Ok(Step::More)
    }

    fn covered(&self) -> Option<&Context> {
        (self.direction == Direction::Forwards).then_some(&self.covered)
    }
    fn behind(&self, span: &Span<V>) -> u64 {
        self.lanes.iter().zip(span.iter()).map(|(lane, view)| lane.walk.behind(view)).sum()
    }
}
