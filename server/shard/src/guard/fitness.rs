//! Watches this node's clock, and listens to the other regions before a leader's first append.
//!
//! Only they can tell that a clock is wrong, or that a log has forgotten events. A fresh process listens only for a moment,
//! because a region that is cut off must serve.
//!
//! A node need not listen if it followed a leader that had listened. What that leader knew about the log is
//! true of every log that can be elected after it, and this node's clock agrees with the stamps that the
//! leader wrote.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::Clock;
use anabranch_base::utc::utc;
use anabranch_core::{Origin, RegionName, Seq, Stamp};
use anabranch_gossip::ClockTrust;
use anabranch_raft::GroupStatus;

use super::clock_guard::{ClockDoubted, ClockGuard, LEAP, Reading};
use super::evidence::Evidence;
use super::may_write::Fitness;
use super::node_time::Verdict;
use super::pace::Pace;

/// Time that a fresh process listens for regions that it does not hear.
const LISTEN: Duration = Duration::from_secs(2);
/// Longer time to listen, for a node that hears no region and whose clock is far ahead of the log's last
/// stamp. Either the node was down for long, or its clock is wrong, and wrong clocks are often set right soon
/// after a start.
const LISTEN_AFTER_LEAP: Duration = Duration::from_secs(10);
/// Time for which the last leader's word counts that the log is whole. An election takes a second or two. No
/// one stops a majority of the nodes, sets their disks back and starts them again in that time.
pub(crate) const WORD: Duration = Duration::from_secs(5);

/// Time for which a clock is doubted, or a log damaged, before another node is asked to lead.
const DOUBT: Duration = Duration::from_secs(1);
/// First and longest pause between two requests to other nodes to lead. The pauses keep leadership from going
/// round in circles if several nodes have wrong clocks or damaged logs.
const HAND_OVER_PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(64));
/// Longest silence of a node that may be asked to lead.
const ANSWERED: Duration = Duration::from_secs(2);

/// Proof that the region's log has lost events of the region itself. Another region holds more of them, or others,
/// either of this incarnation of the region or of an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{}: this region's disks were rolled back to an older copy, or lost. The region does not write, since it \
     would use event numbers twice; put back its newest disks, or rebuild it (docs/runbooks/region-set-back.md)", self.shown()
)]
pub struct Forgetful {
    /// Origin whose events are missing.
    pub origin: Origin,
    /// Region that holds more.
    pub knows: RegionName,
    /// Last event that the other region holds.
    pub theirs: Seq,
    /// Last event in this region's own log.
    pub ours: Seq,
}

impl Forgetful {
    /// Returns true if the log has used the lost numbers again. It can never fetch their events, so it is not renewed.
    pub(crate) fn has_forked(&self) -> bool {
        (Seq(1)..=self.ours).contains(&self.theirs)
    }

    /// Describes what proves it.
    fn shown(&self) -> String {
        let Self { origin, knows, theirs, ours } = self;
        if self.has_forked() {
            format!("{origin} has forked, and region {knows} holds other events up to {theirs}")
        } else if *theirs > *ours {
            format!(
                "region {knows} holds events of {origin} up to {theirs}, but this region's own \
                 log only up to {ours}"
            )
        } else {
            format!("region {knows} knows this region by another incarnation, {origin}")
        }
    }
}

/// Watch over this node's clock and the log's memory, for as long as the process runs.
pub(crate) struct Watch {
    clock: Arc<dyn Clock>,
    evidence: Arc<Evidence>,
    region: RegionName,
    others: Vec<RegionName>,
    /// True if a region is invited, and not a member yet.
    has_guests: bool,
    drift_max: Duration,
    guard: ClockGuard,
    pace: Pace,
    leads: bool,
    leads_since: Duration,
    /// True once this process has listened to the other regions, or has followed a leader that had.
    listened: bool,
    /// True once this process has judged its clock as a leader.
    has_judged: bool,
    /// True if the leader before this one said that the log is whole.
    told_whole: bool,
    /// Start of listening. This and all other times here are read from the monotonic clock.
    listening_since: Option<Duration>,
    /// Problem that was logged last.
    said: Option<String>,
    hand_over: HandOver,
    /// Last stamp in the log at the last look, while another node leads.
    followed: Option<Stamp>,
}

