//! The sequencer: decides what the shard's leader puts into the log next.
//!
//! The sequencer works with a prediction. It knows the applied [`Region`], and the commands that
//! are still on their way through Raft. From these it knows every number that the next command will
//! get. It decides each request against this prediction, and writes complete commands. While one
//! command is being written to disk, the next one forms from all requests that wait. So many
//! requests share one sync, without a timer.
//!
//! The prediction is right as long as this node leads: only the leader proposes, and Raft keeps the
//! order. If the node loses the leadership, the region refuses the commands that no longer fit, and
//! the sequencer is dropped. The next leader starts a new one from the applied state.

mod admit;
mod cancellations;
mod condition;
mod groups;
mod overlay;
mod prepared;
mod recent;
mod residency;
mod retention;
mod revisions;
mod terms;
mod timers;
mod unprotected;
mod vote;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::atlas::members::STREAM;
use crate::bundle::{Bundle, BundleHeader, Chain};
pub use crate::class::ClassRefused;
use crate::command::{Command, PlacedBundle};
use crate::context::Context;
use crate::digest::Digest;
use crate::event::{ContentHash, Labels, Request, SaltSeed};
use crate::id::{Dot, Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::query::Within;
use crate::refusal::{Refusal, WrongRevision};
use crate::region::{Known, Receipt, Region, RequestKey};
use crate::signing::Secret;
use crate::stamp::{ClockBehind, Stamp, StampClock};
pub use crate::submission::{Expectation, Expected, Submission};
use condition::Unmet;
pub use condition::{Finding, Guarded};
use overlay::{OnItsWay, Overlay};
use recent::Recent;
use terms::Terms;

/// Longest time that a message is assumed to take. A retry can be older than it says by this much.
pub const UNDER_WAY: Duration = Duration::from_secs(4);

/// Number of a command of one sequencer, from 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A submission, and the result of the search for its condition.
pub type Searched = (Submission, Option<Box<Finding>>);

/// Outcome of a submission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It is in the command with this ticket; the receipt holds once that command is accepted.
    Sequenced {
        /// The command.
        ticket: Ticket,
        /// Answer once the command is accepted.
        receipt: Arc<Receipt>,
    },
    /// A retry of a request that is in a command on its way; as above.
    Joined {
        /// The command.
        ticket: Ticket,
        /// Answer once the command is accepted.
        receipt: Arc<Receipt>,
    },
    /// A retry of a request that was appended before; this is the first result.
    Repeated(Arc<Receipt>),
    /// It may have been appended long ago, and the region cannot tell any more. Nothing is written now.
    Forgotten {
        /// Of the requests up to here, some are forgotten.
        until: Stamp,
    },
    /// It is refused: nothing is written.
    Refused(Refusal),
    /// The cursor of its condition is too far behind, or a deletion lies beyond it. Search the applied log, move the
    /// cursor, and submit it again with [`Finding::Guards`].
    Unsearched(Box<Submission>),
    /// Other requests have some of its ids, or may have. Compare those events in the log, and submit the rest.
    Overlaps(Box<Submission>),
}

/// Command with its number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticketed {
    /// Number of the command. Pass it to [`Sequencer::applied`] once the command is applied.
    pub ticket: Ticket,
    /// Command to propose. Propose commands in the order of their tickets.
    pub command: Command,
    /// Encoded command.
    pub encoded: Bytes,
}

/// State machine that predicts the region's state and writes complete commands. There is one for each
/// term of leadership.
pub struct Sequencer {
    own: Origin,
    clock: StampClock,
    /// Time by which a request can be older than it says, because clocks differ and messages take
    /// time.
    slack: Duration,
    next_ticket: Ticket,
    /// Last event and chain hash of every origin, after all commands on their way.
    heads: BTreeMap<Origin, (Seq, Chain)>,
    frontier: Context,
    last_stamp: Stamp,
    /// Stamp that the next events must exceed, because another shard holds it.
    floor: Stamp,
    position: u64,
    overlay: Overlay,
    recent: Recent,
    /// Other regions that this one does not hear from now.
    silent: Vec<RegionName>,
    salt_seed: Option<SaltSeed>,
}

