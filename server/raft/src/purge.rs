//! Removes the entries that a snapshot covers.
//!
//! The machine makes a snapshot durable first, and [`Log::before`] then names its last entry. openraft is told next. It
//! waits until no follower is being sent these entries, and lets them go. A start finishes an interrupted purge.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::Format;
use anabranch_log::{Log, LogError, RecordId};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::commit_mark::outcome;
use super::encoding::committed_bytes;
use super::formats::{format_of, raise_format};
use super::restore::committed_index;
use super::storage::log_id;
use super::types::Raft;

/// Time that openraft gets to note a snapshot, before it is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// Returns the last entry of the log, or that of the snapshot if no later one follows.
pub fn last_entry(log: &Log) -> Option<RecordId> {
    log.last().into_iter().chain(log.before()).max_by_key(|id| id.index)
}

/// Returns the last entry that a snapshot covers; 0 if there is none. The log may still have records up to there. They
/// must not be read, because they may be of a leader that has failed.
pub(super) fn covered_index(log: &Log) -> u64 {
    log.before().map_or(0, |before| before.index)
}

/// Removes the entries up to `last`, which a snapshot of this format covers. No vote may be saved meanwhile.
pub async fn purge_through(log: &Log, last: RecordId, format: Format) -> Result<(), LogError> {
    if format_of(log) < format {
        raise_format(log, format).await?;
    }
    outcome(|done| log.purge_before(last.index + 1, done)).await?;
    if committed_index(log) < last.index {
        log.save_committed(last.index, committed_bytes(&log_id(last)))?;
        outcome(|done| log.sync_hard_state(done)).await?;
    }
    Ok(())
}

/// Tells openraft of each new snapshot. Never returns.
pub(super) async fn announce(raft: Raft, log: Log, due: Arc<Notify>) {
    loop {
        due.notified().await;
        let Some(last) = log.before().map(log_id) else { continue };
        // openraft purges nothing beyond the snapshot that it knows.
        let is_known = || raft.metrics().borrow_watched().snapshot >= Some(last);
        while !is_known() && raft.trigger().snapshot().await.is_ok() {
            sleep(ASK_AGAIN).await;
        }
        // It only fails once Raft has stopped.
        let _ = raft.trigger().purge_log(last.index).await;
    }
}
