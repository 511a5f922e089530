//! Disk and memory that a store needs.

use std::ops::Range;
use std::time::Duration;

use anabranch_client::{Expect, Rule, Scope};
use anabranch_local::process::command;
use anabranch_server::config::{Size, Span};
use anyhow::{Context as _, ensure};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::store::{MIB, Store, busy_stream, filler};
use super::{Figures, GrowthArgs, figures};
use crate::disasters::GIVE_UP_AFTER;
use crate::disk;
use crate::processes::Launch;

/// Time for which the log must not shrink before compaction counts as done.
const QUIET: Duration = Duration::from_secs(6);
/// Number of old streams that get a conditional append.
const SAMPLES: u64 = 1_000;
/// Number of events that expire beside the survivors.
const EXPIRING: u64 = 300_000;

/// Returns the name of a stream, with a UUID that follows from its number.
fn order(number: u64) -> String {
    let mut id = format!("{:032x}", SmallRng::seed_from_u64(number).random::<u128>());
    [20, 16, 12, 8].into_iter().for_each(|at| id.insert(at, '-'));
    format!("order-{id}")
}

/// Lets events expire, five in each stream. A tenth as many go first, so that fixed costs are left out.
pub async fn expired(args: &GrowthArgs, launch: Launch, events: u64) -> anyhow::Result<Figures> {
    let mut store = start_expiring(args, launch).await?;
    let first = events.div_ceil(50) * 5;
    let before = expire(args, &mut store, 0..first).await?;
    let after = expire(args, &mut store, first..first + events).await?;
    store.client.append(order(0), filler(0)).expect(Expect::Revision(4)).await?;
    let each = after.into_iter().zip(before);
    Ok(each.map(|((name, after), (_, before))| (name, (after - before) / events as f64)).collect())
}

/// Writes events, and returns the sizes of the store once they are gone.
async fn expire(
    args: &GrowthArgs,
    store: &mut Store,
    numbers: Range<u64>,
) -> anyhow::Result<Figures> {
    let last = order(numbers.end / 5);
    store.fill(numbers, &filler(args.payload), |nth| order(nth / 5)).await?;
    await_expiry(store, &last).await?;
    store.restart().await?;
    store.rest().await?;
    let bytes = |folder| disk::allocated(&store.data.join(folder)).map(|bytes| bytes as f64);
    Ok(figures(&[
        ("disk, B an event", bytes("")?),
        ("of it in sealed segments", store.sealed()?.iter().sum::<u64>() as f64),
        ("of it in the index", bytes("shard-0/index")?),
        ("of it in stream heads", bytes("shard-0/heads")?),
        ("memory after a start, B an event", store.memory()?),
    ]))
}

/// Waits until all orders have expired, and their space is back. `last` is a stream for one more.
async fn await_expiry(store: &Store, last: &str) -> anyhow::Result<()> {
    // Only sealed segments are compacted. This event fills the newest one, and the record of its expiry seals it.
    store.client.append(last, filler(1 << 20)).await?;
    let began = Instant::now();
    while !store.client.read_stream(last).collect().await?.is_empty() {
        ensure!(began.elapsed() < GIVE_UP_AFTER, "{last} does not expire");
        sleep(Duration::from_secs(1)).await;
    }
    await_compaction(store).await?;
    store.expect("order", 0).await
}

/// Lets a fixed number of events expire in a store whose snapshot has `survivors` events.
pub async fn survivors(
    args: &GrowthArgs,
    launch: Launch,
    survivors: u64,
) -> anyhow::Result<Figures> {
    let mut store = start_expiring(args, launch).await?;
    let expiring = async |store: &Store, events| {
        store.fill(0..events, &filler(0), |nth| order(nth % 1_000)).await?;
        await_expiry(store, &order(0)).await
    };
    store.fill(0..survivors, &filler(0), busy_stream).await?;
    // A purge passes the survivors only if it frees more than it copies.
    expiring(&store, 2 * survivors).await?;
    let kept = store.kept()?;
    ensure!(store.sealed()?.len() < 4, "the survivors are not in the snapshot");
    let disk = |store: &Store| disk::allocated(&store.data.join("shard-0")).map(|it| it as f64);
    let before = disk(&store)?;
    let watch = store.stopwatch()?;
    expiring(&store, EXPIRING).await?;
    let cpu = watch.elapsed()?;
    let now = store.kept()?;
    let rewritten = kept.iter().filter(|(path, _)| !now.contains_key(*path)).map(|it| it.1);
    let all = figures(&[
        ("snapshot, MiB", kept.values().sum::<u64>() as f64 / MIB),
        (
            "share of it that is rewritten",
            rewritten.sum::<u64>() as f64 / kept.values().sum::<u64>() as f64,
        ),
        ("disk that an expired event leaves, B", (disk(&store)? - before) / EXPIRING as f64),
        ("an expired event, CPU µs", cpu.as_secs_f64() * 1e6 / EXPIRING as f64),
    ]);
    store.restart().await?;
    store.expect("busy", survivors).await?;
    Ok(all)
}

