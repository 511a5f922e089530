//! Judges a node's wall clock by its own past, and by the clocks of the other nodes of its region.
//!
//! All times are kept as *offsets*: a wall clock minus this node's monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::shard::clock_guard::{FRESH, LEAP, Reading, ms, offset_ms};

/// Longest downtime after which a clock needs no witness.
const DOWNTIME_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// What a node remembers of its clock across its starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Past {
    /// Last time that the clock has shown while it was steady.
    pub steady_ms: u64,
    /// Time that it has leapt to since, if no witness has confirmed that.
    pub leapt_to_ms: Option<u64>,
}

/// What a node tells the others of its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Told {
    pub unix_ms: u64,
    /// False if the clock has leapt or gone back, so that it is no witness.
    pub is_steady: bool,
    /// True if a majority has agreed with the clock, and it has kept pace since.
    pub was_agreed: bool,
}

/// Result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shard) enum Verdict {
    /// The clock may be used for everything.
    Trusted,
    /// No other voter has answered yet.
    Unheard,
    /// Other nodes contradict it. Each comes with the milliseconds by which this clock is ahead.
    Outvoted(Vec<(u64, i64)>),
    /// It has leapt ahead to this time, while the node ran or was stopped, and nothing confirms that.
    Leapt(u64),
    /// It is behind a time that it has shown before, and nothing confirms that.
    WentBack,
}

#[derive(Debug)]
struct Peer {
    /// `None` for a node that tells no time. It contradicts nothing, and is no witness.
    told: Option<(i64, Told)>,
    at: Duration,
}

#[derive(Debug)]
pub(super) struct Witnesses {
    /// Largest difference between two clocks that agree.
    allowed_ms: u64,
    /// Lowest and highest offset of a steady clock.
    floor_ms: i64,
    ceiling_ms: i64,
    past: Past,
    /// The other voters, once they are known.
    others: Option<Vec<u64>>,
    peers: BTreeMap<u64, Peer>,
    /// Offset at which a majority of the voters last agreed.
    agreed_ms: Option<i64>,
    /// Offset that other regions have last confirmed, and when.
    confirmed: Option<(i64, Duration)>,
}

impl Witnesses {
    /// Begins at a start. A node without a past takes its clock as it is.
    pub(super) fn new(past: Option<Past>, now: Reading, allowed: Duration) -> Self {
        let past = past.unwrap_or(Past { steady_ms: now.unix_ms, leapt_to_ms: None });
        let floor_ms = offset_ms(past.steady_ms, now.monotonic);
        let before_leap = past.leapt_to_ms.map(|to| offset_ms(to, now.monotonic) - 2 * ms(LEAP));
        let latest_ms = floor_ms.saturating_add(ms(DOWNTIME_MAX));
        Self {
            allowed_ms: ms(allowed).unsigned_abs(),
            floor_ms,
            ceiling_ms: before_leap.map_or(latest_ms, |before| before.clamp(floor_ms, latest_ms)),
            past,
            others: None,
            peers: BTreeMap::new(),
            agreed_ms: None,
            confirmed: None,
        }
    }

    pub(super) fn past(&self) -> Past {
        self.past
    }

    pub(super) fn set_others(&mut self, others: Option<Vec<u64>>) {
        self.peers.retain(|node, _| others.iter().flatten().any(|other| other == node));
        self.others = others;
    }

    /// Takes an answer that was given at `at` of the monotonic clock.
    pub(super) fn hear(&mut self, node: u64, told: Option<Told>, at: Duration) {
        let told = told.map(|told| (offset_ms(told.unix_ms, at), told));
        self.peers.insert(node, Peer { told, at });
    }

    /// Notes that other regions agree with the clock. They count for more than the nodes of one place.
    pub(super) fn hear_regions(&mut self, now: Reading) {
        self.confirmed = Some((now.offset_ms(), now.monotonic));
    }

    /// Takes the clock for steady from now on.
    pub(super) fn confirm(&mut self, now: Reading) {
        (self.floor_ms, self.ceiling_ms) = (now.offset_ms(), now.offset_ms());
    }

    pub(super) fn tell(&mut self, now: Reading) -> Told {
        self.check(now);
        let was_agreed = self.agreed_ms.is_some_and(|agreed| self.agrees(agreed, now));
        Told { unix_ms: now.unix_ms, is_steady: self.unsteady(now).is_none(), was_agreed }
    }

