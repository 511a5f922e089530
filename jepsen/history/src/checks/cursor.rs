//! Law 9: a subscriber that resumes from its cursor, in any region, receives every event after the cursor. No
//! event is skipped, and none comes twice.
//!
//! Source: docs/understand/guarantees.md, law 9. Subscribers move between regions with their cursors. In global order, a
//! subscriber must receive exactly the final order (of its category), position by position. In regional order,
//! it must receive every event once, the events of each origin in their order, and no event before its causes.
//!
//! It cannot see: whether a subscriber that fell behind was told so. Nor the positions of regional subscribers, which
//! differ between regions.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::{Dot, Order, Origin};

use super::{Broken, Verdict};
use crate::case::Case;
use crate::evidence::{Seen, Subscribed};
use crate::oracle::Oracle;

/// Compares the events that every subscriber received with the events that the regions show.
pub fn check(case: &Case<'_>) -> Verdict {
    let law = "subscribers receive every event once and in order, in any region";
    let mut verdict = Verdict::new("cursor", law);
    let longest = case.evidence.regions.values().max_by_key(|read| read.global.len());
    let Some(longest) = longest else { return verdict };
    let before_loss = case.oracle.with_lost_deletions();
    for given in &case.evidence.subscribed {
        let lost = !case.evidence.expectations.forgetful().is_empty();
        for problem in &given.problems {
            verdict.check(lost, || format!("{}: {problem}", given.name));
        }
        check_rollback(&mut verdict, case, given);
        // A cursor that has passed a lost deletion must not go on to the end as if nothing had happened.
        let has_gone_on = given.complete && !is_stranded(case, given);
        let oracle = if has_gone_on { &case.oracle } else { &before_loss };
        match given.order {
            Order::Global => check_global(&mut verdict, case, oracle, given, &longest.global),
            Order::Regional => check_regional(&mut verdict, case, oracle, given),
        }
    }
    verdict
}

/// Returns true if the cursor needs events that were lost with a region.
fn is_stranded(case: &Case<'_>, given: &Subscribed) -> bool {
    !case.evidence.expectations.forgetful().is_empty()
        && (case.oracle.may_have_lost(&given.needs) || given.told_lost.is_some())
}

/// Returns the received events that the regions show. Each comes with true if its number now belongs to another event.
fn shown<'a>(case: &'a Case<'_>, given: &'a Subscribed) -> impl Iterator<Item = (&'a Dot, bool)> {
    let received = given.events.iter().zip(&given.stamps);
    received.filter_map(|((_, dot), stamp)| Some((dot, case.seen(dot)?.stamp != *stamp)))
}

/// Checks that a subscriber stops after an event that a rollback has replaced, and that it is not stopped for an intact one.
fn check_rollback(verdict: &mut Verdict, case: &Case<'_>, given: &Subscribed) {
    let name = &given.name;
    let forgetful = case.evidence.expectations.forgetful();
    let mut replaced: BTreeMap<&Origin, &Dot> = BTreeMap::new();
    for (dot, is_replaced) in shown(case, given) {
        let broken = |words: String| Broken::new(format!("{name} {words}")).dot(dot);
        if is_replaced {
            replaced.entry(&dot.origin).or_insert(dot);
            let may_be = forgetful.contains(dot.origin.region.as_str());
            verdict.check(may_be, || broken(format!("received {dot} with another stamp")));
        } else if let Some(lost) = replaced.remove(&dot.origin) {
            verdict
                .check(false, || broken(format!("went on to {dot}, though {lost} was replaced")));
        } else if let Some(first) = given.told_lost.as_ref().filter(|of| of.origin == dot.origin) {
            verdict.check(dot.seq < first.seq, || broken(format!("was told that {dot} is lost")));
        }
    }
    if let Some(first) = &given.told_lost {
        let is_needed = given.needs.covers_dot(first);
        verdict.check(is_needed && forgetful.contains(first.origin.region.as_str()), || {
            format!("{name} was told that {first} is lost; it needs {}", given.needs)
        });
    }
}

fn is_due(oracle: &Oracle<'_>, given: &Subscribed, seen: &Seen) -> bool {
    given.wants(&seen.stream) && !oracle.may_be_absent(&seen.dot)
}

