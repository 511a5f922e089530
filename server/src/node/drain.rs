//! Stops a node with as little disturbance for clients as possible.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Node, Serving};
use crate::raft::TransferError;

/// Longest wait for another node to become the leader.
const TRANSFER_WAIT: Duration = Duration::from_secs(1);
/// Longest wait for running requests. If the whole region stops, appends on their way find no quorum and never
/// end. Clients send what was cut off to another node.
const REQUESTS_WAIT: Duration = Duration::from_secs(1);
/// Longest wait for the end of Raft's streams.
const STREAMS_WAIT: Duration = Duration::from_millis(500);

impl Node {
    /// Stops the node cleanly. It accepts no new requests, hands over leadership, and finishes running
    /// requests or cuts them off after a second. Then it writes a checkpoint and closes the log. This
    /// takes at most 5 s, plus the time for the checkpoint. May be called more than once. The data folder is
    /// free again once the last handle of the node and its shards is dropped.
    ///
    /// If the future is dropped half-way, the rest ends as in a crash, which loses no acknowledged data.
    pub async fn drain(&self) {
        let node = &self.inner;
        node.ended.cancel();
        let of_clients = || std::iter::once(&node.api).chain(&node.http);
        of_clients().for_each(|serving| serving.stop.cancel());
        self.hand_over().await;
        join_all(of_clients().map(|serving| serving.end(REQUESTS_WAIT))).await;
        if let Some(kafka) = &node.kafka {
            kafka.stop.cancel();
            kafka.end(STREAMS_WAIT).await;
        }
        node.gossip.shutdown().await;
        for (id, shard) in &node.shards {
            node.service.unmount(*id);
            shard.shutdown().await;
        }
        node.raft.stop.cancel();
        node.raft.end(STREAMS_WAIT).await;
        node.traces.shutdown().await;
        // Last, so that probes and metrics show the node until it has stopped.
        if let Some(console) = &node.console {
            console.stop.cancel();
            console.end(STREAMS_WAIT).await;
        }
        tracing::info!(
            region = %node.config.region(),
            node = %node.config.node(),
            "the node has stopped"
        );
    }

    async fn hand_over(&self) {
        let shards = self.inner.shards.values();
        let transfers =
            shards.clone().map(|shard| shard.raft().transfer_leadership(None, TRANSFER_WAIT));
        for (shard, transfer) in shards.zip(join_all(transfers).await) {
            match transfer {
                Ok(to) => {
                    tracing::info!(
                        shard = %shard.id(),
                        to,
                        "handed leadership over"
                    )
                }
                Err(TransferError::NotLeader | TransferError::NoSuccessor) => {}
                Err(error) => {
                    tracing::warn!(
                        shard = %shard.id(),
                        %error,
                        "failed to hand leadership over; the region elects a new leader after \
                         this node stops"
                    );
                }
            }
        }
    }
}

impl Serving {
    /// Waits for the task, and aborts it after `patience`.
    async fn end(&self, patience: Duration) {
        let Some(mut task) = self.task.lock().take() else { return };
        if timeout(patience, &mut task).await.is_err() {
            task.abort();
            // The end of an aborted task is expected, and a panic was reported where it happened.
            let _ = task.await;
        }
    }
}