    /// Judges the clock. Call it often, since slow drift is followed from check to check.
    pub(super) fn check(&mut self, now: Reading) -> Verdict {
        self.peers.retain(|_, peer| now.monotonic.saturating_sub(peer.at) <= FRESH);
        let is_confirmed = self.confirmed.is_some_and(|(offset, at)| {
            now.monotonic.saturating_sub(at) <= FRESH && self.agrees(offset, now)
        });
        let has_witness = self.steady().any(|(_, offset, _)| self.agrees(offset, now));
        if self.unsteady(now).is_some() && (is_confirmed || has_witness) {
            self.confirm(now);
        }
        let against = self.against(now);
        let Some(unsteady) = self.unsteady(now) else {
            self.ceiling_ms = now.offset_ms();
            self.past = Past { steady_ms: now.unix_ms, leapt_to_ms: None };
            return if is_confirmed { Verdict::Trusted } else { self.vote(now, against) };
        };
        if let Verdict::Leapt(to) = unsteady {
            self.past.leapt_to_ms = Some(to);
        }
        if against.is_empty() { unsteady } else { Verdict::Outvoted(against) }
    }

    /// Returns the steady clocks that show another time, each with the milliseconds by which this one is ahead.
    pub(super) fn against(&self, now: Reading) -> Vec<(u64, i64)> {
        let others = self.steady().filter(|(_, offset, _)| !self.agrees(*offset, now));
        others.map(|(node, offset, _)| (node, now.offset_ms().saturating_sub(offset))).collect()
    }

    fn unsteady(&self, now: Reading) -> Option<Verdict> {
        if now.offset_ms() > self.ceiling_ms.saturating_add(ms(LEAP)) {
            let earlier = self.past.leapt_to_ms.unwrap_or(u64::MAX);
            return Some(Verdict::Leapt(earlier.min(now.unix_ms)));
        }
        (now.offset_ms() < self.floor_ms.saturating_sub(ms(LEAP))).then_some(Verdict::WentBack)
    }

    /// Judges a steady clock. Without a majority, the clock wins that one has agreed with before, or else the one that is
    /// behind: it does nothing early.
    fn vote(&mut self, now: Reading, against: Vec<(u64, i64)>) -> Verdict {
        let Some(others) = self.others.as_ref().map(Vec::len) else { return Verdict::Unheard };
        let is_majority = |nodes: usize| 2 * nodes > others + 1;
        let agreeing = self.steady().count() - against.len();
        if agreeing > 0 && is_majority(1 + agreeing) {
            self.agreed_ms = Some(now.offset_ms());
        }
        let was_agreed = self.agreed_ms.is_some_and(|agreed| self.agrees(agreed, now));
        let has_better = self.steady().any(|(_, offset, told)| {
            !self.agrees(offset, now) && (told.was_agreed || offset < now.offset_ms())
        });
        if is_majority(against.len()) || (has_better && !was_agreed) {
            Verdict::Outvoted(against)
        } else if was_agreed || others == 0 || !self.peers.is_empty() {
            Verdict::Trusted
        } else {
            Verdict::Unheard
        }
    }

