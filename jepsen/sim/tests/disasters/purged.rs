//! Disasters of a region whose logs begin with snapshots.

use anabranch_core::ShardId;
use anabranch_server::shard::Shard;

use super::*;

impl Trial {
    /// Starts three regions, and returns once every node has purged.
    pub(super) fn purged(seed: u64) -> Self {
        let (mut trial, _) = Self::purging(seed);
        trial.purge_all_held();
        trial
    }

    /// Makes garbage until every node has purged beyond the events that the first one holds now.
    pub(super) fn purge_all_held(&mut self) {
        let seat = self.cluster.seat(self.nodes[0]);
        let held = seat.with(|node| node.shards()[&ShardId(0)].state().frontier()).unwrap();
        let is_beyond = |shard: &Shard| shard.state().horizon().events() > held.events();
        let has_purged = (0..20).any(|_| {
            self.purge_after_writes(self.nodes[0]);
            self.cluster.shape().all_nodes().all(|at| self.shows(at, is_beyond))
        });
        assert!(has_purged, "a node does not purge");
    }
}

#[test]
fn the_last_copy_survives_among_purged_logs() {
    for_seeds(90..91, |seed| {
        let mut trial = Trial::purged(seed);
        trial.strike(&[Fate::Lost, Fate::RolledBack, Fate::RolledBack]);
        let survivor = trial.stir_and_recover(Scope::Region);
        assert!(trial.try_renew(survivor), "the region is not admitted");
        regions::OTHERS.into_iter().chain([survivor]).for_each(|at| trial.assert_whole(at));
    });
}
