//! One shard's Raft group on this node: the handle that the rest of the server uses.

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anabranch_base::env::Net;
use anabranch_base::keys::{KeyError, Keys};
use anabranch_core::format::TooNew;
use anabranch_core::opaque::Opaque;
use anabranch_core::{Format, ShardId};
use anabranch_gossip::LiveTls;
use anabranch_log::{Lack, Log, Room};
use anabranch_proto::internal::Frame;
use futures_util::{FutureExt, Stream, StreamExt, future, stream};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal as OpenraftFatal, LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tonic::Status;

use super::config::{GroupConfig, InvalidTimings};
use super::debt::Debt;
use super::encoding::vote_from;
use super::fatal::Fatal;
use super::formats::{format_of, with_format};
use super::healing::{self, Accounts};
use super::history::{Diverged, History};
use super::identity::Identity;
use super::link::Dialer;
use super::machine::{Machine, StateMachine};
use super::memory::{self, Forgotten, HELD_AT_BIRTH};
use super::network::Factory;
use super::passage::{Passage, Passages};
use super::propose::{ProposeError, ReadIndexError, refused};
use super::snapshot::offer::{Offer, Taker};
use super::snapshot::{Snapshots, transfer};
use super::status::{GroupStatus, Leadership, Metrics, follow, voters_of};
use super::storage::{Storage, log_id};
use super::terms::{self, Leap};
use super::types::{
    AppendReply, AppendRequest, Raft, Runtime, TypeConfig, Vote, VoteReply, VoteRequest, index_of,
};
use super::vacancy::{Heard, Lookout};
use super::{commit_mark, purge, roll_call};

/// Number of longest election timeouts without a leader after which a follower counts as cut off.
const ELECTIONS_UNTIL_ALONE: u32 = 4;
/// Largest number of answers to a leader that wait to be sent.
const REPLIES_WAITING: usize = 16;

/// One shard's Raft group on this node. Clones are cheap.
#[derive(Clone)]
pub struct RaftGroup {
    inner: Opaque<Inner>,
}

struct Inner {
    keys: Option<Arc<Keys>>,
    raft: Raft,
    log: Log,
    identity: Arc<Identity>,
    shard: ShardId,
    leadership: watch::Receiver<Leadership>,
    fatal: Fatal,
    tasks: TaskTracker,
    seed: AtomicU64,
    heard: Heard,
    /// Longest time without a leader before a follower counts as cut off.
    patience: Duration,
    /// True if the region's log has forgotten nothing. This node tells the others while it is the leader.
    whole: Arc<AtomicBool>,
    /// Time at which a leader last said that the region's log is whole. `None` if the leader no longer says
    /// so.
    told_whole: Mutex<Option<Instant>>,
    /// Newest log entry, according to other nodes, that lists the members without this node.
    members_without: Arc<AtomicU64>,
    passages: Passages,
    debt: Debt,
    /// Nonce of the pleas of this process. Never 0.
    nonce: u64,
    peers: Factory,
    snapshots: Option<Arc<dyn Snapshots>>,
    /// Newest offer of a snapshot to this node.
    offers: watch::Sender<Option<Offer>>,
    purge_due: Arc<Notify>,
}

