//! Events that the store itself reads: changes of class, operations, changes of rights, votes, and the records
//! of consumer groups.
//!
//! The content of these events does not follow from their ids. The ledger records it in full.

use std::time::Duration;

use anabranch_client::Event;
use anabranch_client::EventId;
use anabranch_core::aggregate::{self, Action, Operation, Operations};
use anabranch_core::atlas::members;
use anabranch_core::claim::CLAIMED;
use anabranch_core::class::{self, Change};
use anabranch_core::event::category;
use anabranch_core::groups::{Outcome, Record};
use anabranch_core::prepared::{ABORTED, COMMITTED, PREPARED};
use anabranch_core::{RegionName, rights};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::content::Name;
use crate::shape::Class;

/// Categories that get a home region during a run.
pub const HOMED: [&str; 2] = ["deed", "lease"];
/// Category of the streams with bounded counters.
pub const SEATS: &str = "seats";
/// Name of the bounded counter of these streams.
pub const LEFT: &str = "left";
/// Name of a counter that changes together with [`LEFT`].
pub const SOLD: &str = "sold";
/// Category whose events a consumer group handles.
pub const CONSUMED: &str = "set";
/// Name of that group.
pub const GROUP: &str = "work";
/// Type of the output of a consumer. The payload is the dot of the input.
pub const HANDLED: &str = "Handled";
/// Type under which all records of a group are kept. The payload lists the dots that the record settles for good, and
/// those that it delays, each after [`DELAYED`].
pub const OF_GROUP: &str = "Group";
/// Reason of a retry after [`DELAY`].
pub const DELAYED: &str = "delayed:";
/// Delay that consumers choose for some retries.
pub const DELAY: Duration = Duration::from_secs(3);
/// Type of the one event of a sink's transaction.
pub const SUNK: &str = "Sunk";
/// Type of a sink's report of a decision. The payload has the region and the time of the prepare, and the decision.
pub const TOLD: &str = "Told";
/// Type of a sink's report of a prepare. The payload has the region and the time of the prepare, and its event's payload.
pub const OFFERED: &str = "Offered";
const OF_SINKS: [&str; 6] = [SUNK, OFFERED, TOLD, PREPARED, COMMITTED, ABORTED];

/// Types of the events by which regions decide which of them are members.
const VOTES: [&str; 5] =
    [members::CALLED, members::PROMISED, members::PROPOSED, members::AGREED, members::ALONE];

/// Returns true if the stream gets a home region during a run.
pub fn is_homed(stream: &str) -> bool {
    HOMED.contains(&category(stream))
}

/// Message of an event to the store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Said {
    /// Type of the event.
    pub kind: String,
    /// Payload of the event.
    pub payload: String,
}

impl Said {
    /// Returns the message of a workload event to the store, or `None` if the store does not read the event.
    ///
    /// Returns `None` for definitions too: their content follows from the event's name.
    pub fn of(id: EventId, Event { kind, payload, metadata, .. }: &Event) -> Option<Self> {
        let kind = &**kind;
        if kind.starts_with(OF_GROUP) {
            return Record::read(kind, payload)
                .ok()
                .map(|record| Self::of_group(record, metadata.contains_key("delay-ms")));
        }
        // Regions write votes by themselves. They also write the events that pass rights and homes on.
        let read = match Class::of(Name::of(id).writer) {
            _ if [rights::EVENT_TYPE, class::RELEASED, CLAIMED, HANDLED].contains(&kind)
                || OF_SINKS.contains(&kind)
                || VOTES.contains(&kind) =>
            {
                true
            }
            Some(Class::Resident) => [class::DECLARED, class::ENDED].contains(&kind),
            Some(Class::Changer) => kind == aggregate::EVENT_TYPE,
            _ => false,
        };
        let payload = std::str::from_utf8(payload).ok().filter(|_| read)?;
        Some(Self { kind: kind.to_owned(), payload: payload.to_owned() })
    }

