//! Purging's turn in a round of upkeep (ADR 0042).
//!
//! A turn takes the garbage that all regions know ([`ripe`]), estimates what is left of each part ([`survey`]), and
//! chooses the ranges where a purge pays ([`plan`]). It copies their survivors ([`copy`]), adds a base, and switches the
//! store. Until that switch, giving up changes nothing.
//!
//! With an [`archive`], only the leader copies, and all nodes switch to its parts.

mod archive;
mod copy;
mod plan;
mod ripe;
mod survey;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Context;
use anabranch_core::retention::Deleted;
use anabranch_log::archive::ManifestId;
use anabranch_log::store::{
    ArchiveError, Boundary, Part, PreparedSnapshot, SnapshotWriter, StoreError,
};
use anabranch_raft::RaftGroup;
use anabranch_views::conflicts::{ConflictError, Conflicts, Needed};
use anabranch_views::read::cut_within;
use archive::Archive;
pub(super) use archive::Waste;
use copy::{Copying, Thinning, Written};
use plan::{Estimate, Limits, Plan};
use ripe::{Known, Ripening, may_purge};
use survey::{Backoff, Survey};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::rest::Rest;
use crate::apply::invariants::{Violation, store_covers};
use crate::apply::machine::{Checkpointer, Pinned};
use crate::apply::state::ShardState;
use crate::guard::trusted_clock::TrustedClock;

/// Longest time for which a snapshot that is being read holds a purge back. The reader must then begin again.
const READERS_WITHIN: Duration = Duration::from_secs(6 * 3600);
/// Longest wait for the views, and for this node's log to become durable.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);
const DURABLE_LOOK: Duration = Duration::from_millis(5);

