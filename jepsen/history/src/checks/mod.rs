//! Checkers of the laws, one file for each law. A checker is a pure function from the evidence to a verdict.
//!
//! The head of each file states the law, its source, and what the checker cannot see. No checker can see what
//! neither a client nor a region ever showed, or effects that came and went between two observations.

pub mod access;
pub mod aggregates;
pub mod answers;
pub mod atomic;
pub mod backups;
pub mod baskets;
pub mod bounded;
pub mod causes;
pub mod conditions;
pub mod conflicts;
pub mod converge;
pub mod cursor;
pub mod defaults;
pub mod deletion;
pub mod durable;
pub mod exactly_once;
pub mod expected_revision;
pub mod feeds;
pub mod fencing;
pub mod global_order;
pub mod groups;
pub mod homes;
pub mod honesty;
pub mod kafka;
pub mod kurrentdb;
pub mod limits;
pub mod one_content;
pub mod operations;
pub mod prefix;
pub mod processes;
pub mod purging;
pub mod recovery;
pub mod residency;
pub mod selections;
pub mod sessions;
pub mod shards;
pub mod stamps;
pub mod stubs;
#[cfg(test)]
pub(crate) mod testing;
pub mod timers;
pub mod transactions;
pub mod walks;
pub mod webhooks;
pub mod workers;

use crate::case::Case;
use crate::evidence::Evidence;
use crate::reports::Reports;
pub use crate::verdict::{Broken, Verdict};

/// Function that checks one law.
pub type Check = fn(&Case<'_>) -> Verdict;

/// Checkers that need only the evidence and the oracle.
pub const ALL: [Check; 27] = [
    processes::check,
    recovery::check,
    durable::check,
    exactly_once::check,
    prefix::check,
    one_content::check,
    converge::check,
    global_order::check,
    expected_revision::check,
    sessions::check,
    causes::check,
    cursor::check,
    stamps::check,
    honesty::check,
    selections::check,
    aggregates::check,
    conflicts::check,
    homes::check,
    bounded::check,
    operations::check,
    groups::check,
    transactions::check,
    atomic::check,
    fencing::check,
    walks::check,
    limits::check,
    answers::check,
];

/// Checks the laws that need no reports.
pub fn all(evidence: &Evidence) -> Vec<Verdict> {
    let case = Case::new(evidence);
    ALL.iter().map(|check| check(&case)).collect()
}

/// Checks every law. One whose workload did not run has no facts.
pub fn with_reports(evidence: &Evidence, reports: &Reports) -> Vec<Verdict> {
    let case = Case::with_reports(evidence, reports);
    let Reports { logs, readings, custody, sightings, .. } = reports;
    let reported = [
        deletion::check(&case, logs),
        baskets::check(evidence, logs),
        purging::check(readings, &evidence.listed, reports.reference.as_deref()),
        conditions::check(evidence, reports.log(), &reports.decisions),
        residency::check(
            &evidence.expectations,
            &case.oracle,
            reports.log(),
            readings,
            custody,
            sightings,
        ),
        access::check(&reports.met, logs, &reports.access, &evidence.expectations),
        shards::check(&reports.lived),
        kurrentdb::check(&case, reports.log(), &reports.sessions),
        timers::check(&evidence.expectations, reports.log(), &reports.alarms),
        feeds::check(&evidence.expectations, reports.log(), &reports.followed),
        stubs::check(&evidence.expectations, reports.log(), &reports.tills),
        defaults::check(&evidence.expectations, reports.log(), &reports.payments),
        webhooks::check(&reports.hooks),
        workers::check(&reports.workers),
        backups::check(&reports.backups),
    ];
    let general = ALL.iter().map(|check| check(&case));
    general.chain(reported).chain(kafka::check(&reports.told)).collect()
}
