//! Long repairs, as a plan of steps. Each step first looks if it is done, so a plan can be run again.
//!
//! Only the operator can start and stop nodes. A step that needs this says so, and tries until the time is up.

use anyhow::{Context, Result};
use tokio::time::{Duration, Instant, sleep, timeout_at};

use crate::region::ASK_AGAIN;

/// Time for one attempt at a change. A vote that takes longer is cancelled.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(30);
/// Time for which a step tries without a word.
const SILENT_FOR: Duration = Duration::from_secs(5);

/// One step, as an operator sees it.
#[derive(Debug)]
pub struct Planned {
    pub text: String,
    /// The operator's part in it. The caller may know the commands for that.
    pub tasks: Vec<Task>,
}

/// Work that only an operator can do.
#[derive(Debug)]
pub enum Task {
    Stop(Nodes),
    /// Start the nodes from their disks.
    Start(Nodes),
    /// Start the nodes as learners, with empty data directories.
    StartEmpty(Nodes),
    /// Run a command of `anabranch` in a region.
    Run {
        region: String,
        command: String,
    },
}

/// Nodes of one region.
#[derive(Debug)]
pub struct Nodes {
    pub region: String,
    /// Their ids, or `None` for all.
    pub ids: Option<Vec<u64>>,
}

impl Planned {
    pub(crate) fn new(text: impl Into<String>, tasks: impl IntoIterator<Item = Task>) -> Self {
        Self { text: text.into(), tasks: Vec::from_iter(tasks) }
    }

    /// Returns the step that runs a command in a region, for a `purpose` such as "to do this".
    pub(crate) fn command(purpose: &str, region: &str, command: String) -> Self {
        let text = format!("{purpose}, run `anabranch {command}` in {region}");
        Self::new(text, [Task::Run { region: region.to_owned(), command }])
    }
}

impl Nodes {
    pub(crate) fn all(region: &str) -> Self {
        Self { region: region.to_owned(), ids: None }
    }
}

/// Progress of a plan.
#[derive(Debug)]
pub enum Progress<'a> {
    /// All steps, before the first one begins.
    Plan(&'a [Planned]),
    /// The step with this number begins.
    Begun(usize, &'a Planned),
    /// The step has not succeeded yet, for this reason.
    Waiting(&'a str),
    /// A fact that the operator should know.
    Note(&'a str),
    /// Something is left to the operator after the plan.
    Left(&'a Planned),
}

/// The operator's side of a plan.
pub struct Steps<'a> {
    /// Longest time for each step.
    pub within: Duration,
    pub tell: &'a dyn Fn(Progress<'_>),
}

impl Steps<'_> {
    pub(crate) fn show(&self, plan: &[Planned]) {
        (self.tell)(Progress::Plan(plan));
    }

    pub(crate) fn begin(&self, nth: usize, step: &Planned) {
        (self.tell)(Progress::Begun(nth + 1, step));
    }

    /// Tries until an attempt succeeds.
    pub(crate) async fn until<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        let (mut told, mut last) = (String::new(), anyhow::anyhow!("no answer"));
        let trying = async {
            loop {
                last = match attempt().await {
                    Ok(done) => return done,
                    Err(error) => error,
                };
                let reason = format!("{last:#}");
                if began.elapsed() >= SILENT_FOR && reason != told {
                    (self.tell)(Progress::Waiting(&reason));
                    told = reason;
                }
                sleep(ASK_AGAIN).await;
            }
        };
        let done = timeout_at(began + self.within, trying).await;
        done.map_err(|_| last).with_context(|| {
            format!("not finished after {:?}; run the same command again to continue", self.within)
        })
    }
}