impl Watch {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        evidence: Arc<Evidence>,
        region: RegionName,
        members: &[RegionName],
        drift_max: Duration,
    ) -> Self {
        let others: Vec<_> = members.iter().filter(|member| **member != region).cloned().collect();
        let guard = ClockGuard::new(drift_max, others.is_empty(), Reading::of(&*clock));
        let listened = others.is_empty();
        Self {
            clock,
            evidence,
            region,
            others,
            has_guests: false,
            drift_max,
            guard,
            pace: Pace::default(),
            leads: false,
            leads_since: Duration::ZERO,
            listened,
            has_judged: false,
            told_whole: false,
            listening_since: None,
            said: None,
            hand_over: HandOver::new(),
            followed: None,
        }
    }

    /// Sets the regions that there are now. The configuration may not name those that have joined.
    pub(crate) fn set_regions(&mut self, regions: &[RegionName], has_guests: bool) {
        self.has_guests = has_guests;
        let was_alone = self.others.is_empty();
        self.others = regions.iter().filter(|other| **other != self.region).cloned().collect();
        self.guard.set_alone(self.others.is_empty());
        self.listened &= !was_alone;
    }

    /// Checks the clocks while another node leads. This node hears no other region during that time.
    pub(crate) fn look(&mut self, last: Stamp) {
        let now = Reading::of(&*self.clock);
        // Stamps that are ahead of the time only count up until the time has come. They do not show the time.
        if self.followed.is_some_and(|before| before.unix_ms() < last.unix_ms()) {
            self.guard.follow(now, last.unix_ms());
        }
        self.followed = Some(last);
        // Problems are reported only while this node leads.
        drop(self.check(now, last));
    }

    fn check(&mut self, now: Reading, last: Stamp) -> Result<(), ClockDoubted> {
        self.guard.know_log(now, last.unix_ms());
        self.pace.note(now.monotonic, last);
        let checked = self.evidence.with_times(now.monotonic, |times| self.guard.check(now, times));
        let checked = checked.and_then(|()| self.evidence.time.check_not_outvoted());
        let judged = self.guard.judged(now, &checked);
        let listens = self.leads && !self.listened;
        self.evidence.trust_clock(if listens { judged.while_listening() } else { judged });
        checked
    }

    /// Begins a leadership. `told_whole` is true if the leader before it, on another node, said until its end
    /// that the region's log has forgotten nothing.
    pub(crate) fn begin(&mut self, told_whole: bool) {
        (self.leads, self.leads_since) = (true, self.clock.monotonic());
        self.told_whole = told_whole;
        (self.listening_since, self.hand_over.since, self.followed) = (None, None, None);
    }

    /// Ends a leadership. The next leader reports its own problems.
    pub(crate) fn end(&mut self) {
        self.leads = false;
        self.said = None;
        self.evidence.set_trouble(None);
    }

    /// Judges this node's clock for a log whose last stamp is `last`. Also returns the best known time in
    /// Unix milliseconds, by which the stamps of other regions are measured.
    pub(super) fn judge(&mut self, last: Stamp) -> (Fitness, u64) {
        let now = Reading::of(&*self.clock);
        let checked = self.check(now, last);
        let time_ms =
            self.guard.time_ms(now).max(self.evidence.time.stamps_from_ms(now).unwrap_or(0));
        if self.listens(now, last) || self.awaits_nodes(now) {
            return (Fitness::Waits, time_ms);
        }
        self.has_judged = true;
        match checked {
            Ok(()) => {
                self.say(self.ahead(time_ms, last));
                (Fitness::Fit, time_ms)
            }
            Err(doubted) => {
                self.say_doubted(&doubted);
                (Fitness::Doubted(doubted), time_ms)
            }
        }
    }

    /// Returns the wall time to stamp with, for a clock that was just found right.
    ///
    /// If the log is ahead of the clock, stamps continue right after the log's last one, however far ahead
    /// that is. To refuse appends would not help: other regions already hold back the log's events.
    pub(crate) fn stamping_ms(&self, unix_ms: u64, last: Stamp) -> u64 {
        if last.ahead_of(unix_ms) > self.drift_max { last.unix_ms() } else { unix_ms }
    }

    /// Returns true if the delays of timers must count from the time, because a right clock is far behind the next stamp.
    ///
    /// If it is only a little behind, the stamp may be the right time, and a timer would fire early.
    pub(crate) fn is_behind_stamps(&self, unix_ms: u64, stamp_ms: u64) -> bool {
        stamp_ms > unix_ms + ms(LEAP)
            && matches!(self.evidence.time.verdict(), Verdict::Trusted | Verdict::Stepped)
    }

    /// Returns the age in stamps of a request that was first sent `ago`; see [`Pace::age`].
    pub(crate) fn age(
        &mut self,
        now_ms: u64,
        ago: Duration,
        busy_seconds: impl FnOnce() -> Vec<u64>,
    ) -> Duration {
        self.pace.age(self.clock.monotonic(), now_ms, ago, busy_seconds)
    }

    fn listens(&mut self, now: Reading, last: Stamp) -> bool {
        self.listened |= self.told_whole && self.evidence.clock_trust(now) == ClockTrust::Proven;
        if self.listened {
            return false;
        }
        let since = *self.listening_since.get_or_insert(now.monotonic);
        let unheard: Vec<_> = self
            .others
            .iter()
            .filter(|other| !self.evidence.has_answered(other))
            .cloned()
            .collect();
        let leapt = last > Stamp::ZERO && now.unix_ms.saturating_sub(last.unix_ms()) > ms(LEAP);
        let hears_none =
            self.evidence.with_times(now.monotonic, |times| times.regions().next().is_none());
        let patience = if hears_none && leapt { LISTEN_AFTER_LEAP } else { LISTEN };
        // A guest holds back stamps from the future too, and could not join until their time.
        let awaits_guest = hears_none && leapt && self.has_guests && !self.has_judged;
        self.listened = (unheard.is_empty() && !awaits_guest)
            || now.monotonic.saturating_sub(since) >= patience;
        if self.listened && !unheard.is_empty() {
            tracing::info!(region = %self.region, ?unheard, "continuing without an answer of some regions");
            self.evidence.set_unheard(unheard);
        }
        !self.listened
    }

    /// Returns true while a new leader waits for the time of another node of its region.
    fn awaits_nodes(&self, now: Reading) -> bool {
        now.monotonic < self.leads_since + LISTEN
            && self.evidence.time.verdict() == Verdict::Unheard
    }

    fn ahead(&self, time_ms: u64, last: Stamp) -> Option<String> {
        let ahead = last.ahead_of(time_ms);
        (ahead > self.drift_max).then(|| {
            let until = utc(last.unix_ms());
            format!(
                "this region's log has timestamps in the future, up to {until}: until then, \
                 other regions hold back what this region writes, and the global order waits \
                 (docs/runbooks/clock.md)"
            )
        })
    }

    fn say_doubted(&mut self, doubted: &ClockDoubted) {
        // The differences change with every check, but the regions seldom do.
        let whom = |by: &[super::clock_guard::Contradiction]| {
            by.iter().map(|other| other.region.to_string()).collect::<Vec<_>>().join(" ")
        };
        let about = match doubted {
            ClockDoubted::Contradicted { by, .. } => format!("contradicted by {}", whom(by)),
            ClockDoubted::Outvoted { .. } => "outvoted".to_owned(),
            ClockDoubted::Jumped { .. } => "jumped".to_owned(),
        };
        if self.said.as_ref() != Some(&about) {
            let trouble = format!("{doubted} (docs/runbooks/clock.md)");
            tracing::error!(region = %self.region, trouble, "this region writes no events now");
            self.evidence.set_trouble(Some(trouble));
            self.said = Some(about);
        }
    }

    fn say(&mut self, trouble: Option<String>) {
        if self.said == trouble {
            return;
        }
        match &trouble {
            Some(trouble) => {
                tracing::error!(region = %self.region, trouble, "this region still writes events")
            }
            None => tracing::info!(region = %self.region, "the clock is trusted again"),
        }
        self.evidence.set_trouble(trouble.clone());
        self.said = trouble;
    }

    /// Notes whether another node should lead in this node's place.
    pub(crate) fn want_successor(&mut self, is_wanted: bool) {
        let now = self.clock.monotonic();
        if is_wanted {
            self.hand_over.since.get_or_insert(now);
        } else {
            self.hand_over.rest(now);
        }
    }

    /// Returns the node to ask to lead in this node's place, if it is time to ask.
    pub(crate) fn successor(
        &mut self,
        own: u64,
        status: impl FnOnce() -> GroupStatus,
    ) -> Option<u64> {
        let now = self.clock.monotonic();
        if !self.hand_over.is_due(now) {
            return None;
        }
        self.hand_over.next(now, own, &status())
    }
}

