//! Unions and intersections of runs of positions.
//!
//! A backward search mirrors all positions ([`Direction::mirror`]), so the arithmetic only goes forward.

use std::ops::Range;

use super::place::{Candidates, Direction};

/// Returns the numbers that are in both ranges.
pub(crate) fn common(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    a.start.max(b.start)..a.end.min(b.end)
}

/// The first runs of several sorted lists, within a window. Where a list is cut off, the window ends.
pub(crate) struct Union {
    pub(crate) direction: Direction,
    /// Most runs that are taken from one list.
    limit: usize,
    /// Mirrored, like `runs`.
    window: Range<u64>,
    runs: Vec<Range<u64>>,
}

impl Union {
    pub(crate) fn new(window: Range<u64>, direction: Direction, limit: usize) -> Self {
        Self { direction, limit, window: direction.mirror(window), runs: Vec::new() }
    }

    pub(crate) fn window(&self) -> Range<u64> {
        self.direction.mirror(self.window.clone())
    }

    /// Returns the items whose runs reach into the window. The runs must rise.
    pub(crate) fn within<'a, T>(&self, items: &'a [T], run: impl Fn(&T) -> Range<u64>) -> &'a [T] {
        let window = self.window();
        let items = &items[items.partition_point(|item| run(item).end <= window.start)..];
        &items[..items.partition_point(|item| run(item).start < window.end)]
    }

    /// Adds a list of rising runs that reach into the window.
    pub(crate) fn add(&mut self, runs: impl DoubleEndedIterator<Item = Range<u64>>) {
        self.direction.order(runs).all(self.list());
    }

    /// Adds single positions in any order.
    pub(crate) fn add_unsorted(&mut self, mut positions: Vec<u64>) {
        positions.sort_unstable();
        let run = |position: &u64| *position..position + 1;
        self.add(self.within(&positions, run).iter().map(run));
    }

    /// Adds the mirrored result of a search of the window. The window then ends where that search did.
    pub(crate) fn add_found(&mut self, found: Candidates) {
        self.window.end = self.window.end.min(found.rest.start);
        self.runs.extend(found.runs);
    }

    /// Adds the whole window.
    pub(crate) fn add_all(&mut self) {
        self.runs.push(self.window.clone());
    }

    /// Returns a function that takes the runs of one list in the direction, until it returns false.
    pub(crate) fn list(&mut self) -> impl FnMut(Range<u64>) -> bool {
        let mut left = self.limit;
        move |run| {
            let run = self.direction.mirror(run);
            if left == 0 {
                self.window.end = self.window.end.min(run.start);
            }
            let is_taken = run.start < self.window.end;
            if is_taken && run.end > self.window.start {
                self.runs.push(run);
                left -= 1;
            }
            is_taken
        }
    }

    /// Returns the union, mirrored. `end` is the mirrored end of the whole search.
    pub(crate) fn finish(self, end: u64) -> Candidates {
        let runs = self.runs.iter().map(|run| common(run, &self.window));
        let mut runs: Vec<_> = runs.filter(|run| !run.is_empty()).collect();
        runs.sort_by_key(|run| run.start);
        runs.dedup_by(|next, run| {
            let touches = next.start <= run.end;
            if touches {
                run.end = run.end.max(next.end);
            }
            touches
        });
        Candidates { runs, rest: self.window.end..end }
    }
}

impl Candidates {
    /// Returns the positions of a forward search from the first one that may match.
    pub(crate) fn open(&self) -> Range<u64> {
        self.runs.first().unwrap_or(&self.rest).start..self.rest.end
    }

    /// Returns the positions that two forward searches with the same end have both found.
    pub(crate) fn and(&self, other: &Self) -> Self {
        let mut runs = Vec::new();
        for run in &self.runs {
            let later = &other.runs[other.runs.partition_point(|other| other.end <= run.start)..];
            runs.extend(
                later.iter().map(|other| common(run, other)).take_while(|run| !run.is_empty()),
            );
        }
        // The search that got further may rule out more.
        let searched = self.rest.start.min(other.rest.start);
        let next =
            |of: &Self| of.runs.iter().find(|run| run.end > searched).unwrap_or(&of.rest).start;
        Self { runs, rest: next(self).max(next(other))..self.rest.end }
    }
}
