//! Leads a shard. This task is the only one that proposes commands.
//!
//! The task runs all the time, but works only while this node leads. Each leadership has its own
//! [`Sequencer`]. It starts from the applied state, once everything from earlier terms is applied. Appends
//! that wait become one command, and so do imports. A few commands may be on their way through Raft at the
//! same time, and the next ones form meanwhile. [`turns`] decides when each of them sets out.
//!
//! The sequencer predicts the result of applying each command. If a command is refused, or its outcome is
//! unknown, the prediction no longer holds, and the leader starts over with a new sequencer. Apply refuses the
//! commands behind a refused one as well. So every caller hears what really became of its append.

pub(crate) mod absent;
mod adopt;
mod answers;
pub(crate) mod append;
mod birth;
mod collect;
mod idle;
mod may_write;
pub(crate) mod rules;
pub(crate) mod spread;
mod turns;
mod upgrade;
mod votes;
pub(crate) mod wishes;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anabranch_base::env::{Clock, Seeds};
use anabranch_core::import::Importer;
use anabranch_core::limits::{BUNDLE_BYTES, IMPORT_BYTES};
use anabranch_core::region::{Receipt, Region};
use anabranch_core::residency::{Holders, SaltSeed};
use anabranch_core::sequencer::{Finding, Searched, Sequencer, Submission, Ticket, Ticketed};
use anabranch_core::signing::Scheme;
use anabranch_core::{Origin, RegionName};
use anabranch_gossip::{Gossip, Sink};
use anabranch_log::Log;
use anabranch_raft::{Leadership, ProposeError, Proposed, RaftGroup};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use self::answers::Waiter;
use self::append::AppendError;
use self::collect::collect;
use self::idle::next_refused;
use self::may_write::Aside;
pub use self::may_write::changes_home;
use self::turns::{Fact, Look, ON_THEIR_WAY, Turn, Turns, may_promise};
use self::upgrade::Upgrade;
use self::votes::Votes;
use self::wishes::Wishes;
use crate::apply::machine::Checkpointer;
use crate::apply::state::ShardState;
use crate::apply::tally::Size;
use crate::exchange::forks::watch_forks;
use crate::exchange::inlet::{Inlet, InletSink};
use crate::exchange::recall::Recall;
use crate::exchange::witnesses::gather;
use crate::guard::fitness::{WORD, Watch};
use crate::guard::may_write::{Fitness, Guard, has_room_for_imports, lack_for};
use crate::guard::weight::weight;

/// Longest time that a quorum may take to confirm a refusal.
const CONFIRM: Duration = Duration::from_secs(2);
/// Time between two checks of the clocks while this node does not lead.
const LOOK_IDLE: Duration = Duration::from_millis(500);
/// Pause before a new start, after a refused command has ended a leadership.
const RESTART_PAUSE: Duration = Duration::from_millis(50);

/// Time that a new leader gives its first session with each other region to open. Regions that start together
/// miss each other's first attempts.
pub const SESSIONS_OPEN_WITHIN: Duration = Duration::from_secs(10);

/// Age of the newest event from which missing receipts get an entry of their own. Until then, the next import brings them.
const QUIET_AFTER_MS: u64 = 2_000;

/// Append that waits for its verdict.
pub(crate) struct Job {
    pub(crate) submission: Submission,
    /// Result of the search for its condition.
    pub(crate) found: Option<Box<Finding>>,
    /// Time at which it began to wait.
    pub(crate) since: Instant,
    pub(crate) reply: Reply,
    pub(crate) claim: Claim,
    /// Room that the append takes in the queue, in bytes. It is given back when the job leaves the queue,
    /// even if the caller no longer waits.
    pub(crate) _room: OwnedSemaphorePermit,
}

impl Job {
    /// Returns the submission as of now. A retry that has waited was first sent that much longer ago.
    fn take_up(mut self) -> (Searched, Reply) {
        self.submission.grow_older(self.since.elapsed());
        ((self.submission, self.found), self.reply)
    }
}

/// Right to decide about an append: the leader takes it up, or the caller withdraws it. The first one to claim
/// it decides. An append that was withdrawn is never written.
#[derive(Debug, Clone, Default)]
pub(crate) struct Claim(Arc<AtomicBool>);

impl Claim {
    /// Claims the append. Returns false if the other side was first.
    pub(crate) fn take(&self) -> bool {
        !self.0.swap(true, Ordering::Relaxed)
    }
}

/// Channel for the answer.
pub(crate) type Reply = oneshot::Sender<Result<Done, AppendError>>;

