//! `anabranch forget`.

use std::time::Duration;

use anabranch_client::AppendError;
use anabranch_proto::v1::ErasureResponse;
use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::Exit;
use super::append::tell;
use super::connect::{Connect, explain};
use super::print::clean;

/// Pause before nodes that have not confirmed are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Erase the payloads of a person in every region, by destroying their keys
///
/// This cannot be undone. It prints a receipt, and exits with code 3 unless every node has confirmed.
/// docs/manage-data/crypto-shredding.md has an introduction.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Subject to forget, as in `append --subject`
    subject: String,
    /// Only print the current receipt, without erasing anything
    #[arg(long)]
    check: bool,
    /// Longest time to wait for all nodes, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u32>, default_value_t = 30, conflicts_with = "check")]
    wait: u32,
    #[command(flatten)]
    connect: Connect,
}

/// Forgets the subject, and prints the receipt.
pub async fn run(Args { subject, check, wait, connect }: Args) -> Result<Exit> {
    let client = connect.client().await?;
    // The receipt names the regions that are missing.
    if !check
        && let Err(error) = client.forget(&subject).await
        && !matches!(error, AppendError::RegionsShort { .. })
    {
        return tell(&subject, Err(error), false);
    }
    let until = Instant::now() + Duration::from_secs(wait.into());
    loop {
        let erasure = match client.erasure(&subject).await {
            Ok(erasure) => erasure,
            Err(error) if check => return Err(explain(error)),
            Err(error) => {
                eprintln!(
                    "error: {subject} is being forgotten, but there is no receipt: {}",
                    clean(&error.to_string())
                );
                return Ok(Exit::Unknown);
            }
        };
        if erasure.nodes.iter().all(|node| node.confirmed) {
            print(&format!("{subject} is forgotten"), &erasure);
            return Ok(Exit::Done);
        }
        if check || Instant::now() >= until {
            print(&format!("{subject} is NOT forgotten everywhere"), &erasure);
            return Ok(Exit::Unknown);
        }
        sleep(ASK_AGAIN).await;
    }
}

fn print(outcome: &str, erasure: &ErasureResponse) {
    println!("{outcome}");
    let more = if erasure.more_streams { "more than " } else { "" };
    println!("streams: {more}{}", erasure.streams.len());
    if erasure.streams.is_empty() {
        println!("  no key of this subject was found; check its spelling");
    }
    erasure.streams.iter().for_each(|stream| println!("  {}", clean(stream)));
    for one in &erasure.nodes {
        let node =
            if one.node == 0 { "all nodes".to_owned() } else { format!("node {}", one.node) };
        let state = if one.confirmed { "keys destroyed" } else { "not confirmed: " };
        println!("{}, {node}: {state}{}", clean(&one.region), clean(&one.why_not));
    }
    for region in &erasure.sealed_regions {
        println!("{}: removed, and not asked; wipe its disks", clean(region));
    }
}
