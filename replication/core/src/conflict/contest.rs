//! The losers among the events of one stream, found without the list of conflicts.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::policy::{Policy, Standing};
use super::resolution::{RESOLVED, Resolution, Resolved, first_of};
use super::run::Run;
use crate::aggregate::Input;
use crate::context::Context;
use crate::id::{Dot, Origin};
use crate::stamp::Stamp;

/// Events of one stream, as far as their conflicts depend on them.
///
/// The copies of a retry are one request. It ranks like its first copy, it has seen what any copy has
/// seen, and it was seen if any copy was. So a writer is in no conflict with its own retry.
#[derive(Debug, Default)]
pub struct Contest {
    /// Copies of each request. The requests of one origin are in order.
    requests: Vec<Vec<Written>>,
    /// Number of the last request with each identity.
    by_identity: HashMap<u128, usize>,
    resolutions: Vec<Resolved>,
}

#[derive(Debug)]
struct Written {
    dot: Dot,
    stamp: Stamp,
    held: Context,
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
        match known.filter(|copies| !are_related(copies, std::slice::from_ref(&written))) {
            Some(copies) => {
                copies.push(written);
                copies.sort_by(|one, other| (one.stamp, &one.dot).cmp(&(other.stamp, &other.dot)));
            }
            None => {
                self.by_identity.insert(identity, self.requests.len());
                self.requests.push(vec![written]);
            }
        }
    }

    /// Returns the events that have lost under a policy.
    pub fn losers(&self, policy: &Policy) -> BTreeSet<Dot> {
        let mut by_origin: BTreeMap<&Origin, Vec<&Written>> = BTreeMap::new();
        let mut retried = Vec::new();
        for copies in &self.requests {
            match &copies[..] {
                [only] => by_origin.entry(&only.dot.origin).or_default().push(only),
                _ => retried.push(copies),
            }
        }
        let has_lost = |copies: &&Vec<Written>| {
            let first = &copies[0];
            let run = |rival: &Vec<Written>| {
                let is_rival = rival[0].dot != first.dot && !are_related(copies, rival);
                is_rival.then(|| Run::of(&rival[0].dot, rival[0].stamp))
            };
            let mut against: Vec<Run> = retried.iter().copied().filter_map(run).collect();
            against.extend(by_origin.values().filter_map(|of| concurrent(copies, of)));
            !against.is_empty() && {
                let resolved = first_of(&self.resolutions, |one| one.covers(&first.dot, &against));
                let winner = resolved.map(|resolved| {
                    let names = |copies: &&&Vec<Written>| {
                        copies.iter().any(|one| one.dot == resolved.winner)
                    };
                    retried.iter().find(names).map_or(&resolved.winner, |copies| &copies[0].dot)
                });
                policy.standing(&first.dot, first.stamp, &against, winner) == Standing::Lost
            }
        };
        self.requests.iter().filter(has_lost).flatten().map(|event| event.dot.clone()).collect()
    }
}

/// Returns true if the region of one of these events held `other`.
fn held(events: &[Written], other: &Written) -> bool {
    events.iter().any(|event| event.held.covers_dot(&other.dot))
}

/// Returns true if either request has seen the other.
fn are_related(one: &[Written], other: &[Written]) -> bool {
    one.iter().any(|event| held(other, event)) || other.iter().any(|event| held(one, event))
}

/// Returns the events of one origin that are concurrent with a request. Contexts only grow along an origin.
fn concurrent(copies: &[Written], others: &[&Written]) -> Option<Run> {
    let is_earlier = |other: &&Written| held(copies, other) || other.dot == copies[0].dot;
    let unheld = &others[others.partition_point(is_earlier)..];
    let is_unaware = |other: &&Written| !copies.iter().any(|copy| other.held.covers_dot(&copy.dot));
    let unaware = &unheld[..unheld.partition_point(is_unaware)];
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