impl Sequencer {
    /// Starts from the applied state. All commands of earlier terms must be applied. Returns `None`
    /// if the log has no genesis command yet.
    pub fn new(region: &Region, drift_max: Duration) -> Option<Self> {
        let own = region.origin()?.clone();
        let heads = region.heads().map(|(o, head)| (o.clone(), (head.seq, head.chain))).collect();
        Some(Self {
            own,
            clock: StampClock::new(drift_max),
            // The clocks of the leader of that time and of the present one may both be wrong, in
            // opposite directions.
            slack: 2 * drift_max + UNDER_WAY,
            next_ticket: Ticket(1),
            heads,
            frontier: region.frontier().clone(),
            last_stamp: if planted::is(Bug::NewLeaderForgetsStamps) {
                Stamp::ZERO
            } else {
                region.last_stamp()
            },
            floor: Stamp::ZERO,
            position: region.position(),
            overlay: Overlay::default(),
            recent: Recent::default(),
            silent: Vec::new(),
            salt_seed: None,
        })
    }

    /// Returns everything that the log will hold once all commands on their way are applied.
    pub fn frontier(&self) -> &Context {
        &self.frontier
    }
    /// Returns the number of commands on their way.
    pub fn on_their_way(&self) -> usize {
        self.overlay.on_their_way.len()
    }
    /// Returns the highest stamp that the log will hold or have promised.
    pub fn last_stamp(&self) -> Stamp {
        self.last_stamp
    }

    /// Sets the other regions that this one does not hear from now. Changes of homes that would
    /// wait for them are refused.
    pub fn set_silent(&mut self, silent: Vec<RegionName>) {
        self.silent = silent;
    }

    /// Stamps all further appends above `floor`, the newest event of the other shards. It may be their cause.
    pub fn set_floor(&mut self, floor: Stamp) {
        if !planted::is(Bug::ShardsKeepOwnClocks) {
            self.floor = floor;
        }
    }

    /// Decides every submission, in order, and writes one command of those that may be appended.
    ///
    /// Returns one verdict for each submission, and no command if there is nothing to append.
    ///
    /// # Errors
    /// [`ClockBehind`]. Nothing was decided, and nothing can be written until the clocks agree.
    pub fn sequence(
        &mut self,
        unix_ms: u64,
        region: &Region,
        submissions: Vec<Submission>,
    ) -> Result<(Option<Ticketed>, Vec<Verdict>), ClockBehind> {
        self.sequence_searched(unix_ms, region, submissions.into_iter().map(|one| (one, None)))
    }

    /// Does the same as [`sequence`](Self::sequence). Each submission comes with the result of the caller's search,
    /// if there is one.
    ///
    /// # Errors
    /// [`ClockBehind`].
    pub fn sequence_searched(
        &mut self,
        unix_ms: u64,
        region: &Region,
        submissions: impl IntoIterator<Item = Searched>,
    ) -> Result<(Option<Ticketed>, Vec<Verdict>), ClockBehind> {
        let stamp = self.clock.propose(unix_ms, self.last_stamp.max(self.floor))?;
        let mut draft = Draft::new(self.next_ticket, stamp, self.head(&self.own).0.next());
        if let Some(seed) = self.salt_seed {
            draft.labels = Labels::new(seed);
        }
        let verdicts = submissions
            .into_iter()
            .map(|submission| self.decide(region, submission, &mut draft))
            .collect();
        Ok((self.finish(draft), verdicts))
    }

