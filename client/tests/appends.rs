//! Tests of appends with nodes that answer from a script.

mod support;

use std::future::IntoFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anabranch_client::{
    AppendError, Client, Condition, Doubt, EventQuery, Expect, Refusal, Regions, event,
};
use anabranch_proto::convert::refused;
use anabranch_proto::v1;
use anabranch_proto::v1::refusal::{self, Reason};
use support::{Answer, Node, SHORT, token};
use tokio::net::TcpStream;
use tonic::{Code, Status};

fn gone() -> Answer {
    Answer::Refuse(Status::unavailable("the leader is gone"))
}

fn client(nodes: &[&Node]) -> Client {
    let addresses = nodes.iter().map(|node| node.address.clone());
    Client::builder().region("us", addresses).seed(1).build().unwrap()
}

#[tokio::test]
async fn an_unanswered_append_is_retried_as_the_same_one_and_yields_the_first_result() {
    let node = Node::start().await;
    node.on_append(gone());
    let client = client(&[&node]);
    let appended = client.append("cart-1", event("Happened")).await.unwrap();
    assert!(appended.repeated);
    assert_eq!(appended.revision_of("cart-1"), Some(0));
    let sent = node.appended();
    assert_eq!(sent.len(), 2);
    assert_eq!(sent[0].producer, sent[1].producer, "the same triple");
    assert_eq!(client.session().token(), token(&[("us", 1)]), "the session has seen the write");

    client.append("cart-1", event("Happened")).await.unwrap();
    let sequence = |at: usize| node.appended()[at].producer.clone().unwrap().sequence;
    assert_eq!((sequence(0), sequence(2)), (1, 2), "another append is another sequence");
}

#[tokio::test]
async fn an_append_sends_the_session_and_names_the_region_that_answered() {
    let node = Node::start().await;
    let client = client(&[&node]);
    client.session().merge(&token(&[("eu", 5)])).unwrap();
    for _ in 0..2 {
        let appended = client.append("cart-1", event("Happened")).await.unwrap();
        assert_eq!(appended.region(), "us");
    }
    let sent: Vec<_> = node.appended().into_iter().map(|append| append.session_token).collect();
    assert_eq!(sent, [token(&[("eu", 5)]), token(&[("eu", 5), ("us", 1)])]);
}

#[tokio::test]
async fn a_node_without_lanes_gets_all_appends_by_grpc_and_is_asked_for_a_lane_once() {
    let node = Node::start().await;
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&connections);
    let dial = move |uri: http::Uri| {
        counted.fetch_add(1, Ordering::Relaxed);
        TcpStream::connect(uri.authority().unwrap().to_string())
    };
    let client = Client::builder().region("us", [&node.address]).connector(dial).build().unwrap();
    for _ in 0..50 {
        assert!(!client.append("cart-1", event("Happened")).await.unwrap().repeated);
    }
    assert_eq!((node.appended().len(), connections.load(Ordering::Relaxed)), (50, 2));
}

#[tokio::test]
async fn a_conflict_is_typed_and_not_retried() {
    let node = Node::start().await;
    let expectation = v1::Expectation {
        stream: "cart-1".into(),
        expected: Some(v1::expectation::Expected::Revision(3)),
    };
    let conflict = refusal::WrongRevision { expectation: Some(expectation), actual: Some(5) };
    let reason = Reason::WrongRevisions(refusal::WrongRevisions { found: vec![conflict], more: 0 });
    node.on_append(Answer::Refuse(refused(Code::FailedPrecondition, "conflict", reason)));
    let append = client(&[&node]).append("cart-1", event("Happened"));
    let error = append.expect(Expect::Revision(3)).await.unwrap_err();
    let Some(Refusal::WrongRevision { found, .. }) = error.refusal() else { panic!("{error}") };
    let expectation = &found[0].expectation;
    assert_eq!((&*expectation.stream, expectation.expected), ("cart-1", Expect::Revision(3)));
    assert_eq!(found[0].actual, Some(5));
    assert_eq!(node.appended().len(), 1);
}

