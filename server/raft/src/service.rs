//! Receives Raft's messages from other nodes, for all shards of this node on one port.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_core::{DecodeError, ShardId};
use anabranch_proto::internal::Frame;
use anabranch_proto::internal::raft_server::{Raft as RaftRpc, RaftServer};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use openraft::async_runtime::WatchReceiver;
use parking_lot::{Mutex, RwLock};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::caller::{Alarm, address};
use super::formats::region_and_format;
use super::group::RaftGroup;
use super::history::{Diverged, Witness};
use super::identity::{Identity, Misdirected};
use super::link::MESSAGE_BYTES;
use super::memory::Forgotten;
use super::snapshot::offer::Offer;
use super::snapshot::transfer;
use super::types::{AppendRequest, VoteReply, VoteRequest};
use super::{repair, terms, wire};

/// Receives Raft messages for the shards mounted on it. Clones are cheap.
///
/// Refuses messages from another region or incarnation, or for another node, before they reach Raft.
#[derive(Clone)]
pub struct RaftService {
    identity: Arc<Identity>,
    shards: Arc<RwLock<BTreeMap<ShardId, RaftGroup>>>,
    alarm: Arc<Alarm>,
    tell_time: Arc<dyn Fn() -> Option<Bytes> + Send + Sync>,
}

/// Frames that go back to the caller.
pub type Replies = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;

impl RaftService {
    /// Returns a service without shards.
    pub fn new(identity: Arc<Identity>) -> Self {
        Self {
            identity,
            shards: Arc::default(),
            alarm: Arc::default(),
            tell_time: Arc::new(|| None),
        }
    }
    /// Sets the answer to a [`TimeAsker`](crate::TimeAsker).
    pub fn telling_time(self, tell: impl Fn() -> Option<Bytes> + Send + Sync + 'static) -> Self {
        Self { tell_time: Arc::new(tell), ..self }
    }
    pub(super) fn identity(&self) -> &Identity {
        &self.identity
    }
    /// Starts to forward messages to a shard.
    pub fn mount(&self, group: &RaftGroup) {
        self.shards.write().insert(group.shard(), group.clone());
    }
    /// Stops forwarding messages to a shard.
    pub fn unmount(&self, shard: ShardId) {
        self.shards.write().remove(&shard);
    }
    /// Returns the tonic service for the node's Raft port.
    pub fn server(&self) -> RaftServer<Self> {
        RaftServer::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES)
    }

    /// Returns the shard that a frame is for, if the frame may reach it.
    fn route(&self, frame: &Frame) -> Result<RaftGroup, Status> {
        let shard = u16::try_from(frame.shard).ok();
        let group = shard.and_then(|shard| self.shards.read().get(&ShardId(shard)).cloned());
        let admitted = self.identity.admit(frame);
        // The region runs under another log, and counts on this node: it has begun anew after it lost its disk.
        if let (Err(Misdirected::Incarnation { .. }), Some(group)) = (&admitted, &group)
            && frame.voter
        {
            group.peers().history.halt(frame.from);
        }
        admitted.map_err(|error| refuse(&error))?;
        self.identity.hear(frame);
        let group = group.ok_or_else(|| refuse(&Misdirected::Shard { shard: frame.shard }))?;
        group.peers().history.check().map_err(diverged)?;
        Ok(group)
    }

    /// Refuses an impossibly high term before Raft stores it, and reports the sender.
    fn check_term(
        &self,
        group: &RaftGroup,
        term: u64,
        (from, address): (u64, Option<SocketAddr>),
    ) -> Result<(), Status> {
        let Err(leap) = group.check_term(term) else { return Ok(()) };
        if self.alarm.is_due() {
            tracing::error!(
                peer = from,
                ?address,
                reason = %leap,
                "refused a message of another node"
            );
        }
        Err(Status::failed_precondition(leap.to_string()))
    }

    /// Checks a request for a vote, and returns it if this node may answer it.
    fn take_vote(
        &self,
        request: Request<Frame>,
    ) -> Result<(Frame, RaftGroup, VoteRequest), Status> {
        let address = address(request.extensions());
        let frame = request.into_inner();
        let group = self.route(&frame)?;
        let followed = group.raft().metrics().borrow_watched().vote;
        let asked = wire::take_vote_request(frame.body.clone(), followed);
        let asked = asked.map_err(|error| undecodable(&error))?;
        self.check_term(&group, asked.vote.leader_id.term, (frame.from, address))?;
        group.check_vote(&frame, &asked).map_err(|error| forgot(&error))?;
        Ok((frame, group, asked))
    }

    fn reply(&self, to: &Frame, body: Bytes) -> Response<Frame> {
        Response::new(self.reply_frame(to.shard, to.from, body))
    }
    /// Answers a request for a vote. If the sender has left the group, the answer says so, because the leader
    /// has sent it nothing since it left.
    fn reply_to_candidate(
        &self,
        group: &RaftGroup,
        to: &Frame,
        reply: &VoteReply,
    ) -> Response<Frame> {
        let members_without = group.members_without(to.from);
        let frame = self.reply_frame(to.shard, to.from, wire::vote_reply(reply));
        Response::new(Frame { members_without, ..frame })
    }
    fn reply_frame(&self, shard: u32, to: u64, body: Bytes) -> Frame {
        // The shard passed `admit`, so its number fits.
        let shard = ShardId(u16::try_from(shard).unwrap_or_default());
        self.identity.frame(shard, to, body)
    }

    async fn answer_appends(
        self,
        mut frames: Streaming<Frame>,
        address: Option<SocketAddr>,
    ) -> Result<Replies, Status> {
        let Some(first) = frames.message().await? else {
            return Ok(Box::pin(stream::empty()));
        };
        let group = self.route(&first)?;
        let shard = first.shard;
        let from = first.from;
        let fault = Arc::new(Mutex::new(None));
        let requests = Incoming {
            service: self.clone(),
            group: group.clone(),
            first: Some(first),
            frames,
            from,
            shard,
            address,
        };
        let requests = requests.into_stream(Arc::clone(&fault));
        let answering = group.clone();
        let replies = group.stream_append(requests);
        let replies = replies.map(move |reply| match reply {
            Ok(reply) => {
                let frame = self.reply_frame(shard, from, wire::append_reply(&reply));
                Ok(Frame { is_full: answering.is_full(), ..frame })
            }
            Err(fatal) => Err(Status::unavailable(fatal.to_string())),
        });
        // After Raft has answered everything it received, the last answer says why the rest was refused.
        let fault = stream::once(async move { fault.lock().take() });
        let fault = fault.filter_map(|fault| std::future::ready(fault.map(Err)));
        Ok(Box::pin(replies.chain(fault)))
    }
}

