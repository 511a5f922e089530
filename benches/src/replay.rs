//! Reads all events, from the first to the last.

use std::time::Duration;

use anabranch_client::Order;
use anabranch_core::shard::SHARDS_MAX;
use anyhow::ensure;
use tokio::time::Instant;

use crate::target::{CpuUs, Target};

/// Speed of reading everything.
#[derive(Debug, Clone, Copy)]
pub struct Replayed {
    /// Number of events a second.
    pub rate: f64,
    /// Processor microseconds for each event.
    pub cpu_us: CpuUs,
}

/// Reads everything that the first region holds, in one stream.
///
/// # Errors
/// Reading fails, an event is skipped or repeated, or the number of events is not `events`.
pub async fn replay(target: &Target, order: Order, events: u64) -> anyhow::Result<Replayed> {
    let started = Instant::now();
    let before = target.used()?;
    let read = read(target, order).await?;
    let took = started.elapsed();
    let spent = target.used()? - before;
    ensure!(read == events, "read {read} events in {order:?} order instead of {events}");
    Ok(Replayed { rate: read as f64 / took.as_secs_f64(), cpu_us: spent.each(read) })
}

/// Reads everything without measuring the time. Returns the number of events.
///
/// # Errors
/// Reading fails, or an event is skipped or repeated.
pub async fn read(target: &Target, order: Order) -> anyhow::Result<u64> {
    let client = target.client(0)?;
    let mut all = client.read_all().order(order).timeout(Duration::from_secs(30)).events();
    // A regional position counts within its shard.
    let mut read = [0u64; SHARDS_MAX as usize];
    while let Some(event) = all.next().await {
        // Each position is checked, because the speed of a reader that skips or repeats events means nothing.
        let event = event?;
        let place = event.global_position().or_else(|| event.position());
        let shard = if order == Order::Global { 0 } else { event.dot.origin.shard.0 };
        let next = &mut read[usize::from(shard)];
        ensure!(
            place == Some(*next),
            "event {} arrived at position {place:?} instead of {next}",
            event.dot
        );
        *next += 1;
    }
    Ok(read.iter().sum())
}
