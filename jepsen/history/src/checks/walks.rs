//! Laws 8 and 9, for reads that continue by cursor. A walk through a category, from region to region, shows
//! every event once and skips none. A read that reaches the end shows everything that its session has written
//! or seen.
//!
//! Source: docs/understand/guarantees.md, laws 8 and 9. In regional order, a walk must show the first events of each
//! origin in the category, in their order. In global order, it must show the beginning of the final order,
//! position by position.
//!
//! It cannot see: walks in global order that should have come further, because that order waits. Nor events
//! of an origin that no region shows, if the region that wrote them was lost or rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{Dot, Order, Origin};
use anabranch_core::retention::is_marker;

use super::{Broken, Verdict};
use crate::case::Case;
use crate::evidence::Seen;
use crate::note::{Note, Walked};

/// Events of a category that one session must see: the numbers for each origin, and the global order.
struct Category<'a> {
    name: &'a str,
    /// Events that a lost deletion may have hidden from the session.
    unsure: BTreeSet<&'a Dot>,
    by_origin: BTreeMap<&'a Origin, Vec<u64>>,
    global: Vec<(u64, &'a Dot)>,
}

/// Checks every walk, and every session with walks.
pub fn check(case: &Case<'_>) -> Verdict {
    let law = "walks by cursor show every event once, and all that the session saw";
    let mut verdict = Verdict::new("walks", law);
    let notes = case.evidence.history.notes.iter();
    let walked: Vec<&Walked> = notes
        .filter_map(|note| if let Note::Walked(walked) = note { Some(walked) } else { None })
        .collect();
    let mut sessions: BTreeMap<(u32, &str), Vec<&Walked>> = BTreeMap::new();
    for walk in &walked {
        sessions.entry((walk.writer, &walk.category)).or_default().push(walk);
    }
    for ((writer, name), reads) in sessions {
        let category = find(case, name, &reads);
        let mut walks: BTreeMap<u32, Vec<&Walked>> = BTreeMap::new();
        reads.iter().for_each(|read| walks.entry(read.walk).or_default().push(read));
        for parts in walks.into_values() {
            match parts[0].order {
                Order::Regional => check_regional(&mut verdict, case, &category, &parts),
                Order::Global => check_global(&mut verdict, case, &category, &parts),
            }
        }
        check_session(&mut verdict, case, writer, &category, &reads);
    }
    verdict
}

fn is_of(stream: &str, category: &str) -> bool {
    stream.split('-').next() == Some(category)
}

/// Returns the events that may have been deleted in a region that has answered one of the `reads`, and that was then lost
/// with that deletion.
fn find_unsure<'a>(case: &Case<'a>, reads: &[&Walked]) -> BTreeSet<&'a Dot> {
    let forgetful = case.evidence.expectations.forgetful();
    let there = reads.iter().filter(|read| forgetful.contains(&*read.region));
    let Some(last) = there.map(|read| read.returned).max() else { return BTreeSet::new() };
    let mut deletions: BTreeMap<&str, usize> = BTreeMap::new();
    for note in &case.evidence.history.notes {
        if let Note::Deleting { stream, at } = note
            && *at <= last
        {
            *deletions.entry(stream).or_default() += 1;
        }
    }
    let may_be_deleted = |seen: &&Seen| {
        let deletions = deletions.get(&*seen.stream).copied().unwrap_or_default();
        match case.op_of(&seen.dot) {
            Some(op) => deletions > 0 && case.op(op).called <= last,
            // A second deletion hides the marker of the first.
            None => deletions > 1 && is_marker(&seen.kind),
        }
    };
    let events = case.logs.iter().flat_map(|log| log.events());
    events.filter(may_be_deleted).map(|seen| &seen.dot).collect()
}

fn find<'a>(case: &Case<'a>, category: &'a str, reads: &[&Walked]) -> Category<'a> {
    let unsure = find_unsure(case, reads);
    let is_due = |seen: &Seen| !case.oracle.may_be_absent(&seen.dot) && !unsure.contains(&seen.dot);
    let mut by_origin: BTreeMap<&Origin, BTreeSet<u64>> = BTreeMap::new();
    for log in &case.logs {
        for seen in log.events().iter().filter(|seen| is_of(&seen.stream, category) && is_due(seen))
        {
            by_origin.entry(&seen.dot.origin).or_default().insert(seen.dot.seq.0);
        }
    }
    let by_origin =
        by_origin.into_iter().map(|(origin, seqs)| (origin, seqs.into_iter().collect())).collect();
    let longest = case.evidence.regions.values().max_by_key(|read| read.global.len());
    let order = longest.map_or(&[][..], |read| &read.global);
    let of_category = order.iter().filter(|seen| is_of(&seen.stream, category) && is_due(seen));
    let global = of_category.map(|seen| (seen.place, &seen.dot)).collect();
    Category { name: category, unsure, by_origin, global }
}

