//! Law 1: an acknowledged append is never lost while a quorum of its region's disks survives. With
//! `regions(n)`, it is never lost while any of those n regions survives.
//!
//! Source: docs/understand/guarantees.md, law 1. An acknowledged append must be in the log of the region that accepted it,
//! with the identity, stamp and position that the client was told, unless it was deleted.
//!
//! If a region was lost or rebuilt, an append that more regions held than were lost must be in a surviving
//! region. Other appends of that region may be gone. The notes of the verdict count and name them.
//!
//! It cannot see: whether disks were synced before the acknowledgement, unless the power failed afterwards.
//! Nor the loss of events that were never acknowledged.

use std::collections::BTreeMap;

use super::{Broken, Verdict};
use crate::case::{Case, Log};
use crate::evidence::Seen;
use crate::note::{Note, Refusal};
use crate::op::{Ack, Asked, Op};
use crate::oracle::Oracle;

/// Looks for every acknowledged event in the logs that must have it.
pub fn check(case: &Case<'_>) -> Verdict {
    let mut verdict = Verdict::new("durable", "acknowledged events are never lost or changed");
    let forgetful = case.evidence.expectations.forgetful();
    let mut lost: BTreeMap<&str, u64> = BTreeMap::new();
    for (at, op, ack) in case.acknowledged() {
        let counted = ack.events as usize == op.events.len();
        verdict.check(counted, || {
            let asked = op.events.len();
            Broken::new(format!(
                "only {} of {asked} events were acknowledged, as {}",
                ack.events, ack.first
            ))
            .op(at)
        });
        let home = ack.first.origin.region.as_str();
        let forgot = forgetful.contains(home);
        // If more regions held the append than were lost, one of them is left.
        let has_left = case.evidence.expectations.left.contains(home);
        let may_be_gone = forgot && !has_left && ack.regions as usize <= forgetful.len();
        for log in case.last_logs_of(ack.first.origin.shard) {
            let must = log.region == home && !forgot;
            lost_here(&mut verdict, &case.oracle, log, (at, op, ack), must, forgot);
        }
        if forgot {
            let held = |log: &Log<'_>| {
                let mut asked = ack.dots().zip(&op.events);
                asked.all(|(dot, asked)| {
                    let is_deleted = case.oracle.may_be_absent(&dot);
                    log.seen(&dot).map_or(is_deleted, |seen| is_it(seen, asked, ack))
                })
            };
            let held = case.last_logs_of(ack.first.origin.shard).any(held);
            if !held && may_be_gone {
                *lost.entry(home).or_default() += u64::from(ack.events);
            }
            verdict.check(held || may_be_gone, || {
                let words = format!(
                    "{} was acknowledged as held by {} regions; {} regions were lost, but no \
                     surviving region holds it",
                    ack.first,
                    ack.regions,
                    forgetful.len()
                );
                Broken::new(words).op(at).dot(&ack.first)
            });
        }
    }
    check_reported_losses(&mut verdict, case);
    verdict.notes = lost
        .into_iter()
        .map(|(region, events)| {
            format!("{events} acknowledged events were lost together with region {region}")
        })
        .collect();
    verdict
}

/// Checks that an event which a client was told is lost is in no region that is left. After a rollback, another event
/// may have its number.
fn check_reported_losses(verdict: &mut Verdict, case: &Case<'_>) {
    for note in &case.evidence.history.notes {
        let Note::Refused { by: Refusal::WriteLost { first }, .. } = note else { continue };
        verdict.reach("appends refused because their session held a lost event", 1);
        // Stamps rise with the numbers. So an earlier stamp at this number or a later one proves a rollback.
        let has_its_number = |seen: &Seen| {
            let mut acks = case.acknowledged().map(|(.., ack)| ack);
            acks.any(|ack| {
                ack.stamp < seen.stamp
                    && ack.dots().any(|dot| dot.origin == first.origin && dot.seq >= first.seq)
            })
        };
        for log in case.last_logs() {
            verdict.check(log.seen(first).is_none_or(has_its_number), || {
                Broken::new(format!(
                    "a client was told that {first} is lost, but {} has it",
                    log.name
                ))
                .dot(first)
            });
        }
    }
}

/// Returns true if this is the event that was acknowledged.
///
/// The region may have given the number out a second time after it had forgotten the first event. The number
/// then belongs to another event, or to a retry of the same event with a later stamp.
fn is_it(seen: &Seen, asked: &Asked, ack: &Ack) -> bool {
    seen.id == asked.id && seen.stamp == ack.stamp
}

