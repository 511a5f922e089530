//! The lag and the problem of a projection that runs, for the application and for the store.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use anabranch_proto::v1::{ReportRequest, WorkerKind, WorkerProblem};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

use crate::client::Client;
use crate::workers::Reporter;

/// State of the copy of a projection that runs in this process.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct ProjectionStatus {
    /// Age of the oldest event that it has received, and not applied. Zero if it is caught up.
    pub lag: Duration,
    /// Reason why it does not go on, with the remedy.
    pub problem: Option<WorkerProblem>,
    /// Number of its dead letters.
    pub parked: u64,
}

const GAP: &str = "retention has deleted events before they were applied; rebuild the projection, or delete its row \
    NAME:gap in anabranch_cursors";

/// Shared by all clones of a projection.
#[derive(Clone, Default)]
pub(super) struct Monitor(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// The lag grows from the instant on.
    status: Mutex<(ProjectionStatus, Option<Instant>)>,
    commits: Notify,
    has_gap: AtomicBool,
    reporter: OnceLock<Reporter>,
}

impl Monitor {
    pub(super) fn status(&self) -> ProjectionStatus {
        let (status, since) = self.0.status.lock().clone();
        let lag = since.map_or(Duration::ZERO, |since| status.lag + since.elapsed());
        let gap =
            self.has_gap().then(|| WorkerProblem { reason: GAP.to_owned(), ..Default::default() });
        ProjectionStatus { lag, problem: status.problem.or(gap), ..status }
    }

    pub(super) fn has_gap(&self) -> bool {
        self.0.has_gap.load(Ordering::Relaxed)
    }

    pub(super) fn set_gap(&self, has_gap: bool) {
        self.0.has_gap.store(has_gap, Ordering::Relaxed);
    }

    /// Notes the time of the oldest event that waits.
    pub(super) fn behind_since(&self, unix_ms: u64) {
        #[expect(clippy::disallowed_methods, reason = "the time decides nothing")]
        let now = SystemTime::now();
        let written = SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms);
        let (status, since) = &mut *self.0.status.lock();
        (status.lag, *since) =
            (now.duration_since(written).unwrap_or_default(), Some(Instant::now()));
    }

    /// Notes that changes of an unknown age wait.
    pub(super) fn behind(&self) {
        self.0.status.lock().1.get_or_insert_with(Instant::now);
    }

    pub(super) fn caught_up(&self) {
        let (status, since) = &mut *self.0.status.lock();
        (status.lag, *since) = (Duration::ZERO, None);
    }

    /// Wakes those who wait for the read model in this process.
    pub(super) fn committed(&self) {
        self.0.commits.notify_waiters();
    }

    /// Returns a future that ends at the first commit after this call.
    pub(super) fn next_commit(&self) -> Notified<'_> {
        self.0.commits.notified()
    }

    pub(super) fn count_parked(&self, parked: u64) {
        self.0.status.lock().0.parked = parked;
    }

    /// Sets the problem, and logs it unless it is known.
    pub(super) fn show(&self, problem: WorkerProblem) {
        if self.0.status.lock().0.problem.replace(problem.clone()).as_ref() != Some(&problem) {
            let WorkerProblem { reason, stream, r#type: kind, .. } = problem;
            tracing::warn!(reason, stream, kind, "a projection does not go on");
        }
    }

    pub(super) fn say(&self, reason: &str) {
        self.show(WorkerProblem { reason: reason.to_owned(), ..WorkerProblem::default() });
    }

    pub(super) fn clear(&self) {
        self.0.status.lock().0.problem = None;
    }

    fn report(&self, (name, category): (&str, &str)) -> ReportRequest {
        let ProjectionStatus { lag, problem, parked } = self.status();
        ReportRequest {
            kind: WorkerKind::Projection.into(),
            name: name.to_owned(),
            category: category.to_owned(),
            lag_ms: lag.as_nanos().div_ceil(1_000_000) as u64,
            problem,
            parked,
            ..ReportRequest::default()
        }
    }

    fn reporter(&self, client: &Client) -> &Reporter {
        self.0.reporter.get_or_init(|| client.reporter())
    }

    /// Runs `work`, and meanwhile reports the status to the store, under a name and a category.
    pub(super) async fn report_beside<T>(
        &self,
        client: &Client,
        named: (&str, &str),
        work: impl Future<Output = T>,
    ) -> T {
        tokio::select! {
            biased;
            ended = work => ended,
            never = self.reporter(client).keep_reporting(|| self.report(named)) => match never {},
        }
    }

    /// Does the same for a run of the projection, and also reports its end.
    pub(super) async fn report_during<E>(
        &self,
        client: &Client,
        named: (&str, &str),
        work: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let reporter = self.reporter(client);
        let mut farewell = Farewell(Some((reporter.clone(), self.report(named))));
        let ended = self.report_beside(client, named, work).await;
        if ended.is_err() {
            farewell.0 = None;
            if self.0.status.lock().0.problem.is_none() {
                self.say("it has ended with an error; see the log of the application");
            }
            reporter.report(self.report(named)).await;
        }
        ended
    }
}

/// Tells the store that a copy was stopped on purpose, when it is dropped.
struct Farewell(Option<(Reporter, ReportRequest)>);

impl Drop for Farewell {
    fn drop(&mut self) {
        if let Some(((reporter, named), runtime)) = self.0.take().zip(Handle::try_current().ok()) {
            runtime.spawn(async move {
                reporter.report(ReportRequest { leaving: true, ..named }).await
            });
        }
    }
}
