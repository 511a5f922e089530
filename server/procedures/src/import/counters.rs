//! Changes of bounded counters that do not count as they stand.
//!
//! An export has all `$rights` events, also deleted ones. An import appends no markers that would end them, and only one copy
//! of a retry. So it takes out of these events what had no effect in the old installation.

use std::collections::HashMap;

use anabranch_core::aggregate::{Action, Definition, Ends};
use anabranch_core::{Context, Dot, retention, rights};

use super::own::{operations, rewrite};
use crate::history::Entry;

/// Markers of deletions and tombstones, by stream.
#[derive(Debug, Default)]
pub struct Markers(HashMap<String, (Vec<Marker>, Ends)>);

#[derive(Debug)]
struct Marker {
    dot: Dot,
    held: Context,
}

/// Parts of a `$rights` event that markers have made void.
#[derive(Debug, Default, Clone, Copy)]
pub struct Void {
    /// Its changes of rights.
    rights: bool,
    /// Its other operations. They go when the event is deleted.
    pub others: bool,
}

impl Void {
    /// Returns true if nothing of the event is left.
    pub fn is_all(self) -> bool {
        self.rights && self.others
    }

    /// Takes the void parts out of the event.
    pub fn remove_from(self, entry: &mut Entry) {
        if !self.rights && !self.others {
            return;
        }
        rewrite(entry, |sent| {
            sent.operations.retain(|one| !self.others || one.action.is_about_rights());
            let ended = sent
                .operations
                .iter_mut()
                .filter(|one| self.rights && one.action.is_about_rights());
            // The other operations keep their numbers, after which the elements of lists are named.
            ended.for_each(|one| one.action = Action::Earn(0));
        });
    }
}

impl Markers {
    /// Notes a marker. A tombstone ends counters here, even if it is from a release in which it did not.
    pub fn note(&mut self, entry: &Entry) {
        let Some(source) = &entry.source else { return };
        let (markers, ends) = self.0.entry(entry.stream.clone()).or_default();
        if is_marked(entry) || entry.kind == retention::TOMBSTONED {
            ends.take(source.dot.clone(), &source.held());
        }
        markers.push(Marker { dot: source.dot.clone(), held: source.held() });
    }

    /// Returns the markers of a stream, each with the events that its region held.
    pub fn of(&self, stream: &str) -> impl Iterator<Item = (&Dot, &Context)> {
        self.0
            .get(stream)
            .into_iter()
            .flat_map(|(markers, _)| markers)
            .map(|marker| (&marker.dot, &marker.held))
    }

    /// Returns the parts of an event that do not count under the last definition of its category.
    pub fn void(&self, entry: &Entry, definition: Option<&Definition>) -> Void {
        let source = entry.source.as_ref().filter(|_| entry.kind == rights::EVENT_TYPE);
        let Some((source, (markers, ends))) = source.zip(self.0.get(&entry.stream)) else {
            return Void::default();
        };
        let is_deleted = markers.iter().any(|marker| marker.held.covers_dot(&source.dot));
        let is_ended = !ends.is_current(&source.held());
        let lacks_counters = definition.is_some_and(|last| !last.has_bounded_counter());
        Void { rights: is_ended || (is_deleted && lacks_counters), others: is_deleted }
    }
}

/// Returns true if an event has [`rights::MARK`].
pub fn is_marked(entry: &Entry) -> bool {
    entry.metadata.contains_key(rights::MARK)
}

/// Values of the counters during an import, by stream and field.
///
/// Regions may have spent what the second copy of a retry had earned. No counter can go below zero here. So such a
/// spend takes only what there is, and later increments pay for the rest.
#[derive(Default)]
pub struct Balances {
    counters: HashMap<(String, String), Balance>,
    /// Number of operations whose amount was lowered.
    pub lowered: u64,
}

#[derive(Default)]
struct Balance {
    value: u128,
    /// Amount of the increments that were left out as copies.
    surplus: u128,
    /// Part of the surplus that is spent.
    debt: u128,
}

impl Balance {
    /// Returns the part of an increment that is left after the debt.
    fn earn(&mut self, amount: u64) -> u64 {
        let paid = self.debt.min(amount.into());
        self.debt -= paid;
        self.value += u128::from(amount) - paid;
        amount - paid as u64
    }

    /// Returns the part of a decrement that does not become a debt.
    fn spend(&mut self, amount: u64) -> u64 {
        let owed = u128::from(amount).saturating_sub(self.value).min(self.surplus - self.debt);
        self.debt += owed;
        self.value = self.value.saturating_sub(amount.into());
        amount - owed as u64
    }
}

impl Balances {
    /// Notes the copy of a retry that is left out.
    pub fn leave_out(&mut self, entry: &Entry) {
        for operation in operations(entry).unwrap_or_default().operations {
            if let Action::Earn(amount) = operation.action {
                self.of(&entry.stream, &operation.field).surplus += u128::from(amount);
            }
        }
    }

    /// Notes the next event, and lowers its amounts as far as it needs.
    pub fn carry(&mut self, entry: &mut Entry) {
        let stream = entry.stream.clone();
        rewrite(entry, |sent| {
            for operation in &mut sent.operations {
                let carried = match operation.action {
                    Action::Earn(amount) => {
                        Action::Earn(self.of(&stream, &operation.field).earn(amount))
                    }
                    Action::Spend(amount) => {
                        Action::Spend(self.of(&stream, &operation.field).spend(amount))
                    }
                    _ => continue,
                };
                self.lowered += u64::from(carried != operation.action);
                operation.action = carried;
            }
        });
    }

    fn of(&mut self, stream: &str, field: &str) -> &mut Balance {
        self.counters.entry((stream.to_owned(), field.to_owned())).or_default()
    }
}