/// Checks the events of an operation that a region shows. If the region `must` show them, missing events are
/// violations. A region that `forgot` its log may have given the numbers to other events.
fn lost_here(
    verdict: &mut Verdict,
    oracle: &Oracle<'_>,
    log: &Log<'_>,
    (at, op, ack): (usize, &Op, &Ack),
    must: bool,
    forgot: bool,
) {
    for (nth, asked) in (0..).zip(&op.events).take(ack.events as usize) {
        let dot = ack.dot(nth);
        let Some(seen) = log.seen(&dot) else {
            if must && !oracle.may_be_absent(&dot) {
                verdict.check(false, || {
                    let words = format!(
                        "{} does not have {dot}, which was acknowledged at {:.3?} to writer {}",
                        log.name, op.returned, op.writer
                    );
                    Broken::new(words).op(at).dot(&dot)
                });
            }
            continue;
        };
        if forgot && !is_it(seen, asked, ack) {
            continue;
        }
        let told_here = must && ack.is_from_origin(op);
        let same = seen.id == asked.id
            && seen.stamp == ack.stamp
            && seen.stream == asked.stream
            && (!told_here || seen.place == ack.position + nth);
        verdict.check(same, || {
            let words = format!(
                "{} shows {seen:?}, but event {nth} was acknowledged as part of {ack:?}",
                log.name
            );
            Broken::new(words).op(at).dot(&dot)
        });
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::ShardId;

    use super::*;
    use crate::checks::testing::{judge, renumber, sound};
    use crate::op::Outcome;

    #[test]
    fn an_acknowledged_event_is_sought_in_its_own_shard() {
        let mut evidence = sound();
        let Outcome::Acknowledged(ack) = &mut evidence.history.ops[2].outcome else { panic!() };
        (ack.first.origin.shard, ack.position) = (ShardId(1), 0);
        assert_eq!(judge(check, &evidence).broken, 2, "no region shows that shard");
        for read in evidence.regions.values_mut() {
            read.regional[4..].iter_mut().for_each(|seen| seen.dot.origin.shard = ShardId(1));
            renumber(&mut read.regional[4..]);
        }
        assert!(judge(check, &evidence).holds());
    }

    #[test]
    fn a_lost_or_altered_acknowledged_event_is_found_with_its_dot() {
        let mut evidence = sound();
        assert!(judge(check, &evidence).holds());
        let lost = evidence.regions.get_mut("eu").unwrap().regional.remove(0);
        let verdict = judge(check, &evidence);
        assert_eq!(verdict.broken, 1);
        assert!(verdict.words[0].contains(&lost.dot.to_string()), "{:?}", verdict.words);
        assert!(verdict.ops.contains(&0) && verdict.dots.contains(&lost.dot));

        let mut evidence = sound();
        evidence.regions.get_mut("us").unwrap().regional[0].stamp.0 += 1;
        assert_eq!(judge(check, &evidence).broken, 1, "a different stamp");
        let mut evidence = sound();
        evidence.regions.get_mut("eu").unwrap().regional[0].place = 7;
        assert_eq!(judge(check, &evidence).broken, 1, "a different position in its own region");
        evidence.history.ops[0].region = "us".into();
        assert_eq!(
            judge(check, &evidence).broken,
            1,
            "a forwarded append gets its home's position"
        );
        let Outcome::Acknowledged(ack) = &mut evidence.history.ops[0].outcome else { panic!() };
        ack.repeated = true;
        assert!(judge(check, &evidence).holds(), "us may have recognised a retry");
    }

    #[test]
    fn events_that_only_a_lost_region_held_are_counted_and_others_must_be_there() {
        let mut evidence = sound();
        evidence.expectations.lost.insert("eu".into());
        evidence.regions.remove("eu");
        assert!(judge(check, &evidence).holds() && judge(check, &evidence).notes.is_empty());
        // When they were acknowledged, the first append was known to be in one region only, the last one in
        // two.
        evidence
            .regions
            .get_mut("us")
            .unwrap()
            .regional
            .retain(|seen| seen.dot.origin.region.as_str() != "eu");
        let verdict = judge(check, &evidence);
        assert_eq!(verdict.notes, ["2 acknowledged events were lost together with region eu"]);
        assert_eq!(verdict.broken, 1, "{:?}", verdict.words);
    }

    #[test]
    fn a_region_that_leaves_may_lose_nothing() {
        let mut evidence = sound();
        evidence.expectations.lost.insert("eu".into());
        evidence.regions.remove("eu");
        evidence.regions.get_mut("us").unwrap().regional.remove(0);
        assert!(judge(check, &evidence).holds());
        evidence.expectations.left.insert("eu".into());
        assert_eq!(judge(check, &evidence).broken, 1);
    }

    #[test]
    fn an_event_that_was_reported_lost_must_be_gone() {
        let mut evidence = sound();
        let by = Refusal::WriteLost { first: evidence.regions["us"].regional[0].dot.clone() };
        evidence.history.notes.push(Note::Refused { tag: evidence.history.ops[0].tag, by });
        assert!(judge(check, &evidence).words[0].contains("is lost, but"));
    }

    #[test]
    fn a_number_that_a_forgetful_region_gave_out_twice_may_belong_to_another_event() {
        let mut evidence = sound();
        evidence.expectations.lost.insert("eu".into());
        evidence.regions.remove("eu");
        let first = &mut evidence.regions.get_mut("us").unwrap().regional[0];
        assert_eq!(first.dot.origin.region.as_str(), "eu");
        first.stamp.0 += 1;
        let verdict = judge(check, &evidence);
        assert!(
            verdict.holds(),
            "the event was sent again and has a later stamp: {:?}",
            verdict.words
        );
        assert_eq!(verdict.notes, ["2 acknowledged events were lost together with region eu"]);
        evidence.expectations.lost.clear();
        assert!(
            judge(check, &evidence).broken > 0,
            "only forgetful regions may give numbers out twice"
        );
    }
}
