//! Quotas of users and roles.

use anabranch_client::wire::events_client::EventsClient;
use anabranch_client::wire::read_request::{All, Target};
use anabranch_client::wire::{AppendRequest, NewEvent, ReadRequest};
use futures_util::future::join_all;
use tonic::Status;

use super::*;

/// Repeats a call until its error has these words, or until it succeeds if there are none.
async fn until<T>(words: Option<&str>, call: impl AsyncFn() -> Result<T, Status>) {
    let reached = async {
        while call()
            .await
            .err()
            .map(|status| words.is_some_and(|words| status.message().contains(words)))
            != words.map(|_| true)
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(SOON, reached).await.unwrap_or_else(|_| panic!("never: {words:?}"));
}

#[tokio::test]
async fn the_users_of_a_role_share_its_rate_at_all_nodes() {
    let dir = tempdir().unwrap();
    // A new leader would count anew.
    let nodes = Node::start(Region::nodes::<3>(dir.path()), |config| {
        config.raft.election_min = Span::millis(5_000);
        config.raft.election_max = Span::millis(6_000);
    });
    for user in ["ann", "bob", "other"] {
        nodes[0].user(user, &["append orders"]).await;
    }
    for command in ["assign ann acme", "assign bob acme", "quota role acme bytes-per-second 10"] {
        nodes[0].done(&format!("access {command}"));
    }
    let append = async |node: &Node, user, stream: &str, bytes| {
        let event = NewEvent {
            stream: stream.into(),
            r#type: "Placed".into(),
            payload: vec![0; bytes].into(),
            ..Default::default()
        };
        EventsClient::new(node.channel(Some(user)))
            .append(AppendRequest { events: vec![event], ..Default::default() })
            .await
    };
    append(&nodes[0], "ann", "orders-1", 100_000).await.unwrap();
    for node in &nodes {
        until(None, async || append(node, "other", "orders-1", 0).await).await;
        let refused = append(node, "bob", "orders-1", 0).await.unwrap_err();
        assert!(
            refused.message().contains("role acme has used up its quota of 10 bytes-per-second"),
            "{refused}"
        );
        assert_eq!(
            append(node, "other", "wages-1", 0).await.unwrap_err().code(),
            Code::PermissionDenied
        );
    }
    nodes[2].done("access quota role acme bytes-per-second none");
    append(&nodes[1], "bob", "orders-1", 0).await.unwrap();
}

#[tokio::test]
async fn streams_subscriptions_and_connections_are_counted() {
    let (_dir, node) = Node::alone();
    let ann = node.user("ann", &["append orders"]).await;
    node.done("append orders-old Placed");
    node.done("access quota role ann streams 5");
    let appends = join_all(
        (0..20).map(|nth| ann.append(format!("orders-{nth}"), event("Placed")).into_future()),
    )
    .await;
    assert_eq!(appends.iter().flatten().count(), 4, "{appends:?}");
    ann.append("orders-old", event("Paid")).await.unwrap();

    node.user("bob", &["read orders"]).await;
    node.done("access quota user bob subscriptions 1");
    node.done("access quota user bob connections 1");
    let [first, second] = [(); 2].map(|()| node.channel(Some("bob")));
    let read = async |channel: &Channel, follow| {
        EventsClient::new(channel.clone())
            .read(ReadRequest { target: Some(Target::All(All {})), follow, ..Default::default() })
            .await
    };
    let open = read(&first, true).await.unwrap();
    read(&first, false).await.unwrap();
    until(Some("1 subscriptions"), async || read(&first, true).await).await;
    until(Some("1 connections"), async || read(&second, false).await).await;
    drop((open, first));
    until(None, async || read(&second, true).await).await;
}

#[tokio::test]
async fn savepoints_transactions_and_settings_count_as_streams() {
    let (_dir, node) = Node::alone();
    for (holder, user) in [("role", "ann"), ("user", "bob")] {
        let rules = ["append", "consume", "delete"].map(|verb| format!("{verb} {user}"));
        let client = node.user(user, &rules.each_ref().map(String::as_str)).await;
        node.done(&format!("access quota {holder} {user} streams 4"));
        client.append(format!("{user}-1"), event("Placed")).await.unwrap();
        let cursor = anabranch_core::Cursor::start(anabranch_core::ReadOrder::Regional);
        // A name that exists takes no more room.
        for (nth, fits) in [(1, true), (2, false), (1, true)] {
            let name = format!("{user}-{nth}");
            let saved = client.save(&name, &cursor).await;
            let prepared = client.prepare(&name, [(&name, event("Placed"))]).await;
            let set = client.append(format!("$${name}"), event("$metadata").payload("{}")).await;
            let said = format!("{saved:?} {prepared:?} {set:?}");
            assert_eq!([saved.is_ok(), prepared.is_ok(), set.is_ok()], [fits; 3], "{said}");
            assert_eq!(said.contains("its quota is 4"), !fits, "{said}");
            if let Ok(ticket) = prepared {
                client.abort(&ticket).await.unwrap();
            }
        }
        let (name, new) = (format!("{user}-1"), format!("{user}-3"));
        let refused = client.prepare(&name, [(&new, event("Placed"))]).await.unwrap_err();
        assert!(refused.to_string().contains("its quota is 4"), "{refused}");
    }
}

#[tokio::test]
async fn a_group_counts_as_one_stream_of_its_creator() {
    let dir = tempdir().unwrap();
    certificates(dir.path(), "eu");
    let [node] = Node::start([Region::new(dir.path(), "eu", &[])], |config| config.shards = 2);
    node.user("ann", &["consume job"]).await;
    node.done("access quota user ann streams 2");
    node.done("append job-1 Queued");
    node.done("groups create of-another --category job");
    for command in [
        "create a --category job",
        "create b --category job",
        "consume b --limit 1",
        "reset b start",
        "delete a",
    ] {
        node.done(&format!("groups {command} --user ann"));
    }
    node.refuses("groups create c --category job --user ann", "its quota is 2");
    node.done("groups create a --category job --user ann");
}

#[tokio::test]
async fn a_prepare_reserves_its_streams_until_it_is_decided() {
    let (_dir, mut node) = Node::alone();
    node.user("ann", &["append job"]).await;
    node.done("access quota user ann streams 3");
    node.done("append job-1 Queued --prepare one --user ann");
    node.refuses("append job-2 Queued --prepare two --user ann", "its quota is 3");
    node.done("transactions abort one --user ann");
    node.done("append job-2 Queued --prepare one --user ann");
    node.done("append job-3 Queued --user ann");
    node.process.kill();
    node.process.spawn(anabranch::<&str>([]));
    node.await_done("append probe Probed");
    node.refuses("append job-4 Queued --user ann", "its quota is 3");
    node.done("access quota user ann streams 1");
    node.done("transactions commit one --user ann");
    node.done("access quota user ann streams 4");
    node.done("append job-4 Queued --user ann");
}

#[tokio::test]
async fn a_timer_counts_as_a_stream_and_is_listed_only_to_its_readers() {
    let (_dir, node) = Node::alone();
    node.done("homes declare * eu --wait");
    node.done("append wages-1 Paid --timer other --delay 1h");
    let ann = node.user("ann", &["append orders", "read orders"]).await;
    node.done("access quota user ann streams 3");
    ann.append("orders-1", event("Placed")).await.unwrap();
    for (id, fits) in [("a", true), ("b", true), ("c", false)] {
        let scheduled = ann.append("orders-1", event("Due").schedule_after(id, SOON * 99)).await;
        assert_eq!(scheduled.is_ok(), fits, "{scheduled:?}");
    }
    let listed = ann.timers(None, "").await.unwrap().timers;
    assert_eq!(Vec::from_iter(listed.iter().map(|timer| &timer.id)), ["a", "b"]);
}
