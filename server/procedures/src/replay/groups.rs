//! Lost acknowledgements of consumer groups.
//!
//! An acknowledgement comes back with the outputs that it was appended with. The group's home accepts each attempt once. So if a
//! consumer has handled the input again, the whole append is refused, and the outputs are not there twice.

use std::collections::{BTreeSet, HashMap};

use anabranch_client::Dot;
use anabranch_core::groups::{self, Record};

use super::copies::Lost;
use super::decide::{Part, StandIn};
use super::forks::Tail;
use super::outcome::Reason;

#[derive(Default)]
pub(super) struct Groups {
    /// Events that stand for the lost ones, which may be inputs.
    copies: HashMap<Dot, StandIn>,
    /// Groups that the member does not have.
    missing: BTreeSet<String>,
}

impl Groups {
    pub(super) fn note_copy(&mut self, lost: &Dot, copy: Option<StandIn>) {
        self.copies.extend(copy.map(|copy| (lost.clone(), copy)));
    }

    /// Notes that the member lacks the group of an append. Returns false if that was known.
    pub(super) fn note_missing(&mut self, lost: &[Lost]) -> bool {
        let name = lost.iter().find_map(|one| groups::name_in(&one.event.stream));
        name.is_some_and(|name| self.missing.insert(name.to_owned()))
    }

    /// Returns the acknowledgement for the member's events. Outputs need all their inputs.
    pub(super) fn part(&self, tail: &Tail, lost: &Lost, has_outputs: bool) -> Result<Part, Reason> {
        let Lost { event, .. } = lost;
        let name = groups::name_in(&event.stream).filter(|name| !self.missing.contains(*name));
        let (Some(name), Ok(Record::Settled(mut settled))) =
            (name, Record::read(&event.kind, &event.payload))
        else {
            // No group will make these outputs again.
            return Ok(Part::Skip(Reason::Bookkeeping));
        };
        let inputs = settled.len();
        settled.retain_mut(|(receipt, _)| {
            if !tail.has(&receipt.dot) {
                return true;
            }
            let Some((dot, stamp)) = self.copies.get(&receipt.dot) else { return false };
            (receipt.dot, receipt.from) = (dot.clone(), dot.seq);
            *receipt = receipt.clone().with_stamp(*stamp);
            true
        });
        if settled.is_empty() || (has_outputs && settled.len() < inputs) {
            return Err(Reason::InputLeftOut);
        }
        let record = Record::Settled(settled).event(name);
        Ok(Part::write(anabranch_core::Event {
            stream: record.stream,
            payload: record.payload,
            ..lost.copy()
        }))
    }
}