/// Reason why a turn ended without its purge.
#[derive(Debug, thiserror::Error)]
enum Skipped {
    #[error("the shard stops, or has installed a snapshot")]
    Interrupted,
    #[error("the conflicts are not known yet")]
    Conflicts(#[from] ConflictError),
    #[error("the disk has {free} bytes free, and the purge needs {needed}")]
    Room { free: u64, needed: u64 },
    #[error("the applied state could not be made durable")]
    Base,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Violation(#[from] Violation),
}

/// A snapshot that waits for the switch.
struct Copied {
    snapshot: PreparedSnapshot,
    base: Pinned,
    first_live: u64,
    horizon: Context,
    /// Ranges that this node has purged for it, each with the bytes that were written.
    written: Vec<(Estimate, u64)>,
    dropped_events: u64,
    at: Instant,
}

/// Findings that hold until a snapshot is installed.
#[derive(Default)]
struct Progress {
    installs: u64,
    ripening: Ripening,
    survey: Survey,
    /// Wait after purges that failed.
    backoff: Backoff,
    copied: Option<Copied>,
    /// True if the last turn has left work for the archive. The next one follows at once, and does not patrol.
    is_behind: bool,
    /// True if the last plan found more old segments than one manifest takes.
    had_backlog: bool,
}

pub(crate) struct Purging {
    machine: Arc<Checkpointer>,
    raft: RaftGroup,
    conflicts: Arc<Conflicts<ShardState>>,
    clock: TrustedClock,
    /// Age from which events may be purged; `None` if they never are.
    after: Option<Duration>,
    archive: Option<Archive>,
    stop: watch::Receiver<bool>,
    rest: Rest,
    /// Time that was spent waiting for the archive. It counts towards the next pauses.
    waited: Duration,
    progress: Progress,
}

impl Purging {
    /// Returns `None` if the settings allow neither purging nor an archive.
    pub(crate) fn new(
        machine: &Arc<Checkpointer>,
        raft: &RaftGroup,
        conflicts: &Arc<Conflicts<ShardState>>,
        clock: TrustedClock,
        stop: watch::Receiver<bool>,
    ) -> Option<Self> {
        let config = &machine.config;
        let after = config.purge_after.filter(|_| config.shards == 1);
        let archive = Archive::of(machine);
        (after.is_some() || archive.is_some()).then(|| Self {
            after,
            archive,
            machine: Arc::clone(machine),
            raft: raft.clone(),
            conflicts: Arc::clone(conflicts),
            clock,
            stop,
            rest: Rest::new(Instant::now(), machine.state.tally().applied_bytes()),
            waited: Duration::ZERO,
            progress: Progress::default(),
        })
    }

    /// Purges once, if that is allowed and pays. Returns true if the archive has more work at once.
    pub(super) async fn turn(&mut self, waste: Waste) -> bool {
        // No snapshot is half installed under this lock.
        let steady = self
            .machine
            .upkeep
            .try_lock()
            .map(|_upkeep| self.machine.state.tally().snapshots_installed());
        let Some(installs) = steady else { return false };
        // The pace follows the log's growth also while there are no steps.
        self.rest.after(Duration::ZERO, Instant::now(), self.machine.state.tally().applied_bytes());
        let is_new = installs != self.progress.installs;
        if is_new {
            self.progress = Progress { installs, ..Progress::default() };
        }
        if let Some(archive) = self.archive.clone() {
            // After an install, `waste` is of the state before it.
            return is_new || self.archive_turn(&archive, waste).await;
        }
        match self.try_turn().await {
            Ok(()) | Err(Skipped::Interrupted) => {}
            Err(Skipped::Violation(violation)) => self.raft.fail(&violation.to_string()),
            Err(Skipped::Conflicts(error)) => {
                tracing::debug!(%error, "a purge waits for the views")
            }
            Err(error) => {
                if !matches!(error, Skipped::Room { .. }) {
                    self.progress.backoff.lengthen();
                }
                let error = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(error, "could not purge the log; a later round tries again");
            }
        }
        false
    }

    async fn try_turn(&mut self) -> Result<(), Skipped> {
        let state = Arc::clone(&self.machine.state);
        if self.progress.copied.is_none()
            && self.progress.backoff.pass_round()
            && let Some((known, plan)) = self.plan().await?
        {
            self.progress.copied = Some(self.copy(known, plan).await?);
        }
        match self.progress.copied.take().filter(|_| state.region(may_purge)) {
            Some(copied) => self.switch(copied).await,
            None => Ok(()),
        }
    }

    /// Returns the time before which events may be purged.
    fn ripe_before_ms(&self) -> Option<u64> {
        Some(self.clock.unix_ms()?.saturating_sub(self.after?.as_millis() as u64))
    }

    async fn plan(&mut self) -> Result<Option<(Known, Plan)>, Skipped> {
        let Some(before_ms) = self.ripe_before_ms() else { return Ok(None) };
        let mut ends = self.machine.state.store().boundaries();
        ends.retain(|end| end.frontier.stamp.unix_ms() <= before_ms);
        if ends.is_empty() && self.machine.state.store().generation() == 0 {
            return Ok(None);
        }
        let Some(known) = self.progress.ripening.take(&self.machine.state) else { return Ok(None) };
        // Garbage beyond the final cut stays, so passing it gains nothing.
        ends.retain(|end| known.final_cut.covers(&end.frontier.held()));
        let parts = self.machine.state.store().kept_parts();
        self.sample(parts, &ends, &known).await?;
        Ok(self.progress.survey.plan(self.limits()).map(|plan| (known, plan)))
    }

    /// Brings the survey of these parts, and of the segments with these ends, up to date.
    async fn sample(
        &mut self,
        parts: Vec<Part>,
        ends: &[Boundary],
        known: &Known,
    ) -> Result<(), Skipped> {
        let store = self.machine.state.store();
        for part in self.progress.survey.begin(store, parts, ends, &known.garbage) {
            let garbage = known.garbage.clone();
            let sampled =
                self.step(move |machine| Ok(part.sample(machine.state.store(), &garbage)?));
            let sampled = sampled.await?;
            self.progress.survey.note(sampled);
        }
        Ok(())
    }

    fn limits(&self) -> Limits {
        let store = self.machine.state.store();
        Limits {
            base_bytes: self.machine.state_bytes(),
            part_bytes: store.part_bytes(),
            is_one_log: store.is_one_log(),
        }
    }

    /// Returns all that a copy needs to drop the garbage among the events `held`.
    async fn thinning(&mut self, known: Known, held: Context) -> Result<Thinning, Skipped> {
        let Known { garbage, final_cut, .. } = known;
        let horizon = self
            .step(move |machine| {
                Ok(cut_within(&machine.state, &machine.state.horizon(), &final_cut, &held)?)
            })
            .await?;
        let needed = self.needed(&horizon, garbage.deleted().clone()).await?;
        Ok(Thinning { garbage, horizon, needed })
    }

    /// Waits until the conflicts are known, and returns the deleted events that they keep.
    async fn needed(&mut self, horizon: &Context, deleted: Deleted) -> Result<Needed, Skipped> {
        tokio::select! {
            biased;
            _ = self.stop.wait_for(|stop| *stop) => Err(Skipped::Interrupted),
            needed = self.conflicts.needed(horizon, deleted, Instant::now() + CATCH_UP_WITHIN) => Ok(needed?),
        }
    }

    async fn copy(&mut self, known: Known, plan: Plan) -> Result<Copied, Skipped> {
        let bytes = plan.surviving_bytes() + self.machine.state_bytes();
        self.work(move |machine| check_room(machine, 2 * bytes)).await?;
        let thinning = self.thinning(known, plan.held).await?;
        let horizon = thinning.horizon.clone();
        let ranges = plan.ranges.clone();
        let mut copying = self
            .step(move |machine| {
                let store = machine.state.store();
                let writer = store.begin_snapshot()?;
                Ok(Copying::begin(store, writer, ranges, Some(thinning), Deleted::default().into()))
            })
            .await?;
        while !copying.is_done() {
            copying = self
                .step(move |machine| {
                    // The estimate may be too low, and appends need the room more.
                    check_room(machine, copying.bytes() / 4)?;
                    copying.step()?;
                    Ok(copying)
                })
                .await?;
        }
        let Written { writer, sizes, dropped_events } =
            self.step(move |_| copying.finish()).await?;
        let written = plan.ranges.into_iter().zip(sizes).collect();
        Ok(Copied {
            written,
            dropped_events,
            ..self.with_base(writer, horizon, plan.first_live).await?
        })
    }

    /// Adds a base to the parts that stand for the entries before `first_live`.
    async fn with_base(
        &mut self,
        writer: SnapshotWriter,
        horizon: Context,
        first_live: u64,
    ) -> Result<Copied, Skipped> {
        let below = horizon.clone();
        let (base, snapshot) = self
            .work(move |machine| {
                let (base, bytes) = machine.make_base(below, first_live)?.ok_or(Skipped::Base)?;
                Ok((base, writer.finish_purge(first_live, &[bytes])?))
            })
            .await?;
        // An entry is applied once a quorum has it. This node need not be part of that quorum.
        let deadline = Instant::now() + CATCH_UP_WITHIN;
        while first_live <= base.entry && self.machine.log.durable_index() < Some(base.entry) {
            if Instant::now() >= deadline {
                return Err(Skipped::Base);
            }
            self.pause(DURABLE_LOOK).await?;
        }
        let at = Instant::now();
        Ok(Copied {
            snapshot,
            base,
            first_live,
            horizon,
            written: Vec::new(),
            dropped_events: 0,
            at,
        })
    }

    async fn switch(&mut self, copied: Copied) -> Result<(), Skipped> {
        let Copied { dropped_events, first_live, .. } = copied;
        let written = copied.written.clone();
        let purged_in = self.machine.state.store().purged_in();
        // A reader that begins again downloads the whole archive again.
        let grace = self.archive.as_ref().map_or(Duration::ZERO, |archive| archive.times.grace);
        let is_patient = copied.at.elapsed() < READERS_WITHIN.max(grace);
        let is_sending = self.raft.is_sending_snapshot();
        self.progress.copied = self
            .work(move |machine| {
                // No reader of a snapshot begins under this lock.
                let _saving = machine.heads.saving.lock();
                if is_patient && (is_sending || machine.state.store().scans() > 0) {
                    return Ok(Some(copied));
                }
                machine.state.raise_horizon(&copied.horizon);
                check_store(&machine.state)?;
                copied.snapshot.commit()?;
                machine.based(copied.base);
                // The Raft log still has all its entries.
                check_store(&machine.state)?;
                Ok(None)
            })
            .await?;
        if self.progress.copied.is_some() {
            return Ok(());
        }
        self.raft.purge();
        if self.machine.state.store().purged_in() != purged_in {
            self.machine.state.tally().purges.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(ManifestId { branch, number, .. }) = self.machine.state.store().manifest_id() {
            tracing::info!(first_live, branch, number, "switched to a manifest of the archive");
            return Ok(());
        }
        let kept_bytes: u64 = written.iter().map(|(_, bytes)| bytes).sum();
        tracing::info!(first_live, events = dropped_events, kept_bytes, "purged the log");
        written.iter().for_each(|(range, bytes)| self.progress.survey.purged(range, *bytes));
        self.progress.backoff = Backoff::default();
        Ok(())
    }

    /// Does some work, and rests after it.
    async fn step<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Checkpointer) -> Result<T, Skipped> + Send + 'static,
    ) -> Result<T, Skipped> {
        let (done, took) = self
            .work(|machine| {
                let began = Instant::now();
                Ok((work(machine)?, began.elapsed()))
            })
            .await?;
        let applied_bytes = self.machine.state.tally().applied_bytes();
        let pause = self.rest.after(took, Instant::now(), applied_bytes);
        let rested = pause.min(self.waited);
        self.waited -= rested;
        self.pause(pause - rested).await?;
        Ok(done)
    }

    /// Does work that may wait for the disk, unless a snapshot has replaced the store.
    async fn work<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Checkpointer) -> Result<T, Skipped> + Send + 'static,
    ) -> Result<T, Skipped> {
        let machine = Arc::clone(&self.machine);
        let installs = self.progress.installs;
        blocking(move || {
            let _upkeep = machine.upkeep.lock();
            if machine.state.tally().snapshots_installed() != installs {
                return Err(Skipped::Interrupted);
            }
            work(&machine)
        })
        .await
    }

    async fn pause(&mut self, time: Duration) -> Result<(), Skipped> {
        let has_stopped = timeout(time, self.stop.wait_for(|stop| *stop)).await.is_ok();
        if has_stopped { Err(Skipped::Interrupted) } else { Ok(()) }
    }
}

fn check_store(state: &ShardState) -> Result<(), Violation> {
    state.region(|region| store_covers(&state.store().frontier(), region))
}

fn check_room(machine: &Checkpointer, needed: u64) -> Result<(), Skipped> {
    match machine.parts.storage.free_bytes(&machine.config.data_dir) {
        Some(free) if free < needed => Err(Skipped::Room { free, needed }),
        _ => Ok(()),
    }
}
