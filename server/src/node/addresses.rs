//! Warns if the configuration has other addresses than the region's members.

use std::time::Duration;

use tokio::time::sleep;

use super::{Inner, Node};

const LOOK_EVERY: Duration = Duration::from_secs(3);

impl Node {
    /// Starts the task that logs each difference once.
    pub(super) fn watch_addresses(&self) {
        let Inner { config, shards, ended, .. } = &*self.inner;
        let mut file = config.voters.clone();
        file.insert(config.node.0, config.addresses.clone());
        let groups: Vec<_> = shards.values().map(|shard| shard.raft().clone()).collect();
        tokio::spawn(ended.clone().run_until_cancelled_owned(async move {
            let mut said = None;
            loop {
                sleep(LOOK_EVERY).await;
                let found = groups.iter().find_map(|group| group.status().misplaced(&file));
                if let Some(difference) = found.as_ref().filter(|_| found != said) {
                    tracing::warn!("{difference}");
                }
                said = found;
            }
        }));
    }
}
