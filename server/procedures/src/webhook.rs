//! A consumer that posts the events of a group to a target (docs/adr/0054-webhooks.md).

mod backoff;

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::wire::{ReportRequest, WorkerKind, WorkerProblem};
use anabranch_client::{Client, Delivery, Dot, Event, Group, Outcome, ReadError, WriteLost};
use anabranch_core::groups::UNLIMITED;
use anabranch_proto::convert::required;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub use backoff::Cause;
use backoff::{Backoff, Verdict};

const HANGS: &str = "the target has not answered yet";

/// Post that was not accepted.
pub struct Failure {
    /// Meaning of the answer.
    pub cause: Cause,
    /// Text for operators. It has neither the URL nor the answer's body, which may hold secrets.
    pub reason: String,
}

/// Receiver of events.
pub trait Target {
    /// Posts an event, and waits at most `within` for the answer.
    fn post(
        &self,
        delivery: &Delivery,
        within: Duration,
    ) -> impl Future<Output = Result<(), Failure>>;
}

/// Change that an operator should hear of.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe them")]
pub enum Notice<'a> {
    #[error("{}@{}: {reason}; its stream waits, and the others continue", event.stream, event.revision)]
    Failing { event: &'a Event, reason: &'a str },
    #[error("{}@{}: {reason}; it is parked, and its stream continues", event.stream, event.revision)]
    Parked { event: &'a Event, reason: &'a str },
    #[error("{reason}; the target seems to be down, so failed events are repeated one at a time")]
    Outage { reason: &'a str },
    #[error("the target has accepted an event; continuing")]
    OutageOver,
    #[error("{0}; trying again")]
    NoNode(&'a ReadError),
    #[error("a node answers again")]
    NodeBack,
    #[error("continuing in a region that lacks {} to {}, which may have been posted", .0.first, .0.last)]
    Missing(&'a WriteLost),
}

/// Reason why a webhook ends before it is stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The target wants no more events.
    #[error("the target answers 410 Gone for all streams; the events stay in the group")]
    Gone,
    /// The store refuses, and waiting cannot mend that.
    #[error(transparent)]
    Store(#[from] ReadError),
}

/// State of a webhook, for its probe and its metrics.
#[derive(Debug, Clone, Copy, Default)]
pub struct Health {
    /// Number of posts that the target has accepted.
    pub accepted: u64,
    /// Number of posts that have failed.
    pub failed: u64,
    /// Number of events whose streams wait.
    pub failing: u64,
    /// True while the target counts as down.
    pub is_outage: bool,
    /// True while the group hands out nothing, mostly because no node answers.
    pub lacks_store: bool,
}

struct Problem {
    report: WorkerProblem,
    /// True if the group shows this failure, so the webhook need not report it.
    is_recorded: bool,
}

struct State {
    backoff: Backoff,
    /// Last failure of each event that the backoff knows, or else its open post.
    problems: BTreeMap<Dot, Problem>,
    /// Reason of the last post that has failed.
    last_reason: String,
    /// Reason why the group hands out nothing.
    store_problem: Option<String>,
    health: Health,
    is_gone: bool,
}

/// One process of a webhook.
pub struct Webhook<T> {
    client: Client,
    group: Group,
    /// Name and category of the group.
    named: ReportRequest,
    target: T,
    at_once: usize,
    began: Instant,
    state: Mutex<State>,
    gone: Notify,
    hangs_after: watch::Sender<Duration>,
}

impl<T: Target> Webhook<T> {
    /// Prepares a member of `group`, which belongs to `client`. It posts up to `at_once` events at the same time.
    ///
    /// # Errors
    /// The group cannot be described.
    pub async fn new(
        client: Client,
        group: Group,
        target: T,
        at_once: usize,
    ) -> Result<Self, ReadError> {
        let summary = required("summary", group.describe(None).await?.summary)?;
        let settings = required("settings", summary.settings)?;
        let named = ReportRequest {
            kind: WorkerKind::Webhook.into(),
            name: summary.group,
            category: settings.category,
            ..ReportRequest::default()
        };
        let attempts = if settings.attempts == 0 { UNLIMITED } else { settings.attempts };
        let backoff = Backoff::new(attempts, at_once);
        let hangs_after = watch::Sender::new(backoff.hangs_after());
        let state = Mutex::new(State {
            backoff,
            problems: BTreeMap::new(),
            last_reason: String::new(),
            store_problem: None,
            health: Health::default(),
            is_gone: false,
        });
        let (began, gone) = (Instant::now(), Notify::new());
        let group = group.with_identities();
        Ok(Self { client, group, named, target, at_once, began, state, gone, hangs_after })
    }

    /// Returns the present state.
    pub fn health(&self) -> Health {
        let State { backoff, health, store_problem, .. } = &*self.state.lock();
        let failing = backoff.failing(self.began.elapsed()).count() as u64;
        Health {
            failing,
            is_outage: backoff.is_outage(),
            lacks_store: store_problem.is_some(),
            ..*health
        }
    }

    /// Posts events until `stop` is done.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn run(&self, stop: impl Future, tell: impl Fn(Notice<'_>)) -> Result<(), Error> {
        let consume = self.group.consume(async |delivery| self.handle(&delivery, &tell).await);
        let mut problems = consume.problems();
        let watching = async {
            while problems.changed().await.is_ok() {
                let problem = problems.borrow_and_update().clone();
                self.note(problem.as_deref(), &tell).await;
            }
            std::future::pending().await
        };
        let end = async {
            tokio::select! {
                biased;
                _ = stop => {}
                () = self.gone.notified() => {}
            }
        };
        let reporter = self.client.reporter();
        let ended = tokio::select! {
            biased;
            ended = consume.at_once(self.at_once).overdue_after(self.hangs_after.subscribe()).until(end) => ended.map_err(Error::from),
            never = watching => never,
            never = reporter.keep_reporting(|| self.report()) => match never {},
        };
        let ended = ended.and(if self.state.lock().is_gone { Err(Error::Gone) } else { Ok(()) });
        let reason = ended.as_ref().err().map(|error| format!("it has ended: {error}"));
        let problem = reason.map(|reason| WorkerProblem { reason, ..WorkerProblem::default() });
        reporter
            .report(ReportRequest { leaving: ended.is_ok(), problem, ..self.named.clone() })
            .await;
        ended
    }

    async fn handle(&self, delivery: &Delivery, tell: &impl Fn(Notice<'_>)) -> Outcome {
        let Delivery { event, attempt, attempts, timeout, .. } = delivery;
        let admitted = match &mut *self.state.lock() {
            State { is_gone: true, .. } => Err(Duration::ZERO),
            State { backoff, problems, .. } => {
                backoff.attempts = if *attempts == 0 { backoff.attempts } else { *attempts };
                let open = || Problem { report: event.problem(HANGS), is_recorded: false };
                let admitted = backoff.admit(self.began.elapsed(), &event.dot, *attempt);
                admitted.inspect(|_| _ = problems.entry(event.dot.clone()).or_insert_with(open))
            }
        };
        let post = match admitted {
            Ok(post) => post,
            Err(delay) => return Outcome::Postpone(delay),
        };
        // The rest of the time is for the settlement.
        let failure = self.target.post(delivery, *timeout / 2).await.err();
        let State { backoff, problems, last_reason, health, is_gone, .. } = &mut *self.state.lock();
        let was_outage = backoff.is_outage();
        let answer = failure.as_ref().map_or(Ok(()), |failure| Err(failure.cause));
        let is_new = !backoff.has_failed(&event.dot);
        let verdict = backoff.judge(self.began.elapsed(), post, answer);
        self.hangs_after.send_replace(backoff.hangs_after());
        let Some(Failure { reason, .. }) = failure else {
            health.accepted += 1;
            problems.remove(&event.dot);
            if was_outage && !backoff.is_outage() {
                tell(Notice::OutageOver);
            }
            return Outcome::Done;
        };
        health.failed += 1;
        last_reason.clone_from(&reason);
        let is_recorded = matches!(verdict, Verdict::Retry(None) | Verdict::Park);
        let problem = Problem { report: event.problem(&reason), is_recorded };
        problems.insert(event.dot.clone(), problem);
        if backoff.is_gone(self.began.elapsed()) {
            *is_gone = true;
            self.gone.notify_one();
            return Outcome::Postpone(Duration::ZERO);
        } else if !was_outage && backoff.is_outage() {
            tell(Notice::Outage { reason: &reason });
        } else if !was_outage && is_new {
            tell(Notice::Failing { event, reason: &reason });
        }
        match verdict {
            Verdict::Done => Outcome::Done,
            Verdict::Retry(Some(delay)) => Outcome::RetryAfter { delay, reason },
            Verdict::Retry(None) => Outcome::Retry(reason),
            Verdict::Park => {
                tell(Notice::Parked { event, reason: &reason });
                Outcome::Retry(reason)
            }
            Verdict::Postpone(delay) => Outcome::Postpone(delay),
        }
    }

    /// Takes the outcome of the last call to the store.
    async fn note(&self, problem: Option<&ReadError>, tell: &impl Fn(Notice<'_>)) {
        let reason = problem.map(ReadError::to_string);
        let lacked = std::mem::replace(&mut self.state.lock().store_problem, reason).is_some();
        match problem {
            Some(error) if !lacked => tell(Notice::NoNode(error)),
            None if lacked => tell(Notice::NodeBack),
            _ => {}
        }
        // The group knows what was posted. So the session need not wait for a region that has failed.
        if let Some(ReadError::NotCaughtUp { .. }) = problem
            && let Ok(rest) = self.client.give_up().missing().send().await
        {
            rest.lost.iter().for_each(|lost| tell(Notice::Missing(lost)));
        }
    }

    fn report(&self) -> ReportRequest {
        let now = self.began.elapsed();
        let State { backoff, problems, last_reason, store_problem, .. } = &mut *self.state.lock();
        backoff.tidy(now);
        problems.retain(|event, _| backoff.knows(event));
        let mut failing = backoff.failing(now).filter_map(|event| problems.get(event));
        let first = failing.find(|one| !one.is_recorded).map(|one| one.report.clone());
        let hanging = backoff.hanging(now).and_then(|event| problems.get(event));
        let first =
            first
                .or(hanging
                    .map(|one| WorkerProblem { reason: HANGS.to_owned(), ..one.report.clone() }));
        let problem = match (store_problem.clone(), first) {
            (Some(reason), _) => Some(WorkerProblem { reason, ..WorkerProblem::default() }),
            (None, Some(first)) if backoff.is_outage() => {
                let reason = format!(
                    "{last_reason}; the target seems to be down, and the events wait in the group"
                );
                Some(WorkerProblem { reason, ..first })
            }
            (None, first) => first.map(|first| WorkerProblem {
                reason: format!(
                    "{}; `anabranch groups park` lets its stream continue",
                    first.reason
                ),
                ..first
            }),
        };
        ReportRequest { problem, ..self.named.clone() }
    }
}
