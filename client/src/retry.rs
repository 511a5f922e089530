//! Decisions after a failed attempt: is there another one, at which node, and when? For appends and for
//! reads.
//!
//! Both deciders take the result of an attempt and return the next step. They use no sockets, clocks or
//! random numbers of their own (`now` and `jitter` are passed in), so the tests are simple arithmetic.
//!
//! The most important rule: **a refusal counts only if every earlier attempt was answered**. An
//! unanswered attempt may still be on its way when a later one is refused. Also, the node that refuses
//! may be a former leader that has not seen the first attempt. So after an unanswered attempt, there are
//! only two outcomes: success (the same request returns the first result), or unknown.

use std::time::Duration;

use anabranch_core::event::ProducerTag;
use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Refusal};
use anabranch_proto::convert::{cause, refusal_of};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::append::RetryKey;
use crate::error::{AppendError, Doubt, ReadError};
use crate::failure::{Failure, ReadFailure};

const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Least time that must be left for an attempt to append. With less, the attempt could only turn a
/// refusal into an unknown outcome.
pub(crate) const ATTEMPT_MIN: Duration = Duration::from_millis(10);
/// Most redirects in a row that are followed at once. This stops a loop if two nodes name each other as
/// leader.
const REDIRECTS_MAX: u32 = 3;
/// Pause after a refusal by an excluded fallback region. Without it, a call would circle while its own region is down.
const EXCLUDED_PAUSE: Duration = Duration::from_millis(250);

/// Target of the next attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Whom {
    /// The node that was asked last.
    Same,
    /// The next node of the region.
    Next,
    /// The node at this address.
    Leader(String),
    /// The next region.
    NextRegion,
}

/// Next step.
#[derive(Debug)]
pub(crate) enum Step<E> {
    /// Wait for the time `after`, then try `whom`.
    Try { whom: Whom, after: Duration },
    /// Give up, with this error.
    Stop(E),
}

/// Waiting times that double with each failure, up to a limit. Each is drawn at random from the upper
/// half of its range.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Returns the next waiting time. `jitter` is in `[0, 1)`.
    pub(crate) fn next(&mut self, jitter: f64) -> Duration {
        let full = BACKOFF_MIN.saturating_mul(1 << self.failures.min(16)).min(BACKOFF_MAX);
        self.failures += 1;
        full.mul_f64(0.5 + jitter / 2.0)
    }
}

/// Limits for the retries of a call.
#[derive(Debug, Clone)]
pub(crate) struct Policy {
    /// Time to give up, or `None` to try for ever.
    pub(crate) deadline: Option<Instant>,
    /// Time that a region may fail before the next one is tried.
    pub(crate) region_patience: Duration,
    /// True if another region may be tried at all.
    pub(crate) may_move: bool,
    /// True if another region may be tried even after an unanswered attempt.
    pub(crate) move_in_doubt: bool,
    /// True if a node that is busy, or cannot reach a home, is asked again.
    pub(crate) waits_for_room: bool,
}

/// Progress of the attempts through nodes and regions. Both deciders use it.
#[derive(Debug)]
struct Tour {
    policy: Policy,
    nodes: usize,
    region_since: Instant,
    not_sent_in_row: usize,
    /// Number of nodes in a row whose answer will not change.
    hopeless_in_row: usize,
    /// Reason of the last node that was reached, if it could not serve.
    reason: Option<Status>,
    backoff: Backoff,
    /// True if the latest failure may lie in another region, so that the call stays in this one.
    is_excused: bool,
    /// True once the region counts as failed.
    has_failed: bool,
}

impl Tour {
    fn new(now: Instant, nodes: usize, policy: Policy) -> Self {
        let region_since = now;
        let backoff = Backoff::default();
        let not_sent_in_row = 0;
        let hopeless_in_row = 0;
        Self {
            policy,
            nodes,
            region_since,
            not_sent_in_row,
            hopeless_in_row,
            reason: None,
            backoff,
            is_excused: false,
            has_failed: false,
        }
    }

    /// Counts two kinds of failures in a row. They tell something about the whole region.
    fn count(&mut self, not_sent: bool, hopeless: bool) {
        self.not_sent_in_row = if not_sent { self.not_sent_in_row + 1 } else { 0 };
        self.hopeless_in_row = if hopeless { self.hopeless_in_row + 1 } else { 0 };
        // A reason explains more than the nodes that are down, until its own node is down too.
        if !not_sent || self.not_sent_in_row >= self.nodes {
            self.reason = None;
        }
    }

    /// Returns true if every node of the region has given an answer that will not change.
    fn is_hopeless(&self) -> bool {
        self.hopeless_in_row >= self.nodes
    }

