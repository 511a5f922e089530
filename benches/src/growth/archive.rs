//! A store whose old history is in an S3 server. `scripts/s3.py --bench` starts that server, and sets the environment.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anabranch_client::{NewEvent, Order, Rule, Scope, event};
use anabranch_server::config::{Archive, Size, Span};
use anyhow::{Context as _, ensure};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use super::bucket::{BUCKET, Bucket, Mode, UP};
use super::store::{MIB, NODE, Store, busy_stream};
use super::{Figures, GrowthArgs, copies, figures};
use crate::disasters::GIVE_UP_AFTER;
use crate::processes::Launch;
use crate::writers::{self, Load};
use crate::{disk, replay};

/// Distance of the proxy's port from the first one.
const PROXY_AT: u16 = 299;
const FAR: Mode = Mode::Delays(Duration::from_millis(30));
const ANY_PORT: &str = "127.0.0.1:0";
const BATCH: u64 = 100;
const SEGMENT_BYTES: u64 = 4 << 20;
/// Aggregate of [`RARE`]. That stream does not expire, and the others have no aggregate: it would keep their stubs.
const DEFINITION: &str = r#"{"category": "rare", "version": 1, "fields": {"orders": "pn-counter"},
    "on": {"Ordered": ["orders += 1"]}}"#;
/// Stream with one event in each fifth of the first half.
const RARE: &str = "rare-1";
const RARE_EVENTS: u64 = 5;
/// Pause between two rounds, as it is written in the configuration, and one in which no round disturbs a count.
const OFTEN: &str = "\"250ms\"";
const NEVER: &str = "\"77h\"";
/// The same while a node joins. Each round asks for 64 objects, and those requests count as its downloads.
const SELDOM: &str = "\"4001ms\"";
/// Time without appends after which background work has its full pace.
const IDLE: Duration = Duration::from_secs(12);
/// Time without progress after which the node has nothing more to move.
const QUIET: Duration = Duration::from_secs(6);
const LOOK: Duration = Duration::from_millis(50);

/// Moves half of the events without a delay, and half with one. Then reads and copies them, and lets them expire.
pub async fn measure(
    args: &GrowthArgs,
    mut launch: Launch,
    events: u64,
) -> anyhow::Result<Figures> {
    let bucket =
        Bucket::start(args.port + PROXY_AT, args.s3_port.context("--s3-port is missing")?).await?;
    let prefix = format!("growth-{}-{events}", std::process::id());
    let to = format!("s3://{BUCKET}/{prefix}");
    launch.common.archive = Some(Archive { to, after: Span::millis(0), ..Archive::default() });
    launch.common.log.segment_size = Size(SEGMENT_BYTES);
    launch.common.log.compact_every = OFTEN.trim_matches('"').parse()?;
    launch.common.log.purge_after = Span::millis(1_000);
    let mut store = Store::start(args, launch).await?;

    bucket.set(Mode::Absent);
    // A node counts Kafka's offsets only if it has that port.
    store.target.processes()?.edit(NODE, |config| config.listen.kafka = Some(ANY_PORT.into()))?;
    store.restart().await?;
    store.client.define(DEFINITION).await?;
    store.client.group("shipping").create().category("rare").await?;
    fill(&store, 0..events / 2).await?;
    await_compression(&store).await?;
    let sealed = store.sealed()?;
    let near = upload(&store, &bucket, UP).await?;
    let moved: u64 = sealed[..sealed.len() - store.sealed()?.len()].iter().sum();
    let over_disk = bucket.bytes(&prefix).await? / moved as f64;
    bucket.set(Mode::Absent);
    fill(&store, events / 2..events).await?;
    await_compression(&store).await?;
    let far = upload(&store, &bucket, FAR).await?;
    let full = bucket.bytes(&prefix).await?;
    let mut all = figures(&[
        ("bucket, MiB", full / MIB),
        ("bucket over the compressed segments", over_disk),
        ("upload, plain MiB a second", near / MIB),
        ("the same with 30 ms a request, over that", far / near),
    ]);
    bucket.set(UP);
    all.extend(read(&mut store, &bucket).await?);
    all.push((
        "p99 of appends while the bucket hangs, over normal".into(),
        hang(&store, &bucket).await?,
    ));
    all.extend(copies::backups(&mut store).await?);
    store.target.processes()?.reconfigure(0, OFTEN, SELDOM)?;
    store.restart().await?;
    sleep(QUIET).await;
    await_silence(&bucket).await;
    let (of_node, _process) = copies::new_node(&mut store, &bucket, RARE).await?;
    all.extend(of_node);
    all.push((
        "bucket after all events have expired, over before".into(),
        expire(&store, &bucket, &prefix, full).await? / full,
    ));
    bucket.stop().await;
    Ok(all)
}

