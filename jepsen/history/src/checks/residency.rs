//! Law 13: a payload is only in the regions that its rule names. Each of them has it, unless it was lost with the region
//! that wrote it. The others show a placeholder. A reader that needs payloads gets them, and skips none.
//!
//! Source: docs/manage-data/data-residency.md; ADR 0046.
//!
//! The holders of a payload follow from the rules, not from its label. Each payload must be found in its holders, which
//! shows that the search works.
//!
//! It cannot see: the encrypted payload of a subject in frames and files, encrypted disks, and the memory of a node.

pub mod marks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use anabranch_client::{Context, Dot, Event};
use anabranch_core::event::category;
use anabranch_core::prepared;
use anabranch_core::residency::{Holders, Rule, WITHHELD, stream_of};

use super::Verdict;
use super::deletion::Stored;
use super::purging::{Readings, Shown};
use crate::evidence::Expectations;
use crate::oracle::Oracle;
use marks::{Medium, Sightings};

/// Type of the events with marked payloads.
pub const MARKED: &str = "Marked";
/// Key of their metadata with the number of the mark.
pub const NUMBER: &str = "number";
/// Beginning of the streams of the transactions with such events.
pub const PREPARES: &str = "$prepared-marked";

/// Answer to an append or a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The event has this dot.
    Written(Dot),
    /// Its transaction, which this region had prepared, is committed.
    Committed(String),
    /// It is not written.
    Refused,
    /// It may have been written.
    Unknown,
}

/// Event that a client has sent. Its index is the number of its mark.
#[derive(Debug, Clone)]
pub struct Sent {
    /// Its stream.
    pub stream: String,
    /// Its holders, if the client had seen a rule that never changes.
    pub holders: Option<Holders>,
    /// True if it has a subject, so that it is stored encrypted.
    pub is_encrypted: bool,
    /// True if its append also has a stream with a home, so that it may be forwarded.
    pub may_be_forwarded: bool,
    /// Name of its transaction, if it was prepared.
    pub transaction: Option<String>,
    /// Answer.
    pub outcome: Outcome,
    /// Number of regions that had received it, if it was acknowledged for two regions.
    pub copies: Option<usize>,
}

/// Reader of a category that needs payloads, and takes its cursor from region to region.
#[derive(Debug, Default)]
pub struct Tour {
    /// Category that it reads.
    pub category: String,
    /// Events that it got.
    pub events: Vec<Event>,
    /// Its last cursor.
    pub passed: Context,
    /// Events that a region must hold to continue from that cursor.
    pub needs: Context,
}

/// Experiences of all clients.
#[derive(Debug, Default)]
pub struct Custody {
    /// Events with marked payloads.
    pub sent: Vec<Sent>,
    /// Readers that need payloads.
    pub tours: Vec<Tour>,
    /// Events that the members of one consumer group got.
    pub delivered: Vec<Event>,
    /// Answers that neither faults nor rules explain.
    pub errors: Vec<String>,
    /// Clients that have not finished their work after the faults.
    pub busy: BTreeSet<String>,
    /// True if the nodes encrypt their disks, so that no file shows a payload.
    pub has_encrypted_disks: bool,
}

