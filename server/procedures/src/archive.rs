//! Gives up a lost object of the archive, and removes the folders that a region has left.

use std::ops::Range;
use std::time::Duration;

use anabranch_backup::Place;
use anabranch_server::config::Config;
use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep};

use crate::region::{ASK_AGAIN, Region, RemoteLog};

/// Time that the leader has to replace an object.
const REPLACED_WITHIN: Duration = Duration::from_secs(300);

/// A lost object whose events can be given up.
pub struct Loss<'a> {
    log: RemoteLog,
    object: &'a str,
    /// Regional positions of its events.
    pub positions: Range<u64>,
}

impl<'a> Loss<'a> {
    /// Asks the nodes about an object. Changes nothing.
    pub async fn of(config: &Config, region: &Region, object: &'a str) -> Result<Self> {
        ensure!(
            config.listen.kafka.is_none(),
            "Kafka's offsets count the lost events, and could not be computed again; `anabranch salvage` saves the rest"
        );
        for shard in 0..region.shards {
            let log = RemoteLog::open(region, shard, None).await?;
            if let Some(positions) = log.give_up(object, true).await? {
                check_no_copy(region, shard, object).await?;
                return Ok(Self { log, object, positions });
            }
        }
        anyhow::bail!(
            "the log has no part {object}; `anabranch archive verify` lists the lost ones"
        )
    }

    /// Gives the events up, and waits until the leader no longer needs the object.
    pub async fn accept(self) -> Result<()> {
        let until = Instant::now() + REPLACED_WITHIN;
        // The leader forgets the request in a turn in which it cannot write.
        while self.log.give_up(self.object, false).await?.is_some() {
            ensure!(
                Instant::now() < until,
                "the leader has not replaced the object; see `anabranch status`, and run the command again"
            );
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }
}

/// Checks that all nodes read the events from the object. One with its own copy would keep them in its aggregates.
async fn check_no_copy(region: &Region, shard: u16, object: &str) -> Result<()> {
    for node in region.leader(shard).await?.1.nodes {
        let id = node.node;
        let asked = async { RemoteLog::open(region, shard, Some(id)).await?.uses(object).await };
        let uses = asked.await.with_context(|| {
            format!("node {id} may still have the events; start it, or remove it with `anabranch members`")
        })?;
        ensure!(
            uses,
            "node {id} has not switched to the object, and may still have the events; `anabranch salvage` saves them. \
             To give them up, wait for the node, or remove it with `anabranch members`"
        );
    }
    Ok(())
}

/// Returns the folders that the region has left, and that none of its nodes reads any more.
pub async fn unused_folders(region: &Region) -> Result<Vec<String>> {
    let mut folders = Vec::new();
    for shard in 0..region.shards {
        folders.extend(RemoteLog::open(region, shard, None).await?.unused_folders().await?);
    }
    Ok(folders)
}

/// Removes one of those folders.
pub async fn remove_folder(config: &Config, folder: &str) -> Result<()> {
    let archive = config.archive.as_ref().context("the configuration has no `archive.to`")?;
    let removed = async { Place::open(&archive.to)?.remove_from_archive(folder).await };
    removed.await.with_context(|| format!("failed to remove {}/{folder}", archive.to))
}
