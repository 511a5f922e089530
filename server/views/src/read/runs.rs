//! Reads of whole bundles, for a reader that wants all events. Bundles are sent as they are stored, so no
//! event is decoded or encoded.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::order::{Finality, Next};
use anabranch_core::{Context, ReadOrder, Seq};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, StoreError};

use super::deleted::has_deleted;
use super::global::{Begin, Order};
use super::regional::End;
use super::span::Span;
use super::view::View;
use super::walk::{Batch, Run, Step, Walk, work_of};

/// Events that are passed over in one step. The frame limits the events that are delivered.
const STEP_EVENTS: usize = 65_536;

/// Bytes of the largest bundle that is sent as it is stored. Many clients accept messages of up to 4 MiB,
/// which must also hold the revisions and the cursor. A larger bundle is sent as single events.
const RUN_BYTES_MAX: usize = if cfg!(test) { 2 * 1024 } else { 3 * 1024 * 1024 };

/// The rest of a bundle, with the position of its first event in the order of the read.
struct Part {
    slice: BundleSlice,
    position: u64,
}

impl Part {
    fn of_order(next: Next<BundleSlice>) -> Self {
        let position = next.position;
        let mut slice = next.bundle.item;
        slice.range.start += (next.first.0 - slice.seqs().start.0) as usize;
        Self { slice, position }
    }
    fn end(&self) -> u64 {
        self.position + self.slice.len() as u64
    }
    /// Returns the part without its first `events` events, or None if nothing is left.
    fn skip(mut self, events: u64) -> Option<Self> {
        let skipped = events.min(self.slice.len() as u64);
        self.slice.range.start += skipped as usize;
        self.position += skipped;
        (!self.slice.is_empty()).then_some(self)
    }
}

/// Moves the walk past a part of a bundle. Delivers its events, except those before position `first_wanted`
/// and those that are covered.
///
/// Returns the part that is still to come if the frame is full.
fn pass(
    span: &Span<impl View>,
    part: Part,
    first_wanted: u64,
    order: ReadOrder,
    covered: &mut Context,
    batch: &mut Batch,
) -> Option<Part> {
    let origin = part.slice.bundle().origin().clone();
    let view = span.of(&origin);
    let Range { start, end } = part.slice.seqs();
    let known = covered.seq(&origin).0.saturating_add(1).saturating_sub(start.0);
    let unwanted = first_wanted.saturating_sub(part.position);
    let left = match part.skip(known.max(unwanted)) {
        None => None,
        Some(wanted) if wanted.slice.bundle().is_gap() => None,
        Some(wanted) => {
            let bundle = wanted.slice.bundle();
            let bytes = bundle.encoded().len();
            let names =
                |text: &&str| memchr::memmem::find(bundle.encoded(), text.as_bytes()).is_some();
            // A run would show the bytes of deleted events, and labels, which clients cannot decode.
            batch.is_decoded = batch.is_decoded
                || bundle.has_resident()
                || has_deleted(view, bundle)
                || (batch.skips_saves && super::walk::OF_SAVES.iter().any(names))
                || (batch.skips_copies
                    && view.region(|region| region.twins().has_any(&origin, start..end)));
            let taken = if bytes > RUN_BYTES_MAX || batch.is_decoded {
                batch.push_events(view, &wanted.slice, wanted.position, order, covered)
            } else {
                let taken = batch.room_for_run(bytes).min(wanted.slice.len());
                let mut now = wanted.slice.clone();
                now.range.end = now.range.start + taken;
                if taken > 0 {
                    batch.push_run(Run { slice: now, position: wanted.position });
                }
                taken
            };
            wanted.skip(taken as u64)
        }
    };
    let passed = left.as_ref().map_or(end, |left| left.slice.seqs().start);
    covered.advance(&origin, Seq(passed.0 - 1));
    left
}

/// The way of a [`RunScan`] through one shard. It begins like [`Scan::new`](super::regional::Scan::new).
pub(super) struct Lane {
    pub(super) next: u64,
    pub(super) first_wanted: u64,
    pub(super) end: End,
}

impl Lane {
    /// Returns the next bundles before `end`. They have about `bytes` bytes.
    fn read(&self, view: &impl View, end: u64, bytes: usize) -> Result<VecDeque<Part>, StoreError> {
        let slices =
            view.store().read_positions(self.next, Direction::Forward, usize::MAX, bytes)?;
        let part = |mut slice: BundleSlice| {
            let position = slice.positions().start;
            let within = usize::try_from(end.saturating_sub(position)).unwrap_or(usize::MAX);
            slice.range.end = slice.range.start + slice.len().min(within);
            (!slice.is_empty()).then_some(Part { slice, position })
        };
        Ok(slices.into_iter().map_while(part).collect())
    }
}

