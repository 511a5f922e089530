//! The leader enforces the rules of retention.

mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_core::retention::{RetentionPolicy, Scope};
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_views::retention::{GroupTidier, Sweeper};
use tokio::time::{Instant, sleep};

use super::upkeep::step;
use super::{AppendError, Shard, rest};

/// Pause between two sweeps.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// Longest time for the append of one record.
const APPEND_WITHIN: Duration = Duration::from_secs(5);

impl Shard {
    /// Deletes what the rules and the settings of topics no longer keep, while this node leads. Never returns.
    ///
    /// Operators see the rules of the `first` shard. So nothing is deleted by a rule that differs from those.
    #[anabranch_base::boxed]
    pub async fn enforce_retention(self, first: Shard) {
        tokio::join!(self.enforce_rules(first), self.clean_topics());
    }

    async fn enforce_rules(&self, first: Shard) {
        let mut sweeper = Sweeper::default();
        let mut tidiers = BTreeMap::new();
        loop {
            sleep(SWEEP_EVERY).await;
            if !self.awaited_since_start().is_empty() {
                continue;
            }
            let has_work = self.state().region(|region| {
                region.inactive().is_none() && region.retention().rules().next().is_some()
            });
            if has_work && self.raft().leadership().borrow().ready {
                sweeper = self.sweep(sweeper, &first).await.unwrap_or_else(|error| {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "retention could not delete old events, and will try again"
                    );
                    Sweeper::default()
                });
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
        let leads = self.raft().leadership().borrow().ready;
        self.state().region(|region| {
            let has_deleted = !region.retention().deleted().is_empty();
            let groups = region.groups().iter();
            let groups =
                groups.filter(|(_, group)| leads && (has_deleted || !group.former().is_empty()));
            groups.map(|(name, group)| (name.clone(), group.failures().next().is_some())).collect()
        })
    }

    /// Lets a group notice deletions. After a failure, the next call tries again.
    pub(crate) async fn tidy_group(&self, group: &str, tidier: &mut GroupTidier) {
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
        self.state().region(|region| {
            let rules =
                region.retention().rules().filter(|(scope, _)| scope.category() == category);
            rules.map(|(scope, rule)| (scope.clone(), rule)).collect()
        })
    }

    async fn sweep(&self, sweeper: Sweeper, first: &Shard) -> anyhow::Result<Sweeper> {
        let state = Arc::clone(self.state());
        let Some(now_ms) = self.trusted_unix_ms() else { return Ok(sweeper) };
        let (mut sweeper, (), mut work) =
            step(sweeper, move |sweeper| sweeper.begin(&*state, now_ms)).await;
        let mut differs = false;
        while !sweeper.is_done() {
            sleep(rest::usual(work)).await;
            let state = Arc::clone(self.state());
            let found;
            (sweeper, found, work) = step(sweeper, move |sweeper| sweeper.step(&*state)).await;
            let Some(record) = found else { continue };
            let category = record.scope().category();
            if first.id() != self.id() && first.rules_of(category) != self.rules_of(category) {
                tracing::warn!(shard = %self.id(), category, "nothing is deleted, because shard 0 has other \
                    retention policies; if that stays so, set them again");
                differs = true;
                continue;
            }
            // A rule that has just been lifted must delete nothing more. So no other record may come between.
            loop {
                let stream = record.scope().records();
                let head = self
                    .state()
                    .region(|region| region.stream(&stream).filter(|_| sweeper.is_current(region)));
                let Some(head) = head else { return Ok(Sweeper::default()) };
                let expected = Expected::Revision(head.next_revision - 1);
                let mut expectations = vec![Expectation { stream: stream.clone(), expected }];
                expectations.extend_from_slice(sweeper.expectations());
                let submission =
                    Submission { expectations, regional_checks: true, ..record.event().into() };
                match self.append_here(Some(Instant::now() + APPEND_WITHIN), submission).await {
                    Err(AppendError::Refused(Refusal::WrongRevision { found, .. })) => {
                        // A stream has got an event just before it would have expired.
                        if found.iter().any(|wrong| wrong.expectation.stream != stream) {
                            return Ok(Sweeper::default());
                        }
                    }
                    Err(error) => return Err(error.into()),
                    Ok(appended) => {
                        let is_in_time = appended.receipt.stamp.unix_ms() >= now_ms;
                        anyhow::ensure!(is_in_time, "this node's clock has gone back");
                        break;
                    }
                }
            }
        }
        if let Some((scope, error)) = sweeper.take_unread() {
            let error = format!("{:#}", anyhow::Error::from(error));
            tracing::warn!(%scope, error, "retention cannot read some events, so they stay for now");
        }
        // A sweeper takes what it has found for deleted.
        Ok(if differs { Sweeper::default() } else { sweeper })
    }
}
