//! A node that can be killed at any moment, like a process.
//!
//! Each node has its own runtime. Ending the runtime ends all tasks, connections and sockets of the node
//! at once. The node does not tell anyone, hand over or write a checkpoint.

use std::time::Duration;

use anyhow::Context as _;
use tokio::runtime::{Builder, Runtime};

use anabranch_server::config::ValidConfig;
use anabranch_server::node::{Environment, Node};

/// Number of threads for a node's tasks.
const WORKERS: usize = 2;
/// Longest time to wait for disk operations in progress when a node is killed.
const DISK_WAIT: Duration = Duration::from_secs(10);

/// Node on its own runtime.
pub struct Running {
    node: Option<Node>,
    runtime: Option<Runtime>,
}

impl Running {
    /// Starts the node.
    ///
    /// # Errors
    /// If the node does not start.
    pub async fn start(config: ValidConfig, environment: Environment) -> anyhow::Result<Self> {
        let name = format!("{}-{}", config.region(), config.node());
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(WORKERS).thread_name(name).enable_all().build();
        let runtime = runtime.context("start a runtime")?;
        let mut running = Self { node: None, runtime: Some(runtime) };
        // A laptop that has slept must not wait for an operator.
        let start = async move { Node::start(config.trusting_its_clock(), environment).await };
        running.node = Some(running.runtime().spawn(start).await??);
        Ok(running)
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the runtime exists until the node ends")
    }

    /// Returns true if the node serves clients.
    pub fn is_healthy(&self) -> bool {
        let mut shards = self.node.iter().flat_map(|node| node.shards().values());
        shards.all(|shard| shard.why_not_healthy().is_none())
    }

    /// Fires the timers now that are due `within` this time, in the shards that the node leads. With a `stream`, it fires
    /// only the timers of that one. Returns their number.
    ///
    /// # Errors
    /// Some timers cannot fire, for example because they are held.
    pub async fn fire_timers(
        &self,
        within: Duration,
        stream: Option<String>,
    ) -> anyhow::Result<usize> {
        let gateway = self.node.as_ref().and_then(Node::gateway).context("the node has stopped")?;
        let firing = async move {
            let early = gateway.appends().fire_early(within, stream.as_deref()).await;
            early.map_err(|why| anyhow::anyhow!("timers cannot fire now: {why}"))
        };
        self.runtime().spawn(firing).await?
    }

    /// Stops the node in an orderly way.
    pub async fn drain(mut self) {
        let node = self.node.take().expect("the node exists until it is stopped");
        let drained = self.runtime().spawn(async move { node.drain().await }).await;
        if let Err(error) = drained {
            tracing::error!(%error, "a node did not stop in an orderly way");
        }
        self.end_runtime().await;
    }

    /// Kills the node. Its folder and ports are free again when this returns.
    pub async fn kill(mut self) {
        let node = self.node.take().expect("the node exists until it is stopped");
        let shards: Vec<_> = node.shards().values().cloned().collect();
        drop(node);
        self.end_runtime().await;
        // The log's writer is a thread, not a task. It must end before another node opens the files.
        let close = move || shards.into_iter().for_each(|shard| shard.abandon());
        if let Err(error) = tokio::task::spawn_blocking(close).await {
            tracing::error!(%error, "the log of a killed node was not closed");
        }
    }

    async fn end_runtime(&mut self) {
        let runtime = self.runtime.take().expect("the runtime exists until the node ends");
        let end = move || runtime.shutdown_timeout(DISK_WAIT);
        if let Err(error) = tokio::task::spawn_blocking(end).await {
            tracing::error!(%error, "a node's runtime did not end");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A runtime must not wait for its threads inside a task.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
