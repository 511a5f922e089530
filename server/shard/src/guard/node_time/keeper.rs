//! Keeps a node's time: a node that has kept running knows how much time has passed, and no wall clock overrules it.
//!
//! A wall clock only *begins* a count, when no node that is heard has one. From then on the count follows the monotonic
//! clock. Nodes and regions that start later take it over, so it outlives every rolling restart. If two counts meet, the one
//! with more support wins, and then the older one.
//!
//! All times are kept as *offsets*: a time minus this node's monotonic clock.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::planted::{self, Bug};

use super::told::{Count, Past, Support, Told};
use crate::guard::clock_guard::{FRESH, LEAP, Reading, ms, offset_ms};

/// Longest downtime after which a wall clock may begin a count.
const DOWNTIME_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Age up to which a count begins again if the wall clock goes back. Time services correct clocks soon after a boot.
const SETTLING: Duration = Duration::from_secs(15);
/// The count follows a wall clock that is near it by one millisecond in this time. So no delay shrinks by more than 0.1 %.
const SLEW_EVERY: Duration = Duration::from_secs(1);
/// Time by which an operator's count is older than all others.
const HEAD_START: Duration = Duration::from_secs(10);

/// State of the wall clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It agrees with the count.
    Trusted,
    /// Too few voters have answered to begin a count.
    Unheard,
    /// Nodes with steady clocks contradict it. Each comes with the milliseconds by which this clock is ahead.
    Outvoted(Vec<(u64, i64)>),
    /// It is at most [`LEAP`] ahead of the count or behind it, and the count approaches it.
    Stepped,
    /// It has leapt ahead to this time, while the node ran or was stopped.
    Leapt(u64),
    /// It is far behind the count.
    WentBack,
}

/// Another voter of this region, or another region.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Teller {
    Node(u64),
    Region(RegionName),
}

/// A [`Count`] by this node's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Kept {
    offset_ms: i64,
    since_ms: u64,
    support: Support,
}

impl Kept {
    fn begin(offset_ms: i64, now: Reading, support: Support) -> Self {
        Self { offset_ms, since_ms: time_ms(offset_ms, now), support }
    }

    fn age_ms(self, now: Reading) -> u64 {
        time_ms(self.offset_ms, now).saturating_sub(self.since_ms)
    }
}

#[derive(Debug)]
struct Heard {
    /// Offset of the wall clock.
    wall_ms: Option<i64>,
    /// The same, if that clock is steady.
    steady_ms: Option<i64>,
    kept: Option<Kept>,
    at: Duration,
}

#[derive(Debug)]
pub(super) struct Keeper {
    /// Largest difference between two times that agree.
    allowed_ms: u64,
    /// Lowest and highest offset with which a count may begin.
    floor_ms: i64,
    ceiling_ms: i64,
    past: Past,
    /// `None` while the wall clock is above the ceiling, and no one has told a better time.
    kept: Option<Kept>,
    slewed: Duration,
    /// The other voters, once they are known.
    others: Option<Vec<u64>>,
    heard: BTreeMap<Teller, Heard>,
}

impl Keeper {
    /// Begins at a start. A node without a past takes its clock as it is.
    pub(super) fn new(past: Option<Past>, now: Reading, allowed: Duration) -> Self {
        let past = past.unwrap_or(Past { steady_ms: now.unix_ms, leapt_to_ms: None });
        let floor_ms = offset_ms(past.steady_ms, now.monotonic);
        let latest_ms = floor_ms.saturating_add(ms(DOWNTIME_MAX));
        let before_leap = past.leapt_to_ms.map(|to| offset_ms(to, now.monotonic) - ms(LEAP));
        let mut keeper = Self {
            allowed_ms: ms(allowed).unsigned_abs(),
            floor_ms,
            ceiling_ms: before_leap
                .map_or(latest_ms, |it| it.clamp(floor_ms + ms(LEAP), latest_ms)),
            past,
            kept: None,
            slewed: now.monotonic,
            others: None,
            heard: BTreeMap::new(),
        };
        keeper.check(now);
        keeper
    }

    pub(super) fn past(&self) -> Past {
        self.past
    }

    pub(super) fn set_others(&mut self, others: Option<Vec<u64>>) {
        self.heard.retain(|teller, _| match teller {
            Teller::Node(node) => others.iter().flatten().any(|other| other == node),
            Teller::Region(_) => true,
        });
        self.others = others;
    }

    /// Takes an answer that was given at `at` of the monotonic clock. It is `None` from a node that tells no time.
    pub(super) fn hear(&mut self, teller: Teller, told: Option<Told>, at: Duration) {
        let wall_ms = told.map(|told| offset_ms(told.wall_ms, at));
        let steady_ms = wall_ms.filter(|_| told.is_some_and(|told| told.is_steady));
        let kept = told.and_then(|told| told.count).map(|Count { unix_ms, since_ms, support }| {
            Kept { offset_ms: offset_ms(unix_ms, at), since_ms, support }
        });
        self.heard.insert(teller, Heard { wall_ms, steady_ms, kept, at });
    }

