//! Properties that users expect of the policies that rank events, in random histories.

use super::*;
use crate::aggregate::Input;

#[derive(Debug, Clone)]
struct Written {
    dot: Dot,
    stamp: Stamp,
    held: Context,
    identity: u128,
}

impl Written {
    fn input(&self) -> Input<'_> {
        Input {
            dot: &self.dot,
            stamp: self.stamp,
            held: &self.held,
            identity: self.identity,
            stream: "seat-1",
            kind: "E",
            payload: &[],
            happened: Default::default(),
            is_marked: false,
        }
    }

    fn is_concurrent(&self, other: &Self) -> bool {
        self.dot != other.dot
            && !self.held.covers_dot(&other.dot)
            && !other.held.covers_dot(&self.dot)
    }

    fn rank(&self) -> (Stamp, &Dot) {
        (self.stamp, &self.dot)
    }
}

fn policies() -> [Policy; 3] {
    let regions = ["us", "asia"].map(|name| RegionName::new(name).unwrap());
    [Policy::FirstWriterWins, Policy::LastWriterWins, Policy::RegionPriority(regions.into())]
}

/// Returns the events of one stream in the order of their writing. Regions hear of each other now and then.
fn stream(seed: u64, has_retries: bool) -> Vec<Written> {
    let rng = &mut Rng(seed);
    let mut regions = vec![(Context::new(), 0); 2 + rng.below(3)];
    let (mut events, hearing) = (Vec::<Written>::new(), 1 + rng.below(6));
    for identity in 0..40 {
        for _ in 0..rng.below(hearing + 1) {
            let (from, to) = (regions[rng.below(regions.len())].clone(), rng.below(regions.len()));
            regions[to].0.merge(&from.0);
            regions[to].1 = from.1.max(regions[to].1);
        }
        let at = rng.below(regions.len());
        let (held, stamp) = &mut regions[at];
        *stamp += 1 + rng.below(4) as u64;
        let is_known =
            |id| events.iter().any(|one| one.identity == id && held.covers_dot(&one.dot));
        let retried = events.last().map(|last| last.identity).filter(|id| !is_known(*id));
        let identity = retried.filter(|_| has_retries && rng.below(3) == 0).unwrap_or(identity);
        let dot = dot(NAMES[at], held.seq(&origin(NAMES[at])).0 + 1);
        events.push(Written {
            dot: dot.clone(),
            stamp: Stamp(*stamp),
            held: held.clone(),
            identity,
        });
        held.advance(&dot.origin, dot.seq);
    }
    events
}

fn losers<'a>(policy: &Policy, events: impl IntoIterator<Item = &'a Written>) -> BTreeSet<Dot> {
    let mut contest = Contest::default();
    events.into_iter().for_each(|event| contest.take(&event.input()));
    contest.losers(policy)
}

#[test]
fn a_whole_side_of_a_partition_counts() {
    let events = [("eu", 1), ("us", 1), ("eu", 2), ("us", 2), ("eu", 3)];
    let events = (1..).zip(events).map(|(nth, (region, seq))| Written {
        dot: dot(region, seq),
        stamp: Stamp(nth),
        held: [(origin(region), Seq(seq - 1))].into_iter().collect(),
        identity: nth.into(),
    });
    let events: Vec<_> = events.collect();
    let both_of = |region| BTreeSet::from([dot(region, 1), dot(region, 2)]);
    assert_eq!(losers(&Policy::FirstWriterWins, &events[..4]), both_of("us"));
    assert_eq!(losers(&Policy::LastWriterWins, &events[..4]), both_of("eu"));
    assert_eq!(losers(&Policy::LastWriterWins, &events), both_of("us"));
}