/// Append that is durable in this region.
#[derive(Debug, Clone)]
pub(crate) struct Done {
    pub(crate) receipt: Arc<Receipt>,
    pub(crate) repeated: bool,
    /// Index of the Raft entry that it waited for.
    pub(crate) entry: Option<u64>,
}

/// Everything that the leading task works with.
pub(crate) struct Lead {
    pub(crate) region: RegionName,
    pub(crate) members: Vec<RegionName>,
    pub(crate) is_guest: bool,
    pub(crate) shards: u16,
    pub(crate) state: Arc<ShardState>,
    pub(crate) machine: Arc<Checkpointer>,
    pub(crate) raft: RaftGroup,
    /// Log of this node. It tells if there is room on the disk.
    pub(crate) log: Log,
    pub(crate) inlet: Arc<Inlet>,
    pub(crate) wishes: Arc<Wishes>,
    /// Notified of offers, of evidence and of wishes.
    pub(crate) news: Arc<Notify>,
    pub(crate) gossip: Arc<watch::Receiver<Option<Gossip>>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) seeds: Arc<dyn Seeds>,
    pub(crate) scheme: Arc<dyn Scheme>,
    pub(crate) drift_max: Duration,
    pub(crate) watch: Watch,
    pub(crate) jobs: mpsc::Receiver<Job>,
    pub(crate) stop: watch::Receiver<bool>,
}

type Proposal = BoxFuture<'static, (Ticket, Result<Proposed, ProposeError>)>;

