//! Fetches the backup's copies of the objects that the archive has lost.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_backup::Copies;
use anabranch_log::store::Part;
use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::search::commands_of;
use super::source::Sources;
use crate::config::Backup;
use crate::env::blocking;
use crate::shard::Shard;

/// Time between two looks at what the shards have lost. A look asks no store.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Bytes of parts at which a shard has enough for one manifest. It holds them in memory.
const BATCH_BYTES: u64 = 16 << 20;

/// Runs for ever. Each object is tried once in `backup.every`.
pub(super) async fn fetch_lost(sources: &Sources, settings: &Backup) {
    let mut tried = BTreeMap::<u128, Instant>::new();
    loop {
        sleep(LOOK_EVERY).await;
        tried.retain(|_, at| at.elapsed() < settings.every.0);
        for shard in &sources.shards {
            let mut wanted = shard.wanted_copies();
            wanted.retain(|(id, _)| !tried.contains_key(id));
            if wanted.is_empty() {
                continue;
            }
            let count = fetch(sources, settings, shard, &wanted).await.unwrap_or_else(|error| {
                let error = format!("{error:#}");
                tracing::warn!(error, "could not read a lost object's copy from the backup");
                wanted.len()
            });
            tried.extend(wanted[..count].iter().map(|(id, _)| (*id, Instant::now())));
        }
    }
}

/// Gives a shard one batch. Returns the number of objects in it.
async fn fetch(
    sources: &Sources,
    settings: &Backup,
    shard: &Shard,
    lost: &[(u128, Part)],
) -> Result<usize> {
    let region = sources.place(&settings.to)?;
    let copies = Copies::list(&region).await?;
    let (mut chunks, mut searched, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (id, part) in lost {
        match copies.read(*id).await? {
            Some(chunk) => chunks.push((*id, chunk)),
            None => searched.push((*id, part, commands_of(&region, shard.id().0, part).await?)),
        }
        bytes += part.plain_bytes;
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    let (own, count) = (shard.clone(), chunks.len() + searched.len());
    blocking(move || chunks.into_iter().try_for_each(|(id, it)| own.offer_copy(id, it))).await?;
    searched.into_iter().for_each(|(id, part, commands)| shard.offer_commands(id, part, commands));
    Ok(count)
}
