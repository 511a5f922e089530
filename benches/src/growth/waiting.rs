//! Costs of aggregates while a region is down, while it returns, and beside others that do nothing.

use std::time::Duration;

use anabranch_client::{Client, NewEvent, Operation, event};
use anyhow::Context as _;
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::store::{MIB, NODE, Store};
use super::{Figures, GrowthArgs};
use crate::disasters::GIVE_UP_AFTER;
use crate::processes::{Launch, Place};

const OTHER: Place = Place { region: 1, node: 0 };
/// Number of calls whose mean is a figure.
const CALLS: u64 = 100;
/// Number of events in one append that fills a stream.
const BATCH: u64 = 1_000;
/// Number of keys of each map in [`maps`].
const KEYS: u64 = 500;

/// Types of a field `f`, with the statements that change it.
const FIELDS: [(&str, &[&str]); 9] = [
    ("pn-counter", &["f += 1"]),
    ("map of pn-counter", &["f[$.key] += 1"]),
    ("document", &["f merge $.patch"]),
    ("min", &["f offer $.n"]),
    ("lww-register", &["f = $.n"]),
    ("mv-register", &["f = $.n"]),
    ("or-set", &["f add $.key", "f remove $.other"]),
    ("map of lww-register", &["f[$.key] = $.n"]),
    ("ordered from 0", &["f += 1"]),
];

fn changed(nth: u64) -> NewEvent {
    let [key, other] = [nth % 20, (nth + 7) % 20].map(|key| format!("k{key}"));
    let payload = json!({ "n": nth, "key": key, "other": other, "patch": { &key: nth } });
    event("Changed").payload(payload.to_string())
}

async fn define(client: &Client, category: &str, kind: &str, on: Json) -> anyhow::Result<()> {
    let definition = json!({ "category": category, "version": 1, "losers": "count", "fields": { "f": kind }, "on": on });
    Ok(client.define(definition.to_string()).await.map(drop)?)
}

/// Starts two regions that know a category for each of the [`FIELDS`].
async fn two_regions(args: &GrowthArgs, launch: Launch) -> anyhow::Result<Store> {
    let store = Store::among(2, args, launch).await?;
    for (nth, (kind, statements)) in FIELDS.iter().enumerate() {
        define(&store.client, &format!("c{nth}"), kind, json!({ "Changed": statements })).await?;
    }
    store.target.settled(store.client.status().await?.position, GIVE_UP_AFTER).await?;
    Ok(store)
}

async fn fill(client: &Client, stream: &str, events: u64) -> anyhow::Result<()> {
    for first in (0..events).step_by(BATCH as usize) {
        let batch = Vec::from_iter((first..events.min(first + BATCH)).map(changed));
        client.append(stream, batch).timeout(GIVE_UP_AFTER).await?;
    }
    await_folded(client, stream, events).await
}

