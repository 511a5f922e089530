//! Law 12: a conditional append is written only if its cursor covers every matching event that its region held and had
//! not deleted. With a home, no matching event is concurrent with it. Without one, every node lists the breach.
//! It is not written after a marker beyond its cursor that deletes an event that it has read.
//! A refusal names an event that fails the condition. A read by query gives exactly the matching events.
//!
//! Source: docs/model/dynamic-consistency-boundaries.md; ADR 0045.
//!
//! It cannot see: the tags of an event that was never acknowledged and is compacted, or a read that misses an event
//! that is deleted later. A lost region may not know that its home has moved, so its events may race with strict ones.

#[cfg(test)]
mod tests;
mod truth;

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::Order;
use anabranch_core::query::{Condition, Query, Within};
use anabranch_core::{Context, Dot};

use super::Verdict;
use super::baskets::SHOPPED;
use super::deletion::Stored;
use crate::evidence::{Evidence, Listed};
use truth::{Fact, Truth};

/// Event that a client sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tagged {
    /// Its stream.
    pub stream: String,
    /// Its type.
    pub kind: String,
    /// Its tags.
    pub tags: BTreeSet<String>,
}

/// Answer to an append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Its first event has this dot.
    Acknowledged(Dot),
    /// This event fails its condition.
    Failed(Dot),
    /// It was refused for a reason that faults or homes explain.
    Refused,
    /// The region did not know the user, or said that it has lost its log.
    Forgetful,
    /// It was refused for another reason.
    Rejected(String),
    /// It may have been written.
    Unknown,
}

/// Append of a client.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// Region that was asked.
    pub region: String,
    /// Session of the client at the call.
    pub known: Context,
    /// Events. Each has its [`label`] as payload.
    pub events: Vec<Tagged>,
    /// Condition, if there is one.
    pub condition: Option<Condition>,
    /// Answer.
    pub outcome: Outcome,
    /// Event that failed the condition of a retry.
    pub retry_failed: Option<Dot>,
}

/// Read or subscription by query.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// Region that was asked.
    pub region: String,
    /// Query of the read.
    pub query: Query,
    /// Streams of the read.
    pub within: Within,
    /// Session of the client at the call. It is empty for the global order, which waits for no session.
    pub known: Context,
    /// Cursor at which it began.
    pub from: Context,
    /// Events that it has passed, by its last cursor or its session.
    pub to: Context,
    /// Events that it got, oldest first, without those of the store.
    pub events: Vec<Dot>,
}

/// Experiences of all clients.
#[derive(Debug, Default)]
pub struct Decisions {
    /// Appends.
    pub attempts: Vec<Attempt>,
    /// Reads and subscriptions.
    pub readings: Vec<Reading>,
    /// Clients that have not finished their work after the faults.
    pub busy: BTreeSet<String>,
}

/// Returns the payload of event `nth` of an attempt. Spaces may follow it.
pub fn label(attempt: usize, nth: usize) -> String {
    format!("{attempt}.{nth}")
}

/// Checks the experiences and the listed breaches against a whole `log`.
pub fn check(evidence: &Evidence, log: &[Stored], decisions: &Decisions) -> Verdict {
    let mut verdict = Verdict::new("conditions", "a condition holds, or its breach is listed");
    let truth = Truth::new(log, &decisions.attempts, &evidence.expectations);
    verdict.check(decisions.busy.is_empty(), || {
        format!("{:?} did not succeed after the faults", decisions.busy)
    });
    for (number, attempt) in decisions.attempts.iter().enumerate() {
        check_outcome(&mut verdict, &truth, number, attempt);
    }
    let mut breaches = Vec::new();
    for fact in truth.facts.values() {
        verdict.check(fact.is_as_sent(), || format!("{fact} is stored as {:?}", fact.stored.event));
        if let Some(condition) = fact.condition() {
            check_region(&mut verdict, &truth, fact, condition);
            breaches.extend(check_rivals(&mut verdict, &truth, fact, condition));
        }
    }
    verdict.reach("a breach of a regional condition", breaches.len() as u64);
    let is_all_final = evidence.expectations.hold_back().is_empty();
    for list in &evidence.listed {
        let due = if list.order == Order::Regional || is_all_final { &breaches[..] } else { &[] };
        check_list(&mut verdict, &truth, list, due);
    }
    check_global_lists(&mut verdict, &evidence.listed);
    for reading in decisions.readings.iter().filter(|one| !truth.forgetful.contains(&*one.region)) {
        check_reading(&mut verdict, &truth, reading);
    }
    verdict
}