    fn decide(&mut self, region: &Region, searched: Searched, draft: &mut Draft) -> Verdict {
        let (mut submission, found) = searched;
        if let Some(Finding::Failure(failed)) = found.as_deref()
            && planted::is(Bug::ConditionBeforeRetry)
        {
            return Verdict::Refused(failed.clone().into());
        }
        let content = submission.request.content_hash();
        let first_sent = self.first_sent(&submission, draft.stamp);
        if let Some(verdict) = self.known(region, &submission.request, content, first_sent) {
            if !matches!(verdict, Verdict::Refused(_)) {
                return verdict;
            }
            // The first attempt may have been resident, whatever the rules are now. The caller compares its payloads.
            let blind = submission.request.blind_hash();
            return match self
                .known(region, &submission.request, blind, first_sent)
                .unwrap_or(verdict)
            {
                Verdict::Refused(Refusal::IdReused { .. }) if submission.request.is_divisible() => {
                    Verdict::Overlaps(Box::new(submission))
                }
                verdict => verdict,
            };
        }
        // An import may have brought its first attempt since the search, and pushed it out of the memory again.
        if submission.searched_to.is_some_and(|end| end < region.remembers_from()) {
            return Verdict::Overlaps(Box::new(submission));
        }
        // This comes before homes, so an excluded region does not carry the append.
        let residents = match self.residents(region, &submission) {
            Ok(residents) => residents,
            Err(refusal) => return Verdict::Refused(refusal),
        };
        let length = |stream: &str| self.next_revision(region, stream);
        let strays = || crate::kafka::kind::forbids(region, &submission, length);
        if let Some(refusal) = self.forbids(region, &submission).or_else(strays) {
            return Verdict::Refused(refusal);
        }
        if let Some(refusal) = self.unprotected(region, &submission) {
            return Verdict::Refused(refusal);
        }
        match self.check_condition(region, &mut submission, found, draft) {
            Ok(()) => {}
            Err(Unmet::Refused(refusal)) => return Verdict::Refused(refusal),
            Err(Unmet::Unsearched) => return Verdict::Unsearched(Box::new(submission)),
        }
        let mut expectations = submission.expectations;
        if planted::is(Bug::CheckOnlyIgnored) {
            let events = &submission.request.events;
            expectations.retain(|on| events.iter().any(|event| event.stream == on.stream));
        }
        let found = self.wrong_revisions(region, &expectations);
        if !found.is_empty() {
            return Verdict::Refused(Refusal::WrongRevision { found, more: 0 });
        }
        if let Err(refusal) = self.check_timer_states(region, &submission.request, draft.stamp) {
            return Verdict::Refused(refusal);
        }
        let cancellations = match self.take_cancellations(region, &mut submission.request) {
            Ok(cancellations) => cancellations,
            Err(refusal) => return Verdict::Refused(refusal),
        };
        // They come first, so that the client's session covers them.
        for request in cancellations {
            self.place(region, &request, request.content_hash(), draft);
            draft.requests.push(request);
        }
        let content = if residents.is_empty() { content } else { submission.request.blind_hash() };
        let receipt = Arc::new(self.place(region, &submission.request, content, draft));
        for (nth, holders) in residents {
            draft.labels.add(receipt.first.plus(nth), holders);
        }
        let ticket = draft.ticket;
        if let Some(tag) = submission.request.producer {
            self.overlay.sequences.insert(tag, (ticket, Arc::clone(&receipt)));
            self.overlay.epochs.insert(tag.id, (tag.epoch, ticket));
            draft.way.tags.push(tag);
        }
        self.overlay.remember_ids(&submission.request, &receipt, &mut draft.way);
        draft.requests.push(submission.request);
        Verdict::Sequenced { ticket, receipt }
    }

    /// Returns a stamp that is lower than any the submission can have got when it was first sent.
    fn first_sent(&self, submission: &Submission, now: Stamp) -> Stamp {
        let Some(ago) = submission.first_sent else { return Stamp::MAX };
        let ago = u64::try_from(ago.saturating_add(self.slack).as_millis()).unwrap_or(u64::MAX);
        Stamp::from_unix_ms(now.unix_ms().saturating_sub(ago))
    }

    fn known(
        &self,
        region: &Region,
        request: &Request,
        content: ContentHash,
        first_sent: Stamp,
    ) -> Option<Verdict> {
        if let Some(tag) = request.producer {
            if let Some((ticket, receipt)) = self.overlay.sequences.get(&tag)
                && !planted::is(Bug::RetryMissesOnItsWay)
            {
                return Some(if receipt.content == content {
                    Verdict::Joined { ticket: *ticket, receipt: Arc::clone(receipt) }
                } else {
                    Verdict::Refused(Refusal::SequenceReused { sequence: tag.sequence })
                });
            }
            let epoch = self.overlay.epochs.get(&tag.id).map_or(0, |(epoch, _)| *epoch);
            if tag.epoch < epoch && !planted::is(Bug::EpochNotFenced) {
                return Some(Verdict::Refused(Refusal::Fenced { epoch }));
            }
        }
        let ids: Vec<_> = request.ids().collect();
        if let Some(verdict) = self.overlay.known_by_ids(&ids, content) {
            return Some(verdict);
        }
        let key = RequestKey { producer: request.producer, ids: &ids, content, first_sent };
        match region.known(&key) {
            Known::New => None,
            Known::Done(receipt) => Some(Verdict::Repeated(receipt)),
            Known::Fenced { epoch } => Some(Verdict::Refused(Refusal::Fenced { epoch })),
            Known::Forgotten { until } => Some(Verdict::Forgotten { until }),
            Known::IdReused { id } => Some(Verdict::Refused(Refusal::IdReused { id })),
            Known::SequenceReused { sequence } => {
                Some(Verdict::Refused(Refusal::SequenceReused { sequence }))
            }
        }
    }

