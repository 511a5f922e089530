//! Folds that leave out deleted events.
//!
//! A deletion cannot simply empty a state, because concurrent events stay. So each state remembers the size of the cut
//! that it leaves out. If the stream's cut has another size when the state is next used, it is folded again.
//!
//! Events of forgotten subjects are left out in the same way: each destroyed key of the stream adds one to that size.
//!
//! A purge keeps the stubs of a category with aggregates. Events that were purged before the first definition leave *holes* in the
//! revisions, and so do the events of a lost object of the archive. A hole counts like events that are deleted and settled.

use std::cell::Cell;
use std::collections::BTreeSet;

use anabranch_base::keys::{Plain, plain};
use anabranch_core::aggregate::{Applied, BadEvent, Definition, Input, Ordered, Origins};
use anabranch_core::codec::Text;
use anabranch_core::subject::{ENCRYPTED, FORGOTTEN};
use anabranch_core::twins::Twin;
use anabranch_core::{Context, Dot, retention};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;

use super::cache::Foldable;
use super::in_order::in_order;
use super::residence::Merged;
use super::seen::{Seen, each};
use crate::read::{View, revisions, revisions_in, visit};

/// Bit of a size that marks a stream with encrypted payloads. Its state must not reach the disk.
pub(super) const PRIVATE: u64 = 1 << 63;

/// A stream, with the cut that was deleted of it at one moment.
pub(super) struct Without<'a, V> {
    view: &'a V,
    pub(super) stream: &'a str,
    cut: Context,
    /// All copies of the retried events of which the cut has one.
    twins: BTreeSet<Dot>,
    /// Events that have lost a conflict, if they are to be left out too.
    pub(super) losers: BTreeSet<Dot>,
    /// Number that rises when one of its subjects is forgotten, if it ever had a key.
    erasures: Option<u64>,
    /// Error of an event that was left out because its key is missing.
    failure: Cell<Option<StoreError>>,
}

impl<'a, V: View> Without<'a, V> {
    pub(super) fn of(view: &'a V, stream: &'a str) -> Self {
        let (cut, twins) = view.region(|region| {
            let cut = region.retention().deleted().of_stream(stream);
            let events = (!cut.is_empty()).then(|| region.twins().in_stream(stream));
            let is_cut = |all: &&[Twin]| all.iter().any(|twin| cut.covers_dot(&twin.dot));
            let twins = events.into_iter().flatten().filter(is_cut).flatten();
            let twins = twins.map(|twin| twin.dot.clone()).collect();
            (cut, twins)
        });
        Self {
            view,
            stream,
            cut,
            twins,
            losers: BTreeSet::new(),
            erasures: view.keys().and_then(|keys| keys.erasures_of(stream)),
            failure: Cell::new(None),
        }
    }

    /// Returns the size of the cut and its twins. Both only grow, so equal sizes mean equal cuts.
    pub(super) fn size(&self) -> u64 {
        self.cut.events()
            + self.twins.len() as u64
            + self.erasures.map_or(0, |erasures| PRIVATE + erasures)
    }

    /// Returns false if surely no event of the stream is purged.
    pub(super) fn may_have_holes(&self) -> bool {
        self.view.store().purged_in() > 0
    }

    /// Returns the first revision from `revision` on that is not purged. That may be the end of the stream.
    pub(super) fn after_hole(&self, revision: u64) -> Result<u64, StoreError> {
        if !self.may_have_holes() {
            return Ok(revision);
        }
        let end = self.view.region(|region| revisions(region, self.stream));
        if revision >= end {
            return Ok(revision);
        }
        let next =
            self.view.store().read_applied(self.stream, revision, Direction::Forward, 1, 1)?;
        Ok(next.first().map_or(end, |next| next.revision))
    }

    /// Counts the events that follow a settled state, if they are lost. Those of a stream with deleted events are counted
    /// by [`ordered`](Self::ordered).
    pub(super) fn pass_lost(&self, settled: &mut Ordered) -> Result<(), StoreError> {
        if self.cut.is_empty() {
            settled.skip(self.after_hole(settled.events())? - settled.events());
        }
        Ok(())
    }

    /// Returns true if the event was purged after it was read.
    pub(super) fn is_purged(&self, seen: &Seen) -> Result<bool, StoreError> {
        Ok(self.cut.covers_dot(&seen.dot) && self.after_hole(seen.revision)? > seen.revision)
    }

    /// Returns false for an event that is deleted, or deletes.
    fn counts(&self, seen: &Seen) -> bool {
        // An import keeps a forgotten event without its payload.
        let is_forgotten = |(key, _): &(Text, Text)| **key == *FORGOTTEN;
        !(seen.event.is_stub()
            || (seen.event.payload.is_empty() && seen.event.metadata().iter().any(is_forgotten))
            || retention::is_marker(&seen.event.kind)
            || self.cut.covers_dot(&seen.dot)
            || self.twins.contains(&seen.dot))
    }

