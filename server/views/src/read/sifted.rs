//! Forward reads in global order of events that the index can find.

use std::sync::Arc;

use anabranch_core::order::Finality;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Stamp};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;

use super::cuts::{Cuts, rank};
use super::global::{Begin, STEP_EVENTS};
use super::place::held_bundle;
use super::span::Span;
use super::stretch::Stretch;
use super::view::View;
use super::walk::{Batch, Coverage, Step, Walk};

/// A walk that delivers and covers the same as [`Ordered`](super::global::Ordered). It goes in stretches, each to the
/// end of the final part.
pub(super) struct Sifted {
    stretch: Option<Stretch>,
    /// Cut at which the last stretch ends.
    end: Context,
    begin: Begin,
    bound: Option<Arc<Finality>>,
    blocked: bool,
    awaited: Option<Stamp>,
    coverage: Coverage,
}

impl Sifted {
    /// Begins like [`Ordered::new`](super::global::Ordered::new).
    pub(super) fn new(
        cut: Context,
        begin: Begin,
        bound: Option<Arc<Finality>>,
        coverage: Coverage,
    ) -> Self {
        Self { stretch: None, end: cut, begin, bound, blocked: false, awaited: None, coverage }
    }

    fn next_stretch(&mut self, span: &Span<impl View>) -> Result<Stretch, StoreError> {
        let finality = self.bound.clone().unwrap_or_else(|| span.finality());
        let cuts = Cuts { span, finality: &finality };
        let end = cuts.final_end(&self.end)?;
        let start = self.begin.cut(&cuts, &self.end, &end)?;
        if start != end {
            self.begin = Begin::Here;
        }
        self.coverage.covered.merge(&start);
        self.blocked = finality.frontier().events() > end.events();
        self.end = end;
        if self.bound.is_none() && !planted::is(Bug::SleeperMissesFinal) {
            self.awaited = self.first_open(span, &finality)?;
        }
        let selection = &self.coverage.selection;
        Stretch::between(span, finality, &start..&self.end, Direction::Forward, selection)
    }

    /// Returns the place of the first bundle after the final part that may have a selected event.
    fn first_open(
        &self,
        span: &Span<impl View>,
        finality: &Finality,
    ) -> Result<Option<Stamp>, StoreError> {
        let mut places = Vec::new();
        for (origin, held) in finality.frontier().iter() {
            let store = span.store(origin);
            let open = self.end.seq(origin).next()..held.next();
            let rest =
                self.coverage.selection.of_origin(store, origin, open, Direction::Forward)?;
            if !rest.is_empty() {
                places.push(rank(finality, origin, &held_bundle(store, origin, rest.start)?).0);
            }
        }
        Ok(places.into_iter().min())
    }

    fn walk(
        &mut self,
        stretch: &mut Stretch,
        span: &Span<impl View>,
        batch: &mut Batch,
    ) -> Result<Step, StoreError> {
        let mut looked_at = 0;
        loop {
            stretch.cover(&mut self.coverage.covered);
            while let Some((event, at)) = stretch.found.pop_front() {
                let view = span.of(event.origin());
                if let Some(event) = self.coverage.pass(view, event, Some(at), true, batch) {
                    stretch.found.push_front((event, at));
                    stretch.cover(&mut self.coverage.covered);
                    return Ok(Step::More);
                }
            }
            if looked_at >= STEP_EVENTS {
                return Ok(Step::More);
            }
            match stretch.advance(span, &self.coverage.selection)? {
                Some(events) => looked_at += events,
                None => return Ok(Step::End),
            }
        }
    }
}

impl<V: View> Walk<Span<V>> for Sifted {
    fn step(&mut self, span: &Span<V>, batch: &mut Batch) -> Result<Step, StoreError> {
        // More may have become final since an earlier step began its stretch.
        let is_last = self.stretch.is_none() || self.bound.is_some();
        let mut stretch = match self.stretch.take() {
            Some(stretch) => stretch,
            None => self.next_stretch(span)?,
        };
        if self.walk(&mut stretch, span, batch)? == Step::More {
            self.stretch = Some(stretch);
            return Ok(Step::More);
        }
        self.coverage.covered.merge(&self.end);
        Ok(if is_last { Step::End } else { Step::More })
    }

    fn covered(&self) -> Option<&Context> {
        Some(&self.coverage.covered)
    }
    fn behind(&self, span: &Span<V>) -> u64 {
        span.final_after(self.coverage.covered.events(), self.stretch.is_none())
    }
    fn blocked(&self, _span: &Span<V>) -> bool {
        self.blocked
    }
    fn awaited(&self) -> Option<Stamp> {
        self.awaited
    }
}
