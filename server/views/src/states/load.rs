//! Loads the [copy](super::copy) of another node's states, in steps between the passes of the followers.

use std::io;
use std::sync::atomic::Ordering;

use anabranch_core::codec::Reader;
use anabranch_log::derived::states::States;
use anyhow::Context as _;
use bytes::Bytes;
use parking_lot::RwLockReadGuard;

use super::SharedStates;
use super::batch::{Reach, Step};
use crate::follow::Pass;
use crate::{conflicts, offsets};

/// States that have come with a snapshot.
pub struct Received {
    /// Results of [`StatesCopy::next`](super::StatesCopy::next), in order.
    pub batches: Box<dyn Iterator<Item = io::Result<Bytes>> + Send>,
    /// Generation of that snapshot in this node's store.
    pub generation: u64,
    /// Called once the states are whole, or else empty. Until then, a start must not use them.
    pub on_end: Box<dyn FnOnce() + Send>,
}

pub(super) struct Load {
    received: Received,
    has_begun: bool,
    /// Present once all states are written.
    end: Option<Reach>,
}

impl SharedStates {
    /// Removes all states. The followers then load the `received` ones, if there are any, and continue from these.
    pub fn replace(&self, received: Option<Received>) {
        let mut load = self.load.lock();
        let _alone = self.removing.write();
        *load = received.map(|received| Load { received, has_begun: false, end: None });
        self.is_loading.store(load.is_some(), Ordering::SeqCst);
        self.remove_everything();
    }

    pub(super) fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::SeqCst)
    }

    /// Returns true if the last of so many [`removals`](Self::removals) has left the states of another node.
    pub(crate) fn were_loaded_at(&self, removals: u64) -> bool {
        self.loaded_at.load(Ordering::SeqCst) == removals
    }

    /// Returns a guard for one pass of a follower that reads the states directly. During a load, does a step of that
    /// instead, and returns its outcome as the error.
    pub(crate) fn turn(
        &self,
        own: impl FnOnce() -> Reach,
    ) -> Result<RwLockReadGuard<'_, ()>, Pass> {
        let turn = self.turns.read();
        if !self.is_loading() {
            return Ok(turn);
        }
        drop(turn);
        let own = own();
        let _no_pass = self.turns.write();
        let mut slot = self.load.lock();
        let Some(load) = slot.as_mut() else { return Err(Pass::More) };
        match &load.end {
            // States are never ahead of the log: a reader would take the missing events for purged ones.
            Some(end) if own.is_behind(end) => return Err(Pass::Done),
            Some(_) => {}
            None => {
                let Err(error) = self.load_batch(load) else { return Err(Pass::More) };
                let error = format!("{error:#}");
                tracing::warn!(
                    error,
                    "cannot load the views of another node; building them from the log"
                );
            }
        }
        slot.take().into_iter().for_each(|load| self.end_load(load));
        Err(Pass::More)
    }

    fn load_batch(&self, load: &mut Load) -> anyhow::Result<()> {
        if !std::mem::replace(&mut load.has_begun, true) {
            // A pass that began before the load may have written since.
            self.remove_all(&[])?;
        }
        let mut reader = Reader::new(load.received.batches.next().context("they are incomplete")??);
        while !reader.is_empty() {
            match Step::decode(&mut reader)? {
                Step::Write(changes) => self.write(&changes)?,
                Step::Remove(prefix) => self.remove_all(&prefix)?,
                Step::End(reach) => {
                    // Each node numbers its purges by itself.
                    let mut changes = conflicts::unswept();
                    changes.push(offsets::swept_in(load.received.generation));
                    self.write(&changes)?;
                    load.end = Some(reach);
                }
            }
        }
        Ok(())
    }

    fn end_load(&self, Load { received, end, .. }: Load) {
        let alone = self.removing.write();
        if end.is_some() {
            self.loaded_at.store(self.removals() + 2, Ordering::SeqCst);
            self.removals.fetch_add(2, Ordering::SeqCst);
            tracing::info!("loaded the views of another node");
        } else {
            self.remove_everything();
        }
        self.is_loading.store(false, Ordering::SeqCst);
        drop(alone);
        (received.on_end)();
    }
}
