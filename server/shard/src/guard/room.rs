//! Watches the disk of a shard: lets the log continue once a full disk has space again, and notices a folder that is gone.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::Event;
use anabranch_core::atlas::access::AUDIT_ALLOWED;
use anabranch_core::sequencer::Submission;
use anabranch_core::system::{SystemStream, is_marker};
use anabranch_log::{Lack, Log, Room};
use anabranch_raft::RaftGroup;
use tokio::sync::watch;

use crate::apply::machine::Checkpointer;
use crate::lead::append::weight;

/// Time between two checks of the disk.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Largest append that a full disk takes.
const DELETION_BYTES_MAX: usize = 64 * 1024;

/// Checks the disk until `stop`. It runs on every node, leader or not, since each node has its own disk.
pub(crate) async fn keep(
    machine: Arc<Checkpointer>,
    raft: RaftGroup,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }
        let (machine, raft) = (Arc::clone(&machine), raft.clone());
        blocking(move || check(&machine, &raft)).await;
    }
}

fn check(Checkpointer { log, config, parts, .. }: &Checkpointer, raft: &RaftGroup) {
    if log.is_gone() {
        let folder = config.data_dir.join(&config.dir);
        let folder = folder.display();
        return raft.fail(&format!("{folder} was removed or moved (docs/runbooks/lost-disk.md)"));
    }
    // A try fills the free space for a moment, which would make compaction fail.
    let is_hopeless = (log.room(), log.lack()) == (Room::Low, Some(Lack::Space))
        && (parts.storage.free_bytes(&config.data_dir))
            .is_some_and(|free| free < config.log.reserve_bytes);
    if !is_hopeless {
        log.restore_reserve();
    }
}

/// Returns what the log lacks for this append. A full disk still takes those that free space.
pub(crate) fn lack_for(log: &Log, submission: &Submission) -> Option<Lack> {
    let lack = log.lack()?;
    let is_deletion = submission.request.events.iter().all(frees_space)
        && weight(submission) <= DELETION_BYTES_MAX;
    (!is_deletion || !log.has_room_for_deletions()).then_some(lack)
}

fn frees_space(event: &Event) -> bool {
    match SystemStream::of(&event.stream) {
        Some(SystemStream::Retention | SystemStream::Metadata) => true,
        // A change is recorded before it is made.
        Some(SystemStream::Audit) => event.kind == AUDIT_ALLOWED,
        _ => is_marker(&event.kind),
    }
}
