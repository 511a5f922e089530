//! Pulls the events of one shard while this node leads the shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::ShardId;
use tokio::sync::watch;
use tokio::task::{AbortHandle, Id, JoinSet};

use super::link::{self, Link};
use super::{Shard, Shared};
use crate::config::PeerRegion;
use crate::plan::Assignment;
use crate::traits::Sink;

/// Longest time between two looks at the plan. The plan can change by the passing of time alone.
const TICK: Duration = Duration::from_millis(50);

/// Starts and stops pulling with leadership, until the task is aborted.
pub(super) async fn run(shared: Arc<Shared>, id: ShardId) {
    let shard = &shared.shards[&id];
    let mut sinks = shard.sink.subscribe();
    loop {
        let sink = sinks.borrow_and_update().clone();
        shard.board.reset(sink.is_some());
        let pulling = async {
            match sink {
                Some(sink) => pull(&shared, id, shard, sink).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            // Dropping `pulling` aborts its links. Events that they had offered only in part are asked
            // for again.
            changed = sinks.changed() => if changed.is_err() { return },
            () = pulling => {}
        }
    }
}

/// Keeps a link to every peer, and tells each link which origins to pull.
async fn pull(shared: &Arc<Shared>, id: ShardId, shard: &Shard, sink: Arc<dyn Sink>) {
    let assignment = watch::Sender::new(Assignment::new());
    let mut links = Links { tasks: JoinSet::new(), peers: BTreeMap::new() };
    let mut tick = tokio::time::interval(TICK);
    loop {
        let wanted = shard.board.assign(
            shard.source.origin(),
            |origin| sink.next_wanted(origin),
            |origin, via| sink.may_take(origin, via),
        );
        assignment.send_if_modified(|current| {
            let moved = *current != wanted;
            *current = wanted;
            moved
        });
        tokio::select! {
            biased;
            ended = links.tasks.join_next(), if !links.tasks.is_empty() => {
                // A link that is still wanted ends only by a bug. The other links continue.
                if let Some(Err(error)) = ended && let Some((peer, _)) = links.peers.remove(&error.id()) {
                    tracing::error!(region = %peer.region, "a link panicked; starting it again");
                }
            }
            _ = tick.tick() => links.adjust(shared, id, &sink, &assignment),
            () = shard.board.stirred.notified() => {}
        }
    }
}

struct Links {
    tasks: JoinSet<()>,
    peers: BTreeMap<Id, (PeerRegion, AbortHandle)>,
}

impl Links {
    /// Starts the links that are missing, and ends those that are no longer wanted.
    fn adjust(
        &mut self,
        shared: &Arc<Shared>,
        id: ShardId,
        sink: &Arc<dyn Sink>,
        assignment: &watch::Sender<Assignment>,
    ) {
        let shard = &shared.shards[&id];
        let mut wanted = shared.peers(shard);
        let is_over = shard.source.is_sealed(&shared.config.region);
        wanted.retain(|peer| !is_over && !shard.source.is_sealed(&peer.region));
        for (_, (peer, task)) in self.peers.extract_if(.., |_, (peer, _)| !wanted.contains(peer)) {
            task.abort();
            shard.board.down(&peer.region, "the link is no longer needed".to_owned());
        }
        wanted.retain(|peer| self.peers.values().all(|(running, _)| running != peer));
        for peer in wanted {
            shard.board.add(&peer.region);
            let link = Link {
                shared: shared.clone(),
                shard: id,
                peer: peer.clone(),
                sink: sink.clone(),
                assignment: assignment.subscribe(),
            };
            let task = self.tasks.spawn(link::run(link));
            self.peers.insert(task.id(), (peer, task));
        }
    }
}