fn broken(case: &Case<'_>, part: &Walked, dot: &Dot, words: &str) -> Broken {
    let Walked { writer, walk, region, category, returned, .. } = part;
    let words = format!(
        "walk {walk} of writer {writer} through {category}, in {region} at {returned:.3?}: {dot} \
         {words}"
    );
    Broken::new(words).dot(dot).ops(case.op_of(dot))
}

/// Returns the events of a walk that were not deleted later, each with its part.
fn survivors<'a>(
    case: &'a Case<'_>,
    category: &'a Category<'_>,
    parts: &'a [&'a Walked],
) -> impl Iterator<Item = (&'a Walked, &'a (u64, Dot))> {
    let shown = parts.iter().flat_map(|part| part.shown.iter().map(move |at| (*part, at)));
    shown.filter(|(_, (_, dot))| !case.oracle.may_be_absent(dot) && !category.unsure.contains(dot))
}

fn check_regional(
    verdict: &mut Verdict,
    case: &Case<'_>,
    category: &Category<'_>,
    parts: &[&Walked],
) {
    let forgetful = case.evidence.expectations.forgetful();
    let mut shown: BTreeMap<&Origin, usize> = BTreeMap::new();
    for (part, (_, dot)) in survivors(case, category, parts) {
        let nth = shown.entry(&dot.origin).or_default();
        let expected = category.by_origin.get(&dot.origin).and_then(|seqs| seqs.get(*nth)).copied();
        // The walk may have shown events that only a lost region held.
        let gone = forgetful.contains(dot.origin.region.as_str());
        verdict.check(gone || expected == Some(dot.seq.0), || {
            let words =
                format!("was shown as event {nth} of its origin, but that is number {expected:?}");
            broken(case, part, dot, &words)
        });
        *nth += 1;
    }
}

fn check_global(
    verdict: &mut Verdict,
    case: &Case<'_>,
    category: &Category<'_>,
    parts: &[&Walked],
) {
    let waits = !case.evidence.expectations.lost.is_empty();
    for (nth, (part, (place, dot))) in survivors(case, category, parts).enumerate() {
        let expected = category.global.get(nth);
        let same = expected.is_some_and(|expected| *expected == (*place, dot));
        verdict.check(same || (waits && expected.is_none()), || {
            let words = format!(
                "was shown at position {place}, but event {nth} of the category is {expected:?}"
            );
            broken(case, part, dot, &words)
        });
    }
}

