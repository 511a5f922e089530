//! Costs of large aggregates, and of very many.

use std::time::Duration;

use anabranch_client::{Comparison, Operation, event};
use anyhow::ensure;
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::store::{MIB, Store};
use super::{Figures, GrowthArgs, figures};
use crate::disk;
use crate::processes::Launch;

/// Number of calls of each kind, one after the other.
const CALLS: u64 = 2_000;
/// Operations in one request while an aggregate is filled.
const AT_ONCE: u64 = 1_000;
/// Distance between the elements or keys of two calls. It is a prime, so the calls reach all parts.
const STRIDE: u64 = 7_919;
/// Number of aggregates of 1 MB that queries read.
const LARGE: u64 = 40;
const FOLDED_WITHIN: Duration = Duration::from_secs(1_800);

const STREAM: &str = "c-1";

async fn defined(
    args: &GrowthArgs,
    launch: Launch,
    fields: Json,
    on: Json,
) -> anyhow::Result<Store> {
    let store = Store::start(args, launch).await?;
    let definition =
        json!({ "category": "c", "version": 1, "losers": "count", "fields": fields, "on": on });
    store.client.define(definition.to_string()).await?;
    Ok(store)
}

/// Applies `operation` for each number below `count`, and waits until the node is at rest.
async fn fill(
    store: &Store,
    stream: &str,
    count: u64,
    operation: impl Fn(u64) -> Operation,
) -> anyhow::Result<()> {
    for first in (0..count).step_by(AT_ONCE as usize) {
        let operations = (first..count.min(first + AT_ONCE)).map(&operation);
        store.client.aggregate(stream).operate(operations).await?;
    }
    store.rest().await.map(drop)
}

/// Returns the node's CPU time for one call, with the background work that it causes.
async fn cpu(
    store: &Store,
    name: &str,
    mut call: impl AsyncFnMut(u64) -> anyhow::Result<()>,
) -> anyhow::Result<(String, f64)> {
    let watch = store.stopwatch()?;
    for nth in 0..CALLS {
        call(nth).await?;
    }
    store.rest().await?;
    Ok((format!("{name}, CPU µs"), watch.elapsed()?.as_secs_f64() * 1e6 / CALLS as f64))
}

/// Edits a list by index, one operation a request.
pub async fn list(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let store = defined(args, launch, json!({ "l": "list" }), json!({})).await?;
    fill(&store, STREAM, count, |nth| Operation::push("l", nth)).await?;
    let list = store.client.aggregate(STREAM);
    let mut all = Figures::new();
    for does in ["insert", "update", "move", "delete"] {
        let edit = async |nth: u64| {
            let mut json = json!({ "field": "l", "do": does, "at": nth * STRIDE % count });
            match does {
                "move" => json["to"] = (nth % count).into(),
                "insert" | "update" => json["value"] = nth.into(),
                _ => {}
            }
            list.operate([Operation::from_json(serde_json::from_value(json)?)]).await?;
            Ok(())
        };
        all.push(cpu(&store, does, edit).await?);
    }
    let found = list.get().await?.field("l")?.as_array().map_or(0, Vec::len);
    ensure!(found as u64 == count, "the list has {found} elements instead of {count}");
    let range = async |nth: u64| {
        let first = nth * STRIDE % (count - 10);
        let found = list.clone().select(format!("l[{first}..{}]", first + 10)).get().await?;
        ensure!(found.field("l")?.as_array().map(Vec::len) == Some(10), "the range is short");
        Ok(())
    };
    all.push(cpu(&store, "a read of ten elements", range).await?);
    Ok(all)
}

/// Reads parts of a map, each time after a change of one key.
pub async fn map(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let store = defined(args, launch, json!({ "points": "map of pn-counter" }), json!({})).await?;
    let key = |nth: u64| format!("player{}", nth * STRIDE % count);
    let score = |nth: u64| Operation::increment("points", 1 + nth as i64 % 1_000).key(key(nth));
    fill(&store, STREAM, count, score).await?;
    let board = || store.client.aggregate(STREAM);
    let keys = |of: &Json| of.as_object().map(serde_json::Map::len).or(of.as_array().map(Vec::len));
    let one = async |nth| {
        board().operate([score(nth)]).await?;
        let found = board().select(format!("points[{}]", key(nth))).get().await?;
        ensure!(keys(found.field("points")?) == Some(1), "a key is missing");
        Ok(())
    };
    let top = async |nth| {
        board().operate([score(nth)]).await?;
        ensure!(
            keys(board().top(10).get().await?.field("points")?) == Some(10),
            "the top is short"
        );
        Ok(())
    };
    let query = async |nth| {
        board().operate([score(nth)]).await?;
        let part = format!("points[{}]", key(nth));
        let query = store.client.query("c").where_(&part, Comparison::Greater, 0).select(part);
        ensure!(query.page().await?.aggregates.len() == 1, "the condition does not hold");
        Ok(())
    };
    Ok(vec![
        cpu(&store, "a change, and a read of its key", one).await?,
        cpu(&store, "a change, and the top ten", top).await?,
        cpu(&store, "a change, and a query by its key", query).await?,
    ])
}