#[tokio::test]
async fn the_leader_that_is_named_is_followed_and_remembered() {
    let follower = Node::start().await;
    let leader = Node::start().await;
    // Nodes announce their addresses without a scheme.
    let address = leader.address.trim_start_matches("http://").to_owned();
    let reason = Reason::NotLeader(refusal::NotLeader { leader: address });
    follower.on_append(Answer::Refuse(refused(Code::Unavailable, "not the leader", reason)));
    // A client begins at a random node. The server's tests cover a leader that the client was not given.
    let client = loop {
        leader.script.lock().appended.clear();
        let both = Client::builder().region("us", [&follower.address, &leader.address]);
        let client = both.build().unwrap();
        client.append("cart-1", event("Happened")).await.unwrap();
        if !follower.appended().is_empty() {
            break client;
        }
    };
    client.append("cart-1", event("Happened")).await.unwrap();
    assert_eq!((follower.appended().len(), leader.appended().len()), (1, 2));
}

#[tokio::test]
async fn an_append_without_an_answer_until_the_deadline_is_unknown_and_can_be_retried() {
    let node = Node::start().await;
    node.on_append(Answer::Hang);
    let client = client(&[&node]);
    let append = client.append("cart-1", event("Happened")).timeout(SHORT);
    let error = append.await.unwrap_err();
    let AppendError::Unknown { retry_key, waited, doubt: Doubt::NoAnswer { .. } } = error else {
        panic!("{error}");
    };
    assert!(waited >= SHORT, "{waited:?}");
    let retried = client.append("cart-1", event("Happened")).retry_of(retry_key).await.unwrap();
    assert!(retried.repeated, "the same triple");
}

#[tokio::test]
async fn a_refusal_after_an_unanswered_attempt_stays_unknown() {
    let node = Node::start().await;
    let reason = Reason::WrongRevisions(refusal::WrongRevisions::default());
    node.on_append(gone());
    node.on_append(Answer::Refuse(refused(Code::FailedPrecondition, "conflict", reason)));
    let error = client(&[&node]).append("cart-1", event("Happened")).await.unwrap_err();
    let AppendError::Unknown { doubt: Doubt::RefusedLater { .. }, .. } = error else {
        panic!("{error}");
    };
}

#[tokio::test]
async fn an_overloaded_region_is_asked_again_after_the_time_that_it_named() {
    let node = Node::start().await;
    let busy = refusal::Overload { what: "log".into(), retry_after_ms: 150, is_queue: false };
    let status = refused(Code::ResourceExhausted, "busy", Reason::Overload(busy));
    node.on_append(Answer::Refuse(status));
    let asked = tokio::time::Instant::now();
    let appended = client(&[&node]).append("cart-1", event("Happened")).await;
    assert!(appended.is_ok() && asked.elapsed() >= Duration::from_millis(150));
}

#[tokio::test]
async fn an_unanswered_append_is_not_sent_to_another_region_unless_that_is_allowed() {
    let home = Node::start().await;
    let other = Node::start().await;
    let client = Client::builder()
        .region("us", [home.address.clone()])
        .fallback_region("eu", [other.address.clone()])
        .region_patience(Duration::ZERO)
        .build()
        .unwrap();
    for _ in 0..100 {
        home.on_append(gone());
    }
    let append = || client.append("cart-1", event("Happened")).timeout(SHORT);
    assert!(append().await.unwrap_err().is_unknown());
    assert!(other.appended().is_empty());
    append().retry_elsewhere(true).await.unwrap();
    assert_eq!(other.appended().len(), 1);
}

