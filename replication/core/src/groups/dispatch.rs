//! Decides which member of a group gets which event. Owns no clock, and reads no log.
//!
//! Events wait in *lanes*, one for each stream. At most one event of a lane is out. The next one follows
//! once the log says that this one is settled. An event is in one place at a time: in its lane, among
//! the ready ones, or in a lease. So handing it out needs no look-up.
//!
//! With each request, a member says which receipts it holds. So an answer that was lost frees its events
//! at once, and a new leader learns which events are out.

mod backlog;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

pub use self::backlog::Rest;
use super::lane::{self, LaneId};
use super::{Failed, Group, HELD_MAX, Outcome, Reason, Receipt, Settings};
use crate::context::Context;
use crate::id::{Dot, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Time that a new dispatch gives the members to say what they hold.
const GRACE: Duration = Duration::from_millis(300);
/// Silence after which a member counts as gone. It keeps its events until their time is up, because a handler may only block it.
const GONE_AFTER: Duration = Duration::from_secs(10);
/// Time between two searches for events that are overdue.
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// Pause after the first failed attempt. It doubles with each further one, up to 64 s.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
const PAUSE_DOUBLED_MAX: u32 = 8;
/// Number of streams with waiting events at which no more are read. Nearly all of them have failed then.
pub const LANES_MAX: usize = 100_000;
/// Size that is assumed for an event which was not read. The member's node cuts an answer that is too large.
const UNKNOWN_BYTES: usize = 4 * 1024;
/// Largest number of members.
const MEMBERS_MAX: usize = 1_024;
/// Bytes of events at which an answer is full.
pub const ANSWER_BYTES: usize = 1024 * 1024;
/// Number of events that are not for the group, after which that is recorded. No one reads them again then.
const PASS_EVERY: u64 = 10_000;

/// Event of the log that is for the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    event: Queued,
    stream: Box<str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Queued {
    dot: Dot,
    lane: u64,
    bytes: usize,
}

impl Found {
    /// Describes an event of this size for a group. Its receipts get the stamp, if there is one.
    pub fn new(
        settings: &Settings,
        dot: Dot,
        stream: &str,
        stamp: Option<Stamp>,
        bytes: usize,
    ) -> Self {
        let hash =
            if settings.keeps_order() { lane::of_stream(stream) } else { lane::of_event(&dot) };
        let lane = stamp.map_or(hash, |stamp| lane::stamped(hash, stamp));
        Self { event: Queued { dot, lane, bytes }, stream: stream.into() }
    }

    /// Lets a copy wait in the lane of the first copy of its event, so that they are never out together.
    pub fn behind(mut self, settings: &Settings, first: &Dot, stamp: Stamp) -> Self {
        if !settings.keeps_order() {
            self.event.lane = lane::stamped(lane::of_event(first), stamp);
        }
        self
    }
}

/// Request of a member for events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    /// Random number that the member has chosen for itself.
    pub member: u64,
    /// Number of the request. Only the highest one of a member counts.
    pub number: u64,
    /// Receipts that the member has not settled yet.
    pub held: Vec<Receipt>,
    /// Largest number of further events that it takes.
    pub credits: usize,
    /// Events that it gives back, each with the time before which it should not come again.
    pub postponed: BTreeMap<Dot, Duration>,
}

struct Waiting {
    event: Queued,
    from: Seq,
    /// Place among all events that have come to wait.
    nth: u64,
}

struct Lane {
    first: First,
    events: VecDeque<Waiting>,
    /// Further events, which are only in the log.
    rest: Option<Box<Rest>>,
}

impl Lane {
    fn after(nth: u64) -> Self {
        Self { first: First::Ahead(nth), events: VecDeque::new(), rest: None }
    }
}

/// State of the first event of a lane.
#[derive(Clone, Copy)]
enum First {
    /// It is ready or out, and has this place. The place is 0 if only a receipt is known.
    Ahead(u64),
    /// It waits in the lane until then.
    Paused(Duration),
    /// It has to be read from the log. The lane has this place among the drained ones.
    Drained(u64),
}

