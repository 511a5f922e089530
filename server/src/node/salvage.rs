//! Reads the intact events in the data folder of a stopped node, also if it cannot start (ADR 0049).

use std::sync::Arc;

use anabranch_core::ShardId;
use anabranch_log::index::Frontier;
use anabranch_log::store::Salvage;
use anabranch_proto::v1::RecordedEvent;
use anyhow::{Context, Result};

use super::stopped::Stopped;
use super::{Environment, shard_config};
use crate::config::ValidConfig;
use crate::gateway::{Salvaged, salvage};
use crate::keys::{KeyError, Keys};
use crate::shard::saved_state;

/// The locked data folder of a stopped node, with the keys of its subjects.
pub struct Salvager {
    config: ValidConfig,
    stopped: Stopped,
    /// `None` also if their file is damaged.
    keys: Option<Arc<Keys>>,
}

impl Salvager {
    /// Locks the folder, and opens its keys as a start does.
    ///
    /// # Errors
    /// The node runs, the folder belongs to another node, or the disk key or the master key is wrong.
    pub async fn open(config: ValidConfig, environment: &Environment) -> Result<Self> {
        let stopped = Stopped::open(&config, environment).await?;
        let plain = environment.storage.disk(&config.data_dir);
        let seeds = Arc::clone(&environment.seeds);
        let keys =
            match Keys::of_node(plain, config.master_key.as_ref(), seeds, config.key_sizes).await {
                Err(KeyError::Damaged { .. }) => None,
                keys => keys?,
            };
        Ok(Self { config, stopped, keys })
    }

    /// Does as [`salvage`]. Waits for the disk, and for the archive.
    ///
    /// # Errors
    /// Those of `take`; the folder has no log; the archive does not answer.
    pub fn read(&self, take: &mut dyn FnMut(RecordedEvent) -> Result<()>) -> Result<Salvaged> {
        let Stopped { disk, archive, .. } = &self.stopped;
        let checkpoints = self.stopped.checkpoints();
        let mut shards = Vec::new();
        for shard in (0..self.config.shards).map(ShardId) {
            let mut options = shard_config(&self.config, shard);
            options.log.archive.clone_from(archive);
            let base = Salvage::base(&**disk, &options.dir, &options.log);
            let (region, applied) = saved_state(shard, base, &checkpoints, u64::MAX)?;
            let saved = applied.map(|entry| (entry, Frontier::of(&region)));
            let log = Salvage::new(Arc::clone(disk), &options.dir, &options.log, saved)?;
            shards.push((log, region));
        }
        let failed = || format!("salvage {}", self.config.data_dir.display());
        salvage(shards, self.keys.as_ref(), take).with_context(failed)
    }
}