    /// Returns the next node, or the next region. There is no wait as long as some nodes have not been
    /// asked.
    fn next(&mut self, now: Instant, jitter: f64, in_doubt: bool) -> (Whom, Duration) {
        let unreachable = self.not_sent_in_row >= self.nodes || self.is_hopeless();
        let is_excused = std::mem::take(&mut self.is_excused);
        let failing = self.out_of_patience(now).is_some() && !is_excused;
        self.has_failed = self.policy.may_move && (unreachable || failing);
        if self.may_move(in_doubt) && self.has_failed {
            return (Whom::NextRegion, Duration::ZERO);
        }
        let after = self.backoff.next(jitter);
        let another_is_fresh = (self.backoff.failures as usize) < self.nodes;
        (Whom::Next, if another_is_fresh { Duration::ZERO } else { after })
    }

    /// Returns the time for which the region has failed, if that is a reason to leave it.
    fn out_of_patience(&self, now: Instant) -> Option<Duration> {
        let failing = now.duration_since(self.region_since);
        (self.policy.may_move && failing >= self.policy.region_patience).then_some(failing)
    }

    /// Does as [`next`](Self::next), for a region in which no node answers.
    fn after_silence(&mut self, now: Instant, jitter: f64, in_doubt: bool) -> (Whom, Duration) {
        if self.may_move(in_doubt) {
            return (Whom::NextRegion, Duration::ZERO);
        }
        let next = self.next(now, jitter, in_doubt);
        self.has_failed = self.policy.may_move;
        next
    }

    /// Returns another region if one may be tried.
    fn elsewhere(&self, after: Duration, in_doubt: bool) -> (Whom, Duration) {
        (if self.may_move(in_doubt) { Whom::NextRegion } else { Whom::Same }, after)
    }

    fn may_move(&self, in_doubt: bool) -> bool {
        self.policy.may_move && (!in_doubt || self.policy.move_in_doubt)
    }

    fn entered(&mut self, now: Instant, nodes: usize) {
        (self.nodes, self.region_since) = (nodes, now);
        self.count(false, false);
        self.backoff = Backoff::default();
        self.has_failed = false;
    }

    fn too_late(&self, now: Instant, after: Duration) -> bool {
        self.policy.deadline.is_some_and(|deadline| deadline <= now + after)
    }
}

/// Decider for appends.
#[derive(Debug)]
pub(crate) struct AppendRetry {
    retry_key: RetryKey,
    started: Instant,
    tour: Tour,
    attempts: u32,
    redirects: u32,
    /// Time since which every attempt has found that the home of the stream cannot be reached. A home
    /// that is cut off usually stays so for longer than a caller wants to wait.
    homeless_since: Option<Instant>,
    homeless: Backoff,
    unanswered: Option<Status>,
    last: Option<AppendError>,
}

impl AppendRetry {
    /// Creates the decider. `nodes` is the size of the first region. `unanswered` is the error of an
    /// earlier call, if this one repeats it.
    pub(crate) fn new(
        now: Instant,
        nodes: usize,
        policy: Policy,
        retry_key: RetryKey,
        unanswered: Option<Status>,
    ) -> Self {
        let tour = Tour::new(now, nodes, policy);
        let attempts = 0;
        let redirects = 0;
        let last = None;
        let homeless_since = None;
        let homeless = Backoff::default();
        Self {
            retry_key,
            started: now,
            tour,
            attempts,
            redirects,
            homeless_since,
            homeless,
            unanswered,
            last,
        }
    }