/// Reason why a group did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The timings contradict each other.
    #[error(transparent)]
    Timings(#[from] InvalidTimings),
    /// The log needs a newer release.
    #[error(transparent)]
    Format(#[from] TooNew),
    /// The machine's checkpoint has no valid resume mark.
    #[error("failed to open the state machine: {0}")]
    Machine(#[source] io::Error),
    /// The log could not be read, or the machine could not apply it.
    #[error("failed to start Raft: {reason}")]
    Raft {
        /// The failure.
        reason: String,
    },
}

/// Returns the voters that do not yet hold the entries that every voter must hold before the region is
/// created. Returns `None` if this node is not the leader.
fn absent(metrics: &Metrics) -> Option<Vec<u64>> {
    let replication = metrics.replication.as_ref()?;
    let holds = |id: &u64| {
        let matched = replication.get(id).and_then(Option::as_ref);
        matched.is_some_and(|matched| index_of(matched) >= HELD_AT_BIRTH)
    };
    Some(voters_of(metrics).into_iter().filter(|id| *id != metrics.id && !holds(id)).collect())
}

impl RaftGroup {
    /// Opens the group over its log. Before it returns, it applies all committed entries after the machine's
    /// checkpoint. The group takes part in Raft once the node's listener forwards messages to it.
    ///
    /// The caller drives the log's writer, and closes the log after [`shutdown`](Self::shutdown).
    /// # Errors
    /// [`StartError`]; nothing keeps running then.
    #[anabranch_base::boxed]
    pub async fn start(
        config: GroupConfig,
        log: Log,
        machine: Box<dyn Machine>,
        net: Arc<dyn Net>,
        tls: Option<LiveTls>,
    ) -> Result<Self, StartError> {
        format_of(&log).check_readable(config.identity.reads())?;
        let debt = Debt::read(log.clone()).map_err(|error| StartError::Raft {
            reason: format!("failed to list the log's directory: {error}"),
        })?;
        let settings =
            Arc::new(openraft::Config { enable_elect: !debt.is_open(), ..config.openraft()? });
        let fatal = Fatal::new();
        let passages = Passages::default();
        let snapshots = machine.snapshots();
        let mut storage = Storage::new(log.clone(), fatal.clone(), passages.clone())
            .with_snapshots(snapshots.clone());
        if let Some(last) = log.before() {
            let purged = storage.purge(log_id(last)).await;
            purged.map_err(|error| StartError::Raft { reason: error.to_string() })?;
        }
        let keys = machine.keys();
        let machine = StateMachine::open(machine, fatal.clone(), passages.clone())
            .map_err(StartError::Machine)?;
        let purge_due = Arc::clone(&machine.purge_due);
        let patience = config.timings.election_max;
        let voters = watch::Sender::new(BTreeSet::new());
        let whole = Arc::new(AtomicBool::new(false));
        let members_without = Arc::<AtomicU64>::default();
        let accounts = Accounts::default();
        let (pleas, reported) = mpsc::channel(1);
        let factory = Factory {
            keys: keys.clone(),
            identity: Arc::clone(&config.identity),
            shard: config.shard,
            dialer: Dialer::new(Arc::clone(&net), tls, patience),
            patience,
            voters: voters.subscribe(),
            accounts: accounts.clone(),
            debt: debt.clone(),
            history: History::new(log.clone(), voters.subscribe()),
            pleas,
            whole: Arc::clone(&whole),
            members_without: Arc::clone(&members_without),
            offered_at: Arc::default(),
        };
        let node = config.identity.node().0;
        let raft = Raft::new(node, settings, factory.clone(), storage, machine);
        let raft = Runtime::scope(config.seed, raft).await.map_err(|error| {
            let reason = fatal.reason().unwrap_or_else(|| error.to_string());
            StartError::Raft { reason }
        })?;

        let metrics = raft.metrics();
        let seen = Leadership::of(&metrics.borrow_watched());
        let (publish, leadership) = watch::channel(seen);
        // openraft's metrics are empty for a moment after the start. If Raft has stopped, `follow` reports it.
        let members =
            raft.with_raft_state(|state| state.membership_state.effective().membership().clone());
        let members = members.await.unwrap_or_default();
        voters.send_replace(members.voter_ids().collect());
        let nodes = members.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let comparing = roll_call::compare_with(nodes, factory.clone());
        let marking = commit_mark::keep(log.clone(), fatal.clone());
        let tasks = TaskTracker::new();
        let following = follow(metrics, publish, voters, fatal.clone());
        let forgiving = healing::forgive(raft.clone(), accounts, reported);
        let healing = future::join(forgiving, debt.clone().watch(raft.clone()));
        let GroupConfig { identity, shard, seed, timings } = config;
        let heard = Heard::new();
        let lookout = Lookout {
            raft: raft.clone(),
            log: log.clone(),
            net,
            peers: factory.clone(),
            heard: heard.clone(),
            timings,
        };
        let (offers, offered) = watch::channel(None);
        let taker =
            Taker { raft: raft.clone(), peers: factory.clone(), snapshots: snapshots.clone() };
        let announcing = purge::announce(raft.clone(), log.clone(), Arc::clone(&purge_due));
        let purging = future::join(announcing, taker.run(offered));
        let helping = future::join5(healing, lookout.run(), comparing, marking, purging);
        tasks.spawn(future::select(Box::pin(following), Box::pin(helping)).map(drop));
        tasks.close();
        let inner = Inner {
            keys,
            raft,
            log,
            identity,
            shard,
            leadership,
            fatal,
            tasks,
            seed: AtomicU64::new(seed),
            heard,
            patience: timings.election_max * ELECTIONS_UNTIL_ALONE,
            whole,
            told_whole: Mutex::new(None),
            members_without,
            passages,
            debt,
            nonce: seed.max(1),
            peers: factory,
            snapshots,
            offers,
            purge_due,
        };
        Ok(Self { inner: Opaque::new(inner) })
    }

    /// Stops the shard if the leader's log has a format that this node does not read.
    pub(super) fn check_format(&self, format: Format) -> Result<(), TooNew> {
        let checked = format.check_readable(self.identity().reads());
        checked.inspect_err(|error| self.inner.fatal.raise(&error.to_string()))
    }

    /// Starts to remove the entries up to [`Log::before`]. Call it once a new snapshot is durable.
    pub fn purge(&self) {
        self.inner.purge_due.notify_one();
    }

    /// Returns true while another node fetches or installs this node's snapshot. After a purge, it might need another.
    pub fn is_sending_snapshot(&self) -> bool {
        self.inner.peers.offered_at.lock().is_some_and(|at| at.elapsed() < self.inner.patience)
    }

    /// Takes an offer of a snapshot, if it comes from the leader that this node follows.
    pub(super) fn on_offer(&self, offer: Offer) {
        if offer.vote.committed && self.vote() == Some(offer.vote) {
            self.inner.offers.send_replace(Some(offer));
        }
    }

    /// Starts to send a snapshot that reaches entry `least`. Returns `None` if the machine has no snapshots.
    pub(super) fn give_snapshot(
        &self,
        to: u64,
        wanted: transfer::Wanted,
    ) -> Option<mpsc::Receiver<Result<Frame, Status>>> {
        let envelope = self.identity().frame(self.shard(), to, bytes::Bytes::new());
        let envelope = with_format(envelope, format_of(&self.inner.log));
        let (sender, frames) = mpsc::channel(1);
        let giving = transfer::give(self.inner.snapshots.clone()?, wanted, envelope, sender);
        let mut leadership = self.leadership();
        let ended = async move { while leadership.changed().await.is_ok() {} };
        self.inner.tasks.spawn(future::select(Box::pin(ended), Box::pin(giving)).map(drop));
        Some(frames)
    }

    /// Returns the shard.
    pub fn shard(&self) -> ShardId {
        self.inner.shard
    }
    /// Returns the identity of this node.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.inner.identity
    }
    /// Returns a watch on the current leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }
    /// Returns true if this node is the leader and hears a quorum, or if it has heard from the leader
    /// recently. Otherwise the node is cut off, or has left the group without knowing it, and its data may be
    /// out of date.
    pub fn is_in_touch(&self) -> bool {
        let patience = self.inner.patience;
        let leadership = self.inner.leadership.borrow().clone();
        if !leadership.mine {
            return leadership.leader.is_some() && self.inner.heard.at().elapsed() <= patience;
        }
        let status = self.status();
        status.voters.len() == 1 || status.quorum_silent.is_none_or(|silent| silent <= patience)
    }
    /// Returns true if this node is out of touch for longer than an election takes.
    pub fn is_isolated(&self) -> bool {
        !self.is_in_touch() && self.inner.heard.at().elapsed() > self.inner.patience
    }
    /// Returns true if this node began with an empty or an older disk, and may not vote yet.
    pub fn is_healing(&self) -> bool {
        self.inner.debt.is_open()
    }
    /// Returns true while this node is healing, and until it has also applied those entries.
    pub fn is_catching_up(&self) -> bool {
        let owed = self.inner.debt.owed();
        owed > 0
            && self.inner.raft.metrics().borrow_watched().last_applied.as_ref().map_or(0, index_of)
                < owed
    }
    /// Returns true if the region has a log, and this node has received none of it yet.
    pub fn lacks_log(&self) -> bool {
        self.inner.debt.is_still_empty()
    }
    /// Returns true from the offer of a snapshot until this node holds its entries.
    pub fn needs_snapshot(&self) -> bool {
        let least = self.inner.offers.borrow().as_ref().map(|offer| offer.least);
        least.is_some() && purge::last_entry(&self.inner.log).map(log_id) < least
    }
    /// Returns the reason if this node has halted, because its region holds two histories.
    pub fn diverged(&self) -> Option<Diverged> {
        self.inner.peers.history.check().err()
    }
    pub(super) fn is_full(&self) -> bool {
        self.inner.log.lack().is_some()
    }
    /// Returns true if another node has told this leader that its disk is full.
    pub fn knows_full(&self, node: u64) -> bool {
        self.vote().is_some_and(|vote| self.inner.peers.accounts.of(node, &vote).is_full)
    }
    /// Sets the flag that this node sends to the others while it is the leader: true if the region's log has
    /// forgotten nothing, as far as other regions know.
    pub fn tell_whole(&self, whole: bool) {
        self.inner.whole.store(whole, Ordering::Relaxed);
    }
    /// Returns the flag of [`tell_whole`](Self::tell_whole).
    pub fn tells_whole(&self) -> bool {
        self.inner.whole.load(Ordering::Relaxed)
    }
    /// Returns true if the last leader that this node heard said, at most `within` ago, that the region's log
    /// is whole.
    pub fn was_told_whole(&self, within: Duration) -> bool {
        self.inner.told_whole.lock().is_some_and(|at| at.elapsed() <= within)
    }
    /// Returns true if this node is no longer a member of the group. Either another node said so, or this
    /// node's own log says so and no leader is heard. The answer can be false although the node has left, if
    /// no other node has told it.
    pub fn has_left(&self) -> bool {
        let (members_at, is_member) = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            let members = &metrics.membership_config;
            let at = members.log_id().as_ref().map_or(0, index_of);
            (at, members.membership().get_node(&metrics.id).is_some())
        };
        self.inner.members_without.load(Ordering::Relaxed) > members_at
            || (members_at > 0 && !is_member && !self.is_in_touch())
    }
    /// Returns the number, from 1, of the newest entry with committed members, if `node` is not one of them;
    /// otherwise 0. A node that became a member with a later entry has that entry itself.
    pub(super) fn members_without(&self, node: u64) -> u64 {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.committed_membership_config;
        match members.membership().get_node(&node) {
            Some(_) => 0,
            None => members.log_id().as_ref().map_or(0, index_of),
        }
    }
    /// Returns a watch on the reason why the shard stopped on this node by itself. Nothing more is written
    /// after that. The node should shut the shard down and report the reason.
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.inner.fatal.watch()
    }
    /// Reports that the state machine cannot continue, as [`fatal`](Self::fatal) then tells.
    pub fn fail(&self, reason: &str) {
        self.inner.fatal.raise(reason);
    }
    /// Returns the times at which an entry passed through this node, if it was applied a moment ago.
    pub fn passage(&self, index: u64) -> Option<Passage> {
        self.inner.passages.of(index)
    }
    /// Returns the current status of the group.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        GroupStatus::of(&metrics)
    }

    /// Returns the last entry that a leader has called committed. A node that catches up may not have it yet.
    pub fn committed_by_quorum(&self) -> u64 {
        self.inner.raft.metrics().borrow_watched().cluster_committed.as_ref().map_or(0, index_of)
    }

    /// Returns the index up to which the log must be applied before a read, so that the read sees every write
    /// that was acknowledged before this call, on any node.
    ///
    /// A quorum confirms that this node is still the leader. The caller waits until its own node has applied
    /// that index.
    /// # Errors
    /// [`ReadIndexError`] if this node is not the leader, or cannot confirm it in time.
    pub async fn read_index(&self, deadline: Duration) -> Result<u64, ReadIndexError> {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(deadline);
        let asked = self.inner.raft.get_read_linearizer(option);
        // openraft's own timeout only starts when openraft begins to handle the request.
        let no_quorum = ReadIndexError::NoQuorum { deadline };
        let Ok(answer) = tokio::time::timeout(deadline, asked).await else {
            return Err(no_quorum);
        };
        match answer {
            Ok(linearizer) => Ok(index_of(linearizer.read_log_id().log_id())),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(no_quorum),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(match refused(forward) {
                    ProposeError::NotLeader { leader } => ReadIndexError::NotLeader { leader },
                    _ => no_quorum,
                })
            }
            Err(RaftError::Fatal(fatal)) => {
                let reason = self.stop_reason().unwrap_or_else(|| fatal.to_string());
                Err(ReadIndexError::Stopped { reason })
            }
        }
    }

    /// Leaves the group: this node no longer votes or writes. The outcome of proposals without an answer is
    /// unknown to their callers. The log stays open, but no longer waits for space on a full disk, because
    /// Raft would wait with it. May be called more than once.
    #[anabranch_base::boxed]
    pub async fn shutdown(&self) {
        if self.inner.log.room() == Room::None {
            self.inner.fatal.ending();
        }
        self.inner.log.refuse_when_full();
        if let Err(error) = self.inner.raft.shutdown().await {
            self.inner.fatal.raise(&format!("Raft failed: {error}"));
        }
        self.inner.tasks.wait().await;
    }

    /// Waits, on the leader, until every voter holds the entries that every voter must hold before the region
    /// is created. Calls `waits_for` with the missing voters whenever they change. Never returns if this node
    /// is no longer the leader.
    pub async fn voters_are_there(&self, waits_for: impl Fn(&[u64])) {
        let mut metrics = self.inner.raft.metrics();
        let mut said = Vec::new();
        loop {
            let absent = absent(&metrics.borrow_watched());
            match absent {
                Some(absent) if absent.is_empty() => return,
                Some(absent) if absent != said => {
                    waits_for(&absent);
                    said = absent;
                }
                Some(_) | None => {}
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Notes a message that only leaders send.
    pub(super) fn heard_a_leader(&self) {
        self.inner.heard.note();
    }

    /// Answers a pre-vote. The lease of a leader that is gone does not count ([`vacancy`](super::vacancy)).
    pub(super) async fn pre_vote(
        &self,
        asked: VoteRequest,
    ) -> Result<VoteReply, RaftError<TypeConfig>> {
        let mut reply = self.inner.raft.pre_vote(asked.clone()).await?;
        reply.vote_granted |= self.inner.heard.agrees(&asked, &reply);
        Ok(reply)
    }

    /// Refuses an append if this node has lost entries or votes that it had acknowledged, until the leader
    /// has forgiven it.
    pub(super) async fn check_append(
        &self,
        frame: &Frame,
        request: &AppendRequest,
    ) -> Result<(), Forgotten> {
        self.heard_a_leader();
        let vote = self.vote();
        self.on_checked(memory::check_append(
            frame,
            request,
            self.inner.debt.held(),
            vote.as_ref(),
            self.nonce(),
        ))?;
        let is_late = vote.is_some_and(|vote| vote > request.vote);
        if !is_late {
            if let Err(error) = self.inner.debt.owe(frame.owed, self.raft()).await {
                let failed = Forgotten::DebtNotStored { reason: error.to_string() };
                if Lack::of(&error).is_none() {
                    self.fail(&failed.to_string());
                }
                return Err(failed);
            }
            *self.inner.told_whole.lock() = frame.whole.then(Instant::now);
        }
        Ok(())
    }

    /// Does the same for a request for a vote.
    pub(super) fn check_vote(&self, frame: &Frame, asked: &VoteRequest) -> Result<(), Forgotten> {
        if self.is_healing() {
            return Err(Forgotten::Healing);
        }
        self.on_checked(memory::check_vote(frame, asked, self.inner.debt.held()))
    }

    /// Refuses a term that no election can have reached since the last term that this node knows.
    pub(super) fn check_term(&self, term: u64) -> Result<(), Leap> {
        terms::check(self.vote().map(|vote| vote.leader_id.term), term)
    }

    /// Reads the vote from the log, because openraft's metrics are empty for a moment after the start. An
    /// unreadable vote stops the shard elsewhere.
    fn vote(&self) -> Option<Vote> {
        vote_from(self.inner.log.hard_state().vote).ok().flatten()
    }

    fn on_checked(&self, checked: Result<(), Forgotten>) -> Result<(), Forgotten> {
        match &checked {
            Err(Forgotten::Lost) => self.inner.debt.note_empty(),
            Err(Forgotten::SetBack { acknowledged, .. }) => {
                self.inner.debt.note_set_back(*acknowledged)
            }
            _ => {}
        }
        checked
    }

    pub(super) fn nonce(&self) -> u64 {
        self.inner.nonce
    }

    pub(super) fn peers(&self) -> &Factory {
        &self.inner.peers
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Returns the reason why the shard is stopped, or `None` if it runs.
    pub(super) fn stop_reason(&self) -> Option<String> {
        let metrics = self.inner.raft.metrics();
        let stopped = metrics.borrow_watched().running_state.clone().err();
        self.inner.fatal.reason().or(stopped.map(|fatal| fatal.to_string()))
    }

    /// Stores the wrapped keys that came with an append.
    pub(super) async fn take_keys(&self, wrapped: bytes::Bytes) -> Result<(), KeyError> {
        let keys = self.inner.keys.clone().ok_or(KeyError::NoMaster)?;
        anabranch_base::env::blocking(move || keys.take(&wrapped)).await
    }

    /// Answers the appends of a leader, in order, until the first one that does not match.
    ///
    /// This runs in a scope of random numbers, because openraft spawns a task for it. The stream that
    /// openraft returns borrows its handle. So one future owns both, and polling the returned stream drives
    /// it.
    pub(super) fn stream_append(
        &self,
        requests: impl Stream<Item = AppendRequest> + Send + 'static,
    ) -> impl Stream<Item = Result<AppendReply, OpenraftFatal<TypeConfig>>> + Send + 'static {
        let seed = self.inner.seed.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        let raft = self.inner.raft.clone();
        let (found, mut replies) = mpsc::channel(REPLIES_WAITING);
        let mut driving = Some(Box::pin(Runtime::scope(seed, async move {
            let mut answers = pin!(raft.stream_append(requests));
            while let Some(answer) = answers.next().await {
                if found.send(answer).await.is_err() {
                    return;
                }
            }
        })));
        stream::poll_fn(move |cx| {
            if driving.as_mut().is_some_and(|future| future.as_mut().poll(cx).is_ready()) {
                driving = None;
            }
            replies.poll_recv(cx)
        })
    }
}
