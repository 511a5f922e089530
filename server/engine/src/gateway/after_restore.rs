//! Events that a restored node writes before anything else: a hold on timers, and revocations.
//!
//! A restore cannot add them to the log, because only a running leader knows the numbers that they get.

use std::time::Duration;

use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, Request};
use tokio::time::sleep;

use super::{Call, Gateway};

const TRY_EVERY: Duration = Duration::from_millis(200);
/// Most changes of access in one append.
const CHANGES_AT_ONCE: usize = 100;

impl Gateway {
    /// Stops serving users and firing timers until [`end_restore`](Self::end_restore).
    pub fn begin_restore(&self) {
        self.inner.is_restoring.send_replace(true);
    }

    pub fn end_restore(&self) {
        self.inner.is_restoring.send_replace(false);
    }

    pub(super) fn is_restoring(&self) -> bool {
        *self.inner.is_restoring.borrow()
    }

    /// Waits for [`end_restore`](Self::end_restore). A new voter must wait too, because it knows nothing of the restore.
    pub async fn restored(&self) {
        // The sender lives as long as the gateway.
        let _ = self.inner.is_restoring.subscribe().wait_for(|is| !is).await;
    }

    /// Appends the events, and tries until the region accepts them. Writing them twice does no harm.
    #[anabranch_base::boxed]
    pub async fn append_after_restore(&self, hold: Option<Event>, changes: Vec<Event>) {
        for events in hold.as_slice().chunks(1).chain(changes.chunks(CHANGES_AT_ONCE)) {
            let submission = Submission::from(Request { producer: None, events: events.to_vec() });
            while let Err(failed) =
                self.append(Call::new(self.own_pass(), None), submission.clone().into()).await
            {
                tracing::debug!(error = %failed.error, "the restore is finished later");
                sleep(TRY_EVERY).await;
            }
        }
    }
}
