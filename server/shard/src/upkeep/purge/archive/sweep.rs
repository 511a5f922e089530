//! The leader's part of a turn that removes objects.

use anabranch_base::env::blocking;
use anabranch_log::store::{ArchiveError, Found, Reader};

use super::Archive;
use crate::Shard;
use crate::exchange::fellows::Fellows;
use crate::upkeep::purge::{Purging, Skipped};

impl Purging {
    /// Removes objects. Returns true if more can go at once.
    pub(super) async fn sweep(
        &mut self,
        archive: &Archive,
        found: &Found,
    ) -> Result<bool, Skipped> {
        let Some((newest, now_ms)) = found.newest.clone().zip(self.clock.unix_ms()) else {
            return Ok(false);
        };
        let (of, own_ms) = (newest.clone(), archive.times.grace.as_millis() as u64);
        let grace_ms = self.ask(archive, move |it| it.grace(&of, own_ms, now_ms)).await?;
        let before_ms = now_ms.saturating_sub(grace_ms);
        let is_due = archive.archiver.lock().needs_sweep(&newest, before_ms);
        let readers = if is_due {
            Some(self.fellows().readers(self.machine.state.store()).await)
        } else {
            None
        };
        let own = self.raft.identity().claim().clone();
        self.ask(archive, move |archiver| {
            let sweep = |readers: Vec<Reader>| archiver.sweep(&newest, &readers, before_ms, now_ms);
            let has_more = readers.map_or(Ok(false), sweep)?;
            if !has_more {
                archiver.check_earlier(&newest, &own, before_ms, now_ms)?;
            }
            Ok(has_more)
        })
        .await
    }
}

impl Shard {
    /// Returns the folders of the archive that this region has left, and that none of its nodes reads any more.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn unused_folders(&self) -> Result<Vec<String>, ArchiveError> {
        let machine = &self.inner.machine;
        let (state, raft) = (self.state(), self.raft());
        let life = state.region(|region| region.origin().cloned());
        let Some((mut archiver, life)) = state.store().archiver().zip(life) else {
            return Ok(Vec::new());
        };
        let readers = Fellows { raft, parts: &machine.parts }.readers(state.store()).await;
        let (own, applied) = (raft.identity().claim().clone(), state.applied().borrow().index);
        blocking(move || {
            archiver.claim(&life, &own)?;
            let newest = archiver.look(&life, applied)?.newest;
            newest.map_or(Ok(Vec::new()), |newest| archiver.unused_folders(&newest, &readers, &own))
        })
        .await
    }
}
