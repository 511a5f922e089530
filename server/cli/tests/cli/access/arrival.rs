//! A group or a savepoint is used in one region right after it was made in another.

use anabranch_client::{From, GroupRefusal};
use anabranch_proto::kurrentdb::persistent_subscriptions_client::PersistentSubscriptionsClient;
use anabranch_proto::kurrentdb::{self as wire, configure_request, info_request};
use anabranch_server::kurrentdb::event::named;

use super::*;
use crate::groups::only;
use crate::link::Link;
use crate::region::two_linked_regions_down;

/// Returns eu and us, far apart, and a worker that has logged in to us.
async fn far_apart() -> (TempDir, [Node; 2], Link, Client) {
    let (dir, regions, link) = two_linked_regions_down();
    let [eu, us] = Node::start(regions, |_| {});
    eu.user("worker", &["consume order", "read order"]).await;
    eu.done("append order-1 Placed");
    eu.await_done("append probe Probed --regions 2");
    let worker = us.builder().login(Login::password("worker", PASSWORD)).build().unwrap();
    worker.groups().await.unwrap();
    link.delay(Duration::from_millis(200));
    (dir, [eu, us], link, worker)
}

fn is_unknown<T>(result: Result<T, ReadError>) -> bool {
    matches!(result, Err(ReadError::Group(refused)) if refused.why == GroupRefusal::Unknown)
}

#[tokio::test]
async fn each_call_finds_a_group_that_another_region_has_just_created() {
    let (_dir, [eu, _us], link, worker) = far_apart().await;
    let root = eu.root();
    let created = async |name: &str| {
        assert!(root.group(name).create().category("order").await.unwrap());
        worker.group(name)
    };
    assert_eq!(created("a").await.describe(None).await.unwrap().lag_events, 1);
    assert_eq!(only(&created("b").await.member()).await.event.stream, "order-1");
    created("c").await.reset(From::End).await.unwrap();
    created("d").await.delete().await.unwrap();
    assert!(is_unknown(worker.group("d").describe(None).await));
    created("d").await.describe(None).await.unwrap();

    root.group("a").save("before").await.unwrap();
    worker.savepoint("before").await.unwrap();

    // The name begins as another one does.
    created("typos").await.describe(None).await.unwrap();
    assert!(is_unknown(worker.group("typo").member().fetch(1).await));
    link.cut();
    assert!(is_unknown(worker.group("typo").describe(None).await));
}

#[tokio::test]
async fn a_kurrentdb_client_finds_a_subscription_that_another_region_has_just_created() {
    let (_dir, nodes, _link, _) = far_apart().await;
    let [mut eu, mut us] = nodes
        .each_ref()
        .map(|node| PersistentSubscriptionsClient::new(node.channel(Some("worker"))));
    let mut info = async || {
        let options = info_request::Options { stream: named("order-1"), group: "billing".into() };
        us.get_info(wire::InfoRequest { options: Some(options) }).await.map_err(|no| no.code())
    };
    assert_eq!(info().await.unwrap_err(), Code::NotFound);
    let stream = Some(wire::StreamStart { stream: named("order-1"), ..Default::default() });
    let options =
        Some(configure_request::Options { stream, group: "billing".into(), ..Default::default() });
    while let Err(status) = eu.create(wire::ConfigureRequest { options: options.clone() }).await {
        assert_eq!(status.code(), Code::Unavailable, "{status}");
    }
    while let Err(code) = info().await {
        assert_eq!(code, Code::Unavailable);
    }
}
