//! `anabranch confirm-clock`.

use std::time::Duration;

use anabranch_client::wire::{ConfirmClockRequest, ConfirmClockResponse};
use anabranch_server::utc::utc;
use anyhow::{Context, Result};

use super::Exit;
use super::connect::{Connect, answered};

const WITHIN: Duration = Duration::from_secs(30);

/// Tell a node that its clock is right, after the clock has leapt
///
/// The node then fires all timers that are due by that clock, and deletes what is too old. That cannot be undone, so
/// check the time first. All other nodes and regions take this time over. See docs/runbooks/clock.md.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    connect: Connect,
}

/// Confirms the clock of the first node that is named.
pub async fn run(Args { connect }: Args) -> Result<Exit> {
    connect.check()?;
    let endpoint = connect.endpoints().first().context("--endpoint names no node")?;
    let mut cluster = connect.cluster_within(endpoint, WITHIN).await?;
    let answer = cluster.confirm_clock(ConfirmClockRequest {}).await;
    let ConfirmClockResponse { node, unix_ms } =
        answer.map_err(|status| answered(endpoint, status))?.into_inner();
    println!("node {node} trusts its clock, which shows {}", utc(unix_ms));
    Ok(Exit::Done)
}
