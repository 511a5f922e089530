//! The changes of access in the part of a backup that a restore to an earlier time leaves out.

use anabranch_backup::Place;
use anabranch_server::node::Copied;
use anyhow::{Error, Result};
use futures_util::StreamExt;

use super::commands;
use crate::replay::access::Settings;

/// Returns the settings at the end of the newest backup, and the first error. `--until` also serves to stop before
/// damage, so the rest is read anyway.
pub(super) async fn access(place: &Place) -> (Settings, Option<Error>) {
    let mut settings = Settings::default();
    let error = read(place, &mut settings).await.err();
    (settings, error)
}

async fn read(place: &Place, settings: &mut Settings) -> Result<()> {
    // Access is in the first shard.
    let place = place.newest_backup().await?;
    let manifest = place.manifest().await?;
    let (snapshot, entries) = manifest.parts(0);
    let snapshot = place.read_files(snapshot).map(|chunk| commands(Copied::Snapshot(&chunk?)));
    let mut chunks =
        snapshot.chain(place.read(entries).map(|records| commands(Copied::Records(&records?))));
    let mut read = Ok(());
    while let Some(chunk) = chunks.next().await {
        read = read
            .and(chunk.map(|commands| commands.iter().for_each(|one| settings.take_command(one))));
    }
    read
}
