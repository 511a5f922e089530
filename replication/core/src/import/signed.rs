//! Checks of signatures: what a region may say in the name of another one, and about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::witnesses::{Doubt, Witnesses, is_of_founder};
use super::{Held, Importer};
use crate::bundle::{Bundle, Chain};
use crate::context::Context;
use crate::digest::Digest;
use crate::id::{Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::refusal::Inactive;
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
    witnesses: Witnesses,
    /// Hashes of bundles without a signature that a second region holds too.
    confirmed: BTreeSet<Chain>,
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

    /// Returns the key that checks what `via` says about another log. `None` if that is believed without a check.
    fn key_for_relay(
        &self,
        region: &Region,
        origin: &Origin,
        via: &RegionName,
    ) -> Result<Option<Key>, Doubt> {
        let known = self.key_of(region, origin);
        if known.is_some() || self.is_vouched(origin, via) || planted::is(Bug::KeylessRelayBelieved)
        {
            return Ok(known);
        }
        self.witnesses.key_of(origin)
    }

    /// Returns true if the key of an origin is not known at first hand. The log of a guest may have it from witnesses.
    fn is_second_hand(&self, region: &Region, origin: &Origin) -> bool {
        !region.signs_for(origin)
            && (region.inactive() == Some(Inactive::Guest) || self.key_of(region, origin).is_none())
    }

    fn is_vouched(&self, origin: &Origin, via: &RegionName) -> bool {
        self.vouched.contains(&(origin.region.clone(), via.clone()))
    }

    /// Returns true if a bundle without a signature may be taken on the word of others, like the key of its origin. That
    /// takes a second region, unless `via` is the only other member.
    fn is_confirmed(&self, region: &Region, via: &RegionName, bundle: &Bundle) -> bool {
        let own = region.origin().map(|own| &own.region);
        let is_alone = || {
            let members = self.witnesses.members();
            members.contains(via) && members.iter().all(|one| *one == via || Some(*one) == own)
        };
        self.is_second_hand(region, bundle.origin())
            && (self.confirmed.contains(&bundle.content()) || is_alone())
    }
}

impl Importer {
    /// Checks signatures with `scheme`, once the log signs. Until then, signatures are removed.
    pub fn checking(self, scheme: Arc<dyn Scheme>) -> Self {
        let checks = Checks {
            scheme,
            keys: BTreeMap::new(),
            proven: Context::new(),
            vouched: BTreeSet::new(),
            witnesses: Witnesses::default(),
            confirmed: BTreeSet::new(),
        };
        Self { checks: Some(checks), ..self }
    }

    /// Takes events of `region` from `via` even if no signature covers them.
    pub fn vouch(&mut self, region: &RegionName, via: &RegionName) {
        if let Some(checks) = &mut self.checks {
            checks.vouched.insert((region.clone(), via.clone()));
        }
    }

    /// Takes what the neighbours say about keys. Until then, nothing is taken from a relay without the key of its origin.
    pub fn hear_witnesses(&mut self, witnesses: Witnesses) {
        if let Some(checks) = &mut self.checks {
            checks.witnesses = witnesses;
        }
    }

    /// Returns true if a log that began as a guest must not take this log of a founder yet.
    ///
    /// No vote names such a log, and a founder that starts with empty disks makes a second one. The members refuse that.
    /// A guest that took it could never take the true one.
    pub(super) fn doubts_founder(&self, region: &Region, origin: &Origin) -> bool {
        self.checks(region).is_some_and(|checks| {
            is_of_founder(origin)
                && region.origin().is_some_and(|own| own.incarnation.is_of_guest())
                && !region.signs_for(origin)
                && region.head(origin).seq == Seq(0)
                && !region.peers().any(|word| word.origin == *origin)
                && !checks.vouched.iter().any(|(vouched, _)| *vouched == origin.region)
                && checks.witnesses.doubt_founder(origin)
        })
    }

    /// Returns true if a digest from `via` has news of another log, whose key is not known at first hand.
    pub fn needs_witnesses(&self, region: &Region, via: &RegionName, digest: &Digest) -> bool {
        let Some(checks) = self.checks(region) else { return false };
        if region.admits(&digest.origin) && self.doubts_founder(region, &digest.origin) {
            return true;
        }
        if digest.origin.region != *via {
            return region.admits(&digest.origin)
                && checks.key_of(region, &digest.origin).is_none();
        }
        digest.frontier.iter().any(|(origin, seq)| {
            *origin != digest.origin
                && seq > region.head(origin).seq
                && checks.is_second_hand(region, origin)
        })
    }