/// Returns an event whose payload compresses as JSON with some random values does.
fn order(number: u64) -> NewEvent {
    let mut random = SmallRng::seed_from_u64(number);
    let (id, sku, cents) =
        (random.random::<u128>(), random.random_range(0..50_000), random.random_range(100..99_999));
    event("Ordered").payload(format!(
        r#"{{"order":"{id:032x}","lines":[{{"sku":"article-{sku}","quantity":1,"cents":{cents}}}],"currency":"EUR","shipping":{{"method":"standard","country":"DE"}},"payment":{{"method":"card","state":"authorized"}}}}"#
    ))
}

async fn fill(store: &Store, numbers: Range<u64>) -> anyhow::Result<()> {
    let batches = (numbers.end - numbers.start) / BATCH;
    for (nth, first) in (0..).zip(numbers.clone().step_by(BATCH as usize)) {
        let is_rare = numbers.start == 0 && nth % (batches / RARE_EVENTS).max(1) == 0;
        let stream = if is_rare { RARE.to_owned() } else { busy_stream(first) };
        let append = store.client.append(stream, order(first)).timeout(GIVE_UP_AFTER);
        (first + 1..first + BATCH)
            .fold(append, |all, nth| all.and(busy_stream(nth), order(nth)))
            .await?;
    }
    Ok(())
}

/// Waits until all sealed segments are compressed.
async fn await_compression(store: &Store) -> anyhow::Result<()> {
    let began = Instant::now();
    while store.sealed()?.iter().any(|bytes| *bytes > SEGMENT_BYTES / 2) {
        ensure!(began.elapsed() < GIVE_UP_AFTER, "the segments are not compressed");
        sleep(LOOK).await;
    }
    store.rest().await.map(drop)
}

/// Lets the node reach the bucket. Returns the plain bytes that it moves in a second, from its first request on.
async fn upload(store: &Store, bucket: &Bucket, mode: Mode) -> anyhow::Result<f64> {
    sleep(IDLE).await;
    let before = store.client.status().await?.archived_bytes;
    let [requests, _] = bucket.traffic();
    bucket.set(mode);
    let asked = Instant::now();
    while bucket.traffic()[0] == requests {
        ensure!(
            asked.elapsed() < GIVE_UP_AFTER,
            "the node does not ask the proxy; is AWS_ENDPOINT set?"
        );
        sleep(LOOK / 10).await;
    }
    let began = Instant::now();
    let mut last = (began, before);
    while last.1 == before || last.0.elapsed() < QUIET || store.sealed()?.len() > 2 {
        ensure!(last.0.elapsed() < GIVE_UP_AFTER, "no segment moves");
        sleep(LOOK).await;
        let now = store.client.status().await?.archived_bytes;
        if now != last.1 {
            last = (Instant::now(), now);
        }
    }
    Ok((last.1 - before) as f64 / (last.0 - began).as_secs_f64())
}

