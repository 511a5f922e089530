//! Parks a silent region without an operator, and lets it return once it has caught up.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_core::atlas::members::Status;
use anabranch_core::region::Region;
use anabranch_core::{Context, RegionName};
use anabranch_gossip::Gossip;
use anabranch_shard::Shard;
use tokio::time::{Instant, sleep};

use super::{Goal, Links, Terms, change};

/// Reason that is recorded. Only a region that was parked for this reason returns by itself.
const WHY: &str = "it was silent for longer than park-after";
/// Time between two looks. A region has caught up if it holds what this one held at the look before.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Longest time for one attempt.
const CHANGE_WITHIN: Duration = Duration::from_secs(30);

/// Parks regions that have held up the global order for the time `after`, while this node leads. Never returns.
pub async fn park_after(after: Duration, shard: Shard, gossip: Gossip) {
    let mut watch = Watch::default();
    let mut said = None;
    loop {
        sleep(LOOK_EVERY).await;
        if !shard.leads() {
            watch = Watch::default();
            continue;
        }
        let links = Links(gossip.links(shard.id()));
        let waited_for = shard.state().waited_for();
        let due = shard.region(|state| watch.due(after, state, &links, waited_for));
        let Some((region, goal)) = due else { continue };
        let error =
            change(&shard, &gossip, &region, &goal, Instant::now() + CHANGE_WITHIN).await.err();
        if let Some(error) = error.as_ref().filter(|_| said != error) {
            tracing::warn!(%region, %error, "suspend-after cannot make its change, and keeps trying");
        }
        said = error;
    }
}

#[derive(Default)]
struct Watch {
    /// Silent regions that the global order waits for, each with the time since which it does.
    waits: BTreeMap<RegionName, Instant>,
    /// Events that were here at the last look.
    held: Option<Context>,
}

impl Watch {
    fn due(
        &mut self,
        after: Duration,
        state: &Region,
        links: &Links,
        waited_for: Vec<RegionName>,
    ) -> Option<(RegionName, Goal)> {
        let now = Instant::now();
        let is_other =
            |region: &RegionName| state.origin().is_some_and(|own| own.region != *region);
        let silent = waited_for
            .into_iter()
            .filter(|region| is_other(region) && !links.is_alive(state, region));
        self.waits = silent
            .map(|region| (region.clone(), *self.waits.get(&region).unwrap_or(&now)))
            .collect();
        let held = self.held.replace(state.frontier().clone()).filter(|_| state.is_member())?;
        if let Some((region, _)) = self.waits.iter().find(|(_, since)| now - **since >= after) {
            return Some((
                region.clone(),
                Goal::Suspend(Terms { why: WHY.to_owned(), ..Terms::default() }),
            ));
        }
        let members = state.membership();
        let is_back = |region: &&RegionName| {
            members.last_change_of(region).is_some_and(|last| last.what.why() == WHY)
                && links
                    .to_member(state, region)
                    .is_some_and(|link| link.connected && link.holds.covers(&held))
        };
        members.with(Status::Parked).find(is_back).map(|region| (region.clone(), Goal::Resume))
    }
}
