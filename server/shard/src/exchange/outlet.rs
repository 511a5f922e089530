//! Serves other regions: the committed bundles, and what this region says about itself. Signs its own words.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use anabranch_base::env::Clock;
use anabranch_core::atlas::members::Status;
use anabranch_core::signing::{Scheme, Signature, SignedHead, Signer};
use anabranch_core::{Bundle, Chain, Digest, Format, Origin, RegionName, Seq};
use anabranch_gossip::{ClockTrust, PeerRegion, Source, SourceError};
use anabranch_raft::RaftGroup;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::inlet::Inlet;
use crate::apply::state::ShardState;
use crate::guard::clock_guard::Reading;

/// Number of bundles whose signatures are kept for the next region that pulls them.
const SIGNATURES_KEPT: usize = 64;

/// Applied state, as gossip sees it. Every node serves it, leader or follower.
pub(crate) struct Outlet {
    state: Arc<ShardState>,
    inlet: Arc<Inlet>,
    clock: Arc<dyn Clock>,
    scheme: Arc<dyn Scheme>,
    raft: RaftGroup,
    changed: watch::Receiver<u64>,
    /// Signers for the lives of this log. No other lock is taken while one of these three is held.
    signers: Mutex<BTreeMap<Origin, Arc<Signer>>>,
    /// Digest that was signed last. Heartbeats and all sessions send the same one.
    signed: Mutex<Option<Digest>>,
    /// Signatures of the bundles that were sent last, oldest first.
    signatures: Mutex<VecDeque<Arc<Signature>>>,
}

impl Outlet {
    pub(crate) fn new(
        state: Arc<ShardState>,
        inlet: Arc<Inlet>,
        clock: Arc<dyn Clock>,
        scheme: Arc<dyn Scheme>,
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
        Self {
            state,
            inlet,
            clock,
            scheme,
            raft,
            changed,
            signers: Mutex::default(),
            signed: Mutex::default(),
            signatures: Mutex::default(),
        }
    }

    /// Returns the signer for an origin, if this log signs for it.
    fn signer(&self, origin: &Origin) -> Option<Arc<Signer>> {
        if let Some(signer) = self.signers.lock().get(origin) {
            return Some(Arc::clone(signer));
        }
        let signer = Arc::new(self.state.region(|region| region.signer(&*self.scheme, origin))?);
        self.signers.lock().insert(origin.clone(), Arc::clone(&signer));
        Some(signer)
    }

    /// Signs a bundle once for all regions. The hash of its content covers all else that is signed.
    fn sign_bundle(&self, signer: &Signer, bundle: Bundle) -> Bundle {
        let mut kept = self.signatures.lock();
        if let Some(signature) = kept.iter().rfind(|it| it.content == bundle.content()) {
            return bundle.with_signature(Some(Arc::clone(signature)));
        }
        let signed = signer.bundle(bundle);
        if kept.len() == SIGNATURES_KEPT {
            kept.pop_front();
        }
        kept.extend(signed.signed_head().map(|head| head.signature));
        signed
    }

    fn sign(&self, digest: Digest, chain: Chain) -> Digest {
        let Some(signer) = self.signer(&digest.origin) else { return digest };
        let mut signed = self.signed.lock();
        signed.take_if(|last| last.origin != digest.origin || !last.covers(&digest));
        signed.get_or_insert_with(|| signer.digest(digest, chain)).clone()
    }
}

impl Source for Outlet {
    fn origin(&self) -> Option<Origin> {
        // A node that has left its Raft group, or has halted, gets no new events. No other region should pull from it.
        let origin = self.state.region(|region| region.origin().cloned());
        origin.filter(|_| !self.raft.has_left() && self.raft.diverged().is_none())
    }

    fn format(&self) -> Format {
        self.state.region(|region| region.format())
    }

    fn digests(&self) -> Vec<Digest> {
        // The word of an earlier life of this region would be taken for this log's own.
        let is_other = |word: &&Digest| word.origin.region != *self.raft.identity().region();
        let (own, others): (_, Vec<_>) = self.state.region(|region| {
            let others = region.peers().filter(is_other);
            let others =
                others.map(|word| region.signed_digest(&word.origin).unwrap_or(word).clone());
            (region.digest().map(|own| (region.head(&own.origin).chain, own)), others.collect())
        });
        own.map(|(chain, own)| self.sign(own, chain)).into_iter().chain(others).collect()
    }

    fn heads(&self) -> Vec<SignedHead> {
        self.state.region(|region| region.signed_heads().cloned().collect())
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
        // The asker needs a snapshot. Checked after the read, because a purge may have ended during it.
        if from <= self.state.store().purged().seq(origin) {
            return Ok(Vec::new());
        }
        let signer = bundles.first().and_then(|_| self.signer(origin));
        let sign = |bundle: Bundle| match &signer {
            Some(signer) if !bundle.is_as_signed() => self.sign_bundle(signer, bundle),
            _ => bundle,
        };
        Ok(bundles.iter().map(|slice| sign(slice.bundle().clone())).collect())
    }

    fn withheld(&self, asker: &RegionName, origin: &Origin) -> Option<Seq> {
        self.state.region(|region| self.inlet.withheld(region, origin, asker))
    }

    fn invited(&self) -> Vec<PeerRegion> {
        let peer = |(region, gossip): (&RegionName, &[String])| PeerRegion {
            region: region.clone(),
            addresses: gossip.to_vec(),
        };
        self.state.region(|region| {
            let members = region.membership();
            // A guest that took the lost events of a sealed region could not be admitted.
            let is_sealed = region.status() == Some(Status::Sealed);
            let is_shunned = |name| is_sealed && members.status(name) == Some(Status::Guest);
            members.invited().filter(|(name, _)| !is_shunned(name)).map(peer).collect()
        })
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
        self.inlet.evidence.clock_trust(Reading { unix_ms, monotonic: self.clock.monotonic() })
    }

    fn counted_time(&self) -> Option<bytes::Bytes> {
        self.inlet.evidence.time.tell()
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }
}
