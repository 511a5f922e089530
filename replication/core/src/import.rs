//! The importer: holds what other regions sent until it may go into this region's log.
//!
//! Bundles wait here, per origin and in order, until this region holds everything in their context.
//! A bundle that may not go in is held back with its reason, and so is everything after it of that
//! origin. It is never skipped and never applied, and its stamp never changes this region's clock.

mod signed;
mod witnesses;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use crate::bundle::{Bundle, Chain};
use crate::context::Context;
use crate::digest::Digest;
use crate::id::{Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::region::{OriginHead, Region};
use crate::signing::SignedHead;
use crate::stamp::Stamp;
use signed::Checks;
pub use witnesses::{Testimony, Witnesses};

/// Number of bundles of an origin whose chain hashes are remembered, to compare them with those of other regions.
const CHAINS_MAX: usize = 4_096;

/// Reason why bundles of an origin do not go into the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Held {
    /// Its stamps are too far ahead of this region's clock. This ends when the clock has caught up.
    #[error(
        "events of {region} have timestamps {ahead:?} ahead of this clock, {drift_max:?} is allowed: check the \
         clocks of both regions"
    )]
    Clock {
        /// Region whose clock is wrong, unless ours is.
        region: RegionName,
        /// Time by which the stamp is ahead.
        ahead: Duration,
        /// Time by which it may be ahead.
        drift_max: Duration,
    },
    /// Two histories exist under one origin. This ends when an operator has decided between them.
    #[error(
        "{origin} has forked at {at}: two histories under one incarnation; see docs/runbooks/region-set-back.md"
    )]
    Fork {
        /// Origin that has forked.
        origin: Origin,
        /// First event at which the histories differ, as far as known.
        at: Seq,
    },
    /// The origin reports fewer of its own events, up to some time, than this region holds from up
    /// to then. So its log was set back to an older copy. This ends when that region is rebuilt.
    #[error(
        "{origin} reports {says} events of its own, but this region holds {held}: its disks were rolled back to \
         an older copy; rebuild that region"
    )]
    Forgetful {
        /// Origin that was set back.
        origin: Origin,
        /// Number of its last event, as it reports.
        says: Seq,
        /// Number of its last event that this region holds.
        held: Seq,
    },
    /// Another region holds other events of the origin than this one, and the origin has signed both. Events that
    /// continue this region's history are still taken.
    #[error(
        "{origin} has forked: it has given {via} other events up to {at} than this region; see docs/runbooks/region-set-back.md"
    )]
    TwoHistories {
        /// Origin that has forked.
        origin: Origin,
        /// Event after which the chain hashes differ.
        at: Seq,
        /// Region that holds the other history.
        via: RegionName,
    },
    /// A signature is wrong. This concerns only what came with it: the origin's own events are still taken.
    #[error(
        "{via} sent something in the name of {origin} with a wrong signature; one of the two regions is \
         compromised or damaged"
    )]
    Forged {
        /// Origin that is said to have signed.
        origin: Origin,
        /// Region that sent it.
        via: RegionName,
    },
    /// No signature covers the bytes. This ends when another region offers the events with one, or when an operator
    /// vouches for the sender.
    #[error(
        "{via} offers events of {origin} that no signature covers, perhaps because it has compacted them; if {region} \
         is gone and you trust {via}, run `anabranch regions lift {region} --from {via}`", region = .origin.region
    )]
    Unsigned {
        /// Origin whose events were offered.
        origin: Origin,
        /// Region that offered them.
        via: RegionName,
    },
    /// The events were relayed, and cannot be checked yet. This ends when the neighbours have told their keys.
    #[error("the key of {origin} is not known yet; the other regions are being asked")]
    KeyUnknown {
        /// Origin whose events were offered.
        origin: Origin,
    },
    /// Only one neighbour has named the key. This ends when a second one does, or when an operator vouches for the sender.
    #[error(
        "only one region names the key of {origin}, and others do not answer; let this region reach a second one, or \
         trust {via} with `anabranch regions lift {} --from {via}`", origin.region
    )]
    KeyUnconfirmed {
        /// Origin whose events were offered.
        origin: Origin,
        /// Region that offered them.
        via: RegionName,
    },
    /// The neighbours contradict each other. This ends when the origin or a further witness answers, or when an operator
    /// vouches for a sender.
    #[error(
        "the other regions disagree about the key of {origin}, so one of them is compromised or damaged; connect \
         {region}, or name a region that you trust in `anabranch regions lift {region} --from`", region = .origin.region
    )]
    KeyDisputed {
        /// Origin whose events were offered.
        origin: Origin,
    },
    /// The region is parked, and the region that offers its events may not know that yet, or is parked
    /// too. This ends when another member offers them, or when the region returns.
    #[error(
        "{} is suspended or removed, so its events are taken only from members that know that, not from {via}",
        .origin.region
    )]
    Parked {
        /// Origin whose events were offered.
        origin: Origin,
        /// Region that offered them.
        via: RegionName,
    },
    /// The origin has restored the installation from a backup. This ends when the log holds exactly the events
    /// of that backup.
    #[error(
        "{origin} was restored from a backup, and this region does not hold the same events yet"
    )]
    Restored {
        /// Origin whose events were offered.
        origin: Origin,
    },
    /// The region is not a member, or it has another incarnation than the one that this region
    /// knows.
    #[error("{origin} is not a member region, or has another incarnation than the one known here")]
    NotMember {
        /// Origin that was refused.
        origin: Origin,
    },
}