#[test]
fn an_event_loses_exactly_if_a_concurrent_request_counts() {
    for (seed, policy) in (0..200).flat_map(|seed| policies().map(|policy| (seed, policy))) {
        let events = stream(seed, seed % 2 == 1);
        let lost = losers(&policy, &events);
        let copies =
            |of: &Written| Vec::from_iter(events.iter().filter(|one| one.identity == of.identity));
        for event in &events {
            let own = copies(event);
            let is_rival = |other: &&Written| {
                copies(other).iter().all(|copy| own.iter().all(|one| one.is_concurrent(copy)))
            };
            let is_beaten = events.iter().filter(is_rival).any(|rival| !lost.contains(&rival.dot));
            assert_eq!(
                lost.contains(&event.dot),
                is_beaten,
                "seed {seed}, {policy}: {}",
                event.dot
            );
        }
        let mut sorted = Vec::from_iter(&events);
        sorted.sort_by_key(|event| event.rank());
        assert_eq!(losers(&policy, sorted), lost, "seed {seed}, {policy}: in another order");
    }
}

#[test]
fn the_best_writer_counts() {
    for seed in 0..200 {
        let events = stream(seed, false);
        let [first, last, priority] = policies().map(|policy| losers(&policy, &events));
        for event in &events {
            let rivals = || events.iter().filter(|other| other.is_concurrent(event));
            let is_second =
                rivals().any(|one| one.rank() < event.rank() && !first.contains(&one.dot));
            assert_eq!(first.contains(&event.dot), is_second, "seed {seed}");
            assert!(
                !last.contains(&event.dot) || rivals().any(|one| one.rank() > event.rank()),
                "seed {seed}"
            );
            assert!(
                !priority.contains(&event.dot) || event.dot.origin != origin("us"),
                "seed {seed}"
            );
        }
    }
}

/// Returns the events that the regions of all these events held.
fn held_by_all(events: &[Written]) -> Option<Context> {
    events.iter().map(|event| event.held.clone()).reduce(|all, one| all.meet(&one))
}

#[test]
fn an_outcome_is_final_once_all_regions_hold_the_event_and_its_rivals() {
    let mut finals = 0;
    for (seed, policy) in (0..100).flat_map(|seed| policies().map(|policy| (seed, policy))) {
        let events = stream(seed, false);
        let in_the_end = losers(&policy, &events);
        for (so_far, to_come) in [10, 20, 30].map(|end| events.split_at(end)) {
            let (lost, stable) = (losers(&policy, so_far), held_by_all(to_come).unwrap());
            for event in so_far {
                let mut involved =
                    so_far.iter().filter(|one| one.dot == event.dot || one.is_concurrent(event));
                if involved.all(|one| stable.covers_dot(&one.dot)) {
                    assert_eq!(
                        lost.contains(&event.dot),
                        in_the_end.contains(&event.dot),
                        "seed {seed}, {policy}"
                    );
                    finals += usize::from(lost.contains(&event.dot));
                }
            }
        }
    }
    assert!(finals > 1_000, "{finals}");
}

#[test]
fn readers_get_the_same_outcomes_if_final_events_are_dropped_on_the_way() {
    let mut dropped = 0;
    for (seed, policy) in (0..200).flat_map(|seed| policies().map(|policy| (seed, policy))) {
        let events = stream(seed, seed % 2 == 1);
        let mut outcomes = Outcomes::new(&policy).unwrap();
        for (nth, event) in events.iter().enumerate() {
            outcomes.take(&event.input());
            outcomes.decide(&held_by_all(&events[nth + 1..]).unwrap_or_default());
        }
        let lost = losers(&policy, &events);
        for event in &events {
            let is_repeat = events
                .iter()
                .any(|one| one.identity == event.identity && one.rank() < event.rank());
            let has_lost =
                outcomes.standing(&Run::of(&event.dot, event.stamp), &[]) == Standing::Lost;
            assert_eq!(
                has_lost,
                is_repeat || lost.contains(&event.dot),
                "seed {seed}, {policy}: {}",
                event.dot
            );
        }
        dropped += events.len() - outcomes.unsettled();
    }
    assert!(dropped > 600 * 20, "{dropped}");
}
