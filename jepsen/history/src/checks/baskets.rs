//! Law 5, for aggregates together with deletions, retired fields, conflict policies, conditions and retries:
//! every node serves the aggregates that the events in its log mean, and all nodes serve the same.
//!
//! Source: docs/model/aggregates.md. [`meaning`] says which values are right. Readers no longer see deleted events,
//! so this checker looks into the logs.
//!
//! It cannot see: requests that were acknowledged but are in no log, and the policies `region-priority` and
//! `resolver`.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;
use anabranch_core::{EventId, Origin, rights};

use super::Verdict;
use super::deletion::Stored;
use super::operations::judge;
use crate::evidence::{Evidence, Served};
use crate::meaning::{self, Definition, Event, Policy};

/// Category with a field of every type that merges.
pub const BASKET: &str = "basket";
/// Category that ignores the losers of conflicts.
pub const CLAIM: &str = "claim";
/// Categories that shoppers define and change.
pub const SHOPPED: [&str; 2] = [BASKET, CLAIM];
/// Beginning of the tags that a condition allows only once.
pub const VOUCHER: &str = "voucher:";

/// Situation to reach: a request that two regions wrote.
pub const RETRIED: &str = "operations that were written in two regions";
/// Situation to reach: an event that has no effect because it lost.
pub const IGNORED: &str = "operations that are ignored because they lost";

/// Compares the aggregates of every node with its log.
pub fn check(evidence: &Evidence, logs: &BTreeMap<String, Vec<Stored>>) -> Verdict {
    let law = "aggregates keep their meaning under deletions, policies, conditions and retries";
    let mut verdict = Verdict::new("baskets", law);
    let mut firsts: BTreeMap<&str, &Served> = BTreeMap::new();
    for served in evidence.served.iter().filter(|one| SHOPPED.contains(&&*one.category)) {
        let Some(log) = logs.get(&served.node).or(logs.values().next()) else { continue };
        let shards = log.chunk_by(|one, next| one.dot.origin.shard == next.dot.origin.shard);
        let shards = Vec::from_iter(shards.map(streams));
        let is_defined = |streams: &Streams<'_>| settings(streams, "$definition", served).is_some();
        let defined = shards.iter().filter(|streams| is_defined(streams)).count();
        // The repair of a shard may wait for a lost region.
        let may_differ = !evidence.expectations.hold_back().is_empty();
        if defined < shards.len() {
            verdict.check(defined == 0 || may_differ, || {
                format!("only {defined} shards of {} define {}", served.node, served.category)
            });
            continue;
        }
        shards.iter().for_each(|streams| check_shard(&mut verdict, served, streams));
        let node = &served.node;
        let definitions = shards.iter().filter_map(|it| settings(it, "$definition", served));
        let fields = definitions.filter_map(Definition::in_force);
        let fields = BTreeSet::from_iter(fields.map(|it| it.names()));
        verdict.check(fields.len() <= 1 || may_differ, || {
            format!(
                "the shards of {node} have different fields for {}: {fields:?}",
                served.category
            )
        });
        let first = firsts.entry(&served.category).or_insert(served);
        verdict.check(first.aggregates == served.aggregates, || {
            format!("{} and {node} serve different aggregates of {}", first.node, served.category)
        });
    }
    logs.values().take(1).for_each(|log| check_vouchers(&mut verdict, log));
    verdict
}

/// Events of each stream of a shard, in the form of the model.
type Streams<'a> = BTreeMap<&'a str, Vec<meaning::Event>>;

fn settings<'a>(streams: &'a Streams<'_>, kind: &str, of: &Served) -> Option<&'a [Event]> {
    streams.get(&*format!("{kind}-{}", of.category)).map(Vec::as_slice)
}

fn check_shard(verdict: &mut Verdict, served: &Served, streams: &Streams<'_>) {
    let definition = settings(streams, "$definition", served).and_then(Definition::in_force);
    let Some(definition) = definition else { return };
    let policy = settings(streams, "$conflicts", served).map_or(Policy::KeepAll, Policy::in_force);
    for (stream, events) in streams.iter().filter(|(name, _)| category(name) == served.category) {
        let found = served.aggregates.iter().flatten().find(|one| one.stream == *stream);
        let wrong = judge(&definition, policy, events, found).err();
        verdict.check(wrong.is_none(), || {
            let wrong = wrong.unwrap_or_default();
            format!("{} serves {stream} wrongly under {policy:?}: {wrong}", served.node)
        });
        let requests: BTreeSet<u128> = events.iter().map(|event| event.request).collect();
        verdict.reach(RETRIED, (events.len() - requests.len()) as u64);
        verdict.reach(IGNORED, policy.losers(events).map_or(0, |lost| lost.len() as u64));
    }
}

fn streams(log: &[Stored]) -> Streams<'_> {
    let origins: BTreeSet<&Origin> = log.iter().map(|one| &one.dot.origin).collect();
    let mut streams: BTreeMap<&str, Vec<Event>> = BTreeMap::new();
    for Stored { dot, stamp, held, event, .. } in log {
        streams.entry(event.stream.as_str()).or_default().push(Event {
            origin: origins.iter().take_while(|origin| ***origin < dot.origin).count(),
            region: dot.origin.region.to_string(),
            seq: dot.seq.0,
            stamp: stamp.0,
            held: origins.iter().map(|origin| held.seq(origin).0).collect(),
            observed: None,
            request: u128::from_be_bytes(event.id.unwrap_or_else(|| EventId::of_dot(dot)).0),
            kind: event.kind.as_str().to_owned(),
            is_marked: event.metadata().iter().any(|(key, _)| key.as_str() == rights::MARK),
            payload: serde_json::from_slice(&event.payload).unwrap_or_default(),
        });
    }
    streams
}

/// Checks that no region redeemed a voucher while it held an earlier redemption.
fn check_vouchers(verdict: &mut Verdict, log: &[Stored]) {
    let mut redeemed: BTreeMap<&str, Vec<&Stored>> = BTreeMap::new();
    for one in log.iter().filter(|one| !one.is_deleted) {
        for tag in one.event.tags().filter(|tag| tag.starts_with(VOUCHER)) {
            let earlier = redeemed.entry(tag).or_default();
            let held = earlier.iter().find(|earlier| one.held.covers_dot(&earlier.dot));
            verdict.check(held.is_none(), || format!("{} redeems {tag} a second time", one.dot));
            earlier.push(one);
        }
    }
}
