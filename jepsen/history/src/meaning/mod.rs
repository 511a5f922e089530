//! The meaning of aggregates: the right value of each type, computed from the set of a stream's events and
//! their causal order.
//!
//! Source: docs/model/aggregates.md. This model shares no code with the product, except for [`losers`]. It reads the JSON of the events,
//! keeps no state, and does not know in which order the events arrived. Most rules have one form: an operation
//! counts, unless an operation that takes it back was made by a region that held it.
//!
//! It cannot see: an id that is used again for another request, numbers that need more than 64 bits, and
//! ordered fields (`defined.rs` has those).

mod definition;
mod fields;
mod list;
mod losers;
mod rights;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::rc::Rc;

pub use definition::Definition;
pub use losers::Policy;
use serde_json::Value as Json;

const OPERATIONS: &str = "$operations";
const RIGHTS: &str = "$rights";
const MARKERS: [&str; 2] = ["$stream-deleted", "$stream-tombstoned"];

/// Number of the last event of each origin, by the origin's rank.
pub type Cut = Rc<[u64]>;

/// Event, with all that its meaning depends on.
#[derive(Debug, Clone, Default)]
pub struct Event {
    /// Rank of the origin among all origins.
    pub origin: usize,
    /// Name of the origin's region.
    pub region: String,
    /// Number of the event within its origin.
    pub seq: u64,
    /// Timestamp of the event.
    pub stamp: u64,
    /// Events of other origins that the region held.
    pub held: Cut,
    /// Events that the client had seen, if it said so.
    pub observed: Option<Cut>,
    /// Identity of the request. A retry in another region has the same one.
    pub request: u128,
    /// Type of the event.
    pub kind: String,
    /// True if the event has the metadata key `$counters`.
    pub is_marked: bool,
    /// Payload of the event, or null if that is not JSON.
    pub payload: Json,
}

impl Event {
    /// Returns true if the region held `other` when it wrote this event.
    pub fn held(&self, other: &Self) -> bool {
        if self.origin == other.origin {
            other.seq < self.seq
        } else {
            other.seq <= self.held[other.origin]
        }
    }

    fn is_concurrent(&self, other: &Self) -> bool {
        self.origin != other.origin && !self.held(other) && !other.held(self)
    }

    /// Returns the concurrent events of the same request, this one included.
    fn copies<'a>(&self, all: &'a [Self]) -> Vec<&'a Self> {
        let is_copy = |other: &&Self| other.rank() == self.rank() || other.is_concurrent(self);
        all.iter().filter(|other| other.request == self.request).filter(is_copy).collect()
    }

    /// Returns true if the region of a marker held the event, or a copy of it.
    fn is_deleted(&self, markers: &[&Self], all: &[Self]) -> bool {
        !markers.is_empty()
            && self.copies(all).iter().any(|copy| markers.iter().any(|marker| marker.held(copy)))
    }

    fn rank(&self) -> (u64, usize, u64) {
        (self.stamp, self.origin, self.seq)
    }
}

/// Compares an aggregate with the one that these events of its stream must give.
///
/// # Errors
/// A description of the first difference.
pub fn check(
    definition: &Definition,
    policy: Policy,
    events: &[Event],
    shown: &Json,
) -> Result<(), String> {
    let names: Vec<&String> = shown.as_object().into_iter().flat_map(|all| all.keys()).collect();
    let right: Vec<&String> = definition.fields.keys().collect();
    if names != right {
        return Err(format!("the fields are {names:?} instead of {right:?}"));
    }
    let markers: Vec<&Event> = events.iter().filter(|one| MARKERS.contains(&&*one.kind)).collect();
    let losers = if definition.ignores_losers { policy.losers(events)? } else { Vec::new() };
    let is_left_out = |event: &Event| {
        event.is_deleted(&markers, events) || losers.iter().any(|loser| std::ptr::eq(*loser, event))
    };
    // Unlike a deletion of events, the end of a counter also covers concurrent operations.
    // Only the operations count that follow a longest chain of deletions.
    let mut ends: Vec<&Event> = markers.iter().copied().filter(|end| end.is_marked).collect();
    ends.sort_by_key(|end| end.rank());
    let chain = |event: &Event, chains: &[usize]| {
        let held = ends.iter().zip(chains).filter(|(end, _)| event.held(end));
        held.map(|(_, chain)| *chain).max().unwrap_or_default()
    };
    let mut chains = Vec::new();
    for end in &ends {
        chains.push(1 + chain(end, &chains));
    }
    let has_ended = |event: &Event| chains.iter().any(|other| *other > chain(event, &chains));
    let counting = operations(definition, events, |event| !is_left_out(event));
    let of_rights =
        operations(definition, events, |event| event.kind == RIGHTS && !has_ended(event));
    for (name, field) in &definition.fields {
        let all = if field.kind.starts_with(rights::KIND) { &of_rights } else { &counting };
        let own: Vec<&Operation<'_>> =
            all.iter().filter(|one| one.json["field"] == **name).collect();
        fields::check(&field.kind, &own, &shown[name]).map_err(|why| format!("{name}: {why}"))?;
    }
    Ok(())
}