impl Lead {
    /// Runs until stopped. Every job is answered, or dropped with the task.
    pub(crate) async fn run(mut self) {
        let mut leadership = self.raft.leadership();
        let mut stop = self.stop.clone();
        loop {
            let now = leadership.borrow_and_update().clone();
            if now.ready {
                self.lead(now.term, &mut leadership).await;
                self.await_quorum(now.term, &mut leadership).await;
            }
            if *self.stop.borrow() {
                return;
            }
            if leadership.borrow().ready {
                continue;
            }
            self.inlet.set_behind(None);
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                moved = leadership.changed() => if moved.is_err() { return },
                Some((job, refusal)) = next_refused(&mut self.jobs, self.raft.leadership()) => {
                    let _ = job.reply.send(Err(refusal));
                }
                () = tokio::time::sleep(LOOK_IDLE) => {
                    self.watch.look(self.state.region(Region::last_stamp));
                }
            }
        }
    }

    /// Waits until a quorum confirms that this node still leads in `term`, or until it no longer does.
    ///
    /// Raft keeps a node as the leader while no other node answers, but refuses its commands. Without this
    /// wait, the node would begin and end a leadership many times a second.
    async fn await_quorum(&mut self, term: u64, leadership: &mut watch::Receiver<Leadership>) {
        let mut stop = self.stop.clone();
        let mut confirmed = std::pin::pin!(async {
            loop {
                tokio::time::sleep(RESTART_PAUSE).await;
                if self.raft.read_index(CONFIRM).await.is_ok() {
                    return;
                }
            }
        });
        loop {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                _ = leadership.wait_for(|now| !now.ready || now.term != term) => return,
                () = &mut confirmed => return,
                Some(job) = self.jobs.recv() => drop(job.reply.send(Err(AppendError::no_quorum()))),
            }
        }
    }

    async fn lead(&mut self, term: u64, leadership: &mut watch::Receiver<Leadership>) {
        if self.state.region(|region| region.origin().is_none())
            && !self.found(term, leadership).await
        {
            return self.pull(false);
        }
        if !self.reach_floor(term).await || !self.find_end_of_backup().await {
            return;
        }
        let sequencer = self.state.region(|region| Sequencer::new(region, self.drift_max));
        let own = self.state.region(|region| region.origin().cloned());
        let (Some(sequencer), Some(own)) = (sequencer, own) else { return };
        tracing::info!(region = %self.region, shard = %self.raft.shard(), term, "leading the shard");
        // An operator's wish from an earlier leadership may be long out of date. If the operator still waits,
        // it comes again.
        self.wishes.take();
        self.wishes.take_secret();
        self.wishes.take_format();
        self.warn_if_unsigned();
        self.inlet.set(Some(Importer::new(self.drift_max).checking(Arc::clone(&self.scheme))));
        self.pull(true);
        self.watch.begin(self.raft.was_told_whole(WORD));
        let mut reign = Reign {
            term,
            own: own.clone(),
            sequencer,
            guard: Guard::new(own.clone(), Arc::clone(&self.inlet.evidence)),
            votes: Votes::default(),
            changes: None,
            on_their_way: FuturesOrdered::new(),
            waiting: BTreeMap::new(),
            aside: FuturesUnordered::new(),
            turns: Turns::new(Instant::now(), self.shards),
            last_ticket: Ticket::default(),
            sessions_open: Instant::now() + SESSIONS_OPEN_WITHIN,
            over: false,
        };
        let gathering = gather(Arc::clone(&self.inlet), (*self.gossip).clone(), self.raft.shard());
        let recall = Recall {
            own: own.clone(),
            state: Arc::clone(&self.state),
            inlet: Arc::clone(&self.inlet),
            scheme: Arc::clone(&self.scheme),
            gossip: (*self.gossip).clone(),
        };
        let recalling = recall.begin().boxed();
        let comparing = watch_forks(
            Arc::clone(&self.state),
            Arc::clone(&self.inlet),
            (*self.gossip).clone(),
            own.clone(),
        );
        let upgrading = Upgrade::of(self).run(term);
        let taker = self.taker(term);
        let need = tokio::select! {
            biased;
            never = upgrading => match never {},
            () = reign.run(self, leadership) => None,
            never = gathering => match never {},
            never = recalling => match never {},
            never = comparing.boxed() => match never {},
            need = taker.await_need().boxed() => Some(need),
        };
        self.pull(false);
        self.inlet.set(None);
        self.watch.end();
        let forgetful = reign.guard.forgetful().cloned();
        reign.settle().await;
        if let Some(forgetful) = forgetful {
            if !forgetful.has_forked() {
                self.renew(term, &forgetful.origin).await;
            }
        } else if let Some(need) = need {
            self.meet(need, &own, &taker, leadership).await;
        }
        tracing::info!(region = %self.region, shard = %self.raft.shard(), term, "no longer leading");
    }

    fn pull(&self, on: bool) {
        if let Some(gossip) = &*self.gossip.borrow() {
            let sink = || -> Arc<dyn Sink> {
                let inlet = Arc::clone(&self.inlet);
                let state = Arc::clone(&self.state);
                Arc::new(InletSink::new(
                    inlet,
                    state,
                    Arc::clone(&self.clock),
                    Arc::downgrade(&self.gossip),
                ))
            };
            gossip.pull(self.raft.shard(), on.then(sink));
        }
    }

    fn look(&self) -> Look {
        let position = self.state.region(Region::position);
        let unfinal = self.state.order_position() < position;
        let is_behind = self.state.holds_siblings_back()
            && self.state.region(Region::last_stamp) < self.state.siblings().newest();
        // Events may wait for import in any shard, and that shard's leader may be another node.
        let importing = self.inlet.backlog() > 0 || self.state.siblings().exist();
        let has_others = self.state.region(|region| region.members().len() > 1);
        Look { position, room: self.log.room(), unfinal, has_others, is_behind, importing }
    }

    fn is_quiet(&self, region: &Region) -> bool {
        region.newest_stamp().unix_ms() + QUIET_AFTER_MS <= self.clock.unix_ms()
    }

    /// Returns true if the log should take in what other regions say about themselves. This is so if someone
    /// may wait for the global order, or if the log lacks the incarnation or the key of a region. A purge also
    /// needs the receipts of all regions, while the global order has enough with a majority.
    fn wants_statements(&self) -> bool {
        let events = self.state.region(Region::position);
        self.state.order_position() < events
            || self.state.holds_siblings_back()
            || self.state.region(|region| {
                region.awaits_confirmation()
                    || self.inlet.hears_a_stranger(region)
                    || (self.is_quiet(region) && self.inlet.hears_a_last_receipt(region))
            })
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}

/// State of one leadership.
struct Reign {
    term: u64,
    own: Origin,
    sequencer: Sequencer,
    guard: Guard,
    votes: Votes,
    /// Number of changes of the members that this leadership has seen.
    changes: Option<usize>,
    on_their_way: FuturesOrdered<Proposal>,
    waiting: BTreeMap<Ticket, Vec<Waiter>>,
    /// Tasks that run beside the commands.
    aside: FuturesUnordered<BoxFuture<'static, Aside>>,
    turns: Turns,
    /// Newest command on its way.
    last_ticket: Ticket,
    /// Time from which a region that never had a session counts as silent.
    sessions_open: Instant,
    over: bool,
}

