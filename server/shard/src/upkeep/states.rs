//! Erases deleted values from the files of the views. All shards of a node share these.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::{rest, step};
use crate::apply::machine::Checkpointer;

/// Rounds of compaction before the first rewrite after a start, and between two rewrites.
const FIRST_AFTER: u32 = 10;
const AGAIN_AFTER: u32 = 100;

/// Writes the states again from time to time, once any event is deleted. Runs until `stop`.
pub(crate) async fn keep_erasing(machine: Arc<Checkpointer>, mut stop: watch::Receiver<bool>) {
    let round = machine.config.compact_every;
    let mut pause = round.saturating_mul(FIRST_AFTER);
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = sleep(pause) => {}
        }
        let shards = machine.parts.siblings.states();
        let has_deleted =
            shards.iter().any(|one| one.region(|region| !region.retention().deleted().is_empty()));
        drop(shards);
        let work = if has_deleted { rewrite_some(&machine).await } else { None };
        pause = work.map_or(round.saturating_mul(AGAIN_AFTER), rest::usual);
    }
}

/// Returns the time of the step, unless it was the last one.
async fn rewrite_some(machine: &Arc<Checkpointer>) -> Option<Duration> {
    let (_, has_more, work) = step(Arc::clone(machine), |machine| {
        let Checkpointer { parts, config, .. } = &**machine;
        let free_bytes = parts.storage.free_bytes(&config.data_dir);
        parts.files_of_states.rewrite(free_bytes.unwrap_or(u64::MAX))
    })
    .await;
    has_more.then_some(work)
}
