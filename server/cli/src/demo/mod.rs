//! `anabranch demo`: three regions in one process lose a link and a node, and prove that nothing is lost.
//!
//! The demo uses the regions from outside, as any program would: clients write, subscribe and read over
//! gRPC. A [`ledger`] records their answers. At the end, [`proof`] compares the regions with this record.
//!
//! Reading order: [`run`](self::run()) and [`perform`] here, [`cluster`], [`workload`] or [`replay`],
//! [`scenes`], [`gather`], [`folds`], [`proof`], [`rift`].

mod act;
pub mod arrivals;
pub mod cluster;
pub mod dev;
pub mod folds;
mod gather;
pub mod ledger;
mod login;
mod patience;
pub mod proof;
pub mod reading;
pub mod replay;
pub mod report;
pub mod rift;
mod scenes;
mod serve;
mod sight;
mod switch;
mod view;
pub mod wan;
pub mod workload;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tempfile::TempDir;

use self::act::Act;
use self::cluster::{Cluster, Plan};
use self::replay::History;
use self::report::Report;
use self::wan::{Map, Profile};
use anabranch_server::env::{OsSeeds, Seeds as _};

/// Number of nodes in each region.
const NODES: u16 = 3;
/// Default for the first port to try.
const FIRST_PORT: u16 = 7_100;

/// Flags of `anabranch demo`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = wan::help())]
pub struct DemoArgs {
    /// Replay the events of this file, each in its own region; it has any form that `import` reads
    #[arg(long, value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// Keep the regions running after the report, until Ctrl-C
    #[arg(long)]
    pub serve: bool,
    /// Simulate the network delays between real cities; see the profiles below
    #[arg(long, value_name = "PROFILE", value_parser = wan::parse_profile)]
    pub wan: Option<Profile>,
    /// Number of seconds to write events; with 0, the demo writes nothing, or replays the file as fast as
    /// possible
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub seconds: u64,
    /// Empty directory for the nodes' data; without it, the demo uses a temporary directory and removes it
    /// afterwards
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Seed for the generated events; random if not given
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// First port to try; the demo uses the first free range of ports from there
    #[arg(long, value_name = "PORT", default_value_t = FIRST_PORT)]
    pub port: u16,
}

/// Folder of the demo. A temporary folder is removed at the end if all went well.
enum Folder {
    Given(PathBuf),
    Temporary(TempDir),
}

impl Folder {
    fn of(given: Option<&PathBuf>) -> anyhow::Result<Self> {
        match given {
            Some(given) => Ok(Self::Given(given.clone())),
            None => {
                let made = tempfile::Builder::new().prefix("anabranch-demo-").tempdir();
                Ok(Self::Temporary(made.context("make a temporary directory")?))
            }
        }
    }
    fn path(&self) -> PathBuf {
        match self {
            Self::Given(path) => path.clone(),
            Self::Temporary(folder) => folder.path().to_owned(),
        }
    }
    /// Keeps the folder, so that a problem can be examined.
    fn keep(self) -> PathBuf {
        match self {
            Self::Given(path) => path,
            Self::Temporary(folder) => folder.keep(),
        }
    }
    /// Keeps the folder if it contains anything, since that may show what went wrong.
    fn keep_what_is_there(self) -> Option<PathBuf> {
        let mut inside = std::fs::read_dir(self.path()).ok()?;
        inside.next().map(|_| self.keep())
    }
}

/// Runs the demo and prints its report on standard output.
///
/// Succeeds only if all checks hold.
///
/// # Errors
/// If the demo could not be carried out: a folder or port cannot be used, or a region is not ready in
/// time or cannot be read.
pub async fn run(args: DemoArgs) -> anyhow::Result<ExitCode> {
    let folder = Folder::of(args.data.as_ref())?;
    let performed = tokio::select! {
        biased;
        () = serve::interrupted() => bail!("interrupted"),
        performed = perform(&args, folder.path()) => performed,
    };
    let (report, mut cluster) = match performed {
        Ok(performed) => performed,
        Err(error) => {
            return Err(match folder.keep_what_is_there() {
                Some(kept) => {
                    error.context(format!("the nodes' directories are kept in {}", kept.display()))
                }
                None => error,
            });
        }
    };
    println!("{}", if args.json { report.to_json() } else { report.to_text() });
    if args.serve {
        serve::keep_running(&mut cluster, args.json).await?;
    }
    // An orderly stop is only needed if the data is used again.
    if args.serve || args.data.is_some() {
        cluster.drain().await;
    } else {
        cluster.kill().await;
    }
    if report.holds {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("The nodes' directories are kept in {}", folder.keep().display());
    Ok(ExitCode::FAILURE)
}

/// Starts the regions, writes events, causes failures, repairs them and checks everything. Leaves the
/// regions running.
///
/// # Errors
/// The same as [`run`](self::run()).
pub async fn perform(args: &DemoArgs, folder: PathBuf) -> anyhow::Result<(Report, Cluster)> {
    let history = read_input(args).await?;
    let map = match &history {
        Some(history) => Map::of_regions(history.regions.clone(), args.wan)?,
        None => Map::of_profile(args.wan),
    };
    let plan = Plan {
        map,
        nodes: NODES,
        shards: 1,
        folder,
        port: args.port,
        has_master_key: false,
        has_login: false,
        has_kafka: false,
    };
    let mut cluster = Cluster::start(&plan).await?;
    let seed = args.seed.unwrap_or_else(|| OsSeeds.next_u64());
    let act = Act::new(&cluster, seed, Duration::from_secs(args.seconds));
    let report = act.play(&mut cluster, history).await?;
    Ok((report, cluster))
}

/// Reads the whole input file, on a thread where this does not block other tasks.
async fn read_input(args: &DemoArgs) -> anyhow::Result<Option<History>> {
    let Some(input) = args.input.clone() else { return Ok(None) };
    let read = tokio::task::spawn_blocking(move || History::read(&input)).await?;
    Ok(Some(read?))
}
