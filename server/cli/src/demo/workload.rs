//! Clients that write in all regions at the same time, with many streams that all regions share.

use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{AppendError, Client, NewEvent, Refusal, RetryKey, event};
use anabranch_core::RegionName;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::ledger::{Answer, Asked, Ids, Ledger, content_of};

/// Number of streams that every region writes to.
/// All streams of the demo begin with `demo_`. This leaves other names free for the commands in the
/// documentation.
const SHARED_STREAMS: u32 = 300;
/// Number of streams that only one region writes to, for each region.
const OWN_STREAMS: u32 = 50;
/// Number of writers in each region.
pub const WRITERS: u32 = 4;
/// Interval between the appends of a writer. If an append takes longer, the next one follows at once.
const PACE: Duration = Duration::from_millis(25);
/// Time that the client tries before it reports *unknown* or *refused*. Then the writer decides what to
/// do.
const TRY: Duration = Duration::from_secs(4);
/// Pause after a refusal, before the same events are sent again.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// Events that are appended together: all of them or none.
#[derive(Debug, Default)]
pub struct Batch {
    parts: Vec<(String, Vec<NewEvent>)>,
    asked: Vec<Asked>,
}

impl Batch {
    /// Adds an event with the next id of the writer.
    pub fn add(
        &mut self,
        ids: &mut Ids,
        stream: &str,
        kind: &str,
        event: NewEvent,
        payload: &[u8],
    ) {
        let id = ids.draw();
        let event = event.payload(bytes::Bytes::copy_from_slice(payload)).id(id);
        self.asked.push(Asked { id, content: content_of(stream, kind, payload) });
        match self.parts.last_mut() {
            Some((last, events)) if last == stream => events.push(event),
            _ => self.parts.push((stream.to_owned(), vec![event])),
        }
    }
    /// Returns the number of events.
    pub fn events(&self) -> usize {
        self.asked.len()
    }

    async fn send(
        &self,
        client: &Client,
        retry_key: Option<RetryKey>,
    ) -> Result<anabranch_client::Appended, AppendError> {
        let (first, rest) = self.parts.split_first().expect("a batch has at least one event");
        let mut append = client.append(first.0.clone(), first.1.clone()).timeout(TRY);
        for (stream, events) in rest {
            append = append.and(stream.clone(), events.clone());
        }
        if let Some(retry_key) = retry_key {
            append = append.retry_of(retry_key);
        }
        append.await
    }
}

/// Client in one region that records its answers.
pub struct Writer {
    client: Client,
    region: RegionName,
    ledger: Arc<Mutex<Ledger>>,
    /// Signal to stop asking for the result of an append.
    give_up: CancellationToken,
}

/// Refusal of an append for a reason that a retry cannot change.
#[derive(Debug, thiserror::Error)]
#[error("an append in {region} was refused")]
pub struct Refused {
    region: RegionName,
    source: AppendError,
}

impl Writer {
    /// Returns a writer in `region`. `give_up` ends its retries, but not an append that is in progress.
    pub fn new(
        client: Client,
        region: RegionName,
        ledger: Arc<Mutex<Ledger>>,
        give_up: CancellationToken,
    ) -> Self {
        Self { client, region, ledger, give_up }
    }