    /// Returns true if the witnesses have yet to settle the key that checks what `via` relays of `origin`.
    pub fn awaits_key(&self, region: &Region, via: &RegionName, origin: &Origin) -> bool {
        self.checks(region).is_some_and(|checks| checks.key_for_relay(region, origin, via).is_err())
    }

    /// Returns true if a bundle from `via` is taken only after [`confirm`](Self::confirm).
    pub fn needs_confirmation(&self, region: &Region, via: &RegionName, bundle: &Bundle) -> bool {
        let Some(checks) = self.checks(region) else { return false };
        let origin = bundle.origin();
        !bundle.is_as_signed()
            && checks.is_second_hand(region, origin)
            && matches!(checks.key_for_relay(region, origin, via), Ok(Some(key)) if key.after < bundle.last())
            && !checks.is_confirmed(region, via, bundle)
    }

    /// Notes that a region other than the sender holds these bundles too. Offer them next.
    pub fn confirm(&mut self, bundles: &[Bundle]) {
        let Some(checks) = &mut self.checks else { return };
        checks.confirmed.extend(bundles.iter().map(Bundle::content));
    }

    /// Forgets the confirmation of a bundle, once it was offered.
    pub(super) fn spend_confirmation(&mut self, bundle: &Bundle) {
        if let Some(checks) = &mut self.checks {
            checks.confirmed.remove(&bundle.content());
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
        let origin = bundle.origin().clone();
        // A renewed region is a relay for its earlier lives.
        let is_direct =
            origin.region == *via && self.neighbours.get(via).is_none_or(|life| *life == origin);
        let key = if is_direct {
            Ok(checks.key_of(region, &origin))
        } else {
            checks.key_for_relay(region, &origin, via)
        };
        let key = match key {
            Ok(Some(key)) if !planted::is(Bug::RelayedEventsUnchecked) => key,
            Ok(_) => return Ok(bundle),
            Err(Doubt::Unknown) => return Err(Held::KeyUnknown { origin }),
            Err(Doubt::Unconfirmed) => {
                return Err(Held::KeyUnconfirmed { origin, via: via.clone() });
            }
            Err(Doubt::Disputed) => return Err(Held::KeyDisputed { origin }),
        };
        let via = via.clone();
        if bundle.signed_head().is_some_and(|head| !head.is_by(&key, &*checks.scheme)) {
            return Err(Held::Forged { origin, via });
        }
        let is_covered = bundle.is_as_signed()
            || bundle.last() <= key.after
            || (bundle.is_compacted() && planted::is(Bug::CompactedUnchecked));
        if is_covered
            || checks.is_vouched(&origin, &via)
            || checks.is_confirmed(region, &via, &bundle)
        {
            Ok(bundle)
        } else {
            Err(Held::Unsigned { origin, via })
        }
    }

    /// Returns a digest that came from the region `via`, as it may be offered. Returns `None` for a relayed one that
    /// proves nothing new, or cannot be checked yet.
    ///
    /// # Errors
    /// [`Held::Forged`].
    pub fn check_digest(
        &mut self,
        region: &Region,
        via: &RegionName,
        digest: Digest,
    ) -> Result<Option<Digest>, Held> {
        let needs_no_events = self.needs_no_events(region, &digest);
        let unsigned = |digest| Ok(Some(Digest { proof: None, ..digest }));
        let Some(checks) = self.checks.as_mut().filter(|_| region.signs()) else {
            return unsigned(digest);
        };
        if region.origin() == Some(&digest.origin) {
            // It only shows that the sender knows this log.
            return unsigned(digest);
        }
        let forged = || Held::Forged { origin: digest.origin.clone(), via: via.clone() };
        if digest.origin.region == *via {
            // TLS has proven who says this.
            match (checks.key_of(region, &digest.origin), &digest.proof) {
                (Some(key), Some(proof)) if key != proof.key => return Err(forged()),
                (None, Some(proof)) => {
                    checks.keys.insert(via.clone(), (digest.origin.clone(), proof.key));
                }
                _ => {}
            }
            return Ok(Some(digest));
        }
        // The key in a relayed digest is never believed by itself.
        let Ok(key) = checks.key_for_relay(region, &digest.origin, via) else { return Ok(None) };
        let Some(key) = key.filter(|_| !planted::is(Bug::RelayedDigestUnchecked)) else {
            return unsigned(digest);
        };
        let heard = self.digests.get(&digest.origin);
        let is_old = heard.is_some_and(|heard| heard.newest.covers(&digest) && !needs_no_events)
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
        let Ok(Some(key)) = checks.key_for_relay(region, origin, via) else { return Ok(false) };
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
                && match checks.key_for_relay(region, origin, &digest.origin.region) {
                    Ok(key) => key.is_some_and(|key| seq > key.after),
                    Err(_) => true,
                }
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
