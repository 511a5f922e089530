//! Traits through which every store is measured.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use async_trait::async_trait;
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use crate::catch_up::Sites;
use crate::writers::Writer;

/// Longest time until a store accepts its first write.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Longest time for one attempt to write while waiting for the first accepted write.
const TRY_WITHIN: Duration = Duration::from_millis(500);
const TRY_EVERY: Duration = Duration::from_millis(5);

/// Store that can be started.
#[async_trait]
pub trait Peer: Send + Sync {
    /// Returns the name for the tables.
    fn name(&self) -> &'static str;
    /// Returns the number of server nodes. Each holds all events.
    fn nodes(&self) -> u16 {
        1
    }
    /// Returns how to install the store, if it is not installed.
    fn missing(&self) -> Option<String>;
    /// Starts the servers with the data in `folder`. Returns before they answer.
    ///
    /// # Errors
    /// A process cannot be started.
    async fn start(&self, folder: &Path) -> anyhow::Result<Box<dyn Running>>;
    /// Starts one server, if the store has tags and conditions. Servers with different `nth` can run at once.
    ///
    /// # Errors
    /// A process cannot be started.
    fn start_with_tags(
        &self,
        _folder: &Path,
        _nth: u16,
    ) -> anyhow::Result<Option<Box<dyn Running>>> {
        Ok(None)
    }
    /// Returns the pairs of sites that are measured. In each pair, the second site receives the writes of the
    /// first, and the first continues without the second. Most stores have no pairs.
    fn pairs(&self) -> Vec<Box<dyn Pair>> {
        Vec::new()
    }
}

/// Two sites of a store that can be started.
pub trait Pair: Send + Sync {
    /// Returns the name for the tables.
    fn name(&self) -> &'static str;
    /// Starts both sites in a new folder. Returns before they answer.
    ///
    /// # Errors
    /// A process cannot be started.
    fn start(&self, folder: &Path) -> anyhow::Result<Box<dyn Sites>>;
}

/// Store with running servers. Dropping the value kills them.
#[async_trait]
pub trait Running: Send + Sync {
    /// Returns the ids of the started processes, one for each node, in order.
    ///
    /// # Errors
    /// A process has ended.
    fn pids(&self) -> anyhow::Result<Vec<u32>>;
    /// Creates the table or stream for the events, unless it exists.
    ///
    /// # Errors
    /// The store does not answer yet, or refuses.
    async fn prepare(&self) -> anyhow::Result<()> {
        Ok(())
    }
    /// Returns a writer with its own connection.
    ///
    /// # Errors
    /// No node answers.
    async fn writer(&self) -> anyhow::Result<Box<dyn Writer>>;
    /// Reads every event with its payload, with one reader. Returns the number of events.
    ///
    /// # Errors
    /// Reading fails, or the store's own numbers show that an event was skipped or repeated.
    async fn replay(&self) -> anyhow::Result<u64>;
    /// Returns a subscriber that is already active and starts at the end. It receives the events of the
    /// stream [`LAG_STREAM`].
    ///
    /// # Errors
    /// No node answers.
    async fn subscriber(&self) -> anyhow::Result<Box<dyn Subscriber>>;
    /// Returns the index of the leader's process in [`Running::pids`]. With one node, that is 0.
    ///
    /// # Errors
    /// No node is the leader, or the store has no leader.
    async fn leader(&self) -> anyhow::Result<usize> {
        Ok(0)
    }
    /// Creates a durable consumer group. It receives the events of [`JOBS`] that are appended later.
    ///
    /// # Errors
    /// The store refuses, or has no consumer groups.
    async fn create_group(&self, name: &str) -> anyhow::Result<()> {
        bail!("cannot create {name}: the store has no consumer groups")
    }
    /// Returns a new member of a group, with its own connection.
    ///
    /// # Errors
    /// No node answers, or the store has no consumer groups.
    async fn member(&self, group: &str) -> anyhow::Result<Box<dyn Member>> {
        bail!("cannot join {group}: the store has no consumer groups")
    }
    /// Returns a client for tags and conditions, with its own connection.
    ///
    /// # Errors
    /// No node answers, or the store has no tags.
    async fn decider(&self) -> anyhow::Result<Box<dyn Decider>> {
        bail!("the store has no tags")
    }
}

