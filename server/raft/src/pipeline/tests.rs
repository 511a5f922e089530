//! Tests of the pipeline against scripted nodes, over real sockets.

use std::pin::Pin;
use std::sync::Arc;

use anabranch_base::env::TokioNet;
use anabranch_core::{NodeId, RegionName, ShardId};
use anabranch_proto::internal::raft_server::{Raft, RaftServer};
use openraft::network::RaftNetworkV2;
use openraft::vote::RaftVote;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response};

use super::super::history::Witness;
use super::super::identity::Identity;
use super::super::link::Dialer;
use super::super::network::{Factory, Use};
use super::super::types::{Entry, LeaderId, Node, Payload, Vote, VoteReply, VoteRequest};
use super::*;

const SOON: Duration = Duration::from_secs(10);
/// Time that a leader waits for an answer, or for the end of a stream.
const PATIENCE: Duration = Duration::from_millis(200);

/// A node that gives the same answer to every append, and never ends its half of a stream. It claims to have
/// voted in the last possible term.
struct Endless(AppendReply);

impl Endless {
    fn voted(&self) -> Result<Response<Frame>, Status> {
        let body = wire::vote_reply(&VoteReply::new(absurd_vote(), None, false));
        Ok(Response::new(Frame { body, ..Frame::default() }))
    }
}

fn absurd_vote() -> Vote {
    Vote::from_leader_id(LeaderId { term: u64::MAX - 1, node_id: 2 }, false)
}

#[tonic::async_trait]
impl Raft for Endless {
    type AppendStream = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;
    type SnapshotStream = Self::AppendStream;

    async fn append(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let body = wire::append_reply(&self.0);
        let answer = move |frame: Result<Frame, Status>| {
            let body = body.clone();
            frame.map(|frame| Frame { to: frame.from, from: frame.to, body, ..frame })
        };
        let answers = request.into_inner().map(answer);
        Ok(Response::new(Box::pin(answers.chain(stream::pending()))))
    }
    async fn vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        self.voted()
    }
    async fn pre_vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        self.voted()
    }
    async fn compare(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        let body = Witness::of_state(Default::default()).encode();
        Ok(Response::new(Frame { body, ..Frame::default() }))
    }
    async fn offer_snapshot(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only appends and votes"))
    }
    async fn snapshot(&self, _: Request<Frame>) -> Result<Response<Self::SnapshotStream>, Status> {
        Err(Status::unimplemented("only appends and votes"))
    }
    async fn entries(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only appends and votes"))
    }
    async fn may_restart(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only appends and votes"))
    }
    async fn time(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only appends and votes"))
    }
    async fn transfer_leader(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented("only appends and votes"))
    }
}

/// Serves `node` until the set is dropped. Returns a peer that talks to it.
async fn peer_of(node: impl Raft, tasks: &mut JoinSet<()>) -> Peer {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = tonic::transport::Server::builder()
        .add_service(RaftServer::new(node))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tasks.spawn(async move { serving.await.unwrap() });
    let region = RegionName::new("us").unwrap();
    let options =
        anabranch_log::LogOptions { reserve_bytes: 0, ..anabranch_log::LogOptions::new([7; 16]) };
    let disk = Arc::new(anabranch_log::disk::MemoryDisk::new(0));
    let (log, ..) = anabranch_log::Log::open(disk, "log".as_ref(), options).unwrap();
    let factory = Factory {
        history: super::super::history::History::new(
            log.clone(),
            watch::channel(Default::default()).1,
        ),
        keys: None,
        identity: Arc::new(Identity::new(region, NodeId(1))),
        shard: ShardId(0),
        dialer: Dialer::new(Arc::new(TokioNet), None, SOON),
        patience: PATIENCE,
        voters: watch::channel(Default::default()).1,
        whole: Arc::default(),
        debt: super::super::debt::Debt::read(log).unwrap(),
        pleas: mpsc::channel(1).0,
        accounts: Default::default(),
        members_without: Default::default(),
        offered_at: Default::default(),
    };
    let node = Node { raft_address: address, api_address: String::new() };
    factory.peer(2, &node, Use::Replication)
}

fn request() -> AppendRequest {
    let vote = Vote::from_leader_id(LeaderId { term: 1, node_id: 1 }, true);
    AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
}

#[tokio::test]
async fn a_stream_ends_when_all_is_answered_though_the_other_side_never_ends_it() {
    let mut tasks = JoinSet::new();
    let mut peer = peer_of(Endless(Ok(None)), &mut tasks).await;
    let option = RPCOption::new(SOON);
    let three = stream::iter([with_an_entry(), with_an_entry(), request()]);
    let replies = append(&mut peer, three, &option).collect::<Vec<_>>();
    let replies = timeout(SOON, replies).await.expect("it ends by itself");
    assert_eq!(replies.len(), 3);
    assert!(replies.iter().all(|reply| matches!(reply, Ok(Ok(None)))), "{replies:?}");
}

#[tokio::test]
async fn an_answer_with_an_impossible_term_is_refused() {
    let mut tasks = JoinSet::new();
    let hostile = Endless(Err(AppendError::HigherVote(absurd_vote())));
    let mut peer = peer_of(hostile, &mut tasks).await;
    let option = RPCOption::new(SOON);
    let replies = append(&mut peer, stream::iter([request()]), &option).collect::<Vec<_>>().await;
    assert!(matches!(&replies[..], [Err(_)]), "{replies:?}");
    let asked = VoteRequest::new(request().vote, None);
    assert!(peer.vote(asked.clone(), option.clone()).await.is_err());
    assert!(peer.pre_vote(asked, option).await.is_err());
}

