//! The applied state of one shard's log in one region.
//!
//! [`Region`] is a pure function of the log. All nodes of the region apply the same commands, so
//! they hold the same state. The leader's sequencer proposes commands from a prediction of this
//! state. The region has the last word.
//!
//! # Why a command is accepted or refused as a whole
//!
//! A [`Command`] carries every number that applying it assigns. Before anything changes,
//! [`apply`](Region::apply) compares these numbers with the state:
//!
//! - the first number and the previous chain hash of a bundle with the head of its origin,
//! - the context of the bundle with the frontier,
//! - the position and each revision with those that come next.
//!
//! The context and the chain determine the *set* of events that the proposer saw. Equal sets give
//! equal stream heads and equal remembered requests. So the proposer's checks of expected revisions
//! and of retries still hold, and need not be repeated. This is a compare-and-swap on the whole
//! history. A refused command leaves no trace, and its proposer reports *refused*, never *unknown*.
//!
//! The proposer's checks of homes and rights still hold too, because both follow from the set of
//! events. One fact does not follow from it: that every region has confirmed a home. That comes
//! from digests, which are not compared. But digests only ever grow, so a home that was confirmed
//! stays confirmed.
//!
//! A bundle is imported only after everything in its context. So the events in any prefix of the
//! log form a context (law 3).

mod adopt;
mod checkpoint;
mod checks;
mod counters;
mod finality;
mod groups;
mod in_force;
mod membership;
mod policies;
mod renewal;
mod requests;
mod residency;
mod restore;
mod signatures;
mod skim;
mod streams;
mod upgrade;
mod versions;

pub use crate::fingerprint::{BUCKETS, Fingerprint, bucket_of};
pub use checkpoint::Snapshot;
pub(crate) use finality::Final;
pub use in_force::Reach;
pub use requests::{Known, REMEMBERED_BYTES, Receipt, Remembered, RequestKey};
pub use streams::{
    Head, Listed, ListedPage, Listing, Select, SortedHeads, StoredHead, StoredHeads, merge_heads,
};
pub(crate) use versions::Versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::aggregate::Definition;
use crate::atlas::access::{self, Access};
use crate::atlas::members::{Members, Vote};
use crate::bundle::{Bundle, Chain};
use crate::class::{Change, Declared, Homes};
use crate::command::{Command, PlacedBundle};
use crate::context::Context;
use crate::declared::Declare;
use crate::digest::Digest;
use crate::event::{EventRef, Request, RequestRef};
use crate::fingerprint::{self, Buckets};
use crate::format::Format;
use crate::groups::{Groups, Record, Retries};
use crate::id::{Dot, Incarnation, Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::residency::{Rule, Rules};
use crate::retention::{self, Retention};
use crate::rights::Rights;
use crate::stamp::Stamp;
use crate::system::SystemStream;
use crate::twins::{Twin, Twins};
use requests::{Ids, Requests};
use signatures::Signatures;
use streams::{LastRevisions, Place, Streams};

/// Result of applying one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Every number was exactly what applying gives. The command is now part of history.
    Accepted,
    /// Nothing changed. The proposer's view of the log was out of date, or the command is wrong in
    /// itself.
    Refused(Refused),
}