fn check_global(
    verdict: &mut Verdict,
    case: &Case<'_>,
    oracle: &Oracle<'_>,
    given: &Subscribed,
    order: &[Seen],
) {
    let name = &given.name;
    let wanted: Vec<&Seen> = order.iter().filter(|seen| is_due(oracle, given, seen)).collect();
    let received = || given.events.iter().filter(|(_, dot)| !oracle.may_be_absent(dot));
    let is_in_order = given.events.is_sorted_by(|one, next| one.0 < next.0);
    verdict.check(is_in_order, || format!("{name} received a position twice, or out of order"));
    // The global order waits for a lost region. The other regions may not have ordered equally many events.
    let waits = !case.evidence.expectations.lost.is_empty();
    for (nth, (position, dot)) in received().enumerate() {
        let expected = wanted.get(nth);
        let beyond = waits && expected.is_none();
        let same = expected.is_some_and(|seen| seen.place == *position && seen.dot == *dot);
        verdict.check(same || beyond, || {
            let words = format!(
                "{name} received {dot} at position {position}, but its event {nth} should be {:?}",
                expected.map(|seen| (&seen.dot, seen.place))
            );
            Broken::new(words).dot(dot).ops(case.op_of(dot))
        });
    }
    let count = received().count();
    let all = wanted.len();
    // After a seal or a suspension, the order moves again. Only a stranded subscriber may then end early.
    let may_end_early =
        !case.evidence.expectations.hold_back().is_empty() || is_stranded(case, given);
    verdict.check(!given.complete || may_end_early || count >= all, || {
        let next = &wanted[count.min(all - 1)].dot;
        let words = format!("{name} received only {count} of {all} events, the next is {next}");
        Broken::new(words).dot(next).ops(case.op_of(next))
    });
}