/// Sends queries of large aggregates, all at once.
pub async fn queries(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let mut store = defined(args, launch, json!({ "s": "g-set" }), json!({})).await?;
    for nth in 0..LARGE {
        let member = |member| Operation::add("s", format!("{member:0100}"));
        let members: Vec<_> = (0..10_000).map(member).collect();
        for some in members.chunks(AT_ONCE as usize) {
            store.client.aggregate(format!("c-{nth}")).operate(some.to_vec()).await?;
        }
    }
    store.rest().await?;
    store.restart().await?;
    let before = store.peak()?;
    let pages: JoinSet<_> = (0..count).map(|_| store.client.query("c").page()).collect();
    let answered = pages.join_all().await.into_iter().filter(Result::is_ok).count();
    let growth = (store.peak()? - before) / MIB;
    Ok(figures(&[("growth of memory, MiB", growth), ("queries answered", answered as f64)]))
}

/// Folds one event into each of very many aggregates.
pub async fn many(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let fields = json!({ "on_hand": "pn-counter", "tags": "or-set" });
    let on = json!({ "Moved": ["on_hand += $.by", "tags add $.tag"] });
    let mut store = defined(args, launch, fields, on).await?;
    let moved = event("Moved").payload(r#"{"by":3,"tag":"new"}"#);
    let stream = |nth: u64| format!("c-{nth}");
    let watch = store.stopwatch()?;
    store.fill(0..count, &moved, stream).await?;
    folded(&store, &stream(count - 1)).await?;
    store.rest().await?;
    let mut all = figures(&[
        ("an event and its aggregate, CPU µs", watch.elapsed()?.as_secs_f64() * 1e6 / count as f64),
        ("peak of memory, MiB", store.peak()? / MIB),
        (
            "disk, B an aggregate",
            disk::allocated(&store.data.join("states"))? as f64 / count as f64,
        ),
    ]);
    let began = Instant::now();
    store.restart().await?;
    folded(&store, &stream(0)).await?;
    all.push(("restart and first aggregate, s".into(), began.elapsed().as_secs_f64()));
    store.rest().await?;
    all.push(("peak of memory after a start, MiB".into(), store.peak()? / MIB));
    Ok(all)
}

/// Reads all aggregates from the feed. Then changes one at a time, and waits until the feed reports it.
pub async fn feed(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let on = json!({ "Moved": ["on_hand += $.by"] });
    let store = defined(args, launch, json!({ "on_hand": "pn-counter" }), on).await?;
    let moved = event("Moved").payload(r#"{"by":3}"#);
    let stream = |nth: u64| format!("c-{nth}");
    store.fill(0..count, &moved, stream).await?;
    folded(&store, &stream(count - 1)).await?;
    store.rest().await?;
    let feed = store.client.changes("c").limit(1_000);
    let began = Instant::now();
    let mut page = feed.clone().page().await?;
    let mut copied = page.changes.len();
    while !page.caught_up {
        page = feed.clone().after(page.cursor).page().await?;
        copied += page.changes.len();
    }
    ensure!(copied as u64 == count, "the feed has {copied} aggregates instead of {count}");
    let each_us = began.elapsed().as_secs_f64() * 1e6 / count as f64;
    let mut waited = Duration::ZERO;
    let change = async |nth: u64| {
        let changed = stream(nth * STRIDE % count);
        let began = Instant::now();
        store.client.append(&changed, moved.clone()).await?;
        page = feed.clone().after(page.cursor.clone()).wait(Duration::from_secs(5)).page().await?;
        waited += began.elapsed();
        ensure!(
            page.changes.iter().map(|one| &one.stream).eq([&changed]),
            "{changed} is not the change"
        );
        Ok(())
    };
    Ok(vec![
        ("first copy, µs an aggregate".into(), each_us),
        cpu(&store, "a change and its page", change).await?,
        ("from the append to its page, µs".into(), waited.as_secs_f64() * 1e6 / CALLS as f64),
    ])
}

/// Waits until the node serves the aggregate of a stream with one event.
async fn folded(store: &Store, stream: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + FOLDED_WITHIN;
    loop {
        match store.client.aggregate(stream).get().await {
            Ok(found) => {
                ensure!(*found.field("on_hand")? == 3, "{stream} shows {:?}", found.value);
                return Ok(());
            }
            Err(error) => ensure!(Instant::now() < deadline, "{stream} is not served: {error}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}
