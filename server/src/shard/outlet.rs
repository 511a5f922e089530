//! Serves other regions: the committed bundles, and what this region says about itself.

use std::sync::Arc;

use anabranch_core::atlas::members::Status;
use anabranch_core::{Bundle, Digest, Origin, RegionName, Seq};
use anabranch_gossip::{ClockTrust, PeerRegion, Source, SourceError};
use tokio::sync::watch;

use super::clock_guard::Reading;
use super::inlet::Inlet;
use super::state::ShardState;
use crate::env::Clock;
use crate::raft::RaftGroup;

/// Applied state, as gossip sees it. Every node serves it, leader or follower.
pub(super) struct Outlet {
    state: Arc<ShardState>,
    inlet: Arc<Inlet>,
    clock: Arc<dyn Clock>,
    raft: RaftGroup,
    changed: watch::Receiver<u64>,
}

impl Outlet {
    pub(super) fn new(
        state: Arc<ShardState>,
        inlet: Arc<Inlet>,
        clock: Arc<dyn Clock>,
        raft: RaftGroup,
    ) -> Self {
        let mut applied = state.applied();
        let (moved, changed) = watch::channel(applied.borrow_and_update().index);
        // Ends with the state, or when no one listens any more.
        tokio::spawn(async move {
            while applied.changed().await.is_ok() {
                let index = applied.borrow_and_update().index;
                if moved.send(index).is_err() {
                    return;
                }
            }
        });
        Self { state, inlet, clock, raft, changed }
    }
}

impl Source for Outlet {
    fn origin(&self) -> Option<Origin> {
        // A node that has left its Raft group gets no new events. No other region should pull from it.
        let origin = self.state.region(|region| region.origin().cloned());
        origin.filter(|_| !self.raft.has_left())
    }

    fn digests(&self) -> Vec<Digest> {
        // The word of an earlier life of this region would be taken for this log's own.
        let is_other = |word: &&Digest| word.origin.region != *self.raft.identity().region();
        self.state.region(|region| {
            region.digest().into_iter().chain(region.peers().filter(is_other).cloned()).collect()
        })
    }

    fn read_origin(
        &self,
        origin: &Origin,
        from: Seq,
        max_bytes: usize,
    ) -> Result<Vec<Bundle>, SourceError> {
        let bundles = self.state.store().read_origin(origin, from, max_bytes);
        let bundles = bundles.map_err(|source| SourceError::Read {
            origin: origin.clone(),
            from,
            source: Box::new(source),
        })?;
        Ok(bundles.iter().map(|slice| slice.bundle().clone()).collect())
    }

    fn withheld(&self, asker: &RegionName, origin: &Origin) -> Option<Seq> {
        self.state.region(|region| self.inlet.withheld(region, origin, asker))
    }

    fn invited(&self) -> Vec<PeerRegion> {
        let peer = |(region, gossip): (&RegionName, &[String])| PeerRegion {
            region: region.clone(),
            addresses: gossip.to_vec(),
        };
        self.state.region(|region| region.membership().invited().map(peer).collect())
    }

    fn is_sealed(&self, name: &RegionName) -> bool {
        self.state.region(|region| {
            if name == self.raft.identity().region() {
                return region.status() == Some(Status::Sealed);
            }
            // A region that catches up may not have come to the renewal of its only neighbour yet.
            region.is_member() && region.membership().status(name) == Some(Status::Sealed)
        })
    }

    fn clock_trust(&self, unix_ms: u64) -> ClockTrust {
        self.inlet.clock_trust(Reading { unix_ms, monotonic: self.clock.monotonic() })
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }
}
