//! A node that is cut off does not hear of permissions that were taken away. So it serves users only for a limited time.
//!
//! The time is read off the log, so all nodes know it, also after a restart. An idle log says nothing about the present.
//! The leader then appends a heartbeat, which the other regions answer like any event.

use std::time::Duration;

use anabranch_core::atlas::access::HEARTBEAT;
use anabranch_core::region::Region;
use anabranch_core::{Event, Refusal};
use anabranch_shard::{DOUBTS_ITS_LOG_FOR, Shard};
use tokio::time::{Instant, sleep};

use crate::Access;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Number of heartbeats within the limit.
const HEARTBEATS: u32 = 8;

impl Access {
    /// Returns the time for which this node still serves users, if it hears nothing more. `None` if there is no limit.
    pub fn time_left_for_users(&self) -> Option<Duration> {
        let limit = self.gateway.settings().access.as_ref()?.cut_off_limit;
        let known = self.gateway.region(Region::access_known_until)?;
        Some(limit.saturating_sub(Duration::from_millis(
            self.gateway.clock().unix_ms().saturating_sub(known.unix_ms()),
        )))
    }

    /// Returns the reason and the remedy if that time is over, or if a restore has yet to repeat revocations.
    pub fn why_no_users(&self) -> Option<String> {
        if self.gateway.admin().is_restoring() {
            return Some(
                "this node was restored, and serves users once its region accepts appends"
                    .to_owned(),
            );
        }
        self.time_left_for_users()?.is_zero().then(|| format!(
            "this node of {} serves no users, because it has not heard from a majority of the regions within \
             access.cut-off-limit; restore the links, or raise the limit (docs/runbooks/last-region.md)",
            self.gateway.identity().region()
        ))
    }

    pub(super) fn check_in_touch(&self) -> Result<(), Refusal> {
        self.why_no_users().map_or(Ok(()), |why| Err(Refusal::no_leader(why)))
    }

    pub(super) async fn keep_in_touch(&self, limit: Duration) {
        let shard = self.gateway.first_shard();
        let pause = limit / HEARTBEATS;
        let mut last: Option<Instant> = None;
        let mut said = Ok(());
        loop {
            sleep(LOOK_EVERY).await;
            let is_due = |left| limit - left >= pause && !may_fork(shard, left);
            let is_due = self.time_left_for_users().is_some_and(is_due)
                && last.is_none_or(|last| last.elapsed() >= pause);
            if is_due {
                let stream = format!("{HEARTBEAT}-{}", self.gateway.identity().region());
                let event = Event {
                    stream,
                    id: None,
                    kind: "Heartbeat".to_owned(),
                    metadata: Default::default(),
                    payload: Default::default(),
                };
                // Only the leader succeeds.
                last = shard
                    .append_here(Some(Instant::now() + LOOK_EVERY), event.into())
                    .await
                    .ok()
                    .map(|_| Instant::now());
            }
            let now = self.check_in_touch();
            match &now {
                _ if now == said => {}
                Ok(()) => tracing::info!("this node serves users again"),
                Err(why) => tracing::error!("{why}"),
            }
            said = now;
        }
    }
}

/// Returns true if a heartbeat could fork a log that was rolled back, and can wait. It cannot if another region would
/// answer it, and users are about to be refused.
fn may_fork(shard: &Shard, left: Duration) -> bool {
    let awaited = shard.awaited_since_start().len();
    let others = shard.region(|region| region.members().len().saturating_sub(1));
    awaited > 0 && (awaited == others || left > DOUBTS_ITS_LOG_FOR)
}