    fn steady(&self) -> impl Iterator<Item = (u64, i64, Told)> {
        let told = self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.told?)));
        told.map(|(node, (offset, told))| (node, offset, told)).filter(|(.., told)| told.is_steady)
    }

    fn agrees(&self, offset_ms: i64, now: Reading) -> bool {
        offset_ms.abs_diff(now.offset_ms()) <= self.allowed_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3_600_000;
    const START: u64 = 1_800_000_000_000;

    /// Returns the reading `seconds` after the start, of a clock that is `ahead_ms` off.
    fn at(seconds: u64, ahead_ms: i64) -> Reading {
        let unix_ms = (START + seconds * 1_000).saturating_add_signed(ahead_ms);
        Reading { unix_ms, monotonic: Duration::from_secs(seconds) }
    }

    fn node(past: Option<Past>, ahead_ms: i64, others: &[u64]) -> Witnesses {
        let mut node = Witnesses::new(past, at(0, ahead_ms), Duration::from_millis(1_500));
        node.set_others(Some(others.to_vec()));
        node
    }

    fn stopped(days_ago: i64) -> Option<Past> {
        Some(Past { steady_ms: at(0, -days_ago * DAY).unix_ms, leapt_to_ms: None })
    }

    /// Lets the nodes ask each other twice, and returns which of them are trusted.
    fn round(nodes: &mut [Witnesses], seconds: u64, ahead_ms: &[i64]) -> Vec<bool> {
        let now = |nth: usize| at(seconds, ahead_ms[nth]);
        for _ in 0..2 {
            for (from, to) in
                (0..ahead_ms.len()).flat_map(|a| (0..ahead_ms.len()).map(move |b| (a, b)))
            {
                if from != to {
                    let told = nodes[from].tell(now(from));
                    nodes[to].hear(from as u64, Some(told), now(to).monotonic);
                }
            }
        }
        (0..ahead_ms.len()).map(|nth| nodes[nth].check(now(nth)) == Verdict::Trusted).collect()
    }

    fn three(ahead_ms: [i64; 3]) -> [Witnesses; 3] {
        [0, 1, 2].map(|own| {
            let others = Vec::from_iter((0..3).filter(|other| *other != own));
            node(stopped(5), ahead_ms[own as usize], &others)
        })
    }

    #[test]
    fn a_node_that_starts_with_a_wrong_clock_is_outvoted() {
        for wrong in [2 * DAY, -2 * DAY, 5_000] {
            let mut nodes = three([wrong, 0, 0]);
            assert_eq!(nodes[0].check(at(0, wrong)), Verdict::Unheard);
            assert_eq!(round(&mut nodes, 1, &[wrong, 0, 0]), [false, true, true]);
            assert_eq!(nodes[0].against(at(1, wrong)), [(1, wrong), (2, wrong)]);
            assert_eq!(round(&mut nodes, 9, &[wrong, 0]), [false, true], "the third has stopped");
            assert_eq!(round(&mut nodes, 20, &[0, 0]), [true, true]);
        }
    }

    #[test]
    fn of_two_clocks_without_a_past_the_one_behind_is_trusted() {
        assert_eq!(round(&mut three([DAY, 0, 0]), 1, &[DAY, 0]), [false, true]);
    }

    #[test]
    fn clocks_that_leap_together_are_no_witnesses() {
        let mut nodes = three([0; 3]);
        round(&mut nodes, 1, &[0; 3]);
        assert_eq!(round(&mut nodes, 2, &[DAY, DAY, 0]), [false, false, true]);
        assert_eq!(round(&mut nodes, 3, &[DAY; 3]), [false; 3]);
        nodes[0].confirm(at(4, DAY));
        assert_eq!(round(&mut nodes, 4, &[DAY; 3]), [true; 3]);
    }

    #[test]
    fn other_regions_overrule_the_nodes_of_this_one() {
        let mut nodes = three([0, DAY, DAY]);
        assert_eq!(round(&mut nodes, 1, &[0, DAY, DAY]), [false, true, true]);
        nodes[0].hear_regions(at(1, 0));
        assert_eq!(nodes[0].check(at(2, 0)), Verdict::Trusted);
    }

    #[test]
    fn a_lone_leap_outlives_a_restart_and_ends_with_its_correction() {
        let mut lone = node(None, 0, &[]);
        assert_eq!(lone.check(at(1, 50_000)), Verdict::Trusted);
        let leapt = Verdict::Leapt(at(2, 2 * DAY).unix_ms);
        assert_eq!(
            [2, 900].map(|seconds| lone.check(at(seconds, 2 * DAY))),
            [leapt.clone(), leapt.clone()]
        );
        let mut restarted = node(Some(lone.past()), 2 * DAY + 1_000_000, &[]);
        assert_eq!(restarted.check(at(0, 2 * DAY + 1_000_000)), leapt);
        assert_eq!(restarted.check(at(1, 1_000_000)), Verdict::Trusted);
        assert_eq!(restarted.past().leapt_to_ms, None);
    }

    #[test]
    fn a_lone_node_needs_no_operator_after_an_ordinary_downtime() {
        assert_eq!(node(stopped(29), 0, &[]).check(at(0, 0)), Verdict::Trusted);
        assert_eq!(node(stopped(31), 0, &[]).check(at(0, 0)), Verdict::Leapt(START));
        // The time service corrects these clocks soon after the start.
        for (wrong, verdict) in [(-1_000 * DAY, Verdict::WentBack), (2 * DAY, Verdict::Trusted)] {
            let mut lone = node(stopped(1), wrong, &[]);
            assert_eq!(lone.check(at(0, wrong)), verdict);
            assert_eq!(lone.check(at(5, 0)), Verdict::Trusted);
        }
    }

    #[test]
    fn nodes_of_an_earlier_release_do_not_stop_the_work() {
        let mut new = node(None, 0, &[1, 2]);
        new.hear(1, None, Duration::ZERO);
        assert_eq!(new.check(at(1, 0)), Verdict::Trusted);
    }
}
