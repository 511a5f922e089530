//! Law of transactions: each prepare has at most one decision, and clients are told that one. Prepared events appear
//! with the commit, and in no other way. A prepare keeps its payload while it is in doubt.
//!
//! Source: docs/develop/two-phase-commit.md; ADR 0021.
//!
//! It cannot see: a transaction that can never be decided.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::prepared::{self, ABORTED, COMMITTED, PREPARED};

use super::{Broken, Verdict};
use crate::case::{Case, Log};
use crate::evidence::Seen;
use crate::oracle::Oracle;
use crate::said::{OFFERED, SUNK, Said, TOLD};

/// Follows the transactions through the log of every region that keeps its records.
pub fn check(case: &Case<'_>) -> Verdict {
    let mut verdict = Verdict::new(
        "transactions",
        "a prepared transaction is decided once, and as its client was told",
    );
    for log in case.logs.iter().filter(|log| !case.oracle.purges(log.region)) {
        check_log(&mut verdict, &case.oracle, log);
    }
    verdict
}

fn check_log(verdict: &mut Verdict, oracle: &Oracle<'_>, log: &Log<'_>) {
    let said = |at: usize, kind: &str| {
        log.events().get(at)?.says.as_ref().filter(|said| said.kind == kind)
    };
    // Sinks know the region in the name of the stream. Its successor may have written the prepare.
    let name = |prepare: &Seen| {
        let region = prepared::parts(&prepare.stream).map(|(_, region)| region.to_string());
        format!("{} {}", region.unwrap_or_default(), prepare.stamp.unix_ms())
    };
    // A decided prepare may have lost its payload, so sinks report which prepare had which event.
    let offers =
        (0..log.events().len()).filter_map(|at| said(at, OFFERED)?.payload.rsplit_once(' '));
    let offered: BTreeMap<_, _> = offers.map(|(prepare, output)| (output, prepare)).collect();
    let mut outputs = BTreeSet::new();
    let mut open = BTreeMap::new();
    let mut decided = BTreeSet::new();
    for (at, seen) in
        log.events().iter().enumerate().filter(|(_, seen)| !oracle.is_unrecorded(seen))
    {
        let Some(Said { kind, payload }) = &seen.says else { continue };
        let (holds, otherwise) = match kind.as_str() {
            PREPARED => (
                open.insert(&seen.stream, (seen, payload)).is_none(),
                "while the one before is in doubt",
            ),
            COMMITTED | ABORTED => {
                let prepare = open.remove(&seen.stream);
                decided.extend(prepare.map(|(first, _)| format!("{} {kind}", name(first))));
                let is_spent = prepare.is_some_and(|(_, events)| events.is_empty());
                verdict.reach("a decided prepare without its payload", is_spent.into());
                let has_output = |first: &Seen, events: &str| {
                    said(at - 1, SUNK).is_some_and(|Said { payload, .. }| {
                        (is_spent || events.ends_with(payload))
                            && offered.get(payload.as_str()).is_none_or(|by| *by == name(first))
                    })
                };
                (
                    prepare.is_some_and(|(first, events)| {
                        kind == ABORTED || has_output(first, events)
                    }),
                    "without an open prepare, or without its event",
                )
            }
            SUNK => (
                said(at + 1, COMMITTED).is_some()
                    && payload.parse::<u64>().is_ok_and(|number| outputs.insert(number)),
                "without a commit, altered or again",
            ),
            TOLD => (decided.contains(payload), "but no such decision before it"),
            _ => continue,
        };
        verdict.check(holds, || {
            Broken::new(format!("{} shows {kind} as {}, {otherwise}", log.name, seen.dot))
                .dot(&seen.dot)
        });
    }
    for (seen, events) in open.into_values() {
        verdict.check(!events.is_empty(), || {
            format!("{} shows {} without its payload, although it is in doubt", log.name, seen.dot)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{judge, sound};

    /// Judges events of these types. A payload may follow after a colon.
    fn holds(kinds: &[&str]) -> bool {
        let mut evidence = sound();
        let log = &mut evidence.regions.get_mut("eu").unwrap().regional;
        // The origin writes them as the successor of another region.
        let any = Seen { stream: "$prepared-sink/gone".into(), ..log[2].clone() };
        let payload = format!("gone {} {COMMITTED}", any.stamp.unix_ms());
        log.extend(kinds.iter().map(|&kind| {
            let usual = if kind == TOLD { payload.as_str() } else { "7" };
            let (kind, payload) = kind.split_once(':').unwrap_or((kind, usual));
            Seen { says: Some(Said { kind: kind.into(), payload: payload.into() }), ..any.clone() }
        }));
        judge(check, &evidence).holds()
    }

    #[test]
    fn a_second_decision_a_stray_event_and_a_wrong_answer_are_found() {
        assert!(holds(&[PREPARED, ABORTED, PREPARED, SUNK, COMMITTED, TOLD]));
        let spent = &*format!("{PREPARED}:");
        assert!(holds(&[spent, SUNK, COMMITTED]));
        for wrong in [
            &[PREPARED, PREPARED][..],
            &[PREPARED, ABORTED, ABORTED],
            &[PREPARED, COMMITTED],
            &[PREPARED, SUNK],
            &[spent],
            &[spent, "Sunk:", COMMITTED],
            &[spent, SUNK, COMMITTED, "Offered:mars 1 7"],
            &[spent, SUNK, COMMITTED, spent, SUNK, COMMITTED],
            &[PREPARED, ABORTED, TOLD],
        ] {
            assert!(!holds(wrong), "{wrong:?}");
        }
    }
}
