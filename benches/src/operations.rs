//! Measures an operation on a counter beside a plain append, with the Rust client.

use anabranch_client::{Client, Operation, event};
use anyhow::{Context as _, ensure};
use tokio::time::Instant;

use crate::spread::Spread;
use crate::target::{Target, scratch};

const DEFINITION: &str = r#"{"category": "counted", "version": 1, "fields": {"n": "pn-counter"}}"#;
const ROUNDS: usize = 9;
/// Calls of each kind in one round.
const CALLS: u32 = 200;

/// Prints the ratios for one node and for three.
///
/// # Errors
/// A node does not start, a call fails, or the counter is wrong.
pub async fn run() -> anyhow::Result<()> {
    println!(
        "| nodes | operation ÷ append | operation and read ÷ append and read at rest |\n|---|---|---|"
    );
    for nodes in [1, 3] {
        let folder = scratch(None)?;
        let target = Target::start(1, nodes, folder.path())?;
        target.ready().await?;
        let client = target.client(0)?;
        client.define(DEFINITION).await?;
        let mut rounds = Vec::new();
        for nth in 0..ROUNDS {
            rounds.push(round(&client, &format!("counted-{nth}")).await?);
        }
        let spread = |nth: usize| Spread::by(&rounds, |ratios| ratios[nth]).context("no round");
        println!("| {nodes} | {} | {} |", spread(0)?, spread(1)?);
    }
    Ok(())
}

async fn round(client: &Client, stream: &str) -> anyhow::Result<[f64; 2]> {
    let counter = client.aggregate(stream);
    let payload = format!("\"{}\"", "x".repeat(254));
    let append = async || client.append("plain-1", event("Added").payload(payload.clone())).await;
    let operate = async || counter.operate([Operation::increment("n", 1)]).await;
    let appends = seconds(async || Ok(append().await?)).await?;
    let operations = seconds(async || Ok(operate().await?)).await?;
    let both = seconds(async || Ok((operate().await?, counter.get().await?))).await?;
    let reads = seconds(async || Ok(counter.get().await?)).await?;
    let count = counter.get().await?.value["n"].clone();
    ensure!(count == 2 * CALLS, "the counter is {count} after {} increments", 2 * CALLS);
    Ok([operations / appends, both / (appends + reads)])
}

async fn seconds<T>(call: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<f64> {
    let began = Instant::now();
    for _ in 0..CALLS {
        call().await?;
    }
    Ok(began.elapsed().as_secs_f64())
}
