//! Finds, in regional order, the bundles that may have selected events.

use std::collections::VecDeque;
use std::ops::Range;

use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, Store, StoreError};

use super::filter::Selection;

/// Largest number of ranges that one look-up returns.
const RUNS_MAX: usize = 64;
/// Most events of a run that are read without their neighbours.
const FEW_EVENTS: u64 = 32;
/// Number of further runs within [`NEAR_EVENTS`] from which whole bundles are cheaper.
const NEAR_RUNS: usize = 8;
const NEAR_EVENTS: u64 = 256;

/// The positions that a walk still has to pass.
pub(super) struct Sieve {
    /// The walk shortens this range as it passes events.
    pub(super) open: Range<u64>,
    direction: Direction,
    /// Rest of the last look-up.
    runs: VecDeque<Range<u64>>,
}

impl Sieve {
    pub(super) fn new(open: Range<u64>, direction: Direction) -> Self {
        Self { open, direction, runs: VecDeque::new() }
    }

    /// Skips open positions, and reads about `events` events from there. May also skip only.
    pub(super) fn read(
        &mut self,
        store: &Store,
        selection: &Selection,
        events: usize,
        bytes: usize,
    ) -> Result<Vec<BundleSlice>, StoreError> {
        while self.runs.front().is_some_and(|run| self.within(run).is_empty()) {
            self.runs.pop_front();
        }
        if self.runs.is_empty() {
            let open = self.open.clone();
            let found = selection.candidates(store, open, self.direction, events.min(RUNS_MAX))?;
            if found.runs.is_empty() {
                self.skip_to(&found.rest);
                return Ok(Vec::new());
            }
            self.runs = found.runs.into();
        }
        let run = self.within(&self.runs[0]);
        self.skip_to(&run);
        let from = if self.direction == Direction::Forward { run.start } else { run.end - 1 };
        let events = (run.end - run.start).min(events as u64) as usize;
        let is_far = |later: &Range<u64>| later.start.abs_diff(from) > NEAR_EVENTS;
        let is_sparse =
            run.end - run.start <= FEW_EVENTS && self.runs.get(NEAR_RUNS).is_none_or(is_far);
        let mut slices = if is_sparse && selection.is_by_query() {
            Vec::from_iter(store.read_few(run, self.direction)?)
        } else {
            store.read_positions(from, self.direction, events, bytes)?
        };
        // A bundle is parsed whole, so it should not be read again for its next range.
        if let Some(BundleSlice { source, range }) = slices.last_mut() {
            let open = self.within(&(source.position..source.end_position()));
            *range = (open.start - source.position) as usize..(open.end - source.position) as usize;
        }
        Ok(slices)
    }

    fn within(&self, positions: &Range<u64>) -> Range<u64> {
        positions.start.max(self.open.start)..positions.end.min(self.open.end)
    }

    fn skip_to(&mut self, next: &Range<u64>) {
        match self.direction {
            Direction::Forward => self.open.start = next.start,
            Direction::Backward => self.open.end = next.end,
        }
    }
}