#[tokio::test]
async fn a_home_that_is_away_moves_neither_the_append_nor_the_client() {
    let own = Node::start().await;
    let other = Node::start().await;
    let client = Client::builder()
        .region("us", [own.address.clone()])
        .fallback_region("eu", [other.address.clone()])
        .region_patience(Duration::from_secs(60))
        .build()
        .unwrap();
    let away = || {
        let away = refusal::HomeUnreachable {
            stream: "user-1".into(),
            home: "eu".into(),
            epoch: 1,
            region: "us".into(),
        };
        Answer::Refuse(refused(Code::Unavailable, "", Reason::HomeUnreachable(away)))
    };
    own.on_append(away()).on_append(away());
    let error = client.append("user-1", event("Named")).fail_fast(true).await.unwrap_err();
    assert!(matches!(error.refusal(), Some(Refusal::HomeUnreachable { .. })), "{error}");
    assert_eq!(client.append("user-1", event("Named")).await.unwrap().region(), "us");
    assert!(other.appended().is_empty());
}

#[tokio::test]
async fn new_appends_leave_a_frozen_region_while_one_in_doubt_stays() {
    // The system accepts connections, and nothing reads them.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let other = Node::start().await;
    let client = Client::builder()
        .region("us", [frozen.local_addr().unwrap().to_string()])
        .fallback_region("eu", [other.address.clone()])
        .attempt_timeout(Duration::from_secs(600))
        .region_patience(Duration::ZERO)
        .build()
        .unwrap();
    let first = client.append("cart-1", event("First")).timeout(Duration::from_secs(600));
    assert!(first.fail_fast(true).await.unwrap_err().is_unknown());
    assert_eq!(client.append("cart-1", event("Second")).await.unwrap().region(), "eu");
    assert_eq!(other.appended().len(), 1);
}

#[tokio::test]
async fn an_append_without_a_condition_moves_to_a_fallback_region_if_it_was_never_sent() {
    let other = Node::start().await;
    let (_kept, address) = support::vacant();
    let client = Client::builder()
        .region("us", [address])
        .fallback_region("eu", [other.address.clone()])
        .build()
        .unwrap();
    let append = || client.append("cart-1", event("Happened")).timeout(SHORT);
    let error = append().expect(Expect::NoStream).await.unwrap_err();
    assert!(matches!(error, AppendError::Unavailable { .. }), "{error}: refused, not unknown");
    let appended = append().await.unwrap();
    assert_eq!(appended.retry_key.region, "eu");
}

#[tokio::test]
async fn only_a_strict_condition_moves_to_a_fallback_region() {
    let other = Node::start().await;
    let (_kept, address) = support::vacant();
    let builder = Client::builder().region("us", [address]);
    let client = builder.fallback_region("eu", [other.address.clone()]).build().unwrap();
    let append = |strict| {
        let condition = Condition::new(EventQuery::new(&[], &["tea"])).strict(strict);
        client.append("cart-1", event("Happened")).condition(condition)
    };
    for moved in 0..2 {
        append(false).timeout(SHORT).await.unwrap_err();
        assert_eq!(other.appended().len(), moved);
        assert_eq!(append(true).await.unwrap().region(), "eu");
    }
}

#[tokio::test]
async fn an_append_that_may_have_been_sent_before_stays_in_the_own_region() {
    let other = Node::start().await;
    let (_kept, address) = support::vacant();
    let builder = Client::builder().region("us", [address]);
    let client = builder.fallback_region("eu", [other.address.clone()]).build().unwrap();
    let again = || client.append("cart-1", event("Happened")).first_sent(Duration::MAX);
    for moved in 0..2 {
        again().timeout(SHORT).await.unwrap_err();
        assert_eq!(other.appended().len(), moved);
        assert_eq!(again().retry_elsewhere(true).await.unwrap().region(), "eu");
    }
}

