//! Decides which member of a group gets which event. Owns no clock, and reads no log.
//!
//! Events wait in *lanes*, one for each stream. At most one event of a lane is out. The next one follows
//! once the log says that this one is settled.
//!
//! With each request, a member says which receipts it holds. So an answer that was lost frees its events
//! at once, and a new leader learns which events are out.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use super::{Group, HELD_MAX, Outcome, Receipt};
use crate::context::Context;
use crate::event::EventId;
use crate::id::{Dot, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::region::Region;

/// Time that a new dispatch gives the members to say what they hold.
const GRACE: Duration = Duration::from_millis(300);
/// Silence after which a member counts as gone.
const GONE_AFTER: Duration = Duration::from_secs(10);
/// Time between two searches for events that are overdue.
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// Pause after the first failed attempt. It doubles with each further one, up to 64 s.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
const PAUSE_DOUBLED_MAX: u32 = 8;
/// Number of waiting events at which no more are read.
const WAITING_MAX: usize = 65_536;
/// Largest number of members.
const MEMBERS_MAX: usize = 1_024;
/// Bytes of events at which an answer is full.
const ANSWER_BYTES: usize = 1024 * 1024;
/// Number of events that are not for the group, after which that is recorded. No one reads them again then.
const PASS_EVERY: u64 = 10_000;
/// Beginning of the reasons with which the leader ends an attempt.
const SILENT: &str = "its member did not settle it";

/// Event of the log that is for the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    dot: Dot,
    lane: u64,
    bytes: usize,
}

impl Found {
    /// Describes an event of this size. Two streams with the same hash only wait for each other.
    pub fn new(dot: Dot, stream: &str, bytes: usize) -> Self {
        Self { dot, lane: xxhash_rust::xxh3::xxh3_64(stream.as_bytes()), bytes }
    }
}

/// Request of a member for events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Random number that the member has chosen for itself.
    pub member: u64,
    /// Number of the request. Only the highest one of a member counts.
    pub number: u64,
    /// Receipts that the member has not settled yet.
    pub held: Vec<Receipt>,
    /// Largest number of further events that it takes.
    pub credits: usize,
}

struct Waiting {
    event: Found,
    from: Seq,
    /// Place among all events that have come to wait.
    nth: u64,
}

struct Lease {
    receipt: Receipt,
    member: u64,
    since: Duration,
}

#[derive(Default)]
struct Member {
    number: u64,
    heard: Duration,
    /// Time before which it gets nothing. Events that did not reach it should go to the others first.
    waits_until: Duration,
    /// Lanes of the events that it was last known to hold.
    lanes: Vec<u64>,
}

/// Work of one start of a group, under one leader. All times count from its creation.
#[derive(Default)]
pub struct Dispatch {
    /// Regions whose events other regions hand out.
    foreign: Vec<RegionName>,
    /// Events that were looked at.
    read: Context,
    /// Last event of each origin that came to wait.
    found: Context,
    /// Only searched, never listed.
    lanes: HashMap<u64, VecDeque<Waiting>>,
    waiting: usize,
    arrivals: u64,
    /// Lanes whose first event may go out, by the place of that event.
    ready: BTreeMap<u64, u64>,
    /// Lanes whose first event has failed, by the end of its pause.
    paused: BTreeSet<(Duration, u64)>,
    /// Events that are out, by lane. No one sees their order.
    out: HashMap<u64, Lease>,
    members: BTreeMap<u64, Member>,
    swept: Duration,
    /// Version of the group at which all leases were last checked.
    checked: u64,
    /// Number of the group's replays, as last followed.
    replays: Option<u64>,
}

impl Dispatch {
    /// Begins to hand out what `region` decides. After a change of the members, a new dispatch is needed.
    pub fn new(group: &Group, region: &Region) -> Self {
        let members = region.membership();
        let is_own = |name: &RegionName| {
            region.origin().is_some_and(|own| own.region == *group.decider(name, members))
        };
        let foreign = members.statuses().map(|(name, _)| name.clone()).filter(|name| !is_own(name));
        Self { foreign: foreign.collect(), ..Self::default() }
    }

    fn decides(&self, dot: &Dot) -> bool {
        !self.foreign.contains(&dot.origin.region)
    }