    fn of_group(record: Record, is_delayed: bool) -> Self {
        let settled = if let Record::Settled(settled) = record { settled } else { Vec::new() };
        let dots = settled.iter().filter_map(|(receipt, outcome)| match outcome {
            Outcome::Retry(_) => is_delayed.then(|| format!("{DELAYED}{}", receipt.dot)),
            Outcome::Done | Outcome::Park(_) => Some(receipt.dot.to_string()),
        });
        let dots: Vec<_> = dots.collect();
        Self { kind: OF_GROUP.to_owned(), payload: dots.join(" ") }
    }

    /// Builds a change of class.
    pub fn change(change: &Change) -> Self {
        let event = change.event();
        let payload = String::from_utf8(event.payload.to_vec()).expect("it is JSON");
        Self { kind: event.kind, payload }
    }
    /// Builds operations on an aggregate.
    pub fn operations(operations: Vec<Json>) -> Self {
        let payload = json!({ "do": operations }).to_string();
        Self { kind: aggregate::EVENT_TYPE.to_owned(), payload }
    }
    /// Adds further operations after those of the event.
    pub fn and(self, operations: impl IntoIterator<Item = Json>) -> Self {
        let mut json = self.json();
        json["do"].as_array_mut().expect("the event has operations").extend(operations);
        Self { payload: json.to_string(), ..self }
    }
    /// Builds changes of the rights to the bounded counter [`LEFT`].
    pub fn rights(actions: impl IntoIterator<Item = Action>) -> Self {
        let operation = |action| Operation { field: LEFT.to_owned(), key: None, action };
        let operations = actions.into_iter().map(operation).collect();
        let payload = Operations { operations, observed: None }.to_json();
        Self { kind: rights::EVENT_TYPE.to_owned(), payload }
    }

    /// Returns true if a region may have written the event by itself, or for a consumer or a sink. The ledger has none of them.
    pub fn is_of_the_store(&self) -> bool {
        VOTES.contains(&&*self.kind)
            || [class::RELEASED, CLAIMED, OF_GROUP, HANDLED].contains(&&*self.kind)
            || OF_SINKS.contains(&&*self.kind)
            || self.passes_on()
    }
    /// Returns true if the event only moves rights between regions.
    fn passes_on(&self) -> bool {
        let operations = Operations::from_json(self.payload.as_bytes()).map(|all| all.operations);
        let is_pass = |operation: &Operation| {
            matches!(operation.action, Action::Pass { .. } | Action::Inherit { .. })
        };
        self.kind == rights::EVENT_TYPE && operations.is_ok_and(|all| all.iter().all(is_pass))
    }
    /// Returns the change of class that the event makes in this stream, if it makes one.
    pub fn as_change(&self, stream: &str) -> Option<Change> {
        Change::read(stream, &self.kind, self.payload.as_bytes()).ok()
    }
    /// Returns the payload, or null if it is not JSON.
    pub fn json(&self) -> Json {
        serde_json::from_str(&self.payload).unwrap_or_default()
    }
    /// Returns the changes of rights in the event, in order: the region, and the amount that it gains or
    /// loses.
    pub fn as_rights(&self, by: &RegionName) -> Vec<(RegionName, i128)> {
        if self.kind != rights::EVENT_TYPE {
            return Vec::new();
        }
        let operations = Operations::from_json(self.payload.as_bytes()).map(|all| all.operations);
        let mut changes = Vec::new();
        for operation in operations.unwrap_or_default() {
            match operation.action {
                Action::Earn(amount) => changes.push((by.clone(), i128::from(amount))),
                Action::Spend(amount) => changes.push((by.clone(), -i128::from(amount))),
                // A pass that is forwarded to the region that it names changes nothing.
                Action::Pass { amount, to } if to != *by => {
                    changes.push((by.clone(), -i128::from(amount)));
                    changes.push((to, i128::from(amount)));
                }
                Action::Inherit { amount, from } => {
                    changes.push((from, -i128::from(amount)));
                    changes.push((by.clone(), i128::from(amount)));
                }
                _ => {}
            }
        }
        changes
    }
}
