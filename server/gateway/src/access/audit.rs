//! The audit log.
//!
//! A change is recorded *before* it is made, so no crash leaves a change without its record. Refusals are counted in
//! memory and written later, at a limited rate, because anybody can cause them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anabranch_core::atlas::access::{AUDIT, AUDIT_ALLOWED};
use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, Request};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;

use super::Pass;
use crate::{Access, Call, Failed};

/// Time in which a node earns the right to write one more record that has waited.
const WRITE_EVERY: Duration = Duration::from_secs(1);
/// Largest number of such rights that a node saves up.
const BURST: usize = 300;
/// Largest number of different records that wait, for each outcome. Further ones are only counted.
const WAITING_MAX: usize = 100;
/// Longest time for an append to the audit log that no caller depends on.
const WRITE_WITHIN: Duration = Duration::from_secs(1);
/// Characters of an action in a record.
const ACTION_TOLD: usize = 1_000;

/// Type of the event of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The change is about to be made.
    Allowed,
    /// A change that was allowed was not acknowledged.
    Failed,
    Denied,
    NotLoggedIn,
}

impl Outcome {
    fn kind(self) -> &'static str {
        match self {
            Self::Allowed => AUDIT_ALLOWED,
            Self::Failed => "Failed",
            Self::Denied => "Denied",
            Self::NotLoggedIn => "NotLoggedIn",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    outcome: Outcome,
    user: Option<String>,
    from: Option<IpAddr>,
    action: String,
}

impl Record {
    pub(super) fn new(
        outcome: Outcome,
        user: Option<&str>,
        from: Option<IpAddr>,
        action: &str,
    ) -> Self {
        Self {
            outcome,
            user: user.map(str::to_owned),
            from,
            action: format!("{action:.ACTION_TOLD$}"),
        }
    }
}

/// Records that wait, each with the number of times that it has happened.
#[derive(Default)]
pub(super) struct Audit {
    waiting: Mutex<BTreeMap<Record, u64>>,
    not_logged_in: AtomicU64,
    denied: AtomicU64,
}

impl Audit {
    pub(super) fn note(&self, record: Record) {
        self.not_logged_in
            .fetch_add((record.outcome == Outcome::NotLoggedIn).into(), Ordering::Relaxed);
        self.denied.fetch_add((record.outcome == Outcome::Denied).into(), Ordering::Relaxed);
        self.queue(record, 1);
    }

    fn queue(&self, record: Record, times: u64) {
        let mut waiting = self.waiting.lock();
        let has_room = waiting.contains_key(&record)
            || waiting.keys().filter(|other| other.outcome == record.outcome).count() < WAITING_MAX;
        let record = if has_room {
            record
        } else {
            Record::new(record.outcome, None, None, "too many to name")
        };
        *waiting.entry(record).or_default() += times;
    }
}

impl Access {
    /// Returns the numbers of refused log-ins and of denied calls since the start.
    pub fn access_refused(&self) -> [(&'static str, u64); 2] {
        let Audit { not_logged_in, denied, .. } = &*self.door().audit;
        [
            ("not-logged-in", not_logged_in.load(Ordering::Relaxed)),
            ("denied", denied.load(Ordering::Relaxed)),
        ]
    }

    /// Records a change of nodes or regions, and makes it. It may be the repair of a region that takes no appends. So it
    /// goes ahead even if its record has to wait.
    pub async fn audited<T>(
        &self,
        pass: &Pass,
        action: &str,
        change: impl Future<Output = Result<T, tonic::Status>>,
    ) -> Result<T, tonic::Status> {
        if self.gateway.settings().access.is_none() {
            return change.await;
        }
        tracing::info!(user = pass.name(), action, "an operator asks for a change");
        self.write_or_queue(vec![(pass.record(Outcome::Allowed, action), 1)]).await;
        change.await.inspect_err(|failed| self.note_failure(pass, action, failed.message()))
    }

    pub(crate) fn note_failure(&self, pass: &Pass, action: &str, why: &str) {
        self.door().audit.note(pass.record(Outcome::Failed, &format!("{action}: {why}")));
    }

    /// Appends records. The future is boxed, because an append may call this in turn.
    pub(super) fn write_audit<'a>(
        &'a self,
        records: &'a [(Record, u64)],
        within: Duration,
    ) -> BoxFuture<'a, Result<(), Failed>> {
        let event = move |(Record { outcome, user, from, action }, times): &(Record, u64)| {
            Event {
            stream: format!("{AUDIT}-{}", self.gateway.identity().region()),
            id: None,
            kind: outcome.kind().to_owned(),
            metadata: BTreeMap::new(),
            payload: json!({ "user": user, "from": from, "node": self.gateway.identity().node().0, "action": action, "times": times }).to_string().into(),
        }
        };
        Box::pin(async move {
            for some in
                records.chunks(self.gateway.settings().limits.append_events.min(WAITING_MAX))
            {
                let request = Request { producer: None, events: some.iter().map(event).collect() };
                let submission = Submission::from(request);
                self.gateway
                    .appends()
                    .submit(Call::new(self.own_pass(), Some(within)).checked(), submission.into())
                    .await?;
            }
            Ok(())
        })
    }

    /// Returns the number of records that were written.
    async fn write_or_queue(&self, records: Vec<(Record, u64)>) -> usize {
        if self.write_audit(&records, WRITE_WITHIN).await.is_ok() {
            return records.len();
        }
        records.into_iter().for_each(|(record, times)| self.door().audit.queue(record, times));
        0
    }

    pub(super) async fn keep_audit(&self) {
        let mut spent: usize = 0;
        loop {
            sleep(WRITE_EVERY).await;
            spent = spent.saturating_sub(1);
            if spent < BURST {
                let records = std::mem::take(&mut *self.door().audit.waiting.lock());
                spent += self.write_or_queue(records.into_iter().collect()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_is_counted_in_bounded_memory_and_leaves_room_for_changes() {
        let audit = Audit::default();
        for nth in 0..1_000 {
            audit.note(Record::new(Outcome::Denied, None, None, &nth.to_string()));
        }
        let change = Record::new(Outcome::Allowed, Some("ann"), None, "park us");
        audit.note(change.clone());
        let waiting = audit.waiting.lock();
        assert_eq!(
            (waiting.len(), waiting.values().sum(), waiting[&change]),
            (WAITING_MAX + 2, 1_001, 1)
        );
    }
}
