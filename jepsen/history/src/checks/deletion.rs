//! Law of deletion: an event is gone, on every node, exactly if a region that held it has deleted it. Rules delete all
//! that is beyond their limits, and nothing else. A region that holds a tombstone appends nothing to its stream.
//!
//! Source: docs/manage-data/deletion-and-retention.md; ADR 0024.
//!
//! Readers no longer see what is gone. So this checker looks into the logs, where every event keeps its place.
//!
//! It cannot see: a truncation at a wrong revision, and bytes that stay on a disk.

use std::collections::{BTreeMap, BTreeSet};

use anabranch_core::event::category;
use anabranch_core::prepared::{PREPARED, is_copy};
use anabranch_core::retention::{CLOSES, COMPACTED, Record, Scope, TOMBSTONED, is_marker};
use anabranch_core::{Context, Dot, EventView, Stamp, rights, timer};

use super::Verdict;
use crate::case::Case;
use crate::oracle::is_forbidden;

/// Category whose streams keep [`MOST`] events.
pub const FEW: &str = "few";
/// Number of these events.
pub const MOST: u64 = 3;
/// Category whose streams keep events for [`AGE_MS`].
pub const BRIEF: &str = "brief";
/// Age of these events.
pub const AGE_MS: u64 = 3_000;
/// Category with aggregates, whose streams expire once they have been idle for [`AGE_MS`].
pub const IDLE: &str = "visit";
/// Category whose streams are truncated by clients.
pub const TRUNCATED: &str = "cut";
/// Category that Kafka's clients read. Its streams are truncated too.
pub const ORDERS: &str = "orders";

/// Event in the log of a node.
#[derive(Debug)]
pub struct Stored {
    /// Identity of the event.
    pub dot: Dot,
    /// Stamp of the event.
    pub stamp: Stamp,
    /// Events that its region held before it.
    pub held: Context,
    /// The event, or its stub.
    pub event: EventView,
    /// True if the node's state says that it is deleted.
    pub is_deleted: bool,
    /// True if the node's state says that its stream is closed.
    pub is_closed: bool,
}

/// Compares the `logs` of the nodes that never purge with their states, and with the readers of all regions.
pub fn check(case: &Case<'_>, logs: &BTreeMap<String, Vec<Stored>>) -> Verdict {
    let mut verdict =
        Verdict::new("deletion", "exactly the deleted events are gone, on every node");
    // A region that is lost and not removed may have changed any policy, so retention waits for it.
    let sweeps = case.evidence.expectations.lost.is_subset(&case.evidence.expectations.left);
    for (node, log) in logs {
        let gone = gone(&mut verdict, log, sweeps);
        check_node(&mut verdict, node, log, &gone);
        // Readers still see the changes of bounded counters, because these explain the rights.
        let stays =
            |one: &&Stored| !gone.contains(&one.dot) || *one.event.kind == *rights::EVENT_TYPE;
        let kept: BTreeSet<&Dot> = log
            .iter()
            .filter(stays)
            .filter(|one| !is_forbidden(&one.event.stream))
            .map(|one| &one.dot)
            .collect();
        for (region, read) in &case.evidence.regions {
            let shown = read.regional.iter().map(|seen| &seen.dot).collect();
            let odd = kept
                .symmetric_difference(&shown)
                .find(|dot| !(case.oracle.purges(region) && case.oracle.may_be_purged(dot)));
            verdict.check(odd.is_none(), || {
                let stored = log.iter().find(|one| odd == Some(&&one.dot));
                let stream = stored.map(|one| &one.event.stream);
                let verb = if odd.is_some_and(|dot| kept.contains(dot)) { "miss" } else { "get" };
                format!(
                    "against the log of {node}, readers of {region} {verb} {odd:?} of {stream:?}"
                )
            });
        }
    }
    verdict
}

/// Returns the events that must be gone. Checks on the way that the rules had a reason for each, and left none over.
/// Events may be left over unless the store `sweeps`.
fn gone<'a>(verdict: &mut Verdict, log: &'a [Stored], sweeps: bool) -> BTreeSet<&'a Dot> {
    let mut gone = BTreeSet::new();
    let mut copies = Vec::new();
    let mut ruled = BTreeSet::new();
    let is_beyond = |one: &Stored, now_ms: u64| {
        let newer = log.iter().filter(|other| {
            other.event.stream == one.event.stream
                && (other.stamp, &other.dot) > (one.stamp, &one.dot)
        });
        match category(&one.event.stream) {
            FEW => newer.count() as u64 >= MOST,
            BRIEF | IDLE => one.stamp.unix_ms() + AGE_MS <= now_ms,
            other => [TRUNCATED, ORDERS].contains(&other),
        }
    };
    for by in log {
        let named = named_by(by, log);
        copies.extend(copies_of(&named, log).into_iter().map(|one| &one.dot));
        for one in named {
            // The laws of Kafka's clients say which records a compaction by key may remove.
            if gone.insert(&one.dot) && !is_marker(&by.event.kind) && *by.event.kind != *COMPACTED {
                verdict.check(is_beyond(one, by.stamp.unix_ms()), || {
                    format!(
                        "{} deletes {} of {}, which the rule keeps",
                        by.dot, one.dot, one.event.stream
                    )
                });
            }
        }
        if let Ok(Record::Rule(scope, _)) =
            Record::read(&by.event.stream, &by.event.kind, &by.event.payload)
        {
            ruled.insert(scope.category().to_owned());
        }
    }
    gone.extend(copies);
    ruled.retain(|_| sweeps);
    for one in log
        .iter()
        .filter(|one| !gone.contains(&one.dot) && ruled.contains(category(&one.event.stream)))
    {
        verdict.check(!is_beyond(one, u64::MAX), || {
            format!("{} of {} is beyond its rule, but stays", one.dot, one.event.stream)
        });
    }
    gone
}

