//! The choice of the generation that restores a time.
//!
//! The oldest one that holds all events of that time is best: a later one may lack events that were deleted since.
//! Only the events decide that. The times in a generation's marker come from a clock, which may have been wrong.

use anabranch_core::Stamp;
use futures_util::TryStreamExt;

use crate::{Error, Manifest, Place, newest_stamp};

impl Place {
    /// Returns the newest generation that can be restored, or this place.
    ///
    /// # Errors
    /// The store fails.
    pub async fn newest_backup(&self) -> Result<Self, Error> {
        let last = self.restorable().await?.pop();
        Ok(last.map_or_else(|| self.clone(), |it| self.child(&it.name())))
    }

    /// Returns the backup that restores a time in a region with so many shards: a generation, or this place.
    ///
    /// # Errors
    /// [`Error::Purged`], and those of [`manifest`](Self::manifest).
    pub async fn backup_at(&self, unix_ms: u64, shards: u16) -> Result<Self, Error> {
        let all = self.restorable().await?;
        let Some(last) = all.last() else { return Ok(self.clone()) };
        'generations: for (nth, generation) in all[..all.len() - 1].iter().enumerate() {
            let backup = self.child(&generation.name());
            for shard in 0..shards {
                let held = backup.of_shard(shard).manifest().await?;
                if held.newest.unix_ms() > unix_ms {
                    continue;
                }
                for later in &all[nth + 1..] {
                    let first = if later.life == generation.life { held.end() } else { 1 };
                    let later = self.child(&later.name()).of_shard(shard);
                    if later.has_events(first, held.newest, unix_ms).await? {
                        continue 'generations;
                    }
                }
            }
            return Ok(backup);
        }
        Ok(self.child(&last.name()))
    }

    /// Returns true if this backup restores an event above the stamp `after` for a time. Entries before `first` have none.
    async fn has_events(&self, first: u64, after: Stamp, unix_ms: u64) -> Result<bool, Error> {
        let mut manifest = self.manifest().await?;
        if manifest.newest.unix_ms() <= unix_ms {
            return Ok(manifest.newest > after);
        }
        let is_too_late =
            |manifest: &Manifest| manifest.begins_at().filter(|it| it.unix_ms() > unix_ms);
        while let Some(next) = is_too_late(&manifest) {
            if manifest.parts(0).0[0].entries.end <= first || after.unix_ms() == unix_ms {
                return Ok(false);
            }
            manifest = match self.earlier(&manifest).await? {
                Some(earlier) if earlier.newest.unix_ms() >= unix_ms => earlier,
                earlier => {
                    let previous = earlier.map_or(after, |it| it.newest.max(after));
                    return Err(Error::Purged { previous: Some(previous), next });
                }
            };
        }
        if manifest.begins_at() > Some(after) {
            return Ok(true);
        }
        let (_, entries) = manifest.parts(0);
        let mut chunks =
            self.read(&entries[entries.partition_point(|it| it.entries.end <= first)..]);
        while let Some(records) = chunks.try_next().await? {
            if let Some(next) = records.iter().filter_map(newest_stamp).find(|it| *it > after) {
                return Ok(next.unix_ms() <= unix_ms);
            }
        }
        Ok(false)
    }
}