    /// Appends the batch, and repeats it until the result is known. Each retry of an unknown result uses
    /// the same producer sequence, so nothing is written twice.
    ///
    /// # Errors
    /// [`Refused`] if the batch can never be written.
    pub async fn write(&self, batch: &Batch) -> Result<(), Refused> {
        let began = Instant::now();
        let mut retry_key = None;
        loop {
            match batch.send(&self.client, retry_key.clone()).await {
                Ok(appended) => {
                    let at = Instant::now();
                    let asked = &batch.asked[..];
                    let region = &self.region;
                    let first = &appended.first;
                    let latency = at - began;
                    let repeated = appended.repeated;
                    let answer = Answer { region, asked, first, repeated, latency, at };
                    self.ledger.lock().acknowledge(&answer);
                    return Ok(());
                }
                Err(AppendError::Unknown { retry_key: doubted, .. }) => {
                    self.ledger.lock().doubt(&batch.asked);
                    retry_key = Some(doubted);
                }
                Err(error) if is_hopeless(&error) => {
                    self.ledger.lock().refuse();
                    return Err(Refused { region: self.region.clone(), source: error });
                }
                Err(error) => {
                    tracing::debug!(region = %self.region, %error, "an append was refused");
                    self.ledger.lock().refuse();
                    sleep(REFUSED_PAUSE).await;
                }
            }
            if self.give_up.is_cancelled() {
                return Ok(());
            }
        }
    }
}

/// Returns true if a retry cannot help.
fn is_hopeless(error: &AppendError) -> bool {
    use Refusal::{Fenced, Invalid, NotNow, Withheld, WrongRevision};
    match error {
        AppendError::Refused(refusal) => {
            matches!(
                refusal,
                WrongRevision { .. } | Fenced { .. } | Invalid(_) | NotNow(_) | Withheld(_)
            )
        }
        AppendError::Forgotten { .. } => true,
        _ => false,
    }
}

/// Writes small batches to shared and own streams until `stop`.
///
/// # Errors
/// [`Refused`].
pub async fn write_carts(
    writer: Writer,
    mut ids: Ids,
    seed: u64,
    stop: CancellationToken,
) -> Result<(), Refused> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut next = Instant::now() + PACE.mul_f64(rng.random());
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = sleep_until(next) => {}
        }
        next = Instant::now().max(next + PACE);
        writer.write(&cart_batch(&mut rng, &mut ids, &writer.region)).await?;
    }
}

/// Returns one to four events for one stream, or sometimes for each of two streams.
fn cart_batch(rng: &mut SmallRng, ids: &mut Ids, region: &RegionName) -> Batch {
    let mut batch = Batch::default();
    let streams = if rng.random_ratio(1, 8) { 2 } else { 1 };
    for _ in 0..streams {
        let stream = if rng.random_ratio(3, 4) {
            format!("demo_cart-{}", rng.random_range(0..SHARED_STREAMS))
        } else {
            format!("demo_till-{region}-{}", rng.random_range(0..OWN_STREAMS))
        };
        for _ in 0..rng.random_range(1..=4) {
            let kind = if rng.random_ratio(4, 5) { "ItemAdded" } else { "ItemRemoved" };
            let item = rng.random_range(0..1_000_u32);
            let count = rng.random_range(1..5_u32);
            let payload = format!(r#"{{"item":"sku-{item}","count":{count},"at":"{region}"}}"#);
            let new = event(kind).metadata("content-type", "application/json");
            batch.add(ids, &stream, kind, new, payload.as_bytes());
        }
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_writes_the_same_batches_and_regions_meet_on_shared_streams() {
        let batches = |seed: u64, region: &str| {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut ids = Ids::new(1, 1);
            let region = RegionName::new(region).unwrap();
            let mut made = Vec::new();
            for _ in 0..500 {
                let batch = cart_batch(&mut rng, &mut ids, &region);
                assert!((1..=8).contains(&batch.events()));
                made.extend(batch.parts);
            }
            made
        };
        assert_eq!(batches(3, "eu"), batches(3, "eu"));
        let streams = |parts: Vec<(String, Vec<NewEvent>)>| {
            parts.into_iter().map(|(stream, _)| stream).collect::<std::collections::BTreeSet<_>>()
        };
        let eu = streams(batches(3, "eu"));
        let us = streams(batches(4, "us"));
        let both = eu.intersection(&us).count();
        assert!(both > 100, "{both} shared streams");
        assert!(eu.difference(&us).any(|stream| stream.starts_with("demo_till-eu-")));
    }
}
