//! Writers. Each one appends a batch, waits for the acknowledgement, and continues.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anabranch_client::{Append, Client, event};
use async_trait::async_trait;
use bytes::Bytes;
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::target::Target;

/// Number of streams that a writer uses in turn.
const STREAMS: u64 = 64;
/// Type of the events.
const KIND: &str = "Measured";

/// Amount to write.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Number of events in one append.
    pub batch: usize,
    /// Number of writers in each region.
    pub clients: usize,
    /// Size of an event's payload in bytes.
    pub payload: usize,
    /// Longest time of writing.
    pub within: Duration,
    /// Largest number of appends of all writers together. The writers may stop earlier because of it.
    pub at_most: u64,
}

/// Result of writing.
#[derive(Debug)]
pub struct Written {
    /// Number of acknowledged events.
    pub events: u64,
    /// Number of bytes in the payloads, types and stream names.
    pub bytes: u64,
    /// Time from the first append to the last acknowledgement.
    pub took: Duration,
    /// Time from sending an append to its acknowledgement, in microseconds.
    pub latency: Histogram<u64>,
}

/// Connection to a store that appends events.
#[async_trait]
pub trait Writer: Send {
    /// Appends events with these payloads to a stream. Returns when they are acknowledged.
    ///
    /// # Errors
    /// The events are not acknowledged.
    async fn append(&mut self, stream: &str, payloads: Vec<Bytes>) -> anyhow::Result<()>;
    /// Appends one event for each of `streams`, in one batch. A store whose consumer groups ignore streams
    /// puts all events into the first stream.
    ///
    /// # Errors
    /// The events are not acknowledged.
    async fn spread(&mut self, streams: &[String], payload: Bytes) -> anyhow::Result<()> {
        self.append(&streams[0], vec![payload; streams.len()]).await
    }
}

#[async_trait]
impl Writer for Client {
    async fn append(&mut self, stream: &str, payloads: Vec<Bytes>) -> anyhow::Result<()> {
        let events = payloads.into_iter().map(|payload| event(KIND).payload(payload));
        Client::append(self, stream, events.collect::<Vec<_>>()).await?;
        Ok(())
    }
    async fn spread(&mut self, streams: &[String], payload: Bytes) -> anyhow::Result<()> {
        append_to_each(self, streams, &payload).await?;
        Ok(())
    }
}

/// Prepares an append with one event for each of `streams`, which must not be empty.
pub fn append_to_each(client: &Client, streams: &[String], payload: &Bytes) -> Append {
    let one = || event(KIND).payload(payload.clone());
    streams[1..]
        .iter()
        .fold(client.append(&streams[0], one()), |all, stream| all.and(stream, one()))
}

/// Writes to all regions at the same time.
///
/// # Errors
/// The first append that fails. None is expected to.
pub async fn write(target: &Target, load: Load) -> anyhow::Result<Written> {
    write_in(target, 0..target.regions(), load).await
}

/// Writes to the same streams in all regions at the same time. So nearly every event conflicts with others.
///
/// # Errors
/// As [`write()`].
pub async fn write_to_same_streams(target: &Target, load: Load) -> anyhow::Result<Written> {
    write_to(target, 0..target.regions(), load, |_, nth| format!("load-{nth}")).await
}

/// Writes to some regions, given by their numbers.
///
/// # Errors
/// As [`write()`].
pub async fn write_in(
    target: &Target,
    regions: Range<usize>,
    load: Load,
) -> anyhow::Result<Written> {
    write_to(target, regions, load, |region, nth| format!("load-{region}-{nth}")).await
}

/// Writes to some regions. `name` returns the name of a writer, given its region and its number there.
pub(crate) async fn write_to(
    target: &Target,
    regions: Range<usize>,
    load: Load,
    name: impl Fn(usize, usize) -> String,
) -> anyhow::Result<Written> {
    let mut writers: Vec<(String, Box<dyn Writer>)> = Vec::new();
    for region in regions {
        for nth in 0..load.clients {
            writers.push((name(region, nth), Box::new(target.client(region)?)));
        }
    }
    write_by(writers, load).await
}

