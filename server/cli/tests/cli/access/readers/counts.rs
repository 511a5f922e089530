//! The metrics count the calls and the reads of Kafka's and KurrentDB's clients.

use anabranch_proto::kurrentdb::streams_client::StreamsClient;
use anabranch_proto::kurrentdb::{self as wire, Empty};
use anabranch_server::kurrentdb::event::named;
use futures_util::stream;

use super::sockets::{ask, fetch, log_in, metrics, produce};
use super::*;
use crate::kurrentdb::Kurrent;

const LIST_GROUPS: [i16; 2] = [16, 0];

/// Adds up the values of a metric whose labels have all these values.
fn sum(page: &str, name: &str, labels: &[&str]) -> f64 {
    page.lines()
        .filter(|line| line.starts_with(name))
        .filter(|line| labels.iter().all(|value| line.contains(&format!("\"{value}\""))))
        .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .sum()
}

/// Pages of metrics from before and after some calls.
struct Growth(String, String);

impl Growth {
    fn of(&self, name: &str, labels: &[&str]) -> u64 {
        (sum(&self.1, name, labels) - sum(&self.0, name, labels)) as u64
    }

    /// Returns the calls that succeeded, that were refused, and that `AnabranchCallsFail` takes for failed.
    fn calls(&self, service: &str, method: &str) -> [u64; 3] {
        let of =
            |outcome| self.of("anabranch_rpc_duration_seconds_count", &[service, method, outcome]);
        [of("ok"), of("refused"), of("unavailable") + of("unknown")]
    }

    fn events(&self) -> u64 {
        self.of("anabranch_events_read_total", &[])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_calls_and_records_are_counted() {
    let (_dir, regions) = two_regions_down();
    let [eu, mut us] = Node::start(regions, |config| {
        config.listen.kafka = Some(free_address().to_string());
        config.listen.console = Some(free_address().to_string());
    });
    eu.user("ann", &["read near", "append near", "append far", "append empty"]).await;
    eu.done("kafka create near --partitions 1");
    eu.done("kafka create empty --partitions 1");
    us.done("kafka create far --partitions 1");
    eu.root().append("near-0", [event("One"), event("Two")]).await.unwrap();
    eventually("the topic has arrived", || eu.done("streams").contains("far-partitions"));
    us.process.kill();

    let before = metrics(&eu).unwrap();
    let socket = &mut log_in(&eu, "ann").unwrap();
    let (_, batch) = fetch(socket, "near", 0, 0).unwrap();
    assert_ne!(fetch(socket, "far", 0, 0).unwrap().0, 0);
    assert_eq!(produce(socket, "near", 30_000, &batch).unwrap(), 0);
    assert_ne!(produce(socket, "far", 1_000, &batch).unwrap(), 0);
    eu.done("access quota user ann streams 1");
    assert_ne!(produce(socket, "empty", 30_000, &batch).unwrap(), 0);
    ask(socket, LIST_GROUPS, &[]).unwrap();
    let growth = Growth(before, metrics(&eu).unwrap());
    assert_eq!(growth.calls("Events", "Append"), [1, 1, 1]);
    assert_eq!(growth.calls("Events", "Fetch"), [1, 1, 0]);
    assert_eq!(growth.calls("Kafka", "Admin"), [1, 0, 0]);
    assert_eq!(growth.events(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn kurrentdbs_calls_and_events_are_counted() {
    let (_dir, node) = installation(&[]).await;
    node.done("access quota user ann streams 1");
    let before = metrics(&node).unwrap();
    let mut ann = Kurrent::over(node.channel(Some("ann")));
    for id in 0..3 {
        ann.append("orders-1", id, "Placed", "{}").await.unwrap();
    }
    ann.append("orders-2", 3, "BeyondQuota", "{}").await.unwrap_err();
    Kurrent::over(node.channel(None)).append("orders-1", 4, "NoLogin", "{}").await.unwrap_err();

    let mut root = StreamsClient::new(node.channel(Some("root")));
    let at = |revision| {
        Some(wire::Expectation {
            stream: named("orders-1"),
            revision: Some(revision),
            ..Default::default()
        })
    };
    let wrong = stream::iter([wire::AppendRequest { expectation: at(9), event: None }]);
    assert!(root.append(wrong).await.unwrap().into_inner().wrong.is_some());
    let start = wire::StreamStart {
        stream: named("$ce-orders"),
        start: Some(Empty {}),
        ..Default::default()
    };
    let options = Some(wire::read_request::Options {
        stream: Some(start),
        count: Some(2),
        ..Default::default()
    });
    let mut answers = root.read(wire::ReadRequest { options }).await.unwrap().into_inner();
    while answers.message().await.unwrap().is_some() {}
    root.delete(wire::DeleteRequest { expectation: at(2) }).await.unwrap();

    let growth = Growth(before, metrics(&node).unwrap());
    assert_eq!((growth.calls("Events", "Append"), growth.events()), ([3, 3, 0], 2));
    assert_eq!(growth.calls("Events", "Read"), [1, 0, 0]);
    assert_eq!(growth.calls("Retention", "Truncate"), [1, 0, 0]);
}
