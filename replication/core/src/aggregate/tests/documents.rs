//! Documents, counters that are set, and the functions of statements.

use super::changes::{Regions, defined};
use super::*;

fn patch(patch: Json) -> Json {
    json!([{ "field": "doc", "do": "merge", "value": patch }])
}

#[test]
fn changes_of_different_keys_merge_at_any_depth() {
    let mut regions = Regions::new(json!({ "doc": "document" }));
    regions.send("eu", patch(json!({ "ui": { "theme": "light", "tabs": [1] }, "old": 1 })));
    regions.heal();
    regions.send("eu", patch(json!({ "ui": { "theme": "dark", "font": { "size": 12 } } })));
    regions.send(
        "us",
        patch(json!({ "ui": { "tabs": [null], "font": { "name": "x" } }, "old": null })),
    );
    let ui = json!({ "theme": "dark", "tabs": [null], "font": { "size": 12, "name": "x" } });
    assert_eq!(regions.value("doc"), json!({ "ui": ui }));
}

#[test]
fn of_a_removal_and_a_change_below_it_the_later_one_counts() {
    let (removal, change) = (json!({ "ui": null }), json!({ "ui": { "b": 2 } }));
    for (first, second, wanted) in
        [(&removal, &change, change.clone()), (&change, &removal, json!({}))]
    {
        let mut regions = Regions::new(json!({ "doc": "document" }));
        regions.send("eu", patch(json!({ "ui": { "a": 1 } })));
        regions.heal();
        regions.send("eu", patch(first.clone()));
        regions.send("us", patch(second.clone()));
        assert_eq!(regions.value("doc"), wanted);
    }
}

#[test]
fn the_retry_of_a_patch_overwrites_nothing() {
    let mut regions = Regions::new(json!({ "doc": "document" }));
    for (region, identity) in [("eu", 1_u8), ("eu", 2), ("us", 1)] {
        regions.identity = identity.into();
        regions.send(region, patch(json!({ "a": identity })));
    }
    assert_eq!(regions.value("doc"), json!({ "a": 2 }));
}

#[test]
fn a_selection_has_the_paths_that_exist() {
    let mut regions = Regions::new(json!({ "doc": "document" }));
    regions.send("eu", patch(json!({ "ui": { "a.b": 1, "c": { "d": 2 }, "e": 3 }, "f": 4 })));
    let select = |parts: &[&str]| {
        let mut selection = Selection::default();
        for (field, path) in parts.iter().map(|part| Selection::split(&regions.definition, part)) {
            selection.add(&regions.definition, field, &path).unwrap();
        }
        regions.state().select(&regions.definition, &selection)["doc"].rounded()
    };
    assert_eq!(
        select(&["doc.ui[a.b]", "doc.ui.c.d", "doc.ui.c"]),
        json!({ "ui": { "a.b": 1, "c": { "d": 2 } } })
    );
    assert_eq!(select(&["doc.f.g", "doc.ui.none"]), json!({}));
}

fn random_patch(rng: &mut SmallRng, depth: u32) -> Json {
    let names = ["a", "b", "c"].into_iter().filter(|_| rng.random_bool(0.5)).collect::<Vec<_>>();
    let mut change = || match rng.random_range(0..5) {
        0 => Json::Null,
        1 => json!([rng.random_range(0..99)]),
        2..5 if depth > 0 => random_patch(rng, depth - 1),
        _ => json!(rng.random_range(0..99)),
    };
    names.into_iter().map(|name| (name, change())).collect()
}

#[test]
fn reads_between_patches_in_any_order_show_the_patches_in_their_own() {
    for seed in 0..200 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut regions = Regions::new(json!({ "doc": "document" }));
        regions.send("eu", patch(random_patch(&mut rng, 2)));
        regions.heal();
        for _ in 0..12 {
            // Some are retries.
            regions.identity = rng.random_range(2..30);
            let clear = json!([{ "field": "doc", "do": "clear" }]);
            let sent = if rng.random_bool(0.1) { clear } else { patch(random_patch(&mut rng, 2)) };
            regions.send(["eu", "us"].choose(&mut rng).unwrap(), sent);
        }
        let definition = &regions.definition;
        let mut part = Selection::default();
        part.add(definition, "doc", &["a".into(), "b".into()]).unwrap();
        let (own, others) = regions.log("eu");
        let (mut state, stable) = (State::new(definition), cut(&[("eu", 1)]));
        for one in own.into_iter().chain(others) {
            state.apply(definition, &one.input(), &stable, &mut Origins::default()).unwrap();
            state.settle(definition, &stable);
            let whole = state.value(definition);
            assert_eq!(state.select(definition, &Selection::default()), whole, "{seed}");
            let found = whole["doc"].rounded().pointer("/a/b").cloned();
            let wanted = found.map_or(json!({}), |found| json!({ "a": { "b": found } }));
            assert_eq!(state.select(definition, &part)["doc"].rounded(), wanted, "{seed}");
        }
    }
}

#[test]
fn two_equal_stocktakes_do_not_add_up() {
    let mut regions = Regions::new(json!({ "n": "pn-counter" }));
    regions.definition = defined(
        json!({ "n": "pn-counter" }),
        json!({ "Counted": ["n = $.n"], "Sold": ["n -= 1"] }),
    );
    assert_eq!(regions.definition.to_json()["format"], 5);
    regions.append("eu", "Sold", Json::Null);
    regions.heal();
    regions.append("eu", "Counted", json!({ "n": 5 }));
    regions.append("us", "Counted", json!({ "n": 5 }));
    assert_eq!(regions.value("n"), 5);
    regions.append("eu", "Sold", Json::Null);
    regions.append("asia", "Sold", Json::Null);
    regions.append("us", "Counted", json!({ "n": "many" }));
    assert_eq!((regions.value("n"), regions.state().bad()), (json!(3), 1));
}

#[test]
fn functions_read_dates_and_numbers() {
    let of = |function: &str, argument: Json| {
        let mut regions = Regions::new(json!({ "r": "flag" }));
        regions.definition =
            defined(json!({ "r": "lww-register" }), json!({ "E": [format!("r = {function}($)")] }));
        assert_eq!(regions.definition.to_json()["format"], 5);
        regions.append("eu", "E", argument);
        regions.value("r")
    };
    assert_eq!(of("day", json!(1_709_251_199_999_u64)), "2024-02-29");
    assert_eq!(of("month", json!(-1)), "1969-12");
    assert_eq!(of("month", json!("2027-01-31T23:30:00-05:00")), "2027-01");
    assert_eq!(of("day", json!("2027-01-31")), "2027-01-31");
    assert_eq!([of("number", json!("19.990")), of("number", json!(2))], [json!(19.99), json!(2)]);
    for wrong in
        [json!("2027-02-30"), json!("31.01.2027"), json!(1_709_251_199_999_000_u64), json!(1.5)]
    {
        assert_eq!(of("day", wrong), Json::Null);
    }
    for wrong in [json!("19,99"), json!(""), json!(true)] {
        assert_eq!(of("number", wrong), Json::Null);
    }
    let named_so = defined(json!({ "day": "ordered from 0" }), json!({ "E": ["day = day + (1)"] }));
    assert_eq!(named_so.to_json().get("format"), None);
}