    /// Returns the expectations that do not hold.
    fn wrong_revisions(&self, region: &Region, expectations: &[Expectation]) -> Vec<WrongRevision> {
        let failing = |expectation: &&Expectation| {
            let events = if planted::is(Bug::ExpectationsOnAppliedOnly) {
                region.stream(&expectation.stream).map_or(0, |head| head.next_revision)
            } else {
                self.next_revision(region, &expectation.stream)
            };
            match expectation.expected {
                Expected::Any => false,
                Expected::NoStream => events != 0,
                Expected::Exists => events == 0 && !planted::is(Bug::ExistsUnchecked),
                // Readers do not get the copies at the end of a stream, so they cannot know their revisions.
                Expected::Revision(revision) => {
                    revision >= events
                        || revision + 1 < region.twins().shown_end(&expectation.stream, events)
                }
            }
        };
        let wrong = |expectation: &Expectation| WrongRevision {
            expectation: expectation.clone(),
            actual: self.next_revision(region, &expectation.stream).checked_sub(1),
        };
        expectations.iter().filter(failing).map(wrong).collect()
    }

    fn next_revision(&self, region: &Region, stream: &str) -> u64 {
        match self.overlay.revisions.next(stream) {
            Some(next) => next,
            None => region.stream(stream).map_or(0, |head| head.next_revision),
        }
    }

    /// Assigns the numbers of one request's events.
    fn place(
        &mut self,
        region: &Region,
        request: &Request,
        content: ContentHash,
        draft: &mut Draft,
    ) -> Receipt {
        let position = self.position + draft.revisions.len() as u64;
        let first = draft.first.plus(draft.revisions.len() as u64);
        let streams = request.events.iter().map(|event| event.stream.as_str());
        let last_revisions =
            self.overlay.revisions.claim(region, draft.ticket, streams, &mut draft.revisions);
        self.note_own(region, request, draft);
        Receipt {
            origin: self.own.clone(),
            first,
            events: request.events.len() as u32,
            content,
            position,
            stamp: draft.stamp,
            last_revisions,
        }
    }

    fn finish(&mut self, mut draft: Draft) -> Option<Ticketed> {
        if draft.requests.is_empty() {
            return None;
        }
        let header = BundleHeader {
            origin: self.own.clone(),
            first: draft.first,
            events: draft.revisions.len() as u32,
            stamp: draft.stamp,
            context: self.frontier.without(&self.own),
            prev: self.head(&self.own).1,
        };
        let (command, encoded) = Command::local_labelled(
            self.position,
            draft.revisions,
            header,
            &draft.requests,
            &draft.labels,
        );
        if let Some(terms) = &mut draft.terms {
            terms.catch_up(draft.first, &draft.requests);
        }
        command.bundles().iter().for_each(|placed| self.pass(&placed.bundle, draft.terms.take()));
        Some(self.send(draft.way, command, encoded))
    }

