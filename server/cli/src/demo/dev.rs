//! `anabranch dev`: the cluster of the demo, or one node of it, without the story.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anabranch_server::config::LogFormat;
use anabranch_server::telemetry::log_to_stderr;
use anyhow::{Context as _, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};

use super::cluster::{Cluster, Plan};
use super::serve::{interrupted, keep_running};
use super::switch::Order;
use super::wan::{self, Map, Profile};
use super::{FIRST_PORT, Folder, NODES};
use super::{login, sight};

/// Longest wait until all nodes serve, and then until the regions are linked.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Run Anabranch on this machine, without any set-up
///
/// Starts one node of region eu, with its console. With `--regions 3` it starts eu, us and asia, with three
/// nodes each. Only this machine can reach them.
#[derive(Debug, clap::Args)]
#[command(after_long_help = wan::help())]
pub struct Args {
    #[command(subcommand)]
    order: Option<Order>,
    /// Number of regions
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|n| n.parse::<usize>()))]
    regions: usize,
    /// Number of shards of each region
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "kafka")]
    shards: u16,
    /// Directory that keeps the events for the next start; without it, they are removed on exit
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Simulate the network delays between real cities
    #[arg(long, value_name = "PROFILE", value_parser = wan::parse_profile)]
    wan: Option<Profile>,
    /// Also serve the Kafka protocol
    #[arg(long)]
    kafka: bool,
    /// Give the nodes a master key, so that events can have subjects that are forgotten later
    #[arg(long, conflicts_with = "shards")]
    master_key: bool,
    /// Turn TLS and access control on, and create the user admin
    #[arg(long)]
    login: bool,
    /// First port of the range in use; clients connect to this port + 1, and each region uses 100 ports
    #[arg(long, global = true, env = "ANABRANCH_DEV_PORT", default_value_t = FIRST_PORT)]
    port: u16,
}

/// Runs the regions until Ctrl-C, or gives an order to regions that run.
///
/// # Errors
/// If a folder or a port cannot be used, or the order is refused.
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    if let Some(order) = args.order {
        println!("{}", order.send(args.port).await?);
        return Ok(ExitCode::SUCCESS);
    }
    log_to_stderr(tracing::Level::ERROR, LogFormat::Text);
    let folder = Folder::of(args.data.as_ref())?;
    let mut map = Map::of_profile(args.wan);
    map.regions.truncate(args.regions);
    let nodes = if args.regions == 1 { 1 } else { NODES };
    let plan = Plan {
        map,
        nodes,
        shards: args.shards,
        folder: folder.path(),
        port: args.port,
        has_kafka: args.kafka,
        has_master_key: args.master_key,
        has_login: args.login,
    };
    let mut cluster = tokio::select! {
        biased;
        () = interrupted() => bail!("interrupted"),
        started = start(&plan) => started?,
    };
    match &args.data {
        Some(data) => println!("Events are kept in {}.\n", data.display()),
        None => println!("Events are removed at the end. To keep them, start with --data DIR.\n"),
    }
    let ran = keep_running(&mut cluster, false).await;
    cluster.drain().await;
    ran.map(|()| ExitCode::SUCCESS)
}

async fn start(plan: &Plan) -> anyhow::Result<Cluster> {
    let cluster = Cluster::open(plan).await?;
    let ready = tokio::time::timeout(READY_WITHIN, cluster.serves()).await;
    ready.with_context(|| format!("the nodes do not serve after {READY_WITHIN:?}"))?;
    // Kept data may have regions that never link up again, and the user needs `dev` to look at them.
    let linked = tokio::time::timeout(READY_WITHIN, sight::linked(&cluster.endpoints())).await;
    linked.unwrap_or_else(|_| {
        eprintln!(
            "warning: the regions are not linked after {READY_WITHIN:?}; see `anabranch status`"
        );
        Ok(())
    })?;
    if plan.has_login {
        login::create_admin(&cluster.endpoints(), cluster.folder()).await?;
    }
    Ok(cluster)
}