/// Writes with all of these writers at the same time. The names of each writer's streams begin with its own
/// name.
///
/// # Errors
/// The first append that fails. None is expected to.
pub async fn write_by(
    mut writers: Vec<(String, Box<dyn Writer>)>,
    load: Load,
) -> anyhow::Result<Written> {
    write_and_keep(&mut writers, load).await
}

/// Does the same as [`write_by`], but leaves the writers connected for another run.
pub(crate) async fn write_and_keep(
    writers: &mut Vec<(String, Box<dyn Writer>)>,
    load: Load,
) -> anyhow::Result<Written> {
    let started = Instant::now();
    let left = Arc::new(AtomicU64::new(load.at_most));
    let mut running = JoinSet::new();
    for (name, mut writer) in writers.drain(..) {
        let left = Arc::clone(&left);
        running.spawn(async move {
            (one_writer(&mut *writer, &name, load, started, &left).await, (name, writer))
        });
    }
    let mut latency = empty();
    let mut bytes = 0;
    while let Some(done) = running.join_next().await {
        let (result, writer) = done?;
        writers.push(writer);
        let (own, written) = result?;
        latency.add(&own)?;
        bytes += written;
    }
    let events = latency.len() * load.batch as u64;
    Ok(Written { events, bytes, took: started.elapsed(), latency })
}

/// Returns an empty histogram for microseconds up to a minute, with three digits.
pub fn empty() -> Histogram<u64> {
    Histogram::new_with_max(60_000_000, 3).expect("the bounds are valid")
}

/// Formats a quantile of microseconds for a table. The text is empty if nothing was recorded.
pub fn quantile(us: &Histogram<u64>, quantile: f64) -> String {
    let ms = us.value_at_quantile(quantile) as f64 / 1e3;
    if us.is_empty() { String::new() } else { format!("{ms:.1} ms") }
}

/// Takes one of the remaining appends, which all writers share. Returns false if none is left.
fn take(left: &AtomicU64) -> bool {
    let less = |left: u64| left.checked_sub(1);
    left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
}

/// Runs one writer. Returns the times of its appends, and the number of bytes in its events.
async fn one_writer(
    writer: &mut dyn Writer,
    name: &str,
    load: Load,
    started: Instant,
    left: &AtomicU64,
) -> anyhow::Result<(Histogram<u64>, u64)> {
    let mut payloads = Payloads::new(load.payload);
    let mut latency = empty();
    let mut bytes = 0;
    for nth in 0.. {
        if started.elapsed() >= load.within || !take(left) {
            break;
        }
        let events = payloads.by_ref().take(load.batch).collect();
        let stream = format!("{name}-{}", nth % STREAMS);
        bytes += (load.batch * (load.payload + KIND.len() + stream.len())) as u64;
        let sent = Instant::now();
        writer.append(&stream, events).await?;
        latency.saturating_record(sent.elapsed().as_micros() as u64);
    }
    Ok((latency, bytes))
}

/// Payloads that no store can compress. They are cut from one random block at changing places. So the
/// payloads of a batch differ, and making them costs almost nothing.
struct Payloads {
    block: Bytes,
    at: usize,
    len: usize,
}

/// Number of places that payloads are cut from. It is odd, so that the places do not repeat early.
const PLACES: usize = (1 << 18) - 1;

impl Payloads {
    fn new(len: usize) -> Self {
        let mut block = vec![0; PLACES + len];
        SmallRng::seed_from_u64(7).fill_bytes(&mut block);
        Self { block: block.into(), at: 0, len }
    }
}

impl Iterator for Payloads {
    type Item = Bytes;
    fn next(&mut self) -> Option<Bytes> {
        self.at = (self.at + self.len) % PLACES;
        Some(self.block.slice(self.at..self.at + self.len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_of_the_length_asked_for_and_differ() {
        for len in [0, 1, 256, PLACES + 1] {
            let some: Vec<Bytes> = Payloads::new(len).take(1_000).collect();
            assert!(some.iter().all(|payload| payload.len() == len));
        }
        let some: std::collections::BTreeSet<Bytes> = Payloads::new(256).take(1_000).collect();
        assert_eq!(some.len(), 1_000);
    }
}
