//! `anabranch import --from` and `anabranch verify --from`: moving in from a running KurrentDB.

mod copy;
mod links;
mod source;

pub use links::Pins;
pub use source::Address;

use std::collections::HashMap;
use std::time::Duration;

use anabranch_client::Client;
use anabranch_server::kurrentdb::event::{STREAM_DELETED, imported};
use anyhow::Result;
use serde_json::json;
use tokio::time::sleep;

use super::Exit;
use super::connect::Connect;
use super::print::clean;
use super::stop::Stop;
use copy::Copy;
use source::Source;

/// Pause between two looks for new events.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Largest number of streams that `verify` names.
const NAMED_MAX: usize = 20;

/// Copies the events that are not here yet. With `follow`, it goes on until it is stopped, and then copies the rest.
pub async fn import(
    from: &Address,
    to: &Connect,
    batch: usize,
    follow: bool,
    as_json: bool,
) -> Result<Exit> {
    let mut copy = Copy::resume(Source::connect(from).await?, to, batch).await?;
    let copied = async {
        copy.catch_up().await?;
        if follow {
            let mut stop = Stop::listen()?;
            eprintln!("caught up after {} events; following. Stop the writers, then press Ctrl-C", copy.tally.added);
            let mut is_last = false;
            while !is_last {
                is_last = tokio::select! { biased; () = stop.asked() => true, () = sleep(LOOK_EVERY) => false };
                copy.catch_up().await?;
            }
        }
        anyhow::Ok(())
    }
    .await;
    copy.tally.print(as_json);
    copied
        .map(|()| Exit::Done)
        .map_err(|error| error.context("the import has stopped; run it again to go on from here"))
}

/// Compares the last revision of each stream of KurrentDB with the one here.
pub async fn verify(from: &Address, client: &Client, as_json: bool) -> Result<Exit> {
    let mut events = Source::connect(from).await?.read_all(None).await?;
    // Number of revisions of each stream, and whether it is closed for good.
    let mut there: HashMap<String, (u64, bool)> = HashMap::new();
    while let Some(recorded) = events.next().await? {
        let revision = recorded.revision;
        let event = imported(recorded)?;
        if !event.stream.starts_with('$') {
            let known = there.entry(event.stream).or_default();
            *known = if event.kind == STREAM_DELETED {
                (known.0 + 1, true)
            } else {
                (revision.saturating_add(1), false)
            };
        }
    }
    let mut here = revisions(client).await?;
    here.retain(|stream, _| !stream.starts_with('$'));
    let count = |stream: &str| here.get(stream).copied().unwrap_or_default();
    let mut differing = Vec::new();
    for (stream, &(revisions, is_closed)) in &there {
        let is_equal = if is_closed {
            copy::is_closed(client, stream).await?
        } else {
            count(stream) == revisions
        };
        if !is_equal {
            differing.push((stream, revisions, count(stream)));
        }
    }
    differing.sort_unstable();
    let events_there: u64 = there.values().map(|(revisions, _)| revisions).sum();
    let events_here: u64 = here.values().sum();
    if as_json {
        let names = Vec::from_iter(differing.iter().map(|(stream, ..)| stream));
        let kurrentdb = json!({ "streams": there.len(), "events": events_there });
        println!(
            "{}",
            json!({ "kurrentdb": kurrentdb, "here": { "streams": here.len(), "events": events_here }, "differing": names })
        );
    } else {
        println!("KurrentDB: {} streams, {events_there} events", there.len());
        println!("here: {} streams, {events_here} events", here.len());
        for (stream, there, here) in differing.iter().take(NAMED_MAX) {
            println!("{} differs: {there} events in KurrentDB, {here} here", clean(stream));
        }
        match differing.len() {
            0 => println!("every stream of KurrentDB ends at the same revision here"),
            streams => println!("streams that differ: {streams}"),
        }
    }
    Ok(if differing.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Returns the number of revisions of every stream here.
async fn revisions(client: &Client) -> Result<HashMap<String, u64>> {
    let mut all = HashMap::new();
    let mut after = Some(String::new());
    while let Some(name) = after {
        let page = client.streams().limit(1_000).page(name).await?;
        all.extend(page.streams.into_iter().map(|stream| (stream.name, stream.events)));
        after = page.next;
    }
    Ok(all)
}