/// Result of offering a bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Offered {
    /// The bundle waits for its turn.
    Queued,
    /// The bundle is already in the log or in the queue.
    Repeated,
    /// Bundles before it are missing. Pull from there.
    Gap {
        /// Number to pull from.
        from: Seq,
    },
    /// The bundle is held back, and so is everything after it of that origin.
    Held(Held),
}

/// Queues of other regions' bundles, and the newest digests of these regions.
///
/// An importer serves one term of leadership, like the [`Sequencer`](crate::sequencer::Sequencer)
/// that it feeds. A bundle that was taken counts as on its way into the log. So if a command is
/// refused, or lost with the leadership, both are dropped, and new ones pull again from the applied
/// state.
pub struct Importer {
    drift_max: Duration,
    queues: BTreeMap<Origin, Queue>,
    digests: BTreeMap<Origin, Heard>,
    /// Last digest of a region, if it names origins that are not known yet. It never goes into the log.
    early: BTreeMap<Origin, Digest>,
    checks: Option<Checks>,
    /// Last origin that was refused for lack of a second witness. It has no queue.
    unconfirmed: Option<(Origin, Held)>,
    /// Logs that the neighbours run now.
    neighbours: BTreeMap<RegionName, Origin>,
    /// Number of changes of the members under which the bundles were taken.
    change: u32,
    /// Origin whose bundle was taken last. The next turn starts after it, so that every origin is
    /// served.
    served: Option<Origin>,
}

#[derive(Debug)]
struct Queue {
    bundles: VecDeque<Bundle>,
    /// First number that is not queued.
    next: Seq,
    chain: Chain,
    /// Ends of the last bundles, oldest first.
    chains: VecDeque<(Seq, Chain)>,
    /// End of the last bundle, if that was signed. The bundle may be on its way into the log.
    signed: Option<SignedHead>,
    stamp: Stamp,
    bytes: usize,
    held: Option<Held>,
}

struct Heard {
    newest: Digest,
    /// Digest that [needs no more events](Importer::needs_no_events), while `newest` waits for some.
    earlier: Option<Digest>,
    /// Digest that the log was last given.
    logged: Option<Digest>,
}

/// Content for one import command.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Bundles, each after everything in its context.
    pub bundles: Vec<Bundle>,
    /// Digests, at most one for each origin.
    pub digests: Vec<Digest>,
}

