//! Permission for an append, and its record in the audit log.

use std::sync::Arc;

use anabranch_core::atlas::access::{AUDIT, Change, Need, SETTINGS_MAX, STREAM, Streams, Verb};
use anabranch_core::event::category;
use anabranch_core::happened::RECOVERED_KEY;
use anabranch_core::planted::{self, Bug};
use anabranch_core::prepared::STAGED_PREFIX;
use anabranch_core::query::Within;
use anabranch_core::refusal::Invalid;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, Refusal, groups, retention, timer};
use anabranch_shard::Shard;
use tokio::time::{Instant, timeout_at};

use super::Pass;
use super::audit::Outcome;
use crate::groups::dispatch::refused_failures;
use crate::{Access, Append, AppendError, Call, Failed};

impl Access {
    /// Refuses an append that the caller may not make. Records the changes in it, and returns their words.
    pub(crate) async fn permit(
        &self,
        shard: &Shard,
        call: &Call,
        append: &Append,
        deadline: Instant,
    ) -> Result<Vec<String>, Failed> {
        let Submission { request, expectations, condition, .. } = &append.submission;
        call.pass.check_appends(&request.events)?;
        // It would mark the append as a commit, which no residency rule refuses.
        if expectations.iter().any(|on| on.stream.starts_with(STAGED_PREFIX)) {
            let problem = "name staged batches, which only their coordinator may do";
            return Err(Invalid::of("expectations", problem).into());
        }
        // A wrong expectation tells the revision of its stream.
        let may_change = |stream| {
            let stream = retention::settings_of(stream).unwrap_or(stream);
            [Verb::Append, Verb::Delete].into_iter().any(|verb| call.pass.may_on(verb, stream))
        };
        for on in expectations.iter().filter(|on| !may_change(&on.stream)) {
            call.pass.check_on(Verb::Read, &on.stream)?;
        }
        if let Some(condition) = condition {
            call.pass.check_within(&condition.within)?;
            if !condition.fits_permissions() {
                let problem = "is the cursor of a read with fewer permissions, which may have passed over matching events; read the streams of the condition again from the start";
                return Err(Invalid::of("condition.after", problem).into());
            }
        }
        let mut actions = Vec::new();
        for event in request.events.iter().filter(|event| event.is_of_the_store()) {
            check_own(shard, event)?;
            if self.gateway.settings().access.is_none() {
                continue;
            }
            if groups::name_in(&event.stream).is_some() {
                self.gateway.appends().await_seen(append, deadline).await?;
            }
            let Need { rules, audit } = shard.region(|region| Need::of(region.groups(), event))?;
            rules.iter().try_for_each(|rule| call.pass.check(rule))?;
            actions.extend(audit);
        }
        for event in &request.events {
            if let Some(name) = groups::name_in(&event.stream)
                && let Ok(groups::Record::Settled(settled)) =
                    groups::Record::read(&event.kind, &event.payload)
                && let Some((dot, why)) = refused_failures(shard, name, &settled).await?.pop_first()
            {
                return Err(Refusal::from(why.of(name, Some(&dot))).into());
            }
        }
        if !actions.is_empty() && !planted::is(Bug::ChangeNotAudited) {
            call.pass.charge_records(actions.len())?;
            let records: Vec<_> = actions
                .iter()
                .map(|action| (call.pass.record(Outcome::Allowed, action), 1))
                .collect();
            self.write_audit(&records, deadline.saturating_duration_since(Instant::now()))
                .await
                .map_err(|failed| match *failed.error {
                    AppendError::Refused(refusal) => refusal,
                    // Only the record is in doubt.
                    error => {
                        Refusal::no_leader(format!("the audit log cannot be written: {error}"))
                    }
                })?;
        }
        Ok(actions)
    }

    /// Waits, at the leader of a shard, until this node has the changes of users that it has heard of. It may not lead their shard.
    pub(crate) async fn await_users(
        &self,
        shard: &Shard,
        call: &Call,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let users = self.gateway.first_shard();
        if shard.id() == users.id() || call.pass.version().is_none() {
            return Ok(());
        }
        let committed = users.raft().committed_by_quorum();
        let mut applied = users.state().applied();
        let waited =
            timeout_at(deadline, applied.wait_for(|applied| applied.index >= committed)).await;
        if waited.is_ok_and(|applied| applied.is_ok()) && users.raft().is_in_touch() {
            Ok(())
        } else {
            Err(Refusal::no_leader("this node is behind in shard 0, which holds the permissions"))
        }
    }

    /// Refuses, at the leader, an append that was permitted by old settings. A follower may be far behind, and a new leader
    /// may not have applied its whole log yet. The client's next attempt is checked anew.
    pub(crate) fn check_current(&self, shard: &Shard, call: &Call) -> Result<(), Refusal> {
        if call.pass.version().is_none() || planted::is(Bug::OldPermissionCounts) {
            return Ok(());
        }
        let is_ready = shard.leads();
        let newest = self.gateway.region(|region| region.access().version());
        let is_old = !is_ready
            || call.checked_by_version.is_some_and(|version| version < newest)
            || self.renew(&mut Arc::clone(&call.pass))?;
        if is_old {
            Err(Refusal::no_leader(
                "the permissions may have changed since the append was checked; call again",
            ))
        } else {
            Ok(())
        }
    }
}

/// Checks the rules that hold for every caller, also while access control is off.
fn check_own(shard: &Shard, event: &Event) -> Result<(), Invalid> {
    // A recovered record needs an administrator, stays marked, and gets an audit record of its own.
    if category(&event.stream) == AUDIT && !event.metadata.contains_key(RECOVERED_KEY) {
        return Err(Invalid::of(
            "events.stream",
            "belongs to the audit log; clients cannot append to it",
        ));
    }
    let is_replayed = [timer::FIRED, timer::DROPPED].contains(&&*event.kind)
        && event.metadata.contains_key(RECOVERED_KEY);
    if event.stream.starts_with(timer::PREFIX) && !timer::is_of_clients(&event.kind) && !is_replayed
    {
        let problem = "belongs to a timer, which clients can only schedule or cancel";
        return Err(Invalid::of("events.stream", problem));
    }
    if event.stream == STREAM {
        let change = Change::read(&event.payload)?;
        if !shard.region(|region| region.access().has_room_for(&change)) {
            return Err(Invalid::new(
                "changes",
                format!("at most {SETTINGS_MAX} settings are allowed"),
                SETTINGS_MAX as u64,
                0,
            ));
        }
    }
    Ok(())
}

impl Pass {
    /// Refuses unless the caller may read all streams of a condition. A failed condition names an event, and a cursor
    /// passes over the events that its reader may not see.
    pub fn check_within(&self, within: &Within) -> Result<(), Refusal> {
        self.check(&Verb::Read.on(match within.clone() {
            Within::All => Streams::ALL,
            Within::Category(name) => Streams::Category(name),
            Within::Stream(name) => Streams::Stream(name),
        }))
    }

    /// Refuses unless the caller may append these events. Passes over the store's own events.
    pub(crate) fn check_appends(&self, events: &[Event]) -> Result<(), Refusal> {
        events
            .iter()
            .filter(|event| !event.is_of_the_store())
            .try_for_each(|event| self.check_on(Verb::Append, &event.stream))
    }
}
