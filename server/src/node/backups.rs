//! Backups on a schedule (docs/adr/0025-backups.md).
//!
//! The leader of the first shard copies all shards. All progress is in the store, so the next leader goes on from
//! there. The other nodes only look: they learn the backup's age, and show early that they cannot reach it.
//! Every node also [compares](compare) its logs with the backup, and a leader takes [lost] objects of the archive from there.

mod compare;
mod lost;
mod search;
mod source;

use std::sync::Arc;
use std::time::Duration;

use anabranch_backup::{Error, Generation, Place, Writer, copy};
use anabranch_core::Incarnation;
use anabranch_log::archive::DiskKeys;
use anyhow::{Context, Result, ensure};
use futures_util::future::{join_all, join3};
use futures_util::{FutureExt, TryStreamExt};
use tokio::time::{Instant, sleep, timeout};

use super::{Environment, Node, fail};
use crate::config::Backup;
use crate::shard::{BackupStatus, Shard};
use compare::{Comparison, limit_the_wait};
use lost::fetch_lost;
use source::Sources;

/// Pause after a run that has failed. It doubles up to `backup.every`.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Longest wait of a new leader's first run for the check of its clock.
const CLOCK_WITHIN: Duration = Duration::from_secs(12);
const CLOCK_LOOK: Duration = Duration::from_millis(20);

struct Schedule {
    settings: Backup,
    sources: Sources,
    /// The first shard.
    shard: Shard,
}

impl Node {
    /// Starts the schedule, if there is one.
    pub(super) fn schedule_backups(
        &self,
        environment: &Environment,
        keyring: Option<Arc<dyn DiskKeys>>,
    ) {
        let Some(settings) = self.config().backup.clone() else { return };
        let sources = Sources::of(self, environment, settings.keys_to.clone(), keyring);
        let shard = sources.shards[0].clone();
        *shard.state().backup() = BackupStatus {
            every: settings.every.0,
            started_ms: Some(environment.clock.unix_ms()),
            ..BackupStatus::default()
        };
        let schedule = Schedule { settings, sources, shard };
        let ended = self.inner.ended.clone();
        for shard in self.shards().values() {
            tokio::spawn(ended.clone().run_until_cancelled_owned(limit_the_wait(shard.clone())));
        }
        let work = move || {
            async move {
                let Schedule { sources, settings, .. } = &schedule;
                let comparing = sources
                    .shards
                    .iter()
                    .map(|shard| Comparison { sources, settings, shard }.run());
                ended
                    .run_until_cancelled(Box::pin(join3(
                        schedule.run(),
                        join_all(comparing),
                        fetch_lost(sources, settings),
                    )))
                    .await;
            }
            .boxed_local()
        };
        if let Err(error) = environment.storage.drive_backups(Box::new(work)) {
            fail(&self.inner.failed, format!("failed to start the backups: {error}"));
        }
    }
}

impl Schedule {
    async fn run(&self) {
        let every = self.settings.every.0;
        let mut leadership = self.shard.raft().leadership();
        let mut retry_after = RETRY_AFTER;
        let mut led = false;
        loop {
            let leads = leadership.borrow().ready;
            if leads && !led {
                self.await_clock().await;
            }
            led = leads;
            let outcome = tokio::select! {
                outcome = self.round(leads) => outcome,
                Ok(_) = leadership.wait_for(|now| now.ready != leads) => continue,
            };
            let pause = if outcome.is_ok() { every } else { every.min(retry_after) };
            retry_after = if outcome.is_ok() { RETRY_AFTER } else { pause.saturating_mul(2) };
            self.report(outcome);
            if let Ok(Err(_)) = timeout(pause, leadership.wait_for(|now| now.ready != leads)).await
            {
                return;
            }
        }
    }

    /// Waits while a new leader listens to the other regions, so that its first run does not fail.
    async fn await_clock(&self) {
        let until = Instant::now() + CLOCK_WITHIN;
        while self.shard.trusted_unix_ms().is_none() && Instant::now() < until {
            sleep(CLOCK_LOOK).await;
        }
    }

    fn now_ms(&self) -> Result<u64> {
        self.shard.trusted_unix_ms().context(
            "this node's clock is doubted, so new entries are copied, but no generation is dated, begun or removed",
        )
    }

    fn report(&self, outcome: Result<()>) {
        let problem = outcome.err().map(|error| format!("{error:#}"));
        if let Some(error) = &problem {
            tracing::warn!(error, "the scheduled backup has failed; it is tried again");
        }
        self.shard.state().backup().problem = problem;
    }