/// Checks that a complete read of a regional walk shows everything that the session knew when the read began.
fn check_session(
    verdict: &mut Verdict,
    case: &Case<'_>,
    writer: u32,
    Category { name: category, unsure, .. }: &Category<'_>,
    reads: &[&Walked],
) {
    let mut learnt: Vec<(Duration, Vec<&Dot>)> = Vec::new();
    for read in reads {
        learnt.push((read.returned, read.shown.iter().map(|(_, dot)| dot).collect()));
    }
    let written: Vec<(Duration, Vec<Dot>)> = case
        .acknowledged()
        .filter(|(_, op, _)| op.writer == writer)
        .map(|(_, op, ack)| {
            let dots = ack.dots().zip(&op.events);
            let own = dots.filter(|(_, asked)| is_of(&asked.stream, category));
            (op.returned, own.map(|(dot, _)| dot).collect())
        })
        .collect();
    learnt.extend(written.iter().map(|(at, dots)| (*at, dots.iter().collect())));
    learnt.sort_by_key(|(at, _)| *at);
    let mut known = learnt.into_iter().peekable();
    // For each regional walk: the events that the session knows and the walk has not shown yet.
    let mut missing: BTreeMap<u32, BTreeSet<&Dot>> = BTreeMap::new();
    let mut shown: BTreeMap<u32, BTreeSet<&Dot>> = BTreeMap::new();
    for read in reads.iter().filter(|read| read.order == Order::Regional) {
        missing.entry(read.walk).or_default();
        shown.entry(read.walk).or_default();
    }
    let mut ordered: Vec<&&Walked> = reads.iter().collect();
    ordered.sort_by_key(|read| read.called);
    for read in ordered {
        while let Some((_, dots)) = known.next_if(|(at, _)| *at <= read.called) {
            for (walk, missing) in &mut missing {
                missing.extend(dots.iter().filter(|dot| !shown[walk].contains(**dot)));
            }
        }
        let Some(missing) = missing.get_mut(&read.walk) else { continue };
        for (_, dot) in &read.shown {
            missing.remove(dot);
            shown.entry(read.walk).or_default().insert(dot);
        }
        if read.complete {
            missing.retain(|dot| !case.is_given_again(dot, |seen| is_of(&seen.stream, category)));
            missing.retain(|dot| !case.oracle.may_be_absent(dot) && !unsure.contains(*dot));
            let dot = missing.first().copied();
            verdict.check(dot.is_none(), || match dot {
                Some(dot) => broken(
                    case,
                    read,
                    dot,
                    "was not shown, although the session had seen it before",
                ),
                None => Broken::default(),
            });
            missing.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{judge, sound};
    use crate::evidence::Evidence;

    /// Returns evidence with one full walk through the streams "b" in each order, by the writer of their
    /// first append.
    fn walked() -> Evidence {
        let mut evidence = sound();
        let order = &evidence.regions["eu"].global;
        let of_b: Vec<(u64, Dot)> = order
            .iter()
            .filter(|seen| seen.stream == "b")
            .map(|seen| (seen.place, seen.dot.clone()))
            .collect();
        for (walk, order) in [(0, Order::Regional), (1, Order::Global)] {
            for (part, at) in of_b.chunks(3).zip(10_u64..) {
                evidence.history.notes.push(Note::Walked(Walked {
                    writer: 1,
                    walk,
                    region: "us".into(),
                    category: "b".into(),
                    order,
                    called: Duration::from_secs(at),
                    returned: Duration::from_millis(at * 1_000 + 1),
                    shown: part.to_vec(),
                    complete: at > 10,
                }));
            }
        }
        evidence
    }

    fn part(evidence: &mut Evidence, at: usize) -> &mut Walked {
        match &mut evidence.history.notes[at] {
            Note::Walked(walked) => walked,
            _ => unreachable!("all notes are walks"),
        }
    }

    #[test]
    fn walks_that_skip_or_repeat_are_found_in_both_orders() {
        assert!(judge(check, &walked()).holds(), "{:?}", judge(check, &walked()).words);
        for first in [0, 2] {
            let mut skipped = walked();
            part(&mut skipped, first).shown.remove(1);
            assert!(judge(check, &skipped).broken > 0, "skipped, note {first}");
            let mut twice = walked();
            let again = part(&mut twice, first).shown[2].clone();
            part(&mut twice, first + 1).shown.insert(0, again);
            assert!(judge(check, &twice).broken > 0, "twice, note {first}");
        }
    }

    #[test]
    fn a_lost_deletion_may_hide_the_marker_of_an_earlier_one() {
        let is_unsure = |deletions: usize| {
            let mut evidence = walked();
            evidence.expectations.lost.insert("us".into());
            let read = part(&mut evidence, 0).clone();
            let marker = &read.shown[0].1;
            let orders =
                evidence.regions.values_mut().flat_map(|it| [&mut it.regional, &mut it.global]);
            for seen in orders.flatten().filter(|seen| seen.dot == *marker) {
                seen.id = anabranch_client::EventId::of_dot(marker);
                seen.kind = anabranch_core::retention::DELETED.into();
            }
            let deleting = Note::Deleting { stream: "b".into(), at: Duration::ZERO };
            evidence.history.notes.extend(vec![deleting; deletions]);
            find_unsure(&Case::new(&evidence), &[&read]).contains(marker)
        };
        assert!(!is_unsure(1));
        assert!(is_unsure(2));
    }

    #[test]
    fn only_a_complete_read_must_show_everything_that_its_session_knows() {
        let mut late = walked();
        // The walk ends before its last event. Another walk of the session had shown that event before.
        part(&mut late, 1).shown.clear();
        (part(&mut late, 1).called, part(&mut late, 1).returned) =
            (Duration::from_secs(20), Duration::from_secs(21));
        let verdict = judge(check, &late);
        assert_eq!(verdict.broken, 1, "{:?}", verdict.words);
        part(&mut late, 1).complete = false;
        assert!(judge(check, &late).holds());
    }

    #[test]
    fn a_walk_without_its_writers_own_events_is_found() {
        let mut evidence = walked();
        evidence.history.notes.truncate(1);
        let only = part(&mut evidence, 0);
        (only.complete, only.shown) = (true, Vec::new());
        assert_eq!(judge(check, &evidence).broken, 1, "writer 1 had written to b before");
    }

    #[test]
    fn a_walk_is_not_blamed_for_a_number_that_a_forgetful_region_gave_out_twice() {
        let mut evidence = walked();
        evidence.history.notes.truncate(1);
        let only = part(&mut evidence, 0);
        (only.complete, only.shown) = (true, Vec::new());
        let broken = |evidence: &Evidence| judge(check, evidence).broken;
        let dots: Vec<Dot> = evidence
            .history
            .ops
            .iter()
            .filter_map(|op| op.ack())
            .flat_map(|ack| ack.dots().collect::<Vec<_>>())
            .collect();
        evidence.expectations.lost.extend(["eu".to_owned(), "us".to_owned()]);
        assert_eq!(broken(&evidence), 1, "the events are still there");
        for read in evidence.regions.values_mut() {
            let seen = read.regional.iter_mut().chain(&mut read.global);
            for seen in seen.filter(|seen| dots.contains(&seen.dot) && seen.stream == "b") {
                seen.stream = "other".into();
            }
        }
        assert_eq!(broken(&evidence), 0, "{:?}", judge(check, &evidence).words);
        evidence.expectations.lost.clear();
        assert_eq!(broken(&evidence), 1, "only forgetful regions may give numbers out twice");
    }
}