impl Batch {
    /// Returns true if there is nothing to import.
    pub fn is_empty(&self) -> bool {
        self.bundles.is_empty() && self.digests.is_empty()
    }
}

impl Importer {
    /// Creates an importer with empty queues.
    ///
    /// # Panics
    /// If `drift_max` is zero: that would hold back every bundle.
    pub fn new(drift_max: Duration) -> Self {
        assert!(drift_max > Duration::ZERO, "a drift bound of 0 holds back every batch");
        let digests = BTreeMap::new();
        Self {
            drift_max,
            queues: BTreeMap::new(),
            digests,
            early: BTreeMap::new(),
            checks: None,
            unconfirmed: None,
            neighbours: BTreeMap::new(),
            change: 0,
            served: None,
        }
    }

    /// Returns the number to pull from: the first event of `origin` that is neither in the log nor
    /// queued.
    pub fn next_wanted(&self, region: &Region, origin: &Origin) -> Seq {
        let held = region.head(origin).seq.next();
        let queue = self.queues.get(origin).filter(|_| !self.is_outdated(region, origin));
        queue.map_or(held, |queue| queue.next.max(held))
    }

    /// Returns the end of the last signed bundle of `origin` that is queued or in the log.
    pub fn last_received(&self, region: &Region, origin: &Origin) -> Option<SignedHead> {
        let queued = self.queues.get(origin).and_then(|queue| queue.signed.as_ref());
        let logged = region.signed_heads().filter(|head| head.origin == *origin);
        logged.chain(queued).max_by_key(|head| head.last).cloned()
    }

    /// Returns the size of all queued bundles in bytes.
    pub fn bytes(&self) -> usize {
        self.queues.values().map(|queue| queue.bytes).sum()
    }
    /// Returns the size of one origin's queued bundles in bytes, unless they are about to be dropped.
    pub fn bytes_of(&self, region: &Region, origin: &Origin) -> usize {
        self.queues
            .get(origin)
            .filter(|_| !self.is_outdated(region, origin))
            .map_or(0, |queue| queue.bytes)
    }

    /// Returns true if the next bundle of an origin waits for events of other origins.
    pub fn awaits_others(&self, region: &Region, origin: &Origin) -> bool {
        let next = self.queues.get(origin).and_then(|queue| queue.bundles.front());
        next.is_some_and(|next| !region.frontier().covers(&next.header().context))
    }

    /// Returns the origins that are held back now, with the reasons.
    pub fn held(&self) -> impl Iterator<Item = (&Origin, &Held)> {
        let queued = self.queues.iter().filter_map(|(o, queue)| Some((o, queue.held.as_ref()?)));
        queued.chain(self.unconfirmed.iter().map(|(origin, held)| (origin, held)))
    }

    /// Takes a bundle that came from its own region. See [`offer_from`](Self::offer_from).
    pub fn offer(&mut self, region: &Region, bundle: Bundle) -> Offered {
        let via = bundle.origin().region.clone();
        self.offer_from(region, &via, bundle)
    }

