//! Measures retention, compaction and the archive on one node. The figures are those of docs/deleting.md and
//! docs/archive.md.

use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::{Rule, Scope};
use anyhow::ensure;
use clap::Args;
use hdrhistogram::Histogram;
use tokio::time::Instant;

use crate::disasters::{kill, start};
use crate::disk;
use crate::target::{Target, scratch};
use crate::writers::{self, Load};

/// Single appends whose latency is measured.
const PROBES: Load =
    Load { batch: 1, clients: 1, payload: 64, within: Duration::from_secs(3), at_most: u64::MAX };

/// Size of the store.
#[derive(Debug, Clone, Args)]
pub struct AgeingArgs {
    /// Number of events
    #[arg(long, default_value_t = 10_000_000)]
    pub events: u64,
    /// Bytes of each payload
    #[arg(long, default_value_t = 256)]
    pub payload: usize,
    /// Folder for the data [default: the system's temporary folder]
    #[arg(long)]
    pub data: Option<PathBuf>,
}

/// Prints the cost of a rule. Then fills a node, deletes nine tenths, and moves the rest to an archive in a folder.
///
/// # Errors
/// A call fails, or a read does not get the events that were kept.
pub async fn run(args: &AgeingArgs) -> anyhow::Result<()> {
    let load = Load {
        batch: 100,
        clients: 10,
        payload: args.payload,
        within: Duration::MAX,
        at_most: args.events / 100,
    };
    for most in [None, Some(1_000), None, Some(1_000)] {
        let folder = scratch(args.data.as_deref())?;
        let mut target = Target::start(1, 1, folder.path())?;
        target.ready().await?;
        target
            .client(0)?
            .set_retention(Scope::Category("load".into()), Rule::new(most, None)?)
            .await?;
        let timed =
            Load { within: Duration::from_secs(12), at_most: u64::MAX, payload: 64, ..load };
        let events = writers::write_to_same_streams(&target, timed).await?.events as f64;
        println!(
            "max-events {most:?}: {:.2} us of CPU for each event",
            target.processes()?.cpu()?.as_secs_f64() * 1e6 / events
        );
    }

    let folder = scratch(args.data.as_deref())?;
    let mut target = Target::start(1, 1, folder.path())?;
    target.ready().await?;
    writers::write_to(&target, 0..1, load, |_, nth| {
        format!("{}-{nth}", if nth == 0 { "kept" } else { "gone" })
    })
    .await?;
    let client = target.client(0)?;
    probe(&mut target, "full").await?;
    for stream in client.streams().prefix("gone-").limit(1_000).page("").await?.streams {
        client.delete(stream.name).await?;
    }
    probe(&mut target, "nine tenths deleted").await?;
    restart_with(&mut target, "[log]\ncompact-every = \"1s\"").await?;
    probe(&mut target, "compacting").await?;
    probe(&mut target, "afterwards").await?;
    let kept = read(&target, "the disk").await?;

    let archive = folder.path().join("archive");
    std::fs::create_dir(&archive)?;
    restart_with(&mut target, &format!("[archive]\nto = {archive:?}\nafter = \"0s\"")).await?;
    probe(&mut target, "archived").await?;
    restart_with(&mut target, "").await?;
    for from in ["the archive", "the cache"] {
        ensure!(read(&target, from).await? == kept, "{from} has other events");
    }
    Ok(())
}

/// Starts the node again, with another section in its configuration.
async fn restart_with(target: &mut Target, section: &str) -> anyhow::Result<()> {
    target.ready().await?;
    let nodes = target.processes()?;
    kill(nodes, &nodes.places(0)).await?;
    nodes.reconfigure(0, "[tls]", &format!("{section}\n[tls]"))?;
    start(nodes, &nodes.places(0))?;
    target.ready().await.map(drop)
}

/// Appends single events until the log has stopped shrinking. Prints their latency until then, and the size of the data.
async fn probe(target: &mut Target, stage: &str) -> anyhow::Result<()> {
    let client = target.client(0)?;
    let began = Instant::now();
    let mut all = Histogram::<u64>::new(3)?;
    let mut shrunk = None;
    let mut quiet = 0;
    while quiet < 5 {
        let before = client.status().await?.log_bytes;
        all += writers::write(target, PROBES).await?.latency;
        quiet += 1;
        if client.status().await?.log_bytes < before {
            (quiet, shrunk) = (0, Some((all.clone(), began.elapsed())));
        }
    }
    let (latency, took) = shrunk.unwrap_or((all, began.elapsed()));
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|share| latency.value_at_quantile(share));
    let nodes = target.processes()?;
    let mib = disk::allocated(nodes.data(nodes.places(0)[0])?)? >> 20;
    println!(
        "{stage}: {mib} MiB after {took:.0?}; appends: p50 {p50} us, p99 {p99} us, p99.9 {p999} us"
    );
    Ok(())
}

/// Reads the events that were kept, and returns their number.
async fn read(target: &Target, from: &str) -> anyhow::Result<u64> {
    let client = target.client(0)?;
    client.status().await?;
    let began = Instant::now();
    client.read_category("kept").limit(1).collect().await?;
    let first = began.elapsed();
    let mut events = client.read_category("kept").events();
    let mut count = 0;
    while events.next().await.transpose()?.is_some() {
        count += 1;
    }
    println!(
        "from {from}: the first event after {first:.1?}, all {count} after {:.1?}",
        began.elapsed()
    );
    Ok(count)
}
