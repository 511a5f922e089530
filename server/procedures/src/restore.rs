//! Makes the data directory of a new node from a backup (docs/adr/0025-backups.md).

mod keys;
mod needed;

use anabranch_backup::{Error, Manifest, Owner, Place, check_continues};
use anabranch_core::{NodeId, Stamp};
use anabranch_server::config::ValidConfig;
use anabranch_server::node::{Copied, Environment, Filled, Restore, RestoreError, Scope};
use anabranch_server::utc::utc;
use anyhow::{Context, Result, anyhow, ensure};

pub use self::keys::SavedKeys;
pub use self::needed::Needed;
use crate::region::{Region, RemoteLog};

/// Time by which the clock of a node may have been ahead of this machine's.
const SKEW_MS: u64 = 60_000;

/// The operator's choices for a restore.
pub struct Order {
    pub scope: Scope,
    /// Address of the backup.
    pub address: String,
    /// Time after which events are left out.
    pub until_ms: Option<u64>,
    /// True if the operator accepts the loss of resident payloads.
    pub lose_payloads: bool,
    pub keys: Option<SavedKeys>,
    /// Region that the node is to join, for [`Scope::Node`].
    pub running: Option<Region>,
}

/// Step of a restore.
#[derive(Debug)]
pub enum Step<'a> {
    /// The restore goes on without these resident payloads.
    LacksPayloads(&'a str),
    /// The log is restored up to the stamp `newest`. `keyless` names the subjects whose keys are missing.
    Restored { owner: &'a Owner, newest: Stamp, keyless: &'a str },
    /// The data directory has this number of keys.
    Keys(usize),
}

/// Restores the data directory of `config`.
pub async fn run(
    config: ValidConfig,
    order: &Order,
    environment: Environment,
    tell: &dyn Fn(Step<'_>),
) -> Result<()> {
    let Order { scope, address, keys, .. } = order;
    let owner = Owner { cluster: config.cluster().to_owned(), region: config.region().clone() };
    let data_dir = config.data_dir().to_owned();
    let until_ms = order.until_ms.unwrap_or(u64::MAX);
    let place = environment.storage.backups(address)?;
    let backups = backups(&place, &config, &owner, order).await?;
    let clock = environment.clock.clone();
    let mut restore = Restore::begin(config, *scope, environment).await?;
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
        check_dated(first, until_ms, clock.unix_ms())?;
    }
    if let Some(payloads) = needed.payloads().filter(|_| *scope == Scope::Installation) {
        ensure!(
            order.lose_payloads,
            "nothing was restored, because {payloads}. Restore a holder instead, or pass --lose-payloads \
             (docs/manage-data/data-residency.md)"
        );
        tell(Step::LacksPayloads(&payloads));
    }
    let refused =
        || format!("nothing was restored; name other keys, or restore {address} without --keys");
    if let Some(keys) = keys {
        keys.check(&needed).await.with_context(refused)?;
    }
    restore.finish().await?;
    tell(Step::Restored { owner: &owner, newest, keyless: &needed.subjects(Needed::NAMED) });
    if let Some(keys) = keys {
        let count = keys.restore(&data_dir).await.context(
            "the log is restored, but not all keys; run `anabranch keys restore` before you start the node",
        )?;
        tell(Step::Keys(count));
    }
    Ok(())
}

/// Returns the place and the manifest of each shard's backup.
async fn backups(
    place: &Place,
    config: &ValidConfig,
    owner: &Owner,
    order: &Order,
) -> Result<Vec<(Place, Manifest)>> {
    let backup = match order.until_ms {
        Some(until_ms) => place.backup_at(until_ms, config.shards()).await.map_err(with_times)?,
        None => place.newest_backup().await?,
    };
    let mut backups = Vec::new();
    for shard in 0..config.shards() {
        let place = backup.of_shard(shard);
        let manifest =
            place.manifest_at(order.until_ms.unwrap_or(u64::MAX)).await.map_err(with_times);
        let manifest =
            if shard == 0 { manifest? } else { manifest.context(format!("shard-{shard}"))? };
        manifest.check_owner(owner)?;
        if let Some(region) = &order.running {
            check_may_join(region, config.node(), shard, &manifest).await?;
        }
        backups.push((place, manifest));
    }
    Ok(backups)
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

/// Checks the backup against the running region. Raft compares terms only, so it could miss another history.
async fn check_may_join(
    region: &Region,
    NodeId(node): NodeId,
    shard: u16,
    manifest: &Manifest,
) -> Result<()> {
    let (_, status) = region.leader(shard).await.context("`--as node` needs a region that runs")?;
    // The backup does not know the nodes that have joined since.
    ensure!(status.nodes.iter().all(|member| member.node != node), RestoreError::UsedId { node });
    Ok(check_continues(&RemoteLog::open(region, shard, None).await?, manifest).await?)
}
