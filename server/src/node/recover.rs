//! Continues a region from the data folder of one node, after a majority of its disks was lost.
//!
//! Entries are only added, so the folder keeps its keys and its archive. The lost nodes may have acknowledged more
//! than this one holds. So the region takes a new incarnation, as after a restore (docs/adr/0036-lost-majority.md).

use std::path::PathBuf;
use std::sync::Arc;

use anabranch_core::{Format, ShardId};
use anabranch_log::store::{Snapshot, StoreError};
use anabranch_log::{Log, RecordId};

use super::restore::take_over;
use super::stopped::Stopped;
use super::{
    AfterRestore, Environment, RestoreError, Scope, StartError, TimerChoice, shard_config,
};
use crate::config::ValidConfig;
use crate::env::Seeds;
use crate::raft::restore::{cancel_debt, commit_through, committed_index, purge_through};
use crate::shard::{Incomplete, withheld_on_disk};

/// Reason why a region was not recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The node is not a survivor.
    #[error(
        "data directory {path} holds no log of shard {shard}; recover from a node that has kept its disk"
    )]
    NoLog {
        /// The folder.
        path: PathBuf,
        /// The shard.
        shard: ShardId,
    },
    /// A node could not start with this folder either.
    #[error(transparent)]
    Folder(#[from] StartError),
    /// The log is damaged.
    #[error("failed to open the log")]
    Open(#[from] anabranch_log::OpenError),
    /// The snapshot that the log continues is damaged.
    #[error("failed to read the snapshot")]
    Snapshot(#[from] StoreError),
    /// The log cannot be continued.
    #[error(transparent)]
    Log(#[from] RestoreError),
}

/// End of one shard's log on the survivor.
#[derive(Debug, Clone, Copy)]
pub struct LogEnd {
    /// The last entry.
    pub last: RecordId,
    /// Number of entries at the end that the node does not know to be committed.
    pub unconfirmed: u64,
}

/// The locked data folder of a stopped node, with its logs by shard.
pub struct Survivor {
    config: ValidConfig,
    seeds: Arc<dyn Seeds>,
    logs: Vec<(Log, LogEnd)>,
    stopped: Stopped,
}

impl Survivor {
    /// Opens the logs as a start does, and changes no entry.
    ///
    /// # Errors
    /// [`RecoverError`], also if the node runs.
    pub async fn open(
        config: ValidConfig,
        environment: &Environment,
    ) -> Result<Self, RecoverError> {
        let Environment { storage, seeds, .. } = environment;
        let stopped = Stopped::open(&config, environment).await?;
        let Stopped { folder, disk, archive } = &stopped;
        let mut logs = Vec::new();
        for shard in (0..config.shards).map(ShardId) {
            let no_log = || RecoverError::NoLog { path: config.data_dir.clone(), shard };
            folder.incarnation(shard).map_err(StartError::from)?.ok_or_else(no_log)?;
            let mut options = shard_config(&config, shard);
            options.log.archive.clone_from(archive);
            let snapshot = Snapshot::find(&**disk, &options.dir, options.log.log_id)?;
            let (log, writer, _) = Log::open(disk.clone(), &options.dir.join("log"), options.log)?;
            storage.drive(writer).map_err(RestoreError::from)?;
            log.refuse_when_full();
            if let Some(snapshot) = &snapshot {
                snapshot.base(&**disk)?;
                // A crash may have left the older log. The next start notes the snapshot's format.
                purge_through(&log, snapshot.last, Format::BASE)
                    .await
                    .map_err(RestoreError::from)?;
            }
            let last = log.last().or(snapshot.map(|it| it.last)).ok_or_else(no_log)?;
            let unconfirmed = last.index.saturating_sub(committed_index(&log));
            logs.push((log, LogEnd { last, unconfirmed }));
        }
        Ok(Self { config, seeds: seeds.clone(), logs, stopped })
    }

    /// Returns the end of each shard's log.
    pub fn ends(&self) -> impl Iterator<Item = LogEnd> {
        self.logs.iter().map(|(_, end)| *end)
    }

    /// Returns the resident payloads that the node may lack. Waits for the disk.
    ///
    /// # Errors
    /// A snapshot or a log cannot be read.
    pub fn withheld(&self) -> anyhow::Result<Incomplete> {
        let checkpoints = self.stopped.checkpoints();
        let mut all = Incomplete::new();
        for (shard, (log, _)) in (0..).map(ShardId).zip(&self.logs) {
            let options = shard_config(&self.config, shard);
            let snapshot = Snapshot::find(&*self.stopped.disk, &options.dir, options.log.log_id)?;
            let base = snapshot.map(|snapshot| snapshot.base(&*self.stopped.disk)).transpose()?;
            all.extend(withheld_on_disk(self.config.region(), shard, log, base, &checkpoints)?);
        }
        Ok(all)
    }

    /// Commits all entries, and makes the node the only voter. Can be run again if it is interrupted.
    ///
    /// Without a choice for its `timers`, an installation holds them at its first start if one waits.
    ///
    /// # Errors
    /// [`RecoverError::Log`].
    /// # Panics
    /// With [`Scope::Node`], which begins no new incarnation.
    pub async fn recover(
        self,
        scope: Scope,
        timers: Option<TimerChoice>,
    ) -> Result<(), RecoverError> {
        scope.check_peers(&self.config)?;
        if scope == Scope::Installation {
            let disk = &*self.stopped.disk;
            let write = || {
                let before = AfterRestore::read(disk)?.unwrap_or_default();
                let before = AfterRestore { is_installation: true, ..before };
                match timers {
                    Some(choice) => before.with_choice(choice).write(disk),
                    None => AfterRestore { lacks_choice: true, ..before }.write(disk),
                }
            };
            write().map_err(RestoreError::from)?;
        }
        for (log, end) in &self.logs {
            let take_over = scope.incarnation(&*self.seeds).map(|it| take_over(&self.config, it));
            assert!(take_over.is_some(), "only a region or an installation is recovered");
            commit_through(log, end.last, take_over).await.map_err(RestoreError::from)?;
            cancel_debt(log).map_err(RestoreError::from)?;
        }
        Ok(())
    }
}

impl Drop for Survivor {
    /// Ends the writers before the folder is unlocked.
    fn drop(&mut self) {
        self.logs.iter().for_each(|(log, _)| log.close());
    }
}
