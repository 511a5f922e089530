//! Consumer groups: members share the events of many streams, and each stream stays in order.
//!
//! Everything that must survive is an event in a stream `$group-…` (a [`Record`]). So every node of every
//! region knows which events a group has settled, and which have failed. The sequencer lets each attempt
//! be settled once. An append can carry such a record, so output and progress are one entry.
//!
//! The log does not say which member has an event. The leader of the group's home decides that in
//! memory ([`Dispatch`]), and a new leader learns it from the members.
//!
//! Source: docs/adr/0020-consumer-groups.md.

mod attempts;
mod dispatch;
mod dots;
mod lane;
mod reason;
mod record;
mod retrace;
mod retries;
mod stored;
#[cfg(test)]
mod tests;
mod update;

use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) use attempts::Attempts;
pub use dispatch::{ANSWER_BYTES, Dispatch, Found, LANES_MAX, Request, Rest, is_suspect};
pub use reason::{REASON_BYTES, Reason};

pub(crate) use record::SETTLED;
pub use record::{
    Change, HANDED_OVER, NAME_BYTES, Outcome, Receipt, Record, STARTED, is_name, name_in, stream_of,
};
pub use retrace::Retrace;
pub use retries::{DELAY_MAX, Retries};
pub use update::{Former, Update};

use crate::class::Home;
use crate::context::Context;
use crate::event::{Event, EventId, category};
use crate::id::{Dot, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;
use crate::twins::Twins;
use dots::Dots;
use update::Updates;

/// Beginning of the name of the stream that holds a savepoint. Its events are cursors.
pub const SAVEPOINT_PREFIX: &str = "$savepoint-";
/// Largest number of groups.
pub const GROUPS_MAX: usize = 16_384;
/// Number of parked events at which a group hands out no new events.
pub const PARKED_MAX: usize = 10_000;
/// Largest number of events that one member holds.
pub const HELD_MAX: usize = 500;

/// Limit of attempts of a group that parks no event by itself.
pub const UNLIMITED: u32 = u32::MAX;
/// Metadata key of a reset or a deletion that is refused if it would drop parked events.
pub const KEEPS_PARKED: &str = "keeps-parked";

/// Longest time for which a member can postpone an event.
pub const POSTPONED_MAX: Duration = Duration::from_secs(60);

/// Bytes of all names in the filter of a group. Every node keeps them in memory.
pub const FILTER_BYTES: usize = 4 * 1024;

/// Events that a group handles, and how.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// Category of the streams; empty for all.
    pub category: String,
    /// Types of the events; empty for all.
    pub types: Vec<String>,
    /// Beginnings of the names of the streams; empty for all.
    pub stream_prefixes: Vec<String>,
    /// True if each region hands out the events that were written there.
    pub is_regional: bool,
    /// Time that a member has for an event.
    pub timeout: Duration,
    /// Number of failed attempts after which an event is parked, or [`UNLIMITED`].
    pub attempts: u32,
    /// True if no event is handed out.
    pub is_paused: bool,
    /// Facts of another protocol, if the group is one of its subscriptions; else empty. Such a group keeps no order
    /// within a stream, and retries without a pause: those clients settle many events of a stream at once.
    pub foreign: String,
}

impl Settings {
    /// Returns the size of the filter, to compare with [`FILTER_BYTES`]. An empty entry counts too.
    pub fn filter_bytes(&self) -> usize {
        let entries = self.types.iter().chain(&self.stream_prefixes);
        self.category.len()
            + self.foreign.len()
            + entries.map(|name| name.len().max(1)).sum::<usize>()
    }

    /// Returns true if an event waits until the one before it in its stream is settled.
    pub fn keeps_order(&self) -> bool {
        self.foreign.is_empty()
    }

    /// Returns true if the group may get events of a stream. Members can make receipts up, so a dot in a record proves nothing.
    pub fn has(&self, stream: &str) -> bool {
        let prefixes = &self.stream_prefixes;
        !stream.starts_with('$')
            && (self.category.is_empty() || self.category == category(stream))
            && (prefixes.is_empty() || prefixes.iter().any(|prefix| stream.starts_with(prefix)))
    }
}

/// Event that a member could not handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failed {
    /// Hash of its stream.
    lane: u64,
    /// Number of attempts that failed. A replay begins at 0 again.
    pub attempts: u32,
    /// True if it is put aside, and its stream continues without it.
    pub is_parked: bool,
    /// Reason of the last failure.
    pub reason: Reason,
    /// Time of the last failure.
    pub stamp: Stamp,
    /// Time after `stamp` before which it does not come again. Zero if the member has chosen none.
    pub delay: Duration,
}

