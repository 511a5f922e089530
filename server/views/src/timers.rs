//! The timers that wait, by due time. They take a few bytes each, on disk.
//!
//! The view may lag behind the log. It only tells the leader where to look: the sequencer decides if a timer still waits.

mod follower;
mod pairs;
mod records;
#[cfg(test)]
mod tests;

pub use records::{Timer, of_stream, read};

use std::sync::Arc;

use anabranch_core::ShardId;
use anabranch_log::derived::states::StateError;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::follow;
use super::read::View;
use super::states::SharedStates;
use follower::Follower;
use pairs::Pairs;

/// The view cannot answer now, because it is being built.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is still reading the timers from its log")]
pub struct NotBuilt;

/// Place of a timer in the order of due times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Due time, in milliseconds since 1970.
    pub due_ms: u64,
    /// Regional position of the record that holds its event.
    pub position: u64,
}

impl Place {
    /// Returns the first place after this one.
    pub fn next(self) -> Self {
        Self { position: self.position.saturating_add(1), ..self }
    }
}

/// Bytes that follow the prefix of a shard. The progress sorts first, so it is removed first.
const PROGRESS: u8 = 0;
/// Pairs of a due time and a position.
const BY_DUE: u8 = 1;
/// The same pairs the other way round. The ending of a timer finds its due time there.
const BY_POSITION: u8 = 2;

/// The timers that wait, in numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of timers.
    pub waiting: u64,
    /// Earliest due time, in milliseconds since 1970.
    pub first_due_ms: Option<u64>,
}

/// State of the follower after a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Walked {
    /// Value of [`SharedStates::removals`] for which the rows are right.
    removals: u64,
    /// Position before which all records are in the rows.
    position: u64,
}

/// Timers of a shard.
pub struct Timers {
    states: Arc<SharedStates>,
    /// Beginning of all keys.
    prefix: Vec<u8>,
    walked: watch::Sender<Option<Walked>>,
    summary: watch::Sender<Summary>,
    /// A row that a reader could not read.
    damaged: Mutex<Option<StateError>>,
}

impl Timers {
    /// Returns the view and its task. The caller must run the task; it ends after `stop`.
    pub fn open<V: View>(
        view: Arc<V>,
        shard: ShardId,
        states: Arc<SharedStates>,
        stop: watch::Receiver<bool>,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let timers = Arc::new(Self::new(shard, states));
        let applied = view.applied();
        (Arc::clone(&timers), follow::run(Follower::new(view, timers), applied, stop))
    }

    fn new(shard: ShardId, states: Arc<SharedStates>) -> Self {
        Self {
            states,
            prefix: [&b"timers"[..], &shard.0.to_be_bytes()].concat(),
            walked: watch::Sender::new(None),
            summary: watch::Sender::default(),
            damaged: Mutex::default(),
        }
    }

    /// Returns a watch on the numbers.
    pub fn summary(&self) -> watch::Receiver<Summary> {
        self.summary.subscribe()
    }

    /// Waits until the view has all records before a position.
    pub async fn reached(&self, position: u64) {
        let mut walked = self.walked.subscribe();
        // The sender lives as long as `self`.
        let _ = walked.wait_for(|walked| walked.is_some_and(|at| at.position >= position)).await;
    }

    /// Returns up to `limit` places from `first` on, the earliest first. May wait for the disk.
    ///
    /// # Errors
    /// [`NotBuilt`].
    pub fn by_due(&self, first: Place, limit: usize) -> Result<Vec<Place>, NotBuilt> {
        let before = *self.walked.borrow();
        let pairs = Pairs::new(&*self.states, self.key(BY_DUE));
        let found = pairs.from((first.due_ms, first.position), limit);
        let is_built = before.is_some_and(|walked| walked.removals == self.states.removals());
        if !is_built || self.walked.borrow().is_none() {
            return Err(NotBuilt);
        }
        let found = found.map_err(|error| {
            *self.damaged.lock() = Some(error);
            NotBuilt
        })?;
        Ok(found.into_iter().map(|(due_ms, position)| Place { due_ms, position }).collect())
    }

    fn key(&self, kind: u8) -> Vec<u8> {
        [&self.prefix[..], &[kind]].concat()
    }
}