    /// Notes what a member holds. Returns false if the group has no room for another member.
    pub fn hear(&mut self, now: Duration, group: &Group, request: &Request) -> bool {
        if self.members.len() >= MEMBERS_MAX && !self.members.contains_key(&request.member) {
            self.members.retain(|_, member| now < member.heard + GONE_AFTER);
            return false;
        }
        self.follow(now, group, 0);
        let held = request
            .held
            .iter()
            .filter(|receipt| self.decides(&receipt.dot) && group.check(receipt).is_ok());
        let held: BTreeMap<_, _> = held.map(|receipt| (receipt.lane, receipt)).collect();
        let member = self.members.entry(request.member).or_default();
        if request.number <= member.number && !planted::is(Bug::OldRequestCounts) {
            return true;
        }
        let lanes = held.keys().copied().collect();
        let before = std::mem::replace(
            member,
            Member { number: request.number, heard: now, waits_until: GRACE, lanes },
        );
        for lane in before.lanes.into_iter().filter(|lane| !held.contains_key(lane)) {
            if let Entry::Occupied(lease) = self.out.entry(lane)
                && lease.get().member == request.member
            {
                let Lease { receipt, .. } = lease.remove();
                if group.check(&receipt).is_err() {
                    self.release(now, group, &receipt);
                } else {
                    self.members.entry(request.member).or_default().waits_until = now + GRACE;
                    self.wake(group, lane);
                }
            }
        }
        for (lane, receipt) in held.into_iter().filter(|_| !planted::is(Bug::HeldEventsForgotten)) {
            if self.out.get(&lane).is_some_and(|lease| lease.receipt != *receipt) {
                self.check_leases(now, group);
            }
            self.out.entry(lane).or_insert_with(|| Lease {
                receipt: receipt.clone(),
                member: request.member,
                since: now,
            });
        }
        true
    }

    /// Returns the events after which to read on, if a member with these credits needs more.
    pub fn wants(&mut self, now: Duration, group: &Group, credits: usize) -> Option<Context> {
        self.follow(now, group, credits);
        let has_room = self.ready.len() < credits && self.waiting < WAITING_MAX && !group.is_full();
        has_room.then(|| group.skip(&self.read))
    }

    /// Takes the events for the group that were found after [`wants`](Self::wants), in the order of the log.
    /// `read` has all events that were looked at.
    pub fn offer(&mut self, group: &Group, mut found: Vec<Found>, read: Context) {
        found.retain(|event| self.decides(&event.dot) && !group.has_passed(&event.dot));
        for mut event in found {
            if !group.settings.keeps_order() {
                event.lane = xxhash_rust::xxh3::xxh3_64(&EventId::of_dot(&event.dot).0);
            }
            let from = self.found.seq(&event.dot.origin).next();
            if !planted::is(Bug::SettlesAllBefore) {
                self.found.advance(&event.dot.origin, event.dot.seq);
            }
            self.enqueue(event, from);
        }
        self.read = read;
    }

    /// Hands events to the member of a request that was [heard](Self::hear).
    pub fn take(&mut self, now: Duration, group: &Group, request: &Request) -> Vec<Receipt> {
        self.follow(now, group, 0);
        let member = self.members.get(&request.member);
        let holds_suspect = request.held.iter().any(|receipt| is_suspect(group, &receipt.dot));
        if holds_suspect
            || member
                .is_none_or(|member| member.number != request.number || now < member.waits_until)
        {
            return Vec::new();
        }
        let mut taken = Vec::with_capacity(request.credits.min(self.ready.len()));
        let mut bytes = 0;
        while taken.len() < request.credits
            && bytes < ANSWER_BYTES
            && let Some((nth, lane)) = self.next_ready(now, group)
        {
            let first = self.lanes.get(&lane).and_then(VecDeque::front);
            let Some(Waiting { event, from, .. }) = first.filter(|_| !self.out.contains_key(&lane))
            else {
                continue;
            };
            let Some(attempt) = group.attempt(&event.dot) else {
                self.wake(group, lane);
                continue;
            };
            let goes_alone = is_suspect(group, &event.dot);
            if goes_alone && !(taken.is_empty() && request.held.is_empty()) {
                self.ready.insert(nth, lane);
                break;
            }
            bytes += if goes_alone { ANSWER_BYTES } else { event.bytes };
            let receipt =
                Receipt { dot: event.dot.clone(), attempt, from: *from, lane, start: group.start };
            self.out.insert(
                lane,
                Lease { receipt: receipt.clone(), member: request.member, since: now },
            );
            taken.push(receipt);
        }
        self.members
            .entry(request.member)
            .or_default()
            .lanes
            .extend(taken.iter().map(|receipt| receipt.lane));
        taken
    }

