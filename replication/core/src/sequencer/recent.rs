//! The newest bundles of the predicted log: those that a search of the applied log may have missed.
//!
//! These are the bundles on their way, and those that were applied while an append waited for its turn. The latter are
//! kept only while conditions come, and a bundle is indexed only then.

use std::collections::VecDeque;

use super::terms::{Terms, Unsearched};
use super::{Guarded, Ticket};
use crate::bundle::Bundle;
use crate::context::Context;
use crate::id::{Origin, Seq};
use crate::planted::{self, Bug};
use crate::query::Condition;
use crate::refusal::ConditionFailed;
use crate::retention::Deleted;

/// Bounds for the number of applied events that a condition asks to keep.
const WANTED_MIN: u64 = 1024;
const WANTED_MAX: u64 = 1024 * 1024;
/// Most bytes of memory for applied events.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// Bytes of memory that a part takes besides its rows, about.
const PART_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Recent {
    on_their_way: VecDeque<(Ticket, Part)>,
    applied: VecDeque<Part>,
    /// Events and bytes in `applied`.
    events: u64,
    bytes: usize,
    /// Number of applied events to keep. Conditions raise it, and new events lower it.
    wanted: u64,
}

/// One bundle.
struct Part {
    origin: Origin,
    last: Seq,
    events: u64,
    /// The bundle, until it is indexed.
    bundle: Option<Bundle>,
    terms: Terms,
}

impl Part {
    fn index(&mut self) {
        if let Some(bundle) = self.bundle.take() {
            self.terms = Terms::of(&bundle);
        }
    }
}

impl Recent {
    /// Adds the next bundle of the log, with its index if it has one already.
    pub(super) fn push(&mut self, ticket: Ticket, bundle: &Bundle, terms: Option<Terms>) {
        let part = Part {
            origin: bundle.origin().clone(),
            last: bundle.last(),
            events: bundle.header().events.into(),
            bundle: terms.is_none().then(|| bundle.clone()),
            terms: terms.unwrap_or_default(),
        };
        self.on_their_way.push_back((ticket, part));
    }

    /// Notes that the commands up to `ticket` are applied.
    pub(super) fn land(&mut self, ticket: Ticket) {
        let landed = self.on_their_way.partition_point(|(of, _)| *of <= ticket);
        for (_, mut part) in self.on_their_way.drain(..landed) {
            self.wanted = self.wanted.saturating_sub(part.events.div_ceil(4));
            if self.wanted > 0 {
                part.index();
                self.events += part.events;
                self.bytes += PART_BYTES + part.terms.bytes();
                self.applied.push_back(part);
            }
        }
        while let Some(oldest) = self.applied.front()
            && (self.events - oldest.events >= self.wanted || self.bytes > BYTES_MAX)
        {
            self.events -= oldest.events;
            self.bytes -= PART_BYTES + oldest.terms.bytes();
            self.applied.pop_front();
        }
    }

    /// Returns an event that fails the condition, in the log that ends at `frontier`.
    ///
    /// It counts the events beyond the cursor, and passes only once it has looked at that many.
    pub(super) fn find(
        &mut self,
        frontier: &Context,
        condition: &Condition,
        guarded: Option<&Guarded>,
        deleted: &Deleted,
    ) -> Result<Option<ConditionFailed>, Unsearched> {
        if planted::is(Bug::ConditionOnAppliedOnly) {
            return Ok(None);
        }
        let beyond =
            |origin: &Origin, last: Seq| last.0.saturating_sub(condition.after.seq(origin).0);
        let mut unseen: u64 = frontier.iter().map(|(origin, last)| beyond(origin, last)).sum();
        // The next search will be about as far behind as this one.
        self.wanted = self.wanted.max(unseen.saturating_mul(4).clamp(WANTED_MIN, WANTED_MAX));
        let on_their_way = self.on_their_way.iter_mut().map(|(_, part)| part);
        let mut parts = self.applied.iter_mut().chain(on_their_way);
        while unseen > 0 {
            let part = parts.next_back().ok_or(Unsearched)?;
            let events = beyond(&part.origin, part.last).min(part.events);
            if events > 0 {
                part.index();
                if let Some(found) = part.terms.find(&part.origin, condition, guarded, deleted)? {
                    return Ok(Some(found));
                }
                unseen -= events;
            }
        }
        Ok(None)
    }
}
