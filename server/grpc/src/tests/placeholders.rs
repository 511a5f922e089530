//! Readers of resident events. eu and us hold the category `patient`, and asia is excluded.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_core::residency::{Rule, WITHHELD};
use anabranch_proto::keda::ScaledObjectRef;
use anabranch_proto::keda::external_scaler_client::ExternalScalerClient;
use anabranch_proto::v1::aggregates_client::AggregatesClient;
use anabranch_proto::v1::groups_client::GroupsClient;
use anabranch_proto::v1::read_request::Target;
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::refusal::Reason;
use anabranch_proto::v1::{self, settlement};
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status};

use super::carried::{ASIA, EU, US, World};
use super::cluster::SOON;
use super::elsewhere::of_region;
use super::{append_of, event, reason};

const SECRET: &str = r#"{"name":"Ada"}"#;

/// Calls again while a busy machine gives no answer.
async fn answer<T>(
    mut call: impl AsyncFnMut() -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let until = Instant::now() + 2 * SOON;
    loop {
        match call().await {
            Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                assert!(Instant::now() < until, "{status:?}");
            }
            answered => return answered.map(Response::into_inner),
        }
        sleep(Duration::from_millis(20)).await;
    }
}

#[track_caller]
fn assert_withheld<T: std::fmt::Debug>(answer: Result<T, Status>) {
    let status = answer.unwrap_err();
    let Reason::Invalid(wrong) = reason(&status) else { panic!("{status:?}") };
    assert_eq!(wrong.read_withheld().unwrap().holders.as_str(), "eu,us");
}