/// Checks the experiences, the last reads of all nodes and the sightings against a whole `log`.
pub fn check(
    expectations: &Expectations,
    oracle: &Oracle<'_>,
    log: &[Stored],
    readings: &Readings,
    custody: &Custody,
    sightings: &Sightings,
) -> Verdict {
    let mut verdict = Verdict::new("residency", "a payload is in its holders, and nowhere else");
    for error in &custody.errors {
        verdict.check(false, || error.clone());
    }
    verdict.check(custody.busy.is_empty(), || {
        format!("{:?} did not succeed after the faults", custody.busy)
    });
    let mut sightings = sightings.clone();
    let mut answers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for shown in &readings.nodes {
        for event in shown.regional.iter().chain(&shown.global) {
            sightings.search(&shown.region, Medium::Answers, &event.payload);
            answers.entry(&event.dot).or_default().push((shown, event));
        }
    }
    let mut lost = expectations.forgetful();
    lost.retain(|region| !expectations.left.contains(*region));
    let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (number, stored) in log.iter().filter_map(|one| Some((stored_number(one)?, one))) {
        copies.entry(number).or_default().push(stored);
    }
    let truth = Truth { log, lost, sightings, has_encrypted_disks: custody.has_encrypted_disks };
    for (number, sent) in custody.sent.iter().enumerate() {
        let copies = copies.remove(&number).unwrap_or_default();
        truth.check_outcome(&mut verdict, number, sent, &copies);
        for stored in &copies {
            let holders = sent.holders.clone().or_else(|| truth.holders(stored));
            let fact = Fact { number, sent, stored, holders };
            truth.check_event(
                &mut verdict,
                &fact,
                answers.get(&stored.dot).map_or(&[], Vec::as_slice),
            );
        }
        let by_log = || if let [only] = copies[..] { truth.holders(only) } else { None };
        let Some(holders) = sent.holders.clone().or_else(by_log) else { continue };
        for (region, medium) in truth.sightings.of(number) {
            // The rule of the time counts for each attempt. An earlier one may have been forwarded and refused.
            let is_of_earlier_rule =
                sent.holders.is_none() && sent.may_be_forwarded && medium == Medium::Frames;
            let may_have = is_of_earlier_rule
                || holders.names().any(|name| name == region)
                || truth.was_prepared_before_rule(sent);
            verdict.check(may_have, || {
                format!("{medium:?} of {region} contain payload {number}, which belongs to {holders}: {sent:?}")
            });
        }
    }
    let before_loss = oracle.with_lost_deletions();
    for Tour { category: name, events, passed, needs } in &custody.tours {
        // A cursor that has passed a lost deletion must depend on it.
        let oracle = if oracle.may_have_lost(needs) { &before_loss } else { oracle };
        truth.check_consumer(&mut verdict, "a reader that needs payloads", events, |one| {
            category(&one.event.stream) == name
                && passed.covers_dot(&one.dot)
                && !oracle.may_be_absent(&one.dot)
        });
    }
    truth.check_consumer(&mut verdict, "a consumer group", &custody.delivered, |one| {
        custody.delivered.iter().any(|later| {
            later.stream == *one.event.stream
                && later.dot.origin == one.dot.origin
                && later.dot.seq > one.dot.seq
        })
    });
    verdict
}

fn number(event: &Event) -> Option<usize> {
    event.metadata.get(NUMBER)?.parse().ok()
}

fn stored_number(stored: &Stored) -> Option<usize> {
    stored.event.metadata().into_iter().find(|(key, _)| key.as_str() == NUMBER)?.1.parse().ok()
}

fn is_whole(event: &Event) -> bool {
    event.kind == MARKED
        && !event.metadata.contains_key(WITHHELD)
        && number(event).is_some_and(|number| event.payload == marks::payload(number))
}

/// Marked event in the log.
struct Fact<'a> {
    number: usize,
    sent: &'a Sent,
    stored: &'a Stored,
    holders: Option<Holders>,
}

struct Truth<'a> {
    log: &'a [Stored],
    /// Regions that may have taken events and payloads with them.
    lost: BTreeSet<&'a str>,
    sightings: Sightings,
    has_encrypted_disks: bool,
}

