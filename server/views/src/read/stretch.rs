//! The selected events between two cuts of the global order, in either direction.
//!
//! Each origin is a lane that skips bundles by the index. The lanes are merged by the ranks of their next bundles.
//! Skipped events still count for global positions. So when a bundle has selected events, each other lane searches
//! how many of the events that it has skipped come before that bundle.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::order::Finality;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Origin, Seq};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, PlacedEvent, Store, StoreError};

use super::cuts::{Rank, rank};
use super::filter::Selection;
use super::groups::purged;
use super::place::{BundleAt, held_bundle, last_near, unindexed};
use super::span::Span;
use super::view::View;

/// Bytes of bundles that are read ahead for each origin, at most.
const READ_BYTES: usize = 256 * 1024;
/// Number of events that cost about as much to pass as one look-up in the index.
pub(super) const LOOK_UP_EVENTS: usize = if cfg!(test) { 4 } else { 32 };

/// The rest of a walk between two cuts.
pub(super) struct Stretch {
    lanes: Vec<Lane>,
    direction: Direction,
    finality: Arc<Finality>,
    /// Selected events of the last bundle with their global positions, oldest first.
    pub(super) found: VecDeque<(PlacedEvent, u64)>,
}

struct Lane {
    origin: Origin,
    /// Bounds on the last seq before the walk's place. They differ by events that were skipped.
    low: Seq,
    high: Seq,
    /// Bundles that are read, in the direction of the walk.
    ready: VecDeque<BundleSlice>,
    /// Events that are neither read nor skipped.
    open: Range<Seq>,
    /// First event that is not known to be deleted, once it is looked up.
    kept: Option<Seq>,
    /// Rank of the next bundle that is ready or open.
    next: Option<Rank>,
    /// Bytes that were read since the last long skip. The next read takes as many.
    streak: usize,
    /// Generation of the store before the ready bundles were read.
    generation: u64,
}

impl Stretch {
    /// Takes two cuts within the final part.
    pub(super) fn between(
        span: &Span<impl View>,
        finality: Arc<Finality>,
        cuts: Range<&Context>,
        direction: Direction,
        selection: &Selection,
    ) -> Result<Self, StoreError> {
        let mut lanes = Vec::new();
        for (origin, end) in cuts.end.iter() {
            let start = cuts.start.seq(origin);
            let at = if direction == Direction::Forward { start } else { end };
            let mut lane = Lane {
                origin: origin.clone(),
                low: at,
                high: at,
                ready: VecDeque::new(),
                open: start.next()..end.next(),
                kept: None,
                next: None,
                streak: 0,
                generation: 0,
            };
            if direction == Direction::Forward && !lane.open.is_empty() {
                lane.skip_archived(span.store(origin), selection)?;
            }
            lane.look_ahead(span.store(origin), &finality, direction)?;
            lanes.push(lane);
        }
        Ok(Self { lanes, direction, finality, found: VecDeque::new() })
    }

    /// Moves on by one bundle or one look-up, once [`found`](Self::found) is empty. Returns the work as a number of
    /// events, or `None` at the end.
    pub(super) fn advance(
        &mut self,
        span: &Span<impl View>,
        selection: &Selection,
    ) -> Result<Option<usize>, StoreError> {
        // The lanes are sorted by origin, which decides between equal ranks.
        let fronts =
            self.lanes.iter().enumerate().filter_map(|(nth, lane)| Some((lane.next?, nth)));
        let first = if self.direction == Direction::Forward { fronts.min() } else { fronts.max() };
        let Some(key @ (_, nth)) = first else { return Ok(None) };
        let lane = &mut self.lanes[nth];
        let store = span.store(&lane.origin);
        let slice = lane.ready.pop_front();
        if slice.is_none() {
            lane.fill(span.of(&lane.origin), selection, self.direction)?;
        }
        lane.look_ahead(store, &self.finality, self.direction)?;
        let Some(slice) = slice else { return Ok(Some(LOOK_UP_EVENTS)) };
        let Range { start, end } = slice.seqs();
        lane.low = before(if self.direction == Direction::Forward { end } else { start });
        lane.high = lane.low;
        let mut events = selection.pick(store, &slice).peekable();
        if events.peek().is_some() {
            let others = self.others_before(span, key)?;
            self.found.extend(events.map(|event| {
                let position = others + before(event.seq()).0;
                (event, position)
            }));
            if store.generation() != self.lanes[nth].generation {
                // Events that were read ahead may be purged now. They have no place among the gaps.
                let purged = purged(store, self.found.iter().map(|(event, _)| event.dot()))?;
                self.found.retain(|(event, _)| !purged.contains(&event.dot()));
            }
        }
        Ok(Some(selection.work_of(&slice)))
    }

    /// Adds all events before the first one that is found. Only for a forward walk.
    pub(super) fn cover(&self, covered: &mut Context) {
        let Some((next, _)) = self.found.front() else { return };
        for Lane { origin, low, .. } in &self.lanes {
            covered
                .advance(origin, if origin == next.origin() { before(next.seq()) } else { *low });
        }
    }