fn check_regional(verdict: &mut Verdict, case: &Case<'_>, oracle: &Oracle<'_>, given: &Subscribed) {
    let name = &given.name;
    let mut heads: BTreeMap<&Origin, u64> = BTreeMap::new();
    let mut held = vec![0; case.origins.len()];
    let forgetful = case.evidence.expectations.forgetful();
    for (_, dot) in &given.events {
        let broken = |words: String| {
            Broken::new(format!("{name} received {dot} {words}")).dot(dot).ops(case.op_of(dot))
        };
        let head = heads.entry(&dot.origin).or_default();
        let before = *head;
        *head = before.max(dot.seq.0);
        // No log tells any more which events of a lost branch were deleted or forbidden.
        let may_skip = forgetful.contains(dot.origin.region.as_str()) && oracle.has_holes();
        let next = match given.category {
            None if may_skip => dot.seq.0 > before,
            None => (before + 1..=oracle.next_due(&dot.origin, before)).contains(&dot.seq.0),
            Some(_) => dot.seq.0 > before,
        };
        verdict.check(next, || broken(format!("right after number {before} of the same origin")));
        // A region that came back with an older copy of its log may give the same numbers out again, if it
        // could not reach any region that knew better. So the event that has this number now may not be the
        // event that was delivered.
        let again = forgetful.contains(dot.origin.region.as_str());
        if let Some(seen) = case.seen(dot).filter(|_| !again) {
            verdict.check(given.wants(&seen.stream), || {
                broken(format!("of {}, a stream that it does not follow", seen.stream))
            });
        }
        let Some(at) = case.origin(&dot.origin) else {
            let gone = forgetful.contains(dot.origin.region.as_str());
            verdict
                .check(gone, || broken("of an origin that does not appear in any region".into()));
            continue;
        };
        held[at] = before.max(dot.seq.0);
        if given.category.is_none()
            && let Some(causes) = case.causes(dot)
        {
            let missing = (0..held.len())
                .find(|at| oracle.next_due(case.origins[*at], held[*at]) <= causes[*at]);
            verdict.check(missing.is_none(), || {
                let at = missing.unwrap_or_default();
                broken(format!("before its cause {}:{}", case.origins[at], causes[at]))
            });
        }
    }
    let Some(read) = case.evidence.regions.values().next() else { return };
    let all: BTreeSet<&Dot> = given.events.iter().map(|(_, dot)| dot).collect();
    let wanted = read.regional.iter().filter(|seen| is_due(oracle, given, seen));
    let missed: Vec<&Dot> = wanted.map(|seen| &seen.dot).filter(|dot| !all.contains(dot)).collect();
    // A cursor depends on the events that the subscriber has received, and on the deletions that have hidden others from it.
    // If one of these is lost, the other regions refuse the cursor, or wait for the lost one.
    let unseen = || all.iter().any(|dot| case.seen(dot).is_none() && !oracle.may_be_absent(dot));
    let replaced = || shown(case, given).any(|(_, is_replaced)| is_replaced);
    let may_depend = given.category.is_some() || oracle.has_holes() || unseen() || replaced();
    let stranded = may_depend && is_stranded(case, given);
    verdict.check(!given.complete || stranded || missed.is_empty(), || {
        let some = &missed[..missed.len().min(3)];
        let words = format!(
            "{name} did not receive {} events, for example {some:?}; it needs {}; its last error: {:?}",
            missed.len(),
            given.needs,
            given.problems.last()
        );
        some.iter().fold(Broken::new(words), |broken, dot| broken.dot(dot).ops(case.op_of(dot)))
    });
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Event, Seq};

    use super::*;
    use crate::checks::testing::{judge, sound, stored};
    use crate::reports::Reports;

    #[test]
    fn gaps_repeats_and_problems_are_found() {
        assert!(judge(check, &sound()).holds(), "{:?}", judge(check, &sound()).words);
        for at in 0..sound().subscribed.len() {
            let mut gap = sound();
            gap.subscribed[at].events.remove(1);
            assert!(judge(check, &gap).broken > 0, "gap, subscriber {at}");
            let mut twice = sound();
            let event = twice.subscribed[at].events[1].clone();
            twice.subscribed[at].events.insert(1, event);
            assert!(judge(check, &twice).broken > 0, "repeat, subscriber {at}");
            let mut short = sound();
            short.subscribed[at].events.pop();
            assert_eq!(judge(check, &short).broken, 1, "short, subscriber {at}");
            short.subscribed[at].complete = false;
            assert!(judge(check, &short).holds(), "it ended early");
            let mut problem = sound();
            problem.subscribed[at].problems.push("refused".into());
            assert_eq!(judge(check, &problem).broken, 1);
        }
    }

    #[test]
    fn a_category_is_given_whole_and_alone() {
        for at in 0..sound().subscribed.len() {
            let mut evidence = sound();
            evidence.subscribed[at].category = Some("b".into());
            assert!(judge(check, &evidence).broken > 0, "it received events of another category");
            evidence.subscribed[at].events.drain(..2);
            assert!(judge(check, &evidence).holds(), "{:?}", judge(check, &evidence).words);
            evidence.subscribed[at].events.remove(1);
            assert!(judge(check, &evidence).broken > 0, "subscriber {at} misses one event");
        }
    }

    #[test]
    fn a_subscriber_is_not_blamed_for_a_number_that_a_forgetful_region_gave_out_twice() {
        let mut evidence = sound();
        // The second subscriber reads in regional order. Its first event belongs to eu and to another stream.
        evidence.subscribed[1].category = Some("b".into());
        evidence.subscribed[1].events.drain(1..2);
        let before = judge(check, &evidence).broken;
        assert!(before > 0, "it received events of another category");
        evidence.expectations.lost.insert("eu".into());
        assert_eq!(judge(check, &evidence).broken, 0, "{:?}", judge(check, &evidence).words);
    }

    #[test]
    fn a_lost_deletion_explains_only_its_events_and_only_for_a_subscriber_that_stopped() {
        for at in 0..sound().subscribed.len() {
            let holds = |deleted: usize, complete: bool| {
                let mut evidence = sound();
                let given = &mut evidence.subscribed[at];
                let lost_deletions = vec![given.events[deleted].1.clone()];
                given.events.remove(0);
                given.complete = complete;
                let reports = Reports { lost_deletions, ..Reports::default() };
                check(&Case::with_reports(&evidence, &reports)).holds()
            };
            assert!(holds(0, false), "subscriber {at}");
            assert!(!holds(0, true), "subscriber {at} went on");
            assert!(!holds(2, false), "subscriber {at} misses another event");
        }
    }

    #[test]
    fn a_subscriber_may_stop_only_if_its_cursor_needs_a_lost_event() {
        let holds = |needed: u64| {
            let mut evidence = sound();
            evidence.expectations.lost.insert("asia".into());
            let first = evidence.regions["eu"].regional[0].clone();
            let given = &mut evidence.subscribed[1];
            given.category = Some("b".into());
            given.events.clear();
            given.problems.push("any error".into());
            given.needs.advance(&first.dot.origin, Seq(needed));
            let event = Event::bare("a-1".into(), "Noted", Default::default());
            let logs = [("eu".to_owned(), vec![stored(&first, event)])].into();
            check(&Case::with_reports(&evidence, &Reports { logs, ..Reports::default() })).holds()
        };
        assert!(holds(2));
        assert!(!holds(1), "the log has all that it needs");
    }

    #[test]
    fn a_subscriber_stops_after_a_replaced_event_and_only_there() {
        let holds = |is_replaced: bool, received: usize, is_told: bool| {
            let mut evidence = sound();
            evidence.expectations.rebuilt.insert("eu".into());
            let given = &mut evidence.subscribed[1];
            let first = given.events[0].1.clone();
            given.stamps =
                Vec::from_iter(evidence.regions["eu"].regional.iter().map(|seen| seen.stamp));
            given.stamps[0].0 -= u64::from(is_replaced);
            given.events.truncate(received);
            given.needs.advance(&first.origin, first.seq);
            given.told_lost = is_told.then_some(first);
            judge(check, &evidence).holds()
        };
        assert!(holds(true, 1, true));
        assert!(!holds(true, usize::MAX, false), "it has skipped the new event");
        assert!(!holds(false, 1, true), "its event is intact");
    }

    #[test]
    fn an_effect_that_is_delivered_before_its_cause_is_found() {
        let mut evidence = sound();
        evidence.subscribed[1].events.rotate_left(2);
        evidence.subscribed[1].events[2..].rotate_left(2);
        let verdict = judge(check, &evidence);
        assert_eq!(verdict.broken, 2, "{:?}", verdict.words);
    }
}