struct Lease {
    receipt: Receipt,
    since: Duration,
    /// Size and place of the event, if it has left its lane for this lease.
    taken: Option<(usize, u64)>,
    /// Time of the event's last failure before this lease.
    failed: Option<Stamp>,
}

impl Lease {
    fn new(now: Duration, group: &Group, receipt: Receipt, taken: Option<(usize, u64)>) -> Self {
        let failed = group.failed.get(&receipt.dot).map(|failed| failed.stamp);
        Self { receipt, since: now, taken, failed }
    }

    /// Returns true if the event was parked and replayed during this lease. The receipt may then fit again.
    fn is_replayed(&self, group: &Group) -> bool {
        let failed = group.failed.get(&self.receipt.dot);
        failed.is_some_and(|failed| failed.attempts == 0 && Some(failed.stamp) != self.failed)
    }
}

#[derive(Default)]
struct Member {
    number: u64,
    heard: Duration,
    /// Time before which it gets nothing. Events that did not reach it should go to the others first.
    waits_until: Duration,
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
    lanes: HashMap<LaneId, Lane>,
    waiting: usize,
    arrivals: u64,
    /// Events that may go out, by their place.
    ready: BTreeMap<u64, Waiting>,
    /// Lanes whose first event has failed, by the end of its pause.
    paused: BTreeSet<(Duration, LaneId)>,
    /// Lanes that wait for their next events from the log.
    drained: BTreeMap<u64, LaneId>,
    /// Events that are out, by member. It may be gone.
    out: BTreeMap<u64, Vec<Lease>>,
    members: BTreeMap<u64, Member>,
    swept: Duration,
    tidied: Duration,
    /// Version of the group at which all leases were last checked.
    checked: u64,
    /// Number of the group's replays, as last followed.
    replays: Option<u64>,
    /// Wall time of the creation, since 1970.
    began: Duration,
}

impl Dispatch {
    /// Begins to hand out the events of all regions but the `foreign` ones.
    pub(crate) fn without(foreign: impl Iterator<Item = RegionName>) -> Self {
        Self { foreign: foreign.collect(), ..Self::default() }
    }

    /// Takes the wall time at `now`. Delays end by it, because they outlast a dispatch.
    pub fn set_clock(&mut self, now: Duration, unix_ms: u64) {
        self.began = Duration::from_millis(unix_ms).saturating_sub(now);
    }

    /// Returns the end of the delay that a member has chosen for an event.
    fn delayed_until(&self, group: &Group, dot: &Dot) -> Option<Duration> {
        let failed = group.failed.get(dot).filter(|failed| !failed.delay.is_zero())?;
        let end = Duration::from_millis(failed.stamp.unix_ms()) + failed.delay;
        Some(end.saturating_sub(self.began))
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
        let member = self.members.entry(request.member).or_default();
        if request.number <= member.number && !planted::is(Bug::OldRequestCounts) {
            return true;
        }
        let held = request
            .held
            .iter()
            .filter(|receipt| self.decides(&receipt.dot) && group.check(receipt).is_ok());
        let mut held: BTreeMap<_, _> = held.map(|receipt| (receipt.lane_id(), receipt)).collect();
        let mut waits_until = GRACE;
        for lease in self.out.remove(&request.member).unwrap_or_default() {
            if group.check(&lease.receipt).is_err() {
                self.release(now, group, lease);
            } else if held.remove(&lease.receipt.lane_id()).is_some() {
                self.out.entry(request.member).or_default().push(lease);
            } else if let Some(delay) = request.postponed.get(&lease.receipt.dot) {
                let lane = lease.receipt.lane_id();
                self.give_back(lease);
                self.pause(lane, now + *delay);
            } else {
                waits_until = now + GRACE;
                let lane = lease.receipt.lane_id();
                self.give_back(lease);
                self.wake(group, lane);
            }
        }
        self.members
            .insert(request.member, Member { number: request.number, heard: now, waits_until });
        for receipt in held.into_values().filter(|_| !planted::is(Bug::HeldEventsForgotten)) {
            self.adopt(now, group, request.member, receipt);
        }
        true
    }

