//! Events that a restored node writes before anything else: a hold on timers, revocations, and the jumps of Kafka's offsets.
//!
//! A restore cannot add them to the log, because only a running leader knows the numbers that they get.

use std::time::Duration;

use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, Region, Request};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use crate::topics::restores::jumps_after_restore;
use crate::{Admin, Call};

const TRY_EVERY: Duration = Duration::from_millis(200);
/// Longest search for a waiting timer in one shard, while users wait.
const SEARCH_WITHIN: Duration = Duration::from_secs(20);
/// Most changes of access in one append.
const CHANGES_AT_ONCE: usize = 100;

impl Admin {
    /// Stops serving users and firing timers until [`end_restore`](Self::end_restore).
    pub fn begin_restore(&self) {
        self.gateway.inner.is_restoring.send_replace(true);
    }

    pub fn end_restore(&self) {
        self.gateway.inner.is_restoring.send_replace(false);
    }

    pub(crate) fn is_restoring(&self) -> bool {
        *self.gateway.inner.is_restoring.borrow()
    }

    /// Waits for [`end_restore`](Self::end_restore). A new voter must wait too, because it knows nothing of the restore.
    pub async fn restored(&self) {
        // The sender lives as long as the gateway.
        let _ = self.gateway.inner.is_restoring.subscribe().wait_for(|is| !is).await;
    }

    /// Returns false if no timer waits in any shard. Waits until this node, the only voter, has applied its logs.
    #[anabranch_base::boxed]
    pub async fn may_have_timers(&self) -> bool {
        for shard in self.gateway.shards().iter() {
            let mut leadership = shard.raft().leadership();
            let is_ready = leadership.wait_for(|leadership| leadership.ready).await.is_ok();
            let deadline = Instant::now() + SEARCH_WITHIN;
            if !is_ready || shard.has_waiting_timer(deadline, |_, _| true).await != Some(false) {
                return true;
            }
        }
        false
    }

    /// Lets the offsets of the log topics jump, once this node has admitted its region. Lost records have had the next ones.
    #[anabranch_base::boxed]
    pub async fn jump_offsets(&self) {
        for shard in self.gateway.shards().iter() {
            while !shard.leads() || shard.region(Region::is_restoring) {
                sleep(TRY_EVERY / 10).await;
            }
            let jumps = shard.region(jumps_after_restore);
            stream::iter(jumps)
                .for_each_concurrent(CHANGES_AT_ONCE, |jump| self.insist(vec![jump]))
                .await;
        }
    }

    /// Appends the events. Writing them twice does no harm.
    #[anabranch_base::boxed]
    pub async fn append_after_restore(&self, hold: Option<Event>, changes: Vec<Event>) {
        for events in hold.as_slice().chunks(1).chain(changes.chunks(CHANGES_AT_ONCE)) {
            self.insist(events.to_vec()).await;
        }
    }

    /// Tries an append until the region accepts it.
    async fn insist(&self, events: Vec<Event>) {
        let submission = Submission::from(Request { producer: None, events });
        let call = Call::new(self.gateway.access().own_pass(), None);
        let appends = self.gateway.appends();
        while let Err(failed) = appends.submit(call.clone(), submission.clone().into()).await {
            tracing::debug!(error = %failed.error, "the restore is finished later");
            sleep(TRY_EVERY).await;
        }
    }
}
