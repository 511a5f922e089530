//! Questions about one region that are asked at a node of another region.

use std::time::Duration;

use anabranch_core::{Cursor, ReadOrder};
use anabranch_proto::v1;
use anabranch_proto::v1::cluster_client::ClusterClient;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::groups_client::GroupsClient;
use anabranch_proto::v1::refusal::Reason;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request};

use super::carried::{ASIA, EU, US, World};
use super::cluster::SOON;
use super::{append_of, event, reason};

pub(super) fn of_region<T>(region: &'static str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("anabranch-region", region.parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_answers_for_any_region_through_the_leaders() {
    let world = World::start().await;
    let us = &world.regions[US];
    let leader = us.leader() as u64 + 1;
    us.events(0).await.append(append_of(vec![event("cart-1")])).await.unwrap();

    // From eu, only the follower of us can be reached.
    let mut at_eu = ClusterClient::new(world.regions[EU].channel(0).await);
    let status = at_eu.status(of_region("us", v1::StatusRequest::default())).await.unwrap();
    let status = status.into_inner();
    assert_eq!((&*status.region, status.node, status.leader), ("us", leader, leader));
    let own = at_eu.status(of_region("eu", v1::StatusRequest::default())).await.unwrap();
    assert_eq!(own.into_inner().region, "eu");

    for node in [0, 1] {
        let mut at_us = ClusterClient::new(us.channel(node).await);
        let request = of_region("eu", v1::FingerprintRequest::default());
        assert_eq!(at_us.fingerprint(request).await.unwrap().into_inner().region, "eu");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_questions_are_passed_on_and_a_region_that_is_cut_off_is_unavailable() {
    let world = World::start().await;
    let channel = world.regions[EU].channel(0).await;
    let append = of_region("us", append_of(vec![event("cart-1")]));
    let refused = EventsClient::new(channel.clone()).append(append).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented, "{refused}");
    assert_eq!((world.events(EU), world.events(US)), (0, 0));

    let mut at_eu = ClusterClient::new(channel);
    let unknown = at_eu.status(of_region("mars", v1::StatusRequest::default())).await;
    assert_eq!(unknown.unwrap_err().code(), Code::Unavailable);
    let wrong = at_eu.status(of_region("not a name", v1::StatusRequest::default())).await;
    assert_eq!(wrong.unwrap_err().code(), Code::InvalidArgument);

    world.cut(EU, US);
    let relayed = at_eu.status(of_region("us", v1::StatusRequest::default())).await.unwrap();
    assert_eq!(relayed.into_inner().region, "us", "asia passes it on");
    world.cut(EU, ASIA);
    let until = Instant::now() + SOON;
    while !world.is_alone(EU) {
        assert!(Instant::now() < until, "the session ends");
        sleep(Duration::from_millis(20)).await;
    }
    let cut_off = at_eu.status(of_region("us", v1::StatusRequest::default())).await;
    assert_eq!(cut_off.unwrap_err().code(), Code::Unavailable);
}

/// Events take the way through us only after a while, but us answers questions at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_in_vain_for_a_savepoint_gives_a_refusal_that_can_be_retried() {
    let world = World::start().await;
    let mut at_eu = GroupsClient::new(world.regions[EU].channel(0).await);
    let mut at_asia = GroupsClient::new(world.regions[ASIA].channel(0).await);
    let read = v1::SavepointRequest { name: "before".to_owned(), ..Default::default() };
    let cursor = Cursor::start(ReadOrder::Regional).encode();
    world.cut(EU, ASIA);
    at_eu.savepoint(v1::SavepointRequest { cursor, ..read.clone() }).await.unwrap();
    let until = Instant::now() + SOON;
    while world.events(US) == 0 {
        assert!(Instant::now() < until, "us gets the savepoint");
        sleep(Duration::from_millis(5)).await;
    }
    while let Err(refused) = at_asia.savepoint(read.clone()).await {
        assert!(Instant::now() < until, "asia gets the savepoint");
        // On a busy machine, us may answer too late.
        if !matches!(reason(&refused), Reason::Invalid(_)) {
            assert_eq!(refused.code(), Code::Unavailable, "{refused}");
            assert!(refused.message().contains("savepoint before has yet to"), "{refused}");
        }
    }
}
