//! Walks through a shard's events.

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_core::groups::SAVEPOINT_PREFIX;
use anabranch_core::refusal::Withheld;
use anabranch_core::{Context, ReadOrder, Stamp};
use anabranch_log::store::{BundleSlice, PlacedEvent, StoreError};

use super::copies::is_left_to_twin;
use super::deleted::{is_deleted, without_spent_payload};
use super::erased::without_erased;
use super::filter::Selection;
use super::view::View;

/// Beginnings of the streams that the saving of a cursor writes to.
pub(super) const OF_SAVES: [&str; 2] = [SAVEPOINT_PREFIX, "$audit-"];

/// An event as it is delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// The event with its place in this region.
    pub event: PlacedEvent,
    /// Position in the global order. Only in reads of that order.
    pub global_position: Option<u64>,
}

/// Neighbouring events of a bundle that are delivered as they are stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// The events.
    pub slice: BundleSlice,
    /// Position of the first event in the order of the read.
    pub position: u64,
}

/// The frame that is being filled, with either events or runs.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) events: Vec<Delivered>,
    pub(super) runs: Vec<Run>,
    /// Number of events in the runs.
    run_events: usize,
    /// True once a bundle had deleted or resident events. The rest of the frame then has no runs, or frames would be tiny.
    pub(super) is_decoded: bool,
    /// True if the frame ends before an event whose payload is withheld.
    pub(super) payloads_required: bool,
    /// True if the reader gets one copy of a retried event.
    pub(super) skips_copies: bool,
    /// True if the reader gets no savepoints and no audit records.
    pub(super) skips_saves: bool,
    /// The event before which it has ended for that reason.
    pub(super) withheld: Option<Withheld>,
    /// Streams of the deleted events that were left out.
    pub(super) deleted_in: BTreeSet<String>,
    bytes: usize,
    events_max: usize,
    bytes_max: usize,
}

impl Batch {
    pub(super) fn new(events_max: usize, bytes_max: usize) -> Self {
        let events = Vec::new();
        let runs = Vec::new();
        Self {
            events,
            runs,
            run_events: 0,
            is_decoded: false,
            payloads_required: false,
            skips_copies: false,
            skips_saves: false,
            withheld: None,
            deleted_in: BTreeSet::new(),
            bytes: 0,
            events_max,
            bytes_max,
        }
    }
    /// Returns the number of bytes in the frame.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
    /// Returns the number of events that still fit.
    pub(super) fn room(&self) -> usize {
        self.events_max - self.events.len()
    }
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }
    /// Returns the number of events that still fit from a bundle of `bytes` bytes. An empty frame always has
    /// room.
    pub(super) fn room_for_run(&self, bytes: usize) -> usize {
        let full = !self.runs.is_empty() && self.bytes + bytes > self.bytes_max;
        // A frame has either runs or events.
        if full || !self.events.is_empty() { 0 } else { self.events_max - self.run_events }
    }
    /// Adds events of a bundle that cannot be sent as a run. The first one has `position` in `order`.
    ///
    /// Returns the number of events that were added or left out.
    pub(super) fn push_events(
        &mut self,
        view: &impl View,
        slice: &BundleSlice,
        position: u64,
        order: ReadOrder,
        covered: &Context,
    ) -> usize {
        if !self.runs.is_empty() {
            return 0;
        }
        let place = |at| (order == ReadOrder::Global).then_some(at);
        let taken = slice.events().zip(position..);
        taken
            .take_while(|(event, at)| {
                self.push(view, event.clone(), place(*at), Some(covered)).is_none()
            })
            .count()
    }
    /// Adds a run. There must be room for it.
    pub(super) fn push_run(&mut self, run: Run) {
        self.bytes += run.slice.bundle().encoded().len();
        self.run_events += run.slice.len();
        self.runs.push(run);
    }
    /// Adds an event, unless it is deleted or left to its twin. Returns it if its required payload is withheld, or if the frame is full.
    /// One event always fits.
    pub(super) fn push(
        &mut self,
        view: &impl View,
        event: PlacedEvent,
        global_position: Option<u64>,
        covered: Option<&Context>,
    ) -> Option<PlacedEvent> {
        if is_deleted(view, &event) {
            if !self.deleted_in.contains(&*event.event.stream) {
                self.deleted_in.insert(event.event.stream.to_string());
            }
            return None;
        }
        if self.skips_saves && OF_SAVES.iter().any(|prefix| event.event.stream.starts_with(prefix))
        {
            return None;
        }
        let order = global_position.map_or(ReadOrder::Regional, |_| ReadOrder::Global);
        if self.skips_copies && is_left_to_twin(view, (event.origin(), event.seq()), order, covered)
        {
            return None;
        }
        let event = without_erased(view, without_spent_payload(view, event));
        if self.payloads_required
            && let Some(holders) = event.event.withheld()
        {
            let holders = view.region(|region| region.holders_to_ask(&holders));
            self.withheld = Some(Withheld { stream: event.event.stream.to_string(), holders });
            return Some(event);
        }
        let bytes = self.bytes + event.event.encoded.len();
        if self.room() == 0 || (!self.events.is_empty() && bytes > self.bytes_max) {
            return Some(event);
        }
        self.bytes = bytes;
        self.events.push(Delivered { event, global_position });
        None
    }
}

