//! Requests on lists do what their clients meant.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value as Json, json};

use crate::draw;
use crate::world::{Request, World};

fn world(regions: usize) -> World {
    World::new(regions, json!({ "category": "c", "version": 1, "fields": { "f": "list" } }))
}

fn values(world: &World, at: usize) -> Vec<Json> {
    let shown = world.regions[at].shown();
    shown["f"].as_array().unwrap().iter().map(|element| element["value"].clone()).collect()
}

/// Sends an operation, and checks that the region's list changes like a vector.
fn edit(world: &mut World, rng: &mut SmallRng, at: usize, mut json: Json) {
    let mut right = values(world, at);
    let index = |name: &str| json[name].as_u64().map(|index| index as usize);
    let value = json["value"].clone();
    match (json["do"].as_str().unwrap(), index("at")) {
        ("insert", at) => right.insert(at.unwrap_or(right.len()), value),
        ("delete", Some(at)) => drop(right.remove(at)),
        ("move", Some(at)) => {
            let moved = right.remove(at);
            right.insert(index("to").unwrap(), moved);
        }
        (_, at) => match json["member"].as_str() {
            Some(member) => right[at.unwrap()][member] = value,
            None => right[at.unwrap()] = value,
        },
    }
    json["field"] = "f".into();
    let request = Request { id: rng.random(), operations: vec![json], observed: None };
    assert!(world.operate(at, rng.random_range(0..4), &request), "{request:?} is refused");
    assert_eq!(values(world, at), right, "{request:?} after\n{}", world.regions[at].story());
}

/// Makes random edits in all regions, and gives every region all events at the end.
fn shuffle(world: &mut World, rng: &mut SmallRng, edits: usize) {
    let regions = world.regions.len();
    for _ in 0..edits {
        let at = rng.random_range(0..regions);
        if rng.random_bool(0.3) {
            world.deliver(rng.random_range(0..regions), at, rng.random_range(1..20));
            world.regions[at].restart();
        }
        let json = draw::of_list(rng, values(world, at).len());
        edit(world, rng, at, json);
    }
    world.heal();
}

#[test]
fn runs_that_regions_type_at_one_place_stay_together_forwards_and_backwards() {
    for seed in 0..120 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let regions = rng.random_range(2..=4);
        let mut world = world(regions);
        shuffle(&mut world, rng, seed as usize % 40);
        let start = rng.random_range(0..=values(&world, 0).len());
        let mut runs = Vec::new();
        for at in 0..regions {
            let length = rng.random_range(2..8);
            let direction = rng.random_range(0..3);
            for nth in 0..length {
                // The third kind of typist jumps around in the own text.
                let offset = [nth, 0, rng.random_range(0..=nth)][direction];
                let value = json!({ "region": at, "nth": nth });
                edit(
                    &mut world,
                    rng,
                    at,
                    json!({ "do": "insert", "at": start + offset, "value": value }),
                );
            }
            runs.push(values(&world, at)[start..start + length].to_vec());
        }
        world.heal();
        let merged = values(&world, 0);
        for run in runs {
            let is_whole = merged.windows(run.len()).any(|part| part == run);
            assert!(is_whole, "seed {seed}: {} splits {}", json!(merged), json!(run));
        }
    }
}