    /// Returns the events after which to read on, if a member with these credits needs more.
    pub fn wants(&mut self, now: Duration, group: &Group, credits: usize) -> Option<Context> {
        self.follow(now, group, credits);
        let has_room = self.ready.len() < credits && self.lanes.len() < LANES_MAX;
        (has_room && !group.is_full() && !group.settings.is_paused).then(|| group.skip(&self.read))
    }

    /// Takes the events for the group that were found after [`wants`](Self::wants), in the order of the log.
    /// `read` has all events that were looked at.
    pub fn offer(&mut self, group: &Group, mut found: Vec<Found>, read: Context) {
        found.retain(|one| self.decides(&one.event.dot) && !group.has_passed(&one.event.dot));
        for Found { event, stream } in found {
            let stays_in_log = group.settings.keeps_order() && self.leave_in_log(&event, stream);
            let from = self.found.seq(&event.dot.origin).next();
            if !planted::is(Bug::SettlesAllBefore) {
                self.found.advance(&event.dot.origin, event.dot.seq);
            }
            if !stays_in_log {
                self.enqueue(event, from);
            }
        }
        self.read = read;
    }

    /// Hands events to the member of a request that was [heard](Self::hear).
    pub fn take(&mut self, now: Duration, group: &Group, request: &Request) -> Vec<Receipt> {
        self.follow(now, group, 0);
        let member = self.members.get(&request.member);
        let holds_suspect = request.held.iter().any(|receipt| is_suspect(group, &receipt.dot));
        if holds_suspect
            || group.settings.is_paused
            || member
                .is_none_or(|member| member.number != request.number || now < member.waits_until)
        {
            return Vec::new();
        }
        let mut leases = Vec::with_capacity(request.credits.min(self.ready.len()));
        let mut bytes = 0;
        while leases.len() < request.credits
            && bytes < ANSWER_BYTES
            && let Some(first) = self.next_ready(now, group)
        {
            let Some(attempt) = group.attempt(&first.event.dot) else {
                self.waiting -= 1;
                self.wake(group, LaneId::of(first.event.lane));
                continue;
            };
            // This dispatch may not have seen the failure.
            if let Some(until) = self.delayed_until(group, &first.event.dot)
                && now < until
                && !planted::is(Bug::NewLeaderForgetsDelay)
            {
                let lane = LaneId::of(first.event.lane);
                self.pause(lane, until).events.push_front(first);
                continue;
            }
            let goes_alone = is_suspect(group, &first.event.dot);
            if goes_alone && !(leases.is_empty() && request.held.is_empty()) {
                self.ready.insert(first.nth, first);
                break;
            }
            let Waiting { event: Queued { dot, lane, bytes: size }, from, nth } = first;
            bytes += if goes_alone { ANSWER_BYTES } else { size };
            let receipt = group.receipt(dot, attempt, from, lane);
            leases.push(Lease::new(now, group, receipt, Some((size, nth))));
        }
        let receipts = leases.iter().map(|lease| lease.receipt.clone()).collect();
        if !leases.is_empty() {
            self.out.entry(request.member).or_default().append(&mut leases);
        }
        receipts
    }

    /// Frees events that were [taken](Self::take) for a request, but that its member does not get. No attempt is used up.
    pub fn take_back(&mut self, group: &Group, request: &Request, receipts: &[Receipt]) {
        // A later request has freed them, and may have got them again.
        if self.members.get(&request.member).is_some_and(|member| member.number != request.number) {
            return;
        }
        for lease in self.out.remove(&request.member).unwrap_or_default() {
            if receipts.contains(&lease.receipt) && group.check(&lease.receipt).is_ok() {
                let lane = lease.receipt.lane_id();
                self.give_back(lease);
                self.wake(group, lane);
            } else {
                self.out.entry(request.member).or_default().push(lease);
            }
        }
    }