    /// Returns the receipt for an event that has failed, even if it pauses or is out. If it is not out, it goes to
    /// `member`.
    pub fn seize(
        &mut self,
        now: Duration,
        group: &Group,
        member: u64,
        dot: &Dot,
    ) -> Option<Receipt> {
        self.follow(now, group, usize::MAX);
        let lane = group.failed.get(dot)?.lane;
        let from = self.lanes.get(&lane)?.iter().find(|one| one.event.dot == *dot)?.from;
        let receipt = Receipt {
            dot: dot.clone(),
            attempt: group.attempt(dot)?,
            from,
            lane,
            start: group.start,
        };
        self.paused.retain(|(_, paused)| *paused != lane);
        self.out.entry(lane).or_insert_with(|| Lease {
            receipt: receipt.clone(),
            member,
            since: now,
        });
        Some(receipt)
    }

    /// Returns what the leader should settle itself: events whose time is up or whose member is gone, and long
    /// runs of events that are not for the group. They come again until the log has them.
    pub fn sweep(&mut self, now: Duration, group: &Group) -> Vec<(Receipt, Outcome)> {
        if now < self.swept + SWEEP_EVERY {
            return Vec::new();
        }
        self.swept = now;
        self.follow(now, group, usize::MAX);
        self.members.retain(|_, member| now < member.heard + GONE_AFTER);
        let timeout = group.settings.timeout;
        let is_late = |lease: &Lease| now >= lease.since + timeout;
        let overdue = self
            .out
            .values()
            .filter(|lease| is_late(lease) || !self.members.contains_key(&lease.member));
        let mut overdue: Vec<_> = overdue.collect();
        overdue.sort_unstable_by_key(|lease| lease.receipt.lane);
        let overdue = overdue.into_iter().map(|lease| {
            let reason = if is_late(lease) {
                format!("{SILENT} for {timeout:?}")
            } else {
                format!("{SILENT}, and is gone")
            };
            (lease.receipt.clone(), Outcome::Retry(reason))
        });
        let known = group.skip(&self.found);
        let far =
            self.read.iter().filter(|(origin, seq)| seq.0 >= known.seq(origin).0 + PASS_EVERY);
        let far = far.map(|(origin, seq)| Dot { origin: origin.clone(), seq });
        let passed = far.filter(|dot| self.decides(dot) && !group.has_passed(dot)).map(|dot| {
            let from = known.seq(&dot.origin).next();
            (Receipt { dot, attempt: 1, from, lane: 0, start: group.start }, Outcome::Done)
        });
        // A record that names an event twice is refused, and members may claim to hold anything.
        let mut named = BTreeSet::new();
        overdue
            .take(HELD_MAX)
            .chain(passed)
            .filter(|(receipt, _)| named.insert(receipt.dot.clone()))
            .collect()
    }

    /// Returns true if a member may still hold an event.
    pub fn has_events_out(&self) -> bool {
        !self.out.is_empty()
    }

    /// Returns the next time at which something may be due without a new entry in the log.
    pub fn deadline(&self, now: Duration) -> Duration {
        let pause = self.paused.first().map(|(until, _)| *until);
        pause
            .into_iter()
            .chain((now < GRACE).then_some(GRACE))
            .fold(now + SWEEP_EVERY, Duration::min)
    }

