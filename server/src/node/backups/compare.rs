//! Comparison of a shard's log with the scheduled backup, which shows if the region was rolled back (ADR 0007).
//!
//! Every node compares, from its start on. So a new leader has its result already, and an election costs no more time.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anabranch_backup::{Error, Generation, Manifest, Place, Source, Writer, check_continues};
use anabranch_core::{Dot, Incarnation, Origin};
use anabranch_log::archive::Claim;
use anyhow::{Context, Result};
use tokio::time::{Instant, sleep};

use super::RETRY_AFTER;
use super::source::Sources;
use crate::config::Backup;
use crate::shard::{BackupAhead, BackupCheck, Shard};

/// Longest time for which appends wait for a store that cannot be read, once the shard has a leader. It is
/// shorter than the default deadline of clients.
const PATIENCE: Duration = Duration::from_secs(5);
/// Pause between two tries while appends wait.
const HURRIED: Duration = Duration::from_millis(250);

pub(super) struct Comparison<'a> {
    pub sources: &'a Sources,
    pub settings: &'a Backup,
    pub shard: &'a Shard,
}

/// Newest backup of the shard.
struct Newest {
    /// Place of the region's generations, and all of them.
    region: Place,
    all: Vec<Generation>,
    /// Incarnation of the first shard that has written it.
    life: Incarnation,
    place: Place,
    manifest: Manifest,
}

