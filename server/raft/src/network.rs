//! Sends Raft's messages to other nodes.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anabranch_base::keys::Keys;
use anabranch_core::{DecodeError, ShardId};
use anabranch_proto::internal::{Frame, raft_client::RaftClient};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{SnapshotResponse, TransferLeaderResponse};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::caller::Alarm;
use super::debt::Debt;
use super::formats::{format_of, with_format};
use super::healing::{Accounts, Plea};
use super::history::{History, Witness};
use super::identity::Identity;
use super::link::{Dialer, Link};
use super::memory::{Forgotten, HELD_AT_BIRTH};
use super::snapshot::Staged;
use super::snapshot::offer::Offer;
use super::types::{
    AppendReply, AppendRequest, LogId, Node, Payload, RpcError, Snapshot, TypeConfig, Vote,
    VoteReply, VoteRequest, index_of,
};
use super::{pipeline, terms, wire};

/// First pause before an unreachable node is tried again. Each further pause is twice as long.
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
/// Longest pause between two tries.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Creates a [`Peer`] for each other node.
#[derive(Clone)]
pub(super) struct Factory {
    pub(super) keys: Option<Arc<Keys>>,
    pub(super) identity: Arc<Identity>,
    pub(super) shard: ShardId,
    pub(super) dialer: Dialer,
    /// Time that replication waits for an answer. It is long enough for a slow disk, which is no reason to
    /// reconnect.
    pub(super) patience: Duration,
    /// Voters of the group, as far as this node knows.
    pub(super) voters: watch::Receiver<BTreeSet<u64>>,
    pub(super) accounts: Accounts,
    pub(super) debt: Debt,
    pub(super) history: History,
    /// Takes the pleas of nodes that lack entries.
    pub(super) pleas: mpsc::Sender<Plea>,
    /// True if the region's log has forgotten nothing. This node tells the others while it is the leader.
    pub(super) whole: Arc<AtomicBool>,
    /// Newest log entry, according to other nodes, that lists the members without this node.
    pub(super) members_without: Arc<AtomicU64>,
    /// Time at which a node last took an offer of a snapshot.
    pub(super) offered_at: Arc<Mutex<Option<Instant>>>,
}

/// Purpose of a connection. openraft has two conversations with each node, and each uses its own connection,
/// so that heartbeats do not wait behind megabytes of entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Replication,
    Heartbeat,
}

impl Factory {
    pub(super) fn peer(&self, target: u64, node: &Node, usage: Use) -> Peer {
        let link = Link::new(self.dialer.clone(), node.raft_address.clone(), self.patience);
        Peer {
            keys: self.keys.clone(),
            identity: Arc::clone(&self.identity),
            shard: self.shard,
            target,
            link,
            patience: self.patience,
            usage,
            voters: self.voters.clone(),
            accounts: self.accounts.clone(),
            debt: self.debt.clone(),
            history: self.history.clone(),
            pleas: self.pleas.clone(),
            whole: Arc::clone(&self.whole),
            members_without: Arc::clone(&self.members_without),
            offered_at: Arc::clone(&self.offered_at),
            refused: None,
            alarm: Alarm::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Peer;
    async fn new_client(&mut self, target: u64, node: &Node) -> Peer {
        self.peer(target, node, Use::Replication)
    }
    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> Peer {
        self.peer(target, node, Use::Heartbeat)
    }
}

/// One other node of the group.
pub(super) struct Peer {
    keys: Option<Arc<Keys>>,
    identity: Arc<Identity>,
    shard: ShardId,
    pub(super) target: u64,
    pub(super) link: Link,
    patience: Duration,
    usage: Use,
    voters: watch::Receiver<BTreeSet<u64>>,
    accounts: Accounts,
    debt: Debt,
    history: History,
    pleas: mpsc::Sender<Plea>,
    whole: Arc<AtomicBool>,
    members_without: Arc<AtomicU64>,
    pub(super) offered_at: Arc<Mutex<Option<Instant>>>,
    /// Reason of its last refusal; `None` once it accepts something again.
    refused: Option<String>,
    alarm: Alarm,
}

impl Peer {
    pub(super) fn frame(&self, body: Bytes) -> Frame {
        self.identity.frame(self.shard, self.target, body)
    }

    /// Returns the frame of an append, with the facts that its receiver must remember to accept it. Returns `None`
    /// if the keys of its entries cannot be read. The node then stops.
    pub(super) fn append_frame(&self, request: &AppendRequest) -> Option<Frame> {
        let account = self.accounts.of(self.target, &request.vote);
        let commands = request.entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Normal(command) => Some(command.0.clone()),
            Payload::Blank | Payload::Membership(_) => None,
        });
        let keys = self.keys.as_ref().map(|keys| keys.wrapped_for(commands)).transpose().ok()?;
        Some(Frame {
            voter: self.is_voter(),
            acknowledged: account.acknowledged,
            owed: account.owed,
            forgiven: account.forgiven,
            keys: keys.unwrap_or_default(),
            whole: self.whole.load(Ordering::Relaxed),
            ..with_format(self.frame(wire::append_request(request)), format_of(self.history.log()))
        })
    }

