//! Law 2: every region's log contains each event identity once. A retried append (same producer, epoch and
//! sequence, or same event ids) gets the first result. This also holds if the retry went to another node, or
//! to another region that has the first append.
//!
//! Source: docs/understand/guarantees.md, law 2 and "Where they end". If an append was sent to two regions before they
//! heard from each other, both logs contain it, under two identities. So a second copy breaks the law only in
//! two cases: it has the same origin as the first, or its region held the other copy when it wrote this one.
//!
//! A region may have forgotten the first append. It then refuses the retry as forgotten, and writes nothing.
//! In some simulated runs regions remember so little that this happens.
//!
//! It cannot see: copies in a region whose log could not be read.

use std::collections::BTreeMap;

use anabranch_client::{Dot, EventId, ProducerTag};

use super::{Broken, Verdict};
use crate::case::Case;
use crate::evidence::Seen;
use crate::note::{Note, Refusal};
use crate::op::Repeat;

/// Situation to reach: a retry of an append that its region had forgotten.
pub const FORGOTTEN: &str = "retries of appends that the region had forgotten";

/// Checks that identities, event ids and producer sequences appear once, and that repeated appends got the
/// first result.
pub fn check(case: &Case<'_>) -> Verdict {
    let law = "no event is written twice, and retries get the first result";
    let mut verdict = Verdict::new("exactly_once", law);
    for (region, read) in case.evidence.regions.iter().chain(&case.evidence.before_loss) {
        for (order, events) in read.orders() {
            dots_once(&mut verdict, case, &format!("{region} ({order})"), events);
        }
    }
    for log in &case.logs {
        let id = |seen: &Seen| seen.id;
        let has_tiny_window = case.evidence.expectations.forgets_producers;
        let may_repeat =
            |seen: &Seen| has_tiny_window && case.oracle.is_resent_without_age(seen.id);
        let unique = log.events().iter().filter(|seen| !may_repeat(seen));
        copies::<EventId>(&mut verdict, case, &log.name, "event id", unique, id);
        let sequence = |seen: &Seen| {
            let of = |tag: ProducerTag| (tag.id, tag.epoch, tag.sequence);
            // `honesty.rs` reports events whose mark cannot be read.
            seen.mark.map(|mark| (of(mark.tag), mark.nth))
        };
        let marked: Vec<&Seen> = log.events().iter().filter(|seen| seen.mark.is_some()).collect();
        let marked = marked.into_iter();
        copies(&mut verdict, case, &log.name, "producer sequence", marked, sequence);
    }
    for repeat in &case.evidence.history.repeats {
        repeated(&mut verdict, case, repeat);
    }
    let notes = case.evidence.history.notes.iter();
    let forgotten =
        notes.filter(|note| matches!(note, Note::Refused { by: Refusal::Forgotten, .. }));
    verdict.reach(FORGOTTEN, forgotten.count() as u64);
    verdict
}

fn dots_once(verdict: &mut Verdict, case: &Case<'_>, place: &str, events: &[Seen]) {
    let mut first: BTreeMap<&Dot, u64> = BTreeMap::new();
    for seen in events {
        let before = first.insert(&seen.dot, seen.place);
        verdict.check(before.is_none(), || {
            let before = before.unwrap_or_default();
            let words = format!(
                "{place} shows {} twice, at positions {before} and {}",
                seen.dot, seen.place
            );
            Broken::new(words).dot(&seen.dot).ops(case.op_of(&seen.dot))
        });
    }
}

fn copies<'a, K: Ord>(
    verdict: &mut Verdict,
    case: &Case<'_>,
    place: &str,
    what: &str,
    events: impl IntoIterator<Item = &'a Seen>,
    key: impl Fn(&'a Seen) -> K,
) {
    let mut copies: BTreeMap<K, Vec<&Dot>> = BTreeMap::new();
    for seen in events {
        let dots = copies.entry(key(seen)).or_default();
        let other = dots.iter().find(|dot| clash(case, dot, &seen.dot)).copied();
        verdict.check(other.is_none(), || {
            let other = other.unwrap_or(&seen.dot);
            let words =
                format!("{place} shows the same {what} twice, as {other} and as {}", seen.dot);
            Broken::new(words).dot(other).dot(&seen.dot).ops(case.op_of(other))
        });
        if dots.last() != Some(&&seen.dot) {
            dots.push(&seen.dot);
        }
    }
}

/// Returns true if one of two copies should not exist. The same identity twice is reported elsewhere.
fn clash(case: &Case<'_>, one: &Dot, other: &Dot) -> bool {
    one != other && (one.origin == other.origin || case.knew(one, other) || case.knew(other, one))
}

