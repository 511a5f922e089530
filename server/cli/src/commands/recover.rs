//! `anabranch recover`.

use std::path::PathBuf;

use anabranch_server::config::{Config, Overrides};
use anabranch_server::node::{Environment, LogEnd, Scope, Survivor};
use anabranch_server::shard::named_categories;
use anyhow::{Context, Result, ensure};

use super::Exit;
use super::members::region_of;
use super::print::clean;

/// Recover a region from one surviving node, after a majority of its disks was lost
///
/// Stop all nodes of the region first. The node keeps all that its disk holds, keys included, and becomes the only
/// voter. docs/runbooks/lost-majority.md has all steps.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Part that has lost its majority
    #[arg(long = "as", value_name = "PART", required_unless_present = "dry_run")]
    part: Option<Part>,
    /// Only show where the log ends
    #[arg(long)]
    dry_run: bool,
    /// Recover the installation although this region lacks resident payloads; see docs/manage-data/data-residency.md
    #[arg(long)]
    lose_payloads: bool,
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
    let has_schedule = config.backup.is_some();
    let config = config.validate()?;
    let node = config.node();
    let region = config.region().clone();
    let survivor = Survivor::open(config, &Environment::system()).await?;
    for (shard, LogEnd { last, unconfirmed }) in survivor.ends().enumerate() {
        println!(
            "shard {shard}: the log ends in term {} with entry {}; entries not known to be committed: {unconfirmed}",
            last.term, last.index
        );
    }
    let Some(part) = args.part.filter(|_| !args.dry_run) else { return Ok(Exit::Done) };
    let running = region_of(&args.config)?.running_with_a_log().await;
    ensure!(
        running.is_empty(),
        "nodes {running:?} still run and hold a log. If they are a majority, nothing needs to be recovered; \
         otherwise stop them first (docs/runbooks/lost-majority.md)"
    );
    let scope = match part {
        Part::Region => Scope::Region,
        Part::Installation => Scope::Installation,
    };
    if scope == Scope::Installation && !args.lose_payloads {
        let withheld = survivor
            .withheld()
            .context("cannot tell if payloads are missing; --lose-payloads skips this check")?;
        ensure!(
            withheld.is_empty(),
            "nothing was recovered, because {region} may lack resident payloads of {}. Recover a holder that has them, \
             or pass --lose-payloads (docs/manage-data/data-residency.md)",
            clean(&named_categories(&withheld))
        );
    }
    survivor.recover(scope).await?;
    println!("recovered region {region} with all these entries; node {node} is its only voter");
    println!("{}", super::restore::next_step(scope, node, &region, has_schedule));
    Ok(Exit::Done)
}
