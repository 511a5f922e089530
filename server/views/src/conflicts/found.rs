//! The conflicts of one order that readers see before they are on disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use anabranch_core::conflict::{Conflict, Declaration, Resolved};
use anabranch_core::declared::Declarations;
use anabranch_core::event::category;
use anabranch_core::{Context, Stamp};

use super::Place;
use super::breaches::BreachRow;
use super::rows::Row;
use crate::board::Board;

/// Largest number of categories with counts of their own. The others share one count, under the empty name.
const CATEGORIES_MAX: usize = 4096;

/// Number of conflicts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// Number of conflicts as they are listed: one for each bundle and stream, and one for each breach.
    pub conflicts: u64,
    /// Number of pairs of concurrent events in them. Both orders have the same number over the same events.
    pub pairs: u64,
}

/// The conflicts that are not on disk yet, and the policies and counts of all conflicts.
#[derive(Debug, Clone, Default)]
pub(super) struct Found {
    /// Events that were searched.
    pub(super) walked: Context,
    pub(super) policies: Declarations<Declaration>,
    /// Counts by category.
    pub(super) counts: BTreeMap<String, Count>,
    /// Conflicts that were taken out of the counts. It is not kept on disk.
    pub(super) purged: Count,
    pub(super) rows: BTreeMap<u64, Arc<Row>>,
    pub(super) of_stream: BTreeMap<(String, u64), Arc<Row>>,
    pub(super) breaches: BTreeMap<Place, BreachRow>,
    pub(super) resolved: BTreeMap<(String, Stamp, u64), Arc<Resolved>>,
    /// Number that rises whenever all conflicts are given up.
    pub(super) life: u64,
    /// Value of [`SharedStates::removals`](crate::states::SharedStates::removals) when the search
    /// began with the states on disk.
    pub(super) removals: u64,
}

impl Found {
    /// Adds a conflict to the counts.
    pub(super) fn count(&mut self, conflict: &Conflict) {
        let name = category(&conflict.stream);
        let full = self.counts.len() >= CATEGORIES_MAX && !self.counts.contains_key(name);
        let name = if full { "" } else { name };
        let count = self.counts.entry(name.to_owned()).or_default();
        count.conflicts += 1;
        count.pairs = count.pairs.saturating_add(conflict.pairs());
    }

    /// Takes a conflict out of the counts.
    pub(super) fn uncount(&mut self, conflict: &Conflict) {
        let name = category(&conflict.stream);
        let name = if self.counts.contains_key(name) { name } else { "" };
        let Some(count) = self.counts.get_mut(name) else { return };
        count.conflicts = count.conflicts.saturating_sub(1);
        count.pairs = count.pairs.saturating_sub(conflict.pairs());
        self.purged.conflicts += 1;
        self.purged.pairs = self.purged.pairs.saturating_add(conflict.pairs());
        if count.conflicts == 0 {
            self.counts.remove(name);
        }
    }
}

impl Board<Found> {
    /// Replaces the content with `kept`, which was read when the states had been removed `removals` times.
    pub(super) fn begin(&self, kept: Found, removals: u64) {
        self.publish(None);
        self.change(|found| *found = Found { life: found.life + 1, removals, ..kept });
        self.take_reported();
    }
    /// Returns true if the states have not been removed since they were read.
    pub(super) fn is_of(&self, removals: u64) -> bool {
        self.look(|found| found.removals == removals)
    }
    /// Returns a number that rises whenever all conflicts are given up.
    pub(super) fn life(&self) -> u64 {
        self.look(|found| found.life)
    }
}