/// Plan for handing leadership over because of a doubted clock, a full disk or a damaged log.
struct HandOver {
    /// Time since which another node should lead.
    since: Option<Duration>,
    /// Earliest time of the next request.
    not_before: Option<Duration>,
    pause: Duration,
    /// Node that was asked last.
    asked: Option<u64>,
}

impl HandOver {
    fn new() -> Self {
        Self { since: None, not_before: None, pause: HAND_OVER_PAUSE.0, asked: None }
    }

    /// Notes that this node may go on leading. A long pause is forgotten only after an equally long time.
    fn rest(&mut self, now: Duration) {
        self.since = None;
        if self.not_before.is_some_and(|at| at + self.pause < now) {
            *self = Self::new();
        }
    }

    fn is_due(&self, now: Duration) -> bool {
        self.since.is_some_and(|since| since + DOUBT <= now)
            && self.not_before.is_none_or(|at| at <= now)
    }

    /// Returns the first voter after the one asked last that answers. It goes round by node number, so every
    /// node with a right clock has its turn.
    fn next(&mut self, now: Duration, own: u64, status: &GroupStatus) -> Option<u64> {
        let there = |id: &u64| {
            let answered = status.followers.get(id).and_then(|follower| follower.silent);
            *id != own && answered.is_some_and(|silent| silent <= ANSWERED)
        };
        let there: Vec<u64> = status.voters.keys().copied().filter(there).collect();
        let after = self.asked.unwrap_or(own);
        let to = *there.iter().find(|id| **id > after).or(there.first())?;
        self.asked = Some(to);
        self.not_before = Some(now + self.pause);
        self.pause = (self.pause * 2).min(HAND_OVER_PAUSE.1);
        Some(to)
    }
}

fn ms(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

#[cfg(test)]
mod tests;
