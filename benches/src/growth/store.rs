//! One node in a folder of its own: fills it, restarts it, and measures it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::{Append, Client, NewEvent, event};
use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::GrowthArgs;
use crate::cpu::{self, Stopwatch};
use crate::disasters::GIVE_UP_AFTER;
use crate::floors::big::start_and_read;
use crate::processes::{Launch, Place};
use crate::target::{Target, scratch};

pub const NODE: Place = Place { region: 0, node: 0 };
pub const MIB: f64 = 1024.0 * 1024.0;
/// Number of events in one append, and of appends on their way.
const BATCH: u64 = 1_000;
const APPENDS: usize = 4;
/// Time over which a node's work is watched. It is longer than the pause between two rounds of compaction.
const LOOK: Duration = Duration::from_millis(600);
/// Share of a core below which a node is at rest.
const AT_REST: f64 = 0.03;
const RESTS_WITHIN: Duration = Duration::from_secs(60);

pub struct Store {
    pub target: Target,
    pub client: Client,
    /// Data folder of the node.
    pub data: PathBuf,
    _folder: TempDir,
}

impl Store {
    pub async fn start(args: &GrowthArgs, launch: Launch) -> anyhow::Result<Self> {
        Self::among(1, args, launch).await
    }

    /// Starts several regions of one node. The store is the first one.
    pub async fn among(regions: usize, args: &GrowthArgs, launch: Launch) -> anyhow::Result<Self> {
        let folder = scratch(args.data.as_deref())?;
        let mut target = Target::launch(regions, 1, folder.path(), launch)?;
        target.ready().await?;
        let data = target.processes()?.data(NODE)?.to_owned();
        Ok(Self { client: target.client(0)?, target, data, _folder: folder })
    }

    /// Appends `event` once for each number, to the stream that `name` gives for it.
    pub async fn fill(
        &self,
        numbers: Range<u64>,
        event: &NewEvent,
        name: fn(u64) -> String,
    ) -> anyhow::Result<()> {
        let mut appends = JoinSet::new();
        for first in numbers.clone().step_by(BATCH as usize) {
            if appends.len() == APPENDS {
                appends.join_next().await.context("an append is on its way")???;
            }
            let append = self.append(first..numbers.end.min(first + BATCH), event, name);
            appends.spawn(append.into_future());
        }
        Ok(appends.join_all().await.into_iter().try_for_each(|done| done.map(drop))?)
    }

    /// Prepares one append of [`fill`](Self::fill). `numbers` must not be empty.
    pub fn append(&self, numbers: Range<u64>, event: &NewEvent, name: fn(u64) -> String) -> Append {
        let first = self.client.append(name(numbers.start), event.clone()).timeout(GIVE_UP_AFTER);
        numbers.skip(1).fold(first, |all, nth| all.and(name(nth), event.clone()))
    }

    /// Stops the node in an orderly way, and starts it again. Returns the seconds from the start to the first read.
    pub async fn restart(&mut self) -> anyhow::Result<f64> {
        self.target.processes()?.stop(NODE).await?;
        self.start_again().await
    }

    /// Does the same as [`restart`](Self::restart) with SIGKILL.
    pub async fn crash(&mut self) -> anyhow::Result<f64> {
        self.target.processes()?.kill(NODE).await?;
        self.start_again().await
    }

    async fn start_again(&mut self) -> anyhow::Result<f64> {
        let took = start_and_read(&mut self.target, "ready-1").await?;
        self.client = self.target.client(0)?;
        self.target.settled(self.client.status().await?.position, GIVE_UP_AFTER).await?;
        Ok(took.as_secs_f64())
    }

    /// Waits until background work has ended, or for [`RESTS_WITHIN`]. Returns the share of a core that the node still uses.
    pub async fn rest(&self) -> anyhow::Result<f64> {
        let began = Instant::now();
        loop {
            let watch = self.stopwatch()?;
            sleep(LOOK).await;
            let share = watch.elapsed()?.div_duration_f64(LOOK);
            if share < AT_REST {
                return Ok(share);
            }
            if began.elapsed() > RESTS_WITHIN {
                eprintln!("the node does not come to rest: it uses {share:.2} of a core");
                return Ok(share);
            }
        }
    }

    /// Fails unless the category has exactly this number of events.
    pub async fn expect(&self, category: &str, events: u64) -> anyhow::Result<()> {
        let read = self.client.read_category(category).timeout(GIVE_UP_AFTER);
        let found = read.collect().await?.len() as u64;
        ensure!(found == events, "{category} has {found} events instead of {events}");
        Ok(())
    }

    pub fn stopwatch(&self) -> anyhow::Result<Stopwatch> {
        Stopwatch::start(self.pid()?)
    }

    /// Returns the bytes of the node's own memory.
    pub fn memory(&self) -> anyhow::Result<f64> {
        Ok(cpu::anonymous(&self.pid()?)? as f64)
    }

    /// Returns the most bytes that were resident since the node's start.
    pub fn peak(&self) -> anyhow::Result<f64> {
        Ok(cpu::peak(&self.pid()?)? as f64)
    }

    fn pid(&self) -> anyhow::Result<String> {
        Ok(self.target.first_pid().context("the node has ended")?.to_string())
    }

    /// Returns the length of each segment in the snapshot.
    pub fn kept(&self) -> anyhow::Result<BTreeMap<PathBuf, u64>> {
        let folder = self.data.join("shard-0/snapshot");
        let mut files =
            if folder.exists() { crate::disk::files(&folder)? } else { BTreeMap::new() };
        files.retain(|path, _| path.extension().is_some_and(|it| it == "seg"));
        Ok(files)
    }

    /// Returns the length of each sealed segment.
    pub fn sealed(&self) -> anyhow::Result<Vec<u64>> {
        let mut files = crate::disk::files(&self.data.join("shard-0/log"))?;
        files.retain(|path, _| path.extension().is_some_and(|it| it == "seg"));
        files.pop_last();
        Ok(files.into_values().collect())
    }
}

/// Returns an event with a payload of this length.
pub fn filler(bytes: usize) -> NewEvent {
    event("Measured").payload(vec![7; bytes])
}

/// Returns one of 10,000 streams. Ten numbers in a row share one.
pub fn busy_stream(nth: u64) -> String {
    format!("busy-{}", nth / 10 % 10_000)
}