    /// Frees the lanes whose pause is over. If fewer than `wanted` are ready, frees all whose event the log has settled.
    ///
    /// Otherwise such a lane waits for its member's next request, or for the next sweep. With many members, checking
    /// all leases for each request would take most of the time.
    fn follow(&mut self, now: Duration, group: &Group, wanted: usize) {
        while let Some(&(until, lane)) = self.paused.first()
            && until <= now
        {
            self.paused.pop_first();
            self.wake(group, lane);
        }
        if self.replays.replace(group.replays) != Some(group.replays) {
            self.check_leases(now, group);
            self.replay(group);
        } else if self.ready.len() < wanted {
            self.check_leases(now, group);
        }
    }

    /// Ends the leases whose attempt the log has settled.
    fn check_leases(&mut self, now: Duration, group: &Group) {
        if std::mem::replace(&mut self.checked, group.version) == group.version {
            return;
        }
        let mut out = std::mem::take(&mut self.out);
        for (_, lease) in out.extract_if(|_, lease| group.check(&lease.receipt).is_err()) {
            self.release(now, group, &lease.receipt);
        }
        self.out = out;
    }

    fn next_ready(&mut self, now: Duration, group: &Group) -> Option<(u64, u64)> {
        if self.ready.is_empty() {
            self.check_leases(now, group);
        }
        self.ready.pop_first()
    }

    /// Lets the lane of a settled attempt go on: at once, or after a pause if the event comes again.
    fn release(&mut self, now: Duration, group: &Group, receipt: &Receipt) {
        if group.failed.get(&receipt.dot).is_some_and(|failed| !failed.is_parked)
            && group.settings.keeps_order()
            && !planted::is(Bug::RetryWithoutPause)
        {
            let doubled = (receipt.attempt - 1).min(PAUSE_DOUBLED_MAX);
            self.paused.insert((now + PAUSE_FIRST * 2_u32.pow(doubled), receipt.lane));
        } else {
            self.wake(group, receipt.lane);
        }
    }

    /// Lets replayed events wait again, in the order in which they were parked.
    fn replay(&mut self, group: &Group) {
        let mut replayed: Vec<_> = group.replayed().filter(|(dot, _)| self.decides(dot)).collect();
        let lanes: BTreeSet<_> = replayed.iter().map(|(_, failed)| failed.lane).collect();
        let waiting = lanes.iter().filter_map(|lane| self.lanes.get(lane)).flatten();
        let waiting: BTreeSet<_> = waiting.map(|one| &one.event.dot).collect();
        replayed.retain(|(dot, _)| !waiting.contains(dot));
        replayed.sort_by_key(|(_, failed)| (failed.attempts == 0, failed.stamp));
        for (dot, failed) in replayed {
            // Its size is not known here, so it gets an answer of its own.
            self.enqueue(
                Found { dot: dot.clone(), lane: failed.lane, bytes: ANSWER_BYTES },
                dot.seq,
            );
        }
    }

    fn enqueue(&mut self, event: Found, from: Seq) {
        self.arrivals += 1;
        self.waiting += 1;
        let lane = self.lanes.entry(event.lane).or_insert_with(|| VecDeque::with_capacity(1));
        if lane.is_empty() {
            self.ready.insert(self.arrivals, event.lane);
        }
        lane.push_back(Waiting { event, from, nth: self.arrivals });
    }

    /// Drops the settled events at the front of a lane, and lets the next one go out.
    fn wake(&mut self, group: &Group, lane: u64) {
        let Entry::Occupied(mut entry) = self.lanes.entry(lane) else { return };
        let events = entry.get_mut();
        while events.front().is_some_and(|first| group.attempt(&first.event.dot).is_none()) {
            events.pop_front();
            self.waiting -= 1;
        }
        if planted::is(Bug::FailedEventOvertaken)
            && events.len() > 1
            && group.attempt(&events[0].event.dot) > Some(1)
        {
            events.swap(0, 1);
        }
        match events.front() {
            Some(first) => drop(self.ready.insert(first.nth, lane)),
            None => drop(entry.remove()),
        }
    }
}

/// Returns true if the event has one attempt left, and may have crashed its member. It then goes out alone.
/// Otherwise all events that a member holds with it would be parked too.
pub fn is_suspect(group: &Group, dot: &Dot) -> bool {
    group.failed.get(dot).is_some_and(|failed| {
        failed.attempts == group.settings.attempts.saturating_sub(1)
            && failed.reason.starts_with(SILENT)
    })
}