    /// Takes a bundle that came from the region `via`. Its chain hash was checked against its bytes.
    pub fn offer_from(&mut self, region: &Region, via: &RegionName, bundle: Bundle) -> Offered {
        self.follow_members(region);
        let origin = bundle.origin().clone();
        if region.awaits_restorer(&origin) {
            let is_next = bundle.first() == Seq(1) && bundle.header().context == *region.frontier();
            // Any region can invent restorers, so only one may wait.
            let is_first = !self.queues.keys().any(|other| region.awaits_restorer(other));
            if !(self.queues.contains_key(&origin) || (is_next && is_first)) {
                return Offered::Held(Held::Restored { origin });
            }
        } else if !self.admits(region, &origin) {
            return Offered::Held(Held::NotMember { origin });
        }
        if !self.may_take(region, &origin, via) {
            return Offered::Held(Held::Parked { origin, via: via.clone() });
        }
        // This comes first, so that a forged bundle cannot pass for a fork.
        let checked = self.check_bundle(region, via, bundle);
        if let Err(held @ Held::KeyUnconfirmed { .. }) = checked {
            self.unconfirmed = Some((origin, held.clone()));
            return Offered::Held(held);
        }
        self.unconfirmed.take_if(|(waiting, _)| *waiting == origin);
        if let Err(held @ (Held::KeyUnknown { .. } | Held::KeyDisputed { .. })) = checked {
            // The origin may be invented. Its queue would keep the true log of that region out.
            return Offered::Held(held);
        }
        checked.iter().for_each(|bundle| self.spend_confirmation(bundle));
        let queue = self.queue(region, &origin);
        let bundle = match checked {
            Ok(bundle) => bundle,
            Err(held) => {
                if matches!(held, Held::Unsigned { .. }) {
                    queue.held.get_or_insert_with(|| held.clone());
                }
                return Offered::Held(held);
            }
        };
        queue.stamp = queue.stamp.max(region.promised(&origin));
        if let Some(held @ Held::Fork { .. }) = &queue.held {
            return Offered::Held(held.clone());
        }
        if bundle.last() < queue.next {
            return if bundle.last().next() == queue.next && bundle.chain() != queue.chain {
                queue.hold_fork(origin, bundle.first())
            } else {
                Offered::Repeated
            };
        }
        if bundle.first() > queue.next {
            return Offered::Gap { from: queue.next };
        }
        // Bundles are never split. So the bundle belongs to another history if it overlaps the last
        // one, does not continue the chain, or has a stamp that is not higher.
        let continues = bundle.first() == queue.next && bundle.header().prev == queue.chain;
        let rises = bundle.stamp() > queue.stamp || planted::is(Bug::NewLeaderForgetsStamps);
        if !continues || !rises || region.has_passed(&bundle) {
            return queue.hold_fork(origin, bundle.first());
        }
        queue.push(bundle);
        Offered::Queued
    }

    fn queue(&mut self, region: &Region, origin: &Origin) -> &mut Queue {
        self.queues.entry(origin.clone()).or_insert_with(|| Queue::after(region.head(origin)))
    }

    /// Forgets why the origins of a region are held back, and the digests that are not in the log. If the reason still
    /// exists, they are held back again. Returns true if anything was held back.
    pub fn lift(&mut self, region: &RegionName) -> bool {
        self.digests.retain(|origin, _| origin.region != *region);
        let queues = self.queues.iter_mut().filter(|(origin, _)| origin.region == *region);
        let unconfirmed = self.unconfirmed.take_if(|(origin, _)| origin.region == *region);
        queues.filter_map(|(_, queue)| queue.held.take()).count() > 0 || unconfirmed.is_some()
    }

    /// Notes the log that a neighbour runs. Call it before offering bundles that came from there.
    pub fn meet(&mut self, neighbour: &Origin) {
        self.neighbours.insert(neighbour.region.clone(), neighbour.clone());
    }

    /// Takes the digest of a region, which may have come through another region. Call
    /// [`check_digest`](Self::check_digest) first.
    pub fn offer_digest(&mut self, region: &Region, digest: Digest) {
        self.follow_members(region);
        if !self.admits(region, &digest.origin) || self.boasts(region, &digest) {
            return;
        }
        let head = region.head(&digest.origin);
        let in_log = Queue::after(head);
        let queued = self.queues.get(&digest.origin);
        let heard = self.digests.get(&digest.origin).map(|heard| &heard.newest);
        let disproved = in_log.disproves(&digest)
            || queued.is_some_and(|queue| queue.disproves(&digest))
            || heard.is_some_and(|heard| digest.is_disproved_by(heard));
        if disproved {
            // This digest is not late but wrong. Merged with the others, it would promise too much.
            let held = head.seq.max(heard.map_or(Seq(0), Digest::seq));
            let queue = self.queues.entry(digest.origin.clone()).or_insert(in_log);
            return queue.hold_forgetful(&digest, held);
        }
        if let Some(lie) = heard.filter(|heard| heard.is_disproved_by(&digest)).cloned() {
            self.digests.remove(&digest.origin);
            let queue = self.queues.entry(digest.origin.clone()).or_insert(in_log);
            queue.hold_forgetful(&lie, digest.seq());
        }
        if let Some(proof) = &digest.proof
            && self.differs(region, &digest.origin, digest.seq(), proof.chain)
        {
            return self.note_two_histories(
                region,
                &digest.origin,
                digest.seq(),
                &digest.origin.region,
            );
        }
        if !self.accounts_for(region, &digest) {
            self.early.insert(digest.origin.clone(), digest);
            return;
        }
        self.early.remove(&digest.origin);
        let earlier = self.needs_no_events(region, &digest).then(|| digest.clone());
        match self.digests.get_mut(&digest.origin) {
            Some(heard) => {
                heard.earlier = earlier.or(heard.earlier.take());
                heard.newest.merge(digest);
            }
            None => {
                let heard = Heard { newest: digest, earlier: None, logged: None };
                self.digests.insert(heard.newest.origin.clone(), heard);
            }
        }
    }

