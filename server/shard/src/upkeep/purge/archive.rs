//! The turn of a shard with an archive (ADR 0051).
//!
//! Every node follows the newest manifest. The leader also removes replaced objects, and publishes the next manifest.

mod lost;
mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::errors::causes;
use anabranch_core::purge::Garbage;
use anabranch_core::{Context, Origin, Region, Stamp};
use anabranch_log::store::{
    ArchiveError, Archiver, Boundary, Found, Obstacle, Part, Published, Urgency,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::copy::{Copying, Thinning, Written};
use super::plan::{BATCH_PARTS, Candidate, Plan};
use super::ripe::may_purge;
use super::survey::unsampled;
use super::{CATCH_UP_WITHIN, Purging, Skipped};
use crate::ArchiveTimes;
use crate::apply::machine::Checkpointer;
use crate::apply::remedies::Remedy;
use crate::exchange::fellows::{Fellows, IfEmpty};

/// Most waiting that counts as rest. So steps follow each other without a pause only for a short time.
const WAITED_MAX: Duration = Duration::from_secs(1);

/// Findings of compaction.
pub(crate) struct Waste {
    /// Deletions that can no longer be lost.
    pub garbage: Garbage,
    /// First positions of the parts in the archive that have enough deleted payloads.
    pub parts: BTreeSet<u64>,
}

/// The archive of a shard. Clones share it.
#[derive(Clone)]
pub(super) struct Archive {
    pub times: ArchiveTimes,
    archiver: Arc<Mutex<Archiver>>,
}

impl Archive {
    pub(super) fn of(machine: &Checkpointer) -> Option<Self> {
        let archiver = Arc::new(Mutex::new(machine.state.store().archiver()?));
        Some(Self { times: machine.config.archive?, archiver })
    }
}

/// Relation of the store to the newest manifest.
#[derive(PartialEq, Eq)]
enum Standing {
    Follows,
    /// It cannot follow yet.
    Waits,
    /// It cannot follow at all, see [`Obstacle::Ahead`].
    Ahead,
}

impl Purging {
    /// Returns true if there is more work at once.
    pub(super) async fn archive_turn(&mut self, archive: &Archive, waste: Waste) -> bool {
        let is_behind = std::mem::take(&mut self.progress.is_behind);
        let remedies = self.machine.state.lost_parts.take();
        let problem = match self.try_archive_turn(archive, waste, remedies, is_behind).await {
            Ok(has_more) => {
                self.progress.is_behind = has_more;
                self.machine.state.set_archive_problem(None);
                return has_more;
            }
            Err(Skipped::Interrupted) => return false,
            Err(Skipped::Violation(violation)) => {
                self.raft.fail(&violation.to_string());
                return false;
            }
            Err(error @ (Skipped::Conflicts(_) | Skipped::Base)) => {
                tracing::debug!(%error, "the move to the archive waits for the views or the log");
                return false;
            }
            Err(Skipped::Archive(
                error @ (ArchiveError::StillRead { .. }
                | ArchiveError::Forked { .. }
                | ArchiveError::Unused { .. }),
            )) => {
                format!("removes no replaced objects from the archive: {error}")
            }
            Err(error) => format!("moves no segments to the archive: {}", causes(&error)),
        };
        tracing::warn!("this node {problem}; the next round tries again");
        self.machine.state.set_archive_problem(Some(problem));
        false
    }

    async fn try_archive_turn(
        &mut self,
        archive: &Archive,
        waste: Waste,
        remedies: BTreeMap<u128, Remedy>,
        is_behind: bool,
    ) -> Result<bool, Skipped> {
        let state = Arc::clone(&self.machine.state);
        let Some(life) = state.region(|region| region.origin().cloned()) else { return Ok(false) };
        if state.region(Region::has_safe_defaults) {
            state.store().encrypt_archive();
        }
        if !self.check_place(archive, &life).await? {
            return Ok(false);
        }
        if !is_behind {
            self.ask(archive, Archiver::patrol).await?;
        }
        // Such a node passes through earlier incarnations, whose folders may belong to another installation.
        if self.raft.is_catching_up() {
            return Ok(false);
        }
        let found = self.look(archive, &life).await?;
        let standing = self.follow(archive, found.newest.as_ref()).await?;
        if !self.raft.leadership().borrow().ready {
            return Ok(false);
        }
        let (own, claim) = (life.clone(), self.raft.identity().claim().clone());
        self.ask(archive, move |archiver| archiver.claim(&own, &claim)).await?;
        if !self.confirm(archive, &life, &found).await? {
            return Ok(false);
        }
        // A failure here must not keep the disk from being freed.
        let swept = self.sweep(archive, &found).await;
        let has_published = standing != Standing::Waits
            && (self.replace_lost(archive, &found, remedies).await?
                || self.publish(archive, found, waste).await?);
        if has_published {
            let found = self.look(archive, &life).await?;
            self.follow(archive, found.newest.as_ref()).await?;
        }
        Ok(has_published || swept?)
    }

    /// Lets the archiver work. That may wait for the object store.
    async fn ask<T: Send + 'static>(
        &mut self,
        archive: &Archive,
        ask: impl FnOnce(&mut Archiver) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, Skipped> {
        let archiver = Arc::clone(&archive.archiver);
        let began = Instant::now();
        let answer = self.work(move |_| Ok(ask(&mut archiver.lock())?)).await;
        self.waited = WAITED_MAX.min(self.waited + began.elapsed());
        answer
    }

    fn fellows(&self) -> Fellows<'_> {
        Fellows { raft: &self.raft, parts: &self.machine.parts }
    }

    /// Checks that the place is the region's archive. Returns false until it has begun.
    async fn check_place(&mut self, archive: &Archive, life: &Origin) -> Result<bool, Skipped> {
        let own = life.clone();
        if self.ask(archive, move |archiver| archiver.would_begin(&own)).await? {
            match self.fellows().decide().await {
                IfEmpty::Begin => tracing::info!(
                    "no node of this region has used an archive, so a new one begins"
                ),
                IfEmpty::Wait => return Ok(false),
                IfEmpty::Refuse(node) => return Err(ArchiveError::Unmarked { node }.into()),
            }
        }
        let own = life.clone();
        self.ask(archive, move |archiver| archiver.check(&own)).await?;
        Ok(true)
    }

    async fn look(&mut self, archive: &Archive, life: &Origin) -> Result<Found, Skipped> {
        let life = life.clone();
        let applied = self.machine.state.applied().borrow().index;
        self.ask(archive, move |archiver| archiver.look(&life, applied)).await
    }

    /// Returns true if this leader may write where `found` says. A manifest that it has passed must not be one of entries
    /// that it had yet to apply.
    async fn confirm(
        &mut self,
        archive: &Archive,
        life: &Origin,
        found: &Found,
    ) -> Result<bool, Skipped> {
        if found.newest.is_some() {
            return Ok(true);
        }
        if !found.passed.is_empty() {
            let committed = self.raft.read_index(CATCH_UP_WITHIN).await;
            let applied = self.machine.state.applied().borrow().index;
            if !committed.is_ok_and(|index| index <= applied)
                || self.look(archive, life).await?.passed != found.passed
            {
                return Ok(false);
            }
            tracing::warn!(
                "the archive has manifests of another history, because this region's disks were copied or rolled \
                 back; the region copies its parts into a new directory"
            );
        }
        let found = found.clone();
        self.ask(archive, move |archiver| archiver.leave_branches(&found)).await?;
        Ok(true)
    }

    /// Switches the store to a manifest, if it can.
    async fn follow(
        &mut self,
        archive: &Archive,
        newest: Option<&Arc<Published>>,
    ) -> Result<Standing, Skipped> {
        let state = Arc::clone(&self.machine.state);
        if let Some(copied) = self.progress.copied.take() {
            self.switch(copied).await?;
        }
        let is_followed =
            || newest.is_none_or(|it| state.store().manifest_id().as_ref() == Some(it.id()));
        let standing = || if is_followed() { Standing::Follows } else { Standing::Waits };
        let Some(newest) = newest.filter(|_| !is_followed() && self.progress.copied.is_none())
        else {
            return Ok(standing());
        };
        let mut horizon = state.horizon();
        if !horizon.covers(newest.horizon()) {
            horizon.merge(newest.horizon());
            // Gaps can neither be hashed, nor be searched for conflicts.
            if !state.order().cut.covers(&horizon) {
                return Ok(Standing::Waits);
            }
            self.needed(&horizon, state.region(|region| region.retention().deleted().clone()))
                .await?;
        }
        let first_needed = self.first_needed(archive, self.backup_needs());
        let newest = Arc::clone(newest);
        let offload =
            self.work(move |machine| Ok(machine.state.store().offload(&newest, first_needed)?));
        let mut offload = match offload.await? {
            Ok(offload) => offload,
            Err(Obstacle::Ahead) => return Ok(Standing::Ahead),
            Err(Obstacle::Entries) => return Ok(Standing::Waits),
        };
        let mut has_more = true;
        while has_more {
            (has_more, offload) = self.step(move |_| Ok((offload.step()?, offload))).await?;
        }
        let first_live = offload.first_live();
        let copied = self.with_base(offload.into_writer(), horizon, first_live).await?;
        self.switch(copied).await?;
        Ok(standing())
    }

    /// Returns the first entry that the scheduled backup needs. A log has no backup until it is admitted.
    fn backup_needs(&self) -> u64 {
        let is_admitted = self.machine.state.region(|region| {
            region.origin().is_some_and(|own| region.membership().is_present(own))
        });
        if self.machine.config.has_backup && is_admitted {
            self.machine.state.backup().first_needed
        } else {
            u64::MAX
        }
    }

    /// Returns the first entry that stays in the log for a reader that needs `wanted`. Old segments do not wait for it.
    fn first_needed(&self, archive: &Archive, wanted: u64) -> u64 {
        let before_ms = self
            .clock
            .unix_ms()
            .map(|now| now.saturating_sub(archive.times.grace.as_millis() as u64));
        let boundaries = self.machine.state.store().boundaries();
        let old = boundaries.iter().rfind(|end| is_before(end.frontier.stamp, before_ms));
        old.map_or(wanted, |end| end.entry.max(wanted))
    }

    /// Returns the time before which events may move.
    fn old_before_ms(&self, archive: &Archive) -> Option<u64> {
        Some(self.clock.unix_ms()?.saturating_sub(archive.times.after.as_millis() as u64))
    }

    /// Returns the ends of the segments that may move. The newest full one stays, so that each node has an end behind them.
    async fn due_segments(&mut self, archive: &Archive) -> Result<Vec<Boundary>, Skipped> {
        let followers = self.raft.status().followers;
        let wanted = followers.values().map(|follower| follower.matched + 1).min();
        let first_needed =
            self.first_needed(archive, self.backup_needs().min(wanted.unwrap_or(u64::MAX)));
        let before_ms = self.old_before_ms(archive);
        let mut ends = self.machine.state.store().boundaries();
        ends.pop();
        ends.retain(|end| end.entry <= first_needed);
        self.work(move |machine| {
            // A region that catches up writes old events into new entries.
            let has_old_events = |end: &Boundary| {
                let newest = machine.state.store().newest_stamp(&end.frontier.held());
                newest.is_ok_and(|stamp| is_before(stamp, before_ms))
            };
            let is_old =
                |end: &Boundary| is_before(end.frontier.stamp, before_ms) || has_old_events(end);
            ends.truncate(ends.partition_point(is_old));
            Ok(ends)
        })
        .await
    }

    /// Writes the parts that are due, and the next manifest. Returns false if none was due.
    async fn publish(
        &mut self,
        archive: &Archive,
        found: Found,
        waste: Waste,
    ) -> Result<bool, Skipped> {
        let Some((plan, thinning)) = self.plan_archive(archive, &found, &waste).await? else {
            return Ok(false);
        };
        let horizon = thinning.as_ref().map(|thinning| thinning.horizon.clone());
        let random = self.machine.parts.seeds.next_u128();
        let writer = self.ask(archive, move |archiver| archiver.begin(random)).await?;
        let store = self.machine.state.store();
        let mut copying =
            Copying::begin(store, writer, plan.ranges.clone(), thinning, waste.garbage);
        while !copying.is_done() {
            copying = self.step(move |_| Ok(copying.step().map(|()| copying)?)).await?;
            if copying.writer.has_upload() {
                let found = found.clone();
                let upload = move |archiver: &mut Archiver| {
                    archiver.upload(&found, &mut copying.writer).map(|()| copying)
                };
                copying = self.ask(archive, upload).await?;
            }
        }
        let Written { writer, sizes, dropped_events } = copying.finish()?;
        let state = &self.machine.state;
        let horizon = horizon.filter(|_| dropped_events > 0);
        if horizon.is_some() && !state.region(may_purge) {
            return Ok(false);
        }
        let horizon = horizon.unwrap_or_else(|| state.horizon());
        let Some(now_ms) = self.clock.unix_ms() else { return Ok(false) };
        self.ask(archive, move |archiver| {
            archiver.publish(&found, writer, horizon, dropped_events > 0, now_ms)
        })
        .await?;
        let bytes: u64 = sizes.iter().sum();
        tracing::info!(bytes, purged_events = dropped_events, "wrote parts into the archive");
        for (range, bytes) in plan.ranges.iter().zip(sizes).filter(|(range, _)| range.has_garbage) {
            self.progress.survey.purged(range, bytes);
        }
        Ok(true)
    }

    /// Chooses the ranges of the next manifest. They are purged on the way if that is possible now: moving must not wait
    /// for other regions, or for the views.
    async fn plan_archive(
        &mut self,
        archive: &Archive,
        found: &Found,
        waste: &Waste,
    ) -> Result<Option<(Plan, Option<Thinning>)>, Skipped> {
        let state = Arc::clone(&self.machine.state);
        let parts = state.store().kept_parts();
        let ends = self.due_segments(archive).await?;
        // Each sample of an archived part is a request. They wait until a backlog of segments has moved.
        let has_backlog = ends.len() as u64 > BATCH_PARTS;
        let may_sample =
            !std::mem::replace(&mut self.progress.had_backlog, has_backlog) && !has_backlog;
        let ripe_ms = self.ripe_before_ms();
        let mut ripe =
            Vec::from_iter(parts.iter().filter(|part| is_before(part.stamp(), ripe_ms)).cloned());
        let ripe_end = ends.iter().rfind(|end| is_before(end.frontier.stamp, ripe_ms));
        let held =
            ripe_end.map(|end| end.frontier.held()).or(ripe.last().map(|part| part.held().end));
        if let Some(held) = held
            && let Some(known) = self.progress.ripening.take(&state)
        {
            let thinning = async {
                ripe.retain(|part| !state.store().is_lost(part));
                if may_sample {
                    self.sample(ripe, &[], &known).await?;
                }
                let candidates = self.candidates(archive, found, waste, &parts, &ends, true);
                let Some(plan) = Plan::of_archive(candidates, self.limits()) else {
                    return Ok(None);
                };
                let thinning = self.thinning(known, held.meet(&plan.held)).await?;
                Ok(Some((plan, Some(thinning))))
            };
            match thinning.await {
                Err(Skipped::Conflicts(error)) => {
                    tracing::debug!(%error, "a purge waits for the views")
                }
                // The patrol reports it.
                Err(Skipped::Store(error)) if error.is_of_archive() => {
                    tracing::debug!(%error, "a purge waits for the archive")
                }
                planned => return planned,
            }
        }
        let candidates = self.candidates(archive, found, waste, &parts, &ends, false);
        Ok(Plan::of_archive(candidates, self.limits()).map(|plan| (plan, None)))
    }

    /// Returns the parts, and the segments with these ends. Their garbage counts only if the copy `purges`.
    fn candidates(
        &self,
        archive: &Archive,
        found: &Found,
        waste: &Waste,
        parts: &[Part],
        ends: &[Boundary],
        purges: bool,
    ) -> Vec<Candidate> {
        let store = self.machine.state.store();
        let first_live = store.first_live();
        let urgency = found.urgency(store);
        let old_ms = self.old_before_ms(archive);
        let mut all = Vec::from_iter(parts.iter().map(|part| {
            let mut estimate = unsampled(part.held(), first_live, part.plain_bytes);
            if store.is_lost(part) && urgency(part) != Urgency::Now {
                // It cannot be copied, and must not keep newer segments on the disk. A full part joins no neighbour.
                estimate.bytes = store.part_bytes();
                return Candidate { estimate, urgency: Urgency::None, is_due: false };
            }
            if let Some(sampled) = self.progress.survey.estimate_of(part).filter(|_| purges) {
                (estimate.surviving_bytes, estimate.has_garbage) =
                    (sampled.surviving_bytes, sampled.has_garbage);
            }
            let is_due = if part.is_archived() {
                waste.parts.contains(&part.positions().start)
            } else {
                is_before(part.stamp(), old_ms)
            };
            Candidate { estimate, urgency: urgency(part), is_due }
        }));
        let mut start: Context = parts.last().map(|last| last.held().end).unwrap_or_default();
        let mut bytes = 0;
        // A segment without events joins the next one: it would make no part.
        for end in ends {
            bytes += end.plain_bytes;
            let held = end.frontier.held();
            if held != start {
                let estimate = unsampled(
                    std::mem::replace(&mut start, held.clone())..held,
                    end.entry,
                    std::mem::take(&mut bytes),
                );
                all.push(Candidate { estimate, urgency: Urgency::WhenOld, is_due: true });
            }
        }
        all
    }
}

/// Returns true if a stamp is not after a time that is known.
fn is_before(stamp: Stamp, unix_ms: Option<u64>) -> bool {
    unix_ms.is_some_and(|unix_ms| stamp.unix_ms() <= unix_ms)
}
