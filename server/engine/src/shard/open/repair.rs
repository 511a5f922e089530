//! Replaces a damaged snapshot by that of another node. This happens at a start.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_log::Log;
use anabranch_log::store::{Store, StoreError};
use anabranch_raft::RaftGroup;
use tokio::sync::watch;
use tokio::time::timeout;

use super::resume::{Resumed, await_state};
use super::{ShardConfig, ShardParts};
use crate::shard::machine::Checkpointer;
use crate::shard::snapshot::refetch;

/// Pause between two looks for damage that a reader has found.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Returns the name of the checkpoint that marks a generation as damaged.
fn marker(config: &ShardConfig) -> String {
    format!("damaged-snapshot-{}", config.shard)
}

fn is_marked(config: &ShardConfig, parts: &ShardParts, store: &Store) -> bool {
    let generation = store.generation();
    generation > 0
        && parts.checkpoints.latest(&marker(config)).is_some_and(|it| it.at == generation)
}

/// Does as [`await_state`], after a repair if one is needed. If that fails, a store that opens still serves the events
/// that are whole.
pub(super) async fn repaired_state(
    config: &ShardConfig,
    parts: &ShardParts,
    log: &Log,
) -> Result<Resumed, StoreError> {
    let damage = match await_state(config, parts, log).await {
        Err(StoreError::SnapshotDamaged { what }) => what,
        Ok(resumed) if is_marked(config, parts, resumed.state.store()) => {
            "some of its events cannot be read".to_owned()
        }
        opened => return opened,
    };
    tracing::warn!(damage, "the snapshot is damaged; fetching one from another node");
    let repair = async {
        refetch(config, parts, log).await?;
        anyhow::Ok(parts.checkpoints.forget(&marker(config))?)
    };
    if let Err(error) = repair.await {
        tracing::error!(
            error = format!("{error:#}"),
            "failed to replace the damaged snapshot; start this node again once the others run, or restore a backup"
        );
    }
    await_state(config, parts, log).await
}

/// Stops the shard when a reader finds damage in the snapshot, unless a start cannot repair it.
pub(super) async fn watch_damage(
    machine: Arc<Checkpointer>,
    raft: RaftGroup,
    mut stop: watch::Receiver<bool>,
) {
    while timeout(LOOK_EVERY, stop.wait_for(|stop| *stop)).await.is_err() {
        let Some(damage) = machine.state.store().kept_damage() else { continue };
        let machine = Arc::clone(&machine);
        // The others need a quorum without this node, to apply all that it holds.
        if raft.status().voters.len() > 2 && blocking(move || mark(&machine)).await {
            raft.fail(&format!(
                "the snapshot is damaged; the next start fetches one from another node: {damage}"
            ));
        }
    }
}

/// Marks the generation in use. Returns true if the mark is new and durable.
fn mark(Checkpointer { config, parts, state, .. }: &Checkpointer) -> bool {
    !is_marked(config, parts, state.store())
        && parts.checkpoints.put(&marker(config), state.store().generation(), &[]).is_ok()
}