/// Deletions by retention of events that a group had not handled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Gaps {
    /// Time of the newest one, and a stream with such an event.
    newest: (Stamp, String),
    /// Time up to which an operator has accepted them.
    accepted: Stamp,
}

/// Start of a group: its creation, or its last reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Start {
    /// Number among the starts and deletions under this name.
    number: u32,
    stamp: Stamp,
    /// Hash of the event. Records and receipts name the start by it.
    id: u64,
}

impl Start {
    fn id_of(by: &Dot) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&EventId::of_dot(by).0)
    }

    /// Of two starts that did not know of each other, the earlier one counts.
    fn replaces(&self, known: &Self) -> bool {
        (known.number, self.stamp, self.id) < (self.number, known.stamp, known.id)
    }
}

/// A group, as far as its records are held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    start: u64,
    started: Stamp,
    settings: Settings,
    updates: Updates,
    gaps: Gaps,
    home: Home,
    /// Events that are done, were once parked, or are not for this group.
    passed: Dots,
    failed: BTreeMap<Dot, Failed>,
    /// Number of records that were taken in, and of replays among them.
    version: u64,
    replays: u64,
}

/// Reason why something is refused for a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Why {
    /// There is no group of this name.
    #[error("does not exist")]
    Unknown,
    /// The name is taken.
    #[error(
        "exists with other settings; change it with `anabranch groups update`, or choose another name"
    )]
    Exists,
    /// The request is about an earlier state of the group.
    #[error("was reset or moved in the meantime")]
    Outdated,
    /// The event is done or parked.
    #[error("has already acknowledged or parked the event")]
    Settled,
    /// The attempt has failed or timed out.
    #[error("has taken the event away from this consumer")]
    NotOwner,
    /// Only parked events are replayed or dropped.
    #[error("has not parked the event")]
    NotParked,
    /// The group waits for an operator.
    #[error("has {PARKED_MAX} parked events, and takes no new ones; replay or drop them")]
    Full,
}

/// Refusal that names the group, and the event if it is about one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("group {group} {why}{}", .event.as_ref().map(|dot| format!(": {dot}")).unwrap_or_default())]
pub struct GroupRefused {
    /// Name of the group.
    pub group: String,
    /// Reason.
    pub why: Why,
    /// Event that it is about.
    pub event: Option<Dot>,
}

impl Why {
    /// Returns the refusal for a group.
    pub fn of(self, group: &str, event: Option<&Dot>) -> GroupRefused {
        GroupRefused { group: group.to_owned(), why: self, event: event.cloned() }
    }
}

impl Group {
    /// Returns the id of the group's creation or last reset.
    pub fn start(&self) -> u64 {
        self.start
    }
    /// Returns true if this event is the group's creation or last reset.
    pub fn is_started_by(&self, event: &Dot) -> bool {
        self.start == Start::id_of(event)
    }
    /// Returns the number of separate ranges of events that the group has passed. Each takes memory.
    pub fn ranges(&self) -> usize {
        self.passed.runs()
    }
    /// Returns the settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }
    /// Returns the region that changes the group. Unless the group is regional, it also hands out all events.
    pub fn home(&self) -> &Home {
        &self.home
    }
    /// Returns `read`, with the events right behind it that need not be looked at.
    pub fn skip(&self, read: &Context) -> Context {
        self.passed.extend(read)
    }
    /// Returns the parked events.
    pub fn parked(&self) -> impl Iterator<Item = (&Dot, &Failed)> {
        self.failed.iter().filter(|(_, failed)| failed.is_parked)
    }
    /// Returns the events that have failed, and will come again.
    pub fn failing(&self) -> impl Iterator<Item = (&Dot, &Failed)> {
        self.failed.iter().filter(|(_, failed)| !failed.is_parked && failed.attempts > 0)
    }
    /// Returns true if no new events are handed out, because too many are parked.
    pub fn is_full(&self) -> bool {
        self.failed.len() >= PARKED_MAX && self.parked().count() >= PARKED_MAX
    }
    /// Returns the events that were parked, and are to be handled again.
    pub fn replayed(&self) -> impl Iterator<Item = (&Dot, &Failed)> {
        self.failed.iter().filter(|(dot, failed)| !failed.is_parked && self.has_passed(dot))
    }
    /// Returns true if the group has left the event behind. It comes again only by a replay.
    pub fn has_passed(&self, dot: &Dot) -> bool {
        self.passed.contains(dot)
    }

