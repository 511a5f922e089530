//! Measures very many subscriptions to one stream, on one region of three nodes. In the first run all of them
//! read. In the second, half of them stall as if their process were frozen: no one reads their sockets.
//! Each connection has its own address.

use std::time::Duration;

use anabranch_client::{Client, Message, Subscription};
use anyhow::Context as _;
use clap::Args;
use futures_util::future::join_all;
use hdrhistogram::Histogram;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, interval, timeout};

use crate::lag::{age_us, timed};
use crate::target::{Target, scratch};
use crate::writers::{empty, quantile};

const STREAM: &str = "news-1";
/// Time between two appends. Two cores need a large part of it for 10,000 deliveries.
const PACE: Duration = Duration::from_secs(1);
/// Time between two heartbeats. It is longer than [`PACE`], so that only events are sent.
const HEARTBEAT: Duration = Duration::from_secs(5);
const ARRIVES_WITHIN: Duration = Duration::from_secs(30);

/// Size of the run.
#[derive(Debug, Clone, Args)]
pub struct SubscribersArgs {
    /// Number of subscriptions, spread evenly over the connections
    #[arg(long, default_value_t = 10_000)]
    pub subscriptions: u16,
    /// Number of connections. A node allows 1,024 subscriptions on each
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(2..=250))]
    pub connections: u8,
    /// Number of events. One is appended every second
    #[arg(long, default_value_t = 25)]
    pub events: usize,
    /// Size of an event's payload in bytes
    #[arg(long, default_value_t = 8192)]
    pub payload: usize,
}

/// Prints one row for each run. Memory is the anonymous memory of all nodes together.
///
/// # Errors
/// An append fails, or a node ends.
pub async fn run(args: &SubscribersArgs) -> anyhow::Result<()> {
    println!(
        "| reading | stalled | refused | MiB empty | MiB subscribed | MiB after | delivery p50 | p99 \
         | reading, ended |\n|---|---|---|---|---|---|---|---|---|"
    );
    // Its connections move only while it is driven.
    let frozen = Builder::new_current_thread().enable_all().build()?;
    let result =
        print_row(args, &frozen, 0).await.and(print_row(args, &frozen, args.connections / 2).await);
    frozen.shutdown_background();
    result
}

async fn print_row(
    args: &SubscribersArgs,
    frozen: &Runtime,
    stalled_connections: u8,
) -> anyhow::Result<()> {
    let folder = scratch(None)?;
    let mut target = Target::start(1, 3, folder.path())?;
    target.ready().await?;
    let empty_mib = target.processes()?.anonymous()? >> 20;
    let each = usize::from(args.subscriptions) / usize::from(args.connections);
    let mut reading = Vec::new();
    let mut stalled = Vec::new();
    for nth in 0..args.connections {
        let open = async {
            let client = target.client_from(2 + nth)?;
            anyhow::Ok(join_all((0..each).map(|_| subscribe(&client))).await.into_iter().flatten())
        };
        if nth < stalled_connections {
            stalled.extend(block_in_place(|| frozen.block_on(open))?);
        } else {
            reading.extend(open.await?);
        }
    }
    let refused = each * usize::from(args.connections) - reading.len() - stalled.len();
    let counts = format!("{} | {} | {refused}", reading.len(), stalled.len());
    let subscribed_mib = target.processes()?.anonymous()? >> 20;

    let started = Instant::now();
    let (read, ()) = tokio::try_join!(
        receive_all(reading, args.events, started),
        write(target.client(0)?, args, started)
    )?;
    let after_mib = target.processes()?.anonymous()? >> 20;
    let [p50, p99] = [0.5, 0.99].map(|at| quantile(&read.delays, at));
    println!(
        "| {counts} | {empty_mib} | {subscribed_mib} | {after_mib} | {p50} | {p99} | {} |",
        read.ended.len()
    );
    if let Some(error) = read.ended.first() {
        eprintln!("a subscription ended: {error:#}");
    }
    Ok(())
}

/// Returns a live subscription, unless it is refused. It never reconnects, so that every failure is counted.
async fn subscribe(client: &Client) -> Option<Subscription> {
    let subscribe = client.subscribe_stream(STREAM).heartbeat(HEARTBEAT);
    let mut subscription = subscribe.give_up_after(Duration::ZERO).start();
    while subscription.next().await?.ok()? != Message::CaughtUp {}
    Some(subscription)
}

async fn write(client: Client, args: &SubscribersArgs, started: Instant) -> anyhow::Result<()> {
    let mut pace = interval(PACE);
    for _ in 0..args.events {
        pace.tick().await;
        client.append(STREAM, timed(started, args.payload)).await.context("append")?;
    }
    Ok(())
}

struct Received {
    /// Microseconds from sending an append until a subscriber has the event.
    delays: Histogram<u64>,
    /// Errors of the subscriptions that did not get all events.
    ended: Vec<anyhow::Error>,
    /// The other subscriptions. They stay open, so that their memory can be measured.
    open: Vec<Subscription>,
}

async fn receive_all(
    subscriptions: Vec<Subscription>,
    events: usize,
    started: Instant,
) -> anyhow::Result<Received> {
    let receive = |mut subscription| async move {
        let mut delays = Vec::new();
        while delays.len() < events {
            match next_delay_us(&mut subscription, started).await {
                Ok(delay) => delays.push(delay),
                Err(error) => return (delays, Err(error)),
            }
        }
        (delays, Ok(subscription))
    };
    let mut readers: JoinSet<_> = subscriptions.into_iter().map(receive).collect();
    let mut all = Received { delays: empty(), ended: Vec::new(), open: Vec::new() };
    while let Some((delays, end)) = readers.join_next().await.transpose()? {
        delays.into_iter().for_each(|delay| all.delays.saturating_record(delay));
        match end {
            Ok(subscription) => all.open.push(subscription),
            Err(error) => all.ended.push(error),
        }
    }
    Ok(all)
}

async fn next_delay_us(subscription: &mut Subscription, started: Instant) -> anyhow::Result<u64> {
    let next = async {
        loop {
            if let Message::Event(event) =
                subscription.next().await.context("no more messages")??
            {
                return age_us(event, started);
            }
        }
    };
    timeout(ARRIVES_WITHIN, next).await.context("wait for an event")?
}
