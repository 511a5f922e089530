//! Checks of signatures: what a region may say in the name of another one, and about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Held, Importer};
use crate::bundle::{Bundle, Chain};
use crate::context::Context;
use crate::digest::Digest;
use crate::id::{Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::region::Region;
use crate::signing::{Key, Scheme, SignedHead};

/// State of the checks.
pub(super) struct Checks {
    scheme: Arc<dyn Scheme>,
    /// Log and key that each region has told itself. The log may not have them yet, nor admit that life.
    keys: BTreeMap<RegionName, (Origin, Key)>,
    /// Last events that are proven to exist, where they are not known otherwise.
    proven: Context,
    /// Pairs of a region and a relay. An operator lets the relay give events of the region without signatures.
    vouched: BTreeSet<(RegionName, RegionName)>,
}

impl Checks {
    fn key_of(&self, region: &Region, origin: &Origin) -> Option<Key> {
        let told = || {
            self.keys.get(&origin.region).filter(|(life, _)| life == origin).map(|(_, key)| *key)
        };
        region
            .key_of(origin)
            .or_else(|| Some(region.signer(&*self.scheme, origin)?.key()))
            .or_else(told)
    }
}

impl Importer {
    /// Checks signatures with `scheme`, once the log signs. Until then, signatures are removed, because nodes of an
    /// earlier version may still read the log.
    pub fn checking(self, scheme: Arc<dyn Scheme>) -> Self {
        let checks = Checks {
            scheme,
            keys: BTreeMap::new(),
            proven: Context::new(),
            vouched: BTreeSet::new(),
        };
        Self { checks: Some(checks), ..self }
    }

    /// Takes events of `region` from `via` even if no signature covers them.
    pub fn vouch(&mut self, region: &RegionName, via: &RegionName) {
        if let Some(checks) = &mut self.checks {
            checks.vouched.insert((region.clone(), via.clone()));
        }
    }

    /// Returns true if a region has told its key, and the log does not have it yet.
    pub fn has_new_key(&self, region: &Region) -> bool {
        self.heard().any(|word| word.proof.is_some() && region.key_of(&word.origin).is_none())
    }

    fn checks(&self, region: &Region) -> Option<&Checks> {
        self.checks.as_ref().filter(|_| region.signs())
    }

    /// Returns the bundle as it may go into the log.
    ///
    /// Bundles that come from their own region are checked too. This region must be able to pass on all that it holds,
    /// because its own events depend on it.
    pub(super) fn check_bundle(
        &self,
        region: &Region,
        via: &RegionName,
        bundle: Bundle,
    ) -> Result<Bundle, Held> {
        let Some(checks) = self.checks(region) else { return Ok(bundle.with_signature(None)) };
        let key = checks
            .key_of(region, bundle.origin())
            .filter(|_| !planted::is(Bug::RelayedEventsUnchecked));
        let Some(key) = key else { return Ok(bundle) };
        let origin = bundle.origin().clone();
        let via = via.clone();
        if bundle.signed_head().is_some_and(|head| !head.is_by(&key, &*checks.scheme)) {
            return Err(Held::Forged { origin, via });
        }
        let is_covered = bundle.is_as_signed()
            || bundle.last() <= key.after
            || (bundle.is_compacted() && planted::is(Bug::CompactedUnchecked));
        if is_covered || checks.vouched.contains(&(origin.region.clone(), via.clone())) {
            Ok(bundle)
        } else {
            Err(Held::Unsigned { origin, via })
        }
    }

    /// Returns a digest that came from the region `via`, as it may be offered. Returns `None` for a relayed one that
    /// proves nothing new.
    ///
    /// # Errors
    /// [`Held::Forged`].
    pub fn check_digest(
        &mut self,
        region: &Region,
        via: &RegionName,
        digest: Digest,
    ) -> Result<Option<Digest>, Held> {
        let unsigned = |digest| Ok(Some(Digest { proof: None, ..digest }));
        let Some(checks) = self.checks.as_mut().filter(|_| region.signs()) else {
            return unsigned(digest);
        };
        if region.origin() == Some(&digest.origin) {
            // It only shows that the sender knows this log.
            return unsigned(digest);
        }
        let key = checks.key_of(region, &digest.origin);
        let forged = || Held::Forged { origin: digest.origin.clone(), via: via.clone() };
        if digest.origin.region == *via {
            // TLS has proven who says this.
            match (key, &digest.proof) {
                (Some(key), Some(proof)) if key != proof.key => return Err(forged()),
                (None, Some(proof)) => {
                    checks.keys.insert(via.clone(), (digest.origin.clone(), proof.key));
                }
                _ => {}
            }
            return Ok(Some(digest));
        }
        // The key in a relayed digest is never learnt.
        let Some(key) = key.filter(|_| !planted::is(Bug::RelayedDigestUnchecked)) else {
            return unsigned(digest);
        };
        let heard = self.digests.get(&digest.origin);
        let is_old = heard.is_some_and(|heard| heard.newest.covers(&digest))
            || self
                .early
                .get(&digest.origin)
                .is_some_and(|early| early.covers(&digest) && *early != digest);
        match &digest.proof {
            Some(proof) if !is_old && proof.is_by(&digest, &key, &*checks.scheme) => {
                Ok(Some(digest))
            }
            Some(_) if !is_old => Err(forged()),
            _ => Ok(None),
        }
    }

    /// Compares the end of a history that the region `via` holds with this log. Returns true if it proves that this log
    /// has lost events of its own.
    ///
    /// # Errors
    /// [`Held::Forged`]. Only a head that says something new is checked.
    pub fn offer_head(
        &mut self,
        region: &Region,
        via: &RegionName,
        head: &SignedHead,
    ) -> Result<bool, Held> {
        let Some(checks) = self.checks(region) else { return Ok(false) };
        let origin = &head.origin;
        let is_own = region.origin() == Some(origin);
        let known = if is_own { region.head(origin).seq } else { self.known_end(region, origin) };
        let differs =
            self.admits(region, origin) && self.differs(region, origin, head.last, head.chain);
        if head.last <= known && !differs {
            return Ok(false);
        }
        let Some(key) = checks.key_of(region, origin) else { return Ok(false) };
        if !head.is_by(&key, &*checks.scheme) && !planted::is(Bug::ClaimUnchecked) {
            return Err(Held::Forged { origin: origin.clone(), via: via.clone() });
        }
        self.checks.iter_mut().for_each(|checks| checks.proven.advance(origin, head.last));
        if differs {
            self.note_two_histories(region, origin, head.last, via);
        }
        Ok(is_own)
    }

    /// Returns the last event of an origin that is known to exist.
    fn known_end(&self, region: &Region, origin: &Origin) -> Seq {
        let told = self.heard().filter(|word| word.origin == *origin).map(Digest::seq);
        let proven = self.checks.iter().map(|checks| checks.proven.seq(origin));
        told.chain(proven).fold(region.head(origin).seq, Seq::max)
    }

    /// Returns true if a region that signs claims events of which it has shown no signature. Offer the heads of a report
    /// before its digests.
    pub(super) fn boasts(&self, region: &Region, digest: &Digest) -> bool {
        let Some(checks) = self.checks(region) else { return false };
        let is_unproven = |(origin, seq): (&Origin, Seq)| {
            *origin != digest.origin
                && seq > self.known_end(region, origin)
                && checks.key_of(region, origin).is_some_and(|key| seq > key.after)
        };
        digest.frontier.iter().any(is_unproven) && checks.key_of(region, &digest.origin).is_some()
    }

    /// Returns true if this region's history of `origin` is known not to have this chain hash after event `last`.
    pub(super) fn differs(
        &self,
        region: &Region,
        origin: &Origin,
        last: Seq,
        chain: Chain,
    ) -> bool {
        let head = region.head(origin);
        if head.seq == last {
            return head.chain != chain;
        }
        self.queues.get(origin).is_some_and(|queue| {
            // Bundles are never split, so an end within one of ours belongs to another history, too.
            (queue.chains[0].0..queue.next).contains(&last)
                && queue.chains.binary_search(&(last, chain)).is_err()
        })
    }

    pub(super) fn note_two_histories(
        &mut self,
        region: &Region,
        origin: &Origin,
        at: Seq,
        via: &RegionName,
    ) {
        let held = &mut self.queue(region, origin).held;
        if !matches!(
            held,
            Some(Held::Fork { .. } | Held::Forgetful { .. } | Held::TwoHistories { .. })
        ) {
            *held = Some(Held::TwoHistories { origin: origin.clone(), at, via: via.clone() });
        }
    }
}

#[cfg(test)]
mod tests;