    /// Returns the receipt for an event that is out, is postponed, or has failed. If it is not out, it goes to `member`.
    pub fn seize(
        &mut self,
        now: Duration,
        group: &Group,
        member: u64,
        dot: &Dot,
    ) -> Option<Receipt> {
        self.follow(now, group, usize::MAX);
        if let Some(lease) = self.out.values().flatten().find(|lease| lease.receipt.dot == *dot) {
            return Some(lease.receipt.clone());
        }
        let mut paused =
            self.paused.iter().filter_map(|(_, lane)| self.lanes.get(lane)?.events.front());
        let lane = match group.failed.get(dot) {
            Some(failed) => failed.lane,
            None => paused.find(|first| first.event.dot == *dot)?.event.lane,
        };
        let (_, from) =
            self.events_of(&BTreeSet::from([LaneId::of(lane)])).find(|(one, _)| *one == dot)?;
        let receipt = group.receipt(dot.clone(), group.attempt(dot)?, from, lane);
        self.adopt(now, group, member, &receipt);
        Some(receipt)
    }

    /// Returns what the leader should settle itself: events whose time is up, and
    /// runs of events that are not for the group. They come again until the log has them.
    pub fn sweep(&mut self, now: Duration, group: &Group) -> Vec<(Receipt, Outcome)> {
        if now < self.swept + SWEEP_EVERY {
            return Vec::new();
        }
        self.swept = now;
        self.follow(now, group, usize::MAX);
        // A scan leaves out deleted events. One that has failed is settled only when its receipt goes out.
        let scanned = group
            .failing()
            .filter(|(dot, failed)| self.read.covers_dot(dot) && !self.is_in_rest(dot, failed));
        self.wait_again(group, scanned.collect());
        self.members.retain(|_, member| now < member.heard + GONE_AFTER);
        let holes = self.tidy(now, group);
        let timeout = group.settings.timeout;
        let overdue = self.out.iter().flat_map(|(member, leases)| {
            let heard = self.members.get(member).map(|member| member.heard);
            let is_gone = heard.is_none_or(|heard| now >= heard + timeout / 2);
            leases.iter().filter_map(move |lease| {
                let reason = if now >= lease.since + timeout {
                    if is_gone { Reason::MemberGone } else { Reason::Overdue }
                } else if heard.is_none() && !group.settings.keeps_order() {
                    // The members of such a group are nodes, which count the time themselves.
                    Reason::MemberGone
                } else {
                    return None;
                };
                Some((lease.receipt.clone(), Outcome::Retry(reason)))
            })
        });
        let known = group.skip(&self.found);
        let far =
            self.read.iter().filter(|(origin, seq)| seq.0 >= known.seq(origin).0 + PASS_EVERY);
        let far = far.map(|(origin, seq)| Dot { origin: origin.clone(), seq });
        let passed = far.filter(|dot| self.decides(dot) && !group.has_passed(dot)).map(|dot| {
            let from = known.seq(&dot.origin).next();
            (group.receipt(dot, 1, from, 0), Outcome::Done)
        });
        // A record that names an event twice is refused, and members may claim to hold anything.
        let mut named = BTreeSet::new();
        overdue
            .take(HELD_MAX)
            .chain(passed)
            .chain(holes.into_iter().map(|receipt| (receipt, Outcome::Done)))
            .filter(|(receipt, _)| named.insert(receipt.dot.clone()))
            .collect()
    }

