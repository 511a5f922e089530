//! Upkeep of this node's log, in rounds: the index, compaction, purging and the archive, and compression.

mod compression;
pub(crate) mod lost_parts;
mod purge;
pub(crate) mod repair;
pub(crate) mod rest;
pub(crate) mod retention;
pub(crate) mod scrub;
pub(crate) mod states;
pub(crate) mod timer_holds;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::ShardId;
use anabranch_core::purge::Garbage;
use anabranch_log::derived::Checkpoints;
use anabranch_log::store::{Compactor, RewriteError};
use compression::Compression;
pub(crate) use purge::Purging;
use purge::Waste;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::rest::Rest;
use crate::apply::machine::Checkpointer;
use crate::apply::machine::compaction::{name_of, saved_compactor};
use crate::apply::state::ShardState;

/// Longest time for which compaction keeps its core from other threads. Left to itself, the system lets an append
/// wait for a whole step, which doubles the p99.
const GIVE_WAY_EVERY: Duration = Duration::from_micros(20);
/// Time after which a step stops giving way, so that a busy node still compacts.
const GIVE_WAY_FOR: Duration = Duration::from_millis(2);
/// Most steps of the index in one round, so that the other phases get their turn.
const INDEX_STEPS_MAX: u32 = 2_000;

/// Returns a function that lets waiting threads run. One step calls it between events.
fn giving_way() -> impl Fn() {
    let began = Instant::now();
    let due = Cell::new(GIVE_WAY_EVERY);
    move || {
        if (due.get()..GIVE_WAY_FOR).contains(&began.elapsed()) {
            std::thread::yield_now();
            due.set(began.elapsed() + GIVE_WAY_EVERY);
        }
    }
}

/// Lets `worker` do a step that may wait for the disk. Returns it, the result, and the time that it took.
pub(crate) async fn step<W: Send + 'static, T: Send + 'static>(
    mut worker: W,
    work: impl FnOnce(&mut W) -> T + Send + 'static,
) -> (W, T, Duration) {
    blocking(move || {
        let began = Instant::now();
        let done = work(&mut worker);
        (worker, done, began.elapsed())
    })
    .await
}

/// Settings and surroundings of the upkeep.
pub(crate) struct Upkeep {
    pub(crate) shard: ShardId,
    pub(crate) state: Arc<ShardState>,
    pub(crate) checkpoints: Arc<dyn Checkpoints>,
    pub(crate) checkpointer: Arc<Checkpointer>,
    pub(crate) every: Duration,
}

/// Part of a round that takes the next step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Index { steps: u32 },
    Search,
    Compact,
    Purge,
    Compress,
}

struct Rounds {
    of: Upkeep,
    compactor: Compactor,
    compression: Compression,
    /// Deletions that wait until the events before them are final. Before that, they could be lost with this region,
    /// after it has sent stubs to the others.
    waiting: Option<Garbage>,
    phase: Phase,
    /// True if the index had more steps than this round has taken.
    is_index_behind: bool,
    /// Hash of the compactor's state on the disk.
    saved: Option<blake3::Hash>,
    /// Number of snapshots that were installed, and of segments that were repaired, before the last step.
    replacements: (u64, u64),
}

