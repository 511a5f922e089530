//! Does what `anabranch restore` does with a scheduled backup.

use std::path::Path;

use anabranch_server::config::ValidConfig;
use anabranch_server::keys::{FILE, Keys, Master, SavedObject, Sizes};
use anabranch_server::node::{Environment, Restore, Scope};

/// Address of the backups.
pub const BACKUPS: &str = "/backups";
/// Address of the keys of subjects.
pub(super) const SAVED_KEYS: &str = "/keys";

/// Returns the master keys of a node's life. Each life rotates to the other one.
pub(super) fn master_keys(life: u32) -> Master {
    let [first, second] = if life % 2 == 1 { [7, 8] } else { [8, 7] };
    Master::from([first; 32]).or([second; 32].into())
}

/// Fills an empty disk. Returns false if the region has no backup yet.
pub(super) async fn restore(
    config: ValidConfig,
    scope: Scope,
    environment: Environment,
) -> anyhow::Result<bool> {
    let (storage, seeds) = (environment.storage.clone(), environment.seeds.clone());
    let region = config.region().to_string();
    let place = storage.backups(BACKUPS)?.child(&region);
    if place.restorable().await?.is_empty() {
        return Ok(false);
    }
    let backup = place.newest_backup().await?;
    let mut backups = Vec::new();
    for place in (0..config.shards()).map(|shard| backup.of_shard(shard)) {
        let manifest = place.manifest().await?;
        backups.push((place, manifest));
    }
    let mut restore = Restore::begin(config, scope, environment).await?;
    restore.fill(&backups, u64::MAX, |_| Ok(())).await?;
    restore.finish().await?;
    let saved =
        SavedObject { place: storage.backups(SAVED_KEYS)?.child(&region), name: FILE.into() };
    if saved.place.version(FILE).await?.is_some() {
        let disk = storage.disk(Path::new(""));
        let keys = Keys::open(disk, Path::new(FILE), master_keys(1), seeds, Sizes::TINY)?;
        for nth in 0.. {
            let part = saved.part(nth, &master_keys(1)).await?;
            keys.add(&part)?;
            if !part.continues() {
                break;
            }
        }
    }
    Ok(true)
}
