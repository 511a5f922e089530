//! Copies all states for a new node, while the followers go on (ADR 0052).
//!
//! A copy scans the keys in order, and also sends each change that is made meanwhile. So the new node ends with the states
//! of the moment at which the scan ends.

use std::sync::{Arc, Weak};

use anabranch_log::derived::states::StateError;
use bytes::Bytes;
use parking_lot::Mutex;

use super::SharedStates;
use super::batch::{Reach, put_end, put_write};

/// Number of states in one scan.
const SCAN_STATES: usize = if cfg!(test) { 2 } else { 256 };
/// Usual size of a batch.
const BATCH_BYTES: usize = if cfg!(test) { 1 } else { 1 << 20 };
/// Size of the waiting changes at which a copy is given up.
const WAITING_BYTES_MAX: usize = if cfg!(test) { 10_000 } else { 128 << 20 };

/// Steps that are not sent yet; `None` once they were too many.
pub(super) type Waiting = Mutex<Option<Vec<u8>>>;

/// A copy that is under way.
pub struct StatesCopy {
    states: Arc<SharedStates>,
    waiting: Arc<Waiting>,
    /// Last key that was scanned.
    after: Option<Vec<u8>>,
    has_ended: bool,
}

impl SharedStates {
    /// Begins a copy for [`replace`](Self::replace) on another node of the region.
    pub fn copy(self: &Arc<Self>) -> StatesCopy {
        let waiting = Arc::new(Mutex::new(Some(Vec::new())));
        let mut copies = self.copies.write();
        copies.retain(|copy| copy.strong_count() > 0);
        copies.push(Arc::downgrade(&waiting));
        StatesCopy { states: Arc::clone(self), waiting, after: None, has_ended: false }
    }

    /// Makes a change, and adds the step that `put` encodes to each copy. No scan comes between the two.
    pub(super) fn change(
        &self,
        make: impl FnOnce() -> Result<(), StateError>,
        put: impl Fn(&mut Vec<u8>),
    ) -> Result<(), StateError> {
        let copies = self.copies.read();
        let made = make();
        for waiting in copies.iter().filter_map(Weak::upgrade) {
            let mut waiting = waiting.lock();
            waiting.iter_mut().for_each(&put);
            // A change that has failed may be made in part.
            waiting.take_if(|steps| made.is_err() || steps.len() > WAITING_BYTES_MAX);
        }
        made
    }
}

impl StatesCopy {
    /// Returns the next batch. `reach` tells the events that this node has applied.
    ///
    /// A copy that fails just ends early. The other node then builds its states from the log.
    pub fn next(&mut self, reach: impl FnOnce() -> Reach) -> Option<Bytes> {
        let mut batch = Vec::new();
        while !self.has_ended && batch.len() < BATCH_BYTES {
            let Some(has_more) = self.scan(&mut batch) else {
                tracing::warn!(
                    "the views are not copied, so the new node builds them from the log"
                );
                self.has_ended = true;
                return None;
            };
            if !has_more {
                self.has_ended = true;
                put_end(&reach(), &mut batch);
                break;
            }
        }
        (!batch.is_empty()).then(|| batch.into())
    }

    /// Adds the waiting steps, and the next states. Returns false if there were no more states, and `None` after a failure.
    fn scan(&mut self, batch: &mut Vec<u8>) -> Option<bool> {
        let _no_change = self.states.copies.write();
        if self.states.is_loading() {
            return None;
        }
        batch.append(self.waiting.lock().as_mut()?);
        let rows = self.states.held().scan(&[], self.after.as_deref(), SCAN_STATES).ok()?;
        let has_more = rows.len() == SCAN_STATES;
        self.after = rows.last().map(|(key, _)| key.clone());
        put_write(&Vec::from_iter(rows.into_iter().map(|(key, state)| (key, Some(state)))), batch);
        Some(has_more)
    }
}
