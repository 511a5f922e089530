//! Measures `update` on a short and a long stream, with and without a cached state.

use std::time::Duration;

use anabranch_client::{Client, Event, StateCache, event};
use tokio::time::Instant;

use crate::target::{Target, scratch};

const LENGTHS: [usize; 2] = [200, 20_000];
/// Number of commands on each stream. They make it a little longer.
const COMMANDS: usize = 41;
const PAYLOAD: &str = r#"{"seat":"A-17","buyer":"a-buyer-with-a-name","price":"49.50"}"#;

/// Prints the median time of a command on one node.
///
/// # Errors
/// The node does not start, or a call fails.
pub async fn run() -> anyhow::Result<()> {
    let folder = scratch(None)?;
    let target = Target::start(1, 1, folder.path())?;
    target.ready().await?;
    let client = target.client(0)?;
    println!("| decides by | 200 events | 20,000 events | ratio |\n|---|---|---|---|");
    let cache = StateCache::new(|sold: &mut usize, _: &Event| *sold += 1);
    for (name, cache) in [("history", None), ("state", Some(&cache))] {
        let streams = LENGTHS.map(|length| format!("show-{name}{length}"));
        for (stream, length) in streams.iter().zip(LENGTHS) {
            for _ in 0..length / 100 {
                client.append(stream, vec![event("Sold").payload(PAYLOAD); 100]).await?;
            }
        }
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..COMMANDS {
            for (stream, times) in streams.iter().zip(&mut times) {
                times.push(command(&client, stream, cache).await?);
            }
        }
        let [short, long] = times.map(|mut times| *times.select_nth_unstable(COMMANDS / 2).1);
        println!("| {name} | {short:.2?} | {long:.2?} | {:.2} |", long.div_duration_f64(short));
    }
    Ok(())
}

async fn command(
    client: &Client,
    stream: &str,
    cache: Option<&StateCache<usize>>,
) -> anyhow::Result<Duration> {
    let sell = || vec![event("Sold").payload(PAYLOAD)];
    let began = Instant::now();
    match cache {
        Some(cache) => client.update_state(stream, cache, |_| sell()).await?,
        None => client.update(stream, |_| sell()).await?,
    };
    Ok(began.elapsed())
}
