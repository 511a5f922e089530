//! Calls that share a lane, or one call of gRPC.

use std::io;

use anabranch_base::admission;
use anabranch_gateway::Settings;
use anabranch_proto::Message;
use anabranch_proto::lane::{ANSWER, CANCEL, Call, FAILED, Head, NOT_TAKEN, PING, USED_FOR, Wire};
use anabranch_proto::v1::aggregates_client::AggregatesClient;
use anabranch_proto::v1::append_many_response::{Failed, Outcome};
use anabranch_proto::v1::groups_client::GroupsClient;
use anabranch_proto::v1::{self, AppendRequest, FetchRequest, SettleRequest, settlement};
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use tokio::net::TcpStream;
use tokio::time::{advance, pause, resume, timeout};
use tonic::Code;

use super::cluster::{Cluster, SOON};
use super::{append_of, event};

const GROUP: &str = "mail";

struct Lane(Wire<TcpStream>);

impl Lane {
    /// Returns a node that holds one event, and a lane to it.
    async fn start(settings: Settings, regions: &[&str]) -> (Cluster, Self) {
        let cluster = Cluster::start_region("eu", regions, 1, settings).await;
        cluster.events(0).await.append(append()).await.unwrap();
        let wire = open(&cluster).await.unwrap();
        (cluster, Self(wire))
    }

    fn send<Q: Call>(&mut self, number: u32, within_ms: u32, request: &Q) {
        self.0.put(Head { kind: Q::KIND, number, within_ms }.frame(request));
    }

    async fn expect<A: Message + Default>(&mut self, number: u32, kind: u8) -> A {
        let (head, message) = timeout(SOON, self.0.next(true)).await.unwrap().unwrap().unwrap();
        assert_eq!((head.number, head.kind), (number, kind), "{message:?}");
        A::decode(message).unwrap()
    }

    async fn call<Q: Call>(&mut self, request: Q) -> Q::Answer {
        self.send(0, 0, &request);
        self.expect(0, ANSWER).await
    }
}

async fn open(cluster: &Cluster) -> io::Result<Wire<TcpStream>> {
    Wire::open(TcpStream::connect(&cluster.addresses[0]).await?, "", usize::MAX).await
}

async fn create_group(cluster: &Cluster) {
    let create = v1::CreateGroupRequest { group: GROUP.to_owned(), ..Default::default() };
    GroupsClient::new(cluster.channel(0).await).create(create).await.unwrap();
}

fn fetch(member: u64) -> FetchRequest {
    FetchRequest { group: GROUP.to_owned(), member, number: 1, credits: 9, ..Default::default() }
}

fn append() -> AppendRequest {
    append_of(vec![event("cart-1")])
}