#[tokio::test]
async fn durable_in_too_few_regions_is_neither_refused_nor_unknown() {
    let node = Node::start().await;
    let appended = v1::AppendResponse {
        first: Some((&support::dot("us", 7)).into()),
        events: 1,
        session_token: token(&[("us", 7)]),
        ..Default::default()
    };
    let short = refusal::RegionsShort {
        wanted: 2,
        reached: 1,
        appended: Some(appended),
        missing: Vec::new(),
    };
    let status = refused(Code::DeadlineExceeded, "short", Reason::RegionsShort(short));
    node.on_append(Answer::Refuse(status));
    let client = client(&[&node]);
    let append = client.append("cart-1", event("Happened")).acknowledge(Regions(2), SHORT);
    let error = append.await.unwrap_err();
    assert!(!error.is_refused() && !error.is_unknown());
    let AppendError::RegionsShort { appended, .. } = error else { panic!("{error}") };
    assert_eq!(appended.first, support::dot("us", 7));
    assert_eq!(client.session().token(), token(&[("us", 7)]));
    assert_eq!(node.appended()[0].regions, 2);
}

#[tokio::test]
async fn other_regions_are_awaited_for_the_requested_time_and_only_if_requested() {
    let node = Node::start().await;
    let client = client(&[&node]);
    const FAR: Duration = Duration::from_secs(60);
    let append = |regions, within| {
        client.append("cart-1", event("Happened")).acknowledge(Regions(regions), within)
    };
    append(2, Duration::ZERO).await.unwrap();
    append(2, Duration::from_millis(700)).await.unwrap();
    append(1, FAR).await.unwrap();
    let asked: Vec<_> =
        node.appended().iter().map(|a| (a.regions, a.regions_deadline_ms)).collect();
    assert_eq!(asked, [(2, 1), (2, 700), (1, 0)], "0 would mean the whole time of the call");

    node.on_append(Answer::Hang);
    let own = append(1, FAR).timeout(SHORT).into_future();
    let own = tokio::time::timeout(FAR / 2, own).await.expect("other regions are not waited for");
    assert!(own.unwrap_err().is_unknown());
}

fn forgotten() -> Answer {
    let reason = Reason::Forgotten(refusal::Forgotten { until_unix_ms: 7 });
    Answer::Refuse(refused(Code::FailedPrecondition, "forgotten", reason))
}

#[tokio::test]
async fn only_an_append_that_may_have_been_written_sends_its_age() {
    let node = Node::start().await;
    let busy = Reason::Overload(refusal::Overload {
        what: "log".into(),
        retry_after_ms: 1,
        is_queue: false,
    });
    node.on_append(Answer::Refuse(refused(Code::ResourceExhausted, "busy", busy)));
    node.on_append(gone());
    let client = client(&[&node]);
    let retry_key = client.append("cart-1", event("Happened")).await.unwrap().retry_key;
    let again = || client.append("cart-1", event("Happened"));
    again().retry_of(retry_key).await.unwrap();
    again().first_sent(Duration::from_secs(60)).await.unwrap();
    again().first_sent(Duration::MAX).await.unwrap();
    let said: Vec<_> = node.appended().iter().map(|append| append.first_sent_ms_ago).collect();
    assert_eq!(said[..2], [0, 0], "the first attempt had no effect");
    assert!(said[2] > 0 && said[3] >= said[2] && said[4] >= 60_000, "{said:?}");
    assert_eq!(said[5], u64::MAX);
}

#[tokio::test]
async fn an_append_that_was_never_written_continues_with_another_sequence() {
    let node = Node::start().await;
    node.on_append(forgotten());
    let client = client(&[&node]);
    let appended = client.append("cart-1", event("Happened")).await.unwrap();
    let tags: Vec<_> = node.appended().iter().map(|append| append.producer.clone()).collect();
    assert!(tags.len() == 2 && tags[0] != tags[1], "{tags:?}");
    assert_eq!(Some(appended.retry_key.tag.into()), tags[1]);
    // An append that may have been written never gets another sequence.
    node.on_append(gone());
    node.on_append(forgotten());
    let error = client.append("cart-1", event("Happened")).await.unwrap_err();
    assert!(matches!(error, AppendError::Forgotten { until_unix_ms: 7 }), "{error}");
    assert!(error.is_unknown() && node.appended().len() == 4);
}