    /// Notes that the other node has everything up to `matching`, as it told the leader of `vote`.
    pub(super) fn on_acknowledged(&self, vote: Vote, matching: &LogId, is_full: bool) {
        self.accounts.note(self.target, vote, index_of(matching), is_full);
    }

    /// Returns the time to wait for the answer to an append. openraft gives up on a heartbeat after its
    /// interval by itself, but never on replication.
    pub(super) fn append_deadline(&self, option: &RPCOption) -> Duration {
        match self.usage {
            Use::Replication => self.patience,
            Use::Heartbeat => option.soft_ttl(),
        }
    }

    pub(super) fn client(&mut self) -> Result<RaftClient<Channel>, RpcError> {
        self.history.check().map_err(|halted| Unreachable::new(&halted))?;
        self.link.client().map_err(|error| Unreachable::new(&error).into())
    }

    pub(super) fn on_silence(&mut self, action: RPCTypes, timeout: Duration) -> RpcError {
        self.link.on_silence();
        let id = self.identity.node().0;
        let target = self.target;
        Timeout { action, id, target, timeout }.into()
    }

    /// Notes that the node accepted something.
    pub(super) fn on_heard(&mut self, answer: &Frame) {
        self.identity.hear(answer);
        self.link.on_heard();
        self.refused = None;
    }

    /// Returns true if `reason` differs from the node's last refusal. Heartbeats repeat the same refusal many
    /// times.
    pub(super) fn is_news(&mut self, reason: &str) -> bool {
        let known = self.refused.as_deref() == Some(reason);
        self.refused = Some(reason.to_owned());
        !known
    }

    /// Decides from the error of a failed call if the connection still works.
    pub(super) fn on_status(&mut self, status: &Status) -> RpcError {
        match status.code() {
            // The connection works, but the other node refused the call.
            Code::FailedPrecondition => {
                if self.is_news(status.message()) {
                    let reason = status.message();
                    tracing::warn!(
                        peer = self.target,
                        reason,
                        "another node refuses the messages of this node"
                    );
                }
            }
            // If the queue is full, the node says it again with the next heartbeat.
            Code::DataLoss => {
                let nonce = status.details().try_into().map_or(0, u64::from_be_bytes);
                let _ = self.pleas.try_send(Plea { node: self.target, nonce });
            }
            Code::Aborted => return self.on_diverged(),
            Code::NotFound => self.link.on_heard(),
            _ => self.link.on_broken(),
        }
        Unreachable::new(status).into()
    }

    fn on_diverged(&mut self) -> RpcError {
        let diverged = self.history.on_diverged(self.target);
        if self.is_news("diverged") {
            tracing::warn!(
                peer = self.target,
                "another node holds another history, and gets no entries"
            );
        }
        Unreachable::new(&diverged).into()
    }

    /// Compares the [histories](super::history) of both nodes, once for each connection. `leading` is this node's vote,
    /// if it is about to replicate.
    pub(super) async fn compare(&mut self, leading: Option<&Vote>) -> Result<(), RpcError> {
        if self.link.is_compared {
            return Ok(());
        }
        let mut client = self.client()?;
        let frame = self.frame(self.history.witness().encode());
        let frame = Frame { voter: leading.is_some() && self.is_voter(), ..frame };
        match tokio::time::timeout(self.patience, client.compare(frame)).await {
            Ok(Ok(answer)) => {
                let theirs = Witness::decode(answer.into_inner().body);
                let theirs = theirs.map_err(|error| self.on_nonsense(&error))?;
                self.history
                    .compare(self.target, &theirs, leading)
                    .map_err(|_| self.on_diverged())?;
            }
            Ok(Err(status)) => return Err(self.on_status(&status)),
            Err(_) => return Err(self.on_silence(RPCTypes::AppendEntries, self.patience)),
        }
        self.link.on_heard();
        self.link.is_compared = true;
        Ok(())
    }

