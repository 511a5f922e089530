//! A store under steady load whose events expire, so that its live data does not grow.

use std::ops::Range;
use std::time::Duration;

use anabranch_client::{Append, Client, NewEvent, Outcome, Rule, Scope};
use anabranch_core::{EventId, RegionName};
use anabranch_server::config::{Size, Span};
use anyhow::ensure;
use tokio::time::{Instant, interval};

use super::store::{MIB, NODE, Store, filler};
use super::{Figures, GrowthArgs, figures};
use crate::disasters::repeat;
use crate::disk;
use crate::processes::Launch;

/// Number of events in one round of the load. The last [`PREPARED`] of them are a transaction.
const ROUND: u64 = 200;
const PREPARED: u64 = 20;
/// Distance between two events that are kept for ever.
const KEPT_EVERY: u64 = 10_000;
/// Number of events with ids that fill the deduplication window.
const WINDOW: u64 = 2_000_000;

fn stream(nth: u64) -> String {
    format!("brief-{}", nth % 1_000)
}

/// Prepares an append with an event for each number. The number is its id.
fn with_ids(
    client: &Client,
    numbers: Range<u64>,
    event: &NewEvent,
    name: fn(u64) -> String,
) -> Append {
    let event = |nth: u64| event.clone().id(EventId(u128::from(nth).to_be_bytes()));
    let first = client.append(name(numbers.start), event(numbers.start));
    numbers.skip(1).fold(first, |all, nth| all.and(name(nth), event(nth)))
}

/// Runs the load. Then restarts the node, and adds a region and a node.
pub async fn measure(
    args: &GrowthArgs,
    mut launch: Launch,
    seconds: u64,
) -> anyhow::Result<Figures> {
    launch.common.log.segment_size = Size(1 << 20);
    launch.common.log.compact_every = Span::millis(1_000);
    launch.common.log.purge_after = args.max_age;
    let mut store = Store::start(args, launch).await?;
    let rule = Rule::new(None, Some(args.max_age.0.as_millis() as u64))?;
    if args.full_window {
        store.client.set_retention(Scope::Category("early".into()), rule).await?;
        for first in (0..WINDOW).step_by(1_000) {
            let name = |nth| format!("early-{}", nth % 1_000);
            with_ids(&store.client, first..first + 1_000, &filler(0), name).await?;
        }
    }
    store.client.set_retention(Scope::Category("brief".into()), rule).await?;
    let events = seconds * u64::from(args.rate);
    let began = Instant::now();
    work(args, &store, events).await?;
    let mut all = figures(&[
        ("events a second", events as f64 / began.elapsed().as_secs_f64()),
        ("disk, MiB", disk::allocated(&store.data)? as f64 / MIB),
        ("files", disk::files(&store.data)?.len() as f64),
        ("memory, MiB", store.memory()? / MIB),
        ("start after kill -9, s", store.crash().await?),
    ]);

    let began = Instant::now();
    let nodes = store.target.processes()?;
    let gossip = nodes.start_guest(RegionName::new("us")?)?.join(",");
    repeat(nodes, NODE, &["regions", "join", "us", "--strict-checks", "--gossip", &gossip]).await?;
    all.push(("a region joins, s".into(), began.elapsed().as_secs_f64()));

    let began = Instant::now();
    let (_process, address) = nodes.start_joiner()?;
    repeat(nodes, NODE, &["members", "--voters", "1,2"]).await?;
    all.push(("a node is added, s".into(), began.elapsed().as_secs_f64()));

    let joiner = Client::builder().region("eu", [address]).build()?;
    for newcomer in [nodes.endpoints()[1].client()?, joiner] {
        store.client = newcomer;
        store.expect("kept", events.div_ceil(KEPT_EVERY)).await?;
    }
    Ok(all)
}

/// Writes events at the wanted rate. A group settles each round before the next one begins.
async fn work(args: &GrowthArgs, store: &Store, events: u64) -> anyhow::Result<()> {
    let client = &store.client;
    client.group("workers").create().category("brief").await?;
    let member = client.group("workers").member();
    let filler = filler(args.payload);
    let mut pace = interval(Duration::from_secs(ROUND) / args.rate);
    for first in (0..events).step_by(ROUND as usize) {
        pace.tick().await;
        let end = first + ROUND;
        if args.full_window {
            with_ids(client, first..end - PREPARED, &filler, stream).await?;
        } else {
            store.append(first..end - PREPARED, &filler, stream).await?;
        }
        let prepared = (end - PREPARED..end).map(|nth| (stream(nth), filler.clone()));
        client.commit(&client.prepare("sink", prepared).await?).await?;
        if first.is_multiple_of(KEPT_EVERY) {
            client.append("kept-1", filler.clone()).await?;
        }
        let began = Instant::now();
        let mut left = ROUND as usize;
        while left > 0 {
            ensure!(began.elapsed() < args.max_age.0, "the group misses {left} events");
            let fetched = member.fetch(left).await?.into_iter();
            let done: Vec<_> = fetched.map(|one| (one.receipt, Outcome::Done)).collect();
            left -= done.len() - member.settle(&done).await?.len();
        }
    }
    Ok(())
}