#[tokio::test]
async fn the_reason_of_a_refusal_is_reported_once_until_the_node_accepts_something() {
    let mut tasks = JoinSet::new();
    let mut peer = peer_of(Endless(Ok(None)), &mut tasks).await;
    let news = ["its disk was lost", "its disk was lost", "it is another node"];
    assert_eq!(news.map(|reason| peer.is_news(reason)), [true, false, true]);
    peer.on_heard(&Frame::default());
    assert!(peer.is_news("it is another node"));
}

fn with_an_entry() -> AppendRequest {
    entry_after(None)
}

fn id(index: u64) -> LogId {
    LogId::new(LeaderId { term: 1, node_id: 1 }, index)
}

fn entry_after(previous: Option<u64>) -> AppendRequest {
    let entry =
        Entry { log_id: id(previous.map_or(0, |index| index + 1)), payload: Payload::Blank };
    AppendRequest { prev_log_id: previous.map(id), entries: vec![entry], ..request() }
}

fn notice(last: u64, committed: u64) -> AppendRequest {
    AppendRequest { prev_log_id: Some(id(last)), leader_commit: Some(id(committed)), ..request() }
}

#[tokio::test]
async fn an_answer_never_vouches_for_a_notice_that_was_made_after_its_request() {
    let mut tasks = JoinSet::new();
    let peer = peer_of(Endless(Ok(None)), &mut tasks).await;
    let (mut sending, _frames) = Sending::new(stream::empty());
    for request in [entry_after(Some(4)), entry_after(Some(5)), notice(6, 4), notice(6, 5)] {
        sending.on_asked(&peer, Some(request));
    }
    let reported = [5, 6, 6, 6].map(|index| sending.on_reply(Ok(Some(id(index)))));
    assert_eq!(reported, [Some(5), Some(5), None, Some(6)].map(|at| Some(Ok(Some(id(at?))))));
}

#[test]
fn a_notice_does_not_wait_behind_entries_that_are_not_committed() {
    let (now, mut notices) = (Instant::now(), Notices::default());
    let requests = [notice(4, 4), entry_after(Some(4)), notice(5, 4), notice(5, 5)];
    let sent = requests.map(|request| notices.pass(now, request).is_some());
    assert_eq!(sent, [true, true, true, false]);
}

#[test]
fn a_notice_waits_only_while_entries_follow_closely() {
    let began = Instant::now();
    let at = |us| began + Duration::from_micros(us);
    let mut notices = Notices::default();
    // Time, whether it has entries, whether it is sent at once, and the end of a wait.
    let steps = [
        (0, false, true, None),
        (2_000, true, true, None),
        (2_500, false, true, None),
        (4_499, true, true, None),
        (4_600, true, true, None),
        (5_000, false, false, Some(7_000)),
        (6_000, false, false, Some(7_000)),
        (6_500, true, true, None),
        (7_000, false, false, Some(9_000)),
        (9_000, false, true, None),
        (9_001, true, true, None),
        (9_002, false, true, None),
    ];
    for (us, has_entries, is_sent, due) in steps {
        let request = if has_entries { with_an_entry() } else { request() };
        assert_eq!(notices.pass(at(us), request).is_some(), is_sent, "at {us} µs");
        assert_eq!(notices.due(), due.map(at), "at {us} µs");
    }
}

/// A writer makes 1,000 appends, and reads from the follower after every `nth`. Returns the number of notices that
/// waited: those that a read needed, and the others.
fn waits_of_a_writer_that_reads_every(nth: u32) -> (u32, u32) {
    let (mut now, mut notices) = (Instant::now(), Notices::default());
    let (mut needed, mut saved) = (0, 0);
    for append in 1..=1000 {
        notices.pass(now, with_an_entry());
        notices.pass(now, request());
        match notices.due() {
            Some(due) if append % nth == 0 => (now, needed) = (due, needed + 1),
            Some(_) => saved += 1,
            None => (),
        }
        now += Duration::from_micros(500);
    }
    (needed, saved)
}

#[test]
fn a_writer_that_reads_from_a_follower_rarely_waits_for_a_notice() {
    for nth in 1..=8 {
        let (needed, _) = waits_of_a_writer_that_reads_every(nth);
        assert!(needed <= 20, "{needed} reads waited, with a read every {nth} appends");
    }
    let (_, saved) = waits_of_a_writer_that_reads_every(100);
    assert!(saved >= 950, "only {saved} notices were saved");
}

#[tokio::test]
async fn the_last_notice_is_sent_whether_the_requests_end_or_pause() {
    let mut tasks = JoinSet::new();
    let mut peer = peer_of(Endless(Ok(None)), &mut tasks).await;
    let option = RPCOption::new(SOON);
    let requests = || stream::iter([with_an_entry(), request(), with_an_entry(), request()]);
    let ended = append(&mut peer, requests(), &option).count();
    assert_eq!(timeout(SOON, ended).await, Ok(4));
    let paused = append(&mut peer, requests().chain(stream::pending()), &option).take(4).count();
    assert_eq!(timeout(SOON, paused).await, Ok(4));
}