/// Reason why a command was refused. It is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The log has no genesis command yet.
    #[error("the log has no genesis command yet")]
    NoGenesis,
    /// The log already has its genesis command.
    #[error("the log already has a genesis command, for {origin}")]
    SecondGenesis {
        /// Origin that the log belongs to.
        origin: Origin,
    },
    /// A local command holds a bundle of another origin, or an import holds one of this log's own
    /// origin.
    #[error("batch of {origin} does not belong in this command")]
    WrongOrigin {
        /// Origin of the bundle.
        origin: Origin,
    },
    /// The region is not a member, or it is known here with another incarnation.
    #[error("{origin} is not a member region, or has another incarnation than the one known here")]
    NotMember {
        /// Origin of the bundle or digest.
        origin: Origin,
    },
    /// Events before the bundle are missing, or the bundle is already here.
    #[error("batch of {origin} begins at {first}, expected {expected}")]
    Gap {
        /// Origin of the bundle.
        origin: Origin,
        /// Number of its first event.
        first: Seq,
        /// Number that comes next here.
        expected: Seq,
    },
    /// The bundle is a gap or a piece, which only a snapshot may hold.
    #[error("batch of {origin} at {first} has purged events")]
    Thinned {
        /// Origin of the bundle.
        origin: Origin,
        /// Number of its first event.
        first: Seq,
    },
    /// The bundle continues another history than the one held here.
    #[error("batch of {origin} at {first} continues another history: its origin has forked")]
    Fork {
        /// Origin of the bundle.
        origin: Origin,
        /// Number of its first event.
        first: Seq,
    },
    /// The context of the bundle does not match what this log holds.
    #[error("context of the batch of {origin} at {first} does not match what this log holds")]
    Context {
        /// Origin of the bundle.
        origin: Origin,
        /// Number of its first event.
        first: Seq,
    },
    /// The stamp is not higher than the last one.
    #[error("HLC timestamp {stamp} does not come after {last}")]
    Stamp {
        /// Stamp of the bundle or promise.
        stamp: Stamp,
        /// Stamp that it has to exceed.
        last: Stamp,
    },
    /// A position or revision is not the one that comes next.
    #[error("{what} is {found}, expected {expected}")]
    Numbers {
        /// Kind of number: position or revision.
        what: &'static str,
        /// Number in the command.
        found: u64,
        /// Number that applying gives.
        expected: u64,
    },
    /// The snapshot of another region is damaged, or does not fit this log.
    #[error("cannot begin from the snapshot: {reason}")]
    Snapshot {
        /// Description of the problem.
        reason: String,
    },
    /// A digest covers events that this log does not hold.
    #[error("digest of {origin} covers events up to {seq}, but this log holds only {held}")]
    DigestAhead {
        /// Origin of the digest.
        origin: Origin,
        /// Last event of the origin that the digest covers.
        seq: Seq,
        /// Last event of the origin that this log holds.
        held: Seq,
    },
}

/// End of one origin's history, as far as this log holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OriginHead {
    /// Number of the last event held.
    pub seq: Seq,
    /// Chain hash after that event's bundle.
    pub chain: Chain,
    /// Stamp of that bundle.
    pub stamp: Stamp,
}

impl OriginHead {
    const START: Self = Self { seq: Seq(0), chain: Chain::START, stamp: Stamp::ZERO };
}

/// State that results from applying a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Region {
    identity: Option<Identity>,
    format: Format,
    /// Next regional position. It equals the number of events held.
    position: u64,
    /// Highest stamp that the log holds or has promised. Later events of this region get higher ones.
    last_stamp: Stamp,
    frontier: Context,
    origins: BTreeMap<Origin, OriginHead>,
    /// Newest statement and receipt of every other origin, as far as this log contains them.
    peers: BTreeMap<Origin, Digest>,
    streams: Streams,
    requests: Requests,
    buckets: Buckets,
    homes: Homes,
    rights: Rights,
    versions: Versions,
    members: Members,
    groups: Groups,
    retention: Retention,
    residency: Rules,
    access: Access,
    signatures: Signatures,
    twins: Arc<Twins>,
    /// Place up to which the global order is known to be complete. It only rises.
    watermark: Stamp,
    /// Newest change of the members after which no region was parked and every member's word counted.
    settled: u32,
    /// Events that were final just before each change of the members, and before each renewal.
    final_earlier: Arc<Vec<Final>>,
    /// Point at which this log stopped being the log of its earlier life, if it was renewed.
    left_off: Option<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Identity {
    origin: Origin,
    /// Incarnation that the log was born with.
    born: Incarnation,
    /// Regions that the installation was born with, sorted.
    founders: Vec<RegionName>,
    shards: u16,
}

