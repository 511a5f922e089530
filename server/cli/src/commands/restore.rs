//! `anabranch restore`.

use std::path::{Path, PathBuf};

use anabranch_backup::{Error, Manifest, Owner, Place, check_continues};
use anabranch_core::{NodeId, RegionName, Stamp};
use anabranch_server::config::{Config, Overrides};
use anabranch_server::env::{Clock, SystemClock};
use anabranch_server::node::{Copied, Environment, Filled, Restore, RestoreError, Scope};
use anabranch_server::utc::utc;
use anyhow::{Context, Result, anyhow, ensure};

use super::backup::{Needed, RemoteLog, content, saved_keys, scheduled};
use super::keys::SavedKeys;
use super::members::Region;
use super::{Exit, WrongUsage};

/// Time by which the clock of a node may have been ahead of this machine's.
const SKEW_MS: u64 = 60_000;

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
    let mut config = Config::read(&args.config)?;
    args.overrides.apply(&mut config);
    let has_keys = config.master_key_file.is_some() || !config.master_key_command.is_empty();
    let (address, keys) = match args.place {
        Some(place) => (place, args.keys),
        None => scheduled(&config, args.keys)?,
    };
    let keys = saved_keys(keys.as_deref(), &args.config).await?;
    let data_dir = config.data_dir.clone();
    let has_schedule = config.backup.is_some();
    let config = config.validate()?;
    let node = config.node();
    let region = config.region().clone();
    let owner = Owner { cluster: config.cluster().to_owned(), region: region.clone() };
    let until_ms = args.until_ms.unwrap_or(u64::MAX);
    let place = Place::open(&address)?;
    let backup = match args.until_ms {
        Some(until_ms) => place.backup_at(until_ms, config.shards()).await.map_err(with_times)?,
        None => place.newest_backup().await?,
    };
    let mut backups = Vec::new();
    for shard in 0..config.shards() {
        let place = backup.of_shard(shard);
        let manifest = place.manifest_at(until_ms).await.map_err(with_times);
        let manifest =
            if shard == 0 { manifest? } else { manifest.context(format!("shard-{shard}"))? };
        manifest.check_owner(&owner)?;
        if args.scope == Scope::Node {
            check_may_join(&args.config, node, shard, &manifest).await?;
        }
        backups.push((place, manifest));
    }

    let mut restore = Restore::begin(config, args.scope, Environment::system()).await?;
    let needed = Needed::default();
    let note = |copied: Copied<'_>| match copied {
        Copied::Snapshot(chunk) => needed.note_snapshot(chunk.clone()),
        Copied::Records(records) => {
            needed.note(records);
            Ok(())
        }
    };
    let Filled { newest, left_out } = restore.fill(&backups, until_ms, note).await?;
    if let Some(first) = left_out {
        ensure!(
            newest > Stamp::ZERO,
            "the events of the backup begin later, at {}",
            utc(first.unix_ms())
        );
        check_dated(first, until_ms, SystemClock::new().unix_ms())?;
    }
    if let Some(payloads) = needed.payloads().filter(|_| args.scope == Scope::Installation) {
        ensure!(
            args.lose_payloads,
            "nothing was restored, because {payloads}. Restore a holder instead, or pass --lose-payloads \
             (docs/manage-data/data-residency.md)"
        );
        eprintln!(
            "warning: {payloads}. Restore and rebuild their holders next, the one with the newest backup first"
        );
    }
    let refused =
        || format!("nothing was restored; name other keys, or restore {address} without --keys");
    if let Some(keys) = &keys {
        keys.check(&needed).await.with_context(refused)?;
    }
    restore.finish().await?;
    println!("restored {}", content(&owner, newest));
    restore_keys(keys.as_ref(), &needed, &data_dir, has_keys).await?;
    println!("{}", next_step(args.scope, node, &region, has_schedule));
    Ok(Exit::Done)
}

/// Copies the keys into the restored directory, or says that they are missing.
async fn restore_keys(
    keys: Option<&SavedKeys>,
    needed: &Needed,
    data_dir: &Path,
    has_master_key: bool,
) -> Result<()> {
    let subjects = needed.subjects(Needed::NAMED);
    if !subjects.is_empty() {
        println!("the events of these subjects cannot be read without their keys: {subjects}");
    }
    if let Some(keys) = keys {
        let count = keys.restore(data_dir).await.context(
            "the log is restored, but not all keys; run `anabranch keys restore` before you start the node",
        )?;
        println!("keys in {}: {count}", data_dir.display());
    } else if has_master_key || !subjects.is_empty() {
        println!("a backup has no keys of subjects: run `anabranch keys restore` first");
    }
    Ok(())
}

/// Refuses to leave out events that are stamped in the future, since they may have been appended before `until_ms`.
/// A time in the future shows that the operator knows of them.
fn check_dated(first_left_out: Stamp, until_ms: u64, now_ms: u64) -> Result<()> {
    let first_ms = first_left_out.unix_ms();
    let future_ms = now_ms + SKEW_MS;
    ensure!(
        first_ms <= future_ms || until_ms >= future_ms,
        "nothing was restored: the events from {} on have timestamps in the future, because a clock was ahead, \
         so they may have been appended before {}. Omit --until to keep them all, or pass `--until {}` to leave \
         them all out",
        utc(first_ms),
        utc(until_ms),
        utc(first_ms - 1)
    );
    Ok(())
}

/// Adds the nearest times that can be restored to the refusal of another one.
fn with_times(error: Error) -> anyhow::Error {
    let Error::Purged { previous, next } = error else { return error.into() };
    let times: Vec<_> = previous.iter().chain([&next]).map(|it| utc(it.unix_ms())).collect();
    anyhow!("{error}, because the region had purged its log; try {}", times.join(" or "))
}

/// Tells the operator how to go on with a finished data folder.
pub(super) fn next_step(
    scope: Scope,
    node: NodeId,
    region: &RegionName,
    has_schedule: bool,
) -> String {
    match scope {
        Scope::Node => format!("start node {node}, and name it in `anabranch members --voters`"),
        Scope::Region => format!(
            "start node {node}, and run `anabranch regions rebuild {region}` in another region"
        ),
        Scope::Installation => {
            let mut steps =
                format!("start node {node}; it removes all other regions, and accepts appends");
            if has_schedule {
                steps += "\nunless this is a trial, then run `anabranch backup take-over` in each region, to resume its backups";
            }
            steps
        }
    }
}

/// Checks the backup against the running region. Raft compares terms only, so it could miss another history.
async fn check_may_join(
    config: &Path,
    NodeId(node): NodeId,
    shard: u16,
    manifest: &Manifest,
) -> Result<()> {
    let region = Region::read(config)?;
    let (_, status) = region.leader(shard).await.context("`--as node` needs a region that runs")?;
    // The backup does not know the nodes that have joined since.
    ensure!(status.nodes.iter().all(|member| member.node != node), RestoreError::UsedId { node });
    Ok(check_continues(&RemoteLog::open(&region, shard, None).await?, manifest).await?)
}
