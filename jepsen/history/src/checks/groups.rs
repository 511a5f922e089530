//! Law of groups: a consumer group settles each event once, skips none, and keeps each stream in order. An output
//! is written together with the settlement of its input. If all clocks are right, no delay of a retry is cut short.
//! An event that is deleted meanwhile leaves the group at once.
//!
//! Source: docs/develop/consumer-groups.md; ADR 0020.
//!
//! It cannot see: the order between events of different regions, and two members that hold one event. The random
//! model in `anabranch_core::groups` has members. A group that stalls is reported by the check `answers`.

use std::collections::{BTreeMap, VecDeque};

use anabranch_core::event::category;
use anabranch_core::system::SystemStream;

use super::{Broken, Verdict};
use crate::case::{Case, Log};
use crate::evidence::Seen;
use crate::note::Note;
use crate::said::{CONSUMED, DELAY, DELAYED, GROUP, HANDLED, OF_GROUP};

/// Follows the group through the log of every region that keeps its records.
pub fn check(case: &Case<'_>) -> Verdict {
    let mut verdict =
        Verdict::new("groups", "a consumer group settles each event once, and in order");
    let right = case.evidence.expectations.right_clocks.as_ref();
    let right =
        right.filter(|right| case.evidence.regions.keys().all(|name| right.regions.contains(name)));
    let deletions = case.evidence.history.notes.iter().filter_map(|note| match note {
        Note::Deleting { stream, at } if category(stream) == CONSUMED => {
            Some(at.as_millis() as u64)
        }
        _ => None,
    });
    let first_deletion = deletions.min();
    for log in case.logs.iter().filter(|log| !case.oracle.purges(log.region)) {
        check_log(&mut verdict, log);
        if let Some(right) = right {
            check_delays(&mut verdict, log, first_deletion.map(|at| right.began_unix_ms + at));
        }
    }
    verdict
}

/// Readers do not show a deleted event. None is deleted before `deleting_ms`.
fn check_delays(verdict: &mut Verdict, log: &Log<'_>, deleting_ms: Option<u64>) {
    let mut due = BTreeMap::new();
    for seen in log.events() {
        for named in records(seen) {
            let delayed = named.strip_prefix(DELAYED);
            let now = seen.stamp.unix_ms();
            // After a forced hand-over, a home may not know of the other's delay.
            if let Some((due, origin)) = due.remove(delayed.unwrap_or(named))
                && origin == &seen.dot.origin
            {
                let has_left = || {
                    delayed.is_none()
                        && deleting_ms.is_some_and(|first| first <= now)
                        && log.events().iter().all(|shown| shown.dot.to_string() != named)
                };
                verdict.check(due <= now || has_left(), || {
                    let words = format!("{} settles {named} {} ms early", seen.dot, due - now);
                    Broken::new(words).dot(&seen.dot)
                });
            }
            due.extend(
                delayed.map(|dot| (dot, (now + DELAY.as_millis() as u64, &seen.dot.origin))),
            );
        }
    }
}

/// Returns the entries of a record of the group.
fn records(seen: &Seen) -> impl Iterator<Item = &str> {
    let is_ours = SystemStream::of(&seen.stream) == Some(SystemStream::Group(GROUP));
    payload(seen, OF_GROUP).filter(|_| is_ours).unwrap_or_default().split_whitespace()
}

fn check_log(verdict: &mut Verdict, log: &Log<'_>) {
    let mut lane_of = BTreeMap::new();
    let mut waiting: BTreeMap<_, VecDeque<String>> = BTreeMap::new();
    for (at, seen) in log.events().iter().enumerate() {
        if category(&seen.stream) == CONSUMED {
            let lane = (&seen.stream, &seen.dot.origin);
            lane_of.insert(seen.dot.to_string(), lane);
            waiting.entry(lane).or_default().push_back(seen.dot.to_string());
        }
        let broken = |words: String| {
            Broken::new(format!("{} shows {}, {words}", log.name, seen.dot)).dot(&seen.dot)
        };
        for settled in records(seen) {
            // The leader also settles long runs of events that are not for the group.
            let Some(lane) = lane_of.get(settled) else { continue };
            let next = waiting.get_mut(lane).and_then(VecDeque::pop_front);
            verdict.check(next.as_deref() == Some(settled), || {
                broken(format!(
                    "which settles {settled}, but the next event of that stream is {next:?}"
                ))
            });
        }
        if let Some(input) = payload(seen, HANDLED) {
            let settled = log.events().get(at + 1).and_then(|next| payload(next, OF_GROUP));
            verdict.check(settled == Some(input), || {
                broken(format!("an output for {input}, without the settlement"))
            });
        }
    }
}

