//! Law of groups: a consumer group settles each event once, skips none, and keeps each stream in order. An output
//! is written together with the settlement of its input.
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
use crate::said::{CONSUMED, GROUP, HANDLED, OF_GROUP};

/// Follows the group through the log of every region that keeps its records.
pub fn check(case: &Case<'_>) -> Verdict {
    let mut verdict =
        Verdict::new("groups", "a consumer group settles each event once, and in order");
    for log in case.logs.iter().filter(|log| !case.oracle.purges(log.region)) {
        check_log(&mut verdict, log);
    }
    verdict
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
        let is_ours = SystemStream::of(&seen.stream) == Some(SystemStream::Group(GROUP));
        for settled in
            payload(seen, OF_GROUP).filter(|_| is_ours).unwrap_or_default().split_whitespace()
        {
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

    #[test]
    fn a_repeat_a_skip_and_an_output_without_its_settlement_are_found() {
        assert!(holds(&[(HANDLED, 0), (OF_GROUP, 0), (OF_GROUP, 1)]));
        assert!(!holds(&[(OF_GROUP, 0), (OF_GROUP, 0)]));
        assert!(!holds(&[(OF_GROUP, 1)]));
        assert!(!holds(&[(OF_GROUP, 0), (HANDLED, 0)]));
        assert_eq!(verdict("other", &[(OF_GROUP, 1)]).broken, 0, "it passes events of others");
    }
}
