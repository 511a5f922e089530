//! Workload of backups. The nodes make them, and the nemesis restores them. In the end, each region's backup is read whole.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_backup::{Place, command_in};
use anabranch_core::{Command, Context};
use anabranch_history::checks::backups::Inspection;
use anabranch_history::checks::residency::marks::Medium;
use anabranch_server::node::Scope;
use anabranch_server::shard::snapshot::commands_in;
use futures_util::TryStreamExt;
use tokio::time::sleep;

use super::hosts::Stage;
use super::workloads::{Program, Setup};
use crate::cluster::{BACKUPS, Cluster, NodeAt, keyring, region_name};

/// Number of looks at a backup that is behind, and the pause between them.
const LOOKS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(2);

/// Returns the program that reads the backup of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, home, .. } = *setup;
    let (shared, mut stages) = (setup.shared.clone(), setup.stages.clone());
    let store = cluster.seat(NodeAt(home, 0)).storage.backups.clone();
    let shards = cluster.shape().shards.unwrap_or(1);
    let sightings = cluster.shape().has_residency.then(|| Arc::clone(cluster.sightings()));
    Box::pin(async move {
        stages.wait_for(|stage| *stage == Stage::Read).await?;
        let Some(due) = shared.lock().frontiers.get(&home).cloned() else { return Ok(()) };
        let region = region_name(home);
        let place = store.open(BACKUPS)?.child(&region).with_keys(Some(keyring()));
        let search = |bytes: &[u8]| {
            sightings.iter().for_each(|all| all.lock().search(&region, Medium::Backups, bytes));
        };
        let mut found = read(&place, shards, &search).await;
        for _ in 1..LOOKS {
            if !found.as_ref().is_ok_and(|found| found.covers(&due)) {
                sleep(PAUSE).await;
                found = read(&place, shards, &search).await;
            }
        }
        let found = found.map_err(|error| format!("{error:#}"));
        shared.lock().reports.backups.insert(region.clone(), Inspection { due, found });
        Ok(())
    })
}

/// Returns the events that follow each other without a hole in the newest backup. Shows all content to `search`.
async fn read(place: &Place, shards: u16, search: &dyn Fn(&[u8])) -> anyhow::Result<Context> {
    let backup = place.newest_backup().await?;
    let mut held = Context::new();
    let mut take = |command: Command| {
        // Nodes refuse an entry that was sequenced after one that never reached the log.
        if let Command::Local { position, placed } = &command
            && *position > held.of_shard(placed.bundle.origin().shard).events()
        {
            return;
        }
        for bundle in command.bundles().iter().map(|placed| &placed.bundle) {
            if bundle.first() == held.seq(bundle.origin()).next() {
                held.advance(bundle.origin(), bundle.last());
            }
        }
    };
    for place in (0..shards).map(|shard| backup.of_shard(shard)) {
        let manifest = place.manifest().await?;
        let (snapshot, entries) = manifest.parts(0);
        for chunk in place.read_files(snapshot).try_collect::<Vec<_>>().await? {
            search(&chunk);
            for command in commands_in(chunk)? {
                // The copy of a part is compressed.
                search(&command.encode());
                take(command);
            }
        }
        for record in place.read(entries).try_concat().await? {
            search(&record.payload);
            command_in(&record).into_iter().for_each(&mut take);
        }
    }
    Ok(held)
}

/// Returns the number of restores, in a run with backups.
pub(super) fn reached(cluster: &Cluster) -> BTreeMap<&'static str, u64> {
    let count =
        |scope| cluster.seats().filter(|seat| seat.restored() == Some(scope)).count() as u64;
    let all = [
        ("a node restored from a backup", count(Scope::Node)),
        ("a region restored from a backup", count(Scope::Region)),
    ];
    all.into_iter().filter(|_| cluster.shape().backs_up).collect()
}
