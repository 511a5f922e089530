//! Takes copies of the lost objects of the archive, or gives their events up (ADR 0051).

use std::io;
use std::ops::Range;

use anabranch_core::{Command, Region};
use anabranch_log::store::{Part, commands_in_copy};
use bytes::Bytes;

use crate::Shard;
use crate::apply::remedies::Remedy;
use crate::apply::snapshot::{Chunk, SnapshotError};

/// Reason why the events of an object are not given up.
#[derive(Debug, thiserror::Error)]
pub enum GiveUpError {
    /// The name is wrong, or the part has been replaced.
    #[error("the log has no part of that name; `anabranch archive verify` lists the lost ones")]
    Unknown,
    /// The object may still be whole.
    #[error("the archive does not tell whether the object is lost: {0}")]
    Unreachable(#[from] io::Error),
    /// Nothing is lost.
    #[error("the object is whole")]
    Whole,
    /// The leader has yet to find that the backup lacks it.
    #[error("the backup may have a copy, which the leader then puts back; see `anabranch status`")]
    MayBeInBackup,
    /// The backup's events cannot be put back, because purged ones would return with them.
    #[error(
        "the backup has these events, from before a purge; restore it (docs/recover/backup-and-restore.md)"
    )]
    OnlyRestorable,
    /// The regions would end with different histories.
    #[error(
        "the installation has or had other regions. Run `anabranch regions rebuild` to get the events from them; if they \
         lack them too, `anabranch salvage` saves the rest"
    )]
    OtherRegions,
    /// Later events would get other places in the global order.
    #[error(
        "its events interleave with those of another shard or incarnation; `anabranch salvage` saves the rest"
    )]
    Interleaved,
}

impl Shard {
    /// Returns the lost parts whose copies this node could use now, with the ids of their objects.
    pub fn wanted_copies(&self) -> Vec<(u128, Part)> {
        if !self.leads() || self.state().lost_parts.has_remedies() {
            return Vec::new();
        }
        let lost = self.state().store().lost_parts().into_iter();
        lost.filter_map(|part| Some((part.object_id()?, part))).collect()
    }

    /// Takes the backup's copy of a lost object.
    ///
    /// # Errors
    /// The chunk is damaged.
    pub fn offer_copy(&self, id: u128, chunk: Bytes) -> Result<(), SnapshotError> {
        let (_, Chunk::Part(copy)) = Chunk::decode(chunk)? else {
            return Err(SnapshotError::Invalid { what: "the chunk has no part" });
        };
        self.state().lost_parts.add(id, Remedy::Copy(commands_in_copy(copy)?));
        Ok(())
    }

    /// Takes the commands that a lost part was made from, or the news that the backup lacks them. Compaction removes their
    /// deleted payloads again.
    pub fn offer_commands(&self, id: u128, part: &Part, commands: Option<Vec<Command>>) {
        let lost = &self.state().lost_parts;
        match commands {
            Some(_) if self.state().store().may_have_purged(part) => {
                _ = lost.only_restorable.lock().insert(id)
            }
            Some(commands) => lost.add(id, Remedy::Copy(commands)),
            None => _ = lost.not_in_backup.lock().insert(id),
        }
    }

    /// Gives the events of a lost object up, unless this is a dry run. Returns their positions. Waits for the archive.
    ///
    /// # Errors
    /// [`GiveUpError`].
    pub fn give_up(&self, object: &str, is_dry_run: bool) -> Result<Range<u64>, GiveUpError> {
        let (state, config) = (self.state(), &self.inner.machine.config);
        let mut parts = state.store().archived_parts().into_iter();
        let part = parts.find(|part| part.object_name().is_some_and(|name| name == object));
        let (id, part) =
            part.and_then(|it| Some((it.object_id()?, it))).ok_or(GiveUpError::Unknown)?;
        if !state.store().is_gone(&part)? {
            return Err(GiveUpError::Whole);
        }
        if config.has_backup && !state.lost_parts.not_in_backup.lock().contains(&id) {
            let is_found = state.lost_parts.only_restorable.lock().contains(&id);
            return Err(if is_found {
                GiveUpError::OnlyRestorable
            } else {
                GiveUpError::MayBeInBackup
            });
        }
        if !state.region(is_alone) {
            return Err(GiveUpError::OtherRegions);
        }
        let gap = part.as_gap().filter(|_| config.shards == 1).ok_or(GiveUpError::Interleaved)?;
        if !is_dry_run {
            state.lost_parts.add(id, Remedy::Gap(gap.into()));
        }
        Ok(part.positions())
    }
}

/// Returns true if no other region has written an event, or could.
fn is_alone(region: &Region) -> bool {
    let own = region.origin().map(|own| &own.region);
    let written = region.frontier().iter().map(|(origin, _)| &origin.region);
    written.chain(region.writers()).all(|name| Some(name) == own)
}
