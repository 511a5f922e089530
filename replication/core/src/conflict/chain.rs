//! The events that count under a policy that ranks them.
//!
//! They form a chain in which each has seen the one before, and every other event is concurrent with one of them. The
//! chain grows from its oldest end. Where several events could come next, the policy chooses a branch, by the events that
//! were written before their regions knew all branches. Later events have no say, so an outcome becomes final
//! (docs/adr/0011-conflicts.md).

use std::collections::BTreeMap;

use super::policy::Policy;
use super::request::{Request, Written};
use super::run::Run;
use crate::context::Context;
use crate::id::Origin;
use crate::planted::{self, Bug};

/// Outcomes of a stream's requests.
pub(super) struct Judged {
    /// For each request, whether it counts.
    pub(super) counts: Vec<bool>,
    /// Events whose outcomes are final, and on which no other outcome depends any more.
    pub(super) settled: Context,
}

/// Events of one origin, in order, each with the number of its request.
#[derive(Default)]
struct Lane<'a> {
    events: Vec<(&'a Written, usize)>,
    /// Number of events before the first undecided one.
    head: usize,
}

struct Chain<'a> {
    policy: &'a Policy,
    requests: &'a [Request],
    lanes: Vec<Lane<'a>>,
    counts: Vec<Option<bool>>,
    /// Number of decided events.
    decided: usize,
    /// Events that the region of every further event holds.
    stable: &'a Context,
    /// True while only stable events have taken part in a decision.
    is_final: bool,
}

/// Decides all requests. The region of every event that is not among them holds `stable`.
pub(super) fn judge(policy: &Policy, requests: &[Request], stable: &Context) -> Judged {
    let mut lanes: BTreeMap<&Origin, Lane<'_>> = BTreeMap::new();
    for (nth, request) in requests.iter().enumerate() {
        for copy in &request.copies {
            lanes.entry(&copy.dot.origin).or_default().events.push((copy, nth));
        }
    }
    let mut lanes: Vec<_> = lanes.into_values().collect();
    lanes.iter_mut().for_each(|lane| lane.events.sort_by_key(|(event, _)| event.dot.seq));
    let mut settled = vec![0; lanes.len()];
    let counts = vec![None; requests.len()];
    let mut chain = Chain { policy, requests, lanes, counts, decided: 0, stable, is_final: true };
    while let Some(winner) = chain.next_winner() {
        chain.add(winner);
        let heads = chain.lanes.iter().map(|lane| lane.head);
        if chain.is_final && heads.clone().sum::<usize>() == chain.decided {
            settled = heads.collect();
        }
    }
    let lasts = chain.lanes.iter().zip(settled).filter_map(|(lane, end)| lane.events[..end].last());
    Judged {
        settled: lasts.map(|(event, _)| (event.dot.origin.clone(), event.dot.seq)).collect(),
        counts: chain.counts.iter().map(|counts| *counts == Some(true)).collect(),
    }
}

impl<'a> Chain<'a> {
    /// Chooses among the undecided requests that have seen no other one.
    fn next_winner(&mut self) -> Option<usize> {
        let heads: Vec<_> =
            self.lanes.iter().filter_map(|lane| lane.events.get(lane.head).copied()).collect();
        let is_oldest = |(event, _): &&(&Written, usize)| {
            !heads.iter().any(|(other, _)| event.held.covers_dot(&other.dot))
        };
        let mut branches: Vec<usize> = heads.iter().filter(is_oldest).map(|(_, of)| *of).collect();
        branches.iter().for_each(|branch| self.rely_on(*branch));
        let requests = self.requests;
        if *self.policy == Policy::FirstWriterWins {
            let rank = |of: &usize| (requests[*of].first().stamp, &requests[*of].first().dot);
            return branches.into_iter().min_by_key(rank);
        }
        while branches.len() > 1
            && let Some(best) = self.best_on_some_of(&branches)
        {
            self.rely_on(best);
            branches.retain(|branch| requests[*branch].is_known_to(requests[best].first()));
        }
        branches.first().copied()
    }

    /// Returns the request of the highest rank among those that know some of the branches, but not all.
    fn best_on_some_of(&self, branches: &[usize]) -> Option<usize> {
        let known = |event: &Written| {
            branches.iter().filter(|of| self.requests[**of].is_known_to(event)).count()
        };
        let newest = |lane: &Lane<'a>| {
            let start = lane.events.partition_point(|(event, _)| known(event) == 0);
            let end = lane.events.partition_point(|(event, _)| known(event) < branches.len());
            let mut between = lane.events[start..end].iter().rev();
            let (event, of) =
                between.find(|(event, of)| self.requests[*of].first().dot == event.dot)?;
            Some((Run::of(&event.dot, event.stamp), *of))
        };
        let better = |one: (Run, usize), other: (Run, usize)| {
            if self.policy.prefers(&one.0, &other.0) { one } else { other }
        };
        self.lanes.iter().filter_map(newest).reduce(better).map(|(_, of)| of)
    }

    /// Lets a request count, and those that are concurrent with it lose.
    fn add(&mut self, winner: usize) {
        let requests = self.requests;
        self.decide(winner, true);
        for nth in 0..self.lanes.len() {
            let Lane { events, head } = &self.lanes[nth];
            let rest = &events[*head..];
            let unseen = &rest[rest.partition_point(|(one, _)| requests[winner].has_seen(one))..];
            let unaware = unseen.iter().take_while(|(one, _)| !requests[winner].is_known_to(one));
            for rival in unaware.map(|(_, of)| *of).collect::<Vec<_>>() {
                if requests[winner].is_concurrent_with(&requests[rival].copies) {
                    self.decide(rival, false);
                }
            }
        }
        for Lane { events, head } in &mut self.lanes {
            *head +=
                events[*head..].iter().take_while(|(_, of)| self.counts[*of].is_some()).count();
        }
    }

    fn decide(&mut self, request: usize, counts: bool) {
        if self.counts[request].is_none() {
            let is_beaten = planted::is(Bug::LosersBeatOthers) && self.has_better_rival(request);
            self.counts[request] = Some(counts && !is_beaten);
            self.decided += self.requests[request].copies.len();
            self.rely_on(request);
        }
    }

    fn has_better_rival(&self, request: usize) -> bool {
        let own = &self.requests[request];
        let run = |of: &Request| Run::of(&of.first().dot, of.first().stamp);
        let mut rivals = self.requests.iter().filter(|other| own.is_concurrent_with(&other.copies));
        rivals.any(|rival| self.policy.prefers(&run(rival), &run(own)))
    }

    fn rely_on(&mut self, request: usize) {
        let mut copies = self.requests[request].copies.iter();
        self.is_final &= copies.all(|copy| self.stable.covers_dot(&copy.dot));
    }
}
