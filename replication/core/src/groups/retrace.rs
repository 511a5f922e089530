//! Finds out from the records of a group if a cursor is a place that the group has been at.

use super::dots::Dots;
use super::{Outcome, Record};
use crate::context::Context;
use crate::id::{Dot, Seq};

/// Search for one place, over all starts of a group. Records may come in any order.
pub struct Retrace<'a> {
    place: &'a Context,
    attempts: u32,
    /// Events that were passed by steps which did not go beyond the place.
    passed: Dots,
}

impl<'a> Retrace<'a> {
    /// Begins the search, for a group that parks an event after so many attempts.
    pub fn new(place: &'a Context, attempts: u32) -> Self {
        Self { place, attempts, passed: Dots::default() }
    }

    /// Takes in a record.
    pub fn take(&mut self, record: Record) {
        match record {
            Record::Started { after, .. } => self.pass_all(&after),
            Record::Settled(settled) => {
                for (receipt, outcome) in settled {
                    if !matches!(outcome, Outcome::Retry(_)) || receipt.attempt >= self.attempts {
                        self.pass(receipt.from, &receipt.dot);
                    }
                }
            }
            Record::Deleted { .. } | Record::Changed { .. } => {}
        }
    }

    /// Takes in that settlements are purged. They may have led to any place within the `horizon`.
    pub fn take_purged(&mut self, horizon: &Context) {
        self.pass_all(&self.place.meet(horizon));
    }

    fn pass_all(&mut self, cut: &Context) {
        for (origin, seq) in cut.iter() {
            self.pass(Seq(1), &Dot { origin: origin.clone(), seq });
        }
    }

    fn pass(&mut self, from: Seq, last: &Dot) {
        if self.place.covers_dot(last) {
            self.passed.insert(from, last);
        }
    }

    /// Returns true if the group has been at the place.
    pub fn is_found(&self) -> bool {
        self.passed.extend(&Context::new()).covers(self.place)
    }
}