impl Upkeep {
    /// Runs until `stop`. It never ends in the middle of a step.
    pub(crate) async fn run(self, mut purging: Option<Purging>, mut stop: watch::Receiver<bool>) {
        let mut pause = self.every;
        let now = Instant::now();
        let mut rest = Rest::new(now, self.state.tally().applied_bytes());
        let mut is_archive_behind = false;
        let state = Arc::clone(&self.state);
        let mut rounds = blocking(move || self.resume(now)).await;
        loop {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                () = state.lost_parts.added.notified() => {}
                () = sleep(pause) => {}
            }
            let (back, result, work) = step(rounds, Rounds::step).await;
            rounds = back;
            pause = rest.after(work, Instant::now(), rounds.of.state.tally().applied_bytes());
            if let Err(error) = result {
                let error = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(
                    error,
                    "a segment could not be indexed, compacted or compressed; it stays as it is until the next round"
                );
            }
            if rounds.phase == Phase::Purge {
                if let Some(purging) = &mut purging {
                    let compactor = &rounds.compactor;
                    let waste =
                        Waste { garbage: compactor.garbage().clone(), parts: compactor.wasteful() };
                    is_archive_behind = purging.turn(waste).await;
                }
            } else if rounds.phase == Phase::Compress {
                pause = pause.min(rounds.compression.pause_max(&rest, work));
                if rounds.compression.try_end(Instant::now()) {
                    rounds.phase = Phase::Index { steps: 0 };
                    if !rounds.compression.is_behind()
                        && !is_archive_behind
                        && !rounds.is_index_behind
                        && !state.lost_parts.has_remedies()
                    {
                        pause = rounds.of.every;
                    }
                }
            }
        }
    }

    fn resume(self, now: Instant) -> Rounds {
        let store = || self.state.store().clone();
        let compactor =
            saved_compactor(&self.checkpointer).unwrap_or_else(|| Compactor::new(store()));
        Rounds {
            compactor,
            compression: Compression::new(store().compressor(), now),
            waiting: None,
            phase: Phase::Index { steps: 0 },
            is_index_behind: false,
            saved: None,
            replacements: (0, 0),
            of: self,
        }
    }
}

impl Rounds {
    fn step(&mut self) -> Result<(), RewriteError> {
        let checkpointer = Arc::clone(&self.of.checkpointer);
        let _upkeep = checkpointer.upkeep.lock();
        let tally = self.of.state.tally();
        let replacements = (tally.snapshots_installed(), tally.rewrites.load(Ordering::Relaxed));
        let before = std::mem::replace(&mut self.replacements, replacements);
        if before != replacements {
            // An install leaves only the findings that came with its snapshot. A repair may bring deleted payloads back.
            let saved = (before.1 == replacements.1).then(|| saved_compactor(&checkpointer));
            let new = || Compactor::new(self.of.state.store().clone());
            self.compactor = saved.flatten().unwrap_or_else(new);
            self.waiting = None;
            self.saved = None;
        }
        self.of.state.tally().deleted_bytes.store(self.compactor.waste(), Ordering::Relaxed);
        let outcome = match self.phase {
            Phase::Index { steps } => return self.tend_index(steps + 1),
            Phase::Search => self.begin(),
            Phase::Compact => self.compactor.step(&giving_way()),
            Phase::Purge => {
                self.save();
                self.begin_compression();
                return Ok(());
            }
            Phase::Compress => return self.compression.step(&giving_way()),
        };
        self.phase = if self.compactor.is_done() { Phase::Purge } else { Phase::Compact };
        outcome
    }

    fn tend_index(&mut self, steps: u32) -> Result<(), RewriteError> {
        self.phase = Phase::Search;
        let has_worked = self.of.state.store().tend_index();
        self.is_index_behind = matches!(has_worked, Ok(true));
        if has_worked? && steps < INDEX_STEPS_MAX {
            self.phase = Phase::Index { steps };
        }
        Ok(())
    }

    fn begin_compression(&mut self) {
        let committed_end = self.of.state.store().index().end_entry();
        self.compression.begin(committed_end, self.of.every, Instant::now());
        self.phase = Phase::Compress;
    }

    fn begin(&mut self) -> Result<(), RewriteError> {
        let state = &self.of.state;
        if state.region(|region| region.retention().deleted().frees_nothing()) {
            return Ok(());
        }
        let now = state.region(Garbage::of);
        let order = state.order().cut;
        let earlier = self.waiting.take_if(|garbage| order.covers(garbage.frontier()));
        let newest = if order.covers(now.frontier()) {
            Some(now)
        } else {
            self.waiting.get_or_insert(now);
            earlier
        };
        newest.map_or(Ok(()), |garbage| self.compactor.begin(garbage))
    }

    fn save(&mut self) {
        let Some(bytes) = self.compactor.encode() else { return };
        let hash = Some(blake3::hash(&bytes));
        if hash != self.saved {
            match self.of.checkpoints.put(&name_of(self.of.shard), 0, &[bytes]) {
                Ok(()) => self.saved = hash,
                Err(error) => {
                    tracing::warn!(%error, "after the next start, compaction reads some segments again")
                }
            }
        }
    }
}
