//! Long repairs, as a plan of steps. Each step first looks if it is done, so a plan can be run again.
//!
//! Only the operator can start and stop nodes. A step that needs this says so, and tries until the time is up.

use std::fmt::Display;

use anyhow::{Context, Result};
use tokio::time::{Duration, Instant, sleep, timeout_at};

use crate::region::ASK_AGAIN;

/// Time for one attempt at a change. A vote that takes longer is cancelled.
pub(crate) const ATTEMPT: Duration = Duration::from_secs(30);
/// Time for which a step tries without a word.
const SILENT_FOR: Duration = Duration::from_secs(5);

/// Progress of a plan.
#[derive(Debug)]
pub enum Progress<'a> {
    /// All steps, before the first one begins.
    Plan(&'a [String]),
    /// The step with this number begins.
    Begun(usize, &'a str),
    /// The step has not succeeded yet, for this reason.
    Waiting(&'a str),
    /// Something is left to the operator.
    Note(&'a str),
}

/// The operator's side of a plan.
pub struct Steps<'a> {
    /// Longest time for each step.
    pub within: Duration,
    pub tell: &'a dyn Fn(Progress<'_>),
}

impl Steps<'_> {
    pub(crate) fn show(&self, plan: &[impl Display]) {
        (self.tell)(Progress::Plan(&Vec::from_iter(plan.iter().map(ToString::to_string))));
    }

    pub(crate) fn begin(&self, nth: usize, step: &impl Display) {
        (self.tell)(Progress::Begun(nth + 1, &step.to_string()));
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
