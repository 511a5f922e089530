//! Takes a snapshot into a shard that does not run: from a backup, or from another node after damage.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::{Format, Incarnation, Origin};
use anabranch_log::disk::Disk;
use anabranch_log::store::{Store, StoreOptions};
use anabranch_log::{Log, RecordId};
use anabranch_raft::restore::{purge_through, truncate_after};
use anabranch_raft::{Fetcher, SnapshotFailed, SnapshotSink, Staged};
use bytes::Bytes;
use tokio::time::sleep;

use super::intake::{Intake, Sender};
use super::{SnapshotError, require};
use crate::apply::machine::forget_derived;
use crate::{ShardConfig, ShardParts};

/// Number of times that each other node is asked. They may have to elect a leader first.
const ROUNDS: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// Receiver of one snapshot. Dropping it removes its files.
pub struct Filling {
    intake: Intake,
    log: Log,
}

/// Facts of the entries that a snapshot stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filled {
    /// Incarnation that the log was born with.
    pub born: Incarnation,
    /// Voters and learners after the last entry.
    pub nodes: Vec<u64>,
    /// Format of the log.
    pub format: Format,
    /// The last entry.
    pub last: RecordId,
}

impl Filling {
    /// Begins a snapshot in the folder of `config`, whose Raft log is `log`.
    ///
    /// # Errors
    /// [`SnapshotError`], as for all steps.
    pub fn begin(
        disk: Arc<dyn Disk>,
        config: &ShardConfig,
        log: Log,
    ) -> Result<Self, SnapshotError> {
        let options = StoreOptions::new(config.log.log_id);
        let index = config.dir.join("index");
        let store = Store::open_empty(Arc::clone(&disk), &index, log.clone(), &options)?;
        Ok(Self { intake: Intake::new(disk, config, store, Sender::Backup), log })
    }

    /// Lets the old events of a backup go to the log's archive, if it has one. The log must then take `life`, which no
    /// other log has. `random` makes the names of the objects unique.
    pub fn upload_parts(&mut self, life: Origin, random: u128) {
        self.intake.upload_parts(life, random);
    }

    /// Stores the next chunk.
    pub fn push(&mut self, chunk: Bytes) -> Result<(), SnapshotError> {
        self.intake.push(chunk, |_| ())
    }

    /// Checks the snapshot, and puts it in use. The log then takes the entry after it.
    pub async fn finish(self) -> Result<Filled, SnapshotError> {
        let (arrived, kept) = self.intake.finish(|_| Ok(()))?;
        let format = arrived.region().format();
        require(format <= Format::NEWEST, "a later release has made it")?;
        let born = arrived.region().born();
        let born = born.ok_or(SnapshotError::Invalid { what: "its region was not born yet" })?;
        let filled = Filled { born, nodes: kept.resume.nodes()?, format, last: kept.last };
        blocking(|| kept.commit_with(arrived)).await?;
        purge_through(&self.log, filled.last, format).await?;
        Ok(filled)
    }
}

impl SnapshotSink for Filling {
    fn has_archive(&self) -> bool {
        self.intake.has_archive()
    }

    fn push(&mut self, chunk: Bytes) -> Result<(), SnapshotFailed> {
        self.intake.sender = Sender::Node;
        Ok(Self::push(self, chunk)?)
    }

    fn step(&mut self) -> Result<bool, SnapshotFailed> {
        Ok(self.intake.step()?)
    }

    fn finish(self: Box<Self>) -> Result<Staged, SnapshotFailed> {
        let (arrived, kept) = self.intake.finish(|_| Ok(()))?;
        let resume = kept.resume.clone();
        Ok(Staged { resume, install: Box::new(|| Ok(kept.commit_with(arrived)?)) })
    }
}

/// Replaces a damaged snapshot by that of another node. The node forgets no vote, and nothing that it has acknowledged.
pub(crate) async fn refetch(
    config: &ShardConfig,
    parts: &ShardParts,
    log: &Log,
) -> Result<(), SnapshotError> {
    let staged = fetch(config, parts, log).await?;
    forget_derived(config.shard, &*parts.checkpoints)?;
    truncate_after(log, staged.resume.index).await?;
    Ok(blocking(staged.install).await.map_err(io::Error::other)?)
}

async fn fetch(
    config: &ShardConfig,
    parts: &ShardParts,
    log: &Log,
) -> Result<Staged, SnapshotError> {
    let ShardParts { identity, keys, net, tls, disk, .. } = parts.clone();
    let mut others = config.nodes.clone();
    others.remove(&identity.node().0);
    let fetcher = Fetcher::new(identity, config.shard, keys, net, tls);
    for _ in (0..ROUNDS).take_while(|_| !others.is_empty()) {
        for (id, node) in &others {
            let sink = Box::new(Filling::begin(Arc::clone(&disk), config, log.clone())?);
            match fetcher.fetch_instead_of(log, (*id, &node.raft_address), sink).await {
                Ok(staged) => return Ok(staged),
                Err(error) => {
                    let error = format!("{:#}", anyhow::anyhow!(error));
                    tracing::warn!(peer = id, error, "another node has not sent its snapshot");
                }
            }
        }
        sleep(ROUND_PAUSE).await;
    }
    Err(SnapshotError::NoGiver)
}
