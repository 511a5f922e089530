//! Copies the backups of all shards into a data folder that is being restored.

use anabranch_backup::{Manifest, Place, newest_stamp};
use anabranch_core::Stamp;
use anabranch_log::Record;
use bytes::Bytes;
use futures_util::TryStreamExt;

use super::Restore;

/// Part of a backup that is about to be written.
pub enum Copied<'a> {
    /// Chunk of the snapshot with which the backup begins.
    Snapshot(&'a Bytes),
    /// Entries of the log.
    Records(&'a [Record]),
}

/// Times at which the restored history ends.
#[derive(Debug, Clone, Copy)]
pub struct Filled {
    /// Stamp of the newest event that was written.
    pub newest: Stamp,
    /// Stamp of the first event that was left out.
    pub left_out: Option<Stamp>,
}

impl Restore {
    /// Writes the backup of each shard, up to the first entry with an event after `until_ms`. Shows each part to `note`.
    ///
    /// # Errors
    /// A backup cannot be read or written, or `note` has failed.
    pub async fn fill(
        &mut self,
        backups: &[(Place, Manifest)],
        until_ms: u64,
        mut note: impl FnMut(Copied<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Filled> {
        let mut all = Filled { newest: Stamp::ZERO, left_out: None };
        for (shard, (place, manifest)) in backups.iter().enumerate() {
            if shard > 0 {
                self.next_shard().await?;
            }
            let one = self.fill_shard(place, manifest, until_ms, &mut note).await?;
            all.newest = all.newest.max(one.newest);
            all.left_out = all.left_out.into_iter().chain(one.left_out).min();
        }
        Ok(all)
    }

    async fn fill_shard(
        &mut self,
        place: &Place,
        manifest: &Manifest,
        until_ms: u64,
        note: &mut impl FnMut(Copied<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Filled> {
        let (snapshot, entries) = manifest.parts(0);
        let mut filled = Filled { newest: Stamp::ZERO, left_out: None };
        if let Some(stamp) = manifest.begins_at() {
            let mut filling = self.begin_snapshot()?;
            let mut chunks = place.read_files(snapshot);
            while let Some(chunk) = chunks.try_next().await? {
                note(Copied::Snapshot(&chunk))?;
                filling.push(chunk)?;
            }
            self.end_snapshot(filling).await?;
            filled.newest = stamp;
        }
        let mut chunks = place.read(entries);
        while filled.left_out.is_none()
            && let Some(mut records) = chunks.try_next().await?
        {
            for (nth, record) in records.iter().enumerate() {
                let Some(stamp) = newest_stamp(record) else { continue };
                if stamp.unix_ms() > until_ms {
                    filled.left_out = Some(stamp);
                    records.truncate(nth);
                    break;
                }
                filled.newest = filled.newest.max(stamp);
            }
            note(Copied::Records(&records))?;
            self.append(records).await?;
        }
        Ok(filled)
    }
}