async fn await_folded(client: &Client, stream: &str, events: u64) -> anyhow::Result<()> {
    let folding = async {
        while !client.aggregate(stream).get().await.is_ok_and(|found| found.events >= events) {
            sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(10 * GIVE_UP_AFTER, folding).await.context("the events are not folded")
}

/// Returns the node's CPU time for one of `calls` calls, in µs.
async fn cpu_of(
    store: &Store,
    calls: u64,
    mut call: impl AsyncFnMut(u64) -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let watch = store.stopwatch()?;
    for nth in 0..calls {
        call(nth).await?;
    }
    Ok(watch.elapsed()?.as_secs_f64() * 1e6 / calls as f64)
}

/// Appends to an aggregate of each type and reads it, after so many events that the other region lacks.
pub async fn down(args: &GrowthArgs, launch: Launch, events: u64) -> anyhow::Result<Figures> {
    let mut store = two_regions(args, launch).await?;
    store.target.processes()?.kill(OTHER).await?;
    let mut all = Figures::new();
    for (nth, (kind, _)) in FIELDS.iter().enumerate() {
        let stream = format!("c{nth}-1");
        fill(&store.client, &stream, events).await?;
        store.rest().await?;
        let call = async |nth| {
            store.client.append(&stream, changed(events + nth)).await?;
            Ok(store.client.aggregate(&stream).get().await.map(drop)?)
        };
        all.push((format!("{kind}, CPU µs"), cpu_of(&store, CALLS, call).await?));
    }
    all.push(("memory, MiB".to_owned(), store.memory()? / MIB));
    Ok(all)
}

/// Lets two regions write so many events to an aggregate of each type without each other, and meet again.
pub async fn healing(args: &GrowthArgs, launch: Launch, events: u64) -> anyhow::Result<Figures> {
    let mut store = two_regions(args, launch).await?;
    let mut all = Figures::new();
    for (nth, (kind, _)) in FIELDS.iter().enumerate() {
        let stream = format!("c{nth}-1");
        store.target.processes()?.stop(NODE).await?;
        fill(&store.target.client(OTHER.region)?, &stream, events).await?;
        store.target.processes()?.stop(OTHER).await?;
        store.target.processes()?.start_again(NODE)?;
        fill(&store.client, &stream, events).await?;
        let watch = store.stopwatch()?;
        store.target.processes()?.start_again(OTHER)?;
        await_folded(&store.client, &stream, 2 * events).await?;
        let each = watch.elapsed()?.as_secs_f64() * 1e6 / events as f64;
        all.push((format!("{kind}, CPU µs an event"), each));
        await_folded(&store.target.client(OTHER.region)?, &stream, 2 * events).await?;
    }
    Ok(all)
}

/// Raises one key of each of many maps in turn, beside 30 definitions without events.
pub async fn maps(args: &GrowthArgs, launch: Launch, maps: u64) -> anyhow::Result<Figures> {
    let store = Store::start(args, launch).await?;
    let client = &store.client;
    for category in (0..30).map(|nth| format!("idle{nth}")).chain(["c".to_owned()]) {
        define(client, &category, "map of pn-counter", json!({ "Changed": ["f[$.key] += 1"] }))
            .await?;
    }
    for map in 0..maps {
        let keys = (0..KEYS).map(|key| Operation::increment("f", 1).key(format!("k{key}")));
        client.aggregate(format!("c-{map}")).operate(keys).await?;
    }
    store.rest().await?;
    let batch = async |round: u64| {
        let stream = |nth: u64| format!("c-{}", (round * BATCH + nth) % maps);
        let first = client.append(stream(0), changed(round));
        (1..BATCH).fold(first, |all, nth| all.and(stream(nth), changed(round + nth))).await?;
        await_folded(client, &stream(0), 1).await
    };
    Ok(vec![("CPU µs an event".to_owned(), cpu_of(&store, 20, batch).await? / BATCH as f64)])
}

/// Appends to a stream for which none of so many subscribers, watchers or consumer groups waits.
pub async fn idle(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let store = Store::start(args, launch).await?;
    define(&store.client, "c", "pn-counter", json!({ "Changed": ["f += 1"] })).await?;
    let mut all = Figures::new();
    for who in [Idle::Subscribers, Idle::Watchers, Idle::Groups] {
        let mut waiting = JoinSet::new();
        for nth in 0..count {
            waiting.spawn(who.wait(store.target.client(0)?, nth));
        }
        sleep(Duration::from_secs(3)).await;
        let append = async |nth| {
            store.client.append("c-busy", changed(nth)).await?;
            sleep(Duration::from_millis(25)).await;
            Ok(())
        };
        all.push((format!("beside {who:?}, CPU µs"), cpu_of(&store, CALLS, append).await?));
        waiting.try_join_next().transpose()?.transpose()?;
    }
    Ok(all)
}

#[derive(Debug, Clone, Copy)]
enum Idle {
    Subscribers,
    Watchers,
    Groups,
}

impl Idle {
    /// Waits for ever, unless a call fails.
    async fn wait(self, client: Client, nth: u64) -> anyhow::Result<()> {
        match self {
            Self::Subscribers => {
                let mut events = client.subscribe_stream(format!("c-{nth}")).start();
                while events.next_event().await.transpose()?.is_some() {}
            }
            Self::Watchers => {
                let mut values = client.aggregate(format!("c-{nth}")).watch();
                while values.next().await.transpose()?.is_some() {}
            }
            Self::Groups => {
                let group = client.group(format!("g{nth}"));
                group.create().category(format!("other{nth}")).await?;
                let member = group.member();
                while member.fetch(1).await?.is_empty() {}
            }
        }
        anyhow::bail!("one of the {self:?} has stopped waiting")
    }
}
