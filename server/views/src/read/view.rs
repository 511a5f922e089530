//! The part of a shard that views read.

use std::sync::Arc;

use anabranch_base::keys::Keys;
use anabranch_core::context::TermStart;
use anabranch_core::order::{Finality, Mark};
use anabranch_core::region::Region;
use anabranch_core::{Context, Origin, RegionName};
use anabranch_log::store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::listen::Listeners;

/// A shard's applied state and its events, as one node holds them.
pub trait View: Send + Sync + 'static {
    /// Value of the watch on applied batches. Readers only wait for it to change.
    type Applied: Send + Sync + 'static;

    /// Calls `look` with the applied state. Keep it short.
    fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T;
    /// Returns the store, which holds every event in [`region`](Self::region).
    fn store(&self) -> &Store;
    /// Returns the keys of subjects, if the node has a master key.
    fn keys(&self) -> Option<&Arc<Keys>> {
        None
    }
    /// Returns the origin of the last event that this region wrote, if it is known. After a renewal, that is the former one.
    fn last_writer(&self) -> Option<Origin>;
    /// Returns the events at which an origin may have forked, the oldest first. They are known only for the last writer.
    fn term_starts(&self, origin: &Origin) -> Vec<TermStart>;
    /// Returns a watch that moves after every applied batch.
    fn applied(&self) -> watch::Receiver<Self::Applied>;
    /// Returns the end of the final part of the global order. The store holds every event before it.
    fn finality(&self) -> Arc<Finality>;
    /// Returns the regions that the global order waits for.
    fn waited_for(&self) -> Vec<RegionName> {
        self.finality().blocked_by.clone()
    }
    /// Returns the number of events known to be final. May lag behind [`finality`](Self::finality).
    fn final_position(&self) -> u64;
    /// Returns the last mark of the global order at or before `position`. None stands for the start.
    fn seek_global(&self, position: u64) -> Option<Mark>;
    /// Returns the events that [`final_position`](Self::final_position) counts.
    fn final_cut(&self) -> Context;
    /// Returns a cut of the global order that holds all purged events.
    fn horizon(&self) -> Context;
    /// Returns the subscribers that wait for some names only.
    fn listeners(&self) -> &Listeners;
}

/// Reason why a wait for events of other nodes has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotCovered {
    /// Events that were still missing at the deadline.
    Missing(Context),
    /// The node is shutting down.
    Closed,
}

/// Waits until every event in `wanted` is applied.
///
/// # Errors
/// [`NotCovered`].
pub async fn await_covered<V: View>(
    view: &V,
    wanted: &Context,
    until: Instant,
) -> Result<(), NotCovered> {
    let mut applied = view.applied();
    loop {
        applied.borrow_and_update();
        let missing = view.region(|region| wanted.beyond(region.frontier()));
        if missing.is_empty() {
            return Ok(());
        }
        match timeout_at(until, applied.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(NotCovered::Closed),
            Err(_) => return Err(NotCovered::Missing(missing)),
        }
    }
}
