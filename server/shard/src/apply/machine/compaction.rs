//! The saved findings of compaction.

use anabranch_core::ShardId;
use anabranch_log::store::Compactor;
use bytes::Bytes;

use super::Checkpointer;

/// Returns the name of the compactor's checkpoint.
pub(crate) fn name_of(shard: ShardId) -> String {
    format!("compaction-{shard}")
}

/// Returns the compactor as it was last saved.
pub(crate) fn saved_compactor(machine: &Checkpointer) -> Option<Compactor> {
    let saved = machine.parts.checkpoints.latest(&name_of(machine.config.shard))?;
    Compactor::decode(machine.state.store().clone(), saved.bytes)
}

/// Saves the findings that have come with the snapshot which is being installed.
pub(crate) fn take_over_compaction(machine: &Checkpointer, findings: Bytes) {
    let compactor = Compactor::take_over(machine.state.store().clone(), findings);
    if let Some(bytes) = compactor.and_then(|it| it.encode())
        && let Err(error) =
            machine.parts.checkpoints.put(&name_of(machine.config.shard), 0, &[bytes])
    {
        tracing::warn!(%error, "compaction reads the archived parts with deleted events again");
    }
}
