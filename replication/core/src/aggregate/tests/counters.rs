//! Bounded counters under retries and deletions. The aggregate and the applied rights must agree.

use super::changes::{Regions, defined};
use super::*;
use crate::retention::DELETED;
use crate::rights::{Counter, Rights, Written};

fn stock() -> Regions {
    Regions::new(json!({ "left": "bounded-counter", "sold": "pn-counter" }))
}

fn change(regions: &mut Regions, region: &str, does: &str, by: u64) {
    regions.append(
        region,
        RIGHTS_TYPE,
        json!({ "do": [{ "field": "left", "do": does, "by": by }] }),
    );
}

/// Returns the counter, after a comparison with what the sequencer of each region would allow.
fn left(regions: &Regions) -> Json {
    let shown = regions.value("left");
    let counter = Counter { stream: "c-1".into(), field: "left".into() };
    for region in ["asia", "eu", "us"] {
        let mut rights = Rights::default();
        let (held, others) = regions.log(region);
        for one in held.into_iter().chain(others) {
            let payload = one.payload.as_bytes();
            let event = Written { stream: "c-1", kind: one.kind, payload, is_marked: true };
            if event.ends_counters() {
                rights.end("c-1", one.dot.clone(), &one.held);
            } else {
                rights.take(event, (&one.dot, one.stamp, one.identity), &one.held);
            }
            let mut bytes = Vec::new();
            rights.encode(&mut bytes);
            let mut back = Rights::decode(&mut Reader::new(bytes.into())).unwrap();
            let marked = rights.encode_marked().unwrap();
            back.decode_marked(&mut Reader::new(marked.into())).unwrap();
            assert_eq!(back, rights);
        }
        for of in ["asia", "eu", "us"] {
            let usable = shown["rights"][of].as_u64().unwrap_or_default();
            assert_eq!(
                rights.of(&of.parse().unwrap(), &counter),
                usable.into(),
                "{of} in {region}"
            );
        }
    }
    shown
}

/// Returns a counter to which one request has added 20, in two regions.
fn earned_twice() -> Regions {
    let mut regions = stock();
    change(&mut regions, "eu", "earn", 20);
    regions.identity -= 1;
    change(&mut regions, "us", "earn", 20);
    regions
}

#[test]
fn an_increment_that_reached_two_regions_counts_once() {
    assert_eq!(left(&earned_twice()), json!({ "value": 20, "rights": { "us": 20 } }));
}

#[test]
fn rights_that_were_spent_twice_are_taken_from_what_is_left_or_shown_as_oversold() {
    let mut regions = earned_twice();
    change(&mut regions, "us", "spend", 15);
    assert_eq!(left(&regions), json!({ "value": 5, "rights": { "us": 5 } }));
    change(&mut regions, "eu", "spend", 12);
    assert_eq!(left(&regions), json!({ "value": 0, "rights": {}, "oversold": 7 }));
    regions.heal();
    change(&mut regions, "asia", "earn", 10);
    assert_eq!(left(&regions), json!({ "value": 3, "rights": { "us": 3 } }));
}

#[test]
fn a_sale_that_reached_two_regions_counts_once_in_both_fields() {
    let mut regions = stock();
    change(&mut regions, "eu", "earn", 5);
    change(&mut regions, "us", "earn", 5);
    regions.heal();
    let spend = json!({ "field": "left", "do": "spend", "by": 2 });
    let sale = json!({ "do": [spend, { "field": "sold", "do": "increment", "by": 2.5 }] });
    regions.append("us", RIGHTS_TYPE, sale.clone());
    regions.identity -= 1;
    regions.append("eu", RIGHTS_TYPE, sale);
    assert_eq!(left(&regions), json!({ "value": 8, "rights": { "eu": 5, "us": 3 } }));
    assert_eq!(regions.value("sold"), json!(2.5));
    regions.definition = defined(json!({ "left": "pn-counter" }), json!({}));
    assert_eq!(regions.value("left"), json!(8), "a counter keeps its value without the bound");
}

#[test]
fn a_deletion_ends_the_counter_with_all_changes_that_had_not_seen_it() {
    let mut regions = earned_twice();
    regions.heal();
    regions.append("eu", DELETED, json!({}));
    change(&mut regions, "us", "spend", 3);
    assert_eq!(left(&regions), json!({ "value": 0, "rights": {} }));
    change(&mut regions, "eu", "earn", 4);
    assert_eq!(left(&regions), json!({ "value": 4, "rights": { "eu": 4 } }));
}

#[test]
fn what_regions_add_after_concurrent_deletions_stays() {
    let mut regions = earned_twice();
    regions.heal();
    for (region, amount) in [("eu", 12), ("us", 5)] {
        regions.append(region, DELETED, json!({}));
        change(&mut regions, region, "earn", amount);
    }
    assert_eq!(left(&regions), json!({ "value": 17, "rights": { "eu": 12, "us": 5 } }));
    regions.append("us", DELETED, json!({}));
    assert_eq!(left(&regions), json!({ "value": 0, "rights": {} }));
}