    /// Returns true if a digest can go into the log and raise its promise, while the newest one waits for events that
    /// have not come. They may be lost with their region. The other regions must still end at one watermark.
    fn needs_no_events(&self, region: &Region, digest: &Digest) -> bool {
        let origin = &digest.origin;
        let waits = |heard: &Heard| heard.newest.seq() >= self.next_wanted(region, origin);
        digest.seq() == region.head(origin).seq
            && digest.stamp > region.promised(origin)
            && self.digests.get(origin).is_some_and(waits)
    }

    /// Returns true if all origins that a digest names are known to exist. Digests are merged and logged, so what a region
    /// invents would stay for ever.
    fn accounts_for(&self, region: &Region, digest: &Digest) -> bool {
        digest.frontier.iter().all(|(origin, _)| {
            region.origin() == Some(origin)
                || *origin == digest.origin
                || region.head(origin).seq > Seq(0)
                || self
                    .lives()
                    .chain(region.peers().map(|word| &word.origin))
                    .any(|life| life == origin)
        })
    }

    /// Returns the origins of which bundles or digests were offered. Some come twice.
    fn lives(&self) -> impl Iterator<Item = &Origin> {
        self.queues.keys().chain(self.digests.keys()).chain(self.early.keys())
    }

    /// Returns true if events of `origin` may be taken from the region `via`.
    ///
    /// Events of a parked region are taken only from members that know the newest change. From the
    /// parked region itself they would have no end, and other members could not tell what this region
    /// still takes.
    pub fn may_take(&self, region: &Region, origin: &Origin, via: &RegionName) -> bool {
        let members = region.membership();
        if !members.is_present(origin) {
            return region.awaits_restorer(origin);
        }
        if !self.admits(region, origin) {
            return false;
        }
        if members.has(&origin.region) || planted::is(Bug::ParkedGivesItself) {
            return true;
        }
        // A guest that has not come to its invitation yet reads old changes. The members of that time
        // may all be gone. What it holds is checked before it is admitted.
        if region.status().is_none() && !region.has_delivered_before() {
            return true;
        }
        let knows = |word: &Digest| {
            word.origin.region == *via && members.known_to(&word.frontier) == members.change()
        };
        // A guest may run under the name of a member.
        let is_member =
            self.neighbours.get(via).map_or(members.has(via), |life| members.has_life(life));
        is_member && self.heard().chain(region.peers()).any(knows)
    }

    /// Drops the queued events of parked regions if the members have changed. They are pulled again
    /// from where they may be taken now.
    fn follow_members(&mut self, region: &Region) {
        let members = region.membership();
        if self.change != members.change() {
            self.queues.retain(|origin, _| members.has_life(origin));
            self.digests.retain(|origin, _| members.is_present(origin));
            self.early.retain(|origin, _| members.is_present(origin));
            self.change = members.change();
        }
    }

