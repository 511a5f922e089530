//! Measures the time from an append in the first region until a subscriber in each region has the event.

use std::time::Duration;

use anabranch_client::Order;
use anyhow::Context as _;
use futures_util::future::try_join_all;
use tokio::time::{Instant, interval, sleep};

use super::{DistanceArgs, print_row};
use crate::lag::{subscribe, timed};
use crate::target::Target;

/// One-way delays in milliseconds.
const DELAYS: [[u64; 3]; 3] = [[0, 45, 80], [45, 0, 110], [80, 110, 0]];
/// Time in which the sessions learn the new round trips.
const ADAPTING: Duration = Duration::from_secs(3);

/// Returns the least milliseconds until a region can deliver an event of the first one. For the global order, it must also
/// have heard from all regions, and know that a second region holds each earlier event of the first `writers` regions.
fn least_ms(order: Order, region: usize, writers: usize) -> u64 {
    let others = DELAYS[region].into_iter().filter(|ms| *ms > 0);
    let round_trip = others.clone().min().filter(|_| region < writers).map_or(0, |ms| 2 * ms);
    match order {
        Order::Regional => DELAYS[0][region],
        Order::Global => others.fold(round_trip, u64::max),
    }
}

pub(super) async fn measure(args: &DistanceArgs) -> anyhow::Result<()> {
    let running = args.start(3, 1, true).await?;
    for (pair @ (one, other), links) in &running.links {
        links.set_delay(*pair, Duration::from_millis(DELAYS[*one][*other]));
    }
    sleep(ADAPTING).await;
    let rare = ("one region writes once a second", 1, Duration::from_secs(1));
    let busy = ("all write 50 times a second", 3, Duration::from_millis(20));
    for (load, writers, pause) in [rare, busy] {
        let count = (args.writing().as_millis() / pause.as_millis()) as u64;
        let started = Instant::now();
        let mut readers = Vec::new();
        for order in [Order::Regional, Order::Global] {
            for region in (0..3).filter(|region| least_ms(order, *region, writers) > 0) {
                let (arrivals, ready) =
                    subscribe(&running.target.client(region)?, order, started, count);
                ready.await.context("a subscriber has ended")?;
                readers.push((order, region, arrivals));
            }
        }
        try_join_all(
            (0..writers).map(|region| write(&running.target, region, started, pause, count)),
        )
        .await?;
        for (order, region, arrivals) in readers {
            let (ms, least) = (
                arrivals.await??.value_at_quantile(0.5) as f64 / 1e3,
                least_ms(order, region, writers),
            );
            let figure = format!("median delivery in region {region}, {order:?} order, {load}");
            print_row(&figure, ms / least as f64, &format!("{ms:.0} and {least} ms"));
        }
    }
    Ok(())
}

/// Appends at a steady pace. Only the events of the first region are read.
async fn write(
    target: &Target,
    region: usize,
    started: Instant,
    pause: Duration,
    count: u64,
) -> anyhow::Result<()> {
    let client = target.client(region)?;
    let stream = if region == 0 { "lag-1".to_owned() } else { format!("other-{region}") };
    let mut pace = interval(pause);
    for _ in 0..count {
        pace.tick().await;
        client.append(&stream, timed(started, 0)).await?;
    }
    Ok(())
}
