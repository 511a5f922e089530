//! Sinks: they prepare transactions, and race with those of other regions to commit or abort them.
//!
//! They keep no ledger. Each appends what it was told about a decision, and the logs are checked.

use std::time::Duration;

use anabranch_client::event;
use anabranch_core::prepared::{ABORTED, COMMITTED};
use anabranch_history::said::{SUNK, TOLD};
use rand::Rng;

use crate::home::Home;

/// Runs client `nth` of the region until it is told to stop.
pub(crate) async fn run(mut home: Home, nth: u32) {
    let client = home.client("sink", nth, false);
    let mut rng = home.rng("sink", nth);
    while !home.stopped() {
        let _ = client
            .prepare("sink", [("sunk", event(SUNK).payload(rng.random::<u64>().to_string()))])
            .await;
        let open = client.in_doubt("").await.unwrap_or_default();
        home.pause(Duration::from_millis(rng.random_range(0..2_000))).await;
        let Some(one) =
            open.get(rng.random_range(0..open.len().max(1))).filter(|_| !home.stopped())
        else {
            continue;
        };
        let (decision, result) = if rng.random_bool(0.7) {
            (COMMITTED, client.commit(&one.ticket).await)
        } else {
            (ABORTED, client.abort(&one.ticket).await)
        };
        if result.is_ok() {
            let _ = client
                .append(
                    "told",
                    event(TOLD).payload(format!("{} {} {decision}", one.region, one.unix_ms)),
                )
                .await;
        }
    }
}
