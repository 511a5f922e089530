//! Reads of single keys, and of the top of a map.

use super::changes::Regions;
use super::*;

fn selection(definition: &Definition, parts: &[&str], top: usize) -> Result<Selection, String> {
    let mut selection = Selection::default();
    for (field, path) in parts.iter().map(|part| Selection::split(definition, part)) {
        selection.add(definition, field, &path)?;
    }
    selection.with_top(definition, top)
}

#[test]
fn the_top_follows_every_change_of_the_map() {
    for (kind, does, argument) in [("pn-counter", "increment", "by"), ("min", "offer", "value")] {
        let mut regions = Regions::new(json!({ "points": format!("map of {kind}") }));
        let definition = regions.definition.clone();
        let top = selection(&definition, &[], 3).unwrap();
        let mut state = State::new(&definition);
        let mut rng = SmallRng::seed_from_u64(2);
        for _ in 0..300 {
            let key = format!("k{}", rng.random_range(0..8));
            let operation = match rng.random_range(0..40) {
                0 => json!({ "field": "points", "do": "clear" }),
                1..8 => json!({ "field": "points", "key": key, "do": "remove-key" }),
                _ => {
                    json!({ "field": "points", "key": key, "do": does, argument: rng.random_range(-3..9) })
                }
            };
            regions.append("eu", EVENT_TYPE, json!({ "do": [operation] }));
            let last = regions.log("eu").0.pop().unwrap().input();
            state.apply(&definition, &last, last.held, &mut Origins::default()).unwrap();
            let all = state.field(&definition, "points").unwrap();
            let mut all: Vec<_> = all.as_object().unwrap().iter().collect();
            let sign = if kind == "min" { 1 } else { -1 };
            all.sort_by_key(|(key, value)| (sign * value.as_i64().unwrap(), *key));
            let rows = all.iter().take(3).map(|(key, value)| json!({ "key": key, "value": value }));
            assert_eq!(state.select(&definition, &top)["points"], rows.collect::<Json>());
        }
    }
}

#[test]
fn a_selection_shows_its_keys_and_fields_and_refuses_others() {
    let mut regions = Regions::new(json!({ "points": "map of max", "title": "lww-register" }));
    let offer = |key: &str| json!({ "field": "points", "key": key, "do": "offer", "value": 5 });
    regions.send("eu", json!([offer("a[1]"), offer("b")]));
    let read = |parts: &[&str], top| {
        let selection = selection(&regions.definition, parts, top)?;
        Ok(crate::json::Json::Object(regions.state().select(&regions.definition, &selection))
            .rounded())
    };
    assert_eq!(read(&["points[a[1]]", "points[c]"], 0), Ok(json!({ "points": { "a[1]": 5 } })));
    assert_eq!(read(&["title"], 0), Ok(json!({ "title": null })));
    for (parts, top, wanted) in [
        (["titel"], 0, "is not a field of c"),
        (["title[a]"], 0, "names a key"),
        (["title"], 1, "needs a whole map"),
        (["points"], 1001, "is 1001, at most 1000"),
    ] {
        let problem: String = read(&parts, top).unwrap_err();
        assert!(problem.starts_with(wanted), "{problem}");
    }
}
