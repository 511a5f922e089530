//! Keeps the commit mark on the disk up to date.
//!
//! Raft needs no durable mark, because a quorum finds the committed entries again. The last node of a region has no
//! quorum. Its mark decides which events it shows, and which entries it defends ([`history`](super::history)).

use std::time::Duration;

use anabranch_log::{Done, Log, LogError, Room};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::fatal::Fatal;

/// Longest time until a new mark survives the end of the process.
const WRITE_EVERY: Duration = Duration::from_millis(100);
/// Number of such periods until it also survives a power loss.
const WRITES_PER_SYNC: u32 = 10;

/// Writes and syncs the mark whenever it has changed. Returns only if the log has stopped.
pub(super) async fn keep(log: Log, fatal: Fatal) {
    if let Err(error) = try_keep(&log).await
        && !matches!(error, LogError::Closed)
    {
        fatal.raise(&format!("failed to save the commit mark: {error}"));
    }
}

async fn try_keep(log: &Log) -> Result<(), LogError> {
    let mut written = log.hard_state().committed;
    let mut synced = written.clone();
    loop {
        for _ in 0..WRITES_PER_SYNC {
            sleep(WRITE_EVERY).await;
            let mark = log.hard_state().committed;
            if mark != written {
                outcome(|done| log.write_committed(done)).await?;
                written = mark;
            }
        }
        if written != synced && log.room() == Room::Ok {
            outcome(|done| log.sync_hard_state(done)).await?;
            synced.clone_from(&written);
        }
    }
}

/// Makes a change of the log, and waits for its outcome.
pub(super) async fn outcome(change: impl FnOnce(Done)) -> Result<(), LogError> {
    let (done, outcome) = oneshot::channel();
    change(Box::new(move |result| drop(done.send(result))));
    outcome.await.unwrap_or(Err(LogError::Closed))
}
