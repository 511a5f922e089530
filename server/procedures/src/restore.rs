//! Makes the data directory of a new node from a backup (docs/adr/0025-backups.md).

mod keys;
mod later;
mod needed;

use anabranch_backup::{Error, Manifest, Owner, Place, check_continues, command_in};
use anabranch_core::{Command, NodeId, Stamp};
use anabranch_server::config::ValidConfig;
use anabranch_server::identity::DataFolder;
use anabranch_server::keys::at_rest::Keyring;
use anabranch_server::node::{
    AfterRestore, Copied, Environment, Filled, Restore, RestoreError, Scope, TimerChoice,
};
use anabranch_server::shard::snapshot::commands_in;
use anabranch_server::utc::utc;
use anyhow::{Context, Result, anyhow, ensure};

pub use self::keys::SavedKeys;
pub use self::needed::Needed;
use crate::region::{Region, RemoteLog};
use crate::replay::access::{LostChange, Settings};
use crate::waiting::WaitingTimers;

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
    /// Choice for the timers of an installation. It is needed if one waits in the backup.
    pub timers: Option<TimerChoice>,
    pub keys: Option<SavedKeys>,
    /// Region that the node is to join, for [`Scope::Node`].
    pub running: Option<Region>,
}

impl Order {
    /// Describes what is restored. Two orders with the same text make the same data directory.
    pub fn describe(&self) -> String {
        let held = if self.timers == Some(TimerChoice::Hold) { ", with timers held" } else { "" };
        self.describe_log() + held
    }

    /// Describes the log that is restored.
    fn describe_log(&self) -> String {
        let until = self.until_ms.map(|ms| format!(" until {}", utc(ms))).unwrap_or_default();
        let part = match self.scope {
            Scope::Node => "a node",
            Scope::Region => "the region",
            Scope::Installation => "the installation",
        };
        format!("restore {part} from {}{until}", self.address)
    }
}

/// Reason why a restore does not go on.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error(
        "timers wait in the backup, and lost events may have cancelled some of them. Run the command again with \
         --hold-timers if you may import those events or this is a rehearsal, or with --fire-timers to let the timers \
         fire. The log is not copied again (docs/develop/timers.md#hold-timers)"
    )]
    TimersWait,
    #[error("the events of the backup begin later, at {}", utc(*.first_ms))]
    BeginsLater { first_ms: u64 },
    #[error(
        "nothing was restored, because {payloads}. Restore a holder instead, or pass --lose-payloads \
         (docs/manage-data/data-residency.md)"
    )]
    LacksPayloads { payloads: String },
    #[error(
        "nothing was restored: the events from {} on have timestamps in the future, because a clock was ahead, \
         so they may have been appended before {}. Omit --until to keep them all, or pass `--until {}` to leave \
         them all out",
        utc(*.first_ms), utc(*.until_ms), utc(*.first_ms - 1)
    )]
    Postdated { first_ms: u64, until_ms: u64 },
}

/// Step of a restore.
#[derive(Debug)]
pub enum Step<'a> {
    /// The restore goes on without these resident payloads.
    LacksPayloads(&'a str),
    /// A change of access came after the restored time.
    Access(&'a LostChange),
    /// The later changes of access could not all be read.
    LacksChanges(&'a anyhow::Error),
    /// The log is restored up to the stamp `newest`. `keyless` names the subjects whose keys are missing.
    Restored { owner: &'a Owner, newest: Stamp, keyless: &'a str },
    /// The data directory has this number of keys.
    Keys(usize),
}

/// Restores the data directory of `config`. Can be repeated until a node has started there.
pub async fn run(
    config: ValidConfig,
    order: &Order,
    environment: Environment,
    tell: &dyn Fn(Step<'_>),
) -> Result<()> {
    let data_dir = config.data_dir().to_owned();
    let finished = Restore::finished(&config, &environment).await;
    let after = match (finished.filter(|it| it.from == order.describe_log()), order.timers) {
        (Some(finished), None) => finished,
        (Some(finished), Some(choice)) => {
            let chosen = finished.with_choice(choice);
            chosen.replace(&config, &environment).await?;
            chosen
        }
        (None, _) => restore_log(config, order, environment, tell).await?,
    };
    if let Some(keys) = &order.keys {
        let count = keys.restore(&data_dir).await.context(
            "the log is restored, but not all keys; run `anabranch keys restore` before you start the node",
        )?;
        tell(Step::Keys(count));
    }
    // Only the whole backup shows this, and it may have taken hours. So the log stays.
    ensure!(!after.lacks_choice, Refused::TimersWait);
    Ok(())
}

async fn restore_log(
    config: ValidConfig,
    order: &Order,
    environment: Environment,
    tell: &dyn Fn(Step<'_>),
) -> Result<AfterRestore> {
    let Order { scope, address, keys, timers, .. } = order;
    let owner = Owner { cluster: config.cluster().to_owned(), region: config.region().clone() };
    let until_ms = order.until_ms.unwrap_or(u64::MAX);
    let place =
        environment.storage.backups(address)?.with_keys(Keyring::read(config.disk_key()).await?);
    let backups = backups(&place, &config, &owner, order).await?;
    let clock = environment.clock.clone();
    DataFolder::clear_if_unused(&*environment.storage.disk(config.data_dir()))
        .context("remove what an interrupted restore has left")?;
    let mut restore = Restore::begin(config, *scope, environment).await?;
    let needed = Needed::default();
    let mut access = Settings::default();
    let mut waiting = WaitingTimers::default();
    let needs_timers = *scope == Scope::Installation && timers.is_none();
    let note = |copied: Copied<'_>| {
        for command in commands(copied)? {
            needed.note_command(&command);
            access.take_command(&command);
            if needs_timers {
                waiting.note(&command);
            }
        }
        Ok(())
    };
    let Filled { newest, left_out } = restore.fill(&backups, until_ms, note).await?;
    if let Some(first) = left_out {
        ensure!(newest > Stamp::ZERO, Refused::BeginsLater { first_ms: first.unix_ms() });
        check_dated(first, until_ms, clock.unix_ms())?;
    }
    if let Some(payloads) = needed.payloads().filter(|_| *scope == Scope::Installation) {
        ensure!(order.lose_payloads, Refused::LacksPayloads { payloads });
        tell(Step::LacksPayloads(&payloads));
    }
    let refused =
        || format!("nothing was restored; name other keys, or restore {address} without --keys");
    if let Some(keys) = keys {
        keys.check(&needed).await.with_context(refused)?;
    }
    let mut changes = Vec::new();
    if order.until_ms.is_some() && *scope == Scope::Installation && !access.is_empty() {
        let (later, error) = later::access(&place).await;
        error.iter().for_each(|error| tell(Step::LacksChanges(error)));
        for change in access.lacks(&later) {
            tell(Step::Access(&change));
            changes.extend(change.remedy());
        }
    }
    let after = AfterRestore {
        from: order.describe_log(),
        hold_timers: *timers == Some(TimerChoice::Hold),
        lacks_choice: !waiting.is_empty(),
        is_installation: *scope == Scope::Installation,
        changes,
    };
    restore.finish(&after).await?;
    tell(Step::Restored { owner: &owner, newest, keyless: &needed.subjects(Needed::NAMED) });
    Ok(after)
}

fn commands(copied: Copied<'_>) -> Result<Vec<Command>> {
    Ok(match copied {
        Copied::Snapshot(chunk) => commands_in(chunk.clone())?,
        Copied::Records(records) => records.iter().filter_map(command_in).collect(),
    })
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
        place.check_key(&manifest).await?;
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
        Refused::Postdated { first_ms, until_ms }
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
