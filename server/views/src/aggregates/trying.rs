//! Tries a new definition on the stored events. A long trial continues from call to call.

use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_base::env::Awaited;
use anabranch_core::aggregate::{Definition, Dropped, Trial};
use anabranch_log::index::{Direction, Wanted};

use super::seen::seen;
use super::without::Without;
use super::{AggregateError, Aggregates, READ_BYTES, READ_EVENTS};
use crate::follow::{SKIP_WORK, work};
use crate::read::View;

/// Number of events that one call looks at.
const CALL_EVENTS: u64 = if cfg!(test) { 50 } else { 250_000 };

/// Trial that has seen the events before a position.
pub(super) struct Trying {
    trial: Trial,
    next: u64,
}

impl<V: View> Aggregates<V> {
    /// Returns the operations and events of this node that count under `old`, and would not under `new`.
    /// Call [`end_trial`](Self::end_trial) once the result is used.
    ///
    /// # Errors
    /// [`AggregateError::Trying`] if the trial needs another call.
    pub async fn dropped(
        &self,
        old: &Definition,
        new: &Definition,
        account: &Account,
    ) -> Result<Dropped, AggregateError> {
        let Some(trial) = Trial::of(old, new) else { return Ok(Dropped::default()) };
        let begun = self.trying.lock().take_if(|begun| begun.trial.is_of(old, new));
        let mut trying = begun.unwrap_or(Trying { trial, next: 0 });
        let (view, kept) = (Arc::clone(&self.view), Arc::clone(&self.trying));
        let category = new.category.clone();
        let work = move |awaited: &Awaited| {
            let outcome = trying.go_on(&*view, &category, awaited);
            *kept.lock() = Some(trying);
            outcome
        };
        account.long_work(work).await
    }

    /// Drops what is kept of the last trial.
    pub fn end_trial(&self) {
        self.trying.lock().take();
    }
}

impl Trying {
    fn go_on(
        &mut self,
        view: &impl View,
        category: &str,
        awaited: &Awaited,
    ) -> Result<Dropped, AggregateError> {
        let (store, end) = (view.store(), view.region(|region| region.position()));
        let mut done = 0;
        while self.next < end && !self.trial.is_over() {
            if done >= CALL_EVENTS || !awaited.still() {
                return Err(AggregateError::Trying { done: self.next, of: end });
            }
            let candidate = store.next_candidate(self.next, &[Wanted::Category(category)])?;
            if candidate > self.next {
                self.next = candidate;
                done += SKIP_WORK;
                continue;
            }
            let events = READ_EVENTS.min(CALL_EVENTS as usize);
            let slices = store.read_positions(self.next, Direction::Forward, events, READ_BYTES)?;
            for seen in slices.iter().flat_map(|slice| seen(slice, |of| of == category)) {
                let deleted = Without::of(view, &seen.event.stream);
                deleted.with_input(&seen, |input| self.trial.take(input));
                deleted.check_folded()?;
                self.next = seen.position + 1;
            }
            self.next = slices.last().map_or(end, |last| last.positions().end);
            done += slices.iter().map(work).sum::<u64>();
        }
        Ok(self.trial.dropped().clone())
    }
}
