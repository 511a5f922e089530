//! The loop that keeps a view up to date with a shard's log.
//!
//! A view brings a [`Handler`]. The loop decides when the handler looks at the log, when it writes what it
//! keeps, and when it tries again after a failure. A new view needs no loop of its own.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_log::derived::states::{StateError, States};
use anabranch_log::store::{BundleSlice, StoreError};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::read::View;
use super::states::{Reach, SharedStates};

/// Number of events that one pass looks at, roughly. Readers then see progress, and other tasks get a turn.
pub(super) const PASS_EVENTS: u64 = 8192;
/// Work of passing over any number of events without reading them, in events.
pub(super) const SKIP_WORK: u64 = 8;
/// Shortest time from the start of one pass to the start of the next, unless a reader asks.
const GAP: Duration = Duration::from_millis(5);
/// Longest time that new events wait for a pass, while no reader watches the view. Each pass wakes a thread.
const UNWATCHED_GAP: Duration = Duration::from_millis(50);
/// Time between two flushes.
const FLUSH_EVERY: Duration = Duration::from_secs(2);
/// Pause after a failure, before the next pass.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Reason why a pass or a flush failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PassError {
    #[error("read the log")]
    Store(#[from] StoreError),
    #[error("read or write the states on disk")]
    States(#[from] StateError),
}

/// Result of a pass that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// The view holds everything that the log has for it now.
    Done,
    /// The log has more. The next pass begins without waiting for new events.
    More,
}

/// The part of a follower that differs from view to view. All methods may wait for the disk.
pub(super) trait Handler: Send + 'static {
    /// Returns the name of the view for log messages.
    fn name(&self) -> String;
    /// Returns a future that ends once a reader asks for the view. The next pass then waits for no timer.
    fn asked(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
    /// Returns false if no reader follows the changes of the view.
    fn is_watched(&self) -> bool {
        true
    }
    /// Returns the states, if its passes also load the copy of another node.
    fn states(&self) -> Option<Arc<SharedStates>> {
        None
    }
    /// Returns the events that the node has applied.
    fn reach(&self) -> Reach;
    /// Takes in what is new in the log, about [`PASS_EVENTS`] events at most.
    fn pass(&mut self) -> Result<Pass, PassError>;
    /// Writes what has changed. Called every two seconds, and once more at the stop.
    fn flush(&mut self) -> Result<(), PassError>;
    /// Gives up the states on disk after they failed; everything in them can be built again from the log.
    ///
    /// Returns [`Pass::More`] to begin again at once, or the error to begin again after a pause.
    fn recover(&mut self, error: StateError) -> Result<Pass, PassError>;
}

/// Returns the part of [`PASS_EVENTS`] that a slice takes. A gap is little work, however long it is.
pub(super) fn work(slice: &BundleSlice) -> u64 {
    if slice.bundle().is_gap() { SKIP_WORK } else { slice.len() as u64 }
}

/// Notes the region's incarnation under a view's `prefix`. Fails if the view's rows may have positions of another order.
///
/// A region that begins from another region's snapshot takes that region's order, and a new incarnation.
pub(super) fn check_life(
    view: &impl View,
    states: &dyn States,
    prefix: &[u8],
) -> Result<(), StateError> {
    let Some(life) = view.region(|region| Some(region.origin()?.incarnation.0.to_be_bytes()))
    else {
        return Ok(());
    };
    let key = [prefix, b"life"].concat();
    match states.get(&key)? {
        Some(known) if *known == life => Ok(()),
        Some(_) if view.store().purged_in() > 0 => Err(StateError::InDoubt),
        _ => states.write(&[(key, Some(life.to_vec().into()))]),
    }
}

/// Runs `handler` whenever `applied` has moved, until `stop` is true or one of the two senders is gone.
///
/// At a stop, the handler gets one last pass and a flush.
pub(super) async fn run<A>(
    mut handler: impl Handler,
    mut applied: watch::Receiver<A>,
    mut stop: watch::Receiver<bool>,
) {
    let mut flush_at = Instant::now() + FLUSH_EVERY;
    loop {
        let next_turn = Instant::now() + GAP;
        applied.borrow_and_update();
        let stopping = *stop.borrow_and_update();
        let flush = stopping || Instant::now() >= flush_at;
        let (back, passed) = blocking(move || {
            let passed = pass(&mut handler, flush);
            (handler, passed)
        })
        .await;
        handler = back;
        if flush {
            flush_at = Instant::now() + FLUSH_EVERY;
        }
        if stopping {
            return;
        }
        let (asked, is_watched) = (handler.asked(), handler.is_watched());
        match passed {
            Ok(Pass::More) => wait_unless(asked, next_turn).await,
            Ok(Pass::Done) => tokio::select! {
                biased;
                changed = stop.changed() => if changed.is_err() { return },
                changed = next_due(&mut applied, asked, is_watched.then_some(next_turn)) => {
                    if changed.is_err() { return }
                }
                () = sleep_until(flush_at) => {}
            },
            Err(error) => {
                let error = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(
                    view = handler.name(),
                    error,
                    "cannot update a view; retrying in 1 s"
                );
                tokio::select! {
                    biased;
                    changed = stop.changed() => if changed.is_err() { return },
                    () = sleep(RETRY_AFTER) => {}
                }
            }
        }
    }
}

/// Waits until the log has moved, and the next pass is due. Only a view that is watched has a `turn`.
async fn next_due<A>(
    applied: &mut watch::Receiver<A>,
    asked: BoxFuture<'_, ()>,
    turn: Option<Instant>,
) -> Result<(), RecvError> {
    applied.changed().await?;
    wait_unless(asked, turn.unwrap_or_else(|| Instant::now() + UNWATCHED_GAP)).await;
    Ok(())
}

