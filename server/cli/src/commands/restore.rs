//! `anabranch restore`.

use std::path::PathBuf;

use anabranch_procedures::restore::{self, Order, Step};
use anabranch_server::config::{Config, Overrides};
use anabranch_server::node::{Environment, Scope};
use anyhow::Result;

use super::backup::{content, saved_keys, scheduled};
use super::members::region_of;
use super::print::clean;
use super::repair::Complete;
use super::{Exit, WrongUsage};

/// Create the data directory of a new node from a backup
///
/// The directory must be empty. Only `--as node` needs an id that the region has never used. A restored region
/// or installation continues under a new incarnation. docs/recover/backup-and-restore.md has all steps.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Default: the scheduled
    /// backups, with their keys
    place: Option<String>,
    /// Part that was lost
    #[arg(long = "as", value_name = "PART")]
    scope: Scope,
    /// Stop before the first event after this time, such as 2026-03-10T14:30:00Z (UTC without an offset); only for an installation,
    /// or for a region with --lose-payloads
    #[arg(long = "until", value_name = "TIME", value_parser = crate::date::date)]
    until_ms: Option<u64>,
    /// Accept the loss of resident payloads: those that the backup lacks, or those after --until; see docs/manage-data/data-residency.md
    #[arg(long)]
    lose_payloads: bool,
    /// Also restore the keys of subjects from this file or object; fail if it lacks one that the events need
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    #[command(flatten)]
    complete: Complete,
    /// With --complete: only show the plan
    #[arg(long, requires = "complete")]
    dry_run: bool,
    /// Configuration file of the new node
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE", default_value = "node.toml")]
    config: PathBuf,
    #[command(flatten)]
    overrides: Overrides,
}

/// Restores the data folder, and says what to do next.
pub async fn run(args: Args) -> Result<Exit> {
    // A holder cannot return with events that the members gave up. Without them, it keeps its earlier payloads.
    let is_cut_holder = args.scope == Scope::Region && args.lose_payloads;
    if args.until_ms.is_some() && args.scope != Scope::Installation && !is_cut_holder {
        let problem = "--until needs `--as installation`: a node or a region would fetch the later events again";
        return Err(WrongUsage(problem.to_owned()).into());
    }
    args.complete.check(args.scope)?;
    let mut config = Config::read(&args.config)?;
    args.overrides.apply(&mut config);
    let has_keys = config.master_key_file.is_some() || !config.master_key_command.is_empty();
    let (address, keys) = match args.place {
        Some(place) => (place, args.keys),
        None => scheduled(&config, args.keys)?,
    };
    let keys = saved_keys(keys.as_deref(), &args.config).await?;
    let valid = config.clone().validate()?;
    let running = (args.scope == Scope::Node).then(|| region_of(&args.config)).transpose()?;
    let Args { scope, until_ms, lose_payloads, .. } = args;
    let order = Order {
        scope,
        address,
        until_ms,
        lose_payloads,
        timers: args.complete.timers(),
        keys,
        running,
    };
    let has_saved_keys = order.keys.is_some();
    let print = |step: Step<'_>| match step {
        Step::LacksPayloads(payloads) => eprintln!(
            "warning: {payloads}. Restore and rebuild their holders next, the one with the newest backup first"
        ),
        Step::Access(change) => println!("{}", clean(&change.to_string())),
        Step::LacksChanges(error) => eprintln!(
            "warning: not all later changes of access can be read, so check `anabranch access list`, and replace \
             passwords again: {}",
            clean(&format!("{error:#}"))
        ),
        Step::Restored { owner, newest, keyless } => {
            println!("restored {}", content(owner, newest));
            if !keyless.is_empty() {
                let subjects = clean(keyless);
                println!(
                    "the events of these subjects cannot be read without their keys: {subjects}"
                );
            }
            if !has_saved_keys && (has_keys || !keyless.is_empty()) {
                println!("a backup has no keys of subjects: run `anabranch keys restore` first");
            }
        }
        Step::Keys(count) => println!("keys in {}: {count}", config.data_dir.display()),
    };
    let restore = async || restore::run(valid.clone(), &order, Environment::system(), &print).await;
    if args.complete.complete {
        let region = region_of(&args.config)?;
        return args
            .complete
            .run((&config, &region), (scope, order.describe()), args.dry_run, restore)
            .await;
    }
    restore().await?;
    println!("{}", next_step(scope, &config));
    Ok(Exit::Done)
}

/// Tells the operator how to go on with a finished data folder.
pub(super) fn next_step(scope: Scope, Config { node, region, backup, .. }: &Config) -> String {
    match scope {
        Scope::Node => format!("start node {node}, and name it in `anabranch members --voters`"),
        Scope::Region => format!(
            "start node {node}, and run `anabranch regions rebuild {region}` in another region"
        ),
        Scope::Installation => {
            let mut steps =
                format!("start node {node}; it removes all other regions, and accepts appends");
            if backup.is_some() {
                steps += "\nunless this is a rehearsal, then run `anabranch backup take-over` in each region, to resume its backups";
            }
            steps
        }
    }
}