    pub(super) fn tell(&mut self, now: Reading) -> Told {
        self.check(now);
        let count = self.kept.map(|Kept { offset_ms, since_ms, support }| Count {
            unix_ms: time_ms(offset_ms, now),
            since_ms,
            support,
        });
        Told { wall_ms: now.unix_ms, is_steady: self.is_steady(now), count }
    }

    /// Takes an operator's word that the wall clock is right. The new count wins against all that are known.
    pub(super) fn confirm(&mut self, now: Reading) {
        let known = || self.heard.values().filter_map(|heard| heard.kept).chain(self.kept);
        let age_ms = known().map(|kept| kept.age_ms(now)).max().unwrap_or(0);
        self.kept = Some(Kept {
            offset_ms: now.offset_ms(),
            since_ms: now.unix_ms.saturating_sub(age_ms + ms(HEAD_START).unsigned_abs()),
            support: known().map(|kept| kept.support).fold(Support::Region, Support::max),
        });
    }

    /// Returns the counted time, as of the last check.
    pub(super) fn counted_ms(&self, now: Reading) -> Option<u64> {
        self.kept.map(|kept| time_ms(kept.offset_ms, now))
    }

    /// Brings the count up to date, and judges the wall clock by it.
    pub(super) fn check(&mut self, now: Reading) -> Verdict {
        self.heard.retain(|_, heard| now.monotonic.saturating_sub(heard.at) <= FRESH);
        if self.kept.is_none() && now.offset_ms() <= self.ceiling_ms {
            self.kept = Some(Kept::begin(now.offset_ms().max(self.floor_ms), now, Support::Node));
        }
        self.take_over(now);
        self.agree_on_start(now);
        self.follow_wall(now);
        self.note_past(now);
        self.judge(now)
    }

    /// Returns the steady clocks that show another time, each with the milliseconds by which this one is ahead.
    pub(super) fn against(&self, now: Reading) -> impl Iterator<Item = (&Teller, i64)> {
        let steady = self.heard.iter().filter_map(|(teller, one)| Some((teller, one.steady_ms?)));
        let others = steady.filter(move |(_, offset)| !self.agree(*offset, now.offset_ms()));
        others.map(move |(teller, offset)| (teller, now.offset_ms().saturating_sub(offset)))
    }

    /// Returns a voter whose wall clock shows another time than this one.
    pub(super) fn differing_node(&self, now: Reading) -> Option<u64> {
        self.heard.iter().find_map(|(teller, one)| match teller {
            Teller::Node(node) if !self.agree(one.wall_ms?, now.offset_ms()) => Some(*node),
            _ => None,
        })
    }

    /// Returns the counts of others that have support beyond one clock, each with true if another region keeps it.
    fn counts(&self) -> impl Iterator<Item = (Kept, bool)> {
        let all = self.heard.iter();
        all.filter_map(|(teller, one)| Some((one.kept?, matches!(teller, Teller::Region(_)))))
            .filter(|(kept, _)| kept.support > Support::Node)
    }

    /// Takes over each count that wins against this one. One region alone does not overrule another.
    fn take_over(&mut self, now: Reading) {
        let mut own = self.kept;
        for (theirs, is_abroad) in self.counts() {
            if let Some(own) =
                own.as_mut().filter(|own| self.agree(own.offset_ms, theirs.offset_ms))
            {
                if self.wins(theirs, *own, now) {
                    (own.since_ms, own.support) = (theirs.since_ms, theirs.support);
                }
                own.support = if is_abroad { Support::Regions } else { own.support };
            } else if (!is_abroad || theirs.support == Support::Regions)
                && own.is_none_or(|own| self.wins(theirs, own, now))
                && !planted::is(Bug::RestartForgetsTime)
            {
                own = Some(theirs);
            }
        }
        self.kept = own;
    }

    fn wins(&self, one: Kept, other: Kept, now: Reading) -> bool {
        let (age, other_age) = (one.age_ms(now), other.age_ms(now));
        if one.support != other.support || one.since_ms == other.since_ms {
            one.support > other.support
        } else if age.abs_diff(other_age) > self.allowed_ms {
            age > other_age
        } else {
            one.since_ms < other.since_ms
        }
    }