    /// Returns true if queued events of `origin` were taken before the newest change of the members, and
    /// the region is parked now.
    fn is_outdated(&self, region: &Region, origin: &Origin) -> bool {
        let members = region.membership();
        self.change != members.change() && !members.has_life(origin)
    }

    /// Returns true if [`Region::admits`] the origin, and no other incarnation of that region is
    /// known here, or to the witnesses of a guest.
    fn admits(&self, region: &Region, origin: &Origin) -> bool {
        let other_life = |known: &Origin| known.region == origin.region && known != origin;
        region.admits(origin)
            && !self.lives().any(other_life)
            && !self.doubts_founder(region, origin)
    }

    /// Returns the newest digest of every other region. It may be newer than the one in the log.
    pub fn heard(&self) -> impl Iterator<Item = &Digest> {
        let merged = self.digests.iter().filter(|(origin, _)| !self.early.contains_key(origin));
        merged.map(|(_, heard)| &heard.newest).chain(self.early.values())
    }

    /// Returns the number of regions known to hold `origin`'s events up to `seq`. This
    /// region counts too.
    pub fn holders(&self, region: &Region, origin: &Origin, seq: Seq) -> usize {
        let own = usize::from(region.frontier().seq(origin) >= seq);
        let mut regions: BTreeMap<&RegionName, Seq> = BTreeMap::new();
        let counts = |word: &&Digest| {
            region.regions().contains(&word.origin.region)
                && region.membership().is_present(&word.origin)
        };
        for digest in self.heard().chain(region.peers()).filter(counts) {
            let held = regions.entry(&digest.origin.region).or_default();
            *held = (*held).max(digest.frontier.seq(origin));
        }
        own + regions.values().filter(|held| **held >= seq).count()
    }

    /// Takes what may go into the log next.
    ///
    /// `frontier` is what the log will hold once all earlier commands are applied. None of these
    /// commands may hold votes. With `statements`, digests that say something new are taken even if no
    /// bundle is.
    pub fn take(
        &mut self,
        region: &Region,
        unix_ms: u64,
        frontier: &Context,
        bytes_max: usize,
        statements: bool,
    ) -> Batch {
        self.follow_members(region);
        let mut frontier = frontier.clone();
        let mut batch = Batch::default();
        let turns = self.turns();
        let mut bytes = 0;
        // Each round takes at most one bundle per origin. The rounds go on until no origin has a
        // bundle ready, because a bundle of one queue can complete the context of a bundle in
        // another.
        loop {
            let before = batch.bundles.len();
            for origin in &turns {
                let queue = self.queues.get_mut(origin).expect("queues are never removed");
                if bytes < bytes_max
                    && let Some(bundle) = queue.pop_ready(unix_ms, self.drift_max, &frontier)
                {
                    bytes += bundle.signed_len();
                    frontier.advance(origin, bundle.last());
                    batch.bundles.push(bundle);
                    self.served = Some(origin.clone());
                }
            }
            if batch.bundles.len() == before || bytes >= bytes_max {
                break;
            }
        }
        if statements || !batch.bundles.is_empty() {
            // Bundles that arrived later may prove an earlier digest wrong.
            for (origin, queue) in &mut self.queues {
                let heard = self.digests.get(origin).map(|heard| &heard.newest);
                if let Some(lie) = heard.filter(|digest| queue.disproves(digest)).cloned() {
                    queue.hold_forgetful(&lie, queue.last());
                    self.digests.remove(origin);
                }
                if let Some(heard) = self.digests.get_mut(origin) {
                    heard.earlier.take_if(|digest| queue.disproves(digest));
                }
            }
            let in_time =
                |heard: &&mut Heard| heard.newest.stamp.ahead_of(unix_ms) <= self.drift_max;
            let heard = self.digests.values_mut().filter(in_time);
            batch.digests.extend(heard.filter_map(|heard| heard.take_new(&frontier)));
            // Later bundles must keep these promises, even before the log holds them.
            for digest in &batch.digests {
                if let Some(queue) = self.queues.get_mut(&digest.origin) {
                    queue.stamp = queue.stamp.max(digest.stamp);
                }
            }
        }
        batch
    }

