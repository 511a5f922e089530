//! Measures what a missing region costs the other regions. The tables are those of benches/disasters.md.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anabranch_client::{From, Order, event};
use anyhow::Context as _;
use clap::Args;
use tokio::time::{Instant, timeout};

use crate::disasters::{ASIA, EU, GIVE_UP_AFTER, US, kill, operate, start, until};
use crate::target::{Target, scratch};
use crate::writers::{self, Load};
use crate::{cpu, disk};

/// Single appends whose latency is measured.
const PROBES: Load =
    Load { batch: 1, clients: 1, payload: 64, within: Duration::MAX, at_most: 2_000 };

/// Size of the store and of its load.
#[derive(Debug, Clone, Args)]
pub struct AbsenceArgs {
    /// Numbers of events that the region misses, in rising order; each gives a row
    #[arg(long, value_delimiter = ',', default_value = "0,100000,1000000")]
    pub events: Vec<u64>,
    /// Number of events in one append
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub batch: u64,
    /// Let the regions write to the same streams, so that their events conflict
    #[arg(long)]
    pub same_streams: bool,
    /// Number of nodes in each of the three regions
    #[arg(long, default_value_t = 3)]
    pub nodes: u16,
    /// Folder for the data [default: the system's temporary folder]
    #[arg(long)]
    pub data: Option<PathBuf>,
}

/// Seals `eu` while `asia` lacks events of `eu` that `us` holds. Prints the time until the global order of each
/// survivor shows a new event.
///
/// # Errors
/// The store does not recover.
pub async fn seal(args: &AbsenceArgs) -> anyhow::Result<()> {
    println!("| events that `asia` lacks | `remove` is done | global order in `us` | in `asia` |");
    println!("|---|---|---|---|");
    for events in &args.events {
        let folder = scratch(args.data.as_deref())?;
        let mut target = Target::start(3, args.nodes, folder.path())?;
        target.ready().await?;
        let nodes = target.processes()?;
        kill(nodes, &nodes.places(ASIA)).await?;
        fill(&mut target, EU..US, *events, args).await?;
        let nodes = target.processes()?;
        kill(nodes, &nodes.places(EU)).await?;
        // This event comes after all events of `eu`, so only the seal can make it final.
        nodes.endpoints()[US].client()?.append("probe-1", event("Probed")).await?;
        start(nodes, &nodes.places(ASIA))?;
        let began = Instant::now();
        let sealed = async { operate(nodes, &["remove", "eu"]).await.map(|()| began.elapsed()) };
        let shown = async |region: usize| {
            let probes = nodes.endpoints()[region].client()?.subscribe_stream("probe-1");
            let mut probes = probes.order(Order::Global).from(From::Start).start();
            timeout(GIVE_UP_AFTER, probes.next_event()).await?.context("subscribe")??;
            Ok(began.elapsed())
        };
        let (sealed, us, asia) = tokio::try_join!(sealed, shown(US), shown(ASIA))?;
        let [sealed, us, asia] = [sealed, us, asia].map(|time| time.as_secs_f64());
        println!("| {events} | {sealed:.1} s | {us:.1} s | {asia:.1} s |");
    }
    Ok(())
}

/// Writes in `eu` and `us` while `asia` is there, away or parked. Prints the cost for their largest node.
///
/// # Errors
/// An append fails, or a node ends.
pub async fn away(args: &AbsenceArgs) -> anyhow::Result<()> {
    println!("| `asia` is | events | memory | disk | append p99 |");
    println!("|---|---|---|---|---|");
    for (part, is_down, is_parked) in
        [("there", false, false), ("away", true, false), ("suspended", true, true)]
    {
        let folder = scratch(args.data.as_deref())?;
        let mut target = Target::start(3, args.nodes, folder.path())?;
        target.ready().await?;
        let pids = target.pids()?;
        let nodes = target.processes()?;
        let others = [nodes.places(EU), nodes.places(US)].concat();
        if is_down {
            kill(nodes, &nodes.places(ASIA)).await?;
        }
        if is_parked {
            operate(nodes, &["suspend", "asia"]).await?;
        }
        let mut written = 0;
        for events in &args.events {
            let more = events.checked_sub(written).context("--events must be in rising order")?;
            fill(&mut target, EU..ASIA, more, args).await?;
            written = *events;
            let latency = writers::write_in(&target, EU..ASIA, PROBES).await?.latency;
            let p99_ms = latency.value_at_quantile(0.99) as f64 / 1e3;
            let mut memory_mib = 0;
            let mut disk_mib = 0;
            for (place, pid) in others.iter().zip(&pids) {
                memory_mib = memory_mib.max(cpu::anonymous(&pid.to_string())? >> 20);
                disk_mib = disk_mib.max(disk::allocated(target.processes()?.data(*place)?)? >> 20);
            }
            println!("| {part} | {events} | {memory_mib} MiB | {disk_mib} MiB | {p99_ms:.1} ms |");
        }
    }
    Ok(())
}

/// Writes events in these regions, and waits until all nodes of `eu` and `us` hold them.
async fn fill(
    target: &mut Target,
    regions: Range<usize>,
    events: u64,
    args: &AbsenceArgs,
) -> anyhow::Result<()> {
    let load =
        Load { batch: args.batch as usize, clients: 8, at_most: events / args.batch, ..PROBES };
    let before = target.client(EU)?.status().await?.position;
    let name = |region, nth| format!("load-{}-{nth}", if args.same_streams { EU } else { region });
    let all = before + writers::write_to(target, regions, load, name).await?.events;
    let nodes = target.processes()?;
    for place in [nodes.places(EU), nodes.places(US)].concat() {
        until(nodes, &[place], "all events", |status| status.position >= all).await?;
    }
    Ok(())
}
