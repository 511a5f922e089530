//! Reaches a home through a third region while the direct link is down.
//!
//! The third region gets the append as a home would. It waits for the events of the asking region, so it knows
//! the home too, and carries the append there. That uses both hops. A region that may not hold its payloads is not asked.

use std::time::Duration;

use anabranch_core::class::Home;
use anabranch_core::{Refusal, RegionName};
use anabranch_shard::Shard;
use tokio::time::Instant;

use super::Leg;
use crate::appends::residency::check_receiver;
use crate::{Append, AppendError, Appended, Appends, Failed};

/// Longest silence of the third region. It is below the time-out of a session, so a region that is cut off from all
/// refuses appends, and does not leave their outcome unknown.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

impl Appends {
    /// Does as [`append_in_region`](Self::append_in_region), through a third region if need be.
    #[anabranch_base::boxed]
    pub(crate) async fn append_at_home(
        &self,
        shard: &Shard,
        stream: &str,
        home: &Home,
        mut append: Append,
        hops: u32,
        deadline: Instant,
    ) -> Result<Appended, Failed> {
        let relays = if hops == 0 { self.relays(shard, &home.region) } else { Vec::new() };
        for to in &relays {
            if check_receiver(shard, &append, to).is_err() {
                continue;
            }
            let began = Instant::now();
            let leg = Leg { to, hops };
            match self.carry(shard, stream, home, append.clone(), leg, deadline).await {
                // Nothing was written, and the cause may lie in the third region.
                Err(AppendError::Refused(
                    Refusal::HomeUnreachable { .. }
                    | Refusal::NoLeader { .. }
                    | Refusal::ClockWrong { .. },
                )) => append.submission.grow_older(began.elapsed()),
                result => {
                    self.gateway.carried().count_to(&home.region, result.is_ok());
                    return Ok(result?);
                }
            }
        }
        self.append_in_region(shard, stream, home, append, hops, deadline).await
    }

    /// Returns the regions to try, nearest first. There are none while `home` has a session.
    /// Its silence proves nothing: neighbours pass on only news, and an idle home has none.
    fn relays(&self, shard: &Shard, home: &RegionName) -> Vec<RegionName> {
        let mut links =
            self.gateway.gossip().map(|gossip| gossip.links(shard.id())).unwrap_or_default();
        if !links.iter().any(|link| link.region == *home && !link.connected) {
            return Vec::new();
        }
        links.retain(|link| link.connected && link.silent < HEARD_WITHIN);
        shard.region(|region| {
            let members = region.membership();
            links.retain(|link| {
                members.has(self.gateway.identity().region())
                    && members.has(&link.region)
                    && !members.is_standby(&link.region)
            });
        });
        links.sort_by_key(|link| link.rtt);
        links.into_iter().map(|link| link.region).collect()
    }
}
