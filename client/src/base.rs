//! The region in which calls start: a client leaves its own when it fails, and returns once it is healthy.

use std::sync::Arc;
use std::time::Duration;

use anabranch_core::Context;
use anabranch_proto::convert::Role;
use anabranch_proto::v1::StatusResponse;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::breaker::Breaker;
use crate::client::Client;

/// Time between two checks of the own region, and so the longest time that it may be behind.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Region where a client's calls start: its own, or the one that it has moved to.
pub(crate) struct Base {
    home: usize,
    present: Mutex<usize>,
    /// One permit, which a running check holds.
    check: Arc<Semaphore>,
    pub(crate) breaker: Mutex<Breaker>,
}

impl Base {
    pub(crate) fn new(home: usize) -> Self {
        Self {
            home,
            present: Mutex::new(home),
            check: Arc::new(Semaphore::new(1)),
            breaker: Mutex::default(),
        }
    }
    pub(crate) fn home(&self) -> usize {
        self.home
    }
    pub(crate) fn is_away(&self) -> bool {
        *self.present.lock() != self.home
    }
    /// Notes that a call succeeded in `region` after it had left `failed`. A client that has left `failed` before only goes home.
    pub(crate) fn settled(&self, failed: usize, region: usize) {
        if failed != region {
            let mut present = self.present.lock();
            if *present == failed || region == self.home {
                *present = region;
            }
        }
    }
}

impl Client {
    /// Returns the region to start a call in. If the client has moved, this also checks its own region in the
    /// background. So no call is put at risk to find out, and an idle client sends nothing.
    pub(crate) fn first_region(&self) -> usize {
        let base = self.base();
        let present = *base.present.lock();
        if present != base.home
            && let Ok(permit) = Arc::clone(&base.check).try_acquire_owned()
            && let Ok(runtime) = Handle::try_current()
        {
            let client = self.clone();
            runtime.spawn(async move {
                client.return_if_healthy().await;
                drop(permit);
            });
        }
        present
    }

    /// Lets calls start in the region after `failed`.
    pub(crate) fn leave(&self, failed: usize) {
        let mut present = self.base().present.lock();
        if *present == failed {
            *present = (failed + 1) % self.regions().len();
        }
    }

    async fn return_if_healthy(&self) {
        let seen = self.session().seen();
        tokio::time::sleep(CHECK_EVERY).await;
        // Only the leader knows if its disk is full, or its clock is wrong.
        let Ok(status) = self.leaders_view(self.options().timeout).await else { return };
        if is_healthy(status, &seen) {
            *self.base().present.lock() = self.base().home;
        }
    }
}

/// Returns true if a region accepts appends, follows the global order, and holds `seen`.
fn is_healthy(status: StatusResponse, seen: &Context) -> bool {
    let is_writing = is_writing(&status);
    let held = status.frontier.and_then(|held| Context::try_from(held).ok());
    is_writing && held.is_some_and(|held| held.covers(seen))
}

/// Returns true if a region accepts appends, and follows the global order.
pub(crate) fn is_writing(status: &StatusResponse) -> bool {
    let own = status.regions.iter().find(|region| region.region == status.region);
    status.leader != 0 && own.is_some_and(|own| own.is(Role::Member) && !own.held)
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Incarnation, Origin, Seq, ShardId};
    use anabranch_proto::v1::RegionStatus;

    use super::*;

    #[test]
    fn a_region_is_healthy_if_it_writes_and_has_caught_up() {
        let us = Origin {
            region: "us".parse().unwrap(),
            incarnation: Incarnation(1),
            shard: ShardId(0),
        };
        let up_to = |seq| Context::from_iter([(us.clone(), Seq(seq))]);
        for (leader, part, held, seq, healthy) in [
            (1, "member", false, 5, true),
            (0, "member", false, 5, false),
            (1, "standby", false, 5, false),
            (1, "member", true, 5, false),
            (1, "member", false, 4, false),
        ] {
            let regions = vec![RegionStatus { part: part.to_owned(), held, ..Default::default() }];
            let frontier = Some((&up_to(seq)).into());
            let status = StatusResponse { leader, regions, frontier, ..Default::default() };
            assert_eq!(is_healthy(status, &up_to(5)), healthy, "{leader} {part} {held} {seq}");
        }
    }
}