    /// Returns those of the receipts that no lease has.
    pub fn without_lease<'a>(&self, mut receipts: Vec<&'a Receipt>) -> Vec<&'a Receipt> {
        receipts.sort_unstable_by_key(|receipt| receipt.dot.seq);
        let (Some(first), Some(last)) = (receipts.first(), receipts.last()) else {
            return receipts;
        };
        let seqs = first.dot.seq..=last.dot.seq;
        let mut has_lease = vec![false; receipts.len()];
        let leased = self.out.values().flatten().map(|lease| &lease.receipt);
        for leased in leased.filter(|leased| seqs.contains(&leased.dot.seq)) {
            let start = receipts.partition_point(|receipt| receipt.dot.seq < leased.dot.seq);
            let mut alike =
                receipts[start..].iter().take_while(|one| one.dot.seq == leased.dot.seq);
            if let Some(nth) = alike.position(|receipt| *receipt == leased) {
                has_lease[start + nth] = true;
            }
        }
        receipts.into_iter().zip(has_lease).filter(|(_, has)| !has).map(|(one, _)| one).collect()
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

    /// Frees the lanes whose pause is over, and those whose event the log has settled.
    ///
    /// With many members, checking all leases takes long. So while `wanted` events are ready, a lease waits for its
    /// member's next request or the next sweep.
    fn follow(&mut self, now: Duration, group: &Group, wanted: usize) {
        while let Some(&(until, lane)) = self.paused.first()
            && until <= now
        {
            self.paused.pop_first();
            self.wake(group, lane);
        }
        if self.replays.replace(group.replays) != Some(group.replays) {
            self.check_leases(now, group);
            self.wait_again(group, group.replayed().collect());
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
        let is_over =
            |lease: &mut Lease| group.check(&lease.receipt).is_err() || lease.is_replayed(group);
        out.retain(|_, leases| {
            for lease in leases.extract_if(.., is_over) {
                self.release(now, group, lease);
            }
            !leases.is_empty()
        });
        self.out = out;
    }

    fn next_ready(&mut self, now: Duration, group: &Group) -> Option<Waiting> {
        if self.ready.is_empty() {
            self.check_leases(now, group);
        }
        self.ready.pop_first().map(|(_, first)| first)
    }

    /// Makes a lease for a receipt that this dispatch did not hand out, unless an event of its lane is out.
    fn adopt(&mut self, now: Duration, group: &Group, member: u64, receipt: &Receipt) {
        self.check_leases(now, group);
        match self.lanes.entry(receipt.lane_id()) {
            Entry::Vacant(lane) => _ = lane.insert(Lane::after(0)),
            Entry::Occupied(lane) => {
                let Lane { first, events, .. } = lane.into_mut();
                match *first {
                    First::Paused(until) => _ = self.paused.remove(&(until, receipt.lane_id())),
                    First::Drained(nth) => _ = self.drained.remove(&nth),
                    First::Ahead(nth) => match self.ready.remove(&nth) {
                        Some(ready) => events.push_front(ready),
                        None => return,
                    },
                }
                *first = First::Ahead(0);
            }
        }
        self.out.entry(member).or_default().push(Lease::new(now, group, receipt.clone(), None));
    }

    /// Lets the lane of a settled attempt go on: at once, or after a pause if the event comes again.
    fn release(&mut self, now: Duration, group: &Group, lease: Lease) {
        let attempt = lease.receipt.attempt;
        let lane = lease.receipt.lane_id();
        if group.attempt(&lease.receipt.dot).is_none() {
            self.waiting -= usize::from(lease.taken.is_some());
            return self.wake(group, lane);
        }
        if lease.is_replayed(group) {
            // The replay brings it back, behind the events that were parked before it.
            let dot = lease.receipt.dot.clone();
            let parked = self.give_back(lease).events.pop_front_if(|first| first.event.dot == dot);
            self.waiting -= usize::from(parked.is_some());
            return self.wake(group, lane);
        }
        let pauses = group.settings.keeps_order() && !planted::is(Bug::RetryWithoutPause);
        let doubled = (attempt - 1).min(PAUSE_DOUBLED_MAX);
        let usual = pauses.then(|| now + PAUSE_FIRST * 2_u32.pow(doubled));
        let until = self.delayed_until(group, &lease.receipt.dot).or(usual);
        self.give_back(lease);
        match until.filter(|until| now < *until) {
            Some(until) => _ = self.pause(lane, until),
            None => self.wake(group, lane),
        }
    }

    /// Lets a lane wait, of which no event is ready or out. Returns the lane.
    fn pause(&mut self, lane: LaneId, until: Duration) -> &mut Lane {
        self.paused.insert((until, lane));
        let own = self.lanes.entry(lane).or_insert_with(|| Lane::after(0));
        own.first = First::Paused(until);
        own
    }

    /// Puts the event of a lease back at the front of its lane. Returns the lane.
    fn give_back(&mut self, Lease { receipt, taken, .. }: Lease) -> &mut Lane {
        let Receipt { dot, from, lane, .. } = receipt;
        let own = self.lanes.entry(LaneId::of(lane)).or_insert_with(|| Lane::after(0));
        if let Some((bytes, nth)) = taken {
            own.events.push_front(Waiting { event: Queued { dot, lane, bytes }, from, nth });
        }
        own
    }

    /// Returns the events of some lanes, wherever they are. Each has the first number that is passed with it.
    fn events_of<'a>(&'a self, lanes: &BTreeSet<LaneId>) -> impl Iterator<Item = (&'a Dot, Seq)> {
        let own = lanes.iter().filter_map(|lane| self.lanes.get(lane));
        let waiting = own.flat_map(|lane| match lane.first {
            First::Ahead(nth) => lane.events.iter().chain(self.ready.get(&nth)),
            First::Paused(_) | First::Drained(_) => lane.events.iter().chain(None),
        });
        let out = self.out.values().flatten().filter(|lease| lease.taken.is_some());
        let out =
            out.map(|lease| &lease.receipt).filter(|receipt| lanes.contains(&receipt.lane_id()));
        waiting
            .map(|one| (&one.event.dot, one.from))
            .chain(out.map(|receipt| (&receipt.dot, receipt.from)))
    }

    /// Lets those of these failed events wait again that neither wait nor are out. They keep the order of their failures.
    fn wait_again(&mut self, group: &Group, mut events: Vec<(&Dot, &Failed)>) {
        events.retain(|(dot, _)| self.decides(dot));
        let lanes = BTreeSet::from_iter(events.iter().map(|(_, failed)| LaneId::of(failed.lane)));
        let waiting = self.events_of(&lanes).map(|(dot, _)| dot);
        let waiting: BTreeSet<&Dot> =
            waiting.filter(|dot| group.failed.contains_key(dot)).collect();
        events.retain(|(dot, _)| !waiting.contains(dot));
        events.sort_by_key(|(_, failed)| (failed.attempts == 0, failed.stamp));
        for (dot, failed) in events {
            let event = Queued { dot: dot.clone(), lane: failed.lane, bytes: UNKNOWN_BYTES };
            self.enqueue(event, dot.seq);
        }
    }

    fn enqueue(&mut self, event: Queued, from: Seq) {
        self.arrivals += 1;
        self.waiting += 1;
        let nth = self.arrivals;
        match self.lanes.entry(LaneId::of(event.lane)) {
            Entry::Occupied(lane) => lane.into_mut().events.push_back(Waiting { event, from, nth }),
            Entry::Vacant(lane) => {
                lane.insert(Lane::after(nth));
                self.ready.insert(nth, Waiting { event, from, nth });
            }
        }
    }

    /// Drops the settled events at the front of a lane, and lets the next one go out. None of the lane may be ready or out.
    fn wake(&mut self, group: &Group, lane: LaneId) {
        let Entry::Occupied(mut entry) = self.lanes.entry(lane) else { return };
        let Lane { first, events, rest } = entry.get_mut();
        while events.front().is_some_and(|next| group.attempt(&next.event.dot).is_none()) {
            events.pop_front();
            self.waiting -= 1;
        }
        if planted::is(Bug::FailedEventOvertaken)
            && events.len() > 1
            && group.attempt(&events[0].event.dot) > Some(1)
        {
            events.swap(0, 1);
        }
        match events.pop_front() {
            Some(next) => {
                *first = First::Ahead(next.nth);
                self.ready.insert(next.nth, next);
            }
            None if rest.is_some() => {
                self.arrivals += 1;
                *first = First::Drained(self.arrivals);
                self.drained.insert(self.arrivals, lane);
            }
            None => drop(entry.remove()),
        }
    }
}

/// Returns true if the event may have crashed its member, and has done so before or has one attempt left. It then goes
/// out alone. Otherwise all events that a member holds with it would keep failing too.
pub fn is_suspect(group: &Group, dot: &Dot) -> bool {
    group.failed.get(dot).is_some_and(|Failed { attempts, reason, .. }| {
        let is_repeated =
            *attempts > 1 && *reason == Reason::MemberGone && group.settings.keeps_order();
        matches!(reason, Reason::Overdue | Reason::MemberGone)
            && (is_repeated || *attempts == group.settings.attempts.saturating_sub(1))
    })
}