/// Returns the work of passing a slice, as a number of events.
pub(super) fn work_of(slice: &BundleSlice) -> usize {
    if slice.bundle().is_gap() { 1 } else { slice.len() }
}

/// Result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// There may be more events: the frame is full, or the step has done its share of work.
    More,
    /// The walk has reached the current end.
    End,
}

/// A walk through the events of a [`View`] or a [`Span`](super::Span), in bounded steps. Each step may wait for the disk.
pub(super) trait Walk<V>: Send + 'static {
    /// Walks on, and adds matching events to `batch`.
    fn step(&mut self, view: &V, batch: &mut Batch) -> Result<Step, StoreError>;
    /// Returns the covered events. None in walks that no cursor continues.
    fn covered(&self) -> Option<&Context>;
    /// Returns the number of events between the walk and the current end.
    fn behind(&self, view: &V) -> u64;
    /// Returns true if the node holds events beyond the end that are not final yet.
    fn blocked(&self, _view: &V) -> bool {
        false
    }
    /// Returns a place at or before the first of these events that the index has found for the walk.
    fn awaited(&self) -> Option<Stamp> {
        None
    }
}

/// The covered events and the wanted ones. Both decide what a forward walk delivers, as the module's
/// introduction says.
#[derive(Debug)]
pub(super) struct Coverage {
    pub(super) covered: Context,
    pub(super) selection: Arc<Selection>,
}

impl Coverage {
    pub(super) fn new(covered: Context, selection: Selection) -> Self {
        Self { covered, selection: Arc::new(selection) }
    }

    /// Moves the walk past an event. Delivers it if it is `wanted`, matches, and was not covered.
    ///
    /// Returns the event if the frame is full: it is then still to come.
    pub(super) fn pass(
        &mut self,
        view: &impl View,
        event: PlacedEvent,
        global_position: Option<u64>,
        wanted: bool,
        batch: &mut Batch,
    ) -> Option<PlacedEvent> {
        let seq = event.seq();
        if seq <= self.covered.seq(event.origin()) {
            return None;
        }
        // Shares the command, so the origin is still there when the event has moved into the frame.
        let source = event.source.clone();
        if wanted && self.selection.matches(&event) {
            let back = batch.push(view, event, global_position, Some(&self.covered));
            if back.is_some() {
                return back;
            }
        }
        self.covered.advance(source.bundle().origin(), seq);
        None
    }
}

/// Delivers an event of a backward walk if it matches. Returns it if the frame is full.
pub(super) fn pass_back(
    view: &impl View,
    selection: &Selection,
    event: PlacedEvent,
    global_position: Option<u64>,
    batch: &mut Batch,
) -> Option<PlacedEvent> {
    if selection.matches(&event) { batch.push(view, event, global_position, None) } else { None }
}