impl Comparison<'_> {
    pub async fn run(self) -> Infallible {
        self.shard.born().await;
        let mut leadership = self.shard.raft().leadership();
        loop {
            leadership.mark_unchanged();
            let round = async {
                let outcome = self.compare().await;
                if let Err(error) = &outcome {
                    let error = format!("{error:#}");
                    tracing::debug!(error, "the log was not compared with the backup");
                }
                let every = self.settings.every.0;
                sleep(match self.shard.backup_check() {
                    BackupCheck::Pending => HURRIED,
                    _ if outcome.is_ok() => every,
                    _ => every.min(RETRY_AFTER),
                })
                .await;
            };
            // A call to the former leader may hang.
            tokio::select! {
                () = round => {}
                Ok(()) = leadership.changed() => {}
            }
        }
    }

    async fn compare(&self) -> Result<()> {
        let Some(newest) = self.newest().await? else {
            // A share that was unmounted does not refute an earlier finding.
            self.shard.end_wait_for_backup();
            self.shard.state().backup().first_needed = u64::MAX;
            return Ok(());
        };
        // This comes second, so that a sound log has all that the manifest names.
        self.sources.catch_up_in(self.shard).await?;
        let own = origin_of(self.shard)?;
        let log = self.sources.log(self.shard, own.incarnation);
        let continued = check_continues(&log, &newest.manifest).await;
        if !matches!(continued, Err(Error::Source(_))) {
            self.shard.state().backup().first_needed =
                if continued.is_ok() { newest.manifest.first_needed() } else { u64::MAX };
        }
        let was_continued = self.shard.state().backup().was_continued;
        match continued {
            Ok(()) => self.shard.state().backup().was_continued = true,
            Err(Error::Outdated | Error::Foreign { .. }) => {}
            Err(Error::Diverged { .. }) => match newest.place.life_in(&newest.manifest).await? {
                // The disks are not rolled back while the process runs.
                Some(life) if life == own.incarnation && was_continued => {
                    self.shard.state().backup().has_second_writer = true;
                }
                Some(life) if life == own.incarnation => {
                    return self.stop_writing(&newest, own, life).await;
                }
                // The schedule reports that the place is another installation's.
                Some(_) if was_continued => {}
                Some(life)
                    if !self.may_replace(&newest, &own).await?
                        && !self.is_beside_a_copy(&newest, &log).await? =>
                {
                    return self.stop_writing(&newest, own, life).await;
                }
                _ => {}
            },
            Err(error) => return Err(error.into()),
        }
        self.shard.set_backup_check(BackupCheck::Passed);
        Ok(())
    }

    async fn newest(&self) -> Result<Option<Newest>> {
        let region = self.sources.place(&self.settings.to)?;
        let all = region.generations().await?;
        let Some(generation) = all.iter().rfind(|it| it.whole.is_some()).or(all.last()) else {
            return Ok(None);
        };
        let life = generation.life;
        let place = region.child(&generation.name()).of_shard(self.shard.id().0);
        match place.manifest().await {
            Err(Error::Missing { .. }) if generation.whole.is_none() => Ok(None),
            manifest => Ok(Some(Newest { manifest: manifest?, region, all, life, place })),
        }
    }

    /// Returns true if an operator has put this log in the place of the one in the backup: by a restore, a renewal,
    /// or `backup take-over`. That has ended if this log has had a generation before the newest one.
    async fn may_replace(&self, newest: &Newest, own: &Origin) -> Result<bool> {
        let first = origin_of(&self.sources.shards[0])?.incarnation;
        let mut whole = newest.all.iter().filter(|it| it.whole.is_some());
        let is_replaced = whole.next_back().is_some_and(|it| it.life != first)
            && whole.any(|it| it.life == first);
        let is_successor = own.incarnation.is_of_guest() || own.incarnation.is_of_restorer();
        Ok((is_successor && !is_replaced)
            || newest.region.writer().await? == Some(Writer::Chosen(first)))
    }

    /// Returns true if the newest backup is that of a restored installation at other addresses, and this log continues its
    /// own last one. At the same addresses, these would be old disks that were started after a real restore.
    async fn is_beside_a_copy(&self, newest: &Newest, log: &impl Source) -> Result<bool> {
        let first = origin_of(&self.sources.shards[0])?.incarnation;
        let claim = self.shard.raft().identity().claim();
        let is_elsewhere = match newest.region.check_claim(newest.life, claim).await {
            Err(Error::Claimed(_)) => true,
            checked => checked.map(|_| false)?,
        };
        // A log that began on empty disks has never had a claim.
        let has_written = newest.region.version(&Claim::file(first)).await?.is_some();
        let is_restored = newest.region.writer().await? != Some(self.sources.installation());
        if !(is_elsewhere && has_written && is_restored) {
            return Ok(false);
        }
        // The copy may have pruned them all.
        let Some(last) = newest.all.iter().rfind(|it| it.life == first && it.whole.is_some())
        else {
            return Ok(true);
        };
        let place = newest.region.child(&last.name()).of_shard(self.shard.id().0);
        match check_continues(log, &place.manifest().await?).await {
            Ok(()) | Err(Error::Outdated) => Ok(true),
            Err(Error::Diverged { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Refuses appends, and then looks for the last event of the backup's `life`. That may take long.
    async fn stop_writing(&self, newest: &Newest, own: Origin, life: Incarnation) -> Result<()> {
        let origin = Origin { incarnation: life, ..own.clone() };
        let place = format!("{}/{}", self.settings.to, own.region);
        let mut ahead = BackupAhead { log: own, place, last: None };
        if !matches!(self.shard.backup_check(), BackupCheck::Ahead(_)) {
            tracing::error!(shard = %self.shard.id(), %ahead, "this region writes no events now");
            self.shard.set_backup_check(BackupCheck::Ahead(Arc::new(ahead.clone())));
        }
        let last = newest.place.last_of(&newest.manifest, &origin).await?;
        ahead.last = last.map(|seq| Dot { origin, seq });
        self.shard.set_backup_check(BackupCheck::Ahead(Arc::new(ahead)));
        Ok(())
    }
}

/// Lets appends go on without a result, so that a store which is down does not stop the region. It must not run on the
/// threads of the backups: a share that hangs blocks those.
pub(super) async fn limit_the_wait(shard: Shard) {
    let mut since = Instant::now();
    while shard.backup_check() == BackupCheck::Pending {
        if shard.why_not_healthy().is_some() && !shard.leads() {
            since = Instant::now();
        } else if since.elapsed() >= PATIENCE && shard.end_wait_for_backup() {
            tracing::warn!(shard = %shard.id(),
                "the backup cannot be read, so this node goes on without knowing if its log was rolled back"
            );
        }
        sleep(HURRIED).await;
    }
}

fn origin_of(shard: &Shard) -> Result<Origin> {
    shard.state().region(|region| region.origin().cloned()).context("the region is not born yet")
}
