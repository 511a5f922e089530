//! Law 5, for aggregates: the aggregates that a node serves are the fold of the events that its region shows,
//! by the definition that is in force there.
//!
//! Source: docs/understand/guarantees.md, laws 2 and 5; ADR 0009. The declarations of the highest version are in force.
//! If several have the same field, the latest one counts for it.
//!
//! Each field is a function of the set of events (`defined.rs`): the number of requests, however often each
//! was sent; a union; the last value by stamp; the greatest value. Ordered fields fold the events one after
//! the other, once over the events that the region shows as final, and once over all events. So regions that
//! show the same events serve the same aggregates. Nodes that were killed, were set back or lost their saved
//! states must serve the same ones too.
//!
//! Aggregates that operations change are checked in `operations.rs` and `baskets.rs`.
//!
//! It cannot see: aggregates that were served while there were faults, and events that do not belong to the
//! workload.

use std::collections::BTreeMap;

use anabranch_core::retention::is_marker;
use serde_json::Value as Json;

use super::baskets::SHOPPED;
use super::{Broken, Verdict};
use crate::case::Case;

/// Place of the events that are final only in their shard: behind the global order, and before those that are not final.
const BEHIND: u64 = u64::MAX - 1;

/// Compares the aggregates of every node with the events of its region.
pub fn check(case: &Case<'_>) -> Verdict {
    let mut verdict = Verdict::new(
        "aggregates",
        "every node serves aggregates that match the events of its region",
    );
    for served in case.evidence.served.iter().filter(|one| !SHOPPED.contains(&&*one.category)) {
        let Some(read) = case.evidence.regions.get(&served.region) else { continue };
        let node = &served.node;
        let category = &served.category;
        let Some(merged) = case.declared(read, category) else { continue };
        let Some(declared) = merged.last() else {
            verdict.check(served.aggregates.is_none(), || {
                Broken::new(format!(
                    "{node} serves aggregates of {category}, but its region has no definition"
                ))
            });
            continue;
        };
        if declared.is_operated() {
            continue;
        }
        let Some(aggregates) = &served.aggregates else {
            verdict.check(false, || {
                Broken::new(format!("{node} does not know {declared:?}, but its region holds it"))
            });
            continue;
        };
        let in_shards =
            read.regional.iter().filter(|seen| case.oracle.is_final_in_shard(node, &seen.dot));
        let mut settled: BTreeMap<_, _> = in_shards.map(|seen| (&seen.dot, BEHIND)).collect();
        settled.extend(read.global.iter().map(|seen| (&seen.dot, seen.place)));
        let expected = declared.fold(
            &merged,
            read.regional.iter().filter(|seen| !is_marker(&seen.kind)),
            &settled,
            &|later, earlier| case.knew(later, earlier),
        );
        let streams: BTreeMap<&str, _> = aggregates.iter().map(|one| (&*one.stream, one)).collect();
        for stream in streams.keys().filter(|stream| !expected.contains_key(**stream)) {
            verdict.check(false, || {
                Broken::new(format!("{node} serves an aggregate for {stream}, which has no events"))
            });
        }
        for (stream, fields) in expected {
            let fields = Json::Object(fields).to_string();
            let found = streams.get(stream);
            let same =
                found.is_some_and(|one| one.value == fields && one.version == declared.version);
            verdict.check(same, || {
                let found = found.map(|one| format!("{} by version {}", one.value, one.version));
                let found = found.unwrap_or("nothing".into());
                let version = declared.version;
                let words = format!(
                    "{node} serves {found} for {stream}, but its events give {fields} by version \
                     {version}"
                );
                let of_stream = read.regional.iter().filter(|seen| seen.stream == stream);
                of_stream.take(3).fold(Broken::new(words), |broken, seen| broken.dot(&seen.dot))
            });
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::testing::{judge, sound};
    use crate::content::Name;
    use crate::defined::Declared;
    use crate::evidence::{Evidence, Served, ServedAggregate};
    use crate::shape::Class;

    /// Returns evidence with two definitions of `set` and two events of one set. The second event is a retry
    /// of the first in another region.
    fn served() -> Evidence {
        let mut evidence = sound();
        let definer =
            |home, op| Name { run: 1, writer: Class::Definer.writer(home, 0), op, nth: 0 }.id();
        for read in evidence.regions.values_mut() {
            for (nth, seen) in read.regional.iter_mut().enumerate().take(4) {
                (seen.stream, seen.id) = match nth {
                    0 | 1 => ("$definition-set".into(), definer(nth, 3 - nth as u32)),
                    _ => ("set-1".into(), Name { run: 1, writer: 7, op: 1, nth: 0 }.id()),
                };
            }
        }
        let read = &evidence.regions["eu"];
        let merged = Declared::in_force("set", read.regional.iter());
        let declared = merged[1];
        assert_eq!(declared.home, 1, "the later definition comes last");
        let settled = read.global.iter().map(|seen| (&seen.dot, seen.place)).collect();
        let folded = declared.fold(
            &merged,
            read.regional.iter().filter(|seen| !is_marker(&seen.kind)),
            &settled,
            &|_, _| false,
        );
        let turns = &folded["set-1"]["turns"];
        assert_eq!(turns["tentative"], 1, "the retry does not count as a change of region");
        assert_eq!(folded["set-1"]["events"], 1, "a request counts once");
        assert_eq!([&folded["set-1"]["of_0"], &folded["set-1"]["of_1"]], [1, 1]);
        let aggregate = |(stream, fields): (&str, _)| ServedAggregate {
            stream: stream.to_owned(),
            version: 1,
            value: Json::Object(fields).to_string(),
        };
        let aggregates: Vec<_> = folded.into_iter().map(aggregate).collect();
        let of = |region: &str, category: &str, aggregates: Option<Vec<_>>| Served {
            node: format!("{region}-1"),
            region: region.to_owned(),
            category: category.to_owned(),
            aggregates,
        };
        evidence.served = vec![
            of("eu", "set", Some(aggregates.clone())),
            of("us", "set", Some(aggregates)),
            of("us", "made", None),
        ];
        evidence
    }

    #[test]
    fn aggregates_that_lack_or_add_anything_are_found() {
        assert!(judge(check, &served()).holds(), "{:?}", judge(check, &served()).words);
        let broken = |change: fn(&mut Evidence)| {
            let mut evidence = served();
            change(&mut evidence);
            judge(check, &evidence).broken
        };
        fn first(evidence: &mut Evidence) -> &mut Vec<ServedAggregate> {
            evidence.served[0].aggregates.as_mut().unwrap()
        }
        assert_eq!(broken(|e| first(e)[0].value = first(e)[0].value.replace(":1", ":2")), 1);
        for part in ["settled", "tentative"] {
            let mut evidence = served();
            let value = &mut first(&mut evidence)[0].value;
            let mut json: Json = serde_json::from_str(value).unwrap();
            json["turns"][part] = 7.into();
            *value = json.to_string();
            assert_eq!(judge(check, &evidence).broken, 1, "{part}");
        }
        assert_eq!(broken(|e| first(e)[0].version = 2), 1);
        assert_eq!(broken(|e| first(e).clear()), 1);
        assert_eq!(
            broken(|e| e.served[0].aggregates = None),
            1,
            "the node does not know the definition"
        );
        assert_eq!(
            broken(|e| e.served[2].aggregates = Some(Vec::new())),
            1,
            "there is no definition"
        );
        assert_eq!(
            broken(|e| {
                let mut odd = first(e)[0].clone();
                odd.stream = "set-2".into();
                first(e).push(odd);
            }),
            1
        );
    }
}
