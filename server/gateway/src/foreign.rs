//! Session tokens and cursors of another installation. Without this check, they would look like a region that lags.

use std::time::Duration;

use anabranch_core::refusal::Invalid;
use anabranch_core::{Context, Origin, Refusal, Region, RegionName, Seq};
use anabranch_shard::{Heads, Shard};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Gateway;
use super::route::{Routed, Way};

/// Longest wait for the other regions. If one is silent, the events count as missing.
const ANSWERS_WITHIN: Duration = Duration::from_millis(700);
const WAY: Way = Way { within: ANSWERS_WITHIN, may_pass_on: true, may_relay: true };

impl Gateway {
    /// Refuses events of an origin that no region knows. `field` is the field of the request that has them.
    pub async fn check_installation(&self, field: &str, seen: &Context) -> Result<(), Refusal> {
        for (origin, _) in seen.iter().filter(|(_, seq)| *seq > Seq(0)) {
            let Ok(shard) = self.shards().get(origin.shard) else { continue };
            let Some(regions) = shard.region(|region| witnesses(region, origin)) else {
                continue;
            };
            let asking = Box::pin(self.is_unknown_in(shard, &regions, origin));
            if timeout(ANSWERS_WITHIN, asking).await == Ok(true) {
                let problem = format!(
                    "is not this one, where no region knows {origin}; begin a new session, or rebuild the read model"
                );
                let field = format!("{field}.installation");
                return Err(Refusal::NotNow(Invalid::of(field, problem)));
            }
        }
        Ok(())
    }

    /// Returns true if the leaders of all these regions answer, and none holds an event of the origin.
    async fn is_unknown_in(&self, shard: &Shard, regions: &[RegionName], origin: &Origin) -> bool {
        let call = &Heads::question(shard.state(), shard.id());
        let denials = regions.iter().map(|region| async move {
            match self.ask_region(shard, region, call, WAY).await {
                Ok(Routed::Answered(answer)) => {
                    Heads::decode(answer).is_ok_and(|theirs| !theirs.has(origin))
                }
                Ok(Routed::Here(_)) => {
                    let leads = shard.leads();
                    leads && shard.raft().is_in_touch()
                }
                Err(_) => false,
            }
        });
        !join_all(denials).await.contains(&false)
            && shard.region(|region| witnesses(region, origin)).as_deref() == Some(regions)
    }
}

/// Returns all regions that could hold events of an origin that this one does not know. Returns `None` if it knows the
/// origin, or if a region is about to join.
fn witnesses(region: &Region, origin: &Origin) -> Option<Vec<RegionName>> {
    let is_known = region.frontier().seq(origin) > Seq(0)
        || region.life_of(&origin.region) == Some(origin)
        || region.has_ended(origin);
    let is_unsure = || !region.is_member() || region.membership().invited().next().is_some();
    (!is_known && !is_unsure()).then(|| region.writers().cloned().collect())
}
