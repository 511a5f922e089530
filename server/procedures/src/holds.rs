//! Holds on timers, through a client ([`anabranch_core::timer::holds`]).

use anabranch_client::Client;
use anabranch_client::wire::StatusResponse;
use anabranch_core::timer::holds;
use anyhow::{Context, Result, ensure};
use tokio::time::{Duration, Instant, sleep};

use crate::partitions::append;

/// Time for the node that tells the status to learn of a record.
const SHOWN_WITHIN: Duration = Duration::from_secs(10);

/// Begins the hold with this name.
pub async fn hold(client: &Client, name: &str) -> Result<()> {
    append(client, holds::hold(name).into()).await.context("hold the timers")?;
    let deadline = Instant::now() + SHOWN_WITHIN;
    while !client.status().await?.timer_holds.iter().any(|held| held == name) {
        if Instant::now() >= deadline {
            // The caller gives up, so nobody would end the hold.
            append(client, holds::release(name).into()).await?;
            anyhow::bail!(
                "timers are not held, because the node that tells the status is behind; try again"
            );
        }
        sleep(SHOWN_WITHIN / 200).await;
    }
    Ok(())
}

/// Ends the hold with this name, if there is one.
pub async fn release(client: &Client, name: &str) -> Result<()> {
    // A restored node is ready only once it has written its own hold, which must not come after this release.
    let deadline = Instant::now() + SHOWN_WITHIN;
    while !client.status().await?.not_ready.is_empty() && Instant::now() < deadline {
        sleep(SHOWN_WITHIN / 200).await;
    }
    if status(client).await?.timer_holds.iter().any(|held| held == name) {
        append(client, holds::release(name).into()).await.context("release the timers")?;
    }
    Ok(())
}

/// Returns a status that shows all holds that this client has begun or ended.
pub async fn status(client: &Client) -> Result<StatusResponse> {
    let seen = anabranch_core::SessionToken::decode(client.session().token())?.context;
    let deadline = Instant::now() + SHOWN_WITHIN;
    loop {
        let status = client.status().await?;
        let held: anabranch_core::Context =
            status.frontier.clone().unwrap_or_default().try_into()?;
        if held.covers(&seen) {
            return Ok(status);
        }
        ensure!(Instant::now() < deadline, "the node that tells the status is behind");
        sleep(SHOWN_WITHIN / 200).await;
    }
}
