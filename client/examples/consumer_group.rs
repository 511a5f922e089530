//! Writes one invoice for each order, exactly once. Start it several times to share the work.
//!
//! `cargo run -p anabranch-client --example consumer_group -- http://127.0.0.1:7101`

mod shared;

use std::time::Duration;

use anabranch_client::{Delivery, Outcome, event};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    client.append("order-8", event("Placed")).await?;

    let group = client.group("invoices");
    group.create().category("order").await?;
    let handler = async |delivery: Delivery| {
        let invoice = delivery.event.stream.replacen("order", "invoice", 1);
        // The invoice and the progress of the group are one entry of the log.
        match client.append(&invoice, event("Issued")).done(&delivery).await {
            Ok(_) => {
                println!("{invoice} is issued");
                Outcome::Done
            }
            Err(error) => Outcome::Retry(error.to_string()),
        }
    };
    // A service would wait for its signal to stop here.
    Ok(group.consume(handler).until(tokio::time::sleep(Duration::from_secs(2))).await?)
}
