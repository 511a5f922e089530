//! Generated stubs behind a load balancer: gRPC's own retries, and reads without a session token.

use std::time::Duration;

use anabranch_client::{AppendError, Client, Operation};
use anabranch_core::Refusal;
use anabranch_proto::convert::{LINEARIZABLE, refusal_status};
use anabranch_proto::v1::aggregates_client::AggregatesClient;
use anabranch_proto::v1::append_many_response::Outcome;
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::refusal::Reason;
use anabranch_proto::v1::transactions_client::TransactionsClient;
use anabranch_proto::v1::{self, expectation, read_request};
use futures_util::{TryStreamExt, stream};
use tonic::{Code, Request, Status};

use super::cluster::{Cluster, SOON};
use super::{append_of, event, expect, reason};
use crate::retried::in_doubt;

const DEFINITION: &str = r#"{"category": "stock", "version": 1, "fields": {"n": "pn-counter"}}"#;

/// Marks a request as a retry policy does.
fn retried<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("grpc-previous-rpc-attempts", 1.into());
    request.set_timeout(SOON);
    request
}

fn linearizable<T>(message: T, value: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(LINEARIZABLE, value.parse().unwrap());
    request
}

fn with_id(stream: &str, id: u8) -> v1::AppendRequest {
    append_of(vec![v1::NewEvent { id: vec![id; 16].into(), ..event(stream) }])
}

fn client_of(cluster: &Cluster) -> Client {
    Client::builder().region("eu", cluster.addresses.clone()).timeout(SOON).build().unwrap()
}

async fn count(cluster: &Cluster, node: usize, stream: &str, value: &str) -> Result<usize, Status> {
    let target = Some(read_request::Target::Stream(stream.into()));
    let read = linearizable(v1::ReadRequest { target, ..Default::default() }, value);
    let frames: Vec<_> =
        cluster.events(node).await.read(read).await?.into_inner().try_collect().await?;
    let events = |one: v1::ReadResponse| match one.frame {
        Some(Frame::Batch(batch)) => batch.events.len(),
        _ => 0,
    };
    Ok(frames.into_iter().map(events).sum())
}

