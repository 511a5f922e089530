//! Times at which the newest entries were synced and applied on this node. Traces are made from them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of batches that are remembered. A caller asks right after its entry was applied.
const BATCHES: usize = 32;

/// Way of one entry through this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Passage {
    /// Time at which the entry was given to the log and to the followers.
    pub written: Instant,
    /// Time at which this node's disk had it. `None` if it does not yet: the followers were faster.
    pub synced: Option<Instant>,
    /// Time from when a quorum had it until it was applied.
    pub applied: Range<Instant>,
}

/// Steps of the newest entries. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Passages {
    pub(super) written: Reached,
    pub(super) synced: Reached,
    pub(super) committed: Reached,
    pub(super) applied: Reached,
}

impl Passages {
    /// Returns the way of an entry that was applied. `None` if that is too long ago.
    pub(super) fn of(&self, index: u64) -> Option<Passage> {
        Some(Passage {
            written: self.written.at(index)?,
            synced: self.synced.at(index),
            applied: self.committed.at(index)?..self.applied.at(index)?,
        })
    }
}

/// Last index of each batch that reached a step, with the time.
#[derive(Clone, Default)]
pub(super) struct Reached(Arc<Mutex<VecDeque<(u64, Instant)>>>);

impl Reached {
    /// Notes that all entries up to `index` have reached the step.
    pub(super) fn note(&self, index: u64) {
        let mut batches = self.0.lock();
        if batches.len() == BATCHES {
            batches.pop_front();
        }
        batches.push_back((index, Instant::now()));
    }

    fn at(&self, index: u64) -> Option<Instant> {
        let batches = self.0.lock();
        let before = batches.iter().rposition(|(last, _)| *last < index)?;
        batches.get(before + 1).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_the_time_of_its_batch_until_that_is_forgotten() {
        let reached = Reached::default();
        (1..=40).for_each(|batch| reached.note(batch * 10));
        let newest = reached.0.lock().back().unwrap().1;
        assert_eq!([reached.at(391), reached.at(400)], [Some(newest); 2]);
        assert_eq!([reached.at(90), reached.at(401)], [None; 2]);
    }
}