    /// Asks if the other node holds entries of a leader. A pre-vote changes nothing, and every release answers it.
    pub(super) async fn has_log(&mut self, option: &RPCOption) -> Result<bool, RpcError> {
        let vote = Vote::new(0, self.identity.node().0);
        let request = VoteRequest::new(vote, None);
        let reply = self.pre_vote(request, option.clone()).await?;
        Ok(reply.last_log_id.is_some_and(|last| index_of(&last) >= HELD_AT_BIRTH))
    }

    fn is_voter(&self) -> bool {
        self.voters.borrow().contains(&self.target)
    }

    pub(super) fn on_nonsense(&mut self, error: &DecodeError) -> RpcError {
        self.link.on_broken();
        NetworkError::new(error).into()
    }

    /// Refuses an answer whose term is impossibly high, because Raft would adopt it.
    pub(super) fn check_term(&self, ours: &Vote, theirs: &Vote) -> Result<(), RpcError> {
        terms::check(Some(ours.leader_id.term), theirs.leader_id.term).map_err(|leap| {
            if self.alarm.is_due() {
                tracing::error!(
                    peer = self.target,
                    reason = %leap,
                    "refused the answer of another node"
                );
            }
            Unreachable::new(&leap).into()
        })
    }

    fn take_vote_reply(&mut self, asked: &VoteRequest, body: Bytes) -> Result<VoteReply, RpcError> {
        let mut reply = wire::take_vote_reply(body).map_err(|error| self.on_nonsense(&error))?;
        self.check_term(&asked.vote, &reply.vote)?;
        reply.vote_granted &= self.history.may_lead(asked.last_log_id);
        Ok(reply)
    }

    async fn call<F>(
        &mut self,
        action: RPCTypes,
        option: &RPCOption,
        call: impl FnOnce(RaftClient<Channel>) -> F,
    ) -> Result<Bytes, RpcError>
    where
        F: Future<Output = Result<Response<Frame>, Status>>,
    {
        if action == RPCTypes::Vote && self.debt.is_open() {
            return Err(Unreachable::new(&Forgotten::Healing).into());
        }
        let client = self.client()?;
        let deadline = option.soft_ttl();
        match tokio::time::timeout(deadline, call(client)).await {
            Ok(Ok(response)) => {
                self.on_heard(response.get_ref());
                let Frame { body, members_without, .. } = response.into_inner();
                self.members_without.fetch_max(members_without, Ordering::Relaxed);
                Ok(body)
            }
            Ok(Err(status)) => Err(self.on_status(&status)),
            Err(_) => Err(self.on_silence(action, deadline)),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Option<Staged>;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> Result<AppendReply, RpcError> {
        let once = futures_util::stream::iter([request]);
        let mut replies = pipeline::append(self, once, &option);
        let Some(reply) = replies.next().await else {
            return Err(
                NetworkError::from_string("the append stream ended without an answer").into()
            );
        };
        // The end of the stream comes with the answer. If it was left unread, every heartbeat would cost a
        // reset.
        while reply.is_ok() && replies.next().await.is_some() {}
        reply
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendReply, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        Box::pin(std::future::ready(Ok(pipeline::append(self, input, &option))))
    }

    async fn vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteReply, RpcError> {
        let frame = self.frame(wire::vote_request(&request));
        let body = self
            .call(RPCTypes::Vote, &option, |mut client| async move { client.vote(frame).await })
            .await?;
        self.take_vote_reply(&request, body)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteReply, RpcError> {
        let frame = self.frame(wire::vote_request(&request));
        let body = self
            .call(RPCTypes::Vote, &option, |mut client| async move { client.pre_vote(frame).await })
            .await?;
        self.take_vote_reply(&request, body)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        Snapshot { meta, .. }: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let this = meta.last_membership.get_node(&self.identity.node().0);
        let Some((least, this)) = meta.last_log_id.zip(this) else {
            return Err(Unreachable::from_string("the applied members lack this node").into());
        };
        let offer = Offer { vote, least, address: this.raft_address.clone() };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            vote = offer.make(self, &option) => Ok(SnapshotResponse::new(vote?)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: wire::TransferRequest,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let frame = self.frame(wire::transfer_request(&request));
        let body = self
            .call(RPCTypes::TransferLeader, &option, |mut client| async move {
                client.transfer_leader(frame).await
            })
            .await?;
        wire::take_transfer_reply(body).map_err(|error| self.on_nonsense(&error))
    }

    fn backoff(&self) -> Option<Backoff> {
        let longer = |pause: &Duration| Some((*pause * 2).min(BACKOFF_MAX));
        Some(Backoff::new(std::iter::successors(Some(BACKOFF_FIRST), longer)))
    }
}