impl Reign {
    async fn run(&mut self, lead: &mut Lead, leadership: &mut watch::Receiver<Leadership>) {
        let mut applied = lead.state.applied();
        let mut stop = lead.stop.clone();
        let mut gossip = (*lead.gossip).clone();
        let news = Arc::clone(&lead.news);
        // A renewal of an earlier leadership may land late.
        while !self.over && lead.state.region(|region| region.origin() == Some(&self.own)) {
            self.follow_changes(lead);
            let fitness = self.fill(lead);
            let waits = fitness == Fitness::Waits || self.sequencer.awaits_votes();
            let now = Instant::now();
            let gathers = self.turns.gathers_until(now);
            let newest = lead.state.siblings().newest();
            let is_idle = !lead.state.holds_siblings_back();
            let look = self.turns.deadline(now, &fitness, || lead.wants_statements());
            self.hand_over(lead, &fitness);
            let mut first = None;
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                moved = leadership.changed() => {
                    let now = leadership.borrow_and_update();
                    if moved.is_err() || !now.ready || now.term != self.term {
                        return;
                    }
                }
                // Gossip starts after the shards of the node.
                Ok(()) = gossip.changed() => lead.pull(true),
                Some((ticket, result)) = self.on_their_way.next() => self.landed(ticket, result),
                Some(aside) = self.aside.next() => self.went_aside(lead, aside),
                () = until(gathers) => {}
                () = news.notified(), if look.is_some() => {}
                job = lead.jobs.recv(), if look.is_some() && !waits => match job {
                    Some(job) => first = Some(job),
                    None => return,
                },
                // Events may need the statements of other regions after an import was applied.
                moved = applied.changed() => if moved.is_err() { return },
                () = until(look) => self.close(lead),
                () = lead.state.siblings().pass(newest), if is_idle && look.is_some() => {}
            }
            if first.is_some() || !lead.jobs.is_empty() {
                collect(&lead.jobs, self.turns.collects_until(Instant::now())).await;
            }
            if let Some(job) = first {
                self.sequence(lead, job);
            }
        }
    }

    /// Fills the free places on the way through Raft with appends and imports, as [`Turns`] says. Returns
    /// what this leader may do.
    fn fill(&mut self, lead: &mut Lead) -> Fitness {
        for _ in 0..ON_THEIR_WAY {
            let (fitness, time_ms) = self.fitness(lead);
            let turns = self.turns.next(Instant::now(), &fitness);
            if fitness == Fitness::Fit
                && !turns.is_empty()
                && (self.vote(lead, time_ms) || self.sign(lead))
            {
                continue;
            }
            let took = turns.iter().any(|turn| match turn {
                Turn::Append => self.take_append(lead),
                Turn::Import => self.import(lead, time_ms),
            });
            if !took {
                return fitness;
            }
        }
        self.fitness(lead).0
    }

    /// Sequences the appends that wait. Returns false if there are none.
    fn take_append(&mut self, lead: &mut Lead) -> bool {
        // Votes may put this region on standby. No append may stand behind those in the log.
        if self.sequencer.awaits_votes() {
            return false;
        }
        let Ok(job) = lead.jobs.try_recv() else { return false };
        self.sequence(lead, job);
        true
    }

    /// Makes one command of all appends that wait.
    fn sequence(&mut self, lead: &mut Lead, first: Job) {
        self.turns.handle(Instant::now(), Fact::Took(Turn::Append));
        let mut has_rules = lead.state.region(|region| self.sequencer.has_residency(region));
        let mut weigh = |Job { submission, .. }: &Job| {
            has_rules |= submission.changes_residency();
            let labelled = if has_rules { submission.request.events.len() } else { 0 };
            weight(submission) + labelled * Holders::LABEL_BYTES_MAX
        };
        let mut bytes = weigh(&first);
        let mut jobs = vec![first];
        while bytes < BUNDLE_BYTES
            && let Ok(job) = lead.jobs.try_recv()
        {
            bytes += weigh(&job);
            jobs.push(job);
        }
        self.turns.handle(Instant::now(), Fact::Sequenced { appends: jobs.len(), bytes });
        // Callers that gave up need no answer, and some of them were told that nothing was written.
        jobs.retain(|job| !job.reply.is_closed() && job.claim.take());
        if let Some(lack) = lead.log.lack() {
            let finds_no_room = |job: &mut Job| lack_for(&lead.log, &job.submission).is_some();
            refuse_all(jobs.extract_if(.., finds_no_room).collect(), &lack.into());
            if jobs.is_empty() {
                return;
            }
        }
        let (fitness, time_ms) = self.fitness(lead);
        if fitness != Fitness::Fit {
            // None of these appends was taken up, so callers may send them to this leader again.
            let refusal =
                fitness.refusal().map_or_else(|| AppendError::not_leader(None), Into::into);
            return refuse_all(jobs, &refusal);
        }
        let (mut submissions, replies): (Vec<_>, Vec<_>) =
            jobs.into_iter().map(Job::take_up).unzip();
        if submissions.iter().any(|(submission, _)| changes_home(submission)) {
            self.sequencer.set_silent(lead.silent(Instant::now() < self.sessions_open));
        }
        let floor = lead.state.siblings().newest();
        self.sequencer.set_floor(floor);
        let last = floor.max(self.sequencer.last_stamp());
        let unix_ms = lead.watch.stamping_ms(time_ms, last);
        let now_ms = unix_ms.max(last.unix_ms());
        let is_behind = lead.watch.is_behind_stamps(time_ms, now_ms);
        for (Submission { first_sent, request, .. }, _) in &mut submissions {
            if is_behind {
                request.events.iter_mut().for_each(|event| event.count_delay_from(time_ms));
            }
            let busy_seconds = || lead.state.region(Region::busy_seconds);
            *first_sent = first_sent.map(|ago| lead.watch.age(now_ms, ago, busy_seconds));
        }
        let state = Arc::clone(&lead.state);
        if has_rules && !self.sequencer.has_salt_seed() {
            self.sequencer.set_salt_seed(SaltSeed(lead.secret().0));
        }
        let sequenced =
            state.region(|region| self.sequencer.sequence_searched(unix_ms, region, submissions));
        match sequenced {
            Ok((command, verdicts)) => {
                if let Some(command) = command {
                    self.propose(lead, command);
                }
                for (verdict, reply) in verdicts.into_iter().zip(replies) {
                    self.hear(lead, verdict, reply);
                }
            }
            Err(behind) => {
                tracing::error!(region = %lead.region, %behind, "this region writes no events now");
                let error = AppendError::from(behind);
                replies.into_iter().for_each(|reply| drop(reply.send(Err(error.clone()))));
            }
        }
    }

    /// Puts what other regions sent into the log, as one command. Returns false if nothing can be imported,
    /// or if the log has no room. The events then wait, and in the end their senders wait too.
    fn import(&mut self, lead: &Lead, time_ms: u64) -> bool {
        // Votes may change from whom events may be taken.
        if !has_room_for_imports(&lead.log) || self.sequencer.awaits_votes() {
            return false;
        }
        let now = Instant::now();
        let statements = self.turns.takes_statements(now, || lead.wants_statements());
        let frontier = self.sequencer.frontier();
        let batch = lead
            .state
            .region(|region| lead.inlet.take(region, time_ms, frontier, IMPORT_BYTES, statements));
        if batch.is_empty() {
            return false;
        }
        self.turns.handle(now, Fact::Took(Turn::Import));
        let state = &lead.state;
        let command =
            state.region(|region| self.sequencer.import(region, batch.bundles, batch.digests));
        let backlog = lead.inlet.backlog();
        self.turns.handle(now, Fact::Imported { bytes: command.encoded.len(), backlog });
        self.propose(lead, command);
        true
    }

    /// Promises this region's time, if a promise is due.
    fn close(&mut self, lead: &mut Lead) {
        if !self.turns.close_is_due(Instant::now(), lead.look()) {
            return;
        }
        let (fitness, unix_ms) = self.fitness(lead);
        if may_promise(&fitness, unix_ms, self.sequencer.last_stamp())
            && let Ok(command) = self.sequencer.close(unix_ms)
        {
            self.propose(lead, command);
        }
    }

    fn propose(&mut self, lead: &Lead, Ticketed { ticket, command, encoded }: Ticketed) {
        self.last_ticket = ticket;
        let now = Instant::now();
        self.turns.handle(now, Fact::Proposed { bytes: encoded.len() });
        let size = Size::of(&command, encoded.len());
        let state = Arc::clone(&lead.state);
        let proposed = lead.raft.propose_in(self.term, encoded);
        let landing = async move {
            let result = proposed.await;
            state.tally().landed(size, now.elapsed(), &result);
            (ticket, result)
        };
        self.on_their_way.push_back(landing.boxed());
    }
}

fn refuse_all(jobs: Vec<Job>, error: &AppendError) {
    jobs.into_iter().for_each(|job| drop(job.reply.send(Err(error.clone()))));
}
