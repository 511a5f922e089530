//! Reads in regional order by position: of a query, of a category, or of all events.

use std::sync::Arc;

use anabranch_core::Context;
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;

use super::deleted::first_kept_in;
use super::filter::Selection;
use super::place::{Snapshot, cut_at};
use super::sieve::Sieve;
use super::spec::Target;
use super::stream::First;
use super::stretch::LOOK_UP_EVENTS;
use super::view::View;
use super::walk::{Batch, Coverage, Step, Walk, pass_back};

/// Events that are looked at in one step.
const SCAN_EVENTS: usize = 2048;

/// Position before which a bounded walk ends.
pub(super) type End = Option<u64>;

/// A walk forwards by position.
pub(super) struct Scan {
    sieve: Sieve,
    first: First,
    /// Position before which all events of the category are deleted, once it is looked up.
    kept: Option<u64>,
    end: End,
    coverage: Coverage,
}

impl Scan {
    /// Begins at `next`. Every event before it must be in `covered`, or not wanted.
    pub(super) fn new(
        next: u64,
        first: First,
        end: End,
        covered: Context,
        selection: Selection,
    ) -> Self {
        let sieve = Sieve::new(next..next, Direction::Forward);
        Self { sieve, first, kept: None, end, coverage: Coverage::new(covered, selection) }
    }

    /// Walks on. Returns the number of events that it has covered one by one.
    fn walk(&mut self, view: &impl View, batch: &mut Batch) -> Result<u64, StoreError> {
        let mut looked_at = 0;
        let mut passed = 0;
        let selection = Arc::clone(&self.coverage.selection);
        while !self.sieve.open.is_empty() && looked_at < SCAN_EVENTS {
            let events = batch.room().max(looked_at).max(1);
            let slices = self.sieve.read(view.store(), &selection, events, batch.bytes_max())?;
            looked_at += if slices.is_empty() { LOOK_UP_EVENTS } else { 0 };
            for slice in &slices {
                for event in selection.pick(view.store(), slice) {
                    let wanted = self.first.admits(&event);
                    if let Some(next) = self.coverage.pass(view, event, None, wanted, batch) {
                        self.sieve.open.start = next.position;
                        return Ok(passed);
                    }
                    passed += 1;
                }
                self.sieve.open.start = slice.positions().end;
                looked_at += selection.work_of(slice);
            }
        }
        Ok(passed)
    }
}

impl<V: View> Walk<V> for Scan {
    fn step(&mut self, view: &V, batch: &mut Batch) -> Result<Step, StoreError> {
        let snapshot = Snapshot::of(view);
        let end = self.end.map_or(snapshot.position, |end| end.min(snapshot.position));
        let start = self.sieve.open.start;
        let kept = *self.kept.get_or_insert_with(|| first_kept(view, &self.coverage.selection));
        self.sieve.open = start.max(kept.min(end))..end;
        let passed = self.walk(view, batch)?;
        let next = self.sieve.open.start;
        if start + passed < next {
            self.coverage.covered.merge(&cut_at(view.store(), &snapshot, next)?);
        }
        Ok(if next < end { Step::More } else { Step::End })
    }

    fn covered(&self) -> Option<&Context> {
        Some(&self.coverage.covered)
    }
    fn behind(&self, view: &V) -> u64 {
        view.region(|region| region.position()).saturating_sub(self.sieve.open.start)
    }
}

/// Returns a position before which all selected events are deleted.
fn first_kept(view: &impl View, selection: &Selection) -> u64 {
    match &selection.target {
        Target::Category(name) if !selection.deleted(view).is_empty() => first_kept_in(view, name),
        _ => 0,
    }
}

/// A walk backwards by position.
pub(super) struct ScanBack {
    sieve: Sieve,
    selection: Selection,
}

impl ScanBack {
    /// Reads the events before `end`.
    pub(super) fn new(view: &impl View, end: u64, selection: Selection) -> Self {
        Self {
            sieve: Sieve::new(first_kept(view, &selection)..end, Direction::Backward),
            selection,
        }
    }
}

impl<V: View> Walk<V> for ScanBack {
    fn step(&mut self, view: &V, batch: &mut Batch) -> Result<Step, StoreError> {
        let mut looked_at = 0;
        // The event beyond a reader's limit may be in the archive.
        while !self.sieve.open.is_empty() && looked_at < SCAN_EVENTS && batch.room() > 0 {
            let events = batch.room().max(looked_at);
            let slices =
                self.sieve.read(view.store(), &self.selection, events, batch.bytes_max())?;
            looked_at += if slices.is_empty() { LOOK_UP_EVENTS } else { 0 };
            for slice in &slices {
                for event in self.selection.pick(view.store(), slice).rev() {
                    if let Some(next) = pass_back(view, &self.selection, event, None, batch) {
                        self.sieve.open.end = next.position + 1;
                        return Ok(Step::More);
                    }
                }
                self.sieve.open.end = slice.positions().start;
                looked_at += self.selection.work_of(slice);
            }
        }
        Ok(if self.sieve.open.is_empty() { Step::End } else { Step::More })
    }

    fn covered(&self) -> Option<&Context> {
        None
    }
    fn behind(&self, _view: &V) -> u64 {
        0
    }
}
