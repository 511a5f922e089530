//! Waits until further regions hold what a client has written.

use anabranch_client::Client;
use anabranch_core::{Context, SessionToken};
use anyhow::Result;
use tokio::time::{Duration, Instant, sleep};

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Number of regions that hold some events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spread {
    pub holding: usize,
    /// Number of all regions, without the removed ones.
    pub regions: usize,
}

/// Waits until `wanted` regions hold the session of a client, or all do, or the time is up.
pub async fn await_regions(client: &Client, wanted: usize, within: Duration) -> Result<Spread> {
    let written = SessionToken::decode(client.session().token())?.context;
    let deadline = Instant::now() + within;
    loop {
        let status = client.status().await?;
        let mut holding = 0;
        for region in &status.regions {
            let receipt = region.receipt.clone().unwrap_or_default();
            holding += usize::from(Context::try_from(receipt)?.covers(&written));
        }
        // The region that has acknowledged the events holds them, even if this node is behind.
        let spread = Spread { holding: holding.max(1), regions: status.regions.len() };
        if spread.holding >= wanted.min(spread.regions) || Instant::now() >= deadline {
            return Ok(spread);
        }
        sleep(LOOK_EVERY).await;
    }
}
