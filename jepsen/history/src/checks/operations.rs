//! Law 5, for aggregates that operations change: the aggregates that a node serves are the result of the
//! operations that its region shows. The result depends on what each region held when it made an operation.
//!
//! Source: docs/model/aggregates.md. [`meaning`] says which values are right. Where it allows several orders of a
//! list, all nodes must show the same one.
//!
//! It cannot see: boards with an event of a lost region, because the log that tells what that region held is
//! gone. Runs that delete are checked in `baskets.rs`.

use std::collections::BTreeMap;

use anabranch_core::event::category;
use serde_json::Value as Json;

use super::{Broken, Verdict};
use crate::case::Case;
use crate::defined::{BOARD, LIST};
use crate::evidence::{Seen, ServedAggregate};
use crate::meaning::{self, Definition, Event, Policy};
use crate::said::Said;

/// Situation to reach: an operation that took back what another operation had added.
pub const TAKEN_BACK: &str = "operations that take something back";

/// Compares the aggregates of every node with the operations that its region shows.
pub fn check(case: &Case<'_>) -> Verdict {
    let mut verdict = Verdict::new(
        "operations",
        "every node serves aggregates that match the operations of its region",
    );
    verdict.reach(TAKEN_BACK, taken_back(case));
    let mut lists: BTreeMap<&str, (&str, Json)> = BTreeMap::new();
    // The nodes of a region mostly serve the same, and the model is slow.
    let mut judged = BTreeMap::new();
    for served in &case.evidence.served {
        let Some(read) = case.evidence.regions.get(&served.region) else { continue };
        let node = &served.node;
        let Some(merged) = case.declared(read, &served.category) else { continue };
        let Some(declared) = merged.last().filter(|last| last.is_operated()) else { continue };
        let Some(aggregates) = &served.aggregates else {
            verdict.check(false, || {
                format!("{node} does not know {declared:?}, but its region holds it")
            });
            continue;
        };
        let declarations: Vec<Json> = merged.iter().map(|one| one.definition()).collect();
        let definition = Definition::merge(&declarations);
        let mut streams: BTreeMap<&str, Vec<&Seen>> = BTreeMap::new();
        for seen in read.regional.iter().filter(|seen| category(&seen.stream) == declared.category)
        {
            streams.entry(&seen.stream).or_default().push(seen);
        }
        for (stream, events) in streams {
            // Nothing takes back an operation on seats, so their value needs no causes.
            let lacks_causes = events.iter().any(|seen| case.causes(&seen.dot).is_none());
            if lacks_causes && declared.category == BOARD {
                continue;
            }
            let found = aggregates.iter().find(|one| one.stream == stream);
            let key = (&served.region, stream, found.map(|one| (one.version, &one.value)));
            let wrong = judged.entry(key).or_insert_with(|| {
                let events: Vec<Event> = events.iter().map(|seen| event(case, seen)).collect();
                judge(&definition, Policy::KeepAll, &events, found).err()
            });
            verdict.check(wrong.is_none(), || {
                let why = wrong.as_deref().unwrap_or_default();
                let broken = Broken::new(format!("{node} serves {stream} wrongly: {why}"));
                events.iter().take(3).fold(broken, |broken, seen| broken.dot(&seen.dot))
            });
            let Some(list) = found.and_then(|one| value(one).get(LIST).cloned()) else { continue };
            let (other, first) = lists.entry(stream).or_insert((node, list.clone()));
            verdict.check(*first == list, || {
                format!("lists in {stream} differ: {other} has {first}, {node} has {list}")
            });
        }
    }
    verdict
}

/// Compares an aggregate that a node serves with the model.
pub(super) fn judge(
    definition: &Definition,
    policy: Policy,
    events: &[Event],
    found: Option<&ServedAggregate>,
) -> Result<(), String> {
    meaning::check_listing(definition, events, found.is_some())?;
    let Some(found) = found else { return Ok(()) };
    if u64::from(found.version) != definition.version {
        return Err(format!("it has version {} instead of {}", found.version, definition.version));
    }
    meaning::check(definition, policy, events, &value(found))
}

fn value(aggregate: &ServedAggregate) -> Json {
    serde_json::from_str(&aggregate.value).unwrap_or_default()
}

fn event(case: &Case<'_>, seen: &Seen) -> Event {
    let nothing = || vec![0; case.origins.len()].into();
    Event {
        origin: case.origin(&seen.dot.origin).expect("every origin is listed"),
        region: seen.dot.origin.region.to_string(),
        seq: seen.dot.seq.0,
        stamp: seen.stamp.0,
        held: case.causes(&seen.dot).cloned().unwrap_or_else(nothing),
        observed: None,
        request: u128::from_be_bytes(seen.id.0),
        kind: seen.says.as_ref().map_or(&seen.kind, |said| &said.kind).clone(),
        is_marked: seen.is_marked,
        payload: seen.says.as_ref().map(Said::json).unwrap_or_default(),
    }
}

