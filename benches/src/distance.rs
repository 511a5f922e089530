//! Measures what several regions cost beyond their copies.

mod delivery;
mod traffic;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_harness::proxy::Links;
use anabranch_server::config::{Config, ReplicationCompression};
use anyhow::Context as _;
use clap::{Args, ValueEnum, value_parser};
use tempfile::TempDir;

use crate::processes::{FIRST_PORT, Launch};
use crate::target::{Target, scratch};
use crate::writers::{self, Load};

/// Longest time until all regions hold all events.
const SETTLES_WITHIN: Duration = Duration::from_secs(120);
/// Number of writers in all regions together, for the CPU.
const WRITERS: usize = 48;
/// Appends before the CPU is measured. A new node pays for each page of memory, until its caches are full.
const WARM_UP_APPENDS: u64 = 4_000;

/// Cases and their settings.
#[derive(Debug, Clone, Args)]
pub struct DistanceArgs {
    /// Cases to run
    #[arg(required = true)]
    cases: Vec<Case>,
    /// `traffic`: history as NDJSON, compressed with zstd
    #[arg(long, required_if_eq("cases", "traffic"))]
    file: Option<PathBuf>,
    /// Seconds of writing for each figure
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Binary of the nodes [default: the one beside this program]
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Line of TOML for the nodes; can be repeated [default: the compression of nodes with access control]
    #[arg(long)]
    set: Vec<String>,
    /// First of the 300 ports that the nodes use
    #[arg(long, default_value_t = FIRST_PORT, value_parser = value_parser!(u16).range(1..65_000))]
    port: u16,
    /// Folder for the data [default: the system's temporary folder]
    #[arg(long)]
    data: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Case {
    /// Bytes between the regions for each event and receiving region, over the event's own bytes
    Traffic,
    /// CPU for each stored copy in three regions, over that in one
    Cpu,
    /// Time from an append to its delivery, over what the distances demand
    Delivery,
}

/// Running regions.
struct Regions {
    target: Target,
    /// Proxies between each pair of regions, if they were asked for.
    links: Vec<((usize, usize), Links)>,
    _folder: TempDir,
}

impl DistanceArgs {
    fn writing(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    async fn start(
        &self,
        regions: usize,
        nodes: u16,
        has_proxies: bool,
    ) -> anyhow::Result<Regions> {
        let mut common =
            Config::parse(Path::new(""), &self.set.join("\n")).context("read --set")?;
        if self.set.is_empty() && self.binary.is_none() {
            common.replication_compression = Some(ReplicationCompression::PerProducer);
        }
        let launch = Launch { binary: self.binary.clone(), common, first_port: self.port };
        let folder = scratch(self.data.as_deref())?;
        let mut target = Target::launch(regions, nodes, folder.path(), launch)?;
        target.ready().await?;
        let mut links = Vec::new();
        let pairs = (0..regions).flat_map(|one| (one + 1..regions).map(move |other| (one, other)));
        for (one, other) in pairs.filter(|_| has_proxies) {
            links.push(((one, other), target.processes()?.insert_proxies(one, other).await?));
        }
        target.ready().await?;
        Ok(Regions { target, links, _folder: folder })
    }
}

/// Prints a row for each figure.
///
/// # Errors
/// A call fails, or the regions do not come to hold the same events.
pub async fn run(args: &DistanceArgs) -> anyhow::Result<()> {
    println!("| figure | ratio | measured |\n|---|---|---|");
    for case in &args.cases {
        match case {
            Case::Traffic => traffic::measure(args).await?,
            Case::Cpu => cpu(args).await?,
            Case::Delivery => delivery::measure(args).await?,
        }
    }
    Ok(())
}

fn print_row(figure: &str, ratio: f64, measured: &str) {
    println!("| {figure} | {ratio:.2} | {measured} |");
}

async fn cpu(args: &DistanceArgs) -> anyhow::Result<()> {
    for batch in [100, 1] {
        let one = cpu_of_a_copy(args, 1, batch).await?;
        let three = cpu_of_a_copy(args, 3, batch).await?;
        let figure = format!("CPU of a copy, three regions over one, appends of {batch}");
        print_row(&figure, three / one, &format!("{three:.2} and {one:.2} µs"));
    }
    Ok(())
}

/// Returns the microseconds that all nodes need for an event, for each node.
async fn cpu_of_a_copy(args: &DistanceArgs, regions: usize, batch: usize) -> anyhow::Result<f64> {
    let running = args.start(regions, 3, false).await?;
    let target = &running.target;
    let load = Load {
        batch,
        clients: WRITERS / regions,
        payload: 256,
        within: args.writing(),
        at_most: u64::MAX,
    };
    let warm_up = Load { within: SETTLES_WITHIN, at_most: WARM_UP_APPENDS, ..load };
    let held =
        target.settled(writers::write(target, warm_up).await?.events, SETTLES_WITHIN).await?;
    let before = target.used()?;
    let written = writers::write(target, load).await?;
    target.settled(held + written.events, SETTLES_WITHIN).await?;
    Ok((target.used()? - before).each(written.events * 3 * regions as u64).nodes)
}