/// Waits until `due`, unless a reader asks.
async fn wait_unless(asked: BoxFuture<'_, ()>, due: Instant) {
    tokio::task::consume_budget().await;
    // A timer that is due would still wait for the next tick.
    if Instant::now() < due {
        let _ = timeout_at(due, asked).await;
    }
}

pub(super) fn pass(handler: &mut impl Handler, flush: bool) -> Result<Pass, PassError> {
    let states = handler.states();
    let _turn = match states.as_ref().map(|states| states.turn(|| handler.reach())) {
        Some(Err(loading)) => return Ok(loading),
        turn => turn,
    };
    let mut passed = handler.pass();
    if flush && passed.is_ok() {
        passed = handler.flush().and(passed);
    }
    match passed {
        Err(PassError::States(error)) => handler.recover(error),
        passed => passed,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;
    use tokio::sync::Notify;

    use super::*;

    /// A handler whose passes end as the script says, and [`Pass::Done`] after its end.
    struct Scripted {
        script: VecDeque<Result<Pass, PassError>>,
        calls: Arc<Mutex<Vec<&'static str>>>,
        asked: Arc<Notify>,
    }

    impl Handler for Scripted {
        fn asked(&self) -> BoxFuture<'static, ()> {
            Box::pin(Arc::clone(&self.asked).notified_owned())
        }
        fn name(&self) -> String {
            "scripted".into()
        }
        fn reach(&self) -> Reach {
            unreachable!("it has no states")
        }
        fn pass(&mut self) -> Result<Pass, PassError> {
            self.calls.lock().push("pass");
            self.script.pop_front().unwrap_or(Ok(Pass::Done))
        }
        fn flush(&mut self) -> Result<(), PassError> {
            self.calls.lock().push("flush");
            Ok(())
        }
        fn recover(&mut self, error: StateError) -> Result<Pass, PassError> {
            self.calls.lock().push("recover");
            if error == StateError::OutOfUse { Err(error.into()) } else { Ok(Pass::More) }
        }
    }

    /// A follower at work, and all that it hears from outside.
    struct Following {
        calls: Arc<Mutex<Vec<&'static str>>>,
        asked: Arc<Notify>,
        applied: watch::Sender<u64>,
        stop: watch::Sender<bool>,
        task: tokio::task::JoinHandle<()>,
    }

    impl Following {
        fn of(script: impl IntoIterator<Item = Result<Pass, PassError>>) -> Self {
            let calls = Arc::default();
            let applied = watch::Sender::new(0);
            let stop = watch::Sender::new(false);
            let asked = Arc::default();
            let script = script.into_iter().collect();
            let handler = Scripted { script, calls: Arc::clone(&calls), asked: Arc::clone(&asked) };
            let task = tokio::spawn(run(handler, applied.subscribe(), stop.subscribe()));
            Self { calls, asked, applied, stop, task }
        }
        /// Waits for `count` calls, and returns them all.
        async fn calls(&self, count: usize) -> Vec<&'static str> {
            while self.calls.lock().len() < count {
                sleep(Duration::from_millis(1)).await;
            }
            self.calls.lock().clone()
        }
    }

    #[tokio::test]
    async fn passes_until_nothing_is_left_and_again_when_the_log_has_grown() {
        let following = Following::of([Ok(Pass::More), Ok(Pass::More)]);
        assert_eq!(following.calls(3).await, ["pass"; 3]);
        sleep(GAP * 4).await;
        assert_eq!(following.calls(3).await, ["pass"; 3], "it waits for the log");
        following.applied.send_replace(1);
        assert_eq!(following.calls(4).await, ["pass"; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_waits_for_no_timer() {
        let following = Following::of([]);
        for passes in 1..5 {
            // Time stands still while this task runs.
            for _ in 0..10_000 {
                if following.calls.lock().len() < passes {
                    std::thread::sleep(Duration::from_millis(1));
                    tokio::task::yield_now().await;
                }
            }
            assert_eq!(following.calls.lock().len(), passes);
            following.applied.send_replace(passes as u64);
            following.asked.notify_one();
        }
    }

    #[tokio::test]
    async fn a_failed_pass_is_retried_after_a_pause() {
        let failed = StoreError::NoCommand { entry: 7 };
        let following = Following::of([Err(failed.into())]);
        let begin = Instant::now();
        assert_eq!(following.calls(2).await, ["pass", "pass"]);
        assert!(begin.elapsed() >= RETRY_AFTER, "{:?}", begin.elapsed());
    }

    #[tokio::test]
    async fn the_handler_decides_how_soon_it_recovers_from_failed_states() {
        let damaged = StateError::Damaged { key: vec![1] };
        let following = Following::of([Err(damaged.into()), Err(StateError::OutOfUse.into())]);
        let begin = Instant::now();
        assert_eq!(following.calls(4).await, ["pass", "recover", "pass", "recover"]);
        assert!(begin.elapsed() < RETRY_AFTER, "{:?}", begin.elapsed());
        following.calls(5).await;
        assert!(begin.elapsed() >= RETRY_AFTER, "{:?}", begin.elapsed());
    }

    #[tokio::test]
    async fn a_stop_brings_one_last_pass_and_a_flush() {
        let following = Following::of([]);
        following.calls(1).await;
        following.stop.send_replace(true);
        following.task.await.unwrap();
        assert_eq!(*following.calls.lock(), ["pass", "pass", "flush"]);
    }

    #[tokio::test]
    async fn ends_when_the_log_is_gone() {
        let Following { applied, stop, task, .. } = Following::of([]);
        drop(applied);
        task.await.unwrap();
        drop(stop);
    }
}
