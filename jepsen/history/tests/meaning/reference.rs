//! The product, the model and the `crdts` crate agree on the types that all three have.
//!
//! That crate has no `clear`, no retries, and no registers for the largest or the smallest value.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_history::meaning::Event;
use crdts::{CmRDT, CvRDT, GCounter, GSet, LWWReg, MVReg, Orswot, PNCounter};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value as Json, json};

use crate::world::{Request, World};

/// State of one region, as the `crdts` crate keeps it.
#[derive(Clone, Default)]
struct Replica {
    grown: GCounter<usize>,
    count: PNCounter<usize>,
    all: GSet<u64>,
    tags: Orswot<u64, usize>,
    many: MVReg<u64, usize>,
    last: LWWReg<Option<u64>, (u64, usize)>,
}

impl Replica {
    fn apply(&mut self, event: &Event) {
        let actor = event.origin;
        let json = &event.payload["do"][0];
        let by = json["by"].as_i64().unwrap_or_default();
        let value = json["value"].as_u64().unwrap_or_default();
        match json["field"].as_str().unwrap() {
            "grown" => self.grown.apply(self.grown.inc_many(actor, by.unsigned_abs())),
            "count" if by < 0 => self.count.apply(self.count.dec_many(actor, by.unsigned_abs())),
            "count" => self.count.apply(self.count.inc_many(actor, by.unsigned_abs())),
            "all" => self.all.insert(value),
            "tags" if json["do"] == "add" => {
                self.tags.apply(self.tags.add(value, self.tags.read_ctx().derive_add_ctx(actor)));
            }
            "tags" => {
                self.tags.apply(self.tags.rm(value, self.tags.contains(&value).derive_rm_ctx()))
            }
            "many" => {
                self.many.apply(self.many.write(value, self.many.read_ctx().derive_add_ctx(actor)))
            }
            _ => self.last.update(Some(value), (event.stamp, actor)),
        }
    }

    fn merge(&mut self, other: Self) {
        self.grown.merge(other.grown);
        self.count.merge(other.count);
        self.all.merge(other.all);
        self.tags.merge(other.tags);
        self.many.merge(other.many);
        self.last.merge(other.last);
    }

    fn value(&self) -> Json {
        json!({
            "grown": i64::try_from(self.grown.read()).unwrap(),
            "count": i64::try_from(self.count.read()).unwrap(),
            "all": self.all.read(),
            "tags": BTreeSet::from_iter(self.tags.read().val),
            "many": BTreeSet::from_iter(self.many.read().val),
            "last": self.last.val,
        })
    }
}

#[test]
fn the_crdts_crate_gives_the_same_values() {
    let fields = BTreeMap::from([
        ("grown", "g-counter"),
        ("count", "pn-counter"),
        ("all", "g-set"),
        ("tags", "or-set"),
        ("many", "mv-register"),
        ("last", "lww-register"),
    ]);
    for seed in 0..30 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let regions = rng.random_range(2..=4);
        let mut world =
            World::new(regions, json!({ "category": "c", "version": 1, "fields": fields }));
        let mut replicas = vec![Replica::default(); regions];
        for id in 1..80 {
            let at = rng.random_range(0..regions);
            let from = rng.random_range(0..regions);
            if rng.random_bool(0.3) {
                world.deliver(from, at, usize::MAX);
                let other = replicas[from].clone();
                replicas[at].merge(other);
            }
            let number: i64 = rng.random_range(1..4);
            let (field, verb, name, number) = [
                ("grown", "increment", "by", number),
                ("count", "increment", "by", 2 * number - 3),
                ("all", "add", "value", number),
                ("tags", "add", "value", number),
                ("tags", "remove", "value", number),
                ("many", "set", "value", number),
                ("last", "set", "value", number),
            ][rng.random_range(0..7)];
            let operations = vec![json!({ "field": field, "do": verb, name: number })];
            assert!(world.operate(
                at,
                rng.random_range(0..4),
                &Request { id, operations, observed: None }
            ));
            let region = &world.regions[at];
            replicas[at].apply(region.log.last().unwrap());
            assert_eq!(region.shown(), replicas[at].value(), "seed {seed}:\n{}", region.story());
            assert_eq!(region.check(), Ok(()), "seed {seed}:\n{}", region.story());
        }
    }
}
