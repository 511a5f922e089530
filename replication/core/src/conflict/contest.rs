//! The losers among the events of one stream, found without the list of conflicts.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::chain::{Judged, judge};
use super::policy::{Policy, Standing};
use super::request::{Request, Written};
use super::resolution::{RESOLVED, Resolution, Resolved, first_of};
use super::run::Run;
use crate::aggregate::Input;
use crate::context::Context;
use crate::id::{Dot, Origin};

/// Events of one stream, as far as their conflicts depend on them. The copies of a retry win and lose together.
#[derive(Debug, Default)]
pub struct Contest {
    /// The requests of one origin are in order.
    requests: Vec<Request>,
    /// Number of the last request with each identity.
    by_identity: HashMap<u128, usize>,
    resolutions: Vec<Resolved>,
}

impl Contest {
    /// Takes in the next event of its origin.
    pub fn take(&mut self, event: &Input<'_>) {
        let Input { dot, stamp, held, identity, kind, payload, .. } = *event;
        if kind == RESOLVED {
            let resolution = Resolution::from_json(payload).ok();
            self.resolutions
                .extend(resolution.map(|one| Resolved::new(dot.clone(), stamp, held, one)));
            return;
        }
        let written = Written { dot: dot.clone(), stamp, held: held.clone() };
        let known = self.by_identity.get(&identity).map(|at| &mut self.requests[*at]);
        match known.filter(|known| known.is_concurrent_with(std::slice::from_ref(&written))) {
            Some(Request { copies, .. }) => {
                copies.push(written);
                copies.sort_by(|one, other| (one.stamp, &one.dot).cmp(&(other.stamp, &other.dot)));
            }
            None => {
                self.by_identity.insert(identity, self.requests.len());
                self.requests.push(Request { identity, copies: vec![written] });
            }
        }
    }

    /// Returns the events that have lost under a policy. Each of them is concurrent with an event that counts.
    pub fn losers(&self, policy: &Policy) -> BTreeSet<Dot> {
        let counts = match policy {
            Policy::KeepAll => return BTreeSet::new(),
            Policy::Resolver => {
                self.resolved().into_iter().map(|it| it != Some(Standing::Lost)).collect()
            }
            _ => judge(policy, &self.requests, &Context::new()).counts,
        };
        let lost = self.requests.iter().zip(counts).filter(|(_, counts)| !counts);
        lost.flat_map(|(request, _)| &request.copies).map(|event| event.dot.clone()).collect()
    }

    pub(super) fn requests(&self) -> usize {
        self.requests.len()
    }

    /// Returns the events in order, each with whether it is the first copy of a request that counts under a policy that
    /// ranks. Also returns those of them that no further event can concern, and drops these.
    pub(super) fn settle(
        &mut self,
        policy: &Policy,
        stable: &Context,
    ) -> (Vec<(Dot, bool)>, Context) {
        let Judged { counts, settled } = judge(policy, &self.requests, stable);
        let mut outcomes = Vec::with_capacity(counts.len());
        for (request, counts) in self.requests.iter().zip(counts) {
            let copies = request.copies.iter().enumerate();
            outcomes.extend(copies.map(|(nth, copy)| (copy.dot.clone(), counts && nth == 0)));
        }
        outcomes.sort();
        self.requests.retain(|request| !settled.covers_dot(&request.first().dot));
        self.requests.shrink_to_fit();
        self.by_identity = self.requests.iter().map(|request| request.identity).zip(0..).collect();
        self.resolutions.clear();
        (outcomes, settled)
    }

    /// Returns the outcomes under the policy `resolver`. An event whose only rivals are its own copies has none.
    pub fn by_resolutions(&self) -> BTreeMap<Dot, Standing> {
        let rivalled = self.requests.iter().zip(self.resolved());
        let rivalled = rivalled.filter_map(|(request, standing)| Some((request, standing?)));
        let copies = rivalled.flat_map(|(request, standing)| {
            request.copies.iter().map(move |copy| (copy.dot.clone(), standing))
        });
        copies.collect()
    }

    /// Returns the outcome by the resolutions for each request that has a rival.
    fn resolved(&self) -> Vec<Option<Standing>> {
        let mut by_origin: BTreeMap<&Origin, Vec<&Written>> = BTreeMap::new();
        let mut retried = Vec::new();
        for request in &self.requests {
            match &request.copies[..] {
                [only] => by_origin.entry(&only.dot.origin).or_default().push(only),
                _ => retried.push(request),
            }
        }
        let standing = |request: &Request| {
            let Written { dot, stamp, .. } = request.first();
            let rivals = retried.iter().filter(|rival| request.is_concurrent_with(&rival.copies));
            let mut against: Vec<Run> =
                rivals.map(|rival| Run::of(&rival.first().dot, rival.first().stamp)).collect();
            against.extend(by_origin.values().filter_map(|of| concurrent(request, of)));
            (!against.is_empty()).then(|| {
                let resolved = first_of(&self.resolutions, |one| one.covers(dot, &against));
                let winner = resolved.map(|Resolved { winner, .. }| {
                    let names = |one: &&&Request| one.copies.iter().any(|copy| copy.dot == *winner);
                    retried.iter().find(names).map_or(winner, |named| &named.first().dot)
                });
                Policy::Resolver.standing(dot, *stamp, &against, winner)
            })
        };
        self.requests.iter().map(standing).collect()
    }
}

/// Returns the events of one origin that are concurrent with a request. Contexts only grow along an origin.
fn concurrent(request: &Request, others: &[&Written]) -> Option<Run> {
    let unseen = &others[others.partition_point(|other| request.has_seen(other))..];
    let unaware = &unseen[..unseen.partition_point(|other| !request.is_known_to(other))];
    let (first, last) = (unaware.first()?, unaware.last()?);
    Some(Run {
        last: last.dot.seq,
        last_stamp: last.stamp,
        events: unaware.len() as u64,
        ..Run::of(&first.dot, first.stamp)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Seq;
    use crate::sample::{at, origin};

    /// Returns the number of losers among requests that regions accept during a partition, in this order.
    fn lost(policy: &Policy, requests: &[(&str, u128)]) -> usize {
        let mut contest = Contest::default();
        let mut logs: BTreeMap<&str, Context> = BTreeMap::new();
        for (ms, (region, identity)) in (1..).zip(requests) {
            let held = logs.entry(region).or_default();
            let dot = Dot { origin: origin(region), seq: Seq(held.events() + 1) };
            contest.take(&Input {
                dot: &dot,
                stamp: at(ms),
                held,
                identity: *identity,
                stream: "c-1",
                kind: "Added",
                payload: &[],
                happened: Default::default(),
                is_marked: false,
            });
            held.advance(&dot.origin, dot.seq);
        }
        contest.losers(policy).len()
    }

    #[test]
    fn a_writer_is_in_no_conflict_with_its_own_retry() {
        for policy in [Policy::LastWriterWins, Policy::FirstWriterWins] {
            assert_eq!(lost(&policy, &[("eu", 1), ("us", 1), ("eu", 2)]), 0);
            assert_eq!(lost(&policy, &[("eu", 1), ("eu", 2), ("us", 1)]), 0);
            assert_eq!(lost(&policy, &[("eu", 1), ("us", 1), ("us", 2)]), 0);
            assert_eq!(lost(&policy, &[("eu", 1), ("us", 2)]), 1);
        }
        let beside_a_retry = [("eu", 1), ("asia", 2), ("us", 1)];
        assert_eq!(lost(&Policy::LastWriterWins, &beside_a_retry), 2);
        assert_eq!(lost(&Policy::FirstWriterWins, &beside_a_retry), 1);
    }
}