    /// Returns all origins with a queue, starting after the one that was served last.
    fn turns(&self) -> Vec<Origin> {
        let mut turns: Vec<_> = self.queues.keys().cloned().collect();
        let served = turns.iter().filter(|origin| Some(*origin) <= self.served.as_ref()).count();
        turns.rotate_left(served);
        turns
    }
}

impl Queue {
    fn after(OriginHead { seq, chain, stamp }: OriginHead) -> Self {
        let chains = VecDeque::from([(seq, chain)]);
        Self {
            bundles: VecDeque::new(),
            next: seq.next(),
            chain,
            chains,
            signed: None,
            stamp,
            bytes: 0,
            held: None,
        }
    }

    fn push(&mut self, bundle: Bundle) {
        self.held.take_if(|held| matches!(held, Held::Unsigned { .. }));
        self.next = bundle.last().next();
        self.chain = bundle.chain();
        if self.chains.len() == CHAINS_MAX {
            self.chains.pop_front();
        }
        self.chains.push_back((bundle.last(), bundle.chain()));
        self.signed = bundle.signed_head();
        self.stamp = bundle.stamp();
        self.bytes += bundle.signed_len();
        self.bundles.push_back(bundle);
    }

    /// Returns the number of the last event before the one that is wanted next.
    fn last(&self) -> Seq {
        Seq(self.next.0 - 1)
    }

    /// Returns true if the digest is wrong: it reports fewer events than the origin had at that
    /// time.
    fn disproves(&self, digest: &Digest) -> bool {
        digest.seq() < self.last() && digest.stamp >= self.stamp
    }

    fn hold_forgetful(&mut self, lie: &Digest, known: Seq) {
        if !matches!(self.held, Some(Held::Fork { .. })) {
            let origin = lie.origin.clone();
            let held = self.last().max(known);
            self.held = Some(Held::Forgetful { origin, says: lie.seq(), held });
        }
    }

    fn hold_fork(&mut self, origin: Origin, at: Seq) -> Offered {
        let held = Held::Fork { origin, at };
        self.held = Some(held.clone());
        Offered::Held(held)
    }

    fn pop_ready(
        &mut self,
        unix_ms: u64,
        drift_max: Duration,
        frontier: &Context,
    ) -> Option<Bundle> {
        let bundle = self.bundles.front()?;
        let ahead = bundle.stamp().ahead_of(unix_ms);
        if ahead > drift_max && !planted::is(Bug::DriftUnchecked) {
            let region = bundle.origin().region.clone();
            if !matches!(
                self.held,
                Some(Held::Fork { .. } | Held::Forgetful { .. } | Held::TwoHistories { .. })
            ) {
                self.held = Some(Held::Clock { region, ahead, drift_max });
            }
            return None;
        }
        if matches!(self.held, Some(Held::Clock { .. })) {
            self.held = None;
        }
        if !frontier.covers(&bundle.header().context) && !planted::is(Bug::ContextIgnored) {
            return None;
        }
        let bundle = self.bundles.pop_front()?;
        self.bytes -= bundle.signed_len();
        Some(bundle)
    }
}

impl Heard {
    /// Returns the newest digest if it says anything new, and the log holds the events that it
    /// covers. Until then, returns the earlier one.
    fn take_new(&mut self, frontier: &Context) -> Option<Digest> {
        let held = frontier.seq(&self.newest.origin);
        let earlier = self.earlier.take().filter(|digest| digest.seq() == held);
        if self.newest.seq() > held && !planted::is(Bug::StatementWithoutSeq) {
            return earlier;
        }
        if self.logged.as_ref() == Some(&self.newest) {
            return None;
        }
        self.logged = Some(self.newest.clone());
        Some(self.newest.clone())
    }
}

impl fmt::Debug for Importer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Importer").field("queues", &self.queues).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
