//! Watches the disk of a shard: lets the log continue once a full disk has space again, and notices a folder that is gone.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_log::{Lack, Room};
use anabranch_raft::RaftGroup;
use tokio::sync::watch;

use crate::apply::machine::Checkpointer;

/// Time between two checks of the disk.
const CHECK_EVERY: Duration = Duration::from_secs(1);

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