/// A walk forwards by position. Between shards, the stamps decide.
pub(super) struct RunScan {
    lanes: Vec<Lane>,
    covered: Context,
}

impl RunScan {
    /// Takes one lane for each shard of the span.
    pub(super) fn new(lanes: Vec<Lane>, covered: Context) -> Self {
        Self { lanes, covered }
    }
}

impl<V: View> Walk<Span<V>> for RunScan {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        let bytes = batch.bytes_max() / self.lanes.len();
        let begin = |(lane, view): (&Lane, &V)| {
            let held = view.region(|region| region.position());
            (lane.end.map_or(held, |end| end.min(held)), VecDeque::<Part>::new())
        };
        let mut ahead: Vec<_> = self.lanes.iter().zip(span.iter()).map(begin).collect();
        let mut looked_at = 0;
        while looked_at < STEP_EVENTS {
            for ((lane, view), (end, ready)) in self.lanes.iter().zip(span.iter()).zip(&mut ahead) {
                if ready.is_empty() && lane.next < *end {
                    *ready = lane.read(view, *end, bytes)?;
                    if ready.is_empty() {
                        return Ok(Step::More);
                    }
                }
            }
            let fronts = ahead.iter().enumerate();
            let fronts = fronts
                .filter_map(|(nth, (_, ready))| Some((ready.front()?.slice.bundle().stamp(), nth)));
            let Some((_, nth)) = fronts.min() else { return Ok(Step::End) };
            let part = ahead[nth].1.pop_front().expect("the lane has a front");
            let lane = &mut self.lanes[nth];
            lane.next = part.end();
            looked_at += work_of(&part.slice);
            if let Some(left) =
                pass(span, part, lane.first_wanted, ReadOrder::Regional, &mut self.covered, batch)
            {
                lane.next = left.position;
                break;
            }
        }
        Ok(Step::More)
    }

    fn covered(&self) -> Option<&Context> {
        Some(&self.covered)
    }
    fn behind(&self, span: &Span<V>) -> u64 {
        let behind = |(lane, view): (&Lane, &V)| {
            view.region(|region| region.position()).saturating_sub(lane.next)
        };
        self.lanes.iter().zip(span.iter()).map(behind).sum()
    }
}

/// A walk forwards in global order.
pub(super) struct RunOrder {
    order: Order,
    pending: Option<Part>,
    begin: Begin,
    bound: Option<Arc<Finality>>,
    blocked: bool,
    has_ended: bool,
    covered: Context,
}

impl RunOrder {
    /// Begins like [`Ordered::new`](super::global::Ordered::new).
    pub(super) fn new(
        cut: Context,
        begin: Begin,
        bound: Option<Arc<Finality>>,
        covered: Context,
    ) -> Self {
        let order = Order::after(cut);
        let pending = None;
        Self { order, pending, begin, bound, blocked: false, has_ended: false, covered }
    }

    /// Returns the first position that is delivered, in this part or after it.
    fn first_wanted(&self, part: &Part) -> u64 {
        match self.begin {
            Begin::Here => 0,
            Begin::Position(first) => first,
            Begin::Stamp(first) if first <= part.slice.bundle().stamp() => 0,
            Begin::Stamp(_) => u64::MAX,
        }
    }

    fn position(&self) -> u64 {
        self.pending.as_ref().map_or(self.order.position(), |part| part.position)
    }
}

impl<V: View> Walk<Span<V>> for RunOrder {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        let finality = self.bound.clone().unwrap_or_else(|| span.finality());
        self.has_ended = false;
        let mut looked_at = 0;
        loop {
            if let Some(part) = self.pending.take() {
                let wanted = self.first_wanted(&part);
                let end = part.end();
                looked_at += work_of(&part.slice);
                let order = ReadOrder::Global;
                self.pending = pass(span, part, wanted, order, &mut self.covered, batch);
                if self.pending.is_some() {
                    return Ok(Step::More);
                }
                if wanted < end {
                    self.begin = Begin::Here;
                }
            }
            if looked_at >= STEP_EVENTS {
                return Ok(Step::More);
            }
            match self.order.next_of(|origin| span.store(origin), &finality)? {
                Some(next) => self.pending = Some(Part::of_order(next)),
                None => break,
            }
        }
        self.has_ended = true;
        self.blocked = finality.frontier().events() > self.order.position();
        Ok(Step::End)
    }

    fn covered(&self) -> Option<&Context> {
        Some(&self.covered)
    }
    fn behind(&self, span: &Span<V>) -> u64 {
        span.final_after(self.position(), self.has_ended)
    }
    fn blocked(&self, _span: &Span<V>) -> bool {
        self.blocked
    }
}