/// Returns the events that a marker, a cut or a compaction by key deletes, with the copies that retries have made of them.
pub(crate) fn deleted_by<'a>(by: &Stored, log: &'a [Stored]) -> Vec<&'a Stored> {
    let mut named = named_by(by, log);
    named.extend(copies_of(&named, log));
    named
}

fn copies_of<'a>(events: &[&'a Stored], log: &'a [Stored]) -> Vec<&'a Stored> {
    let key = |one: &'a Stored| {
        Some((one.event.stream.as_str(), one.event.id.filter(|_| !is_marker(&one.event.kind))?))
    };
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for (key, one) in events.iter().filter_map(|one| Some((key(one)?, one))) {
        by_key.entry(key).or_default().push(one);
    }
    let is_copy = |one: &&'a Stored| {
        key(one).and_then(|key| by_key.get(&key)).is_some_and(|alike| {
            alike.iter().all(|other| other.dot != one.dot)
                && alike.iter().any(|other| {
                    !one.held.covers_dot(&other.dot) && !other.held.covers_dot(&one.dot)
                })
        })
    };
    if by_key.is_empty() { Vec::new() } else { log.iter().filter(is_copy).collect() }
}

fn named_by<'a>(by: &Stored, log: &'a [Stored]) -> Vec<&'a Stored> {
    let held = log.iter().filter(|one| by.held.covers_dot(&one.dot));
    // No event outlives a tombstone, unless an earlier release has written that.
    if by.event.metadata().iter().any(|(key, _)| **key == *CLOSES) {
        let goes = |one: &&Stored| by.held.covers_dot(&one.dot) || *one.event.kind != *TOMBSTONED;
        return log.iter().filter(|one| one.event.stream == by.event.stream).filter(goes).collect();
    }
    if is_marker(&by.event.kind) {
        return held.filter(|one| one.event.stream == by.event.stream).collect();
    }
    let cuts = match Record::read(&by.event.stream, &by.event.kind, &by.event.payload) {
        Ok(Record::Deleted { not_before, cuts }) if not_before <= by.stamp => cuts,
        Ok(Record::Compacted { not_before, scope, step }) if not_before <= by.stamp => {
            let of_stream = held.filter(|one| scope == Scope::Stream(one.event.stream.to_string()));
            return of_stream.filter(|one| step.has(&one.dot.origin, one.dot.seq)).collect();
        }
        _ => return Vec::new(),
    };
    let is_cut = |one: &&Stored| {
        cuts.iter().any(|(scope, cut)| {
            cut.covers_dot(&one.dot)
                && match scope {
                    Scope::Category(name) => name == category(&one.event.stream),
                    Scope::Stream(name) => name == one.event.stream.as_str(),
                }
        })
    };
    held.filter(is_cut).collect()
}

fn check_node(verdict: &mut Verdict, node: &str, log: &[Stored], gone: &BTreeSet<&Dot>) {
    let tombstones: Vec<_> = log.iter().filter(|one| *one.event.kind == *TOMBSTONED).collect();
    for Stored { dot, held, event, is_deleted, is_closed, .. } in log {
        let stream = &event.stream;
        let is_gone = gone.contains(dot);
        verdict.check(*is_deleted == is_gone, || {
            format!("{dot} of {stream} is deleted: {is_gone}, but {node} says {is_deleted}")
        });
        // The laws of transactions say when a prepare or a staged batch may lose its payload.
        let is_prepared = is_copy(stream, PREPARED);
        // A timer loses its copy of the event once it has ended, and a deletion of its stream has seen it.
        let is_spent_timer = || {
            let of_stream = |one: &&Stored| {
                timer::parts(stream).is_some_and(|(of, _)| *one.event.stream == *of)
            };
            log.iter().any(|one| one.event.stream == *stream && one.dot != *dot)
                && log
                    .iter()
                    .filter(of_stream)
                    .any(|one| gone.contains(&one.dot) || is_marker(&one.event.kind))
        };
        verdict.check(is_gone || is_prepared || !event.is_stub() || is_spent_timer(), || {
            format!("{node} has compacted {dot} of {stream}, which is not deleted")
        });
        let mut closing = tombstones.iter().filter(|one| one.event.stream == *stream).peekable();
        verdict.check(*is_closed == closing.peek().is_some(), || {
            format!("state and log of {node} disagree about a tombstone of {stream}")
        });
        let is_seen =
            || tombstones.iter().any(|one| one.event.stream == *stream && one.held.covers_dot(dot));
        let is_late = *event.kind != *TOMBSTONED && closing.any(|one| held.covers_dot(&one.dot));
        verdict.check(!is_late, || format!("{dot} was appended to {stream} after its tombstone"));
        verdict.reach("a compacted event", event.is_stub().into());
        verdict.reach(
            "an event that is concurrent with a tombstone",
            (*is_closed && !is_marker(&event.kind) && !is_seen()).into(),
        );
    }
}
