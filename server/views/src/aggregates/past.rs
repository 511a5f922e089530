//! Aggregates as of a cut, folded from the log for one answer.

use std::collections::BTreeSet;

use anabranch_base::env::Awaited;
use anabranch_core::aggregate::{Definition, Ordered, Origins};
use anabranch_core::{Context, Dot, Origin};

use super::cache::Foldable;
use super::in_order::in_order;
use super::losers::{losers, policy};
use super::projection::{Parts, Shown};
use super::residence::Merged;
use super::seen::{Seen, each};
use super::without::Without;
use super::{AggregateError, settled};
use crate::read::{View, revisions};

/// Largest number of events that are folded for one answer about the past.
const FOLD_EVENTS_MAX: u64 = 1_000_000;

/// The events that a stream has in a cut.
pub(super) struct Past<'a, V> {
    view: &'a V,
    definition: &'a Definition,
    cut: &'a Context,
    awaited: &'a Awaited,
    events: u64,
    deleted: Without<'a, V>,
    /// Origins of the folded events.
    origins: BTreeSet<Origin>,
    /// Number of purged events. They have no identity left, so they count in every cut.
    purged: u64,
}

impl<'a, V: View> Past<'a, V> {
    pub(super) fn of(
        view: &'a V,
        definition: &'a Definition,
        stream: &'a str,
        cut: &'a Context,
        awaited: &'a Awaited,
    ) -> Result<Self, AggregateError> {
        let events = view.region(|region| revisions(region, stream));
        if events > FOLD_EVENTS_MAX {
            let stream = stream.to_owned();
            return Err(AggregateError::TooLong { stream, events, limit: FOLD_EVENTS_MAX });
        }
        let mut deleted = Without::of(view, stream);
        if definition.ignores_losers() {
            let is_in_cut = |dot: &Dot| cut.covers_dot(dot);
            let policy = policy(view, stream, is_in_cut)?;
            deleted.losers = losers(view, stream, events, &policy, is_in_cut)?;
        }
        let origins = BTreeSet::new();
        Ok(Self { view, definition, cut, awaited, events, deleted, origins, purged: events })
    }

    /// Folds the merged fields, in this region's order.
    pub(super) fn merged(&mut self) -> Result<Merged, AggregateError> {
        let mut merged = Merged::blank(self.definition);
        let mut origins = Origins::default();
        each(self.view.store(), self.deleted.stream, 0..self.events, |seen| {
            self.purged -= 1;
            if self.cut.covers_dot(&seen.dot) {
                // The state counts bad events itself.
                let _ = self.deleted.merge(
                    &mut merged,
                    self.definition,
                    seen,
                    &Context::new(),
                    &mut origins,
                );
                self.origins.insert(seen.dot.origin.clone());
            }
            self.awaited.still()
        })?;
        merged.state.skip(self.purged);
        self.check().map(|()| merged)
    }

    /// Folds all fields. The ordered ones take the events in the global order.
    pub(super) fn shown(mut self, parts: &Parts) -> Result<Shown, AggregateError> {
        let (definition, stream) = (self.definition, self.deleted.stream);
        let mut shown = Shown::of(definition, stream, &mut self.merged()?, parts);
        if !definition.has_ordered() {
            return Ok(shown);
        }
        let mut ordered = Ordered::new(definition);
        ordered.skip(self.purged);
        let mut origins = Origins::default();
        let wanted = |dot: &Dot| self.cut.covers_dot(dot);
        let take = |seen: &Seen| {
            self.deleted.order(&mut ordered, definition, seen, &Context::new(), &mut origins);
            self.awaited.still()
        };
        let places = self.view.region(|region| region.membership().places().clone());
        in_order(self.view.store(), stream, 0..self.events, &self.origins, &places, wanted, take)?;
        self.check()?;
        let (fields, counts) = settled::as_of(definition, &ordered);
        shown.value.extend(fields);
        shown.ordered = Some(counts);
        shown.select_ordered(definition, parts);
        Ok(shown)
    }

    fn check(&self) -> Result<(), AggregateError> {
        if !self.awaited.still() {
            return Err(AggregateError::Abandoned);
        }
        Ok(self.deleted.check_folded()?)
    }
}
