//! Residency rules and appends: three regions over real QUIC.

use std::fmt::Debug;

use anabranch_core::class::Change;
use anabranch_core::residency::Rule;
use anabranch_core::{Event, Region};
use anabranch_proto::v1;
use anabranch_proto::v1::expectation::Expected;
use anabranch_proto::v1::residency_server::Residency;
use tonic::{Request, Status};

use super::carried::{ASIA, EU, US, World, region};
use super::{append_of, event, expect};

impl World {
    async fn until_all(&self, is: impl Fn(&Region) -> bool) {
        let shards = || self.regions.iter().flat_map(|cluster| &cluster.shards);
        self.until("all nodes get there", || shards().all(|shard| shard.state().region(&is))).await;
    }

    async fn set(&self, category: &str, holders: &str, keep_existing: bool) -> Result<(), Status> {
        let request = v1::SetResidencyRequest {
            category: category.into(),
            regions: holders.split(',').map(Into::into).collect(),
            keep_existing,
            ..Default::default()
        };
        self.regions[EU].apis[0].set(Request::new(request)).await.map(drop)
    }

    async fn declare_in_eu(&self, Event { stream, kind, payload, .. }: Event) {
        let new = v1::NewEvent { r#type: kind, payload, ..event(&stream) };
        self.append(EU, append_of(vec![new])).await.unwrap();
    }
}

fn new(stream: &str, payload: &'static str) -> v1::NewEvent {
    v1::NewEvent { id: vec![1; 16].into(), payload: payload.into(), ..event(stream) }
}

#[track_caller]
fn refused(result: Result<impl Debug, Status>, words: &str) {
    let status = result.unwrap_err();
    assert!(status.message().contains(words), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_compared_in_every_holder_and_after_the_rule_is_gone() {
    let world = World::start().await;
    world.set("bed", "eu,asia", false).await.unwrap();
    let both = |bed, cart| append_of(vec![new("bed-1", bed), new("cart-1", cart)]);
    let in_three = v1::AppendRequest { regions: 3, ..both("ann", "tea") };
    refused(world.append(EU, in_three).await, "only 2 may hold");
    let first = world.append(EU, both("ann", "tea")).await.unwrap().first;
    world.until_all(|region| region.stream("bed-1").is_some()).await;
    refused(world.append(US, append_of(vec![event("bed-2")])).await, "holders: asia,eu");
    let expectations = vec![expect("$kafka.staged-a/us", Some(Expected::Any(Default::default())))];
    let as_commit = v1::AppendRequest { expectations, ..append_of(vec![event("bed-2")]) };
    refused(world.append(US, as_commit).await, "only their coordinator");
    let remove = v1::RemoveResidencyRequest { category: "bed".into(), ..Default::default() };
    for _ in ["under the rule", "without it"] {
        for holder in [EU, ASIA] {
            assert_eq!(world.append(holder, both("ann", "tea")).await.unwrap().first, first);
            refused(world.append(holder, both("bob", "tea")).await, "another append");
            refused(world.append(holder, both("ann", "rum")).await, "another append");
        }
        for guess in ["ann", "bob"] {
            refused(world.append(US, both(guess, "tea")).await, "holders: asia,eu");
        }
        world.regions[EU].apis[0].remove(Request::new(remove.clone())).await.unwrap();
        world.until_all(|region| region.residency().holders("bed").is_none()).await;
    }

    let marked = |key: &str| {
        let metadata = [(key.to_owned(), String::new())].into();
        append_of(vec![v1::NewEvent { metadata, ..new("cart-2", "") }])
    };
    refused(world.append(EU, marked("$withheld")).await, "placeholder");
    world.append(EU, marked("$tag:red")).await.unwrap();
    refused(world.append(EU, marked("no tag")).await, "another append");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_respects_earlier_events_and_waits_for_all_regions() {
    let world = World::start().await;
    world.append(EU, append_of(vec![event("bed-1")])).await.unwrap();
    refused(world.set("b*", "eu", false).await, "bed-1 has events already");
    [ASIA, EU].into_iter().for_each(|other| world.cut(US, other));
    let misses_us = |set: Result<(), Status>| set.unwrap_err().message().contains("missing: us");
    assert!(misses_us(world.set("bed", "eu", true).await));
    assert!(misses_us(world.set("bed", "eu,asia", false).await), "it excludes no further region");
    refused(world.set("bed", "asia", false).await, "bed-1 has events already");
    let waits_for = async || {
        let listed = world.regions[EU].apis[0].list(Request::new(Default::default())).await;
        listed.unwrap().into_inner().rules.remove(0).waits_for
    };
    assert!(waits_for().await.contains(&"us".to_owned()));
    [ASIA, EU].into_iter().for_each(|other| world.heal(US, other));
    world.until_all(|region| region.residency_waits_for("bed").is_empty()).await;
    assert!(waits_for().await.is_empty());

    let waive =
        |name: &str| Request::new(v1::WaiveRequest { region: name.into(), ..Default::default() });
    for node in &world.regions[US].apis {
        node.waive(waive("eu")).await.unwrap();
        refused(node.waive(waive("mars")).await, "not a region");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_is_not_carried_to_or_through_an_excluded_region() {
    let world = World::start().await;
    for (category, home) in [("bed", "asia"), ("ward", "us")] {
        let declared = Change::Declared { category: category.into(), home: region(home), epoch: 1 };
        world.declare_in_eu(declared.event()).await;
    }
    world.set("bed", "eu,asia", false).await.unwrap();
    refused(world.set("ward", "eu", false).await, "ward is homed in us");
    // A rule and a home from different regions can meet like this.
    world.declare_in_eu(Rule::set("ward", &["eu".to_owned()]).unwrap().event()).await;
    let append = async |stream| world.append(EU, append_of(vec![event(stream)])).await;
    refused(append("ward-1").await, "move its home");
    append("bed-1").await.unwrap();
    world.cut(EU, ASIA);
    world.until("the session ends", || !world.is_connected(EU)).await;
    refused(append("bed-1").await, "cannot be asked from eu");
    assert!(world.regions[US].apis.iter().all(|api| api.gateway.carried().of("eu").from == 0));
}
