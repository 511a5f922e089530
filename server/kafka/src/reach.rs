//! Refusals that follow from the place of this region among the others.

use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::kafka::Code;
use anabranch_core::topic::MIN_REGIONS;

use super::Kafka;
use super::wire::Fault;

/// Silence after which a region does not count for the setting of a topic.
const AWAY_AFTER: Duration = Duration::from_secs(5);

impl Kafka {
    /// Returns the time since each other member was heard. Only the leader knows that.
    fn silences(&self) -> Option<Vec<Duration>> {
        let shard = self.gateway().shard_of_access();
        let is_leader = shard.raft().leadership().borrow().mine;
        let links = self.gateway().gossip().filter(|_| is_leader)?.links(shard.id());
        let own = self.gateway().identity().region();
        Some(self.state().region(|region| {
            let others = region.members().iter().filter(|name| *name != own);
            // A link that has not begun yet has not been silent.
            let link = |name: &RegionName| links.iter().find(|link| link.region == *name);
            others.map(|name| link(name).map_or(Duration::ZERO, |link| link.silent)).collect()
        }))
    }

    /// Refuses a batch that too few regions would get. Without idempotence, each retry would write it again.
    pub(super) fn check_regions(&self, wanted: u32) -> Result<(), Fault> {
        let Some(silences) = (wanted > 1).then(|| self.silences()).flatten() else { return Ok(()) };
        let reached = 1 + silences.iter().filter(|silent| **silent < AWAY_AFTER).count();
        if reached >= wanted as usize {
            return Ok(());
        }
        let why = format!("{MIN_REGIONS} is {wanted}, but only {reached} can be reached");
        Err(Fault::new(Code::NotEnoughReplicas, why))
    }
}