/// The appends of one caller, checked frame by frame.
struct Incoming {
    service: RaftService,
    group: RaftGroup,
    first: Option<Frame>,
    frames: Streaming<Frame>,
    from: u64,
    shard: u32,
    address: Option<SocketAddr>,
}

impl Incoming {
    /// Returns a stream of requests that ends at the first refused frame. The reason is then in `fault`.
    fn into_stream(
        self,
        fault: Arc<Mutex<Option<Status>>>,
    ) -> impl Stream<Item = AppendRequest> + Send + 'static {
        stream::unfold((self, fault), |(mut incoming, fault)| async move {
            match incoming.next().await {
                Ok(Some(request)) => Some((request, (incoming, fault))),
                Ok(None) => None,
                Err(status) => {
                    *fault.lock() = Some(status);
                    None
                }
            }
        })
    }

    async fn next(&mut self) -> Result<Option<AppendRequest>, Status> {
        // Only checked on the first frame: a node can lose its memory between two streams, but not within
        // one.
        if let Some(first) = self.first.take() {
            let request = self.take(first.clone()).await?;
            let checked = self.group.check_append(&first, &request).await;
            checked.map_err(|error| plead(&error, self.group.nonce()))?;
            return Ok(Some(request));
        }
        match self.frames.message().await? {
            Some(frame) => {
                self.group.heard_a_leader();
                self.take(frame).await.map(Some)
            }
            None => Ok(None),
        }
    }

    async fn take(&mut self, frame: Frame) -> Result<AppendRequest, Status> {
        self.service.identity.admit(&frame).map_err(|error| refuse(&error))?;
        self.group.peers().history.check().map_err(diverged)?;
        if (frame.from, frame.shard) != (self.from, self.shard) {
            return Err(Status::invalid_argument(
                "the sender or the shard changed within a stream",
            ));
        }
        let readable = self.group.check_format(region_and_format(&frame).1);
        readable.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let request = wire::take_append_request(frame.body);
        let request = request.map_err(|error| undecodable(&error))?;
        let caller = (self.from, self.address);
        self.service.check_term(&self.group, terms::latest(&request), caller)?;
        // Raft gets the entries only once their keys are durable. So a quorum for an event is one for its key.
        if !frame.keys.is_empty() {
            let taken = self.group.take_keys(frame.keys).await;
            taken.map_err(|error| Status::failed_precondition(error.to_string()))?;
        }
        Ok(request)
    }
}