/// Starts a node with small segments, on which orders expire and are purged within seconds.
async fn start_expiring(args: &GrowthArgs, mut launch: Launch) -> anyhow::Result<Store> {
    launch.common.log.segment_size = Size(1 << 20);
    launch.common.log.compact_every = Span::millis(500);
    launch.common.log.purge_after = Span::millis(1_000);
    let store = Store::start(args, launch).await?;
    let rule = Rule::new(None, Some(1_000))?;
    store.client.set_retention(Scope::Category("order".into()), rule).await?;
    Ok(store)
}

async fn await_compaction(store: &Store) -> anyhow::Result<()> {
    loop {
        let before = store.sealed()?;
        sleep(QUIET).await;
        // A purge changes no segment until it ends.
        store.rest().await?;
        if store.sealed()? == before {
            return Ok(());
        }
    }
}

/// Writes one event without a payload to each stream.
pub async fn streams(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let mut store = Store::start(args, launch).await?;
    let before = store.client.status().await?.streams;
    let used = store.target.used()?;
    store.fill(0..count, &filler(0), order).await?;
    store.rest().await?;
    let mut all = figures(&[
        ("a new stream, CPU µs", (store.target.used()? - used).each(count).nodes),
        ("peak of memory, MiB", store.peak()? / MIB),
        ("disk, B a stream", disk::allocated(&store.data)? as f64 / count as f64),
        ("start after kill -9, s", store.crash().await?),
        ("start after a stop, s", store.restart().await?),
    ]);
    store.rest().await?;
    all.push(("memory after a start, MiB".into(), store.memory()? / MIB));
    let samples = SAMPLES.min(count);
    for (revision, state) in [(0, "cold"), (1, "warm")] {
        let watch = store.stopwatch()?;
        for nth in 0..samples {
            let append = store.client.append(order(nth * count / samples), filler(0));
            append.expect(Expect::Revision(revision)).await?;
        }
        let us = watch.elapsed()?.as_secs_f64() * 1e6 / samples as f64;
        all.push((format!("one append to a {state} stream, CPU µs"), us));
    }
    let found = store.client.status().await?.streams - before;
    ensure!(found == count, "the node counts {found} streams instead of {count}");
    Ok(all)
}

/// Imports a file, and only then lets the node work on its sealed segments.
pub async fn history(args: &GrowthArgs, mut launch: Launch, kib: u64) -> anyhow::Result<Figures> {
    launch.common.log.segment_size = Size(kib << 10);
    launch.common.log.compact_every = "1h".parse()?;
    let mut store = Store::start(args, launch).await?;
    let nodes = store.target.processes()?;
    let mut import = Command::from(command(nodes.binary()));
    import.args(["import", "--endpoint", &nodes.endpoints()[0].nodes[0]]);
    let output = import.arg(args.file.as_ref().context("--file is missing")?).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    nodes.reconfigure(0, "\"1h\"", "\"500ms\"")?;
    let written = store.sealed()?;
    ensure!(!written.is_empty(), "the file does not fill a segment");
    let events = store.client.read_all().collect().await?;

    store.restart().await?;
    await_compaction(&store).await?;
    let kept = store.sealed()?.iter().take(written.len()).sum::<u64>() as f64;
    store.restart().await?;
    store.rest().await?;
    let watch = store.stopwatch()?;
    ensure!(store.client.read_all().collect().await? == events, "the events have changed");
    let replay = watch.elapsed()?;
    Ok(figures(&[
        ("sealed segments, MiB", kept / MIB),
        ("over their size when written", kept / written.iter().sum::<u64>() as f64),
        ("index, MiB", disk::allocated(&store.data.join("shard-0/index"))? as f64 / MIB),
        ("cold replay, CPU µs an event", replay.as_secs_f64() * 1e6 / events.len() as f64),
    ]))
}
