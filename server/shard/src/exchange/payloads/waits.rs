//! The payloads that a leader waits for, and the holders that an operator has waived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_core::{Origin, RegionName};
use anabranch_raft::Leadership;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::supply::Waiting;
use crate::Shard;

/// Time after the last attempt at which a wait is over: no neighbour offers the event any more.
const STALE_AFTER: Duration = Duration::from_secs(60);

/// Waits and waivers of one node. Neither is stored.
#[derive(Default)]
pub(crate) struct Waits {
    waiting: Mutex<BTreeMap<Origin, (Instant, Waiting)>>,
    /// Holders, each with the term in which it was waived.
    waived: Mutex<BTreeMap<RegionName, (u64, watch::Receiver<Leadership>)>>,
}

impl Waits {
    pub(super) fn begin(&self, waiting: Waiting) {
        let mut all = self.waiting.lock();
        all.retain(|_, (tried, _)| tried.elapsed() < STALE_AFTER);
        all.insert(waiting.at.origin.clone(), (Instant::now(), waiting));
    }

    pub(super) fn end(&self, origin: &Origin) {
        self.waiting.lock().remove(origin);
    }

    pub(super) fn is_waived(&self, holder: &RegionName) -> bool {
        self.waived.lock().get(holder).is_some_and(|(term, now)| *term == now.borrow().term)
    }

    /// Ends the waiver of a region that has spoken.
    pub(crate) fn hear(&self, region: &RegionName) {
        self.waived.lock().remove(region);
    }
}

impl Shard {
    /// Lets this leader import events without the payloads that only `holder` could give. That lasts until the leadership
    /// ends, or until the holder is heard directly. Returns true if an import waits for the holder.
    pub fn waive(&self, holder: &RegionName) -> bool {
        let is_awaited = self.awaited_holders().contains(holder);
        let leadership = self.raft().leadership();
        let term = leadership.borrow().term;
        self.inner.inlet.waits.waived.lock().insert(holder.clone(), (term, leadership));
        tracing::warn!(%holder, shard = %self.id(), is_awaited, "an operator has waived a holder");
        is_awaited
    }

    /// Returns the holders whose payloads this region waits for. Only the leader knows them.
    pub fn awaited_holders(&self) -> BTreeSet<RegionName> {
        self.waiting().into_iter().flat_map(|waiting| waiting.holders.into_keys()).collect()
    }

    /// Returns a text for the operator, if this node leads and waits for payloads.
    pub fn payloads_problem(&self) -> Option<String> {
        let all: Vec<_> = self.waiting().iter().map(ToString::to_string).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    fn waiting(&self) -> Vec<Waiting> {
        if !self.raft().leadership().borrow().mine {
            return Vec::new();
        }
        let held = self.state().frontier();
        let all = self.inner.inlet.waits.waiting.lock();
        all.values()
            .filter(|(tried, waiting)| {
                tried.elapsed() < STALE_AFTER && !held.covers_dot(&waiting.at)
            })
            .map(|(_, waiting)| waiting.clone())
            .collect()
    }
}