fn refuse(error: &Misdirected) -> Status {
    match error {
        // Not a mistake of the caller: the shard may still be opening.
        Misdirected::Shard { .. } => Status::not_found(error.to_string()),
        Misdirected::TooOld { .. }
        | Misdirected::Cluster { .. }
        | Misdirected::Region { .. }
        | Misdirected::Incarnation { .. }
        | Misdirected::IncarnationLength { .. }
        | Misdirected::Node { .. } => Status::failed_precondition(error.to_string()),
    }
}

fn forgot(error: &Forgotten) -> Status {
    match error {
        // This node has logged it. A candidate would do so at each attempt.
        Forgotten::Lost | Forgotten::Healing => Status::unavailable(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

/// Returns the refusal of an append, as a [plea](super::healing::Plea) if the leader can help.
fn plead(error: &Forgotten, nonce: u64) -> Status {
    match error {
        Forgotten::Lost | Forgotten::SetBack { .. } => Status::with_details(
            Code::DataLoss,
            error.to_string(),
            nonce.to_be_bytes().to_vec().into(),
        ),
        _ => forgot(error),
    }
}

fn diverged(error: Diverged) -> Status {
    Status::aborted(error.to_string())
}

fn undecodable(error: &DecodeError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stopped(error: &impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl RaftRpc for RaftService {
    type AppendStream = Replies;
    type SnapshotStream = Replies;

    async fn append(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Replies>, Status> {
        let address = address(request.extensions());
        // The response begins at once, because a leader may have nothing to send for a while.
        let answering = self.clone().answer_appends(request.into_inner(), address);
        Ok(Response::new(Box::pin(stream::once(answering).try_flatten())))
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (frame, group, asked) = self.take_vote(request)?;
        let reply = group.raft().vote(asked).await.map_err(|error| stopped(&error))?;
        Ok(self.reply_to_candidate(&group, &frame, &reply))
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (frame, group, asked) = self.take_vote(request)?;
        let reply = group.pre_vote(asked).await.map_err(|error| stopped(&error))?;
        Ok(self.reply_to_candidate(&group, &frame, &reply))
    }

    async fn compare(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.route(&frame)?;
        let history = &group.peers().history;
        let theirs = Witness::decode(frame.body.clone()).map_err(|error| undecodable(&error))?;
        history.compare(frame.from, &theirs, None).map_err(diverged)?;
        Ok(self.reply(&frame, history.witness().encode()))
    }

    async fn offer_snapshot(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.route(&frame)?;
        group.on_offer(Offer::decode(frame.body.clone()).map_err(|error| undecodable(&error))?);
        Ok(self.reply(&frame, Bytes::new()))
    }

    async fn snapshot(&self, request: Request<Frame>) -> Result<Response<Replies>, Status> {
        let frame = request.into_inner();
        let group = self.route(&frame)?;
        let wanted = transfer::Wanted::decode(&frame).map_err(|error| undecodable(&error))?;
        let frames = group.give_snapshot(frame.from, wanted);
        let frames = frames.ok_or_else(|| Status::unimplemented("this shard has no snapshots"))?;
        Ok(Response::new(Box::pin(ReceiverStream::new(frames))))
    }

    async fn entries(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let history = self.route(&frame)?.peers().history.clone();
        let asked = frame.body.clone();
        Ok(self.reply(&frame, blocking(move || repair::give(&history, asked)).await?))
    }

    async fn may_restart(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        self.route(&frame)?.allow_restart()?;
        Ok(self.reply(&frame, Bytes::new()))
    }

    async fn time(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        self.identity.admit(&frame).map_err(|error| refuse(&error))?;
        let time = (self.tell_time)().ok_or_else(|| Status::unimplemented("no time is told"))?;
        Ok(self.reply(&frame, time))
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let frame = request.into_inner();
        let group = self.route(&frame)?;
        if group.is_healing() {
            return Err(forgot(&Forgotten::Healing));
        }
        let asked = wire::take_transfer_request(frame.body.clone());
        let asked = asked.map_err(|error| undecodable(&error))?;
        let reply = group.raft().handle_transfer_leader(asked).await;
        let reply = reply.map_err(|error| stopped(&error))?;
        Ok(self.reply(&frame, wire::transfer_reply(&reply)))
    }
}
