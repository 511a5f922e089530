//! The leader enforces the rules of retention.

mod current;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_core::declared::names_of;
use anabranch_core::names::Categories;
use anabranch_core::retention::{Record, RetentionPolicy, Scope};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_views::retention::{GroupTidier, Sweeper};
use tokio::time::{Instant, sleep};

use super::{rest, step};
use crate::Shard;
use crate::lead::append::AppendError;

/// Pause between two sweeps.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// Number of records that wait together for the other regions.
const RECORDS_AT_ONCE: usize = 64;
/// Longest time for the append of one record.
const APPEND_WITHIN: Duration = Duration::from_secs(5);

impl Shard {
    /// Deletes what the rules and the settings of topics no longer keep, while this node leads. Never returns.
    ///
    /// Operators see the rules of the `first` shard. So nothing is deleted by a rule that differs from those.
    #[anabranch_base::boxed]
    pub async fn enforce_retention(self, first: Shard) {
        tokio::join!(self.enforce_rules(first), self.tidy_groups(), self.clean_topics());
    }

    async fn enforce_rules(&self, first: Shard) {
        let mut sweeper = Sweeper::default();
        loop {
            sleep(SWEEP_EVERY).await;
            if !self.awaited_since_start().is_empty() {
                continue;
            }
            let has_work = self.region(|region| {
                region.inactive().is_none() && region.retention().rules().next().is_some()
            });
            if has_work && self.leads() {
                sweeper = self.sweep(sweeper, &first).await.unwrap_or_else(|error| {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "retention could not delete old events, and will try again"
                    );
                    Sweeper::default()
                });
            }
        }
    }

    async fn tidy_groups(&self) {
        let mut tidiers = BTreeMap::new();
        loop {
            sleep(SWEEP_EVERY).await;
            if !self.awaited_since_start().is_empty() {
                continue;
            }
            let mut known = std::mem::take(&mut tidiers);
            for (name, has_failures) in self.groups_to_tidy() {
                let mut tidier: GroupTidier = known.remove(&name).unwrap_or_default();
                if has_failures || tidier.may_have_gap(&**self.state(), &name) {
                    self.tidy_group(&name, &mut tidier).await;
                }
                tidiers.insert(name, tidier);
            }
        }
    }

    /// Returns the groups that a deletion or a new filter may concern, if this node leads. Says of each if it has failed events.
    fn groups_to_tidy(&self) -> Vec<(String, bool)> {
        let leads = self.leads();
        self.region(|region| {
            let has_deleted = !region.retention().deleted().is_empty();
            let groups = region.groups().iter();
            let groups =
                groups.filter(|(_, group)| leads && (has_deleted || !group.former().is_empty()));
            groups.map(|(name, group)| (name.clone(), group.failures().next().is_some())).collect()
        })
    }

    /// Lets a group notice deletions. After a failure, the next call tries again.
    pub async fn tidy_group(&self, group: &str, tidier: &mut GroupTidier) {
        let state = Arc::clone(self.state());
        let name = group.to_owned();
        let (mut used, found, _) =
            step(std::mem::take(tidier), move |tidier| tidier.records(&*state, &name)).await;
        let records = found.inspect_err(
            |error| tracing::warn!(group, %error, "the events of a group cannot be read"),
        );
        for record in records.unwrap_or_default() {
            let deadline = Instant::now() + APPEND_WITHIN;
            if let Err(error) = self.append_here(Some(deadline), record.into()).await {
                tracing::debug!(group, %error, "the group learns of deleted events later");
                used = GroupTidier::default();
                break;
            }
        }
        *tidier = used;
    }

    fn rules_of(&self, category: &str) -> Vec<(Scope, RetentionPolicy)> {
        self.region(|region| {
            let rules = region.retention().rules();
            let rules = rules.filter(|(scope, _)| Categories::of(scope.category()).has(category));
            rules.map(|(scope, rule)| (scope.clone(), rule)).collect()
        })
    }

    async fn sweep(&self, sweeper: Sweeper, first: &Shard) -> anyhow::Result<Sweeper> {
        let state = Arc::clone(self.state());
        let Some(now_ms) = self.trusted_unix_ms() else { return Ok(sweeper) };
        let (mut sweeper, (), mut work) =
            step(sweeper, move |sweeper| sweeper.begin(&*state, now_ms)).await;
        let mut differs = false;
        let mut records = Vec::new();
        while !sweeper.is_done() {
            sleep(rest::usual(work)).await;
            let state = Arc::clone(self.state());
            let found;
            (sweeper, found, work) = step(sweeper, move |sweeper| sweeper.step(&*state)).await;
            if let Some(record) = found {
                let category = record.scope().category();
                if first.id() == self.id() || first.rules_of(category) == self.rules_of(category) {
                    records.push((record, sweeper.expectations().to_vec()));
                } else {
                    tracing::warn!(shard = %self.id(), category, "nothing is deleted, because shard 0 has other \
                        retention policies; if that stays so, set them again");
                    differs = true;
                }
            }
            if (sweeper.is_done() || records.len() == RECORDS_AT_ONCE)
                && !self.record_all(std::mem::take(&mut records), &sweeper, now_ms).await?
            {
                return Ok(Sweeper::default());
            }
        }
        if let Some((scope, error)) = sweeper.take_unread() {
            let error = format!("{:#}", anyhow::Error::from(error));
            tracing::warn!(%scope, error, "retention cannot read some events, so they stay for now");
        }
        // A sweeper takes what it has found for deleted.
        Ok(if differs { Sweeper::default() } else { sweeper })
    }

    /// Appends records once the policies are known to be current. Returns false if the sweep has to begin again.
    async fn record_all(
        &self,
        records: Vec<(Record, Vec<Expectation>)>,
        sweeper: &Sweeper,
        now_ms: u64,
    ) -> anyhow::Result<bool> {
        let deletes = |record: &&Record| match record {
            Record::Deleted { cuts, .. } => cuts.iter().any(|(_, cut)| !cut.is_empty()),
            _ => true,
        };
        if let Some(first) = records.iter().map(|(record, _)| record).find(deletes)
            && !self.await_current(first.scope(), now_ms).await?
        {
            return Ok(false);
        }
        for (record, ends) in &records {
            if !self.record(record, ends, sweeper, now_ms).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Appends a record, unless a policy has changed, or a stream has got an event just before it would have expired.
    async fn record(
        &self,
        record: &Record,
        ends: &[Expectation],
        sweeper: &Sweeper,
        now_ms: u64,
    ) -> anyhow::Result<bool> {
        loop {
            // A rule that has just been lifted must delete nothing more. So no record of one may come between.
            let rules = self.region(|region| {
                let names = names_of(record.scope().category()).map(Scope::Category);
                let heads =
                    names.map(|scope| scope.records()).enumerate().filter_map(|(nth, stream)| {
                        let head = region.stream(&stream).map(|head| head.next_revision - 1);
                        let expected = head.map_or(Expected::NoStream, Expected::Revision);
                        (nth == 0 || head.is_some()).then_some(Expectation { stream, expected })
                    });
                sweeper.is_current(region).then(|| Vec::from_iter(heads))
            });
            let Some(mut expectations) = rules else { return Ok(false) };
            expectations.extend_from_slice(ends);
            let submission =
                Submission { expectations, regional_checks: true, ..record.event().into() };
            match self.append_here(Some(Instant::now() + APPEND_WITHIN), submission).await {
                Err(AppendError::Refused(Refusal::WrongRevision { found, .. })) => {
                    if found.iter().any(|wrong| !wrong.expectation.stream.starts_with('$')) {
                        return Ok(false);
                    }
                }
                Err(error) => return Err(error.into()),
                Ok(appended) => {
                    let is_in_time = appended.receipt.stamp.unix_ms() >= now_ms;
                    anyhow::ensure!(is_in_time, "this node's clock has gone back");
                    return Ok(true);
                }
            }
        }
    }
}
