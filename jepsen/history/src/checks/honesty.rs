//! Law 11: a refused append is in no log, every event in a log was written by a client, and its content is
//! unchanged.
//!
//! Source: docs/understand/guarantees.md, law 11. Three related checks are elsewhere. `durable.rs` checks that every
//! acknowledged write is present or reported lost. `atomic.rs` checks that a write with an unknown outcome is
//! present as a whole or not at all. `expected_revision.rs` checks that conflicts tell the truth.
//!
//! It cannot see: an unknown outcome that could have been known. Nor a refusal with a wrong reason, unless
//! the reason is a conflict.

use std::collections::BTreeMap;

use anabranch_client::EventId;
use anabranch_core::ShardId;
use anabranch_core::prepared::PREPARED;
use anabranch_core::shard::is_of_rules;

use super::{Broken, Verdict};
use crate::case::{Case, Log};
use crate::content::Mark;
use crate::evidence::Seen;
use crate::op::{Op, Outcome};

/// Finds events that were refused, invented or altered, in every log.
pub fn check(case: &Case<'_>) -> Verdict {
    let law = "refused appends are absent, and no event is invented or altered";
    let mut verdict = Verdict::new("honesty", law);
    for log in &case.logs {
        let by_id: BTreeMap<EventId, &Seen> =
            log.events().iter().map(|seen| (seen.id, seen)).collect();
        for (at, op) in case.ops() {
            match &op.outcome {
                Outcome::Acknowledged(_) | Outcome::Unknown { .. } => {}
                Outcome::Refused { why } => absent(&mut verdict, log, &by_id, (at, op), why),
                Outcome::Conflict { conflicts } => {
                    let why = format!("{conflicts:?}");
                    absent(&mut verdict, log, &by_id, (at, op), &why);
                }
            }
        }
        for seen in log.events() {
            as_written(&mut verdict, case, log, seen);
        }
    }
    verdict
}

fn absent(
    verdict: &mut Verdict,
    log: &Log<'_>,
    by_id: &BTreeMap<EventId, &Seen>,
    (at, op): (usize, &Op),
    why: &str,
) {
    for asked in &op.events {
        let seen = by_id.get(&asked.id);
        verdict.check(seen.is_none(), || {
            let words = format!("{} shows {seen:?}, but its append was refused: {why}", log.name);
            let broken = Broken::new(words).op(at);
            seen.into_iter().fold(broken, |broken, seen| broken.dot(&seen.dot))
        });
    }
}

fn as_written(verdict: &mut Verdict, case: &Case<'_>, log: &Log<'_>, seen: &Seen) {
    let broken = |words: &str| {
        let words = format!("{} shows {seen:?}, {words}", log.name);
        Broken::new(words).dot(&seen.dot).ops(case.op_of(&seen.dot))
    };
    let asked = case.asked(seen.id);
    // Events that the store writes have no client's id. A prepare has the id of its request.
    let of_the_store = seen.says.as_ref().is_some_and(|said| {
        said.is_of_the_store() && (seen.id == EventId::of_dot(&seen.dot) || said.kind == PREPARED)
    });
    // The leaders copy the rules of the first shard to the others.
    let is_copy = is_of_rules(&seen.stream)
        && (seen.dot.origin.shard != ShardId(0) || case.is_adopted(log.read, seen));
    verdict.check(
        asked.is_some() || of_the_store || is_copy || case.oracle.is_unrecorded(seen),
        || broken("but no client wrote it"),
    );
    let Some((at, nth)) = asked else { return };
    let op = case.op(at);
    let event = &op.events[nth as usize];
    let Mark { tag, nth: place, of, amount, size } = match seen.mark {
        Some(mark) => mark,
        None => return verdict.check(false, || broken("but it has no readable mark")),
    };
    // A repetition with the same event ids has a producer triple of its own. That triple is written only if
    // the server did not recognise the repetition.
    let same = (place, of as usize, amount, size)
        == (nth, op.events.len(), event.amount, event.size)
        && seen.stream == event.stream
        && seen.says == event.says
        && tag == op.tag;
    verdict.check(seen.intact && same, || {
        broken(&format!("but it was written as {event:?} of {:?}", op.tag))
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{conflict, judge, sound};

    #[test]
    fn refused_altered_and_invented_events_are_found() {
        assert!(judge(check, &sound()).holds(), "{:?}", judge(check, &sound()).words);

        let mut refused = sound();
        refused.history.ops[0].outcome = Outcome::Refused { why: "overload".into() };
        let events = refused.history.ops[0].events.len() as u64;
        assert_eq!(judge(check, &refused).broken, events * 2, "in both regions");
        let other = conflict("eu", &[("a", anabranch_client::Expect::NoStream, Some(1))], 4);
        refused.history.ops[0].outcome = other.outcome;
        assert_eq!(judge(check, &refused).broken, events * 2, "in both regions");

        let mut unknown = sound();
        unknown.history.ops[0].outcome = Outcome::Unknown { why: "no answer".into() };
        assert!(judge(check, &unknown).holds(), "an append with an unknown outcome may be present");

        let mut altered = sound();
        altered.regions.get_mut("us").unwrap().regional[0].intact = false;
        assert_eq!(judge(check, &altered).broken, 1);
        let mut marked = sound();
        marked.regions.get_mut("us").unwrap().regional[0].mark.as_mut().unwrap().amount = 5;
        assert_eq!(judge(check, &marked).broken, 1);

        let mut invented = sound();
        invented.history.ops.pop();
        assert_eq!(judge(check, &invented).broken, 4, "two events, in two regions");
    }
}
