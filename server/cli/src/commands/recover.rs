//! `anabranch recover`.

use std::path::PathBuf;

use anabranch_procedures::survivor::{self, Order};
use anabranch_server::config::{Config, Overrides};
use anabranch_server::node::{Environment, LogEnd, Scope, Survivor};
use anyhow::{Result, ensure};

use super::Exit;
use super::members::region_of;
use super::repair::Complete;

/// Recover a region from one surviving node, after a majority of its disks was lost
///
/// Stop all nodes of the region first. The node keeps all that its disk holds, keys included, and becomes the only
/// voter. docs/runbooks/lost-majority.md has all steps.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Part that has lost its majority
    #[arg(long = "as", value_name = "PART", required_unless_present = "dry_run")]
    part: Option<Part>,
    /// Only show where the log ends, and the plan of --complete
    #[arg(long)]
    dry_run: bool,
    /// Recover the installation although this region lacks resident payloads; see docs/manage-data/data-residency.md
    #[arg(long)]
    lose_payloads: bool,
    #[command(flatten)]
    complete: Complete,
    /// Configuration file of the surviving node
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    #[command(flatten)]
    overrides: Overrides,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Part {
    /// One region, while other regions run
    Region,
    /// The only region, or the last one
    Installation,
}

/// Recovers the data folder, and says what to do next.
pub async fn run(args: Args) -> Result<Exit> {
    let mut config = Config::read(&args.config)?;
    args.overrides.apply(&mut config);
    ensure!(
        config.data_dir.is_dir(),
        "data directory {} does not exist",
        config.data_dir.display()
    );
    let valid = config.clone().validate()?;
    let environment = Environment::system();
    let scope = args.part.map(|part| match part {
        Part::Region => Scope::Region,
        Part::Installation => Scope::Installation,
    });
    if args.dry_run {
        let survivor = Survivor::open(valid.clone(), &environment).await?;
        survivor.ends().enumerate().for_each(|(shard, end)| print_end(shard, end));
    }
    let Some(scope) = scope.filter(|_| !args.dry_run || args.complete.complete) else {
        return Ok(Exit::Done);
    };
    args.complete.check(scope)?;
    let order = Order { scope, lose_payloads: args.lose_payloads, timers: args.complete.timers() };
    let region = region_of(&args.config)?;
    let recover = async || {
        survivor::run(valid.clone(), order, &region, &environment, &print_end).await?;
        let Config { region, node, .. } = &config;
        println!("recovered region {region} with all these entries; node {node} is its only voter");
        if scope == Scope::Installation && order.timers.is_none() {
            eprintln!(
                "note: if timers wait, the node holds them, because lost events may have cancelled some. \
                 `anabranch timers release` lets them fire"
            );
        }
        Ok(())
    };
    if args.complete.complete {
        return args
            .complete
            .run((&config, &region), (scope, order.describe()), args.dry_run, recover)
            .await;
    }
    recover().await?;
    println!("{}", super::restore::next_step(scope, &config));
    Ok(Exit::Done)
}

fn print_end(shard: usize, LogEnd { last, unconfirmed }: LogEnd) {
    println!(
        "shard {shard}: the log ends in term {} with entry {}; entries not known to be committed: {unconfirmed}",
        last.term, last.index
    );
}
