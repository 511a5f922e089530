//! Tests of the pipeline against scripted nodes, over real sockets.

use std::pin::Pin;
use std::sync::Arc;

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

use super::super::identity::Identity;
use super::super::link::Dialer;
use super::super::network::{Factory, Use};
use super::super::types::{LeaderId, Node, Vote, VoteReply, VoteRequest};
use super::*;
use crate::env::TokioNet;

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
    let factory = Factory {
        keys: None,
        identity: Arc::new(Identity::new(region, NodeId(1))),
        shard: ShardId(0),
        dialer: Dialer::new(Arc::new(TokioNet), None, SOON),
        patience: PATIENCE,
        voters: watch::channel(Default::default()).1,
        whole: Arc::default(),
        debt: super::super::healing::Debt::new(|| 0),
        set_back: mpsc::channel(1).0,
        accounts: Default::default(),
        members_without: Default::default(),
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
    let three = stream::iter([request(), request(), request()]);
    let replies = append(&mut peer, three, &option).collect::<Vec<_>>();
    let replies = timeout(SOON, replies).await.expect("it ends by itself");
    assert_eq!(replies.len(), 3);
    assert!(replies.iter().all(|reply| matches!(reply, Ok(Ok(None)))), "{replies:?}");
}

#[tokio::test]
async fn an_answer_with_an_impossible_term_is_refused() {
    let mut tasks = JoinSet::new();
    let hostile = Endless(Err(StreamAppendError::HigherVote(absurd_vote())));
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
    peer.on_heard();
    assert!(peer.is_news("it is another node"));
}