/// Waits until every node holds all that any node holds now.
async fn spread(world: &World) {
    let shards = || world.regions.iter().flat_map(|region| &region.shards);
    let until = Instant::now() + SOON;
    for held in Vec::from_iter(shards().map(|shard| shard.state().frontier())) {
        while !shards().all(|shard| shard.state().frontier().covers(&held)) {
            assert!(Instant::now() < until, "the events reach all regions");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

async fn write(world: &World, stream: &str, kind: &str, payload: impl Into<bytes::Bytes>) {
    let event = v1::NewEvent { r#type: kind.into(), payload: payload.into(), ..event(stream) };
    world.regions[EU].events(0).await.append(append_of(vec![event])).await.unwrap();
    spread(world).await;
}

/// Writes `patient-1` before the rule, and `patient-2` under it.
async fn start() -> World {
    let world = World::start().await;
    write(&world, "patient-1", "Named", r#"{"name":"Bo"}"#).await;
    let rule = Rule { category: "patient".into(), holders: "eu,us".parse().ok() }.event();
    write(&world, &rule.stream, &rule.kind, rule.payload).await;
    write(&world, "patient-2", "Named", SECRET).await;
    world
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_finds_a_placeholder_by_its_original_type_and_by_what_that_becomes() {
    let world = start().await;
    let schema = r#"{"types":{"Named":{},"Called":{}},"upcasters":{"Named":{"to":"Called"}}}"#;
    write(&world, "$schema-patient", "SchemaSet", schema).await;
    let mut asia = world.regions[ASIA].events(0).await;
    let mut read = async |kind: &str, upcast, payloads_required| {
        let request = v1::ReadRequest {
            target: Some(Target::Stream("patient-2".into())),
            filter: Some(v1::Filter { types: vec![kind.into()], ..Default::default() }),
            upcast,
            payloads_required: Some(payloads_required),
            ..Default::default()
        };
        let mut frames = asia.read(request).await?.into_inner();
        let mut events = Vec::new();
        while let Some(response) = frames.message().await? {
            if let Some(Frame::Batch(batch)) = response.frame {
                events.extend(batch.events);
            }
        }
        Ok::<_, Status>(events)
    };
    for (kind, upcast) in [("Named", false), ("Named", true), ("Called", true)] {
        let found = read(kind, upcast, false).await.unwrap().pop().expect(kind);
        assert_eq!((&*found.r#type, &*found.metadata[WITHHELD]), (WITHHELD, "eu,us"));
        assert_eq!(found.payload, r#"{"type":"Named","regions":["eu","us"]}"#);
        assert_withheld(read(kind, upcast, true).await);
    }
    assert!(read("Called", false, true).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aggregate_goes_neither_to_an_excluded_region_nor_through_one() {
    let world = start().await;
    let mut eu = AggregatesClient::new(world.regions[EU].channel(0).await);
    let mut asia = AggregatesClient::new(world.regions[ASIA].channel(0).await);
    let definition = r#"{"category":"patient","version":1,"bad_events":"skip","fields":{"name":"lww-register"},"on":{"Named":["name = $.name"]}}"#;
    let define = v1::DefineRequest { definition: definition.into(), ..Default::default() };
    answer(async || eu.define(define.clone()).await).await.unwrap();
    spread(&world).await;
    let get = |region, stream: &str| {
        of_region(region, v1::GetAggregateRequest { stream: stream.into(), ..Default::default() })
    };
    // In us, a follower passes the call on to its leader.
    for region in ["asia", "eu", "us"] {
        assert_withheld(answer(async || asia.get(get(region, "patient-2")).await).await);
        answer(async || asia.get(get(region, "patient-1")).await).await.unwrap();
        let query = |after: &str| {
            of_region(
                region,
                v1::QueryRequest {
                    category: "patient".into(),
                    after: after.into(),
                    ..Default::default()
                },
            )
        };
        let page = answer(async || asia.query(query("")).await).await.unwrap();
        assert_eq!((page.aggregates.len(), &*page.next), (1, "patient-1"));
        assert_withheld(answer(async || asia.query(query(&page.next)).await).await);
    }
    write(&world, "patient-3", "Named", "not JSON").await;
    answer(async || eu.get(get("eu", "patient-3")).await).await.unwrap();
    for (caller, bad_events) in [(&mut eu, 1), (&mut asia, 0)] {
        let all = || of_region("eu", v1::DefinitionsRequest::default());
        let listed = answer(async || caller.definitions(all()).await).await.unwrap();
        assert_eq!(listed.definitions[0].bad_events, bad_events);
    }
    let prepare = v1::PrepareRequest { stream: "patient-1".into(), ..Default::default() };
    assert_withheld(eu.prepare(of_region("asia", prepare)).await);
    // A slow answer makes eu try the way through asia.
    let until = Instant::now() + SOON;
    while !eu.get(get("us", "patient-2")).await.is_ok_and(|shown| shown.get_ref().value == SECRET) {
        assert!(Instant::now() < until, "one holder answers the other");
        sleep(Duration::from_millis(20)).await;
    }
    world.cut(EU, US);
    assert_withheld(answer(async || eu.get(get("us", "patient-2")).await).await);
}

/// Member of the group `care`. Its id is the number of its region.
struct Member {
    groups: GroupsClient<tonic::transport::Channel>,
    request: v1::FetchRequest,
}

impl Member {
    async fn join(world: &World, region: usize, home: &str) -> Self {
        let mut groups = GroupsClient::new(world.regions[region].channel(0).await);
        let create = v1::CreateGroupRequest {
            group: "care".into(),
            home: home.into(),
            ..Default::default()
        };
        answer(async || groups.create(create.clone()).await).await.unwrap();
        spread(world).await;
        let request = v1::FetchRequest {
            group: create.group,
            member: region as u64,
            credits: 20,
            ..Default::default()
        };
        Self { groups, request }
    }

    async fn fetch(&mut self) -> Result<Vec<v1::Delivery>, Status> {
        answer(async || {
            self.request.number += 1;
            let got = self.groups.fetch(self.request.clone()).await?.into_inner().deliveries;
            if got.is_empty() {
                Err(Status::unavailable("no events"))
            } else {
                Ok(Response::new(got))
            }
        })
        .await
    }

    async fn settle(&mut self, delivery: &v1::Delivery, outcome: settlement::Outcome) {
        let settlement = v1::Settlement {
            receipt: delivery.receipt.clone(),
            outcome: outcome.into(),
            reason: SECRET.into(),
            delay_ms: 0,
        };
        let request = v1::SettleRequest {
            group: "care".into(),
            settlements: vec![settlement],
            ..Default::default()
        };
        answer(async || self.groups.settle(request.clone()).await).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_in_an_excluded_region_leaves_the_event_and_its_attempts_to_a_holder() {
    let world = start().await;
    let mut asia = Member::join(&world, ASIA, "us").await;
    let first = asia.fetch().await.unwrap().pop().unwrap();
    assert_eq!(first.event.as_ref().unwrap().stream, "patient-1");
    asia.settle(&first, settlement::Outcome::Done).await;
    assert_withheld(asia.fetch().await);

    let mut eu = Member::join(&world, EU, "us").await;
    for region in [ASIA, EU] {
        let mut keda = ExternalScalerClient::new(world.regions[region].channel(0).await);
        let scaler_metadata = [("group".into(), "care".into())].into();
        let active = keda.is_active(ScaledObjectRef { scaler_metadata });
        assert_eq!(active.await.unwrap().get_ref().result, region == EU);
    }
    eu.request.stored = true;
    let second = eu.fetch().await.unwrap().pop().unwrap();
    assert_eq!((second.attempt, &second.event.as_ref().unwrap().payload), (1, &SECRET.into()));
    eu.settle(&second, settlement::Outcome::Park).await;
    spread(&world).await;
    let describe = v1::DescribeGroupRequest { group: "care".into(), ..Default::default() };
    let parked = asia.groups.describe(describe).await.unwrap().into_inner().parked;
    assert_eq!(parked[0].reason, "it is resident, so the reason is not kept");
}

/// A persistent subscription that resolves links gives its consumer the payload of the target.
#[tokio::test(flavor = "multi_thread")]
async fn the_reason_for_a_failed_link_stays_out_of_an_excluded_region() {
    let world = start().await;
    write(&world, "todo-1", "$>", "0@patient-2").await;
    write(&world, "todo-2", "Noted", "").await;
    let mut eu = Member::join(&world, EU, "eu").await;
    let mut failed = 0;
    while failed < 4 {
        for delivery in eu.fetch().await.unwrap() {
            eu.settle(&delivery, settlement::Outcome::Park).await;
            failed += 1;
        }
    }
    spread(&world).await;
    let mut asia = GroupsClient::new(world.regions[ASIA].channel(0).await);
    let describe = v1::DescribeGroupRequest { group: "care".into(), ..Default::default() };
    let parked = asia.describe(describe).await.unwrap().into_inner().parked;
    let with_reason = parked.iter().filter(|one| one.reason == SECRET);
    assert_eq!(Vec::from_iter(with_reason.map(|one| &one.stream)), ["patient-1", "todo-2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resident_output_names_the_group_that_must_move() {
    let world = start().await;
    let receipt = Member::join(&world, EU, "asia").await.fetch().await.unwrap().remove(0).receipt;
    let done = Some(v1::append_request::Done { group: "care".into(), receipts: vec![receipt] });
    let output = v1::AppendRequest { done, ..append_of(vec![event("patient-out")]) };
    let mut eu = world.regions[EU].events(0).await;
    let refusal = answer(async || eu.append(output.clone()).await).await.unwrap_err();
    assert!(refusal.message().contains("move the group care to one of eu,us"), "{refusal:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_fits_a_message_although_the_home_does_not_know_the_sizes() {
    let world = start().await;
    for nth in 3..10 {
        write(&world, &format!("patient-{nth}"), "Scanned", vec![0; 700_000]).await;
    }
    let mut eu = Member::join(&world, EU, "asia").await;
    let mut streams = BTreeSet::new();
    while streams.len() < 9 {
        let mut bytes = 0;
        for delivery in eu.fetch().await.unwrap() {
            eu.request.held.push(delivery.receipt);
            let event = delivery.event.unwrap();
            bytes += event.payload.len();
            streams.insert(event.stream);
        }
        assert!(bytes < 2 << 20, "{bytes}");
    }
}