    /// Returns true if the event is still to be handled, or is parked.
    pub fn is_open(&self, dot: &Dot) -> bool {
        !self.has_passed(dot) || self.failed.contains_key(dot)
    }
    /// Returns the events before the first [open](Self::is_open) one of each origin.
    pub fn closed(&self) -> Context {
        let passed = self.skip(&Context::new());
        let lowered = passed.iter().map(|(origin, end)| {
            let first = Dot { origin: origin.clone(), seq: Seq(0) };
            let failed = self.failed.range(first..).next().filter(|(dot, _)| dot.origin == *origin);
            (origin.clone(), failed.map_or(end, |(dot, _)| end.min(Seq(dot.seq.0 - 1))))
        });
        lowered.collect()
    }
    /// Returns the events that are parked, have failed, or are replayed.
    pub fn failures(&self) -> impl Iterator<Item = (&Dot, &Failed)> {
        self.failed.iter()
    }
    /// Returns the receipt for the due attempt of such an event, unless it is parked.
    pub fn receipt_of_failed(&self, dot: &Dot) -> Option<Receipt> {
        Some(self.receipt(dot.clone(), self.attempt(dot)?, dot.seq, self.failed.get(dot)?.lane))
    }

    /// Returns a stream in which retention has deleted an open event, until an operator accepts that.
    pub fn gap(&self) -> Option<&str> {
        let (stamp, stream) = &self.gaps.newest;
        (*stamp > self.gaps_since()).then_some(stream)
    }
    /// Returns the time after which a deletion can be a gap.
    pub fn gaps_since(&self) -> Stamp {
        self.started.max(self.gaps.accepted)
    }

    /// Returns true if the group has passed another copy of the event, and not this one, which a replay may bring back.
    pub fn has_passed_twin(&self, twins: &Twins, dot: &Dot) -> bool {
        twins.of(&dot.origin, dot.seq).any(|twin| self.has_passed(&twin.dot))
            && !self.has_passed(dot)
            && !planted::is(Bug::GroupGetsEveryCopy)
    }

    /// Returns receipts for the due attempts of the other copies of an event.
    pub(crate) fn due_twins(&self, twins: &Twins, of: &Receipt) -> Vec<(Receipt, Outcome)> {
        let due = twins.of(&of.dot.origin, of.dot.seq).filter_map(|twin| {
            let attempt = self.attempt(&twin.dot)?;
            Some((Receipt { dot: twin.dot.clone(), attempt, ..of.clone() }, Outcome::Done))
        });
        due.collect()
    }

    /// Returns the number of the attempt that is due for an event, from 1. `None` if it is settled.
    fn attempt(&self, dot: &Dot) -> Option<u32> {
        match self.failed.get(dot) {
            Some(failed) => (!failed.is_parked).then_some(failed.attempts.saturating_add(1)),
            None => (!self.has_passed(dot)).then_some(1),
        }
    }

    /// Does the same for an event that was handed out under this filter or a later one.
    fn attempt_since(&self, edition: usize, dot: &Dot) -> Option<u32> {
        let is_handled = self.former()[edition..].iter().any(|former| former.has_passed(dot));
        self.attempt(dot).filter(|_| !is_handled || self.failed.contains_key(dot))
    }

    /// Checks that the holder of a receipt may settle its event.
    ///
    /// # Errors
    /// [`Why::Outdated`], [`Why::Settled`] or [`Why::NotOwner`].
    pub fn check(&self, receipt: &Receipt) -> Result<(), Why> {
        let edition = self.edition_of(receipt).ok_or(Why::Outdated)?;
        match self.attempt_since(edition, &receipt.dot) {
            None => Err(Why::Settled),
            Some(due) if due == receipt.attempt || planted::is(Bug::LateOwnerSettles) => Ok(()),
            Some(_) => Err(Why::NotOwner),
        }
    }

    /// Returns the record that makes `to` the home.
    pub fn hand_over(&self, to: &RegionName, is_forced: bool) -> Record {
        let home = Home { region: to.clone(), epoch: self.home.epoch.saturating_add(1) };
        self.changed(Change::HandOver { home, is_forced })
    }