/// Event with one tag.
pub struct Tagged {
    /// Tag of the event.
    pub tag: String,
    /// Payload of the event.
    pub payload: Bytes,
}

/// Client that reads by tag, and appends under conditions. Each method fails if the store does.
#[async_trait]
pub trait Decider: Send {
    /// Appends a batch without a condition.
    async fn append_all(&mut self, events: Vec<Tagged>) -> anyhow::Result<()>;
    /// Reads the events that have a tag. Returns their number, and the cursor of the read.
    async fn read(&mut self, tag: &str) -> anyhow::Result<(u64, Bytes)>;
    /// Appends an event, unless one with its tag exists after the cursor. Returns true if it was appended.
    async fn append_if(&mut self, event: Tagged, after: Option<Bytes>) -> anyhow::Result<bool>;
}

/// Category whose events [`Member`]s receive.
pub const JOBS: &str = "job";

/// Member of a consumer group.
#[async_trait]
pub trait Member: Send {
    /// Fetches up to `most` events, and returns their receipts. There may be none.
    ///
    /// # Errors
    /// The connection ends, or the store refuses.
    async fn fetch(&mut self, most: usize) -> anyhow::Result<Vec<Bytes>>;
    /// Marks at least one event as done, and waits until the store confirms it.
    ///
    /// # Errors
    /// As [`Member::fetch`].
    async fn settle(&mut self, receipts: Vec<Bytes>) -> anyhow::Result<()>;
}

/// Stream whose events [`Subscriber`]s receive.
pub const LAG_STREAM: &str = "lag-1";

/// Receiver of new events.
#[async_trait]
pub trait Subscriber: Send {
    /// Returns the payload of the next event.
    ///
    /// # Errors
    /// The connection ends.
    async fn next(&mut self) -> anyhow::Result<Bytes>;
}

/// Waits until a new store accepts a write.
///
/// # Errors
/// The last failure, if the store does not accept a write in time.
pub async fn ready(peer: &dyn Running) -> anyhow::Result<()> {
    until(async || peer.prepare().await.context("prepare")).await?;
    takes_a_write(peer).await?;
    Ok(())
}

/// Waits until a store that was set up before accepts a write. Returns the time that this took.
///
/// # Errors
/// The last failure, if the store does not accept a write in time.
pub async fn takes_a_write(peer: &dyn Running) -> anyhow::Result<Duration> {
    until(async || {
        let mut writer = peer.writer().await.context("connect")?;
        writer.append("ready-1", vec![Bytes::from_static(b"ready")]).await.context("write")
    })
    .await
}

/// Repeats an attempt until it succeeds. Returns the time that this took.
///
/// # Errors
/// The last failure, if no attempt succeeds in time.
pub async fn until(mut tries: impl AsyncFnMut() -> anyhow::Result<()>) -> anyhow::Result<Duration> {
    let began = Instant::now();
    loop {
        let failed = match timeout(TRY_WITHIN, tries()).await {
            Ok(Ok(())) => return Ok(began.elapsed()),
            Ok(Err(failed)) => failed,
            Err(_) => anyhow::anyhow!("no answer within {TRY_WITHIN:?}"),
        };
        if began.elapsed() > READY_WITHIN {
            return Err(failed.context(format!("no attempt succeeded within {READY_WITHIN:?}")));
        }
        sleep(TRY_EVERY).await;
    }
}

/// Returns how to get the executable at `path`, if it does not exist.
pub fn fetched(path: &Path) -> Option<String> {
    let there = path.is_file();
    (!there).then(|| format!("{} does not exist: run benches/peers.sh", path.display()))
}

/// Returns the folder where `benches/peers.sh` puts the stores.
pub fn peers_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/peers")
}