/// Checks that a query lists a stream exactly if it has an event that is not deleted, or rights that outlive a deletion.
///
/// # Errors
/// A description of the mistake.
pub fn check_listing(
    definition: &Definition,
    events: &[Event],
    is_listed: bool,
) -> Result<(), String> {
    let (markers, others): (Vec<_>, Vec<_>) =
        events.iter().partition(|one| MARKERS.contains(&&*one.kind));
    let is_live = |event: &&Event| !event.is_deleted(&markers, events);
    let may_have_rights = others.iter().any(|event| event.kind == RIGHTS);
    match (others.iter().any(is_live), is_listed) {
        (true, false) => Err("it is missing".to_owned()),
        (false, true) if !may_have_rights => {
            Err("it is listed, but all its events are deleted".to_owned())
        }
        (false, false) => check(definition, Policy::KeepAll, events, &definition.blank())
            .map_err(|why| format!("it is missing, but {why}")),
        (_, true) => Ok(()),
    }
}

/// Operation of an event.
#[derive(Debug)]
struct Operation<'a> {
    event: &'a Event,
    nth: usize,
    json: &'a Json,
    verb: &'a str,
    /// Concurrent events of the same request, this one included.
    copies: Vec<&'a Event>,
    /// Number of events of the request, with those that have no effect.
    written: usize,
}

impl Operation<'_> {
    /// Returns true if the region held `other` when it made this operation.
    fn held(&self, other: &Self) -> bool {
        self.follows(other.event, other.nth)
    }

    /// Returns true if the region held `other`, or the same operation in a retry.
    fn held_request(&self, other: &Self) -> bool {
        other.copies.iter().any(|copy| self.follows(copy, other.nth))
    }

    /// Returns true if the client had seen `other`.
    fn observed(&self, other: &Self) -> bool {
        let is_seen = |cut: &Cut| other.event.seq <= cut[other.event.origin];
        self.held(other)
            && (std::ptr::eq(self.event, other.event) || self.event.observed.iter().all(is_seen))
    }

    fn follows(&self, event: &Event, nth: usize) -> bool {
        self.event.held(event) || (std::ptr::eq(self.event, event) && nth < self.nth)
    }

    /// Returns true unless another event of the same request comes first.
    fn is_first_copy(&self) -> bool {
        self.copies.iter().all(|copy| self.event.rank() <= copy.rank())
    }

    /// Returns true unless one of `others` is the same operation in an earlier event of the request.
    fn is_first_among(&self, others: &[&Self]) -> bool {
        let is_earlier_copy = |other: &&Self| {
            (other.event.request, other.nth) == (self.event.request, self.nth)
                && other.event.is_concurrent(self.event)
                && other.event.rank() < self.event.rank()
        };
        self.is_first_copy() || !others.iter().any(is_earlier_copy)
    }

    fn is_marked_repeat(&self) -> bool {
        let is_earlier = |copy: &&Event| copy.is_marked && copy.rank() < self.event.rank();
        self.event.is_marked && self.copies.iter().any(is_earlier)
    }

    fn by(&self) -> i64 {
        self.json["by"].as_i64().unwrap_or_default()
    }
}

/// Returns the operations of the events that count, by stamp, origin and number.
fn operations<'a>(
    definition: &'a Definition,
    events: &'a [Event],
    counts: impl Fn(&Event) -> bool,
) -> Vec<Operation<'a>> {
    let mut events: Vec<&Event> = events.iter().collect();
    events.sort_by_key(|event| event.rank());
    let mut requests: BTreeMap<u128, Vec<&Event>> = BTreeMap::new();
    events.iter().for_each(|event| requests.entry(event.request).or_default().push(event));
    let mut operations = Vec::new();
    for event in events.into_iter().filter(|event| counts(event)) {
        let mut copies = requests[&event.request].clone();
        let written = copies.len();
        copies.retain(|copy| {
            std::ptr::eq(*copy, event) || (copy.is_concurrent(event) && counts(copy))
        });
        let all: Vec<&Json> = match &*event.kind {
            OPERATIONS | RIGHTS => event.payload["do"].as_array().into_iter().flatten().collect(),
            other => definition.operations_of(other).collect(),
        };
        operations.extend(all.into_iter().enumerate().map(|(nth, json)| {
            let verb = json["do"].as_str().unwrap_or_default();
            Operation { event, nth, json, verb, copies: copies.clone(), written }
        }));
    }
    operations
}
