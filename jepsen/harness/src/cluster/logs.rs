//! Looks into the data folders of nodes, for what no client can see.

use anabranch_core::purge::Garbage;
use std::time::Duration;

use anabranch_history::checks::deletion::Stored;
use anabranch_server::config::Config;
use anabranch_server::node::{Environment, Node};
use anabranch_workload::stored;
use anyhow::Context;
use tokio::time::timeout;

use super::Region;

/// File that a data folder has once a snapshot stands for the beginning of its log.
const SNAPSHOT: &str = "shard-0/snapshot/current";

impl Region {
    /// Returns the number of nodes whose log is purged, by themselves or by the sender of their snapshot.
    pub(super) fn purged(&self) -> usize {
        self.nodes.iter().filter(|node| node.role.data.join(SNAPSHOT).exists()).count()
    }

    /// Returns the first `events` events of a node's log, with the deleted ones. For that, the node is killed, and
    /// runs within this process until it has applied them again. It stays down.
    ///
    /// # Errors
    /// The node does not start or catch up `within` this time, or its log cannot be read.
    pub async fn read_log(
        &mut self,
        node: usize,
        events: u64,
        within: Duration,
    ) -> anyhow::Result<Vec<Stored>> {
        self.kill(node).await?;
        let config = Config::read(&self.papers.file((self.number, node)))?.validate()?;
        let running = Node::start(config, Environment::system()).await?;
        let log = log_of(&running, events, within).await;
        running.drain().await;
        log
    }
}

async fn log_of(node: &Node, events: u64, within: Duration) -> anyhow::Result<Vec<Stored>> {
    let state = node.shards().values().next().context("the node has no shard")?.state();
    let mut applied = state.applied();
    let caught_up = timeout(within, applied.wait_for(|applied| applied.position >= events));
    caught_up.await.with_context(|| format!("apply {events} events"))??;
    stored::read(state.store(), &state.region(Garbage::of), events)
}
