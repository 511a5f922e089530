//! Rules for deleting: a tombstone closes its stream, and retention never takes events away from an aggregate.

use std::collections::BTreeSet;

use super::{Sequencer, Submission};
use crate::aggregate::Definition;
use crate::declared::Declare;
use crate::event::Event;
use crate::planted::{self, Bug};
use crate::refusal::{Invalid, Refusal};
use crate::region::Region;
use crate::retention::{PREFIX, RULES_MAX, Record, TOMBSTONED, is_marker};
use crate::{conflict, prepared, rights};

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
            if stream.starts_with('$') {
                check_own(region, event)?;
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

    fn is_tombstoned(&self, region: &Region, stream: &str) -> bool {
        region.retention().deleted().is_tombstoned(stream)
            || (self.overlay.tombstones.contains_key(stream)
                && !planted::is(Bug::TombstoneOnItsWayMissed))
    }

    /// Returns true if the event resolves a conflict, or moves rights between regions. Otherwise a region with rights in
    /// a closed stream could never leave.
    fn tidies_up(&self, event: &Event) -> bool {
        let own = &self.own.region;
        let steps = || rights::steps(own, &event.stream, &event.payload).unwrap_or_default();
        event.kind == conflict::RESOLVED
            || (event.kind == rights::EVENT_TYPE
                && steps().iter().any(|(share, _)| share.region != *own))
    }
}

/// Checks an event of one of the store's own streams.
fn check_own(region: &Region, Event { stream, kind, payload, .. }: &Event) -> Result<(), Refusal> {
    let refuse = |problem| Err(Refusal::NotNow(Invalid::new("retention", problem, 0, 0)));
    let mut rules = region.retention().rules();
    if kind == Definition::EVENT_TYPE
        && let Some((scope, _)) =
            rules.find(|(scope, _)| Definition::stream_of(scope.category()) == *stream)
    {
        return refuse(format!(
            "{scope} has a rule of retention, and aggregates need all events; clear the rule first"
        ));
    }
    if !stream.starts_with(PREFIX) && !is_marker(kind) {
        return Ok(());
    }
    match Record::read(stream, kind, payload)? {
        Record::Rule(_, rule) if !rule.has_limit() => Ok(()),
        record if region.has_aggregates(record.scope().category()) => refuse(format!(
            "category {} has aggregates, which need all events; only whole streams can be deleted",
            record.scope().category()
        )),
        Record::Rule(scope, _)
            if rules.filter(|(other, _)| **other != scope).count() >= RULES_MAX =>
        {
            refuse(format!(
                "at most {RULES_MAX} rules are allowed; set one for a whole category instead"
            ))
        }
        Record::Rule(..) | Record::Deleted { .. } => Ok(()),
    }
}