    /// Returns true if an attempt was not answered, so the append may have been written.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.unanswered.is_some()
    }

    /// Returns the time for which the region has failed, if the next failure would be a reason to leave it.
    pub(crate) fn out_of_patience(&self, now: Instant) -> Option<Duration> {
        self.tour.out_of_patience(now)
    }

    /// Keeps the call in its region after the next failure.
    pub(crate) fn excuse(&mut self) {
        self.tour.is_excused = true;
    }

    /// Returns true if the region has failed, but this append has to stay there.
    pub(crate) fn is_stranded(&self) -> bool {
        self.tour.has_failed && !self.tour.may_move(self.is_in_doubt())
    }

    /// Notes that the append continues with another sequence. Nothing was written with the last one.
    pub(crate) fn renamed(&mut self, tag: ProducerTag) {
        self.retry_key.tag = tag;
    }

    /// Notes that the next region is tried, which has this number of nodes.
    pub(crate) fn entered_region(&mut self, now: Instant, nodes: usize, name: &str) {
        // If an attempt was not answered, the key must still name the region that may hold the append.
        if self.unanswered.is_none() {
            self.retry_key.region = name.to_owned();
        }
        self.tour.entered(now, nodes);
    }

    /// Takes the result of an attempt and returns the next step. `jitter` is in `[0, 1)`. `now` never
    /// goes backwards.
    pub(crate) fn handle(
        &mut self,
        now: Instant,
        jitter: f64,
        failure: Failure,
    ) -> Step<AppendError> {
        self.attempts += 1;
        let redirected = matches!(&failure, Failure::NotLeader { .. });
        self.redirects = if redirected { self.redirects + 1 } else { 0 };
        self.tour
            .count(matches!(failure, Failure::NotSent(_)), matches!(failure, Failure::Misfit(_)));
        let in_doubt = self.unanswered.is_some();
        if !matches!(failure, Failure::Homeless { .. } | Failure::Inactive { .. }) {
            self.homeless_since = None;
        }
        let (whom, after) = match failure {
            Failure::Excluded(error) if self.tour.may_move(in_doubt) => {
                self.last = Some(self.unavailable(now, format!("in a fallback region: {error}")));
                (Whom::NextRegion, EXCLUDED_PAUSE.mul_f64(1.0 + jitter))
            }
            Failure::Final(error) | Failure::Excluded(error) => {
                return Step::Stop(self.believe(now, error));
            }
            Failure::Later { error, after }
                if !(self.tour.policy.waits_for_room || in_doubt || after.is_zero()) =>
            {
                return Step::Stop(error);
            }
            Failure::Later { error, after } => {
                self.last = Some(error);
                let backoff = self.tour.backoff.next(jitter);
                // Clients that were given the same time must not all return at once.
                (Whom::Same, backoff.max(after.mul_f64(1.0 + jitter / 4.0)))
            }
            Failure::Homeless { error } => {
                let is_away = matches!(error.refusal(), Some(Refusal::HomeUnreachable { .. }));
                if !self.may_wait(now, error) || (is_away && !self.tour.policy.waits_for_room) {
                    return Step::Stop(self.give_up(now));
                }
                // A region that reaches the home would add events to the session that this region cannot get.
                self.tour.region_since = now;
                self.tour.has_failed = false;
                (Whom::Same, self.homeless.next(jitter))
            }
            Failure::Inactive { error } => {
                if !self.may_wait(now, error) {
                    return Step::Stop(self.give_up(now));
                }
                self.tour.elsewhere(self.homeless.next(jitter), in_doubt)
            }
            Failure::Behind { error } => {
                self.last = Some(error);
                self.tour.next(now, jitter, in_doubt)
            }
            Failure::NotLeader { leader } if self.redirects <= REDIRECTS_MAX => {
                self.last =
                    Some(self.unavailable(now, format!("{leader} is said to be the leader")));
                (Whom::Leader(leader), Duration::ZERO)
            }
            Failure::NotLeader { leader } => {
                self.last = Some(self.unavailable(now, format!("{leader} is not the leader")));
                self.tour.next(now, jitter, in_doubt)
            }
            Failure::Unable { why } => {
                self.tour.reason = Some(Status::unavailable(&why));
                self.last = Some(self.unavailable(now, why));
                self.tour.next(now, jitter, in_doubt)
            }
            Failure::NotSent(status) | Failure::Misfit(status) => {
                let why = cause(self.tour.reason.as_ref().unwrap_or(&status));
                self.last = Some(self.unavailable(now, why));
                self.tour.next(now, jitter, in_doubt)
            }
            Failure::NoAnswer(status) => {
                self.unanswered = Some(status);
                self.tour.next(now, jitter, true)
            }
            Failure::Silent(status) => {
                self.unanswered = Some(status);
                self.tour.after_silence(now, jitter, true)
            }
        };
        let hopeless = self.tour.is_hopeless() && whom != Whom::NextRegion;
        let ends_early = self.is_stranded() && !self.tour.policy.waits_for_room;
        if hopeless || ends_early || self.tour.too_late(now, after + ATTEMPT_MIN) {
            return Step::Stop(self.give_up(now));
        }
        Step::Try { whom, after }
    }

    /// Notes a refusal that may last long. Returns false once such refusals have used up the patience.
    fn may_wait(&mut self, now: Instant, error: AppendError) -> bool {
        let since = *self.homeless_since.get_or_insert(now);
        self.last = Some(error);
        now.duration_since(since) < self.tour.policy.region_patience
    }

    /// Returns the error for an append that is given up. The deadline has come, or no node would give
    /// another answer.
    pub(crate) fn give_up(&mut self, now: Instant) -> AppendError {
        let waited = now.duration_since(self.started);
        if let Some(last) = self.unanswered.take() {
            let doubt = Doubt::NoAnswer { attempts: self.attempts, last: Box::new(last) };
            return AppendError::Unknown { retry_key: self.retry_key.clone(), waited, doubt };
        }
        match self.last.take() {
            Some(AppendError::Unavailable { last, .. }) => {
                AppendError::Unavailable { waited, last }
            }
            Some(AppendError::NotCaughtUp { region, missing, .. }) => {
                AppendError::NotCaughtUp { region, missing, waited }
            }
            Some(error) => error,
            None => self.unavailable(now, "nothing was tried".into()),
        }
    }

    fn unavailable(&self, now: Instant, last: String) -> AppendError {
        AppendError::Unavailable { waited: now.duration_since(self.started), last }
    }

    fn believe(&self, now: Instant, error: AppendError) -> AppendError {
        let in_doubt = self.unanswered.is_some() && !planted::is(Bug::RefusalBelievedInDoubt);
        if !in_doubt || !error.is_refused() {
            return error;
        }
        let waited = now.duration_since(self.started);
        let doubt = Doubt::RefusedLater { refusal: Box::new(error) };
        AppendError::Unknown { retry_key: self.retry_key.clone(), waited, doubt }
    }
}