    /// Calls `apply` with the event in plain text, unless the event is left out.
    pub(super) fn with_input<T>(
        &self,
        seen: &Seen,
        apply: impl FnOnce(&Input<'_>) -> T,
    ) -> Option<T> {
        if !self.counts(seen) {
            return None;
        }
        match plain(self.view.keys(), &seen.event) {
            Ok(Plain::AsStored) => Some(apply(&seen.input())),
            Ok(Plain::Decrypted(payload)) => {
                Some(apply(&Input { payload: &payload, ..seen.input() }))
            }
            Ok(Plain::Forgotten | Plain::Withheld(_)) => None,
            Err(error) => {
                self.failure.set(Some(error));
                None
            }
        }
    }

    /// Fails if a fold has met an event whose key is missing. The result of that fold must be dropped.
    pub(super) fn check_folded(&self) -> Result<(), StoreError> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Fails if the key of the event is missing. Call it before a state that is kept takes the event.
    pub(super) fn check_key(&self, seen: &Seen) -> Result<(), StoreError> {
        if seen.event.payload.starts_with(ENCRYPTED) {
            self.with_input(seen, |_| ());
        }
        self.check_folded()
    }

    /// Does as [`State::apply`](anabranch_core::aggregate::State::apply), and notes the holders of the event.
    pub(super) fn merge(
        &self,
        Merged { state, residence, history }: &mut Merged,
        definition: &Definition,
        seen: &Seen,
        stable: &Context,
        origins: &mut Origins,
    ) -> Result<Applied, BadEvent> {
        if seen.event.is_resident() && self.counts(seen) {
            residence.take(&seen.event);
        }
        if definition.has_list() || definition.ignores_losers() {
            history.take(&seen.input());
        }
        let applied = self.with_input(seen, |input| {
            if !self.losers.contains(&seen.dot) {
                return state.apply(definition, input, stable, origins);
            }
            state.apply_lost(definition, input);
            Ok(Applied::default())
        });
        applied.unwrap_or_else(|| {
            state.apply_deleted(definition, &seen.input(), stable);
            Ok(Applied::default())
        })
    }

    /// Does as [`Ordered::apply`].
    pub(super) fn order(
        &self,
        state: &mut Ordered,
        definition: &Definition,
        seen: &Seen,
        stable: &Context,
        origins: &mut Origins,
    ) -> Option<BadEvent> {
        if let Some(applied) =
            self.with_input(seen, |input| state.apply(definition, input, stable, origins))
        {
            return applied.err();
        }
        state.skip(1);
        None
    }

    /// Folds the merged fields from the stream's first `events` events.
    pub(super) fn merged(
        &self,
        definition: &Definition,
        events: u64,
        origins: &mut Origins,
    ) -> Result<Merged, StoreError> {
        let mut merged = Merged::blank(definition);
        if !definition.has_bounded_counter() && !definition.ignores_losers() {
            merged.state.skip(revisions_in(self.view, self.stream, &self.cut, events));
        }
        each(self.view.store(), self.stream, merged.state.events()..events, |seen| {
            merged.state.skip(seen.revision - merged.state.events());
            // The state counts bad events itself.
            let _ = self.merge(&mut merged, definition, seen, &Context::new(), origins);
            true
        })?;
        merged.state.skip(events.saturating_sub(merged.state.events()));
        Ok(merged)
    }

    /// Folds the ordered fields from the stream's events in `cut`.
    pub(super) fn ordered(
        &self,
        definition: &Definition,
        cut: &Context,
        origins: &mut Origins,
    ) -> Result<Ordered, StoreError> {
        let mut state = Ordered::new(definition);
        let events = self
            .view
            .region(|region| region.stream(self.stream).map_or(0, |head| head.next_revision));
        let first = revisions_in(self.view, self.stream, &self.cut.meet(cut), events);
        state.skip(first);
        let places = self.view.region(|region| region.membership().places().clone());
        let of: BTreeSet<_> = cut.iter().map(|(origin, _)| origin.clone()).collect();
        in_order(
            self.view.store(),
            self.stream,
            first..events,
            &of,
            &places,
            |dot: &Dot| cut.covers_dot(dot),
            |seen| {
                self.order(&mut state, definition, seen, &Context::new(), origins);
                true
            },
        )?;
        if self.may_have_holes() {
            let mut later = 0;
            visit(self.view.store(), self.stream, first..events, |one| {
                later += u64::from(!cut.covers_dot(&one.dot()));
            })?;
            state.skip((events - later).saturating_sub(state.events()));
        }
        Ok(state)
    }
}
