//! Law of transactions: each prepare has at most one decision, and clients are told that one. Prepared events appear
//! with the commit, and in no other way.
//!
//! Source: docs/transactions.md; ADR 0021.
//!
//! It cannot see: a transaction that can never be decided.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::prepared::{ABORTED, COMMITTED, PREPARED};

use super::{Broken, Verdict};
use crate::case::{Case, Log};
use crate::said::{SUNK, Said, TOLD};

/// Follows the transactions through the log of every region.
pub fn check(case: &Case<'_>) -> Verdict {
    let mut verdict = Verdict::new(
        "transactions",
        "a prepared transaction is decided once, and as its client was told",
    );
    for log in &case.logs {
        check_log(&mut verdict, log);
    }
    verdict
}

fn check_log(verdict: &mut Verdict, log: &Log<'_>) {
    let said = |at: usize, kind: &str| {
        log.events().get(at)?.says.as_ref().filter(|said| said.kind == kind)
    };
    let mut open = BTreeMap::new();
    let mut decided = BTreeSet::new();
    for (at, seen) in log.events().iter().enumerate() {
        let Some(Said { kind, payload }) = &seen.says else { continue };
        let (holds, otherwise) = match kind.as_str() {
            PREPARED => (
                open.insert(&seen.stream, (seen, payload)).is_none(),
                "while the one before is in doubt",
            ),
            COMMITTED | ABORTED => {
                let prepare = open.remove(&seen.stream);
                decided.extend(prepare.map(|(first, _)| {
                    format!("{} {} {kind}", first.dot.origin.region, first.stamp.unix_ms())
                }));
                let has_output = |events: &str| {
                    said(at - 1, SUNK).is_some_and(|output| events.ends_with(&output.payload))
                };
                (
                    prepare.is_some_and(|(_, events)| kind == ABORTED || has_output(events)),
                    "without an open prepare, or without its event",
                )
            }
            SUNK => (said(at + 1, COMMITTED).is_some(), "without a commit"),
            TOLD => (decided.contains(payload), "but no such decision before it"),
            _ => continue,
        };
        verdict.check(holds, || {
            Broken::new(format!("{} shows {kind} as {}, {otherwise}", log.name, seen.dot))
                .dot(&seen.dot)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{judge, sound};
    use crate::evidence::Seen;

    fn holds(kinds: &[&str]) -> bool {
        let mut evidence = sound();
        let log = &mut evidence.regions.get_mut("eu").unwrap().regional;
        let any = log[2].clone();
        let payload = format!("{} {} {COMMITTED}", any.dot.origin.region, any.stamp.unix_ms());
        log.extend(kinds.iter().map(|&kind| Seen {
            says: Some(Said { kind: kind.to_owned(), payload: payload.clone() }),
            ..any.clone()
        }));
        judge(check, &evidence).holds()
    }

    #[test]
    fn a_second_decision_a_stray_event_and_a_wrong_answer_are_found() {
        assert!(holds(&[PREPARED, ABORTED, PREPARED, SUNK, COMMITTED, TOLD]));
        for wrong in [
            &[PREPARED, PREPARED][..],
            &[PREPARED, ABORTED, ABORTED],
            &[PREPARED, COMMITTED],
            &[PREPARED, SUNK],
            &[PREPARED, ABORTED, TOLD],
        ] {
            assert!(!holds(wrong), "{wrong:?}");
        }
    }
}