impl Truth<'_> {
    fn may_be_lost(&self, dot: &Dot) -> bool {
        self.lost.contains(dot.origin.region.as_str())
    }

    /// Returns the holders by the latest rule that the region of the event held for its category. No category has
    /// both a rule and a pattern.
    fn holders(&self, stored: &Stored) -> Option<Holders> {
        self.holders_within(&stored.held, &stored.event.stream)
    }

    /// Returns true if the log shows that the event was prepared without a rule. A later rule does not cover that copy.
    fn was_prepared_before_rule(&self, sent: &Sent) -> bool {
        let Some(name) = sent.transaction.as_ref().filter(|_| sent.holders.is_none()) else {
            return false;
        };
        // With access control, the name of the user follows.
        let is_named = |(of, _): (&str, _)| of.split('@').next() == Some(name);
        let is_of_it = |one: &&Stored| prepared::parts(&one.event.stream).is_some_and(is_named);
        // The first event of a transaction's stream is its prepare.
        let prepare = self.log.iter().find(is_of_it);
        prepare.is_some_and(|prepare| self.holders_within(&prepare.held, &sent.stream).is_none())
    }

    fn holders_within(&self, held: &Context, stream: &str) -> Option<Holders> {
        let stream = stream_of(category(stream));
        let applies = |rule: &str| {
            rule == stream || rule.strip_suffix('*').is_some_and(|start| stream.starts_with(start))
        };
        let rules =
            self.log.iter().filter(|one| applies(&one.event.stream) && held.covers_dot(&one.dot));
        let rule = &rules.max_by_key(|one| (one.stamp, &one.dot))?.event;
        Rule::read(&rule.stream, &rule.kind, &rule.payload).ok()?.holders
    }

    fn check_outcome(&self, verdict: &mut Verdict, number: usize, sent: &Sent, copies: &[&Stored]) {
        let dots: Vec<_> = copies.iter().map(|one| &one.dot).collect();
        let mut stubs =
            self.log.iter().filter(|one| one.event.is_stub() && *one.event.stream == sent.stream);
        let is_once = dots.iter().filter(|dot| !self.may_be_lost(dot)).count() <= 1;
        let holds = match &sent.outcome {
            Outcome::Written(dot) => {
                dots.contains(&dot) || self.may_be_lost(dot) || stubs.any(|stub| stub.dot == *dot)
            }
            Outcome::Committed(region) => {
                verdict.reach("a committed resident payload", sent.holders.is_some().into());
                !dots.is_empty() || self.lost.contains(region.as_str()) || stubs.next().is_some()
            }
            Outcome::Refused => dots.is_empty(),
            Outcome::Unknown => true,
        };
        verdict.check(holds && is_once, || {
            format!("the log has {dots:?} of payload {number}, {sent:?}")
        });
    }

    fn check_event(&self, verdict: &mut Verdict, fact: &Fact<'_>, answers: &[(&Shown, &Event)]) {
        let Fact { number, sent, stored: Stored { dot, event, is_deleted, .. }, holders } = fact;
        let name = || format!("payload {number} ({dot} of {}, for {holders:?})", sent.stream);
        verdict.check(event.holders() == *holders, || {
            format!("{} has the label {:?}", name(), event.holders())
        });
        if let Some(copies) = sent.copies.filter(|_| !is_deleted && !sent.is_encrypted) {
            verdict.check(copies >= 2, || {
                format!("{} was acknowledged for two regions, but only in one", name())
            });
        }
        let has_survived = !self.may_be_lost(dot)
            || (sent.copies.is_some() && self.lost.len() == 1)
            || self
                .sightings
                .of(*number)
                .any(|(region, medium)| medium == Medium::Answers && !self.lost.contains(region));
        for (Shown { node, region, .. }, shown) in answers {
            let is_holder = holders.as_ref().is_none_or(|it| it.names().any(|name| name == region));
            let is_placeholder = shown
                .withheld()
                .zip(holders.as_ref())
                .is_some_and(|(it, holders)| it.kind == MARKED && holders.names().eq(&it.regions));
            let holds = if is_placeholder {
                !(is_holder && has_survived)
            } else {
                is_holder && is_whole(shown)
            };
            verdict.check(holds, || {
                format!("{node} shows {} as {} {:?}", name(), shown.kind, shown.payload)
            });
            verdict.reach("a placeholder", is_placeholder.into());
            verdict.reach(
                "a payload that was lost with a holder",
                (is_placeholder && is_holder).into(),
            );
            if is_whole(shown) && !sent.is_encrypted {
                let has_travelled = dot.origin.region.as_str() != region;
                for medium in [Medium::Backups]
                    .into_iter()
                    .chain((!self.has_encrypted_disks).then_some(Medium::Files))
                    .chain(has_travelled.then_some(Medium::Frames))
                {
                    verdict.check(self.sightings.has(*number, region, medium), || {
                        format!(
                            "{node} shows {}, but the search of its {medium:?} misses it",
                            name()
                        )
                    });
                }
            }
        }
    }

    /// Checks that a consumer got only whole events, and each one that it has passed.
    fn check_consumer(
        &self,
        verdict: &mut Verdict,
        who: &'static str,
        events: &[Event],
        has_passed: impl Fn(&Stored) -> bool,
    ) {
        for event in events.iter().filter(|event| number(event).is_some()) {
            verdict.check(is_whole(event), || format!("{who} got {event:?}"));
        }
        verdict.reach(who, events.len() as u64);
        let got: BTreeSet<_> = events.iter().map(|event| &event.dot).collect();
        let due = self.log.iter().filter(|one| {
            *one.event.kind == *MARKED && !one.is_deleted && !self.may_be_lost(&one.dot)
        });
        for Stored { dot, .. } in due.filter(|one| has_passed(one)) {
            verdict.check(got.contains(dot), || format!("{who} has skipped {dot}"));
        }
    }
}
