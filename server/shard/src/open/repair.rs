//! Repairs the damage that keeps a shard from starting (ADR 0049).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::errors::causes;
use anabranch_log::store::StoreError;
use anabranch_log::{Log, OpenError, Opened, Repair, Writer};
use anabranch_raft::SupplyError;
use tokio::time::sleep;

use super::resume::{Resumed, await_state};
use crate::apply::machine::Checkpointer;
use crate::apply::snapshot::refetch;
use crate::upkeep::repair::{
    RepairError, forget_compaction, is_marked, mark, marker, met_by_reader, repair_segment, supply,
};
use crate::{ShardConfig, ShardParts};

/// Number of times that the other nodes are asked, and the pause in between. They may be starting too.
const ROUNDS: usize = 10;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// Opens the log, after a repair of each segment that needs one.
pub(super) async fn repaired_log(
    config: &ShardConfig,
    parts: &ShardParts,
) -> Result<(Log, Writer, Opened), OpenError> {
    let dir = config.dir.join("log");
    let mut tried = BTreeSet::new();
    loop {
        let opened = Log::open(Arc::clone(&parts.disk), &dir, config.log.clone());
        let Err(damage @ OpenError::Corrupt { segment, records, .. }) = &opened else {
            return opened;
        };
        let (first, end, damage) = (*segment, records.end, damage.to_string());
        if !tried.insert(first) {
            return opened;
        }
        let repair =
            Repair::of_closed(Arc::clone(&parts.disk), &dir, config.log.log_id, first, end);
        if complete(config, parts, repair, &damage).await.is_err() {
            return opened;
        }
    }
}

/// Completes the repair of a log that nothing else uses yet.
async fn complete(
    config: &ShardConfig,
    parts: &ShardParts,
    repair: io::Result<Repair>,
    damage: &str,
) -> Result<(), RepairError> {
    let complete = async {
        let mut repair = repair?;
        for round in 1..=ROUNDS {
            match supply(config, parts, &mut repair, &config.nodes).await {
                Ok(()) => break,
                Err(SupplyError::Unanswered { .. }) if round < ROUNDS => sleep(ROUND_PAUSE).await,
                // The store then finds entries missing, and asks for a snapshot.
                Err(SupplyError::Purged(_)) if repair.log().is_none() => {
                    return Ok(blocking(move || repair.discard()).await?);
                }
                Err(error) => return Err(error.into()),
            }
        }
        forget_compaction(config, parts)?;
        Ok(blocking(move || repair.finish()).await?)
    };
    let completed: Result<(), RepairError> = complete.await;
    let folder = config.dir.join("log");
    match &completed {
        Ok(()) => {
            tracing::warn!(
                ?folder,
                damage,
                "replaced a damaged segment; check the disk of this node"
            )
        }
        Err(error) => {
            tracing::error!(
                ?folder,
                damage,
                why = causes(error),
                "failed to repair a damaged segment"
            )
        }
    }
    completed
}

/// Does as [`await_state`], after a repair if one is needed. If that fails, a store that opens still serves the events
/// that are whole.
pub(super) async fn repaired_state(
    config: &ShardConfig,
    parts: &ShardParts,
    log: &Log,
) -> Result<Resumed, StoreError> {
    let mut tried = BTreeSet::new();
    let damage = loop {
        let error = match await_state(config, parts, log).await {
            Ok(resumed) if is_marked(config, parts, resumed.state.store()) => {
                break "some of its files cannot be read".to_owned();
            }
            Ok(resumed) => return Ok(resumed),
            Err(StoreError::SnapshotDamaged { what }) => break what,
            Err(error) => error,
        };
        let Some(first) = met_by_reader(log).filter(|first| tried.insert(*first)) else {
            return Err(error);
        };
        let Some(repair) = Repair::of_open(log, first).transpose() else { return Err(error) };
        match complete(config, parts, repair, &causes(&error)).await {
            Ok(()) => {}
            Err(RepairError::Supply(SupplyError::Purged(_))) => break causes(&error),
            Err(_) => return Err(error),
        }
    };
    tracing::warn!(damage, "fetching a snapshot from another node, because a file is damaged");
    let repair = async {
        refetch(config, parts, log).await?;
        anyhow::Ok(parts.checkpoints.forget(&marker(config))?)
    };
    if let Err(error) = repair.await {
        tracing::error!(
            error = format!("{error:#}"),
            "failed to replace the damaged snapshot; start this node again once the others run, or restore a backup"
        );
    }
    await_state(config, parts, log).await
}

/// Repairs the segments in which Raft meets damage while it starts. Raft waits for that.
pub(super) async fn repair_for_raft(machine: &Arc<Checkpointer>) -> Infallible {
    loop {
        sleep(ROUND_PAUSE).await;
        if let Some(first) = met_by_reader(&machine.log)
            && let Err(error) = repair_segment(machine, first, &machine.config.nodes).await
        {
            let file = machine.log.path_of(first);
            tracing::error!(?file, why = causes(&error), "failed to repair a damaged segment");
            if matches!(error, RepairError::Supply(SupplyError::Purged(_))) {
                // This start fails, and the next one fetches a snapshot.
                let _ = mark(machine);
            }
        }
    }
}
