//! Persistent subscriptions whose consumers die, and events that are erased on their way.

use std::time::Duration;

use anabranch_proto::kurrentdb::consume_request::{Join, Settle};
use anabranch_proto::kurrentdb::persistent_subscriptions_client::PersistentSubscriptionsClient;
use anabranch_proto::kurrentdb::{self as wire, read_response::Content};
use anabranch_server::kurrentdb::event::named;
use futures_util::stream;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use super::{Kurrent, Options, any, new_event};
use crate::lifecycle::at;
use crate::region::{Region, one_region};
use crate::text;

struct Subscription(PersistentSubscriptionsClient<Channel>, &'static str);

struct Consumer(mpsc::Sender<wire::ConsumeRequest>, Streaming<wire::ConsumeResponse>);

impl Subscription {
    async fn create(region: &Region, source: &'static str, retries: i32) -> Self {
        let channel = Endpoint::from_shared(region.endpoint.clone()).unwrap().connect_lazy();
        let mut client = PersistentSubscriptionsClient::new(channel);
        let options = Some(wire::configure_request::Options {
            old_stream: named(source),
            group: "g".to_owned(),
            settings: Some(wire::Settings { retries, ..Default::default() }),
            ..Default::default()
        });
        client.create(wire::ConfigureRequest { options }).await.unwrap();
        Self(client, source)
    }

    async fn join(&mut self, slots: i32) -> Consumer {
        let (to, mut from) = mpsc::channel(8);
        let join = Some(Join { stream: named(self.1), group: "g".to_owned(), slots, uuids: None });
        to.send(wire::ConsumeRequest { join, ..Default::default() }).await.unwrap();
        let mut events = self
            .0
            .read(stream::poll_fn(move |task| from.poll_recv(task)))
            .await
            .unwrap()
            .into_inner();
        assert!(events.message().await.unwrap().unwrap().confirmation.is_some());
        Consumer(to, events)
    }
}

impl Consumer {
    async fn take(&mut self) -> (wire::RecordedEvent, i32) {
        let next = tokio::time::timeout(Duration::from_secs(60), self.1.message()).await;
        let one = next.unwrap().unwrap().unwrap().event.unwrap();
        (one.event.unwrap(), one.retries.unwrap())
    }

    async fn ack(&self, event: &wire::RecordedEvent) {
        let ack = Some(Settle { ids: Vec::from_iter(event.id.clone()), ..Default::default() });
        self.0.send(wire::ConsumeRequest { ack, ..Default::default() }).await.unwrap();
    }

    /// Disconnects, and waits until the node has noticed it.
    async fn leave(self) {
        let Self(to, mut events) = self;
        drop(to);
        while events.message().await.unwrap().is_some() {}
    }
}

fn set_master_key(region: &mut Region) {
    region.stop();
    region.configure(&format!("master-key-command = [\"echo\", \"{}\"]", "ab".repeat(32)));
    region.start();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_ends_its_consumers_is_parked_and_its_neighbours_are_not() {
    let (_dir, region) = one_region();
    for (source, slots) in [("alone-1", 1), ("buffered-1", 10)] {
        Kurrent::of(&region).fill(source, 0..3).await;
        let mut subscription = Subscription::create(&region, source, 2).await;
        for attempt in 0..3 {
            let mut consumer = subscription.join(slots).await;
            let (event, retries) = consumer.take().await;
            assert_eq!((event.revision, retries), (0, attempt), "{source}");
            consumer.leave().await;
        }
        let mut consumer = subscription.join(slots).await;
        for revision in 1..3 {
            let (event, _) = consumer.take().await;
            assert_eq!(event.revision, revision, "{source}");
            consumer.ack(&event).await;
        }
        let options =
            Some(wire::info_request::Options { stream: named(source), group: "g".to_owned() });
        let info = subscription.0.get_info(wire::InfoRequest { options }).await.unwrap();
        assert_eq!(info.into_inner().infos[0].parked, 1, "{source}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_checkpoint_of_a_stream_is_its_last_settled_event_even_within_an_append() {
    let (_dir, region) = one_region();
    let events = Vec::from_iter((0..5).map(|id| new_event(id, "Happened", "{}")));
    Kurrent::of(&region).send(any("order-1"), events).await.unwrap();
    let mut subscription = Subscription::create(&region, "order-1", 2).await;
    let mut consumer = subscription.join(1).await;
    for _ in 0..3 {
        let (event, _) = consumer.take().await;
        consumer.ack(&event).await;
    }
    let options =
        Some(wire::info_request::Options { stream: named("order-1"), group: "g".to_owned() });
    let request = wire::InfoRequest { options };
    let stored = async {
        while subscription.0.get_info(request.clone()).await.unwrap().into_inner().infos[0]
            .checkpoint
            != "2"
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), stored).await.expect("the checkpoint is 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subject_in_the_metadata_is_encrypted_and_forgotten_or_refused() {
    let (_dir, mut region) = one_region();
    let about = |id, metadata: &'static str| {
        vec![wire::NewEvent { metadata: metadata.into(), ..new_event(id, "Named", "Bob") }]
    };
    let plain = r#"{ "$subject":"p2", "n":1.10}"#;
    let refused = Kurrent::of(&region).send(any("user-2"), about(0, plain)).await.unwrap_err();
    assert!(refused.message().contains("no master key"), "{refused}");
    set_master_key(&mut region);
    let mut client = Kurrent::of(&region);
    client.send(any("user-2"), about(0, r#"{"$subject":["p2"]}"#)).await.unwrap_err();
    client.send(any("user-2"), about(1, plain)).await.unwrap();
    client.send(any("user-2"), about(2, r#"{"\u0024subject":"p2"}"#)).await.unwrap();
    let first = client.read("user-2").await.unwrap().remove(0).event.unwrap();
    assert_eq!([text(&first.data), text(&first.metadata)], ["Bob", plain]);
    at(&region, "forget p2");
    assert_eq!(client.data("user-2").await, ["", ""]);
    let first = client.read("user-2").await.unwrap().remove(0).event.unwrap();
    assert_eq!(text(&first.metadata), r#"{"$forgotten":"p2","n":1.10}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_consumer_gets_no_payload_that_was_erased_meanwhile() {
    let (_dir, mut region) = one_region();
    set_master_key(&mut region);
    at(&region, "append user-4 Named --data 1");
    at(&region, "append user-4 Named --data 2 --subject p4");
    let mut subscription = Subscription::create(&region, "user-4", 9).await;
    let mut first = subscription.join(2).await;
    assert_eq!([first.take().await.0.data, first.take().await.0.data], ["1", "2"]);
    at(&region, "forget p4");
    at(&region, "delete user-4 --before 1");
    let mut second = subscription.join(2).await;
    first.leave().await;
    let (event, _) = second.take().await;
    assert_eq!((event.revision, &*text(&event.data)), (1, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_reader_gets_no_payload_that_was_erased_meanwhile() {
    let (_dir, mut region) = one_region();
    set_master_key(&mut region);
    let mut client = Kurrent::of(&region);
    // The links are small in the node's memory. Resolved, they fill the connection.
    client.append("large-1", 0, "Stored", &"x".repeat(1_000_000)).await.unwrap();
    let links = (0..30).map(|id| new_event(id, "$>", "0@large-1")).collect();
    client.send(any("links-1"), links).await.unwrap();
    at(&region, "append user-1 Named --data 1 --subject p1");
    at(&region, "append user-2 Named --data 2");
    let revision = client.read("links-1").await.unwrap()[0].position;
    let stream = Some(wire::StreamStart { stream: named("$all"), revision, ..Default::default() });
    let options = Some(Options { stream, resolve_links: true, ..Options::default() });
    let mut slow = client.0.read(wire::ReadRequest { options }).await.unwrap().into_inner();
    slow.message().await.unwrap();
    at(&region, "forget p1");
    at(&region, "delete user-2");
    let mut names = Vec::new();
    while let Some(wire::ReadResponse { content: Some(Content::Event(one)) }) =
        slow.message().await.unwrap()
    {
        names.extend(
            one.event.filter(|event| event.system["type"] == "Named").map(|event| event.data),
        );
    }
    assert_eq!(names, [""]);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_that_do_not_settle_leave_room_for_other_reads() {
    let (_dir, mut region) = one_region();
    region.stop();
    region.configure("admission.bytes = \"16MiB\"");
    region.start();
    let mut client = Kurrent::of(&region);
    let large = "x".repeat(1_000_000);
    let streams = ["big-1", "big-2", "big-3", "big-4", "big-5", "big-6"];
    for stream in streams {
        client.append(stream, 0, "Stored", &large).await.unwrap();
    }
    let mut silent = Vec::new();
    for stream in streams {
        let mut consumer = Subscription::create(&region, stream, 9).await.join(10).await;
        consumer.take().await;
        silent.push(consumer);
        assert_eq!(client.data(stream).await.len(), 1);
    }

    // These events have one id, so all but one wait in the node. They give way, and still arrive.
    let mut consumer = Subscription::create(&region, "$all", 9).await.join(100).await;
    let mut arrived = Vec::new();
    while arrived.len() < streams.len() {
        let (event, retries) = consumer.take().await;
        if event.data == large {
            assert_eq!(client.data("big-1").await.len(), 1);
            arrived.push((event.stream.clone(), retries));
        }
        consumer.ack(&event).await;
    }
    assert_eq!(arrived, streams.map(|stream| (named(stream), 0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_a_subscription_passes_over_are_not_settled_one_by_one() {
    let (_dir, region) = one_region();
    let client = crate::groups::client("eu", &region);
    client.append("cart-10", vec![anabranch_client::event("Noise"); 200]).await.unwrap();
    client.append("cart-1", anabranch_client::event("Rare")).await.unwrap();
    let mut of_stream = Subscription::create(&region, "cart-1", 1).await;
    let mut of_type = Subscription(of_stream.0.clone(), "$all");
    let types =
        Some(wire::filter::Expression { regex: "^(?!Noise|Probed)".into(), prefixes: Vec::new() });
    let filter = Some(wire::Filter { types, ..Default::default() });
    let options = Some(wire::configure_request::Options {
        all: Some(wire::AllStart { start: Some(wire::Empty {}), filter, ..Default::default() }),
        group: "g".to_owned(),
        ..Default::default()
    });
    of_type.0.create(wire::ConfigureRequest { options }).await.unwrap();
    let mut consumers = [of_stream.join(10).await, of_type.join(10).await];
    for consumer in &mut consumers {
        assert_eq!(consumer.take().await.0.stream, named("cart-1"));
    }
    assert_eq!(at(&region, "read --all").matches("GroupSettled").count(), 0);
}