    /// Begins the count of a region, once a majority of its voters is heard and none has one. Of two clocks, the one that is
    /// behind counts: it does nothing early.
    fn agree_on_start(&mut self, now: Reading) {
        if self.kept.is_some_and(|kept| kept.support > Support::Node)
            || !self.is_majority(1 + self.nodes().count())
        {
            return;
        }
        let own = self.kept.map(|kept| kept.offset_ms);
        let mut steady = Vec::from_iter(self.nodes().filter_map(|heard| heard.steady_ms));
        steady.extend(own.filter(|_| self.is_steady(now)));
        steady.sort_unstable();
        let median = steady.get(steady.len().saturating_sub(1) / 2).copied();
        let offset = match (own, median) {
            (Some(own), Some(median)) if self.agree(own, median) => Some(own),
            _ => median.or(own),
        };
        self.kept = offset.map(|offset| Kept::begin(offset, now, Support::Region));
    }

    /// Moves the count towards the wall clock, as far as something besides that clock speaks for it.
    fn follow_wall(&mut self, now: Reading) {
        let steps = ms(now.monotonic.saturating_sub(self.slewed)) / ms(SLEW_EVERY);
        if steps > 0 {
            self.slewed = now.monotonic;
        }
        let wall = now.offset_ms();
        let shown_by = |(theirs, _): &(Kept, bool)| self.agree(theirs.offset_ms, wall);
        let Some(own) = self.kept else {
            // Another region has a time, but none that would overrule one of this region.
            let shown = self.counts().find(shown_by);
            self.kept = shown.map(|(theirs, _)| Kept { offset_ms: wall, ..theirs });
            return;
        };
        let ahead = wall.saturating_sub(own.offset_ms);
        // A monotonic clock stands still while its machine is paused. Others with the same count have kept running.
        let is_shown = self.counts().filter(shown_by).any(|(theirs, is_abroad)| {
            theirs.since_ms == own.since_ms || (is_abroad && own.support < Support::Regions)
        });
        let is_settling = own.support < Support::Regions
            && own.age_ms(now) < ms(SETTLING).unsigned_abs()
            && (self.floor_ms..own.offset_ms).contains(&wall)
            && self.against(now).next().is_none();
        let is_steady = self.is_steady(now);
        self.kept = Some(if !is_steady && is_shown {
            Kept { offset_ms: wall, ..own }
        } else if !is_steady && is_settling {
            Kept::begin(wall, now, own.support)
        } else if ahead.abs() <= ms(LEAP) {
            Kept { offset_ms: own.offset_ms + ahead.clamp(-steps, steps), ..own }
        } else {
            own
        });
    }

    fn note_past(&mut self, now: Reading) {
        let counted = self.counted_ms(now);
        let has_leapt = counted.is_none_or(|it| now.unix_ms > it + ms(LEAP).unsigned_abs());
        let earlier = self.past.leapt_to_ms.unwrap_or(u64::MAX);
        self.past.leapt_to_ms = has_leapt.then(|| earlier.min(now.unix_ms));
        if self.kept.is_some_and(|kept| kept.support > Support::Node) {
            self.past.steady_ms = counted.unwrap_or(self.past.steady_ms);
        }
    }

    fn judge(&self, now: Reading) -> Verdict {
        let against = Vec::from_iter(self.against(now).filter_map(|(teller, by)| match teller {
            Teller::Node(node) => Some((*node, by)),
            Teller::Region(_) => None,
        }));
        let is_steady = self.is_steady(now);
        // The nodes of one place often share a time service, so another region counts for more.
        let is_confirmed = self
            .counts()
            .any(|(theirs, is_abroad)| is_abroad && self.agree(theirs.offset_ms, now.offset_ms()));
        if !against.is_empty() && (!is_steady || (self.is_majority(against.len()) && !is_confirmed))
        {
            return Verdict::Outvoted(against);
        }
        match (self.past.leapt_to_ms, self.kept) {
            (Some(to), _) => Verdict::Leapt(to),
            (_, None | Some(Kept { support: Support::Node, .. })) => Verdict::Unheard,
            _ if is_steady => Verdict::Trusted,
            (_, Some(kept)) if kept.offset_ms - now.offset_ms() > ms(LEAP) => Verdict::WentBack,
            _ => Verdict::Stepped,
        }
    }

    fn nodes(&self) -> impl Iterator<Item = &Heard> {
        let nodes = self.heard.iter().filter(|(teller, _)| matches!(teller, Teller::Node(_)));
        nodes.map(|(_, heard)| heard)
    }

    fn is_majority(&self, voters: usize) -> bool {
        self.others.as_ref().is_some_and(|others| 2 * voters > others.len() + 1)
    }

    fn is_steady(&self, now: Reading) -> bool {
        self.kept.is_some_and(|kept| self.agree(kept.offset_ms, now.offset_ms()))
    }

    fn agree(&self, one_ms: i64, other_ms: i64) -> bool {
        one_ms.abs_diff(other_ms) <= self.allowed_ms
    }
}

fn time_ms(offset_ms: i64, now: Reading) -> u64 {
    u64::try_from(offset_ms.saturating_add(ms(now.monotonic))).unwrap_or_default()
}
