//! Measures the time from sending an append in one region until a subscriber in another region has the event.
//!
//! Both are in one process, so there is only one clock. Appends are sent one at a time at a steady pace. So
//! this is the delay of the system at rest, without a queue.

use std::time::Duration;

use anabranch_client::{Client, Event, From, Message, NewEvent, Order, Subscription, event};
use anyhow::Context as _;
use bytes::Buf as _;
use hdrhistogram::Histogram;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::target::Target;
use crate::writers::empty;

/// Time between two appends.
const PACE: Duration = Duration::from_millis(20);
/// Longest time for the arrival of an event.
const ARRIVES_WITHIN: Duration = Duration::from_secs(30);

/// Time from sending an append until a subscriber has the event, in microseconds.
#[derive(Debug)]
pub struct Lag {
    /// Delays of a subscriber in regional order.
    pub regional: Histogram<u64>,
    /// Delays of a subscriber in global order, where delivered events are final.
    pub global: Histogram<u64>,
}

/// Writes in the first region and reads in the last. With only one region, both are the same.
///
/// # Errors
/// An append fails, or an event does not arrive.
pub async fn measure(target: &Target, within: Duration) -> anyhow::Result<Lag> {
    let writer = target.client(0)?;
    let reader = target.client(target.regions() - 1)?;
    // With a shared session, the reader would wait for the writer. So these two clients share none.
    let started = Instant::now();
    let count = (within.as_millis() / PACE.as_millis()).max(10) as u64;
    let (regional, ready) = subscribe(&reader, Order::Regional, started, count);
    ready.await.context("the subscriber in regional order ended")?;
    let (global, ready) = subscribe(&reader, Order::Global, started, count);
    ready.await.context("the subscriber in global order ended")?;
    let mut pace = tokio::time::interval(PACE);
    for _ in 0..count {
        pace.tick().await;
        writer.append("lag-1", timed(started, 0)).await?;
    }
    Ok(Lag { regional: regional.await??, global: global.await?? })
}

/// Returns an event whose payload begins with the time since `started`, and is padded to `bytes`.
pub(crate) fn timed(started: Instant, bytes: usize) -> NewEvent {
    let mut payload = (started.elapsed().as_micros() as u64).to_le_bytes().to_vec();
    payload.resize(bytes.max(payload.len()), 0);
    event("Sent").payload(payload)
}

/// Returns the time since [`timed`] made the event.
pub(crate) fn age_us(mut event: Event, started: Instant) -> anyhow::Result<u64> {
    let sent_us = event.payload.try_get_u64_le().context("read the time in the payload")?;
    Ok((started.elapsed().as_micros() as u64).saturating_sub(sent_us))
}

type Arrivals = JoinHandle<anyhow::Result<Histogram<u64>>>;

/// Starts a subscriber at the end of the log. The receiver reports when the subscriber is active, because
/// skipping earlier events does not count as lag.
pub(crate) fn subscribe(
    reader: &Client,
    order: Order,
    started: Instant,
    count: u64,
) -> (Arrivals, oneshot::Receiver<()>) {
    let subscribe = reader.subscribe_category("lag").order(order).from(From::End);
    let (there, ready) = oneshot::channel();
    (tokio::spawn(arrivals(subscribe.start(), there, started, count)), ready)
}

async fn arrivals(
    mut subscription: Subscription,
    there: oneshot::Sender<()>,
    started: Instant,
    count: u64,
) -> anyhow::Result<Histogram<u64>> {
    let mut lag = empty();
    let mut there = Some(there);
    while lag.len() < count {
        let next = tokio::time::timeout(ARRIVES_WITHIN, subscription.next()).await;
        let missing = || format!("event {} of {count} did not arrive", lag.len() + 1);
        match next.with_context(missing)?.with_context(missing)?? {
            Message::Event(event) => lag.saturating_record(age_us(event, started)?),
            Message::CaughtUp => drop(there.take().map(|there| there.send(()))),
            Message::FellBehind | Message::Heartbeat { .. } => {}
        }
    }
    Ok(lag)
}
