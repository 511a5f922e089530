//! The services as callers meet them: over gRPC, at the nodes of a small region.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::TokioNet;
use anabranch_core::event::ProducerTag;
use anabranch_core::{Context, Limits, ProducerId, Refusal, SessionToken};
use anabranch_gateway::route::{Ask, Leaders, Repeat};
use anabranch_gateway::{Failed, Settings};
use anabranch_proto::v1::aggregates_client::AggregatesClient;
use anabranch_proto::v1::cluster_client::ClusterClient;
use anabranch_proto::v1::read_request::{All, Target};
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::refusal::Reason;
use anabranch_proto::v1::{self, expectation};
use anabranch_raft::{Leadership, Node};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::cluster::{Cluster, SOON};
use super::{append_of, event, expect, reason};

fn read_all() -> v1::ReadRequest {
    v1::ReadRequest { target: Some(Target::All(All {})), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_appended_over_grpc_is_read_back_and_retries_are_recognised() {
    let cluster = Cluster::start(1).await;
    let mut events = cluster.events(0).await;
    let producer = ProducerTag { id: ProducerId([9; 16]), epoch: 1, sequence: 1 };
    let with_payload =
        |text: &'static str| v1::NewEvent { payload: text.as_bytes().into(), ..event("cart-1") };
    let message = v1::AppendRequest {
        producer: Some(producer.into()),
        ..append_of(vec![with_payload("a"), event("order-1"), with_payload("b")])
    };
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let mut request = Request::new(message.clone());
    request.metadata_mut().insert("traceparent", trace.parse().unwrap());
    let response = timeout(SOON, events.append(request)).await.unwrap().unwrap();
    assert_eq!(response.metadata().get("anabranch-leader").unwrap(), &*cluster.addresses[0]);
    let first = response.into_inner();
    assert_eq!((first.events, first.position, first.repeated), (3, 0, false));
    assert_eq!(first.leader, cluster.addresses[0]);
    let revisions: Vec<_> = first.revisions.iter().map(|r| (&*r.stream, r.last_revision)).collect();
    assert_eq!(revisions, [("cart-1", 1), ("order-1", 0)]);

    let again = events.append(message).await.unwrap().into_inner();
    assert!(again.repeated);
    assert_eq!((&again.first, again.position), (&first.first, first.position));
    let other =
        v1::AppendRequest { producer: Some(producer.into()), ..append_of(vec![event("order-2")]) };
    let refused = events.append(other).await.unwrap_err();
    let Reason::Invalid(invalid) = reason(&refused) else { panic!("{refused:?}") };
    assert_eq!(invalid.field, "producer.sequence", "{}", refused.message());

    let request = v1::ReadRequest { session_token: first.session_token, ..read_all() };
    let mut frames = events.read(request).await.unwrap().into_inner();
    let Some(Frame::Batch(batch)) = frames.message().await.unwrap().unwrap().frame else {
        panic!("events come first")
    };
    let payloads: Vec<_> = batch.events.iter().map(|e| (&*e.stream, &e.payload[..])).collect();
    assert_eq!(payloads, [("cart-1", &b"a"[..]), ("order-1", b""), ("cart-1", b"b")]);
    assert!(batch.events.iter().all(|event| event.metadata["traceparent"] == trace));

    let stale = Some(expectation::Expected::Revision(0));
    let conflicting = v1::AppendRequest {
        expectations: vec![expect("cart-1", stale)],
        ..append_of(vec![event("cart-1")])
    };
    let refused = events.append(conflicting).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let Reason::WrongRevisions(wrong) = reason(&refused) else { panic!("{refused:?}") };
    assert_eq!(wrong.found[0].actual, Some(1));

    let far = v1::AppendRequest { regions: 2, ..append_of(vec![event("cart-1")]) };
    let refused = events.append(far).await.unwrap_err();
    assert!(matches!(reason(&refused), Reason::Invalid(i) if (i.limit, i.actual) == (1, 2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_passes_appends_on_once_and_a_subscriber_there_sees_them() {
    let cluster = Cluster::start(2).await;
    let follower = (0..2).find(|node| !cluster.leads(*node)).expect("one of two leads at most");
    let leader = &cluster.addresses[1 - follower];
    let mut events = cluster.events(follower).await;
    let mut frames = {
        let request = v1::ReadRequest { follow: true, heartbeat_ms: 200, ..read_all() };
        events.read(request).await.unwrap().into_inner()
    };
    let response = timeout(SOON, events.append(append_of(vec![event("cart-1")]))).await;
    let response = response.unwrap().unwrap();
    assert_eq!(response.metadata().get("anabranch-leader").unwrap(), &**leader);
    assert_eq!(response.get_ref().leader, *leader);
    let seen = timeout(SOON, async {
        loop {
            let frame = frames.message().await.unwrap().unwrap();
            if let Some(Frame::Batch(batch)) = frame.frame {
                return batch.events;
            }
        }
    });
    assert_eq!(seen.await.unwrap()[0].dot, response.get_ref().first);

    let mut passed_on = Request::new(append_of(vec![event("cart-1")]));
    passed_on.metadata_mut().insert("anabranch-forwarded", "1".parse().unwrap());
    let refused = events.append(passed_on).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(matches!(reason(&refused), Reason::NotLeader(known) if known.leader == *leader));

    let mut cluster_client = ClusterClient::new(cluster.channel(follower).await);
    let status = cluster_client.status(v1::StatusRequest { shard: 0 }).await.unwrap().into_inner();
    assert_eq!((&*status.region, status.position, status.nodes.len()), ("eu", 1, 2));
    assert_eq!(status.leader_address, *leader);
    assert_eq!(status.regions[0].link, "own");
    let print = v1::FingerprintRequest { shard: 0, buckets: (0..256).collect() };
    let print = cluster_client.fingerprint(print).await.unwrap().into_inner();
    assert_eq!((print.events, print.streams, print.buckets.len()), (1, 1, 256));
    assert_eq!(print.named[0].stream, "cart-1");
    assert_eq!(print.chains[0].seq, 1);
}
#[tokio::test(flavor = "multi_thread")]
async fn reflection_lists_every_service_that_is_served() {
    let cluster = Cluster::start(1).await;
    let mut client = ServerReflectionClient::new(cluster.channel(0).await);
    let list = MessageRequest::ListServices(String::new());
    let ask = ServerReflectionRequest { message_request: Some(list), ..Default::default() };
    let asked = client.server_reflection_info(tokio_stream::iter([ask])).await.unwrap();
    let answer = asked.into_inner().message().await.unwrap().unwrap();
    let Some(MessageResponse::ListServicesResponse(listed)) = answer.message_response else {
        panic!("{answer:?}")
    };
    let listed: Vec<_> = listed.service.into_iter().map(|service| service.name).collect();
    let classes = "anabranch.v1.Classes";
    for name in ["anabranch.v1.Events", classes, "anabranch.v1.Cluster", "grpc.health.v1.Health"] {
        assert!(listed.iter().any(|listed| listed == name), "{name} of {listed:?}");
    }
}

/// Sends what belongs to one method to another.
#[derive(Clone)]
struct Redirected {
    channel: Channel,
    path: &'static str,
}

impl tower::Service<http::Request<tonic::body::Body>> for Redirected {
    type Response = http::Response<tonic::body::Body>;
    type Error = tonic::transport::Error;
    type Future = <Channel as tower::Service<http::Request<tonic::body::Body>>>::Future;

    fn poll_ready(
        &mut self,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Self::Error>> {
        tower::Service::poll_ready(&mut self.channel, cx)
    }
    fn call(&mut self, mut request: http::Request<tonic::body::Body>) -> Self::Future {
        *request.uri_mut() = self.path.parse().unwrap();
        tower::Service::call(&mut self.channel, request)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_cannot_be_read_is_the_callers_fault_and_says_what_is_wrong() {
    let cluster = Cluster::start(1).await;
    let invalid = |status: &Status| {
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        match reason(status) {
            Reason::Invalid(invalid) => invalid,
            other => panic!("{other:?}"),
        }
    };
    // Field 1 is a number here, and a message there.
    let path = "http://cluster/anabranch.v1.Events/Append";
    let mut misdirected =
        ClusterClient::new(Redirected { channel: cluster.channel(0).await, path });
    let refused = misdirected.status(v1::StatusRequest { shard: 7 }).await.unwrap_err();
    let said = invalid(&refused);
    assert_eq!(said.field, "request");
    assert!(said.problem.starts_with("cannot be read: "), "{}", said.problem);

    let limit = Limits::DEFAULT.message_bytes();
    let payload = vec![0; limit + 1].into();
    let long = append_of(vec![v1::NewEvent { payload, ..event("a-1") }]);
    let said = invalid(&cluster.events(0).await.append(long).await.unwrap_err());
    assert_eq!(said.limit, limit as u64);
    assert!(said.actual > said.limit, "{said:?}");
    let health = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let mut client = HealthClient::new(cluster.channel(0).await);
    // A node updates its health in the background, so a new one may not report it yet.
    let late = Instant::now() + SOON;
    for service in ["", "anabranch.v1.Events", "anabranch.v1.Cluster"] {
        while client.check(health(service)).await.unwrap().get_ref().status()
            != ServingStatus::Serving
        {
            assert!(Instant::now() < late, "{service:?} does not serve");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test]
async fn a_leader_that_dies_with_an_append_leaves_it_unknown_and_what_it_said_is_passed_on() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            // It has read the append, maybe, when it dies.
            let (mut leader, _) = listener.accept().await.unwrap();
            let mut bytes = [0; 4096];
            for _ in 0..2 {
                let _ = tokio::io::AsyncReadExt::read(&mut leader, &mut bytes).await;
            }
        }
    });
    let leaders = Leaders::new(Arc::new(TokioNet), None, SOON);
    let (_seen, leadership) = watch::channel(Leadership::default());
    let append = async |address: &str, repeat| {
        let request = Request::new(append_of(vec![event("a-1")]));
        let asked = Ask::once("/anabranch.v1.Events/Append", request)
            .send(leaders.channel(address).unwrap());
        let slow = async {
            sleep(Duration::from_millis(7)).await;
            asked.await
        };
        leaders
            .hear(address, leadership.clone(), Instant::now() + SOON, repeat, slow)
            .await
            .unwrap_err()
    };
    let told = append(&address, Repeat::Never).await;
    assert_eq!(told.code(), Code::Unavailable, "{told:?}");
    assert!(matches!(reason(&told), Reason::Unknown(unknown) if unknown.waited_ms >= 7));
    let told = append(&address, Repeat::Allowed).await;
    assert!(told.code() == Code::Unavailable && told.details().is_empty(), "{told:?}");
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let told = append(&closed.local_addr().unwrap().to_string(), Repeat::Never).await;
    assert!(matches!(reason(&told), Reason::NotLeader(_)), "nothing was sent: {told:?}");

    let full = async { Err::<(), Status>(Failed::from(Refusal::DiskFull).into()) };
    let passed =
        leaders.hear("a:1", leadership.clone(), Instant::now() + SOON, Repeat::Allowed, full);
    let passed = passed.await.unwrap_err();
    assert_eq!(passed.code(), Code::ResourceExhausted);
    let says = "the disk is full; appends are refused until there is space again";
    assert_eq!(passed.message(), says);
    assert!(matches!(reason(&passed), Reason::Overload(hint) if hint.retry_after_ms > 0));
}

#[tokio::test]
async fn who_waits_for_a_leader_that_is_replaced_is_not_left_waiting() {
    let leaders = Leaders::new(Arc::new(TokioNet), None, SOON);
    let led_by = |id: u64| {
        let raft_address = format!("raft-{id}:1");
        let api_address = format!("api-{id}:1");
        let leader = Some((id, Node { raft_address, api_address }));
        Leadership { term: id, leader, ..Leadership::default() }
    };
    let (seen, leadership) = watch::channel(led_by(1));
    let hear = |answer: oneshot::Receiver<()>| {
        let answered = async move {
            answer.await.map(Response::new).map_err(|gone| Status::internal(gone.to_string()))
        };
        leaders.hear("api-1:1", leadership.clone(), Instant::now() + SOON, Repeat::Never, answered)
    };
    let (_frozen, silence) = oneshot::channel();
    let (alive, last_word) = oneshot::channel();
    let elects = async {
        // Nobody leads while votes are counted: the old leader may still answer.
        seen.send_replace(Leadership { term: 2, ..Leadership::default() });
        tokio::task::yield_now().await;
        seen.send_replace(led_by(2));
        alive.send(()).unwrap();
    };
    let (unheard, heard, ()) = tokio::join!(hear(silence), hear(last_word), elects);
    let unheard = unheard.unwrap_err();
    assert!(matches!(reason(&unheard), Reason::Unknown(_)), "{unheard:?}");
    assert!(unheard.message().contains("was replaced"), "{unheard:?}");
    assert!(heard.is_ok(), "{heard:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_waits_for_its_session_for_a_second_unless_it_says_otherwise() {
    let cluster = Cluster::start(1).await;
    let mut events = cluster.events(0).await;
    let appended = events.append(append_of(vec![event("a-1")])).await.unwrap().into_inner();
    let token = SessionToken::decode(appended.session_token).unwrap();
    let beyond = token.context.iter().map(|(origin, seq)| (origin.clone(), seq.plus(1)));
    let session_token = SessionToken { context: beyond.collect() }.encode();
    for (asked_ms, waits_ms) in [(0, 1_000..60_000), (1, 1..1_000)] {
        let session_token = session_token.clone();
        let request =
            v1::ReadRequest { session_token, session_deadline_ms: asked_ms, ..read_all() };
        let refused = events.read(request).await.unwrap_err();
        let Reason::NotCaughtUp(behind) = reason(&refused) else { panic!("{refused:?}") };
        assert!(waits_ms.contains(&behind.waited_ms), "{behind:?}");
    }
    let cut = v1::ReadRequest { session_token: session_token.slice(1..), ..read_all() };
    let refused = events.read(cut).await.unwrap_err();
    assert!(
        refused.message().contains("the checksum of session token does not match"),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_members_are_not_changed_at_the_api_unless_that_is_allowed() {
    let change = |cluster: &Cluster| {
        let leadership = cluster.shards[0].raft().leadership().borrow().clone();
        let (node, Node { raft_address, api_address }) = leadership.leader.expect("it leads");
        let voters = vec![v1::Member { node, raft_address, api_address }];
        v1::ChangeMembershipRequest { shard: 0, voters, moved: Vec::new() }
    };
    let closed = Cluster::start(1).await;
    let mut client = ClusterClient::new(closed.channel(0).await);
    let refused = client.change_membership(change(&closed)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    assert!(refused.message().contains("membership-on-api"), "{refused:?}");
    assert!(client.status(v1::StatusRequest { shard: 0 }).await.is_ok());

    let settings = Settings { membership_on_api: true, ..Settings::default() };
    let open = Cluster::start_with(1, settings).await;
    let mut client = ClusterClient::new(open.channel(0).await);
    let changed = client.change_membership(change(&open)).await.unwrap().into_inner();
    assert_eq!(changed.voters, [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_wrong_revision_of_an_append_is_told_however_many_there_are() {
    let cluster = Cluster::start(1).await;
    let most = Limits::DEFAULT.append_streams - 1;
    for (wrong, bytes) in [(20, 20), (100, 20), (most, 20), (most, 500)] {
        let exists = || Some(expectation::Expected::Exists(expectation::Exists {}));
        let name = |nth: usize| format!("{nth:04}-{}", "x".repeat(bytes - 5));
        let expectations = (0..wrong).map(|nth| expect(&name(nth), exists())).collect();
        let message = v1::AppendRequest { expectations, ..append_of(vec![event("a-1")]) };
        let refused = cluster.events(0).await.append(message).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
        let Reason::WrongRevisions(told) = reason(&refused) else { panic!("{refused:?}") };
        assert_eq!(told.found.len() + told.more as usize, wrong);
        assert!(told.found.len() >= wrong.min(20).min(2_000 / bytes), "{}", told.more);
        assert!(refused.message().starts_with("0000-x"), "{}", refused.message());
        assert!(refused.message().len() < 500, "{}", refused.message());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_are_prepared_when_the_node_holds_what_their_client_has_written_and_seen() {
    let cluster = Cluster::start(1).await;
    let mut aggregates = AggregatesClient::new(cluster.channel(0).await);
    let definition = r#"{"category": "s", "version": 1, "fields": {"todo": "list"}}"#;
    let definition = definition.as_bytes().into();
    aggregates.define(v1::DefineRequest { definition, ..Default::default() }).await.unwrap();
    let insert = |at: u64| v1::PrepareRequest {
        stream: "s-1".into(),
        operations: vec![format!(r#"{{"field":"todo","do":"insert","value":{at},"at":{at}}}"#)],
        ..Default::default()
    };
    let operate = |at: u64| {
        let mut aggregates = aggregates.clone();
        let operations = Some(insert(at));
        let request = v1::OperateRequest { operations, ..Default::default() };
        async move { aggregates.operate(request).await.unwrap().into_inner().session_token }
    };
    let beyond = |token| {
        let token = SessionToken::decode(token).unwrap();
        let next = token.context.iter().map(|(origin, seq)| (origin.clone(), seq.plus(1)));
        SessionToken { context: next.collect() }.encode()
    };
    let mut token = operate(0).await;
    type Carry = fn(&mut v1::PrepareRequest, bytes::Bytes);
    let carries: [Carry; 2] =
        [|request, token| request.session_token = token, |request, token| request.observed = token];
    for (at, carry) in (1..).zip(carries) {
        // It is sent before what it has seen is there: the list lacks an element for this place, too.
        let mut request = v1::PrepareRequest { deadline_ms: 30_000, ..insert(at + 1) };
        carry(&mut request, beyond(token));
        let short = v1::PrepareRequest { deadline_ms: 1, ..request.clone() };
        let refused = aggregates.clone().prepare(short).await.unwrap_err();
        assert!(matches!(reason(&refused), Reason::NotCaughtUp(_)), "{refused:?}");
        let waiting = tokio::spawn({
            let mut aggregates = aggregates.clone();
            async move { aggregates.prepare(request).await }
        });
        sleep(Duration::from_millis(50)).await;
        token = operate(at).await;
        timeout(SOON, waiting).await.unwrap().unwrap().expect("it waits");
    }

    let get = v1::GetAggregateRequest { stream: "s-1".into(), ..Default::default() };
    let now = aggregates.get(get.clone()).await.unwrap().into_inner();
    assert_eq!((now.events, &now.session_token), (3, &token), "exactly what is shown");
    let seen = aggregates.get(v1::GetAggregateRequest { r#final: true, ..get }).await.unwrap();
    let cut = Context::try_from(seen.get_ref().cut.clone().unwrap()).unwrap();
    assert_eq!(seen.get_ref().session_token, SessionToken { context: cut }.encode());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bounded_counter_is_counted_up_and_down_like_others_but_never_below_what_is_there() {
    let cluster = Cluster::start(1).await;
    let mut aggregates = AggregatesClient::new(cluster.channel(0).await);
    let fields = r#"{"left": "bounded-counter", "tags": "or-set"}"#;
    let definition = format!(r#"{{"category": "s", "version": 1, "fields": {fields}}}"#);
    aggregates
        .define(v1::DefineRequest { definition: definition.into(), ..Default::default() })
        .await
        .unwrap();
    let operate = |operations: &[&str]| {
        let mut aggregates = aggregates.clone();
        let operations = operations.iter().map(|text| (*text).to_owned()).collect();
        let operations =
            Some(v1::PrepareRequest { stream: "s-1".into(), operations, ..Default::default() });
        let request = v1::OperateRequest { operations, ..Default::default() };
        async move { aggregates.operate(request).await }
    };
    let by = |by: i64| format!(r#"{{"field":"left","do":"increment","by":{by}}}"#);
    operate(&[&by(5), &by(-2)]).await.unwrap();
    let short = operate(&[&by(-2), &by(-2)]).await.unwrap_err();
    match reason(&short) {
        Reason::RightsShort(short) => {
            let stream = short.stream.as_str();
            let field = short.field.as_str();
            assert_eq!((stream, field, short.wanted, short.held), ("s-1", "left", 2, 1));
        }
        other => panic!("{other:?}"),
    }
    let cleared = operate(&[r#"{"field":"left","do":"clear"}"#]).await.unwrap_err();
    assert!(cleared.message().contains("it supports earn, spend, pass"), "{cleared:?}");
    let least = operate(&[&by(i64::MIN)]).await.unwrap_err();
    assert!(
        least.message().contains("operations[0]: a bounded counter takes whole numbers below 2^63"),
        "{least:?}"
    );

    let get = v1::GetAggregateRequest { stream: "s-1".into(), ..Default::default() };
    let shown = async || {
        let shown = aggregates.clone().get(get.clone()).await.unwrap().into_inner();
        let value: serde_json::Value = serde_json::from_slice(&shown.value).unwrap();
        serde_json::json!([value["left"]["value"], value["tags"], shown.events]).to_string()
    };
    assert_eq!(shown().await, "[3,[],1]", "nothing refused is in");

    let tag = r#"{"field":"tags","do":"add","value":1}"#;
    operate(&[&by(-4), tag]).await.unwrap_err();
    assert_eq!(shown().await, "[3,[],1]", "a request is refused whole");
    operate(&[&by(-3), tag]).await.unwrap();
    assert_eq!(shown().await, "[0,[1],2]");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_shows_what_it_has_acknowledged() {
    let cluster = Cluster::start(3).await;
    let follower = (cluster.leader() + 1) % 3;
    let mut events = cluster.events(follower).await;
    for appended in 1..=50 {
        events.append(append_of(vec![event("cart-1")])).await.unwrap();
        assert_eq!(cluster.shards[follower].state().region(|region| region.position()), appended);
    }
}
