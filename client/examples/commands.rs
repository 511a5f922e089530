//! Sells seats with typed events and a cached state.
//!
//! This is the code of docs/develop/handling-commands.md.
//! It needs a new `anabranch dev --regions 3`, and the variables that this command prints.

use std::collections::BTreeSet;
use std::env;
use std::time::Duration;

use anabranch_client::{Client, Event, NewEvent, StateCache};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Show {
    Sold { seat: String, cents: u64 },
    Returned { seat: String },
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = Client::builder().region("eu", [env::var("EU")?]).build()?;
    client.homes().declare("show", "eu").await?;
    client.homes().await_all("show", Duration::from_secs(30)).await?;
    let sold = |seat: &str| NewEvent::of(&Show::Sold { seat: seat.to_owned(), cents: 4_950 });
    client.append("show-1", sold("A1")?).await?;

    let seats = StateCache::new(|taken: &mut BTreeSet<String>, each: &Event| {
        if each.is_forgotten() {
            return;
        }
        match each.decode().expect("the payload fits its type") {
            Some(Show::Sold { seat, .. }) => taken.insert(seat),
            Some(Show::Returned { seat }) => taken.remove(&seat),
            None => false,
        };
    });

    for seat in ["A1", "A2", "A2"] {
        let sale = sold(seat)?;
        let sell = |taken: &BTreeSet<String>| {
            if taken.contains(seat) { vec![] } else { vec![sale.clone()] }
        };
        let appended = client.update_state("show-1", &seats, sell).await?;
        println!("{seat} {}", if appended.is_some() { "is sold to you" } else { "is taken" });
    }
    Ok(())
}
