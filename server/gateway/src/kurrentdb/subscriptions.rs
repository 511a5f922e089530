//! Persistent subscriptions. Each is a consumer group, with a stream for the updates of its settings.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::groups::{Group, Reason, Why};
use anabranch_core::region::Region;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Dot, Event, Refusal};
use anabranch_views::read::{Snapshot, first_revision_from, first_uncovered, newest, revisions};
use anabranch_views::retention::before_revision;
use bytes::Bytes;
use tokio::time::Instant;
use tonic::Status;

use super::Streams;
use super::error::{plain, unreadable};
use crate::{AppendError, Call};

/// Start of a subscription's group, and the number of its updates.
pub type Version = (u64, u64);

/// Returns the stream with the updates of a subscription. One that is created anew has another stream.
pub fn updates_of(group: &Group) -> String {
    format!("$subscription-{:016x}", group.start())
}

fn version_of(region: &Region, group: &Group) -> Version {
    (group.start(), revisions(region, &updates_of(group)))
}

impl Streams {
    /// Returns the group of this name that this node holds.
    pub fn group(&self, name: &str) -> Option<Group> {
        self.gateway.region(|region| region.groups().named(name).ok().cloned())
    }

    /// Does the same as [`group`](Self::group), after a wait for one that is on its way.
    pub async fn await_group(&self, name: &str) -> Result<Option<Group>, Status> {
        self.gateway.groups().await_group(self.gateway.first_shard(), name).await?;
        Ok(self.group(name))
    }

    /// Returns the names of all groups.
    pub fn group_names(&self) -> Vec<String> {
        self.gateway.region(|region| region.groups().iter().map(|(name, _)| name.clone()).collect())
    }

    /// Returns the number for the next start or deletion of a group, and true if that group exists.
    pub fn next_number(&self, name: &str) -> (u32, bool) {
        self.gateway.region(|region| {
            (region.groups().next_number(name), region.groups().named(name).is_ok())
        })
    }

    /// Returns the version of a subscription, and its newest update.
    pub async fn newest_update(&self, group: &Group) -> Result<(Version, Option<Bytes>), Status> {
        let version = self.gateway.region(|region| version_of(region, group));
        if version.1 == 0 {
            return Ok((version, None));
        }
        let (store, stream) = (self.state().store().clone(), updates_of(group));
        Ok((
            version,
            blocking(move || newest(&store, &stream, version.1)).await.map_err(unreadable)?,
        ))
    }

    /// Waits until a subscription is updated, reset or deleted.
    pub async fn await_change(&self, name: &str, version: Version) {
        let is_same = |region: &Region| {
            region.groups().named(name).is_ok_and(|group| version_of(region, group) == version)
        };
        let until = Instant::now() + Duration::from_secs(u32::MAX.into());
        self.await_state(until, |region| !is_same(region)).await;
    }

    /// Returns the events that this node holds.
    pub fn frontier(&self) -> Context {
        self.state().frontier()
    }

    /// Returns the events of a stream before a revision, and true if the stream has not reached it.
    pub async fn before(&self, stream: &str, revision: u64) -> Result<(Context, bool), Status> {
        let end = self.gateway.region(|region| revisions(region, stream));
        let (state, stream) = (Arc::clone(self.state()), stream.to_owned());
        let cut = blocking(move || before_revision(&*state, &stream, revision.min(end))).await;
        Ok((cut.map_err(unreadable)?, revision > end))
    }

    /// Returns the numbers of events that a group has passed, and that there are: in a stream, or else in the log.
    pub async fn progress(
        &self,
        group: &Group,
        stream: Option<String>,
    ) -> Result<[u64; 2], Status> {
        let (state, passed) = (Arc::clone(self.state()), group.skip(&Context::new()));
        let counts = blocking(move || {
            let snapshot = Snapshot::of(&*state);
            let next = first_uncovered(state.store(), &snapshot, &passed)?;
            let Some(stream) = stream else { return Ok([next, snapshot.position]) };
            let end = state.region(|region| revisions(region, &stream));
            Ok([first_revision_from(state.store(), &stream, end, next)?, end])
        });
        counts.await.map_err(unreadable)
    }

    /// Returns true if the last failed attempt of an event ended with its connection.
    pub fn was_lost(&self, group: &str, dot: &Dot) -> bool {
        self.gateway.region(|region| {
            region.groups().named(group).is_ok_and(|group| {
                group
                    .failing()
                    .any(|(one, failed)| one == dot && failed.reason == Reason::ClientGone)
            })
        })
    }

    /// Appends a record about a subscription, and waits until this node holds it. Returns false if the group has changed
    /// since the record was made.
    pub async fn record(&self, call: Call, event: Event) -> Result<bool, Status> {
        let deadline = self.deadline(&call);
        match self.gateway.appends().submit(call, Submission::from(event).into()).await {
            Ok(appended) => {
                self.await_written(&appended.token.context, deadline).await.map(|()| true)
            }
            Err(failed) if matches!(&*failed.error, AppendError::Refused(Refusal::Group(refused)) if refused.why == Why::Outdated) => {
                Ok(false)
            }
            Err(failed) => Err(plain(failed.into())),
        }
    }
}
