//! Reads with `upcast` and a filter of types.

use std::time::Duration;

use anabranch_client::{Client, Event, Filter, From, Message, Read, event};
use tokio::time::timeout;

use crate::groups::client;
use crate::region::one_region;

const SCHEMA: &str = r#"{"upcasters":{
    "A":{"to":"B","patch":[{"op":"move","from":"/a","path":"/b"}]},"B":{"to":"C"}}}"#;
const FITS: &str = r#"{"a":1}"#;

async fn append(client: &Client, events: &[(&str, &str, &'static str)]) {
    for (stream, kind, payload) in events {
        client.append(*stream, event(*kind).payload(*payload)).await.unwrap();
    }
}

fn name(event: &Event) -> String {
    format!("{}{}", event.kind, event.revision)
}

async fn found(read: Read, kind: &str) -> String {
    let events = read.upcast(true).filter(Filter::new().types([kind])).collect().await.unwrap();
    Vec::from_iter(events.iter().map(name)).join(" ")
}

#[tokio::test]
async fn a_filter_finds_the_events_that_become_its_type() {
    let (_dir, region) = one_region();
    let client = client("eu", &region);
    let events = [
        ("other-1", "A", FITS),
        ("pay-1", "A", "{}"),
        ("pay-1", "A", FITS),
        ("pay-1", "B", "{}"),
        ("pay-1", "C", "{}"),
        ("pay-1", "A", "{}"),
        ("$schema-pay", "SchemaSet", SCHEMA),
    ];
    append(&client, &events).await;
    let reads: [fn(&Client) -> Read; 3] =
        [|of| of.read_stream("pay-1"), |of| of.read_category("pay"), Client::read_all];
    for read in reads {
        assert_eq!(found(read(&client), "C").await, "A0 C1 C2 C3 A4");
        assert_eq!(found(read(&client), "B").await, "A0 C1 C2 A4");
        assert_eq!(found(read(&client).limit(2), "C").await, "A0 C1");
        assert_eq!(found(read(&client).backwards().limit(1), "C").await, "A4");
    }
    assert_eq!(found(client.read_all(), "A").await, "A0 A0 C1 A4");
    let stored = client.read_all().filter(Filter::new().types(["C"]));
    assert_eq!(stored.collect().await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_subscription_by_type_follows_a_new_schema() {
    let (_dir, region) = one_region();
    let client = client("eu", &region);
    let mut feeds = [client.subscribe_all().from(From::End), client.subscribe_category("pay")]
        .map(|feed| feed.upcast(true).filter(Filter::new().types(["C"])).start());
    for feed in &mut feeds {
        while !matches!(feed.next().await.unwrap().unwrap(), Message::CaughtUp) {}
    }
    let events = [
        ("pay-1", "C", "{}"),
        ("$schema-pay", "SchemaSet", SCHEMA),
        ("pay-1", "A", FITS),
        ("pay-1", "A", "{}"),
        ("pay-1", "C", "{}"),
        ("pay-1", "B", "{}"),
    ];
    append(&client, &events).await;
    for feed in &mut feeds {
        for wanted in ["C0", "C1", "A2", "C3", "C4"] {
            let next = timeout(Duration::from_secs(60), feed.next_event()).await.unwrap();
            assert_eq!(name(&next.unwrap().unwrap()), wanted);
        }
    }
}

#[tokio::test]
async fn an_optional_member_is_moved_or_removed_only_if_it_is_there() {
    const OPTIONAL: &str = r#"{"upcasters":{"A":{"to":"B","patch":[
        {"op":"move","from":"/memo","path":"/note","optional":true},
        {"op":"remove","path":"/old","optional":true}]}}}"#;
    let (_dir, region) = one_region();
    let client = client("eu", &region);
    let events = [
        ("pay-1", "A", r#"{"memo":"tea","old":1}"#),
        ("pay-1", "A", r#"{"sum":5}"#),
        ("$schema-pay", "SchemaSet", OPTIONAL),
    ];
    append(&client, &events).await;
    let read = client.read_stream("pay-1").upcast(true).collect().await.unwrap();
    let read = Vec::from_iter(read.iter().map(|event| (&*event.kind, &event.payload[..])));
    assert_eq!(read, [("B", &br#"{"note":"tea"}"#[..]), ("B", br#"{"sum":5}"#)]);
}
