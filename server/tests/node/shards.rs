//! Regions with several shards.

mod rules;

use std::collections::BTreeSet;

use anabranch_client::{Delivery, Order, Rule, Scope, shard_of};
use anabranch_core::aggregate::Definition;
use anabranch_core::declared::Declare;
use anabranch_core::retention::Record;
use anabranch_core::{Event, ShardId};

use super::*;

const SHARDS: u16 = 3;

async fn sharded(nodes: u64) -> (TempDir, Vec<Option<Node>>, Client) {
    let (dir, mut configs) = steady_region(nodes);
    configs.iter_mut().for_each(|config| config.shards = SHARDS);
    let nodes = start_all(&configs).await;
    let client = client(&configs);
    for stream in one_in_each("cart") {
        client.append(stream, event("Added")).await.unwrap();
    }
    (dir, nodes, client)
}

/// Returns a stream of the category for each shard.
fn one_in_each(category: &str) -> Vec<String> {
    let of = |shard| {
        (0..)
            .map(|id| format!("{category}-{id}"))
            .find(|stream| shard_of(stream, SHARDS) == ShardId(shard))
    };
    (0..SHARDS).filter_map(of).collect()
}

/// Appends to one shard only, as a change of a rule does that stops half-way.
async fn append_to(node: &Node, shard: u16, event: Event) {
    node.shards()[&ShardId(shard)].append(event.into(), 1, SOON).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_spread_over_the_nodes_and_the_shards_read_as_one() {
    let (_dir, mut nodes, client) = sharded(3).await;
    let leads = |nth: u16| {
        nodes[usize::from(nth)].as_ref().unwrap().shards()[&ShardId(nth)]
            .raft()
            .leadership()
            .borrow()
            .ready
    };
    until("each node leads one shard", async || (0..SHARDS).all(leads)).await;
    nodes[1].take().unwrap().drain().await;
    for stream in one_in_each("cart").into_iter().rev() {
        client.append(stream, event("Paid")).await.unwrap();
    }
    assert_eq!(client.read_category("cart").collect().await.unwrap().len(), 6);
    let mut subscription = client.subscribe_all().order(Order::Global).start();
    let carts = one_in_each("cart");
    for (position, stream) in (0..).zip(carts.iter().chain(carts.iter().rev())) {
        let event = timeout(SOON, subscription.next_event()).await.unwrap().unwrap().unwrap();
        assert_eq!((event.global_position(), &event.stream), (Some(position), stream));
    }
    for node in nodes.iter().flatten() {
        node.drain().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backward_read_goes_on_after_the_first_event_of_one_shard() {
    let (_dir, mut configs) = region(1);
    configs[0].shards = SHARDS;
    let _node = start(&configs[0]).await;
    let client = client(&configs);
    // Each event fills a frame, and has position 0.
    for stream in one_in_each("cart") {
        client.append(stream, event("Added").payload(vec![b'x'; 300_000])).await.unwrap();
    }
    let read = client.read_all().backwards().collect().await.unwrap();
    assert!(read.into_iter().rev().map(|event| event.stream).eq(one_in_each("cart")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_definition_reaches_a_shard_that_missed_the_one_before() {
    let (_dir, nodes, client) = sharded(1).await;
    let version = |version| {
        format!(
            r#"{{"category":"cart","version":{version},"fields":{{"n":"pn-counter"}},"on":{{"Added":["n += {version}"]}}}}"#
        )
    };
    client.define(version(1)).await.unwrap();
    let half_way =
        Event::bare(Definition::stream_of("cart"), Definition::EVENT_TYPE, version(2).into());
    append_to(nodes[0].as_ref().unwrap(), 0, half_way).await;
    client.define(version(3)).await.unwrap();
    let counts = async || {
        client
            .query("cart")
            .page()
            .await
            .unwrap()
            .aggregates
            .iter()
            .filter(|cart| cart.value["n"] == 3)
            .count()
    };
    until("all shards serve the new definition", async || counts().await == usize::from(SHARDS))
        .await;
    assert!(client.define(version(3)).await.unwrap().repeated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_of_all_events_leaves_out_what_any_shard_has_deleted() {
    let (_dir, nodes, client) = sharded(1).await;
    let carts = one_in_each("cart");
    client.delete(&carts[2]).await.unwrap();
    let events = client.read_all().collect().await.unwrap();
    let added = events.iter().filter(|event| event.kind == "Added");
    assert!(added.map(|event| &event.stream).eq(&carts[..2]));
    for node in nodes.iter().flatten() {
        node.drain().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_shard_deletes_by_a_rule_that_the_first_one_lacks() {
    let (_dir, nodes, client) = sharded(1).await;
    let newest_only = Rule::new(Some(1), None).unwrap();
    for stream in [one_in_each("cart"), one_in_each("log"), one_in_each("log")].concat() {
        client.append(stream, event("Added")).await.unwrap();
    }
    append_to(
        nodes[0].as_ref().unwrap(),
        1,
        Record::Rule(Scope::Category("cart".into()), newest_only.into()).event(),
    )
    .await;
    client.set_retention(Scope::Category("log".into()), newest_only).await.unwrap();
    let events = async |category| client.read_category(category).collect().await.unwrap().len();
    until("every shard enforces the rule that all have", async || events("log").await == 3).await;
    assert_eq!(events("cart").await, 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_on_their_last_attempt_are_not_handed_out_together() {
    let (_dir, _nodes, client) = sharded(1).await;
    let group = client.group("billing");
    group.create().category("cart").attempts(2).timeout(Duration::from_secs(2)).await.unwrap();
    let crashed = group.member();
    until("one credit at a time reaches every shard", async || {
        crashed.fetch(1).await.is_ok() && crashed.held() == 3
    })
    .await;
    let member = group.member();
    until("all three have timed out", async || {
        member.fetch(0).await.unwrap();
        group.describe(None).await.unwrap().failing.len() == 3
    })
    .await;
    let mut streams = BTreeSet::new();
    while streams.len() < 3 {
        let fetched: Vec<Delivery> = member.fetch(30).await.unwrap();
        assert!(fetched.len() <= 1, "{fetched:?}");
        for delivery in fetched {
            client
                .append(delivery.event.stream.replace("cart", "bill"), event("Billed"))
                .done(&delivery)
                .await
                .unwrap();
            streams.insert(delivery.event.stream.clone());
        }
        member.leave().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_in_doubt_are_listed_and_decided_in_every_shard() {
    let (_dir, _nodes, client) = sharded(1).await;
    for (name, stream) in ["c", "b", "a"].into_iter().zip(one_in_each("sum")) {
        client.prepare(name, [(stream, event("Counted"))]).await.unwrap();
    }
    let open = client.in_doubt("").await.unwrap();
    assert!(open.iter().map(|one| &one.name).eq(["a", "b", "c"]), "{open:?}");
    client.abort(&open[0].ticket).await.unwrap();
    client.commit(&open[1].ticket).await.unwrap();
    assert_eq!(client.in_doubt("").await.unwrap().len(), 1);
    assert_eq!(client.read_category("sum").collect().await.unwrap().len(), 1);
    let apart = client
        .prepare("d", one_in_each("sum").into_iter().map(|stream| (stream, event("Counted"))))
        .await;
    assert!(apart.unwrap_err().to_string().contains("several shards"));
}
