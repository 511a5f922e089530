//! The store for states that are derived from a shard's log. Several followers share it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anabranch_log::derived::states::{Change, MemoryStates, StateError, States};
use bytes::Bytes;
use parking_lot::RwLock;

use crate::budget::Budget;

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
}

impl SharedStates {
    /// Wraps states that nothing else uses.
    pub fn over(states: Arc<dyn States>) -> Self {
        Self {
            states: RwLock::new(states),
            removals: AtomicU64::new(0),
            removing: RwLock::default(),
            budget: Budget::default(),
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

    /// Returns the states for a follower that does not compare [`removals`](Self::removals) itself.
    pub fn share(self: &Arc<Self>) -> Arc<dyn States> {
        let _steady = self.removing.read();
        Arc::new(Share { all: Arc::clone(self), removals: self.removals().into() })
    }

    fn held(&self) -> Arc<dyn States> {
        Arc::clone(&self.states.read())
    }

    /// Removes all states, while the caller holds `removing`. If that fails, the store is of no more use: all states are derived, so they are
    /// kept in memory from then on.
    fn remove_everything(&self) {
        self.removals.fetch_add(1, Ordering::SeqCst);
        if let Err(error) = self.held().remove_all(&[]) {
            tracing::error!(%error, "cannot remove old states from disk; aggregates and conflicts stay in memory until the next start");
            *self.states.write() = Arc::new(MemoryStates::new());
        }
        self.removals.fetch_add(1, Ordering::SeqCst);
    }
}

impl States for SharedStates {
    fn write(&self, changes: &[Change]) -> Result<(), StateError> {
        self.held().write(changes)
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
            return self.held().remove_all(prefix);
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
        if self.is_current() { work(&*self.all.held()) } else { Err(StateError::InDoubt) }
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
        // Otherwise it has written nothing since the last removal, and two followers would never stop removing.
        if self.is_current() {
            self.all.remove_everything();
        }
        self.removals.store(self.all.removals(), Ordering::SeqCst);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_learns_that_another_has_removed_its_states_and_removes_nothing_in_turn() {
        let all = Arc::new(SharedStates::over(Arc::new(MemoryStates::new())));
        let [one, other] = [all.share(), all.share()];
        let row = |key: &[u8]| [(key.to_vec(), Some(Bytes::from_static(b"7")))];
        other.write(&row(b"other")).unwrap();
        one.remove_all(&[]).unwrap();
        one.write(&row(b"one")).unwrap();
        assert!(other.get(b"other").is_err() && other.write(&row(b"other")).is_err());
        other.remove_all(&[]).unwrap();
        assert_eq!(other.get(b"other").unwrap(), None);
        assert!(one.get(b"one").unwrap().is_some());
    }
}

#[cfg(test)]
pub mod testing {
    use super::*;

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
