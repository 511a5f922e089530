//! Lists whose places are slots: runs, moves, updates and retries.

use super::changes::Regions;
use super::*;

fn values(list: &Json) -> Vec<Json> {
    list.as_array().unwrap().iter().map(|element| element["value"].clone()).collect()
}

fn text(regions: &Regions) -> String {
    values(&regions.value("l")).iter().map(|value| value.as_str().unwrap()).collect()
}

fn edit(regions: &mut Regions, region: &str, mut operation: Json) {
    operation["field"] = "l".into();
    regions.send(region, json!([operation]));
}

/// Types a word at an index, one character a request.
fn write(regions: &mut Regions, region: &str, at: usize, word: &str, is_forwards: bool) {
    let mut characters: Vec<_> = word.chars().enumerate().collect();
    if !is_forwards {
        characters.reverse();
    }
    for (nth, character) in characters {
        let at = if is_forwards { at + nth } else { at };
        edit(regions, region, json!({ "do": "insert", "value": character, "at": at }));
    }
}

fn list_of(word: &str) -> Regions {
    let mut regions = Regions::new(json!({ "l": "list" }));
    write(&mut regions, "eu", 0, word, true);
    regions.heal();
    regions
}

/// Returns a list as releases before format 4 have written it.
fn old_list_of(word: &str) -> Regions {
    let mut regions = list_of("");
    for character in word.chars() {
        let mut json = json!({ "field": "l", "do": "insert", "value": character }).into();
        regions.state().place_for_earlier_releases(&regions.definition, &mut json).unwrap();
        regions.append("eu", EVENT_TYPE, json!({ "do": [json.rounded()] }));
    }
    regions.heal();
    regions
}

#[test]
fn concurrent_runs_stay_together_forwards_and_backwards() {
    for start in [list_of, old_list_of] {
        for (at, (eu, us)) in (0..=4).flat_map(|at| {
            [(true, true), (true, false), (false, true), (false, false)].map(|ways| (at, ways))
        }) {
            let mut regions = start("Hi !");
            write(&mut regions, "eu", at, "Alice", eu);
            write(&mut regions, "us", at, "Charlie", us);
            let (before, after) = "Hi !".split_at(at);
            assert_eq!(text(&regions), format!("{before}AliceCharlie{after}"), "{at} {eu} {us}");
        }
    }
}

#[test]
fn old_elements_keep_their_ids_and_take_every_edit() {
    let mut regions = old_list_of("abc");
    let old = regions.value("l");
    assert_eq!([&old[0]["id"], &old[2]["id"]], ["0@1.0", "2@3.0"]);
    edit(&mut regions, "eu", json!({ "do": "move", "element": "0@1.0", "after": "2@3.0" }));
    edit(&mut regions, "eu", json!({ "do": "update", "element": "2@3.0", "value": "C" }));
    edit(&mut regions, "eu", json!({ "do": "insert", "before": "0@1.0", "value": "x" }));
    edit(&mut regions, "us", json!({ "do": "delete", "element": "1@2.0" }));
    assert_eq!((text(&regions), &regions.value("l")[2]), ("Cxa".into(), &old[0]));
}

#[test]
fn an_element_that_two_regions_move_is_there_once_with_both_updates() {
    let mut regions = list_of("abc");
    edit(
        &mut regions,
        "eu",
        json!({ "do": "update", "at": 1, "value": { "text": "b", "done": false } }),
    );
    regions.heal();
    edit(&mut regions, "eu", json!({ "do": "move", "at": 1, "to": 2 }));
    edit(&mut regions, "eu", json!({ "do": "update", "at": 2, "member": "done", "value": true }));
    edit(&mut regions, "us", json!({ "do": "update", "at": 1, "member": "text", "value": "B" }));
    edit(&mut regions, "us", json!({ "do": "move", "at": 1, "to": 0 }));
    assert_eq!(
        values(&regions.value("l")),
        [json!({ "text": "B", "done": true }), json!("a"), json!("c")]
    );
    edit(&mut regions, "asia", json!({ "do": "delete", "at": 1 }));
    assert_eq!(text(&regions), "ac", "a deletion wins");
}

#[test]
fn a_retry_that_met_another_list_counts_once() {
    for (operation, wanted) in [
        (json!({ "do": "insert", "at": 1, "value": "n" }), "xanbc"),
        (json!({ "do": "delete", "at": 0 }), "xbc"),
        (json!({ "do": "move", "at": 0, "to": 2 }), "xbca"),
        (json!({ "do": "update", "at": 0, "value": "A" }), "xAbc"),
    ] {
        let mut regions = list_of("abc");
        write(&mut regions, "us", 0, "x", true);
        edit(&mut regions, "eu", operation.clone());
        regions.identity -= 1;
        edit(&mut regions, "us", operation.clone());
        assert_eq!(text(&regions), wanted, "{operation}");
    }
}

