//! Measures the time from sending an append until a subscriber has the event. One writer sends at a steady
//! pace to one subscriber, so this is the delay of a store at rest.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::time::{Instant, interval, timeout};

use super::Run;
use super::append::end;
use super::peer::{LAG_STREAM, Running, ready};
use crate::writers::empty;

/// Time between two appends.
const PACE: Duration = Duration::from_millis(20);
/// Number of appends in one turn.
const COUNT: u64 = 75;
/// Longest time for the arrival of an event.
const ARRIVES_WITHIN: Duration = Duration::from_secs(30);
/// Payload of the event that is written before the subscription.
const FIRST: &[u8] = b"first";

/// Delays of one store in milliseconds, one for each round.
pub struct Lags {
    /// Name of the store.
    pub name: &'static str,
    /// Number of nodes.
    pub nodes: u16,
    /// Medians.
    pub p50_ms: Vec<f64>,
    /// 99th percentiles.
    pub p99_ms: Vec<f64>,
}

impl Run<'_> {
    /// Measures all stores in turn.
    pub async fn lags(&self) -> anyhow::Result<Vec<Lags>> {
        let new = |name, nodes| Lags { name, nodes, p50_ms: Vec::new(), p99_ms: Vec::new() };
        let named = self.peers.iter().map(|peer| new(peer.name(), peer.nodes()));
        let mut lags: Vec<_> = named.collect();
        for round in 1..=self.rounds {
            for (peer, lags) in self.peers.iter().zip(&mut lags) {
                let place = self.place(peer.name());
                let running = peer.start(&place).await?;
                let lag = measure(running.as_ref()).await;
                end(running, &place).await?;
                let lag = lag.with_context(|| format!("{}, round {round}", lags.name))?;
                let ms = |quantile| lag.value_at_quantile(quantile) as f64 / 1e3;
                eprintln!(
                    "  {round} {:<22} p50 {:.2} ms, p99 {:.2} ms",
                    lags.name,
                    ms(0.5),
                    ms(0.99)
                );
                lags.p50_ms.push(ms(0.5));
                lags.p99_ms.push(ms(0.99));
            }
        }
        Ok(lags)
    }
}

async fn measure(running: &dyn Running) -> anyhow::Result<Histogram<u64>> {
    ready(running).await?;
    let mut writer = running.writer().await?;
    // Some stores create a stream's structures with its first event.
    writer.append(LAG_STREAM, vec![Bytes::from_static(FIRST)]).await?;
    let mut subscriber = running.subscriber().await?;
    let started = Instant::now();
    let mut pace = interval(PACE);
    let writing = async {
        for _ in 0..COUNT {
            pace.tick().await;
            let sent_us = started.elapsed().as_micros() as u64;
            let payload = Bytes::copy_from_slice(&sent_us.to_le_bytes());
            writer.append(LAG_STREAM, vec![payload]).await?;
        }
        anyhow::Ok(())
    };
    let reading = async {
        let mut lag = empty();
        let mut last = None;
        while lag.len() < COUNT {
            let next = timeout(ARRIVES_WITHIN, subscriber.next()).await;
            let payload = next.with_context(|| format!("event {} did not arrive", lag.len()))??;
            // The subscription may have begun on a node that did not show this event yet.
            if payload == FIRST && last.is_none() {
                continue;
            }
            let sent_us =
                u64::from_le_bytes(payload[..].try_into().context("read the time in the payload")?);
            ensure!(last < Some(sent_us), "an event came twice or out of order");
            last = Some(sent_us);
            let now_us = started.elapsed().as_micros() as u64;
            lag.saturating_record(now_us.saturating_sub(sent_us));
        }
        Ok(lag)
    };
    let (_, lag) = tokio::try_join!(writing, reading)?;
    Ok(lag)
}