    /// Returns the number of events that other lanes have before a bundle, given by its rank and its lane.
    fn others_before(
        &mut self,
        span: &Span<impl View>,
        key: (Rank, usize),
    ) -> Result<u64, StoreError> {
        let mut events = 0;
        for (nth, lane) in self.lanes.iter_mut().enumerate().filter(|(nth, _)| *nth != key.1) {
            let origin = &lane.origin;
            let is_before = |bundle: &BundleAt| {
                (rank(&self.finality, origin, bundle), nth) < key
                    && !planted::is(Bug::SkippedNotCounted)
            };
            let seqs = lane.low..=lane.high;
            let last = last_near(span.store(origin), origin, seqs, self.direction, &is_before)?;
            match self.direction {
                Direction::Forward => lane.low = last,
                Direction::Backward => lane.high = last,
            }
            events += last.0;
        }
        Ok(events)
    }
}

impl Lane {
    /// Skips the archived events if none of them is selected. Even the rank of the first one would need the archive.
    fn skip_archived(&mut self, store: &Store, selection: &Selection) -> Result<(), StoreError> {
        // More may move meanwhile, so this comes before the end of the search.
        let last = store.last_archived(&self.origin);
        let Some(part) = store.archived_with(&self.origin, self.open.start) else { return Ok(()) };
        let positions = part.positions().start..store.archived_end();
        let found = selection.candidates(store, positions, Direction::Forward, 1)?;
        if found.runs.is_empty() && found.rest.is_empty() {
            self.open.start = last.next().clamp(self.open.start, self.open.end);
            self.high = before(self.open.start);
        }
        Ok(())
    }

    fn look_ahead(
        &mut self,
        store: &Store,
        finality: &Finality,
        direction: Direction,
    ) -> Result<(), StoreError> {
        let next = match (self.ready.front(), direction) {
            (Some(slice), _) => Some(BundleAt::of(slice)),
            (None, _) if self.open.is_empty() => None,
            (None, Direction::Forward) => Some(held_bundle(store, &self.origin, self.open.start)?),
            (None, Direction::Backward) => {
                Some(held_bundle(store, &self.origin, before(self.open.end))?)
            }
        };
        self.next = next.map(|bundle| rank(finality, &self.origin, &bundle));
        Ok(())
    }

    /// Skips bundles. Reads the next ones only if they are near: otherwise their turn may never come.
    fn fill(
        &mut self,
        view: &impl View,
        selection: &Selection,
        direction: Direction,
    ) -> Result<(), StoreError> {
        let store = view.store();
        self.generation = store.generation();
        let Range { start, end } = self.open;
        let kept =
            self.kept.get_or_insert_with(|| selection.deleted(view).seq(&self.origin).next());
        let seqs = (*kept).clamp(start, end)..end;
        let rest = selection.of_origin(store, &self.origin, seqs, direction)?;
        if direction == Direction::Forward {
            self.open.start = if rest.is_empty() { end } else { rest.start };
            self.high = before(self.open.start);
        } else {
            self.open.end = if rest.is_empty() { start } else { rest.end };
            self.low = before(self.open.end);
        }
        let skipped = (self.open.start.0 - start.0) + (end.0 - self.open.end.0);
        if self.open.is_empty() || skipped > LOOK_UP_EVENTS as u64 {
            self.streak = 0;
            return Ok(());
        }
        let bytes = self.streak.clamp(1, READ_BYTES);
        if direction == Direction::Forward {
            self.open.start = self.read(store, self.open.start, bytes)?;
            return Ok(());
        }
        let mut start = self.open.end;
        let mut wanted = 0;
        while wanted < bytes && self.open.start < start {
            let bundle = held_bundle(store, &self.origin, before(start))?;
            start = bundle.first.max(self.open.start);
            wanted += bundle.bytes;
        }
        let mut next = start;
        while next < self.open.end {
            next = self.read(store, next, wanted)?;
        }
        self.ready.make_contiguous().reverse();
        self.open.end = start;
        Ok(())
    }

    /// Reads open events from `from` on, at least one. Returns the seq after them.
    fn read(&mut self, store: &Store, from: Seq, bytes: usize) -> Result<Seq, StoreError> {
        let mut next = from;
        for mut slice in store.read_origin(&self.origin, from, bytes)? {
            let seqs = slice.seqs();
            let end = seqs.end.min(self.open.end);
            if next >= end || !seqs.contains(&next) {
                break;
            }
            slice.range = (next.0 - seqs.start.0) as usize..(end.0 - seqs.start.0) as usize;
            next = end;
            self.streak += slice.bundle().encoded().len();
            self.ready.push_back(slice);
        }
        if next == from { Err(unindexed(&self.origin, from)) } else { Ok(next) }
    }
}

fn before(seq: Seq) -> Seq {
    Seq(seq.0 - 1)
}