fn check_outcome(verdict: &mut Verdict, truth: &Truth<'_>, number: usize, attempt: &Attempt) {
    let copies = truth.facts.values().filter(|fact| fact.number == number && fact.nth == 0);
    let copies: Vec<_> = copies.map(Fact::dot).filter(|dot| !truth.may_be_lost(dot)).collect();
    let holds = match &attempt.outcome {
        Outcome::Acknowledged(dot) if !truth.may_be_lost(dot) => copies == [dot],
        Outcome::Acknowledged(_) | Outcome::Unknown => copies.len() <= 1,
        Outcome::Failed(_) | Outcome::Refused => copies.is_empty(),
        // A region loses its users together with its log.
        Outcome::Forgetful => copies.is_empty() && truth.forgetful.contains(&*attempt.region),
        Outcome::Rejected(_) => false,
    };
    verdict.check(holds, || format!("the log has {copies:?} of append {number}, {attempt:?}"));
    if let Some(by) = attempt.retry_failed.as_ref().filter(|by| !truth.may_be_lost(by)) {
        let was_written = copies
            .iter()
            .any(|copy| *copy == by || matches!(attempt.outcome, Outcome::Acknowledged(_)));
        verdict.check(!was_written || truth.forgetful.contains(&*attempt.region), || {
            format!("{copies:?} was written, but its retry failed because of {by}")
        });
    }
    if let Outcome::Failed(dot) = &attempt.outcome
        && !truth.may_be_lost(dot)
    {
        let has_cause = attempt.condition.as_ref().is_some_and(|condition| {
            let is_match = truth.may_match(dot, &condition.query, &condition.within)
                && !truth.is_deleted_in(dot, &attempt.known);
            (is_match || truth.may_delete_what_was_read(dot, condition))
                && !condition.after.covers_dot(dot)
        });
        verdict.check(has_cause, || {
            format!("{dot} is not a cause to refuse {attempt:?}; it is {:?}", truth.stored(dot))
        });
        verdict.reach("a failed condition", 1);
    }
}

/// Checks a condition against the events that its region held.
fn check_region(verdict: &mut Verdict, truth: &Truth<'_>, fact: &Fact<'_>, condition: &Condition) {
    let Condition { query, within, after, .. } = condition;
    let held = &fact.stored.held;
    // A region need not hold the events that the reader has only passed, unless they match (ADR 0047).
    let lacking = truth.matching(query, within).find(|other| {
        other.is_passed_by(after) && !held.covers_dot(other.dot()) && truth.survives(other.dot())
    });
    let shard = fact.dot().origin.shard;
    let lacks_a_given =
        after.given().iter().any(|(origin, seq)| origin.shard == shard && held.seq(origin) < seq);
    verdict.check(!lacks_a_given && lacking.is_none(), || {
        let lacking = lacking.map(Fact::dot);
        format!("{fact} was written at {held}, before its cursor {after}; a passed match that it lacks: {lacking:?}")
    });
    // A parked region can get the stub of an event before its deletion.
    let gets_stubs = truth.parked.contains(fact.dot().origin.region.as_str());
    let (deleted, missed): (Vec<_>, Vec<_>) = truth
        .matching(query, within)
        .filter(|other| held.covers_dot(other.dot()) && !other.is_passed_by(after))
        .partition(|other| {
            truth.is_deleted_in(other.dot(), held) || (gets_stubs && !truth.survives(other.dot()))
        });
    verdict.check(missed.is_empty(), || {
        format!("{fact} was written after {}, which fails {condition:?}", missed[0])
    });
    let read = after.given();
    let unseen_deletion = truth
        .matching(query, within)
        // A second deletion of an event that the writer knew to be deleted takes nothing from it.
        .filter(|other| read.covers_dot(other.dot()) && !truth.is_deleted_in(other.dot(), after))
        .flat_map(|other| truth.markers_that_delete(other.dot()))
        .find(|marker| held.covers_dot(marker) && !after.covers_dot(marker));
    verdict.check(unseen_deletion.is_none(), || {
        format!("{fact} was written after {unseen_deletion:?}, which deletes what {condition:?} has read")
    });
    verdict.reach("a condition that holds because of a deletion", (!deleted.is_empty()).into());
}

