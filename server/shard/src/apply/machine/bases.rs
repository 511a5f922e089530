//! Makes bases from the applied state, and replaces that state by a received one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anabranch_core::region::Listing;
use anabranch_core::{Context, ShardId};
use anabranch_log::derived::Checkpoints;
use anabranch_log::derived::heads::Pin;
use anabranch_log::store::Store;
use anabranch_raft::Resume;
use anabranch_views::states::Received;
use bytes::Bytes;

use super::{Checkpointer, compaction, missing, name_of, terms};
use crate::ShardParts;
use crate::apply::base::{Arrived, Base};
use crate::apply::invariants::{Violation, ensure, order_fits, store_equals};
use crate::apply::missing_payloads::Missing;
use crate::apply::snapshot::ViewsFile;

/// A base of this node whose heads are pinned.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pinned {
    pub entry: u64,
    pin: Pin,
}

impl Checkpointer {
    /// Copies the applied state, unless nothing is applied. `with` runs while neither it nor the store can change.
    pub(crate) fn capture<T>(&self, with: impl FnOnce() -> T) -> Option<(Base, Listing, T)> {
        let _saving = self.heads.saving.lock();
        self.copy(with)
    }

    fn copy<T>(&self, with: impl FnOnce() -> T) -> Option<(Base, Listing, T)> {
        let at = self.applying.lock();
        let Resume { index: entry, bytes: resume } = at.clone()?;
        let (order, marks) = self.state.followed();
        self.state.set_heads_apart(self.config.memory.head_table());
        let (region, listing) = self.state.region(|region| (region.snapshot(), region.listing()));
        let beside = with();
        drop(at);
        let region = region.encode().concat().into();
        let horizon = self.state.horizon();
        Some((
            Base { entry, resume, marks: marks.to_vec(), order, horizon, region },
            listing,
            beside,
        ))
    }

    /// Returns the size of the last checkpoint or base that this process wrote.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed) as u64
    }

    /// Makes the base for a purge of the entries before `first_live`. Returns `None` if that is not possible now.
    pub(crate) fn make_base(
        &self,
        horizon: Context,
        first_live: u64,
    ) -> Result<Option<(Pinned, Bytes)>, Violation> {
        // This is the last moment at which the log can repair them.
        if !self.heads.files.check_unpinned() {
            return Ok(None);
        }
        let _saving = self.heads.saving.lock();
        let Some((base, listing, held)) = self.copy(|| self.state.frontier()) else {
            return Ok(None);
        };
        ensure(horizon.covers(&base.horizon), "a purge would lower the horizon")?;
        let base = Base { horizon, ..base };
        order_fits(&base, &held)?;
        if base.entry + 1 < first_live
            || !self.heads.save(&listing)
            || self.put_lacking(base.entry, true).is_err()
        {
            return Ok(None);
        }
        self.put_missing(base.entry);
        self.put_terms(base.entry);
        self.bytes.store(base.region.len(), Ordering::Relaxed);
        let pin = self.heads.files.pin();
        Ok(Some((Pinned { entry: base.entry, pin }, base.encode_pinned(pin))))
    }

    /// Notes that a base is in force, and drops the checkpoints that it replaces. The caller holds `heads.saving`.
    pub(crate) fn based(&self, base: Pinned) {
        self.heads.files.based(base.pin);
        self.begins_at.store(base.entry, Ordering::Relaxed);
        if self.entry.load(Ordering::Relaxed) <= base.entry {
            self.unsaved_bytes.store(0, Ordering::Relaxed);
            if let Err(error) = self.parts.checkpoints.forget(&self.name) {
                tracing::warn!(%error, "could not remove old checkpoints; they are not used");
            }
        }
    }

    /// Replaces the applied state. `switch` must put the snapshot in force in the store. It must not look at the region.
    ///
    /// # Errors
    /// The disk failed, or an invariant is violated. The shard must stop then.
    pub(crate) fn install(
        &self,
        arrived: Arrived,
        missing: Option<Missing>,
        switch: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let shard = self.config.shard;
        let _upkeep = self.upkeep.lock();
        let _tidying = self.heads.tidying.lock();
        let _saving = self.heads.saving.lock();
        let mut at = self.applying.lock();
        let is_later = self.state.region(|old| {
            let new = arrived.region();
            old.origin() != new.origin() || new.frontier().covers(old.frontier())
        });
        ensure(is_later, "a snapshot lacks events that this node has applied")?;
        *at = None;
        // Even a failed attempt ends the purge that is under way.
        self.state.tally().installs.fetch_add(1, Ordering::Relaxed);
        forget_derived(shard, &*self.parts.checkpoints)?;
        self.keep_terms_of(arrived.region().origin());
        self.replace_lacking(arrived.base().entry).map_err(io::Error::other)?;
        let (base, mut region, pin) = arrived.keep();
        self.config.limit(&mut region);
        let born = region.born();
        self.state.replace(&base, || {
            switch()?;
            store_equals(&self.state.store().frontier(), &region)?;
            let files = &self.heads.files;
            files.switch(pin)?;
            region.use_stored_heads(files.stored());
            // Before any reader sees the new state.
            renew_states(shard, &self.parts, pin, self.state.store());
            *self.state.missing_payloads() = missing;
            Ok(region)
        })?;
        self.put_missing(base.entry);
        self.put_terms(base.entry);
        born.into_iter().for_each(|born| self.parts.identity.learn(shard, born));
        self.begins_at.store(base.entry, Ordering::Relaxed);
        *at = Some(Resume { index: base.entry, bytes: base.resume });
        Ok(())
    }
}

fn states_name(shard: ShardId) -> String {
    format!("states-{shard}")
}

/// Removes the checkpoints that may not fit a snapshot of another node.
pub(crate) fn forget_derived(shard: ShardId, checkpoints: &dyn Checkpoints) -> io::Result<()> {
    let names = [
        name_of(shard),
        compaction::name_of(shard),
        states_name(shard),
        missing::name_of(shard),
        terms::name_of(shard),
    ];
    names.iter().try_for_each(|name| checkpoints.forget(name)).map_err(io::Error::other)
}

/// Lets the views begin again, once for each received snapshot. It may have another regional order. They continue from
/// those that have come with it, if it is still in use.
pub(crate) fn renew_states(shard: ShardId, parts: &ShardParts, pin: Pin, store: &Store) {
    let name = states_name(shard);
    if parts.checkpoints.latest(&name).map_or(0, |noted| noted.at) == pin.series {
        return;
    }
    let checkpoints = Arc::clone(&parts.checkpoints);
    let note = move || {
        if let Err(error) = checkpoints.put(&name, pin.series, &[]) {
            tracing::warn!(%error, "the next start builds the views again");
        }
    };
    let attached = store.snapshot().and_then(|snapshot| {
        Some((ViewsFile::open(&*parts.disk, &snapshot.attachment()).ok()?, snapshot))
    });
    let Some((file, snapshot)) = attached else {
        parts.states.replace(None);
        return note();
    };
    let (disk, generation) = (Arc::clone(&parts.disk), snapshot.generation);
    let on_end = move || {
        note();
        // The next purge tries again, or has done it.
        let _ = disk.remove(&snapshot.attachment());
    };
    let received = Received { batches: Box::new(file), generation, on_end: Box::new(on_end) };
    parts.states.replace(Some(received));
}