#[test]
fn an_event_that_arrives_before_the_element_it_names_finds_its_place() {
    let mut regions = list_of("ac");
    write(&mut regions, "eu", 1, "b", true);
    let id = regions.value("l")[1]["id"].clone();
    let insert = json!({ "field": "l", "do": "insert", "value": "x", "after": id });
    let update = json!({ "field": "l", "do": "update", "value": "B", "element": id });
    regions.append("us", EVENT_TYPE, json!({ "do": [insert, update] }));
    assert_eq!(text(&regions), "aBxc");
}

#[test]
fn edits_in_one_region_do_what_they_do_to_a_vector() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut regions = list_of("");
    let mut model: Vec<Json> = Vec::new();
    for nth in 0..150 {
        let [at, to] = [(); 2].map(|()| rng.random_range(0..model.len().max(1)));
        let operation = match rng.random_range(0..6) {
            0 if !model.is_empty() => {
                model.remove(at);
                json!({ "do": "delete", "at": at })
            }
            1 | 2 if !model.is_empty() => {
                let moved = model.remove(at);
                model.insert(to, moved);
                json!({ "do": "move", "at": at, "to": to })
            }
            _ => {
                let at = rng.random_range(0..=model.len());
                model.insert(at, nth.into());
                json!({ "do": "insert", "at": at, "value": nth })
            }
        };
        edit(&mut regions, "eu", operation);
    }
    assert_eq!(values(&regions.value("l")), model);
}

/// Sends an edit at random, sometimes under the identity of a request that the region does not know.
fn edit_at_random(world: &mut World, at: usize) {
    let place = &world.places[at];
    let len = place.state.field(&world.definition, "todo").unwrap().as_array().unwrap().len();
    let rng = &mut world.rng;
    let [from, to] = [(); 2].map(|()| rng.random_range(0..len.max(1)));
    let value = rng.random_range(0..100);
    let mut json = match rng.random_range(0..if len == 0 { 1 } else { 20 }) {
        0..9 => json!({ "do": "insert", "at": rng.random_range(0..=len), "value": { "a": value } }),
        9..12 => json!({ "do": "delete", "at": from }),
        12..15 => json!({ "do": "move", "at": from, "to": to }),
        15..17 => json!({ "do": "update", "at": from, "member": "b", "value": value }),
        17..19 => json!({ "do": "update", "at": from, "value": { "c": value } }),
        _ => json!({ "do": "clear" }),
    };
    json["field"] = "todo".into();
    let mut json = json.into();
    if rng.random_bool(0.1) && json_does(&json, "insert") {
        place.state.place_for_earlier_releases(&world.definition, &mut json).unwrap();
    } else {
        place.state.place(&world.definition, &mut json).unwrap();
    }
    let operations = vec![Operation::from_json(&json).unwrap()];
    world.identities += u128::from(rng.random_bool(0.7));
    let identity = world.identities + u128::from(rng.random_bool(0.1));
    // The event may be appended in another region than the one that has placed it.
    let at = if rng.random_bool(0.1) { rng.random_range(0..world.places.len()) } else { at };
    world.append(at, identity, Operations { operations, observed: None });
}

fn json_does(json: &crate::json::Json, what: &str) -> bool {
    json.get("do").and_then(crate::json::Json::as_str) == Some(what)
}

#[test]
fn any_edits_and_retries_converge_and_survive_snapshots() {
    for seed in 0..200 {
        let mut world = World::new(seed, 2 + seed as usize % 3);
        for _ in 0..120 {
            let at = world.rng.random_range(0..world.places.len());
            match world.rng.random_range(0..10) {
                0..4 => edit_at_random(&mut world, at),
                4 => world.retry(at),
                _ => drop(world.deliver(at)),
            }
        }
        world.run(0);
        let canonical = |place: &Place| place.state.canonical(&world.definition);
        for place in &world.places {
            let [own, first] =
                [place, &world.places[0]].map(|of| of.state.field(&world.definition, "todo"));
            assert_eq!(own, first, "seed {seed}");
            assert!(canonical(place) == canonical(&world.places[0]), "seed {seed}");
        }
    }
}

#[test]
fn an_element_beside_one_that_has_lost_keeps_its_place() {
    let mut regions = list_of("ab");
    write(&mut regions, "eu", 1, "xy", true);
    let [kept @ .., lost, last] = &regions.log("eu").0[..] else { unreachable!() };
    let mut state = regions.fold(kept.iter().copied());
    state.apply_lost(&regions.definition, &lost.input());
    state
        .apply(&regions.definition, &last.input(), &Context::new(), &mut Origins::default())
        .unwrap();
    assert_eq!(values(&state.field(&regions.definition, "l").unwrap()), ["a", "y", "b"]);
}