/// Checks a condition against concurrent events. Returns the breaches that every node must list.
fn check_rivals<'a>(
    verdict: &mut Verdict,
    truth: &Truth<'a>,
    fact: &Fact<'a>,
    condition: &Condition,
) -> Vec<(&'a Dot, &'a Dot)> {
    let mut rivals = truth
        .matching(&condition.query, &condition.within)
        .map(Fact::dot)
        .filter(|other| truth.are_concurrent(fact.dot(), other));
    let is_strict = condition.strict || truth.has_home(fact, &condition.within);
    let is_carried = fact.attempt.region != fact.dot().origin.region.as_str();
    verdict.reach("a strict condition that holds", is_strict.into());
    verdict.reach("a condition that was carried to its home", is_carried.into());
    if is_strict {
        let rival = rivals.find(|other| !truth.may_be_lost(other));
        verdict.check(rival.is_none() || truth.may_be_lost(fact.dot()), || {
            format!("{fact} is strict, but concurrent with {rival:?}, which fails {condition:?}")
        });
        return Vec::new();
    }
    let survivors = rivals.filter(|other| truth.survives(fact.dot()) && truth.survives(other));
    survivors.map(|other| (fact.dot(), other)).collect()
}

/// Checks that a list names only true breaches, and for each append the first one of each origin.
fn check_list(verdict: &mut Verdict, truth: &Truth<'_>, list: &Listed, due: &[(&Dot, &Dot)]) {
    let name = format!("the {:?} list of {}", list.order, list.node);
    let mut firsts = BTreeMap::new();
    // The conditions of shoppers have a law of their own.
    let is_ours = |append: &Dot| !truth.is_in(append, &SHOPPED);
    for (append, by) in pairs(list).filter(|(append, _)| is_ours(append)) {
        let is_true = match truth.facts.get(append) {
            Some(fact) => fact
                .condition()
                .is_some_and(|condition| truth.may_match(by, &condition.query, &condition.within)),
            None => truth.is_stub(append),
        };
        verdict.check(is_true && truth.are_concurrent(append, by), || {
            format!("{by} does not breach the condition of {append}, as {name} says")
        });
        let earlier = firsts.insert((append, &by.origin), by.seq);
        verdict.check(earlier.is_none(), || {
            format!("{name} has {append} twice against one origin: {earlier:?} and {by}")
        });
    }
    for &(append, by) in due {
        verdict.check(firsts.get(&(append, &by.origin)).is_some_and(|seq| *seq <= by.seq), || {
            format!("{by} breaches the condition of {append}, but {name} lacks that")
        });
    }
}

/// Checks that the breaches that two global lists share have the same ids, positions and order.
fn check_global_lists(verdict: &mut Verdict, listed: &[Listed]) {
    let mut lists = listed.iter().filter(|list| list.order == Order::Global);
    let Some(model) = lists.next() else { return };
    for list in lists {
        let [is, due] = [(list, model), (model, list)].map(|(one, other)| {
            let shared: BTreeSet<_> = pairs(other).collect();
            Vec::from_iter(pairs(one).zip(&one.breaches).filter(|(pair, _)| shared.contains(pair)))
        });
        verdict.check(is == due, || {
            format!("{} and {} list their breaches differently", list.node, model.node)
        });
    }
}

/// Returns each breach as the conditional append and the event that breaches its condition.
fn pairs(list: &Listed) -> impl Iterator<Item = (&Dot, &Dot)> {
    list.breaches
        .iter()
        .flat_map(|breach| breach.against.iter().map(|by| (&breach.events.first, &by.first)))
}

fn check_reading(verdict: &mut Verdict, truth: &Truth<'_>, reading: &Reading) {
    let Reading { region, query, within, known, from, to, events } = reading;
    let name = || format!("a read in {region} of {query:?} in {within:?}, from {from} to {to},");
    let mut passed = from.clone();
    for dot in events {
        let is_due = truth.may_match(dot, query, within) && !truth.is_deleted_in(dot, known);
        verdict.check(is_due, || format!("{} got {dot}, which is deleted or no match", name()));
        verdict.check(!passed.covers_dot(dot), || format!("{} got {dot} again or late", name()));
        passed.advance(&dot.origin, dot.seq);
    }
    let got: BTreeSet<_> = events.iter().collect();
    let missed = truth.matching(query, within).map(Fact::dot).find(|dot| {
        to.covers_dot(dot) && !from.covers_dot(dot) && truth.survives(dot) && !got.contains(dot)
    });
    verdict.check(missed.is_none(), || format!("{} missed {missed:?}", name()));
    verdict.reach("an event that was read by query", events.len() as u64);
}