impl Region {
    /// Returns the state of an empty log.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one command, or refuses it and changes nothing.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        self.apply_noting(command, &mut Vec::new())
    }

    /// Does the same as [`apply`](Self::apply). Adds to `alike` the positions of the remembered requests that share a retry key
    /// with an imported one. Their events may be [twins](Self::pair).
    pub fn apply_noting(&mut self, command: &Command, alike: &mut Vec<u64>) -> Outcome {
        let before = self.position;
        let result = match command {
            Command::Genesis { origin, members, shards, secret } => self
                .genesis(origin, members, *shards)
                .and_then(|()| secret.iter().try_for_each(|secret| self.sign(secret))),
            Command::Local { position, placed } => self.local(*position, placed),
            Command::Import { position, bundles, digests } => {
                self.import(*position, bundles, digests, alike)
            }
            Command::Close { stamp } => self.close(*stamp),
            Command::Renew { incarnation } => self.renew(*incarnation),
            Command::Sign { secret } => self.sign(secret),
            Command::Finalize { format } => self.finalize(*format),
            Command::Adopt { .. } => return Outcome::Accepted,
        };
        let held = self.frontier.events();
        assert_eq!(self.position, held, "positions are dense: one for each event in the frontier");
        let taken = if result.is_ok() { command.events() } else { 0 };
        assert_eq!(self.position, before + taken, "a command is applied wholly or not at all");
        match result {
            Ok(()) => {
                self.settle();
                self.settle_rights();
                self.raise_watermark();
                self.streams.set_aside_if_full(self.position);
                Outcome::Accepted
            }
            Err(refused) => Outcome::Refused(refused),
        }
    }

    fn genesis(
        &mut self,
        origin: &Origin,
        members: &[RegionName],
        shards: u16,
    ) -> Result<(), Refused> {
        if let Some(identity) = &self.identity {
            return Err(Refused::SecondGenesis { origin: identity.origin.clone() });
        }
        // A region that is not among the founders is a guest.
        if members.is_empty() {
            return Err(Refused::NotMember { origin: origin.clone() });
        }
        let mut founders = members.to_vec();
        founders.sort();
        founders.dedup();
        self.members = Members::new(founders.clone());
        self.identity =
            Some(Identity { origin: origin.clone(), born: origin.incarnation, founders, shards });
        Ok(())
    }

    fn local(&mut self, position: u64, placed: &PlacedBundle) -> Result<(), Refused> {
        let own = self.identity()?.origin.clone();
        let bundle = &placed.bundle;
        if *bundle.origin() != own {
            return Err(Refused::WrongOrigin { origin: bundle.origin().clone() });
        }
        self.check_follows(bundle, self.head(&own))?;
        if bundle.stamp() <= self.last_stamp && !planted::is(Bug::NewLeaderForgetsStamps) {
            return Err(Refused::Stamp { stamp: bundle.stamp(), last: self.last_stamp });
        }
        // This is the compare-and-swap: the proposer must have seen exactly this frontier.
        if bundle.header().context != self.frontier.without(&own) {
            return Err(Refused::Context { origin: own, first: bundle.first() });
        }
        self.check_position(position)?;
        self.take_in(std::slice::from_ref(placed), &mut Vec::new())
    }

    fn import(
        &mut self,
        position: u64,
        bundles: &[PlacedBundle],
        digests: &[Digest],
        alike: &mut Vec<u64>,
    ) -> Result<(), Refused> {
        self.identity()?;
        // Heads as they become while the bundles are checked one by one. The state itself stays
        // unchanged in case one is refused.
        let mut heads: BTreeMap<&Origin, OriginHead> = BTreeMap::new();
        let mut lives: BTreeMap<&RegionName, &Origin> = BTreeMap::new();
        let mut frontier = self.frontier.clone();
        for placed in bundles {
            let bundle = &placed.bundle;
            if !self.awaits_restorer(bundle.origin()) {
                self.check_member(bundle.origin(), &mut lives)?;
            }
            let head = heads.get(bundle.origin()).copied();
            self.check_follows(bundle, head.unwrap_or_else(|| self.head(bundle.origin())))?;
            if !frontier.covers(&bundle.header().context) && !planted::is(Bug::ContextIgnored) {
                let origin = bundle.origin().clone();
                let first = bundle.first();
                return Err(Refused::Context { origin, first });
            }
            frontier.advance(bundle.origin(), bundle.last());
            heads.insert(bundle.origin(), head_after(bundle));
        }
        for digest in digests {
            self.check_member(&digest.origin, &mut lives)?;
            let seq = digest.seq();
            let held = frontier.seq(&digest.origin);
            if seq > held && !planted::is(Bug::StatementWithoutSeq) {
                return Err(Refused::DigestAhead { origin: digest.origin.clone(), seq, held });
            }
        }
        self.check_position(position)?;
        self.take_in(bundles, alike)?;
        digests.iter().for_each(|digest| self.hear(digest.clone()));
        Ok(())
    }

    fn close(&mut self, stamp: Stamp) -> Result<(), Refused> {
        self.identity()?;
        if stamp <= self.last_stamp && !planted::is(Bug::NewLeaderForgetsStamps) {
            return Err(Refused::Stamp { stamp, last: self.last_stamp });
        }
        self.last_stamp = stamp;
        Ok(())
    }

    fn identity(&self) -> Result<&Identity, Refused> {
        self.identity.as_ref().ok_or(Refused::NoGenesis)
    }

    /// Checks that `origin` is another member, with the incarnation known here. `lives` holds the
    /// origins that the command named so far, so one command cannot bring in two incarnations of a
    /// region either.
    fn check_member<'a>(
        &self,
        origin: &'a Origin,
        lives: &mut BTreeMap<&'a RegionName, &'a Origin>,
    ) -> Result<(), Refused> {
        if self.origin() == Some(origin) {
            return Err(Refused::WrongOrigin { origin: origin.clone() });
        }
        let life = *lives.entry(&origin.region).or_insert(origin);
        if life == origin && self.admits(origin) {
            Ok(())
        } else {
            Err(Refused::NotMember { origin: origin.clone() })
        }
    }

    fn check_follows(&self, bundle: &Bundle, head: OriginHead) -> Result<(), Refused> {
        let origin = bundle.origin();
        let first = bundle.first();
        if bundle.is_thinned() {
            return Err(Refused::Thinned { origin: origin.clone(), first });
        }
        if first != head.seq.next() {
            let expected = head.seq.next();
            return Err(Refused::Gap { origin: origin.clone(), first, expected });
        }
        if bundle.header().prev != head.chain {
            return Err(Refused::Fork { origin: origin.clone(), first });
        }
        let last = head.stamp.max(self.promised(origin));
        if bundle.stamp() <= last && !planted::is(Bug::NewLeaderForgetsStamps) {
            return Err(Refused::Stamp { stamp: bundle.stamp(), last });
        }
        Ok(())
    }

    fn check_position(&self, position: u64) -> Result<(), Refused> {
        let expected = self.position;
        if position == expected {
            Ok(())
        } else {
            Err(Refused::Numbers { what: "position", found: position, expected })
        }
    }

    /// Adds bundles whose headers were checked. If a revision is wrong, refuses them and changes
    /// nothing.
    fn take_in(&mut self, bundles: &[PlacedBundle], alike: &mut Vec<u64>) -> Result<(), Refused> {
        let bodies: Vec<_> = bundles.iter().map(|placed| placed.bundle.look()).collect();
        let named = bundles.iter().zip(&bodies).flat_map(|(placed, requests)| {
            let events = requests.iter().flat_map(|request| &request.events);
            events.zip(&placed.revisions).map(|(event, revision)| (event.stream, *revision))
        });
        let mut places = self.streams.claim(named)?.into_iter();
        for (placed, requests) in bundles.iter().zip(&bodies) {
            let claimed = placed.revisions.iter().copied().zip(&mut places);
            self.take_in_bundle(&placed.bundle, requests, claimed, alike);
        }
        Ok(())
    }

    /// Adds one bundle. `claimed` yields the revision and the stream of each event.
    fn take_in_bundle(
        &mut self,
        bundle: &Bundle,
        requests: &[RequestRef<'_>],
        mut claimed: impl Iterator<Item = (u64, Place)>,
        alike: &mut Vec<u64>,
    ) {
        let seed = fingerprint::origin_seed(bundle.origin());
        let own = self.identity.as_ref().is_some_and(|id| id.origin == *bundle.origin());
        for request in requests {
            let first = self.position;
            let mut last_revisions = LastRevisions::new(first, request.events.len());
            let mut ids = Ids::default();
            for (nth, event) in (request.purged..).zip(&request.events) {
                let (revision, stream) =
                    claimed.next().expect("every event has a claimed revision");
                let print = event.fingerprint(seed);
                let before = self.streams.record((revision, stream), self.position, print);
                self.buckets.add(event.stream, print);
                if event.is_of_the_store() {
                    self.take_in_of_the_store(bundle, &event.as_applied());
                    self.take_in_rights(bundle, event, request.producer.as_ref(), nth);
                }
                if !own {
                    self.retention.take_imported(bundle.origin(), event);
                }
                last_revisions.note(stream, before, revision);
                if let Some(id) = event.id
                    && !planted::is(Bug::EventIdsForgotten)
                {
                    ids.add(event.stream, id);
                }
                self.position += 1;
            }
            let receipt = Receipt {
                origin: bundle.origin().clone(),
                first: request.events[0].seq,
                events: request.events.len() as u32,
                content: request.content_hash(),
                position: first,
                stamp: bundle.stamp(),
                last_revisions: last_revisions.into_boxed(),
            };
            if own || !planted::is(Bug::ImportsNotRemembered) {
                let now = self.last_stamp.max(bundle.stamp());
                alike.extend(self.requests.record(request.producer, ids, receipt, now));
            }
        }
        let held = self.frontier.seq(bundle.origin());
        assert_eq!(bundle.first(), held.next(), "seqs of {} are dense", bundle.origin());
        self.frontier.advance(bundle.origin(), bundle.last());
        self.origins.insert(bundle.origin().clone(), head_after(bundle));
        if own || !planted::is(Bug::ImportDoesNotRaiseClock) {
            self.last_stamp = self.last_stamp.max(bundle.stamp());
        }
        if self.identity.as_ref().is_some_and(|identity| identity.origin != *bundle.origin()) {
            // A bundle is also a statement about its origin, and a receipt for its context.
            let mut frontier = bundle.header().context.clone();
            frontier.advance(bundle.origin(), bundle.last());
            let origin = bundle.origin().clone();
            let stamp = bundle.stamp();
            self.hear(Digest::new(origin, stamp, frontier));
            self.signatures.take_bundle(bundle);
        }
    }

    /// Applies an event that changes homes, versions of declarations, members, access, groups, retention or residency.
    fn take_in_of_the_store(&mut self, bundle: &Bundle, event: &EventRef<'_>) {
        use SystemStream::*;
        let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
        match SystemStream::of(event.stream) {
            Some(Home(_)) => {
                if let Ok(change) = Change::read(event.stream, event.kind, event.payload) {
                    self.homes.take(&change, &dot, bundle.stamp());
                }
            }
            Some(Group(name)) => {
                if let Ok(record) = Record::read(event.kind, event.payload) {
                    let retries = Retries::read(event.metadata());
                    self.groups.take(name, record, &dot, bundle.stamp(), retries);
                }
            }
            Some(Regions) => {
                if let Ok(vote) = Vote::read(event.kind, event.payload, bundle.stamp()) {
                    self.take_vote(&dot, bundle.stamp(), vote);
                }
            }
            Some(Access) => {
                if let Ok(change) = access::Change::read(event.payload) {
                    self.access.take(bundle.stamp(), dot, change);
                }
            }
            Some(Residency(_)) => {
                if let Ok(rule) = Rule::read(event.stream, event.kind, event.payload) {
                    self.residency.take(rule, bundle.stamp(), dot);
                }
            }
            Some(Retention) => self.retention.take(bundle, event, &self.frontier),
            Some(Topic(of)) if event.stream.starts_with(crate::topic::PREFIX) => {
                self.retention.take_topic(of, bundle.stamp(), dot, event.payload);
            }
            Some(Prepared | ProtocolState) => {
                self.retention.take_of_transaction(bundle, event, self.format);
                self.take_in_by_type(bundle, event);
            }
            None
            | Some(
                Audit | Heartbeat | Definition(_) | Policy(_) | Schema(_) | Topic(_) | Metadata
                | Forgotten | Savepoint | Timer | TimerHolds | Partitions | Unknown,
            ) => self.take_in_by_type(bundle, event),
        }
    }

    fn take_in_by_type(&mut self, bundle: &Bundle, event: &EventRef<'_>) {
        if retention::is_marker(event.kind) {
            self.retention.take(bundle, event, &self.frontier);
        } else if let Some(version) = Versions::declared(event.stream, event.kind, event.payload) {
            self.versions.take(event.stream, version);
        }
    }

    fn hear(&mut self, digest: Digest) {
        // The command that brings the digest may also bring the votes that end its life.
        if self.members.is_former(&digest.origin) {
            return;
        }
        self.signatures.take_digest(&digest);
        let digest = Digest { proof: None, ..digest };
        match self.peers.get_mut(&digest.origin) {
            Some(known) => known.merge(digest),
            None => {
                self.peers.insert(digest.origin.clone(), digest);
            }
        }
    }

    /// Returns the time up to which this log has all changes of access from a majority of the members. `None` before the
    /// first change.
    pub fn access_known_until(&self) -> Option<Stamp> {
        let began = self.access().began()?;
        let mut heard: Vec<_> =
            self.members().iter().map(|member| self.watermark_of(member)).collect();
        heard.sort_unstable_by(|one, other| other.cmp(one));
        heard.get(heard.len() / 2).map(|heard| began.max(*heard))
    }

    /// Raises the watermark as far as the words of all members allow.
    fn raise_watermark(&mut self) {
        let promised = self.members.names().iter().map(|member| self.watermark_of(member));
        let least = if planted::is(Bug::StableByMajority) {
            let mut promised: Vec<Stamp> = promised.collect();
            promised.sort_unstable();
            promised.get(promised.len() / 2).copied()
        } else {
            promised.min()
        };
        let least = least.unwrap_or_default();
        if least <= self.watermark || !self.unheard().is_empty() {
            return;
        }
        // The events of a region that returns will stand at this place.
        let end = self.members.open_return().map_or(Stamp::MAX, |at| Stamp(at.0 - 1));
        self.watermark = self.watermark.max(least.min(end));
    }

    /// Returns the origin of this log, once the log has its genesis command.
    pub fn origin(&self) -> Option<&Origin> {
        self.identity.as_ref().map(|identity| &identity.origin)
    }
    /// Returns the regions that the global order waits for, sorted. Empty before the genesis command.
    pub fn members(&self) -> &[RegionName] {
        self.members.names()
    }
    /// Returns the members and the parked regions, sorted. Empty before the genesis command.
    pub fn regions(&self) -> &[RegionName] {
        self.members.all()
    }
    /// Returns the members, and how they have changed.
    pub fn membership(&self) -> &Members {
        &self.members
    }
    /// Number of shards that the region was born with; `None` before genesis.
    pub fn shards(&self) -> Option<u16> {
        self.identity.as_ref().map(|identity| identity.shards)
    }
    /// Returns true if bundles and digests of `origin` may be imported. It must be another log of
    /// the installation. If the region is already known here, it must have the same incarnation.
    pub fn admits(&self, origin: &Origin) -> bool {
        let Some(identity) = &self.identity else { return false };
        let other_life = |known: &Origin| {
            known.region == origin.region
                && known.shard == origin.shard
                && known.incarnation != origin.incarnation
        };
        *origin != identity.origin
            && !self.is_restoring()
            && !self.is_own(&origin.region)
            && origin.shard == identity.origin.shard
            && self.members.is_present(origin)
            && !self.peers.keys().any(other_life)
    }
    /// Returns everything that this log holds.
    pub fn frontier(&self) -> &Context {
        &self.frontier
    }
    /// Returns the next regional position, which equals the number of events held.
    pub fn position(&self) -> u64 {
        self.position
    }
    /// Returns the highest stamp that the log holds or has promised.
    pub fn last_stamp(&self) -> Stamp {
        self.last_stamp
    }

    /// Returns the highest stamp of an event that the log holds.
    pub fn newest_stamp(&self) -> Stamp {
        self.origins.values().map(|head| head.stamp).max().unwrap_or_default()
    }
    /// Returns the end of `origin`'s history in this log.
    pub fn head(&self, origin: &Origin) -> OriginHead {
        self.origins.get(origin).copied().unwrap_or(OriginHead::START)
    }
    /// Returns every origin that has events here, with the end of its history.
    pub fn heads(&self) -> impl Iterator<Item = (&Origin, &OriginHead)> {
        self.origins.iter()
    }
    /// Returns the digest that this region may send about itself now.
    pub fn digest(&self) -> Option<Digest> {
        let origin = self.origin()?.clone();
        let mut stamp = self.last_stamp;
        if planted::is(Bug::PromisesAhead) {
            stamp = Stamp::from_unix_ms(stamp.unix_ms() + 1_000);
        }
        Some(Digest::new(origin, stamp, self.frontier.clone()))
    }
    /// Returns the digests of other regions, as far as this log contains them.
    pub fn peers(&self) -> impl Iterator<Item = &Digest> {
        self.peers.values()
    }
    /// Returns the stamp of the newest statement of another region's origin. Later events of that
    /// origin have higher stamps.
    pub fn promised(&self, origin: &Origin) -> Stamp {
        self.peers.get(origin).map_or(Stamp::ZERO, |digest| digest.stamp)
    }
    /// Returns the watermark of one member region, or [`Stamp::ZERO`] while nothing is known of it.
    pub fn watermark_of(&self, region: &RegionName) -> Stamp {
        if self.is_own(region) {
            return self.last_stamp;
        }
        let known = self.peers.values().find(|digest| digest.origin.region == *region);
        known.map_or(Stamp::ZERO, |digest| digest.stamp)
    }
    /// Returns the place up to which the global order is complete: no region can bring an event that
    /// stands at or below it any more. Events up to there are *stable*.
    pub fn watermark(&self) -> Stamp {
        self.watermark
    }
    /// Returns the head of a stream, if the stream has events. May wait for the disk, if the stream is not in use.
    pub fn stream(&self, stream: &str) -> Option<Head> {
        self.streams.head(stream)
    }
    /// Returns the [position of the first event](StoredHead::first_position) of a stream, even if that event is purged.
    pub fn first_position(&self, stream: &str) -> Option<u64> {
        self.streams.first_position(stream)
    }
    /// Returns the revision that the next event of each stream gets. That is faster than asking for each.
    pub(crate) fn next_revisions(&self, streams: &[&str]) -> Vec<u64> {
        self.streams.next_revisions(streams)
    }
    /// Returns the number of streams.
    pub fn stream_count(&self) -> u64 {
        self.streams.len()
    }
    /// Returns the homes of streams and categories.
    pub fn homes(&self) -> &Homes {
        &self.homes
    }
    /// Returns the regions that are not known to hold the declaration of a home. A parked region
    /// counts too, because it still appends. Once there are none, every other region has stopped
    /// appending to the category, and this region holds everything they appended before.
    pub fn unconfirmed(&self, declared: &Declared) -> Vec<RegionName> {
        self.writers_without(&declared.by)
    }
    /// Returns the regions that may append, and are not known to hold an event.
    fn writers_without(&self, event: &Dot) -> Vec<RegionName> {
        let holds = |word: &Digest| word.frontier.covers_dot(event);
        let began_after =
            |region| self.held_at_first(region).is_some_and(|held| held.covers_dot(event));
        let regions = self.writers().filter(|region| !began_after(region));
        regions.filter(|region| !self.is_own_or_says(region, holds)).cloned().collect()
    }
    /// Returns true if this region has become a home without a hand-over, and does not know yet that all
    /// regions have confirmed it.
    pub fn awaits_confirmation(&self) -> bool {
        let Some(own) = self.origin() else { return false };
        let first = self.homes.categories().map(|(_, declared)| declared).filter(|declared| {
            declared.home.epoch == declared.since && declared.home.region == own.region
        });
        first
            .chain(self.homes.fallen_to(&own.region))
            .any(|declared| !self.unconfirmed(declared).is_empty())
    }
    /// Returns the amounts that each region may take from bounded counters.
    pub fn rights(&self) -> &Rights {
        &self.rights
    }
    /// Returns the users, roles and quotas.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the consumer groups.
    pub fn groups(&self) -> &Groups {
        &self.groups
    }
    /// Returns the rules of retention, and the deleted events.
    pub fn retention(&self) -> &Retention {
        &self.retention
    }

    /// Returns true if aggregates were ever defined for a category.
    pub fn has_aggregates(&self, category: &str) -> bool {
        self.stream(&Definition::stream_of(category)).is_some()
    }

    /// Returns the highest versions of declarations.
    pub(crate) fn versions(&self) -> &Versions {
        &self.versions
    }
    /// Looks up a request: it is new, done before, or forgotten.
    pub fn known(&self, key: &RequestKey<'_>) -> Known {
        self.requests.known(key)
    }
    /// Returns true if the log holds a request with this sequence, or a later epoch of its producer. Returns `None` if the
    /// producer may be forgotten.
    pub fn has_written(&self, tag: crate::event::ProducerTag) -> Option<bool> {
        self.requests.has_written(tag)
    }
    /// Returns the result of the request with this sequence, if it is remembered.
    pub fn receipt_of(&self, tag: crate::event::ProducerTag) -> Option<Arc<Receipt>> {
        self.requests.receipt_of(tag)
    }
    /// Returns the result of the request that has written the event with this id, if it is remembered.
    pub fn receipt_of_event(
        &self,
        stream: &str,
        id: crate::event::EventId,
    ) -> Option<Arc<Receipt>> {
        self.requests.receipt_of_event(stream, id)
    }
    /// Returns true if this very request is remembered as written. Encrypted and resident payloads are not compared.
    pub fn remembers(&self, request: &Request) -> bool {
        let ids: Vec<_> = request.ids().collect();
        [request.content_hash(), request.blind_hash()].into_iter().any(|content| {
            let producer = request.producer;
            let key = RequestKey { producer, ids: &ids, content, first_sent: Stamp::MAX };
            matches!(self.known(&key), Known::Done(_))
        })
    }
    /// Returns how far back retries are recognised.
    pub fn remembered(&self) -> Remembered {
        self.requests.remembered()
    }
    /// Returns a position from which on no request is forgotten.
    pub fn remembers_from(&self) -> u64 {
        self.requests.remembers_from()
    }
    /// Returns true if requests are forgotten, or soon may be.
    pub fn may_forget(&self) -> bool {
        self.requests.may_forget()
    }
    /// Returns the events that a retry has written in several regions.
    pub fn twins(&self) -> &Arc<Twins> {
        &self.twins
    }
    /// Returns true if this event of `stream` is deleted, or is the twin of one that is.
    #[inline]
    pub fn is_deleted(&self, stream: &str, origin: &Origin, seq: Seq) -> bool {
        self.retention().deleted().has_with(&self.twins, stream, origin, seq)
    }
    /// Notes that `later`, with this revision in its stream, is a copy of `earlier`. The caller has compared them in the log.
    pub fn pair(&mut self, earlier: Twin, later: Twin, stream: &str, revision: u64) {
        assert!(earlier.position < later.position, "a copy follows its twin");
        assert!(self.frontier.covers_dot(&later.dot), "twins are applied");
        Arc::make_mut(&mut self.twins).pair(earlier, later, stream, revision);
    }
    /// Returns the seconds since 1970 in which the remembered requests are stamped, in rising order. Looks at all requests.
    pub fn busy_seconds(&self) -> Vec<u64> {
        self.requests.busy_seconds()
    }
    /// Limits the memory for requests to `bytes`, instead of [`REMEMBERED_BYTES`]. Only simulations
    /// use this. Every node of a region must set the same limit before it applies any command.
    pub fn remember_at_most(&mut self, bytes: usize) {
        self.requests.remember_at_most(bytes);
    }
    /// Returns how many requests arrived from two regions under one producer sequence.
    pub fn duplicate_requests(&self) -> u64 {
        self.requests.duplicates()
    }
    /// Returns the sum of the event fingerprints in each bucket of streams.
    pub fn buckets(&self) -> &[Fingerprint; BUCKETS] {
        self.buckets.sums()
    }
    /// Returns a copy of the list of all streams. It costs almost nothing, and does not change with the
    /// region.
    pub fn listing(&self) -> Listing {
        self.streams.listing(self.position)
    }
}

fn head_after(bundle: &Bundle) -> OriginHead {
    OriginHead { seq: bundle.last(), chain: bundle.chain(), stamp: bundle.stamp() }
}

#[cfg(test)]
mod tests;