    /// Writes the command that imports `bundles` and `digests`. Each bundle comes after everything
    /// in its context. The importer has checked that the bundles continue
    /// [`frontier`](Self::frontier).
    ///
    /// # Panics
    /// If [`awaits_votes`](Self::awaits_votes): the bundles may no longer be taken from where they
    /// came.
    pub fn import(
        &mut self,
        region: &Region,
        bundles: Vec<Bundle>,
        digests: Vec<Digest>,
    ) -> Ticketed {
        assert!(!self.awaits_votes(), "votes on their way may change who gives which events");
        let position = self.position;
        let mut way = OnItsWay::new(self.next_ticket);
        let placed = bundles
            .into_iter()
            .map(|bundle| {
                let mut revisions = Vec::with_capacity(bundle.header().events as usize);
                for request in bundle.look() {
                    let first = revisions.len() as u64;
                    for event in request.events.iter().filter(|event| event.is_of_the_store()) {
                        let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
                        way.votes |= event.stream == STREAM;
                        self.overlay.note(region, &dot, bundle.stamp(), event.into(), &mut way);
                    }
                    let streams = request.events.iter().map(|event| event.stream);
                    let last =
                        self.overlay.revisions.claim(region, way.ticket, streams, &mut revisions);
                    let receipt = Receipt {
                        origin: bundle.origin().clone(),
                        first: bundle.first().plus(first),
                        events: request.events.len() as u32,
                        content: request.content_hash(),
                        position: self.position + first,
                        stamp: bundle.stamp(),
                        last_revisions: last,
                    };
                    self.overlay.remember(region, &request, Arc::new(receipt), &mut way);
                }
                self.pass(&bundle, planted::is(Bug::ConditionMissesImports).then(Terms::default));
                PlacedBundle { bundle, revisions }
            })
            .collect();
        let command = Command::Import { position, bundles: placed, digests };
        let encoded = command.encode();
        self.send(way, command, encoded)
    }

    /// Writes a promise that no later event of this region is stamped at or below the present time.
    ///
    /// # Errors
    /// [`ClockBehind`] in the same case as [`sequence`](Self::sequence).
    pub fn close(&mut self, unix_ms: u64) -> Result<Ticketed, ClockBehind> {
        let stamp = self.clock.propose(unix_ms, self.last_stamp)?;
        self.last_stamp = stamp;
        let command = Command::Close { stamp };
        let encoded = command.encode();
        Ok(self.send(OnItsWay::new(self.next_ticket), command, encoded))
    }

    /// Writes the command by which a log without a secret begins to sign.
    pub fn sign(&mut self, secret: Secret) -> Ticketed {
        let command = Command::Sign { secret };
        let encoded = command.encode();
        self.send(OnItsWay::new(self.next_ticket), command, encoded)
    }

    /// Notes that a command was applied. The region's state now contains its changes, so they leave
    /// the prediction.
    pub fn applied(&mut self, ticket: Ticket) {
        self.recent.land(ticket);
        while self.overlay.on_their_way.front().is_some_and(|way| way.ticket <= ticket) {
            let way = self.overlay.on_their_way.pop_front().expect("looked at just now");
            self.overlay.land(&way);
        }
    }

    fn head(&self, origin: &Origin) -> (Seq, Chain) {
        self.heads.get(origin).copied().unwrap_or((Seq(0), Chain::START))
    }

    /// Moves the prediction past a bundle. `terms` is its index, if it has one already.
    fn pass(&mut self, bundle: &Bundle, terms: Option<Terms>) {
        self.recent.push(self.next_ticket, bundle, terms);
        self.position += u64::from(bundle.header().events);
        self.frontier.advance(bundle.origin(), bundle.last());
        self.heads.insert(bundle.origin().clone(), (bundle.last(), bundle.chain()));
        if *bundle.origin() == self.own || !planted::is(Bug::ImportDoesNotRaiseClock) {
            self.last_stamp = self.last_stamp.max(bundle.stamp());
        }
    }

    fn send(&mut self, way: OnItsWay, command: Command, encoded: Bytes) -> Ticketed {
        let ticket = way.ticket;
        assert_eq!(ticket, self.next_ticket, "one command a ticket");
        let held = self.frontier.events();
        assert_eq!(self.position, held, "positions are dense: one for each event in the frontier");
        self.next_ticket = Ticket(ticket.0 + 1);
        self.overlay.on_their_way.push_back(way);
        Ticketed { ticket, command, encoded }
    }
}

/// Command that is being written.
struct Draft {
    ticket: Ticket,
    stamp: Stamp,
    first: Seq,
    requests: Vec<Request>,
    revisions: Vec<u64>,
    labels: Labels,
    way: OnItsWay,
    /// Index of the requests, once a condition has needed it.
    terms: Option<Terms>,
    /// Streams of the last condition whose confirmed home was this region.
    at_home: Option<Within>,
}

impl Draft {
    fn new(ticket: Ticket, stamp: Stamp, first: Seq) -> Self {
        let way = OnItsWay::new(ticket);
        Self {
            ticket,
            stamp,
            first,
            requests: Vec::new(),
            revisions: Vec::new(),
            labels: Labels::default(),
            way,
            terms: None,
            at_home: None,
        }
    }
}

#[cfg(test)]
mod tests;