/// Measures the node at rest, and reads with empty caches.
async fn read(store: &mut Store, bucket: &Bucket) -> anyhow::Result<Figures> {
    // The first start reads the whole archive, to find damage.
    store.restart().await?;
    await_silence(bucket).await;
    store.target.processes()?.reconfigure(0, OFTEN, NEVER)?;
    restart(store, bucket).await?;
    let mut files = disk::files(&store.data)?;
    files.retain(|path, _| !path.starts_with(store.data.join("shard-0/log")));
    let mib_of = |is_it: &dyn Fn(&Path) -> bool| {
        files.iter().filter(|(path, _)| is_it(path)).map(|(_, bytes)| bytes).sum::<u64>() as f64
            / MIB
    };
    let summaries = mib_of(&|path| path.extension().is_some_and(|it| it == "sum"));
    let index = mib_of(&|path| path.extension().is_some_and(|it| it == "idx"));
    let states = mib_of(&|path| path.starts_with(store.data.join("states")));
    let memory = store.memory()?;
    let before = bucket.traffic();
    let rare = store.client.read_stream(RARE).collect().await?;
    ensure!(rare.len() as u64 == RARE_EVENTS, "{RARE} has {} events", rare.len());
    let [requests, bytes] = bucket.traffic();
    let events = store.client.status().await?.position;
    let mut rates = Vec::new();
    for mode in [UP, FAR] {
        restart(store, bucket).await?;
        bucket.set(mode);
        rates.push(replay::replay(&store.target, Order::Regional, events).await?.rate);
        bucket.set(UP);
    }
    store.target.processes()?.reconfigure(0, NEVER, OFTEN)?;
    store.restart().await?;
    Ok(figures(&[
        (
            "disk without the newest segments and the cache, MiB",
            files.values().sum::<u64>() as f64 / MIB,
        ),
        ("summaries in it, MiB", summaries),
        ("index files in it, MiB", index),
        ("aggregates and offsets in it, MiB", states),
        ("files in it", files.len() as f64),
        ("memory after a start, MiB", memory / MIB),
        ("cold read of 5 scattered events, MB", (bytes - before[1]) / 1e6),
        ("its requests", requests - before[0]),
        ("cold replay, events a second", rates[0]),
        ("the same with 30 ms a request, over that", rates[1] / rates[0]),
    ]))
}

async fn restart(store: &mut Store, bucket: &Bucket) -> anyhow::Result<()> {
    store.restart().await?;
    store.rest().await?;
    await_silence(bucket).await;
    Ok(())
}

/// Waits until the node downloads no more than its rounds need.
async fn await_silence(bucket: &Bucket) {
    loop {
        let [_, before] = bucket.traffic();
        sleep(QUIET / 2).await;
        if bucket.traffic()[1] - before < MIB / 2.0 {
            return;
        }
    }
}

/// Returns the p99 of single appends while the bucket hangs, over that while it answers. The two take turns.
async fn hang(store: &Store, bucket: &Bucket) -> anyhow::Result<f64> {
    let load = Load {
        batch: 1,
        clients: 1,
        payload: 64,
        within: Duration::from_secs(3),
        at_most: u64::MAX,
    };
    let mut latencies = [writers::empty(), writers::empty()];
    for turn in 0..6 {
        bucket.set([Mode::Hangs, UP][turn % 2]);
        latencies[turn % 2] += writers::write_to_same_streams(&store.target, load).await?.latency;
    }
    let [hanging, normal] = latencies.map(|us| us.value_at_quantile(0.99) as f64);
    Ok(hanging / normal)
}

/// Lets all events but those of [`RARE`] expire. Returns the size of the bucket once it has stopped shrinking.
async fn expire(store: &Store, bucket: &Bucket, prefix: &str, full: f64) -> anyhow::Result<f64> {
    for category in ["busy", "load"] {
        let rule = Rule::new(None, Some(1_000))?;
        store.client.set_retention(Scope::Category(category.into()), rule).await?;
    }
    let mut last = (Instant::now(), full);
    while last.0.elapsed() < if last.1 > full / 2.0 { GIVE_UP_AFTER } else { 4 * QUIET } {
        sleep(Duration::from_secs(1)).await;
        let now = bucket.bytes(prefix).await?;
        if now != last.1 {
            last = (Instant::now(), now);
        }
    }
    store.expect("busy", 0).await?;
    Ok(last.1)
}
