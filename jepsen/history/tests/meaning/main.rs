//! The product's aggregates have the values that the model of meaning gives, in random histories of two to four
//! regions.

mod draw;
mod lists;
mod reference;
mod world;

use anabranch_history::meaning::Event;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value as Json, json};
use world::{DECLARED, DELETED, NAMES, Request, World};

/// Number of histories for each type.
const HISTORIES: u64 = 4;
/// Number of steps in a history.
const STEPS: u128 = 70;

/// Features that a history has besides operations.
#[derive(Debug, Clone, Copy)]
struct Features {
    retries: bool,
    definitions: bool,
    deletions: bool,
}

struct History<'a> {
    rng: SmallRng,
    world: World,
    kind: &'a str,
    features: Features,
}

impl History<'_> {
    fn step(&mut self, id: u128, at: usize) {
        let Self { rng, world, kind, features } = self;
        let ticks = rng.random_range(0..4);
        let event = |kind: &str, payload| Event {
            request: id,
            kind: kind.into(),
            payload,
            ..Event::default()
        };
        match rng.random_range(0..100) {
            0..25 => {
                world.deliver(rng.random_range(0..world.regions.len()), at, rng.random_range(1..20))
            }
            25..27 => world.heal(),
            27..32 => world.regions[at].restart(),
            32..37 if features.definitions => {
                let next = draw::definition(rng, world.regions[at].definition.version + 1, kind);
                world.write(at, ticks, event(DECLARED, next));
            }
            37..40 if features.definitions => world.write(at, ticks, event("Noted", json!({}))),
            40..42 if features.deletions => {
                let is_marked = rng.random_bool(0.8);
                world.write(at, ticks, Event { is_marked, ..event(DELETED, Json::Null) });
            }
            _ => self.request(id, at),
        }
    }

    /// Sends a request to the region `at`, and sometimes to others before they hear of it.
    fn request(&mut self, id: u128, at: usize) {
        let Self { rng, world, features, .. } = self;
        let regions = world.regions.len();
        let region = &world.regions[at];
        let shown = region.shown();
        let others: Vec<&String> = region.definition.fields.keys().collect();
        let mut names = vec!["f"];
        names.extend((0..rng.random_range(0..3)).map(|_| others.choose(rng).unwrap().as_str()));
        let mut operations: Vec<Json> = Vec::new();
        for name in names {
            let kind = region.definition.fields[name].to_string();
            // A second operation on a bounded counter could need the rights that the first one took.
            if kind != "bounded-counter" || operations.iter().all(|one| one["field"] != name) {
                let mut json = draw::operation(rng, &kind, &shown[name], at, regions);
                json["field"] = name.into();
                operations.push(json);
            }
        }
        // With a token, a node looks up indexes in an older list. `State::place` only knows the present one.
        let says = !self.kind.contains("list") && rng.random_bool(0.2);
        let observed = region.cuts.choose(rng).filter(|_| says).cloned();
        let request = Request { id, operations, observed };
        assert!(world.operate(at, rng.random_range(0..4), &request), "{request:?} is refused");
        for there in (0..regions).filter(|there| *there != at) {
            if features.retries && rng.random_bool(0.15) && accepts(world, there, &request) {
                world.operate(there, rng.random_range(0..4), &request);
            }
        }
    }
}

/// Returns true if the region has the rights that a request needs, and holds what its client has seen.
fn accepts(world: &World, at: usize, request: &Request) -> bool {
    let region = &world.regions[at];
    let shown = region.shown();
    let has_rights = |one: &Json| {
        let rights = shown[one["field"].as_str().unwrap()]["rights"][NAMES[at]].as_i64();
        let takes = one["do"] == "spend" || one["do"] == "pass";
        !takes || (one["to"] != NAMES[at] && rights >= one["by"].as_i64())
    };
    let mut seen = request.observed.iter().flat_map(|cut| cut.iter().zip(&**region.frontier()));
    request.operations.iter().all(has_rights) && seen.all(|(seen, held)| seen <= held)
}

/// Runs a history. Compares a region with the model after every tenth step, and all regions at the end.
fn run(kind: &str, seed: u64, features: Features) -> Result<(), String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let regions = rng.random_range(2..=4);
    let world = World::new(regions, draw::definition(&mut rng, 1, kind));
    let mut history = History { rng, world, kind, features };
    let check = |world: &World, at: usize| {
        let region = &world.regions[at];
        region.check().map_err(|why| format!("in {}, {why}, after\n{}", NAMES[at], region.story()))
    };
    for id in 1..=STEPS {
        let at = history.rng.random_range(0..regions);
        history.step(id, at);
        if id % 10 == 0 {
            check(&history.world, at)?;
        }
    }
    let world = &mut history.world;
    world.heal();
    for at in 0..regions {
        check(world, at)?;
        let [first, other] = [0, at].map(|at| world.regions[at].shown());
        if first != other {
            return Err(format!("{first} and {other} differ after\n{}", world.regions[at].story()));
        }
    }
    Ok(())
}

/// Runs histories of every type. Fails with the shortest story of each type that goes wrong.
fn run_all(features: Features) {
    let mut failures = Vec::new();
    for (nth, kind) in (0..).zip(draw::kinds()) {
        // Lists, bounded counters and documents have the most rules.
        let weight = if ["list", "bounded-counter", "document"].contains(&&*kind) { 5 } else { 1 };
        let seeds = (0..weight * HISTORIES).map(|seed| 1_000_000 * nth + seed);
        let failed = seeds.filter_map(|seed| Some((seed, run(&kind, seed, features).err()?)));
        let shortest = failed.min_by_key(|(_, story)| story.lines().count());
        failures.extend(shortest.map(|(seed, story)| format!("{kind}, seed {seed}: {story}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn concurrent_operations_give_the_right_value() {
    run_all(Features { retries: false, definitions: false, deletions: false });
}

#[test]
fn a_request_that_reached_several_regions_counts_once() {
    run_all(Features { retries: true, definitions: false, deletions: false });
}

#[test]
fn values_stay_right_when_definitions_change_and_streams_are_deleted() {
    run_all(Features { retries: true, definitions: true, deletions: true });
}
