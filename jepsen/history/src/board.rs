//! Aggregates that are changed by operations, with one field of every type that merges, and the values that
//! must result.
//!
//! This model knows neither states nor the order of arrival. It only knows which operations a region already
//! held when another operation was made there. An operation counts, unless an operation that takes it back
//! was made where the first one was already held.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::aggregate::{Action, Operation, Value};
use anabranch_core::{Dot, Stamp};
use serde_json::{Map, Value as Json, json};

/// Category of the streams with these aggregates.
pub const CATEGORY: &str = "board";
/// Name of the field that is a list.
pub const LIST: &str = "lines";

/// Returns the fields and their types.
pub fn fields() -> Json {
    json!({
        "tally": "pn-counter", "low": "min", "high": "max", "title": "lww-register",
        "choices": "mv-register", "seen": "g-set", "tags": "or-set", "open": "flag",
        LIST: "list", "by": "map of pn-counter",
    })
}

/// Operation that a client made. An event may carry several.
#[derive(Debug, Clone)]
pub struct Done<'a> {
    /// Event that carries the operation.
    pub dot: &'a Dot,
    /// Stamp of the event.
    pub stamp: Stamp,
    /// Id of the event and number of the operation in the event. No two elements that operations insert have
    /// the same mark.
    pub mark: String,
    /// Operation itself.
    pub operation: Operation,
}

/// Computes all fields of an aggregate except the list, from the operations in any order.
///
/// `knew(later, earlier)` returns true if the region held `earlier` when it wrote `later`.
pub fn fold(done: &[Done<'_>], knew: &impl Fn(&Dot, &Dot) -> bool) -> Map<String, Json> {
    let of = |field: &str| living(done, field, knew);
    let mut fields = Map::new();
    fields.insert("tally".into(), sum(&of("tally")).into());
    let offers = |field: &str| -> Vec<Value> { of(field).iter().filter_map(value).collect() };
    let best = |value: Option<Value>| value.map_or(Json::Null, |value| value.to_json().rounded());
    fields.insert("low".into(), best(offers("low").into_iter().min()));
    fields.insert("high".into(), best(offers("high").into_iter().max()));
    let title = of("title").into_iter().max_by_key(|one| (one.stamp, one.dot));
    fields.insert("title".into(), best(title.as_ref().and_then(value)));
    for field in ["choices", "seen", "tags"] {
        let members: BTreeSet<Value> = offers(field).into_iter().collect();
        fields.insert(field.into(), members.iter().map(|one| one.to_json().rounded()).collect());
    }
    fields.insert("open".into(), (!of("open").is_empty()).into());
    let mut by: BTreeMap<String, Vec<Done<'_>>> = BTreeMap::new();
    for one in of("by") {
        let key = one.operation.key.as_deref().unwrap_or_default().to_owned();
        by.entry(key).or_default().push(one);
    }
    let by = by.into_iter().map(|(key, living)| (key, sum(&living).into()));
    fields.insert("by".into(), Json::Object(by.collect()));
    fields
}

/// Returns the elements of the list, by their marks.
pub fn elements<'a>(
    done: &[Done<'a>],
    knew: &impl Fn(&Dot, &Dot) -> bool,
) -> BTreeMap<String, Done<'a>> {
    living(done, LIST, knew).into_iter().map(|one| (one.mark.clone(), one)).collect()
}

/// Returns the mark in the id of an element.
pub fn mark_of(element: &str) -> &str {
    element.rsplit('@').next().unwrap_or_default()
}

/// Returns the operations that add something to a field, without those that another operation took back.
fn living<'a>(done: &[Done<'a>], field: &str, knew: &impl Fn(&Dot, &Dot) -> bool) -> Vec<Done<'a>> {
    let of_field: Vec<_> = done.iter().filter(|one| one.operation.field == field).collect();
    let adds = |one: &&&Done<'a>| {
        let action = &one.operation.action;
        matches!(
            action,
            Action::Increment(_)
                | Action::Offer(_)
                | Action::Set(_)
                | Action::Add(_)
                | Action::Enable
                | Action::Insert { .. }
        )
    };
    let lives = |one: &&&Done<'a>| {
        !of_field.iter().any(|other| takes_back(other, one, field) && knew(other.dot, one.dot))
    };
    of_field.iter().filter(adds).filter(lives).map(|one| (*one).clone()).collect()
}

/// Returns true if an operation like `later` can take back what `earlier` added.
fn takes_back(later: &Done<'_>, earlier: &Done<'_>, field: &str) -> bool {
    match (&later.operation.action, &earlier.operation.action) {
        (Action::Clear | Action::Disable, _) => true,
        (Action::RemoveKey, _) => later.operation.key == earlier.operation.key,
        (Action::Remove(value), Action::Add(added)) => value == added,
        (Action::Delete(element), _) => mark_of(&element.to_string()) == earlier.mark,
        // A register with a single value keeps the last one, whether or not the earlier ones were seen.
        (Action::Set(_), Action::Set(_)) => field == "choices",
        _ => false,
    }
}

fn value(one: &Done<'_>) -> Option<Value> {
    match &one.operation.action {
        Action::Offer(value) | Action::Set(value) | Action::Add(value) => Some(value.clone()),
        _ => None,
    }
}

fn sum(living: &[Done<'_>]) -> i64 {
    let amount = |one: &Done<'_>| match &one.operation.action {
        Action::Increment(by) => by.as_i64().unwrap_or_default(),
        _ => 0,
    };
    living.iter().map(amount).sum()
}
