//! The model accepts the right value of small histories, and refuses the wrong ones.

use serde_json::json;

use super::*;

/// Returns event `seq` of eu (0) or us (1). Its region held the other's events up to `held`.
fn event(origin: usize, seq: u64, held: u64, operations: Json) -> Event {
    let is_rights = ["earn", "spend"].contains(&operations[0]["do"].as_str().unwrap_or_default());
    Event {
        origin,
        region: ["eu", "us"][origin].to_owned(),
        seq,
        stamp: seq + held,
        held: [held; 2].into(),
        observed: None,
        request: 0x10 * (origin as u128 + 1) + u128::from(seq),
        kind: if is_rights { RIGHTS } else { OPERATIONS }.to_owned(),
        is_marked: is_rights,
        payload: json!({ "do": operations }),
    }
}

fn by(verb: &str, by: i64) -> Json {
    json!([{ "field": "f", "do": verb, "by": by }])
}

fn marker(origin: usize, seq: u64, held: u64) -> Event {
    Event { kind: MARKERS[0].into(), is_marked: true, ..event(origin, seq, held, Json::Null) }
}

/// Asserts that the field `f` of this type may only have the value `right`.
#[track_caller]
fn expect(kind: &str, events: &[Event], right: Json, wrong: Json) {
    let definition = Definition::merge([&json!({ "fields": { "f": kind } })]);
    let judge = |value| check(&definition, Policy::KeepAll, events, &json!({ "f": value }));
    assert_eq!(judge(right), Ok(()));
    assert!(judge(wrong).is_err());
}

#[test]
fn an_operation_on_a_retired_field_leaves_the_rest_of_its_event() {
    let both = json!([by("increment", 40)[0], { "field": "note", "do": "set", "value": "x" }]);
    let events = [event(0, 1, 0, both), event(0, 2, 0, by("increment", -3))];
    expect("pn-counter", &events, json!(37), json!(-3));
}

#[test]
fn a_retried_earn_counts_once_and_is_a_debt_if_it_was_spent_twice() {
    let earn = |origin| Event { request: 1, ..event(origin, 1, 0, by("earn", 20)) };
    let doubled = json!({ "rights": { "eu": 20, "us": 20 }, "value": 40 });
    let once = json!({ "rights": { "us": 20 }, "value": 20 });
    expect("bounded-counter", &[earn(0), earn(1)], once, doubled);
    let events =
        [earn(0), earn(1), event(0, 2, 0, by("spend", 20)), event(1, 2, 0, by("spend", 5))];
    let oversold = json!({ "rights": {}, "value": 0, "oversold": 5 });
    expect("bounded-counter", &events, oversold, json!({ "rights": {}, "value": 0 }));
}

#[test]
fn a_deletion_ends_a_bounded_counter_but_spares_concurrent_increments() {
    let events = |verb| {
        [
            event(0, 1, 0, by(verb, 1)),
            marker(0, 2, 0),
            event(1, 1, 0, by(verb, 2)),
            event(1, 2, 2, by(verb, 4)),
        ]
    };
    let of_us = |rights: i64| json!({ "rights": { "us": rights }, "value": rights });
    expect("bounded-counter", &events("earn"), of_us(4), of_us(6));
    expect("pn-counter", &events("increment"), json!(6), json!(7));
}

#[test]
fn the_type_of_a_map_decides_between_a_write_and_a_concurrent_removal() {
    let tea = |verb: &str, by: i64| json!([{ "field": "f", "key": "tea", "do": verb, "by": by }]);
    let events = [
        event(0, 1, 0, tea("increment", 3)),
        event(0, 2, 0, tea("remove-key", 0)),
        event(1, 1, 1, tea("increment", -1)),
    ];
    expect("map of pn-counter", &events, json!({ "tea": -1 }), json!({}));
    expect("map of pn-counter, remove-wins", &events, json!({}), json!({ "tea": -1 }));
}

#[test]
fn ignored_losers_have_no_effect() {
    let json = json!({ "losers": "ignore", "fields": { "f": "pn-counter" } });
    let events = [event(0, 1, 0, by("increment", 1)), event(1, 1, 0, by("increment", 2))];
    let policies = [Policy::FirstWriterWins, Policy::LastWriterWins, Policy::KeepAll];
    for (policy, right) in policies.into_iter().zip(1..) {
        let shown = json!({ "f": right });
        assert_eq!(check(&Definition::merge([&json]), policy, &events, &shown), Ok(()));
    }
}

/// Returns a list of the elements with these requests. Each has its request as its value.
fn list(requests: &[u8]) -> Json {
    requests.iter().map(|one| json!({ "id": format!("@{one:x}.0"), "value": one })).collect()
}

/// Returns two insertions of each region. The second is on this side of the first.
fn runs(side: &str) -> Vec<Event> {
    let insert = |(origin, seq): (usize, u64)| {
        let first = 0x10 * (origin as u64 + 1) + 1;
        let mut json = json!({ "field": "f", "do": "insert", "value": first + seq - 1 });
        if seq > 1 {
            json[side] = format!("@{first:x}.0").into();
        }
        event(origin, seq, 0, json!([json]))
    };
    [(0, 1), (0, 2), (1, 1), (1, 2)].map(insert).into()
}

#[test]
fn runs_that_interleave_or_are_out_of_order_are_found() {
    let forwards = || list(&[0x11, 0x12, 0x21, 0x22]);
    expect("list", &runs("after"), forwards(), list(&[0x11, 0x21, 0x12, 0x22]));
    expect("list", &runs("after"), forwards(), list(&[0x12, 0x11, 0x21, 0x22]));
    let backwards = list(&[0x22, 0x21, 0x12, 0x11]);
    expect("list", &runs("before"), backwards, list(&[0x22, 0x12, 0x21, 0x11]));
}

#[test]
fn an_element_that_two_regions_move_is_there_once_at_the_later_place() {
    let to = |side: &str, id: &str| json!([{ "field": "f", "do": "move", "element": "@21.0", side: id }]);
    let mut events = runs("after");
    events.extend([event(0, 3, 2, to("before", "@11.0")), event(1, 3, 2, to("after", "@22.0"))]);
    let right = || list(&[0x11, 0x12, 0x22, 0x21]);
    expect("list", &events, right(), list(&[0x21, 0x11, 0x12, 0x22, 0x21]));
    expect("list", &events, right(), list(&[0x21, 0x11, 0x12, 0x22]));
}