/// Returns an append that waits for a region that never answers.
fn stuck() -> AppendRequest {
    AppendRequest { regions: 2, ..append() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lane_appends_fetches_and_settles_and_each_call_is_counted() {
    let (cluster, mut lane) = Lane::start(Settings::default(), &["eu"]).await;
    create_group(&cluster).await;
    assert_eq!(lane.call(append()).await.revisions[0].last_revision, 1);

    let receipt = lane.call(fetch(1)).await.deliveries.remove(0).receipt;
    let done =
        v1::Settlement { receipt, outcome: settlement::Outcome::Done.into(), ..Default::default() };
    let settle =
        SettleRequest { group: GROUP.to_owned(), settlements: vec![done], ..Default::default() };
    assert_eq!(lane.call(settle.clone()).await.refused.len(), 0);
    assert_eq!(lane.call(settle).await.refused.len(), 1);
    let calls = cluster.apis[0].gateway.admission().calls().all();
    let done = calls.filter(|(_, to, all)| *to == admission::Outcome::Ok && all.total() > 0);
    let done: Vec<_> = done.map(|(method, _, all)| (method.name(), all.total())).collect();
    assert_eq!(done, [("Append", 2), ("Fetch", 1), ("Settle", 2), ("Create", 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_calls_are_refused_and_the_lane_goes_on() {
    let (_cluster, mut lane) = Lane::start(Settings::default(), &["eu"]).await;
    lane.0.put(Head::new(99, 1).frame(&()));
    lane.expect::<()>(1, NOT_TAKEN).await;
    let not_an_append = Bytes::from_static(b"\xff");
    lane.0.put(Head::new(AppendRequest::KIND, 2).frame(&not_an_append));
    let failed: Failed = lane.expect(2, FAILED).await;
    assert!(failed.message.starts_with("request: cannot be read"), "{failed:?}");
    lane.send(3, 0, &append_of(Vec::new()));
    assert_eq!(lane.expect::<Failed>(3, FAILED).await.code, Code::InvalidArgument as i32);
    lane.0.put(Head::new(PING, 0).frame(&()));
    lane.expect::<()>(0, PING).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_is_cancelled_takes_no_events() {
    let (cluster, mut lane) = Lane::start(Settings::default(), &["eu"]).await;
    create_group(&cluster).await;
    lane.send(1, 0, &fetch(1));
    lane.0.put(Head::new(CANCEL, 1).frame(&()));
    assert_eq!(lane.expect::<Failed>(1, FAILED).await.code, Code::Cancelled as i32);
    assert_eq!(lane.call(fetch(2)).await.deliveries.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn lanes_leave_half_of_the_connections_to_grpc() {
    let cluster =
        Cluster::start_with(1, Settings { connections_max: 4, ..Settings::default() }).await;
    let lanes = [open(&cluster).await, open(&cluster).await, open(&cluster).await];
    assert_eq!(lanes.each_ref().map(Result::is_ok), [true, true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_call_holds_others_up_only_at_the_limit_of_calls() {
    for (streams_per_connection, order) in
        [(2, [(2, ANSWER), (1, FAILED)]), (1, [(1, FAILED), (2, ANSWER)])]
    {
        let settings = Settings { streams_per_connection, ..Settings::default() };
        let (_cluster, mut lane) = Lane::start(settings, &["eu", "us"]).await;
        lane.send(1, 2_000, &stuck());
        lane.send(2, 0, &append());
        for (number, kind) in order {
            lane.expect::<()>(number, kind).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_takes_no_more_calls_and_answers_those_it_has_begun() {
    let (cluster, mut lane) = Lane::start(Settings::default(), &["eu", "us"]).await;
    lane.send(1, 3_000, &stuck());
    lane.call(append()).await;
    cluster.apis[0].gateway.stop();
    // The lane may be in the middle of a turn, and notices the stop at its next one.
    lane.0.put(Head::new(PING, 0).frame(&()));
    lane.expect::<()>(0, PING).await;
    lane.send(2, 0, &append());
    lane.expect::<()>(2, NOT_TAKEN).await;
    lane.expect::<()>(1, FAILED).await;
    assert!(timeout(SOON, lane.0.next(true)).await.unwrap().is_err());
    assert_eq!(cluster.shards[0].state().region(|region| region.position()), 3);
}

#[tokio::test]
async fn a_node_ends_a_lane_that_its_client_keeps_for_too_long() {
    let (_cluster, mut lane) = Lane::start(Settings::default(), &["eu"]).await;
    let skip = async |time| {
        pause();
        advance(time).await;
        resume();
    };
    skip(USED_FOR).await;
    lane.0.put(Head::new(PING, 0).frame(&()));
    lane.expect::<()>(0, PING).await;
    skip(USED_FOR).await;
    assert!(timeout(SOON, lane.0.next(true)).await.unwrap().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_that_share_a_call_of_grpc_get_their_own_answers() {
    let (cluster, _) = Lane::start(Settings::default(), &["eu"]).await;
    let asked = [(1, Some(append())), (2, None)].map(|(number, append)| v1::AppendManyRequest {
        number,
        within_ms: 0,
        append,
    });
    let answers = cluster.events(0).await.append_many(stream::iter(asked)).await.unwrap();
    let answers: Vec<_> = answers.into_inner().try_collect().await.unwrap();
    assert_eq!(answers.len(), 2);
    for v1::AppendManyResponse { number, outcome } in answers {
        assert_eq!(matches!(outcome, Some(Outcome::Appended(_))), number == 1, "{outcome:?}");
    }
}

/// Defines posts, and returns the client that did so.
async fn define_posts(cluster: &Cluster) -> AggregatesClient<tonic::transport::Channel> {
    let mut aggregates = AggregatesClient::new(cluster.channel(0).await);
    let definition = r#"{"category": "post", "version": 1, "fields": {"likes": "pn-counter"}}"#;
    let definition = v1::DefineRequest { definition: definition.into(), ..Default::default() };
    aggregates.define(definition).await.unwrap();
    aggregates
}

fn increment(id: u8, field: &str) -> v1::OperateRequest {
    let operations = vec![format!(r#"{{"field": "{field}", "do": "increment", "by": 1}}"#)];
    let stream = "post-1".to_owned();
    let operations = Some(v1::PrepareRequest { stream, operations, ..Default::default() });
    v1::OperateRequest { operations, id: vec![id; 16].into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_on_a_lane_count_once_each() {
    let (cluster, mut lane) = Lane::start(Settings::default(), &["eu"]).await;
    let mut aggregates = define_posts(&cluster).await;
    for (id, is_repeated) in [(1, false), (2, false), (1, true)] {
        assert_eq!(lane.call(increment(id, "likes")).await.repeated, is_repeated);
    }
    lane.send(1, 0, &increment(3, "unknown"));
    assert_eq!(lane.expect::<Failed>(1, FAILED).await.code, Code::InvalidArgument as i32);
    let read = v1::GetAggregateRequest { stream: "post-1".into(), ..Default::default() };
    assert_eq!(aggregates.get(read).await.unwrap().into_inner().value, r#"{"likes":2}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_that_share_a_call_of_grpc_count_once_each() {
    let (cluster, _) = Lane::start(Settings::default(), &["eu"]).await;
    let mut aggregates = define_posts(&cluster).await;
    // The third repeats the first.
    let asked = [(1, 1, "likes"), (2, 2, "likes"), (3, 1, "likes"), (4, 4, "unknown")];
    let asked = asked.map(|(number, id, field)| v1::OperateManyRequest {
        number,
        within_ms: 30_000,
        operate: Some(increment(id, field)),
    });
    let answers = aggregates.operate_many(stream::iter(asked)).await.unwrap();
    let answers: Vec<_> = answers.into_inner().try_collect().await.unwrap();
    assert_eq!(answers.len(), 4);
    for v1::AppendManyResponse { number, outcome } in answers {
        assert_eq!(matches!(outcome, Some(Outcome::Appended(_))), number < 4, "{outcome:?}");
    }
    let read = v1::GetAggregateRequest { stream: "post-1".into(), ..Default::default() };
    assert_eq!(aggregates.get(read).await.unwrap().into_inner().value, r#"{"likes":2}"#);
}
