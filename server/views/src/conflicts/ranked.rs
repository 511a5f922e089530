//! Outcomes under the policies that rank events. They depend on a stream's earlier conflicts, so they are worked out from
//! the log, and kept in memory for the streams that were asked about last.

use std::collections::BTreeMap;
use std::ops::Range;

use anabranch_core::Context;
use anabranch_core::conflict::{Outcomes, Policy};
use anabranch_log::store::StoreError;
use parking_lot::Mutex;

use crate::aggregates::each;
use crate::read::{View, revisions};

/// Memory for the streams of one order. The last one stays in any case.
const BYTES_MAX: usize = if cfg!(test) { 4096 } else { 16 << 20 };
/// Number of events that are taken in before some of them are settled.
const STEP_EVENTS: u64 = if cfg!(test) { 5 } else { 16_384 };

/// Outcomes of the streams of one order.
#[derive(Default)]
pub(super) struct Ranked(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    streams: BTreeMap<String, (u64, Judged)>,
    by_use: BTreeMap<u64, String>,
    uses: u64,
    bytes: usize,
}

/// Outcomes of one stream, as far as it was read.
struct Judged {
    outcomes: Outcomes,
    /// Last event of each origin that was taken in.
    taken: Context,
    /// Revision before which all events were taken in.
    next: u64,
    /// Cut of which all events were taken in.
    cut: Context,
}

impl Ranked {
    /// Calls `look` with the outcomes of a stream's events in `cut`, or in a later cut of the same order. It gets `None`
    /// unless the policy ranks events. Waits for the disk.
    pub(super) fn with<T>(
        &self,
        view: &impl View,
        (stream, policy): (&str, &Policy),
        cut: &Context,
        look: impl FnOnce(Option<&Outcomes>) -> T,
    ) -> Result<T, StoreError> {
        let Some(outcomes) = Outcomes::new(policy) else { return Ok(look(None)) };
        let known = self.0.lock().take(stream).filter(|known| known.outcomes.policy() == policy);
        let mut judged = known.unwrap_or(Judged {
            outcomes,
            taken: Context::new(),
            next: 0,
            cut: Context::new(),
        });
        if !judged.cut.covers(cut) {
            judged.catch_up(view, stream, cut)?;
            judged.cut.merge(cut);
        }
        let found = look(Some(&judged.outcomes));
        self.0.lock().keep(stream, judged);
        Ok(found)
    }
}

impl Kept {
    fn take(&mut self, stream: &str) -> Option<Judged> {
        let (used, judged) = self.streams.remove(stream)?;
        self.by_use.remove(&used);
        self.bytes -= judged.outcomes.memory();
        Some(judged)
    }

    fn keep(&mut self, stream: &str, judged: Judged) {
        self.take(stream);
        let bytes = judged.outcomes.memory();
        while self.bytes + bytes > BYTES_MAX
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.take(&oldest);
        }
        (self.bytes, self.uses) = (self.bytes + bytes, self.uses + 1);
        self.by_use.insert(self.uses, stream.to_owned());
        self.streams.insert(stream.to_owned(), (self.uses, judged));
    }
}

impl Judged {
    fn catch_up(
        &mut self,
        view: &impl View,
        stream: &str,
        cut: &Context,
    ) -> Result<(), StoreError> {
        let (end, known_to_all) = view.region(|it| (revisions(it, stream), it.known_to_all()));
        let step = |start| start..end.min(start + STEP_EVENTS);
        let steps = Vec::from_iter((self.next..end).step_by(STEP_EVENTS as usize).map(step));
        // For each step from the last to the first, the events that all events after it hold.
        let mut held_after = vec![known_to_all];
        for step in steps.iter().skip(1).rev() {
            let mut held = held_after[held_after.len() - 1].clone();
            each(view.store(), stream, step.clone(), |seen| {
                held = held.meet(seen.input().held);
                true
            })?;
            held_after.push(held);
        }
        // Events that all events hold which are outside of the cut.
        let mut held_outside: Option<Context> = None;
        let (mut news, mut left) = (0, self.outcomes.unsettled());
        for step in steps {
            let is_last = step.end == end;
            news += self.take(view, stream, step, cut, &mut held_outside)?;
            let held = held_after.pop().unwrap_or_default();
            if news > 0 && (is_last || news >= left) {
                self.outcomes.decide(&held_outside.iter().fold(held, |all, one| all.meet(one)));
                (news, left) = (0, self.outcomes.unsettled());
            }
        }
        Ok(())
    }

    /// Takes in the events of the cut among these revisions. Returns the number of new ones.
    fn take(
        &mut self,
        view: &impl View,
        stream: &str,
        revisions: Range<u64>,
        cut: &Context,
        held_outside: &mut Option<Context>,
    ) -> Result<usize, StoreError> {
        let mut news = 0;
        each(view.store(), stream, revisions, |seen| {
            let event = seen.input();
            if self.taken.covers_dot(event.dot) {
                // An earlier call has passed it.
            } else if cut.covers_dot(event.dot) {
                self.outcomes.take(&event);
                self.taken.advance(&event.dot.origin, event.dot.seq);
                news += 1;
            } else {
                *held_outside = Some(held_outside.as_ref().unwrap_or(event.held).meet(event.held));
            }
            if held_outside.is_none() {
                self.next = seen.revision + 1;
            }
            true
        })?;
        Ok(news)
    }
}