    async fn round(&self, leads: bool) -> Result<()> {
        let to = &self.settings.to;
        let region = self.sources.owner.region.as_str();
        let place = self.sources.place(to)?;
        // A restore would take that backup, and not the generations beside it.
        ensure!(
            !place.has_manifest().await?,
            "{to}/{region} holds a backup of `anabranch backup create`; name another place"
        );
        let all = place.generations().await?;
        let newest = all.iter().rev().find_map(|it| Some((it, it.whole?)));
        if let Some((_, whole)) = newest {
            self.shard.state().backup().until_ms = Some(whole.until_ms);
        } else {
            ensure!(
                self.shard.state().backup().until_ms.is_none(),
                "{to} no longer has a backup; is it mounted? To begin a new one, restart the nodes"
            );
        }
        if !leads {
            return self.check_key(&place, newest.map(|(generation, _)| generation)).await;
        }
        self.sources.catch_up().await?;
        let life = self.sources.life()?;
        let current = newest.filter(|(generation, _)| generation.life == life);
        let is_chosen = self.sources.check_writer(to).await?;
        ensure!(
            is_chosen || current.is_some() || newest.is_none() || may_follow(life, &all),
            "{to} has the backups of another log of this region; restore them, or name another place"
        );
        // A chosen log stays so until the newest generation is its own.
        let before = (is_chosen && current.is_some()).then_some(Writer::Chosen(life));
        self.sources.claim(to, before).await?;
        ensure!(
            !self.sources.shards.iter().any(|shard| shard.state().backup().has_second_writer),
            "a second writer, such as a copy of this region's disks, has written to {to}/{region}. Stop it, and \
             give this region a new backup.to before it restarts (docs/runbooks/backups.md)"
        );
        if let Some((generation, whole)) = current {
            self.update(&place, generation).await?;
            let keep_ms = u64::try_from(self.settings.keep.0.as_millis()).unwrap_or(u64::MAX);
            // Two runs have to agree, because a wrong clock is trusted after a restart, or after some time.
            let from_ms = self.now_ms()?.min(whole.until_ms).saturating_sub(keep_ms);
            place.prune(&all, from_ms).await.context("failed to remove an old generation")?;
            if whole.since_ms > from_ms {
                return self.sources.check_graves().await;
            }
        }
        let number = all.last().map_or(1, |last| last.number.saturating_add(1));
        let unfinished = all.last().filter(|last| last.life == life && last.whole.is_none());
        let next = unfinished.copied().unwrap_or(Generation { number, life, whole: None });
        self.begin(&place, &next, current.map(|(generation, _)| generation)).await
    }

    /// Checks that this node could continue the newest generation. Nodes may have been given different disk keys.
    async fn check_key(&self, place: &Place, newest: Option<&Generation>) -> Result<()> {
        let life = self.sources.life().ok().filter(|_| self.shard.has_disk_key());
        let Some(current) = newest.filter(|it| Some(it.life) == life) else { return Ok(()) };
        let backup = place.child(&current.name());
        Ok(backup.check_key(&backup.manifest().await?).await?)
    }

    /// Makes a whole generation. That can take hours, so the current one is kept up to date meanwhile.
    async fn begin(
        &self,
        place: &Place,
        next: &Generation,
        current: Option<&Generation>,
    ) -> Result<()> {
        let update_current = async || {
            if let Some(current) = current {
                self.report(self.update(place, current).await);
            }
        };
        let meanwhile = async {
            loop {
                sleep(self.settings.every.0).await;
                update_current().await;
            }
        };
        let backup = place.child(&next.name());
        let filled = tokio::select! {
            filled = self.fill(&backup) => filled,
            never = meanwhile => never,
        };
        if let Err(error) = &filled
            && let Some(Error::Missing { .. } | Error::Damaged { .. }) = error.downcast_ref()
        {
            place.discard(next).await?;
        }
        filled?;
        // The new generation may begin with a snapshot. The current one has to cover all times before that.
        update_current().await;
        self.update(place, next).await?;
        tracing::info!(generation = next.name(), "a new generation of backups is whole");
        Ok(())
    }

    /// Copies everything, and reads it back: older generations are going to be removed in its favour.
    async fn fill(&self, backup: &Place) -> Result<()> {
        self.copy_to(backup).await?;
        for shard in &self.sources.shards {
            let backup = backup.of_shard(shard.id().0);
            let mut chunks = backup.manifest().await?.chunks;
            chunks.retain(|chunk| !chunk.is_shared());
            let mut files = backup.read_files(&chunks);
            while files.try_next().await?.is_some() {}
        }
        Ok(())
    }

    /// Adds the new entries to a generation.
    async fn update(&self, place: &Place, generation: &Generation) -> Result<()> {
        let began_ms = self.now_ms();
        let name = generation.name();
        let backup = place.child(&name);
        ensure!(backup.has_manifest().await?, "generation {name} has lost its manifest");
        self.copy_to(&backup).await?;
        let began_ms = began_ms?;
        let shards = self.sources.shards.iter();
        let newest = shards.clone().map(|shard| shard.state().region(|it| it.newest_stamp())).max();
        place.mark_whole(generation, began_ms, newest.unwrap_or_default()).await?;
        self.shard.state().backup().until_ms = Some(began_ms);
        shards.for_each(|shard| shard.state().backup().was_continued = true);
        Ok(())
    }

    async fn copy_to(&self, backup: &Place) -> Result<()> {
        for (shard, log) in (0..).zip(self.sources.logs().await?) {
            Box::pin(copy(&log, &backup.of_shard(shard))).await?;
        }
        Ok(())
    }
}

/// Returns true if a log may add to the generations of other logs, and later prune them. A region that was born
/// again on empty disks may not. Nor may one whose successor has a backup.
fn may_follow(life: Incarnation, all: &[Generation]) -> bool {
    life.is_of_guest() && !all.iter().any(|it| it.life == life && it.whole.is_some())
}
