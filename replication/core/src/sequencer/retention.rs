//! Rules for deleting: a tombstone closes its stream, and retention never takes single events away from an aggregate.

use std::collections::BTreeSet;

use super::{Sequencer, Submission};
use crate::declared::Declare;
use crate::event::Event;
use crate::kafka::PARTITIONS_MAX;
use crate::kafka::kind::log_partitions;
use crate::planted::{self, Bug};
use crate::refusal::{Invalid, Refusal};
use crate::region::Region;
use crate::retention::{RULES_MAX, Record, Scope, TOMBSTONED, is_marker};
use crate::stamp::Stamp;
use crate::system::SystemStream;
use crate::{aggregate, class, conflict, prepared, rights, topic};

impl Sequencer {
    /// Checks the events of a submission.
    pub(super) fn check_retention(
        &self,
        region: &Region,
        submission: &Submission,
    ) -> Result<(), Refusal> {
        let mut closing = BTreeSet::new();
        for event in &submission.request.events {
            let stream = event.stream.as_str();
            if let Some(system) = SystemStream::of(stream) {
                if matches!(system, SystemStream::Residency(_)) {
                    self.check_rule(region, submission)?;
                }
                check_own(region, system, event)?;
                // The expectations of a prepare name the streams of its events. It could never be committed.
                let mut targets =
                    submission.expectations.iter().take_while(|_| event.kind == prepared::PREPARED);
                if let Some(on) = targets.find(|on| self.is_tombstoned(region, &on.stream)) {
                    return Err(Refusal::Tombstoned { stream: on.stream.clone() });
                }
            } else if event.kind == TOMBSTONED {
                closing.insert(stream);
            } else if (closing.contains(stream) || self.is_tombstoned(region, stream))
                && !self.tidies_up(event)
            {
                return Err(Refusal::Tombstoned { stream: stream.to_owned() });
            }
        }
        Ok(())
    }

    pub(super) fn is_tombstoned(&self, region: &Region, stream: &str) -> bool {
        region.retention().deleted().is_tombstoned(stream)
            || (self.overlay.tombstones.contains_key(stream)
                && !planted::is(Bug::TombstoneOnItsWayMissed))
    }

    /// Returns true if the event resolves a conflict, or moves rights between regions. Otherwise a region with rights in
    /// a closed stream could never leave.
    fn tidies_up(&self, event: &Event) -> bool {
        let own = &self.own.region;
        let steps = || rights::steps(own, event.into()).unwrap_or_default();
        event.kind == conflict::RESOLVED
            || (rights::only_moves(event.into())
                && steps().iter().any(|(share, _)| share.region != *own))
    }
}

/// Checks an event of one of the store's own streams.
fn check_own(region: &Region, system: SystemStream<'_>, event: &Event) -> Result<(), Refusal> {
    use SystemStream::*;
    match system {
        Definition(of) if event.kind == aggregate::Definition::EVENT_TYPE => {
            check_definition(region, of, event)
        }
        Topic(of) if event.stream.starts_with(topic::PREFIX) => check_topic(region, of, event),
        Retention => check_record(region, event),
        Regions | Access | Audit | Heartbeat | Definition(_) | Policy(_) | Schema(_) | Topic(_)
        | Partitions | Home(_) | Residency(_) | Group(_) | Metadata | Forgotten | Savepoint
        | Prepared | Timer | TimerHolds | ProtocolState | Unknown => {
            if is_marker(&event.kind) {
                check_record(region, event)
            } else {
                Ok(())
            }
        }
    }
}

fn refuse(problem: String) -> Result<(), Refusal> {
    Err(Refusal::NotNow(Invalid::new("retention", problem, 0, 0)))
}

fn check_topic(region: &Region, category: &str, event: &Event) -> Result<(), Refusal> {
    let topic = topic::Topic::read(&event.payload)?;
    if topic.announced > PARTITIONS_MAX {
        return refuse(format!("a topic has at most {PARTITIONS_MAX} partitions"));
    }
    let is_changed = topic.configs != region.retention().topic(category).configs;
    if is_changed && topic.settings.removes_records() && region.has_aggregates(category) {
        return refuse(format!("category {category} has aggregates, which need all events"));
    }
    Ok(())
}

fn check_definition(region: &Region, category: &str, event: &Event) -> Result<(), Refusal> {
    let retention = region.retention();
    if !retention.deleted().compacted_in(category).is_empty()
        || (retention.topic(category).settings.removes_records()
            && log_partitions(region, category).is_some())
    {
        return refuse(format!(
            "category {category} is a log topic that removes records, and aggregates need all events"
        ));
    }
    let policy = region.retention_of(category);
    if policy.max_idle_ms.is_some()
        && aggregate::Definition::read(&event.stream, &event.kind, &event.payload)
            .is_ok_and(|definition| definition.has_bounded_counter())
    {
        return refuse(format!(
            "the streams of category {category} expire, and a bounded counter cannot; clear the retention policy first"
        ));
    }
    let mut rules = retention.rules().filter(|(_, policy)| policy.rule.has_limit());
    let own = rules.find(|(scope, _)| scope.category() == category).map(|(scope, _)| scope.clone());
    let by_pattern = policy.rule.has_limit().then(|| Scope::Category(category.to_owned()));
    let Some(scope) = own.or(by_pattern) else { return Ok(()) };
    refuse(format!(
        "{scope} has a retention policy, and aggregates need all events; clear the policy first"
    ))
}

/// Checks a record of retention. A marker in a stream of the store is refused as a bad record.
fn check_record(
    region: &Region,
    Event { stream, kind, payload, .. }: &Event,
) -> Result<(), Refusal> {
    let rules = region.retention().rules();
    match Record::read(stream, kind, payload)? {
        Record::Rule(_, policy) if !policy.has_limit() => Ok(()),
        Record::Rule(Scope::Category(name), _)
            if class::is_pattern(&name) && !region.has_safe_defaults() =>
        {
            refuse("a pattern needs `anabranch upgrade finalize` first".to_owned())
        }
        record
            if region.has_aggregates(record.scope().category())
                && !is_of_expiry(region, &record) =>
        {
            refuse(format!(
                "category {} has aggregates, which need all events; only whole streams can be deleted",
                record.scope().category()
            ))
        }
        Record::Rule(scope, _)
            if rules.filter(|(other, _)| **other != scope).count() >= RULES_MAX =>
        {
            refuse(format!(
                "at most {RULES_MAX} retention policies are allowed; set one for a whole category instead"
            ))
        }
        Record::Compacted { scope, .. } if log_partitions(region, scope.category()).is_none() => {
            refuse(format!("{scope} is not a partition of a log topic"))
        }
        Record::Rule(..) | Record::Deleted { .. } | Record::Compacted { .. } => Ok(()),
    }
}

/// Returns true if a record only lets whole streams expire. A truncation counts no ages, so it names no time.
fn is_of_expiry(region: &Region, record: &Record) -> bool {
    match record {
        Record::Rule(_, policy) => !policy.rule.has_limit(),
        Record::Deleted { not_before, .. } => {
            *not_before > Stamp::ZERO
                && region.retention_of(record.scope().category()).max_idle_ms.is_some()
        }
        Record::Compacted { .. } => false,
    }
}
