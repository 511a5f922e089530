//! Cases in which clients write at full speed.

use std::time::Duration;

use anabranch_client::{Message, Order, Subscribe, Subscription, event};
use anyhow::{Context as _, ensure};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::store::{MIB, Store, busy_stream, filler};
use super::{Figures, GrowthArgs, figures};
use crate::disasters::GIVE_UP_AFTER;
use crate::processes::Launch;
use crate::replay;
use crate::target::{Target, scratch};
use crate::writers::{self, Load, empty};

const QUIET: &str = "quiet-1";
/// Number of subscriptions on one connection. Each connection is a caller of its own.
const SUBSCRIPTIONS_EACH: u64 = 100;
const PROBE_EVERY: Duration = Duration::from_millis(50);

/// Returns a subscription that has caught up.
async fn live(subscribe: Subscribe) -> anyhow::Result<Subscription> {
    let mut subscription = subscribe.start();
    while subscription.next().await.context("the subscription ended")?? != Message::CaughtUp {}
    Ok(subscription)
}

/// Waits for the next event, which must have this payload.
async fn receive(subscription: &mut Subscription, payload: &str) -> anyhow::Result<()> {
    let next = timeout(GIVE_UP_AFTER, subscription.next_event()).await?;
    let found = next.context("the subscription ended")??.payload;
    ensure!(found == payload, "a subscriber got {found:?} instead of {payload:?}");
    Ok(())
}

/// Subscribes to a quiet stream, half in global order. Then writes to other streams, and once to that one.
pub async fn subscribers(args: &GrowthArgs, launch: Launch, count: u64) -> anyhow::Result<Figures> {
    let store = Store::start(args, launch).await?;
    store.client.append(QUIET, event("Sent")).await?;
    store.target.settled(0, GIVE_UP_AFTER).await?;
    let mut waiting = JoinSet::new();
    for first in (0..count).step_by(SUBSCRIPTIONS_EACH as usize) {
        let host = u8::try_from(2 + first / SUBSCRIPTIONS_EACH).context("too many subscribers")?;
        let client = store.target.client_from(host)?;
        for nth in first..count.min(first + SUBSCRIPTIONS_EACH) {
            let order = if nth.is_multiple_of(2) { Order::Regional } else { Order::Global };
            let mut one = live(client.subscribe_stream(QUIET).order(order)).await?;
            waiting.spawn(async move { receive(&mut one, "next").await.map(|()| one) });
        }
    }
    let peak = store.peak()?;
    let used = store.target.used()?;
    let began = Instant::now();
    store.fill(0..args.events, &filler(args.payload), busy_stream).await?;
    let sent = Instant::now();
    store.client.append(QUIET, event("Sent").payload("next")).timeout(GIVE_UP_AFTER).await?;
    let _open = waiting.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    Ok(figures(&[
        ("writing to other streams, s", (sent - began).as_secs_f64()),
        ("until the last has the next event, s", sent.elapsed().as_secs_f64()),
        ("CPU for both, s", (store.target.used()? - used).nodes.as_secs_f64()),
        ("rise of the peak of memory, MiB", (store.peak()? - peak) / MIB),
    ]))
}

/// Writes in all regions, with `throttle-after`.
pub async fn throttle(
    args: &GrowthArgs,
    mut launch: Launch,
    regions: u64,
) -> anyhow::Result<Figures> {
    launch.common.throttle_after = Some(args.throttle_after);
    let folder = scratch(args.data.as_deref())?;
    let nodes = if regions <= 3 { args.nodes } else { 1 };
    let target = Target::launch(regions as usize, nodes, folder.path(), launch)?;
    let there = target.ready().await?;
    let within = Duration::from_secs(args.seconds);
    let clients = args.clients.into();
    let load = Load { batch: 100, clients, payload: args.payload, within, at_most: u64::MAX };
    let used = target.used()?;
    let began = Instant::now();
    let (lag, written) = tokio::try_join!(probe(&target, within), writers::write(&target, load))?;
    let expected = there + written.events + lag.len();
    let held = target.settled(expected, GIVE_UP_AFTER).await?;
    ensure!(held == expected, "the nodes hold {held} events, but {expected} were written");
    let took = began.elapsed();
    let seconds = |us: &Histogram<u64>, share| us.value_at_quantile(share) as f64 / 1e6;
    Ok(figures(&[
        ("events a second that all regions hold", written.events as f64 / took.as_secs_f64()),
        ("appends, p50 s", seconds(&written.latency, 0.5)),
        ("appends, p99 s", seconds(&written.latency, 0.99)),
        ("lag, p50 s", seconds(&lag, 0.5)),
        ("lag, most s", seconds(&lag, 1.0)),
        ("from the last append until all is final, s", (took - written.took).as_secs_f64()),
        ("CPU of all nodes, µs an event", (target.used()? - used).each(written.events).nodes),
    ]))
}

/// Appends in one region after the other. Returns the microseconds from each acknowledgement until all regions deliver the event.
async fn probe(target: &Target, within: Duration) -> anyhow::Result<Histogram<u64>> {
    let began = Instant::now();
    let mut writers = Vec::new();
    let mut readers = Vec::new();
    for region in 0..target.regions() {
        writers.push(target.client(region)?);
        readers.push(live(target.client(region)?.subscribe_stream(QUIET)).await?);
    }
    let mut lag = empty();
    for writer in writers.iter().cycle() {
        let payload = lag.len().to_string();
        writer.append(QUIET, event("Sent").payload(payload.clone())).timeout(GIVE_UP_AFTER).await?;
        let acknowledged = Instant::now();
        for reader in &mut readers {
            receive(reader, &payload).await?;
        }
        lag.saturating_record(acknowledged.elapsed().as_micros() as u64);
        if began.elapsed() + PROBE_EVERY >= within {
            break;
        }
        sleep(PROBE_EVERY).await;
    }
    Ok(lag)
}

/// Appends batches, then a twentieth as many single events, and reads them all.
pub async fn appends(args: &GrowthArgs, launch: Launch, events: u64) -> anyhow::Result<Figures> {
    let store = Store::start(args, launch).await?;
    let mut held = store.client.status().await?.position;
    let mut all = Figures::new();
    for (batch, clients, share) in [(1_000, 4, 1_000), (1, 64, 20)] {
        let at_most = events.div_ceil(share);
        let load = Load { batch, clients, payload: args.payload, within: Duration::MAX, at_most };
        let used = store.target.used()?;
        let written = writers::write(&store.target, load).await?.events;
        held += written;
        store.rest().await?;
        let us = (store.target.used()? - used).each(written).nodes;
        all.push((format!("appends of {batch}, CPU µs an event"), us));
    }
    for order in [Order::Regional, Order::Global] {
        let watch = store.stopwatch()?;
        replay::replay(&store.target, order, held).await?;
        let us = watch.elapsed()?.as_secs_f64() * 1e6 / held as f64;
        all.push((format!("replay in {order:?} order, CPU µs an event"), us));
    }
    Ok(all)
}
