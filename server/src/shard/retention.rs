//! Background work for deleting. The leader enforces the rules of retention, and every node compacts its own log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_core::retention::Deleted;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_log::store::Compactor;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{AppendError, Shard, ShardState};
use crate::env::blocking;
use crate::views::retention::Sweeper;

/// Pause between two sweeps.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// Longest time for the append of one record.
const APPEND_WITHIN: Duration = Duration::from_secs(5);
/// Each step is followed by a pause this many times as long. So the work takes a tenth of one core at most.
const REST: u32 = 9;

/// Lets `worker` do a step that may wait for the disk. Returns it, the result, and the pause that is due.
async fn step<W: Send + 'static, T: Send + 'static>(
    mut worker: W,
    work: impl FnOnce(&mut W) -> T + Send + 'static,
) -> (W, T, Duration) {
    blocking(move || {
        let began = Instant::now();
        let done = work(&mut worker);
        (worker, done, began.elapsed() * REST)
    })
    .await
}

impl Shard {
    /// Deletes what the rules no longer keep, while this node leads. Never returns.
    pub(crate) async fn enforce_retention(self) {
        let mut sweeper = Sweeper::default();
        loop {
            sleep(SWEEP_EVERY).await;
            let has_work = self.state().region(|region| {
                region.inactive().is_none() && region.retention().rules().next().is_some()
            });
            if has_work && self.raft().leadership().borrow().ready {
                sweeper = self.sweep(sweeper).await.unwrap_or_else(|error| {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "retention could not delete old events, and will try again"
                    );
                    Sweeper::default()
                });
            }
        }
    }

    async fn sweep(&self, sweeper: Sweeper) -> anyhow::Result<Sweeper> {
        let state = Arc::clone(self.state());
        let now_ms = self.inner.clock.unix_ms();
        let (mut sweeper, (), mut pause) =
            step(sweeper, move |sweeper| sweeper.begin(&*state, now_ms)).await;
        while !sweeper.is_done() {
            sleep(pause).await;
            let state = Arc::clone(self.state());
            let found;
            (sweeper, found, pause) = step(sweeper, move |sweeper| sweeper.step(&*state)).await;
            let Some(record) = found? else { continue };
            // A rule that has just been lifted must delete nothing more. So no other record may come between.
            loop {
                let stream = record.scope().records();
                let head = self
                    .state()
                    .region(|region| region.stream(&stream).filter(|_| sweeper.is_current(region)));
                let Some(head) = head else { return Ok(Sweeper::default()) };
                let expectations = vec![Expectation {
                    stream,
                    expected: Expected::Revision(head.next_revision - 1),
                }];
                let submission = Submission { expectations, ..record.event().into() };
                match self.append_here(Some(Instant::now() + APPEND_WITHIN), submission).await {
                    Err(AppendError::Refused(Refusal::WrongRevision { .. })) => {}
                    Err(error) => return Err(error.into()),
                    Ok(appended) => {
                        let is_in_time = appended.receipt.stamp.unix_ms() >= now_ms;
                        anyhow::ensure!(is_in_time, "this node's clock has gone back");
                        break;
                    }
                }
            }
        }
        Ok(sweeper)
    }
}

/// Compacts the log in a round `every` so often, until `stop`. It never ends in the middle of a step.
pub(super) async fn compact(
    state: Arc<ShardState>,
    every: Duration,
    mut stop: watch::Receiver<bool>,
) {
    let mut compactor = Compactor::new(state.store().clone());
    let mut pause = every;
    loop {
        let is_done = compactor.is_done();
        let next = async {
            sleep(if is_done { every } else { pause }).await;
            if is_done { Some(final_deletions(&state).await) } else { None }
        };
        let deleted = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            deleted = next => deleted,
        };
        let result;
        (compactor, result, pause) = step(compactor, |compactor| match deleted {
            Some(deleted) => compactor.begin(deleted),
            None => compactor.step(),
        })
        .await;
        state.tally().deleted_bytes.store(compactor.waste(), Ordering::Relaxed);
        if let Err(error) = result {
            let error = format!("{:#}", anyhow::Error::from(error));
            tracing::warn!(
                error,
                "deleted events stay on this node's disk until the next round of compaction"
            );
        }
    }
}

/// Returns the present deletions once they are final. Before that, they could be lost with this region, after it has
/// sent stubs to the others.
async fn final_deletions(state: &ShardState) -> Deleted {
    let (deleted, held) =
        state.region(|region| (region.retention().deleted().clone(), region.frontier().clone()));
    let mut moved = state.order_moved();
    while !state.order().cut.covers(&held) {
        moved.changed().await.expect("the state has the sender");
    }
    deleted
}