    /// Two homes may have settled one event, after a forced hand-over. Then *done* wins, in any order.
    fn settle(&mut self, receipt: Receipt, outcome: Outcome, stamp: Stamp, retries: Retries) {
        let Some(edition) = self.edition_of(&receipt) else { return };
        self.version += 1;
        let attempts = receipt.attempt;
        let limit =
            retries.attempts.or(self.updates.first_attempts).unwrap_or(self.settings.attempts);
        let limit = if planted::is(Bug::ParksByDefault) { limit.min(10) } else { limit };
        let (is_parked, reason) = match outcome {
            Outcome::Done => {
                self.failed.remove(&receipt.dot);
                return self.pass(edition, &receipt);
            }
            _ if self.attempt_since(edition, &receipt.dot).is_none() => return,
            Outcome::Retry(reason) => (attempts >= limit, reason),
            Outcome::Park(reason) => (true, reason),
        };
        if is_parked || planted::is(Bug::RetryPasses) {
            self.pass(edition, &receipt);
        }
        let delay = if is_parked { Duration::ZERO } else { retries.delay };
        let failed = Failed { lane: receipt.lane, attempts, is_parked, reason, stamp, delay };
        self.failed.insert(receipt.dot, failed);
    }

    fn change(&mut self, change: Change, stamp: Stamp) {
        match change {
            Change::Update(update) => self.update(update, stamp),
            Change::Gap { deleted, stream } => {
                self.gaps.newest = std::mem::take(&mut self.gaps.newest).max((deleted, stream));
            }
            Change::AcceptGap => self.gaps.accepted = self.gaps.accepted.max(stamp),
            Change::HandOver { home, .. } => {
                if (home.epoch, &home.region) > (self.home.epoch, &self.home.region) {
                    self.home = home;
                }
            }
            Change::Drop(which) => {
                self.failed.retain(|dot, failed| !(failed.is_parked && which.contains(dot)))
            }
            Change::Replay(which) => {
                self.replays += u64::from(!planted::is(Bug::ReplayUnnoticed));
                for (_, failed) in self
                    .failed
                    .iter_mut()
                    .filter(|(dot, failed)| failed.is_parked && which.contains(dot))
                {
                    failed.is_parked = false;
                    failed.attempts = 0;
                }
            }
        }
    }
}

/// All groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    groups: BTreeMap<String, Group>,
    /// Last start or deletion under each name.
    starts: BTreeMap<String, Start>,
}

impl Groups {
    /// Returns a group.
    ///
    /// # Errors
    /// [`Why::Unknown`].
    pub fn named(&self, name: &str) -> Result<&Group, GroupRefused> {
        self.groups.get(name).ok_or_else(|| Why::Unknown.of(name, None))
    }
    /// Returns all groups, by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &Group)> {
        self.groups.iter()
    }
    /// Returns the number of the next start or deletion under a name.
    pub fn next_number(&self, name: &str) -> u32 {
        self.starts.get(name).map_or(1, |start| start.number.saturating_add(1))
    }
    /// Returns the events that move all groups whose home is `from`.
    pub fn hand_over<'a>(
        &'a self,
        from: &'a RegionName,
        to: &'a RegionName,
        is_forced: bool,
    ) -> impl Iterator<Item = Event> + 'a {
        let homed = self.iter().filter(move |(_, group)| group.home.region == *from);
        homed.map(move |(name, group)| group.hand_over(to, is_forced).event(name))
    }

    /// Takes in a record that is held now, with the terms of its retries.
    pub(crate) fn take(
        &mut self,
        name: &str,
        record: Record,
        by: &Dot,
        stamp: Stamp,
        retries: Retries,
    ) {
        match record {
            Record::Started { number, settings, home, after } => {
                if let Some(start) = self.start(name, number, by, stamp) {
                    let home = Home { region: home, epoch: 1 };
                    let passed = Dots::from(&after);
                    let group = Group {
                        start,
                        started: stamp,
                        settings,
                        updates: Updates::default(),
                        gaps: Gaps::default(),
                        home,
                        passed,
                        failed: BTreeMap::new(),
                        version: 0,
                        replays: 0,
                    };
                    self.groups.insert(name.to_owned(), group);
                }
            }
            Record::Deleted { number } => {
                if self.start(name, number, by, stamp).is_some() {
                    self.groups.remove(name);
                }
            }
            Record::Changed { start, change } => {
                if let Some(group) = self.groups.get_mut(name).filter(|group| group.start == start)
                {
                    group.version += 1;
                    group.change(change, stamp);
                }
            }
            Record::Settled(settled) => {
                let Some(group) = self.groups.get_mut(name) else { return };
                for (receipt, outcome) in settled {
                    group.settle(receipt, outcome, stamp, retries);
                }
            }
        }
    }

    /// Returns the id of a start or deletion, if it counts.
    fn start(&mut self, name: &str, number: u32, by: &Dot, stamp: Stamp) -> Option<u64> {
        let start = Start { number, stamp, id: Start::id_of(by) };
        if self.starts.get(name).is_some_and(|known| !start.replaces(known)) {
            return None;
        }
        self.starts.insert(name.to_owned(), start);
        Some(start.id)
    }
}