fn repeated(verdict: &mut Verdict, case: &Case<'_>, repeat: &Repeat) {
    let Repeat { first, again, region, .. } = repeat;
    let forgetful = case.evidence.expectations.forgetful();
    if [region.as_str(), first.first.origin.region.as_str()].iter().any(|it| forgetful.contains(it))
    {
        // The region forgot what it had done, or the first append was lost with its region.
        return;
    }
    let broken = |words: &str| {
        let words = format!("{words}: {repeat:?}");
        Broken::new(words).dot(&first.first).dot(&again.first).ops(case.op_of(&first.first))
    };
    let is_at_origin = *region == first.first.origin.region.as_str();
    let mut ops = case.evidence.history.ops.iter();
    if is_at_origin && !ops.any(|op| op.ack() == Some(first) && !first.is_from_origin(op)) {
        let same = first.same_result(again) && again.repeated;
        return verdict.check(same, || broken("a repeated append got a different result"));
    }
    // Two regions may have answered, each with its own position and revisions.
    let first_result = first.first == again.first
        && (first.stamp, first.events) == (again.stamp, again.events)
        && again.repeated;
    let second_copy = !is_at_origin
        && again.first.origin.region.as_str() == region
        && !clash(case, &first.first, &again.first);
    verdict.check(first_result || second_copy, || {
        broken("an append that was repeated in another region got a different result")
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{judge, sound};
    use crate::op::Outcome;

    #[test]
    fn a_second_copy_is_found_by_identity_by_id_and_by_sequence() {
        assert!(judge(check, &sound()).holds());
        let mut evidence = sound();
        let us = evidence.regions.get_mut("us").unwrap();
        us.regional.push(us.regional[0].clone());
        assert_eq!(judge(check, &evidence).broken, 1, "by identity");

        // A retry that got a second identity from the same origin.
        let mut evidence = sound();
        let us = evidence.regions.get_mut("us").unwrap();
        us.regional[4].id = us.regional[0].id;
        us.regional[4].mark = us.regional[0].mark;
        let verdict = judge(check, &evidence);
        assert_eq!(verdict.broken, 2, "by id and by sequence: {:?}", verdict.words);
    }

    #[test]
    fn copies_in_two_regions_are_allowed_only_if_the_second_region_did_not_hold_the_first() {
        // When us wrote its copy, event 2, it held events 0 and 1 of eu.
        let mut met = sound();
        for region in met.regions.values_mut() {
            (region.regional[2].id, region.regional[2].mark) =
                (region.regional[0].id, region.regional[0].mark);
        }
        assert_eq!(judge(check, &met).broken, 4, "by id and sequence, in two regions");
        // As before, but us received eu's events after it wrote its own.
        let mut apart = met.clone();
        apart.regions.get_mut("us").unwrap().regional.rotate_left(2);
        assert_eq!(judge(check, &apart).broken, 0, "{:?}", judge(check, &apart).words);
    }

    #[test]
    fn another_result_for_the_same_append_is_found() {
        let mut evidence = sound();
        evidence.history.repeats[0].again.regions += 1;
        assert!(judge(check, &evidence).holds(), "more regions may hold it by now");
        evidence.history.repeats[0].again.first.seq.0 += 1;
        assert_eq!(judge(check, &evidence).broken, 1);
        let mut silent = sound();
        silent.history.repeats[0].again.repeated = false;
        assert_eq!(judge(check, &silent).broken, 1);
    }

    #[test]
    fn only_a_retry_that_the_forwarding_region_recognised_may_differ_from_the_answer_of_the_home() {
        let mut evidence = sound();
        evidence.history.ops[0].region = "us".into();
        evidence.history.repeats[0].again.position += 4;
        assert_eq!(judge(check, &evidence).broken, 1, "the home gave both answers");
        let Outcome::Acknowledged(ack) = &mut evidence.history.ops[0].outcome else { panic!() };
        (ack.repeated, evidence.history.repeats[0].first.repeated) = (true, true);
        assert!(judge(check, &evidence).holds(), "us gave the first one");
        evidence.history.repeats[0].again.stamp.0 += 1;
        assert_eq!(judge(check, &evidence).broken, 1, "the stamp is the same in all regions");
    }

    #[test]
    fn a_repetition_in_another_region_gets_the_first_result_once_that_region_has_it() {
        let mut evidence = sound();
        let us = evidence.history.ops[1].ack().unwrap().clone();
        let repeat = &mut evidence.history.repeats[0];
        repeat.region = "us".into();
        repeat.again.position += 9;
        assert!(judge(check, &evidence).holds(), "the first result, at another position");
        evidence.history.repeats[0].again = us;
        assert_eq!(judge(check, &evidence).broken, 1, "us held the first when it wrote another");
    }
}
