//! Changes of a group's settings while it keeps its progress.
//!
//! A receipt also passes the events before it that are not for the group, so progress is true only of one filter. A group
//! keeps each former filter with the progress that it had made. An event is handled if it matches such a filter and lies within
//! that progress. So a wider filter can go through the log again, and still repeat nothing.
//!
//! Source: docs/adr/0063-changing-groups.md.

use super::dots::Dots;
use super::{Change, Group, Receipt, Record, Settings};
use crate::context::Context;
use crate::id::{Dot, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// New settings of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// Number among the updates since the group's start, from 1.
    pub number: u32,
    /// The settings.
    pub settings: Settings,
    /// Number of filters that the group has had before this one.
    pub edition: u8,
    /// Events after which a new filter goes through the log again. `None` keeps the progress.
    pub again_after: Option<Context>,
}

/// Filter that a group had before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Former {
    /// Settings with that filter.
    pub settings: Settings,
    pub(super) passed: Dots,
    /// True if the next filter has taken over this progress.
    pub(super) is_continued: bool,
}

impl Former {
    /// Returns true if the group has left the event behind under this filter.
    pub fn has_passed(&self, dot: &Dot) -> bool {
        self.passed.contains(dot)
    }
}

/// Effects of the updates since a group's start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Updates {
    /// Number and stamp of the one whose settings apply.
    pub(super) last: (u32, Stamp),
    /// Limit of attempts at the start, once there is an update.
    pub(super) first_attempts: Option<u32>,
    pub(super) former: Vec<Former>,
}

impl Settings {
    /// Returns true if both select their events in the same way.
    pub fn has_filter_of(&self, other: &Self) -> bool {
        (&self.category, &self.types, &self.stream_prefixes)
            == (&other.category, &other.types, &other.stream_prefixes)
    }

    /// Returns true if these settings may select a stream that `other` leaves out.
    pub fn has_more_streams(&self, other: &Self) -> bool {
        let is_known = |own: &String| other.stream_prefixes.iter().any(|it| own.starts_with(it));
        let has_more_prefixes =
            self.stream_prefixes.is_empty() || !self.stream_prefixes.iter().all(is_known);
        (!other.category.is_empty() && other.category != self.category)
            || (!other.stream_prefixes.is_empty() && has_more_prefixes)
    }

    /// Returns true if these settings may select an event that `other` leaves out.
    pub fn is_wider_than(&self, other: &Self) -> bool {
        let has_more_types =
            self.types.is_empty() || self.types.iter().any(|kind| !other.types.contains(kind));
        self.has_more_streams(other) || (!other.types.is_empty() && has_more_types)
    }
}

impl Group {
    /// Returns the filters that the group has had since its start, the oldest first.
    pub fn former(&self) -> &[Former] {
        &self.updates.former
    }

    /// Returns the number of updates since the group's start.
    pub fn updates(&self) -> u32 {
        self.updates.last.0
    }

    /// Returns the next update, or `None` if the filter has changed too often since the group's start.
    pub fn update_to(&self, settings: Settings, again_after: Option<Context>) -> Option<Update> {
        let editions = self.former().len() + usize::from(!settings.has_filter_of(&self.settings));
        let number = self.updates().checked_add(1)?;
        Some(Update { number, settings, edition: editions.try_into().ok()?, again_after })
    }

    /// Returns the record of a change of this group.
    pub fn changed(&self, change: Change) -> Record {
        Record::Changed { start: self.start, change }
    }

    /// Returns the group as it would be after an update.
    pub fn after(mut self, update: Update) -> Self {
        self.update(update, Stamp::ZERO);
        self
    }

    /// Returns the number of the filter under which a receipt was given, if it is of this start.
    pub fn edition_of(&self, receipt: &Receipt) -> Option<usize> {
        usize::try_from(receipt.start ^ self.start).ok().filter(|nth| *nth <= self.former().len())
    }

    /// Returns a receipt under the present filter.
    pub(super) fn receipt(&self, dot: Dot, attempt: u32, from: Seq, lane: u64) -> Receipt {
        Receipt { dot, attempt, from, lane, start: self.start ^ self.former().len() as u64 }
    }

    /// Leaves the events of a receipt behind. Its range says nothing about a filter that goes through the log again.
    pub(super) fn pass(&mut self, edition: usize, receipt: &Receipt) {
        let mut from = receipt.from;
        for former in &mut self.updates.former[edition..] {
            former.passed.insert(from, &receipt.dot);
            if !former.is_continued && !planted::is(Bug::OldReceiptPassesNewEvents) {
                from = receipt.dot.seq;
            }
        }
        self.passed.insert(from, &receipt.dot);
    }

    pub(super) fn update(&mut self, update: Update, stamp: Stamp) {
        let Update { number, settings, edition, again_after } = update;
        self.updates.first_attempts.get_or_insert(self.settings.attempts);
        if usize::from(edition) > self.former().len() {
            let again_after = again_after.filter(|_| !planted::is(Bug::WiderFilterSkips));
            let former = Former {
                settings: self.settings.clone(),
                passed: self.passed.clone(),
                is_continued: again_after.is_none(),
            };
            if let Some(after) = &again_after {
                self.passed = after.into();
                for parked in self.failed.keys().filter(|dot| former.has_passed(dot)) {
                    self.passed.insert(parked.seq, parked);
                }
            }
            self.updates.former.push(former);
        }
        // After a forced hand-over, two homes can use the same number.
        if (number, stamp) > self.updates.last {
            (self.updates.last, self.settings) = ((number, stamp), settings);
        }
    }
}
