//! The store for states that are derived from a shard's log. Several followers share it.

mod batch;
mod copy;
mod load;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use anabranch_log::derived::states::{Change, MemoryStates, StateError, States};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use crate::budget::Budget;
pub use batch::Reach;
pub use copy::StatesCopy;
pub use load::Received;

/// States that tell how often all of them were removed. If removing fails, they continue in memory.
///
/// A follower that doubts its states removes everything, also the states of the other followers. These cannot
/// see that from their remaining rows, so they compare [`removals`](Self::removals).
pub struct SharedStates {
    states: RwLock<Arc<dyn States>>,
    removals: AtomicU64,
    /// Held for writing while all states are removed, and for reading during each use of a [`Share`].
    removing: RwLock<()>,
    budget: Budget,
    /// Held for reading during a change, and for writing during a scan of a copy.
    copies: RwLock<Vec<Weak<copy::Waiting>>>,
    /// Held for reading during a pass, and for writing during a step of a load.
    turns: RwLock<()>,
    load: Mutex<Option<load::Load>>,
    is_loading: AtomicBool,
    /// Value of `removals` after the last load.
    loaded_at: AtomicU64,
}

impl SharedStates {
    /// Wraps states that nothing else uses.
    pub fn over(states: Arc<dyn States>) -> Self {
        Self {
            states: RwLock::new(states),
            removals: AtomicU64::new(0),
            removing: RwLock::default(),
            budget: Budget::default(),
            copies: RwLock::default(),
            turns: RwLock::default(),
            load: Mutex::default(),
            is_loading: AtomicBool::new(false),
            loaded_at: AtomicU64::new(u64::MAX),
        }
    }
    /// Limits the memory in which the followers cache states.
    pub fn caching(self, bytes: usize) -> Self {
        Self { budget: Budget::new(bytes), ..self }
    }
    /// Returns the memory in which the followers cache states.
    pub fn budget(&self) -> Budget {
        self.budget.clone()
    }
    /// Returns a number that changes before all states are removed, and again after.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::SeqCst)
    }

    /// Returns the states for one follower. They fail once another follower has removed everything.
    pub fn share(self: &Arc<Self>) -> Arc<dyn States> {
        let _steady = self.removing.read();
        Arc::new(Share { all: Arc::clone(self), removals: self.removals().into() })
    }

    fn held(&self) -> Arc<dyn States> {
        Arc::clone(&self.states.read())
    }

    fn remove(&self, prefix: &[u8]) -> Result<(), StateError> {
        self.change(|| self.held().remove_all(prefix), |out| batch::put_remove(prefix, out))
    }

    /// Removes all states, while the caller holds `removing`. If that fails, the store is of no more use: all states are derived, so they are
    /// kept in memory from then on.
    fn remove_everything(&self) {
        self.removals.fetch_add(1, Ordering::SeqCst);
        if let Err(error) = self.remove(&[]) {
            tracing::error!(%error, "cannot remove old states from disk; aggregates and conflicts stay in memory until the next start");
            *self.states.write() = Arc::new(MemoryStates::new());
        }
        self.removals.fetch_add(1, Ordering::SeqCst);
    }
}

impl States for SharedStates {
    fn write(&self, changes: &[Change]) -> Result<(), StateError> {
        self.change(|| self.held().write(changes), |out| batch::put_write(changes, out))
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.held().get(key)
    }
    fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StateError> {
        self.held().scan(prefix, after, limit)
    }
    /// Never fails for the empty prefix.
    fn remove_all(&self, prefix: &[u8]) -> Result<(), StateError> {
        if !prefix.is_empty() {
            return self.remove(prefix);
        }
        let _alone = self.removing.write();
        self.remove_everything();
        Ok(())
    }
}

/// States of one follower. Once another follower has removed everything, they are in doubt until this one starts over too.
struct Share {
    all: Arc<SharedStates>,
    /// Removals up to the time when this follower began.
    removals: AtomicU64,
}

impl Share {
    fn is_current(&self) -> bool {
        self.all.removals() == self.removals.load(Ordering::SeqCst)
    }
    fn with<T>(
        &self,
        work: impl FnOnce(&dyn States) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        let _steady = self.all.removing.read();
        if self.all.is_loading() {
            return Err(StateError::Loading);
        }
        if self.is_current() { work(&*self.all) } else { Err(StateError::InDoubt) }
    }
}

impl States for Share {
    fn write(&self, changes: &[Change]) -> Result<(), StateError> {
        self.with(|states| states.write(changes))
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.with(|states| states.get(key))
    }
    fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Bytes)>, StateError> {
        self.with(|states| states.scan(prefix, after, limit))
    }
    fn remove_all(&self, prefix: &[u8]) -> Result<(), StateError> {
        if !prefix.is_empty() {
            return self.with(|states| states.remove_all(prefix));
        }
        let _alone = self.all.removing.write();
        if self.all.is_loading() {
            return Err(StateError::Loading);
        }
        // Otherwise it has written nothing since the last removal, and two followers would never stop removing.
        if self.is_current() {
            self.all.remove_everything();
        }
        self.removals.store(self.all.removals(), Ordering::SeqCst);
        Ok(())
    }
}

#[cfg(test)]
pub mod testing {
    use super::*;

    /// Hands batches to `taker`. Returns a flag that tells the end of the load.
    pub fn hand(batches: Vec<Bytes>, taker: &SharedStates) -> Arc<AtomicBool> {
        let ended = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&ended);
        taker.replace(Some(Received {
            batches: Box::new(batches.into_iter().map(Ok)),
            generation: 1,
            on_end: Box::new(move || flag.store(true, Ordering::SeqCst)),
        }));
        ended
    }

    /// Hands `taker` a whole copy of the states of a node that has applied `reach`.
    pub fn hand_copy(giver: &Arc<SharedStates>, reach: &Reach, taker: &SharedStates) {
        let mut copy = giver.copy();
        hand(std::iter::from_fn(|| copy.next(|| reach.clone())).collect(), taker);
    }

    /// States whose every operation fails.
    pub struct Broken;

    impl States for Broken {
        fn write(&self, _: &[(Vec<u8>, Option<Bytes>)]) -> Result<(), StateError> {
            Err(StateError::OutOfUse)
        }
        fn get(&self, _: &[u8]) -> Result<Option<Bytes>, StateError> {
            Err(StateError::OutOfUse)
        }
        fn scan(
            &self,
            _: &[u8],
            _: Option<&[u8]>,
            _: usize,
        ) -> Result<Vec<(Vec<u8>, Bytes)>, StateError> {
            Err(StateError::OutOfUse)
        }
        fn remove_all(&self, _: &[u8]) -> Result<(), StateError> {
            Err(StateError::OutOfUse)
        }
    }
}