/// Counts the acknowledged operations that take something back.
fn taken_back(case: &Case<'_>) -> u64 {
    let said =
        case.acknowledged().flat_map(|(_, op, _)| &op.events).filter_map(|it| it.says.as_ref());
    let takes =
        |one: &Json| ["clear", "remove-key", "delete", "disable"].iter().any(|it| one["do"] == *it);
    let operations = said.flat_map(|said| said.json()["do"].as_array().cloned()).flatten();
    operations.filter(takes).count() as u64
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::checks::testing::{judge, sound};
    use crate::content::Name;
    use crate::evidence::{Evidence, Served};
    use crate::shape::Class;

    fn operation(field: &str, verb: &str, argument: impl Into<Json>) -> Json {
        let name = if verb == "increment" { "by" } else { "value" };
        json!({ "field": field, "do": verb, name: argument.into() })
    }

    /// Returns evidence with a board that eu defines. Then us and eu write to it, and each holds everything
    /// before. The operations in `last` are made last.
    fn boarded(last: Vec<Json>, shown: Json) -> Evidence {
        let mut evidence = sound();
        let definition = Name { run: 1, writer: Class::Definer.writer(0, 0), op: 1, nth: 0 }.id();
        let says = [
            vec![operation("tally", "increment", 5), operation("tags", "add", "x")],
            vec![operation("choices", "set", "a"), operation(LIST, "insert", "l")],
            vec![operation("open", "enable", ()), operation("low", "offer", "z")],
            last,
        ];
        for region in evidence.regions.values_mut() {
            for events in [&mut region.regional, &mut region.global] {
                events[0].stream = "$definition-board".into();
                events[0].id = definition;
                events[1].stream = "other-1".into();
                for (seen, says) in events[2..].iter_mut().zip(&says) {
                    let says = (!says.is_empty()).then(|| Said::operations(says.clone()));
                    (seen.stream, seen.says) = ("board-1".into(), says);
                }
            }
        }
        let inserted = &evidence.regions["eu"].regional[3];
        let id = format!("1/2@{:x}.1", u128::from_be_bytes(inserted.id.0));
        let mut value = json!({
            "tally": 5, "low": "z", "high": null, "title": null, "choices": ["a"], "seen": [],
            "tags": ["x"], "open": true, LIST: [{ "id": id, "value": "l" }], "by": {},
            "cart": {}, "notes": {}, "of_0": 0,
        });
        for (field, shown) in shown.as_object().unwrap() {
            value[field] = shown.clone();
        }
        let aggregate = |value: &Json| {
            let stream = "board-1".to_owned();
            let value = value.to_string();
            ServedAggregate { stream, version: 1, value }
        };
        let of = |region: &str| Served {
            node: format!("{region}-1"),
            region: region.into(),
            category: BOARD.into(),
            aggregates: Some(vec![aggregate(&value)]),
        };
        evidence.served = vec![of("eu"), of("us")];
        evidence
    }

    fn broken(last: Vec<Json>, shown: Json) -> u64 {
        judge(check, &boarded(last, shown)).broken
    }

    #[test]
    fn every_field_has_the_value_that_its_operations_give() {
        let none = Vec::new;
        assert!(judge(check, &boarded(none(), json!({}))).holds());
        for (field, wrong) in [
            ("tally", json!(6)),
            ("low", json!(null)),
            ("choices", json!([])),
            ("tags", json!([])),
            ("open", json!(false)),
            (LIST, json!([])),
            ("by", json!({"a": 1})),
        ] {
            assert_eq!(broken(none(), json!({ field: wrong })), 2, "{field}, on two nodes");
        }
    }

    #[test]
    fn an_operation_takes_back_only_what_its_region_held() {
        let removed = vec![operation("tags", "remove", "x")];
        assert_eq!(broken(removed.clone(), json!({ "tags": [] })), 0);
        assert_eq!(
            broken(removed.clone(), json!({})),
            2,
            "the region held the element, so it is gone"
        );
        let cleared = ["tally", LIST, "open"].map(|field| operation(field, "clear", ())).to_vec();
        let shown = json!({ "tally": 0, LIST: [], "open": false });
        assert_eq!(broken(cleared, shown), 0);
        let replaced = vec![operation("choices", "set", "b")];
        assert_eq!(broken(replaced.clone(), json!({ "choices": ["b"] })), 0);
        // eu made its last event before it held those of us.
        let mut apart = boarded(removed, json!({}));
        apart.regions.get_mut("eu").unwrap().regional[2..].rotate_left(2);
        assert_eq!(judge(check, &apart).broken, 0, "{:?}", judge(check, &apart).words);
        let mut apart = boarded(replaced, json!({ "choices": ["a", "b"] }));
        apart.regions.get_mut("eu").unwrap().regional[2..].rotate_left(2);
        assert_eq!(judge(check, &apart).broken, 0, "{:?}", judge(check, &apart).words);
    }

    #[test]
    fn each_key_of_a_map_is_changed_and_removed_on_its_own() {
        let by = |key: &str, verb: &str, by: i64| json!({ "field": "by", "key": key, "do": verb, "by": by });
        let two = vec![by("ada", "increment", 2), by("bob", "increment", -1)];
        assert_eq!(broken(two, json!({ "by": { "ada": 2, "bob": -1 } })), 0);
        let gone = vec![by("ada", "remove-key", 0), by("bob", "increment", 3)];
        assert_eq!(broken(gone, json!({ "by": { "bob": 3 } })), 0);
    }

    #[test]
    fn lists_that_differ_between_nodes_are_found() {
        let mut evidence = boarded(Vec::new(), json!({}));
        let served = evidence.served[1].aggregates.as_mut().unwrap();
        served[0].value = served[0].value.replace("1/2@", "1/3@");
        assert_eq!(judge(check, &evidence).broken, 1);
    }
}