#[track_caller]
fn assert_unknown(answer: Result<impl std::fmt::Debug, Status>, words: &str) {
    let status = answer.unwrap_err();
    assert!(matches!(reason(&status), Reason::Unknown(_)), "{status:?}");
    assert!(
        status.code() == Code::DeadlineExceeded && status.message().contains(words),
        "{status:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_without_a_key_is_unknown_and_writes_nothing() {
    let cluster = Cluster::start(1).await;
    client_of(&cluster).define(DEFINITION).await.unwrap();
    let mut events = cluster.events(0).await;
    let append = append_of(vec![event("stock-1")]);
    events.append(append.clone()).await.unwrap();
    assert_unknown(events.append(retried(append.clone())).await, "no id");

    let operations = Some(v1::PrepareRequest {
        stream: "stock-1".into(),
        operations: vec![r#"{"field": "n", "do": "increment"}"#.into()],
        ..Default::default()
    });
    let operate = v1::OperateRequest { operations, ..Default::default() };
    let mut aggregates = AggregatesClient::new(cluster.channel(0).await);
    assert_unknown(aggregates.operate(retried(operate)).await, "no id");

    let prepare = v1::PrepareTransactionRequest {
        name: "sink".into(),
        events: vec![event("stock-1")],
        ..Default::default()
    };
    let mut transactions = TransactionsClient::new(cluster.channel(0).await);
    assert_unknown(transactions.prepare(retried(prepare)).await, "no id");

    let many = [append, with_id("stock-2", 1)].into_iter().zip(1..).map(|(append, number)| {
        v1::AppendManyRequest { number, within_ms: 0, append: Some(append) }
    });
    let answers = events.append_many(retried(stream::iter(many))).await.unwrap().into_inner();
    let mut answers: Vec<_> = answers.try_collect().await.unwrap();
    answers.sort_by_key(|answer| answer.number);
    let is_written = answers.iter().map(|one| matches!(one.outcome, Some(Outcome::Appended(_))));
    assert_eq!(Vec::from_iter(is_written), [false, true]);
    assert_eq!(count(&cluster, 0, "stock-1", "true").await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_with_a_key_is_written_once_and_is_never_called_refused() {
    let cluster = Cluster::start(1).await;
    let mut events = cluster.events(0).await;
    let is_new = Some(expectation::Expected::NoStream(expectation::NoStream {}));
    let create = |id| v1::AppendRequest {
        expectations: vec![expect("order-1", is_new.clone())],
        ..with_id("order-1", id)
    };
    assert!(!events.append(retried(create(1))).await.unwrap().into_inner().repeated);
    assert!(events.append(retried(create(1))).await.unwrap().into_inner().repeated);
    assert_unknown(events.append(retried(create(2))).await, "order-1");
    assert!(matches!(
        reason(&events.append(create(2)).await.unwrap_err()),
        Reason::WrongRevisions(_)
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_not_taken_for_a_first_attempt_that_was_forgotten() {
    let cluster = Cluster::start_remembering("eu", &["eu"], 1, Default::default(), 4096).await;
    let mut events = cluster.events(0).await;
    let producer = Some(v1::Producer { id: vec![9; 16].into(), epoch: 1, sequence: 1 });
    let by_sequence = v1::AppendRequest { producer, ..append_of(vec![event("order-2")]) };
    events.append(by_sequence.clone()).await.unwrap();
    events.append(with_id("order-1", 255)).await.unwrap();
    for nth in 0..200 {
        events.append(with_id(&format!("other{nth}-1"), nth)).await.unwrap();
    }
    assert!(events.append(retried(with_id("order-1", 255))).await.unwrap().into_inner().repeated);
    let status = events.append(retried(by_sequence)).await.unwrap_err();
    assert!(matches!(reason(&status), Reason::Forgotten(_)), "{status:?}");
}

#[test]
fn a_busy_node_tells_the_policy_when_to_come_back() {
    let retry_after = Duration::from_millis(250);
    let busy = || {
        refusal_status(Refusal::Overloaded {
            is_queue: false,
            what: "bytes".into(),
            retry_after,
            why: "busy".into(),
        })
    };
    for status in [busy(), in_doubt(busy())] {
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.metadata().get("grpc-retry-pushback-ms").unwrap(), "250");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_linearizable_read_at_any_node_sees_what_was_acknowledged() {
    let cluster = Cluster::start(3).await;
    client_of(&cluster).define(DEFINITION).await.unwrap();
    let leader = cluster.leader();
    let mut events = cluster.events(leader).await;
    let mut aggregates = AggregatesClient::new(cluster.channel((leader + 1) % 3).await);
    for written in 1..=60 {
        events.append(append_of(vec![event("stock-1")])).await.unwrap();
        if written % 2 == 0 {
            assert_eq!(count(&cluster, written % 3, "stock-1", "true").await.unwrap(), written);
        } else {
            let get = v1::GetAggregateRequest { stream: "stock-1".into(), ..Default::default() };
            let shown = aggregates.get(linearizable(get, "true")).await.unwrap().into_inner();
            assert_eq!(shown.events, written as u64);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_refuses_only_a_linearizable_read() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader();
    cluster.events(leader).await.append(append_of(vec![event("order-1")])).await.unwrap();
    for other in (0..3).filter(|node| *node != leader) {
        cluster.shards[other].raft().shutdown().await;
    }
    assert_eq!(count(&cluster, leader, "order-1", "false").await.unwrap(), 1);
    let status = count(&cluster, leader, "order-1", "true").await.unwrap_err();
    assert!(matches!(reason(&status), Reason::NotLeader(_)), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_in_one_call_has_the_results_of_two() {
    let cluster = Cluster::start(1).await;
    let client = client_of(&cluster);
    client.define(DEFINITION).await.unwrap();
    let add = |stream: &str, field: &str| {
        client.aggregate(stream).operate([Operation::increment(field, 1)])
    };
    let prepares = || {
        let calls = cluster.apis[0].gateway.admission().calls().all();
        let of_prepare = calls.filter(|(method, _, _)| method.name().ends_with("Prepare"));
        of_prepare.map(|(_, _, durations)| durations.total()).sum::<u64>()
    };
    let first = add("stock-1", "n").await.unwrap();
    let second = add("stock-1", "n").await.unwrap();
    let unknown = add("other-1", "n").await.unwrap_err();
    assert!(matches!(unknown, AppendError::NoDefinition { .. }), "{unknown:?}");
    let wrong = add("stock-1", "x").await.unwrap_err();
    assert!(matches!(wrong.refusal(), Some(Refusal::Invalid(_))), "{wrong:?}");
    assert_eq!(prepares(), 0);
    // A retry takes two calls, whatever the first attempt took.
    for appended in [first, second] {
        assert!(add("stock-1", "n").retry_of(appended.retry_key).await.unwrap().repeated);
    }
    assert_eq!(client.aggregate("stock-1").get().await.unwrap().value["n"], 2);
}
