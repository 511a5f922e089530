//! Appends each event exactly once, despite other writers, restarts and partitions.
//!
//! This is the code of docs/develop/appending.md.
//! It needs a new `anabranch dev --regions 3`, and the variables that this command prints.

use std::env;
use std::process::Stdio;
use std::time::Duration;

use anabranch_client::{AppendError, Client, Event, EventId, Expect, Refusal, Regions, event};
use anyhow::{Result, ensure};
use serde_json::json;
use tokio::process::Command;

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder().region("eu", [env::var("EU")?]).build()?;
    append_a_batch(&client).await?;
    expect_a_revision(&client).await?;
    read_decide_append(&client).await?;
    repeat_after_a_restart(&client).await?;
    wait_for_more_regions(&client).await?;
    retry_an_unknown_outcome(&client).await?;
    append_during_a_partition(&client).await?;
    Ok(())
}

async fn append_a_batch(client: &Client) -> Result<()> {
    let total = json!({"total": 30});
    let appended = client
        .append("order-7", [event("Placed").json(&total)?, event("Confirmed")])
        .and("invoice-7", event("Issued").json(&total)?)
        .await?;
    println!("order-7 is at revision {}", appended.revisions["order-7"]);
    Ok(())
}

async fn expect_a_revision(client: &Client) -> Result<()> {
    cli(&["homes", "declare", "order", "eu", "--wait"]).await?;
    match client.append("order-7", event("Cancelled")).expect(Expect::Revision(0)).await {
        Err(AppendError::Refused(Refusal::WrongRevision { .. })) => {
            println!("order-7 has changed, and nothing was written");
        }
        other => drop(other?),
    }
    Ok(())
}

async fn read_decide_append(client: &Client) -> Result<()> {
    let ship = |history: &[Event]| {
        let is_shipped = history.iter().any(|each| each.kind == "Shipped");
        if is_shipped { vec![] } else { vec![event("Shipped")] }
    };
    for _ in 0..2 {
        let shipped = client.update("order-7", ship).await?;
        println!("{}", if shipped.is_some() { "shipped" } else { "nothing to do" });
    }
    Ok(())
}

async fn repeat_after_a_restart(client: &Client) -> Result<()> {
    // Each id is stored with its row.
    let outbox = [1_u128, 2, 3].map(|row| event("Sent").id(EventId(row.to_be_bytes())));
    // Before the crash, and after the restart.
    for rows in [&outbox[..2], &outbox[..]] {
        client.append("outbox-7", rows.to_vec()).await?;
    }
    println!("rows: {}", client.read_stream("outbox-7").collect().await?.len());
    Ok(())
}

async fn wait_for_more_regions(client: &Client) -> Result<()> {
    let append = client.append("order-7", event("Refunded"));
    append.acknowledge(Regions(2), Duration::from_secs(5)).await?;
    println!("the refund survives the loss of a region");
    Ok(())
}

async fn retry_an_unknown_outcome(client: &Client) -> Result<()> {
    let send = || client.append("receipt-7", event("Sent"));
    match send().timeout(Duration::from_millis(1)).await {
        Err(error) if error.is_refused() && error.retryable() => send().await?,
        Err(AppendError::Unknown { retry_key, .. }) => send().retry_of(retry_key).await?,
        other => other?,
    };
    println!("receipts: {}", client.read_stream("receipt-7").collect().await?.len());
    Ok(())
}

async fn append_during_a_partition(client: &Client) -> Result<()> {
    let asia = Client::builder().region("asia", [env::var("ASIA")?]).build()?;
    cli(&["conflicts", "policy", "coupon", "keep-all"]).await?;
    cli(&["dev", "cut", "asia"]).await?;
    client.append("coupon-7", event("Redeemed")).expect(Expect::NoStream).await?;
    let append = asia.append("coupon-7", event("Redeemed")).expect(Expect::NoStream);
    match append.acknowledge(Regions(2), Duration::from_millis(500)).await {
        Err(AppendError::RegionsShort { reached, .. }) => {
            println!("written, in {reached} region so far");
        }
        other => drop(other?),
    }
    cli(&["dev", "heal"]).await?;
    cli(&["verify", "--wait", "60"]).await?;
    for each in client.read_stream("coupon-7").collect().await? {
        println!("{} in {}", each.kind, each.dot.origin.region);
    }
    Ok(())
}

/// Runs a command of `anabranch`, and hides its output.
async fn cli(words: &[&str]) -> Result<()> {
    let status = Command::new("anabranch").args(words).stdout(Stdio::null()).status().await?;
    ensure!(status.success(), "anabranch {} failed", words.join(" "));
    Ok(())
}