/// Decider for reads.
#[derive(Debug)]
pub(crate) struct ReadRetry {
    since: Instant,
    tour: Tour,
    /// Events that a region did not hold yet, with the name of the region.
    missing: Option<(String, Context)>,
}

impl ReadRetry {
    pub(crate) fn new(now: Instant, nodes: usize, policy: Policy) -> Self {
        Self { since: now, tour: Tour::new(now, nodes, policy), missing: None }
    }

    /// Notes that the next region is tried, which has this number of nodes.
    pub(crate) fn entered_region(&mut self, now: Instant, nodes: usize) {
        self.tour.entered(now, nodes);
    }

    /// Does as [`AppendRetry::out_of_patience`].
    pub(crate) fn out_of_patience(&self, now: Instant) -> Option<Duration> {
        self.tour.out_of_patience(now)
    }

    /// Does as [`AppendRetry::excuse`].
    pub(crate) fn excuse(&mut self) {
        self.tour.is_excused = true;
    }

    /// Takes the result of an attempt in `region` and returns the next step. `jitter` is in `[0, 1)`.
    pub(crate) fn handle(
        &mut self,
        now: Instant,
        jitter: f64,
        region: &str,
        failure: ReadFailure,
    ) -> Step<ReadError> {
        self.tour.count(
            matches!(failure, ReadFailure::NotSent(_)),
            matches!(failure, ReadFailure::Misfit(_) | ReadFailure::Damaged(_)),
        );
        let (status, (whom, after)) = match failure {
            ReadFailure::Excluded(error) if self.tour.may_move(false) => {
                let status = Status::unavailable(format!("in a fallback region: {error}"));
                (status, (Whom::NextRegion, EXCLUDED_PAUSE.mul_f64(1.0 + jitter)))
            }
            ReadFailure::Final(error) | ReadFailure::Excluded(error) => return Step::Stop(error),
            ReadFailure::NotCaughtUp { missing } => {
                self.missing = Some((region.to_owned(), missing));
                let status = Status::failed_precondition(
                    "the region does not hold what the session has seen yet",
                );
                (status, self.tour.next(now, jitter, false))
            }
            ReadFailure::Later { status, after } => {
                let backoff = self.tour.backoff.next(jitter);
                (status, (Whom::Same, backoff.max(after.mul_f64(1.0 + jitter / 4.0))))
            }
            ReadFailure::Homeless(status) => {
                self.tour.region_since = now;
                (status, (Whom::Same, self.tour.backoff.next(jitter)))
            }
            ReadFailure::Silent(status) => (status, self.tour.after_silence(now, jitter, false)),
            ReadFailure::NotSent(status)
            | ReadFailure::Misfit(status)
            | ReadFailure::Damaged(status)
            | ReadFailure::Broken(status) => (status, self.tour.next(now, jitter, false)),
        };
        if refusal_of(&status).is_some() {
            self.tour.reason = Some(status.clone());
        }
        if self.tour.is_hopeless() && whom != Whom::NextRegion {
            return Step::Stop(hopeless(now.duration_since(self.since), status));
        }
        if self.tour.too_late(now, after) {
            return Step::Stop(self.give_up(now, status));
        }
        Step::Try { whom, after }
    }

    fn give_up(&mut self, now: Instant, last: Status) -> ReadError {
        let waited = now.duration_since(self.since);
        let last = self.tour.reason.take().unwrap_or(last);
        match self.missing.take() {
            Some((region, missing)) => ReadError::NotCaughtUp { region, missing, waited },
            None => ReadError::Unavailable { waited, last: Box::new(last) },
        }
    }
}

/// Returns the error for a region in which no node's answer will change: their data is damaged, or the
/// client cannot talk to them.
fn hopeless(waited: Duration, last: Status) -> ReadError {
    match last.code() {
        Code::DataLoss => {
            ReadError::Refused { code: Code::DataLoss, message: last.message().to_owned() }
        }
        _ => ReadError::Unavailable { waited, last: Box::new(last) },
    }
}

#[cfg(test)]
mod tests;
