//! Lets the log continue once a full disk has space again.

use std::time::Duration;

use anabranch_log::Log;
use tokio::sync::watch;

/// Time between two checks of a full disk. Each check fills the free space for a moment, to find out if the
/// log's reserve fits.
const TRY_EVERY: Duration = Duration::from_secs(1);

/// Checks the disk until `stop`. It runs on every node, leader or not, since each node has its own disk.
pub(super) async fn keep(log: Log, mut stop: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(TRY_EVERY) => log.restore_reserve(),
        }
    }
}