fn payload<'a>(seen: &'a Seen, kind: &str) -> Option<&'a str> {
    seen.says.as_ref().filter(|said| said.kind == kind).map(|said| said.payload.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{judge, sound};
    use crate::evidence::RightClocks;
    use crate::said::Said;

    /// Judges a log with two inputs of one stream. Each step is an event that names one of them.
    fn holds(steps: &[(&str, usize)]) -> bool {
        verdict(GROUP, steps).holds()
    }

    fn verdict(group: &str, steps: &[(&str, usize)]) -> Verdict {
        let mut evidence = sound();
        let log = &mut evidence.regions.get_mut("eu").unwrap().regional;
        let other = log[2].clone();
        log[..2].iter_mut().for_each(|input| input.stream = format!("{CONSUMED}-1"));
        for (kind, input) in steps {
            let said = Said { kind: (*kind).to_owned(), payload: log[*input].dot.to_string() };
            log.push(Seen { says: Some(said), stream: format!("$group-{group}"), ..other.clone() });
        }
        judge(check, &evidence)
    }

    /// Counts the breaches if an event is delayed, and gets a second entry. A client begins to delete at `deleting_ms`.
    fn early(after_ms: u64, second: &str, is_shown: bool, deleting_ms: u64) -> u64 {
        const BEGAN_MS: u64 = 1_800_000_000_000;
        let mut evidence = sound();
        let regions = evidence.regions.keys().cloned().collect();
        evidence.expectations.right_clocks = Some(RightClocks { began_unix_ms: BEGAN_MS, regions });
        let at = std::time::Duration::from_millis(deleting_ms);
        evidence.history.notes.push(Note::Deleting { stream: format!("{CONSUMED}-1"), at });
        let log = &mut evidence.regions.get_mut("eu").unwrap().regional;
        let input = if is_shown { log[0].dot.to_string() } else { "gone".to_owned() };
        for (prefix, unix_ms) in [(DELAYED, 0), (second, after_ms)] {
            let says =
                Some(Said { kind: OF_GROUP.to_owned(), payload: format!("{prefix}{input}") });
            let stamp = anabranch_core::Stamp::from_unix_ms(BEGAN_MS + unix_ms);
            log.push(Seen { says, stream: format!("$group-{GROUP}"), stamp, ..log[2].clone() });
        }
        judge(check, &evidence).broken
    }

    #[test]
    fn a_delay_that_is_cut_short_is_found() {
        assert_eq!([2_999, 3_000].map(|after_ms| early(after_ms, "", true, 0)), [1, 0]);
    }

    #[test]
    fn only_a_deleted_event_may_leave_the_group_early() {
        assert_eq!(early(2_000, "", false, 1_000), 0);
        assert_eq!(early(2_000, "", false, 2_500), 1, "it was deleted later");
        assert_eq!(early(2_000, DELAYED, false, 1_000), 1, "a consumer has got it");
    }

    #[test]
    fn a_repeat_a_skip_and_an_output_without_its_settlement_are_found() {
        assert!(holds(&[(HANDLED, 0), (OF_GROUP, 0), (OF_GROUP, 1)]));
        assert!(!holds(&[(OF_GROUP, 0), (OF_GROUP, 0)]));
        assert!(!holds(&[(OF_GROUP, 1)]));
        assert!(!holds(&[(OF_GROUP, 0), (HANDLED, 0)]));
        assert_eq!(verdict("other", &[(OF_GROUP, 1)]).broken, 0, "it passes events of others");
    }
}
