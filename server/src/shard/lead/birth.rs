//! The first command of a new log.

use std::time::Duration;

use anabranch_core::region::Outcome;
use anabranch_core::{Command, Incarnation, Origin, RegionName};
use tokio::sync::watch;

use super::Lead;
use crate::raft::{Leadership, Proposed};
use crate::shard::ask_founders;

/// Pause before a guest asks the other regions again.
const ASK_EVERY: Duration = Duration::from_millis(200);

impl Lead {
    /// Writes the first command of a new log, once all first members are there. Returns true once the log has
    /// it.
    ///
    /// Waiting for the members may take for ever. So it ends when the node stops, or when the leadership
    /// ends.
    pub(super) async fn found(
        &self,
        term: u64,
        leadership: &mut watch::Receiver<Leadership>,
    ) -> bool {
        let origin = Origin {
            region: self.region.clone(),
            incarnation: Incarnation(self.seeds.next_u128()),
            shard: self.raft.shard(),
        };
        let bearing = async {
            let members =
                if self.is_guest { self.await_invitation().await } else { self.members.clone() };
            self.bear(term, &Command::Genesis { origin, members, shards: self.shards }).await
        };
        let mut stop = self.stop.clone();
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => false,
            _ = leadership.wait_for(|now| !now.ready || now.term != term) => false,
            born = bearing => born,
        }
    }

    async fn bear(&self, term: u64, genesis: &Command) -> bool {
        // Once the log is born, an empty log of a voter means that the voter has lost its disk.
        let waits_for = |nodes: &[u64]| {
            tracing::info!(region = %self.region, ?nodes, "the new region waits for its first nodes");
        };
        self.raft.voters_are_there(waits_for).await;
        let proposed = self.raft.propose_in(term, genesis.encode()).await;
        let born = matches!(proposed, Ok(Proposed { outcome: Outcome::Accepted, .. }));
        if born && let Command::Genesis { origin, members, .. } = genesis {
            tracing::info!(%origin, ?members, "created the log of a new region");
        }
        born
    }

    /// Waits until another region lets this one in as a guest, and returns the founders that it names.
    async fn await_invitation(&self) -> Vec<RegionName> {
        let region = &self.region;
        tracing::info!(%region, "waiting for an invitation; run `anabranch regions join {region}` in a member region");
        let mut started = self.gossip.clone();
        let Ok(Some(gossip)) = started.wait_for(Option::is_some).await.map(|now| now.clone())
        else {
            return std::future::pending().await;
        };
        self.pull(true);
        loop {
            for other in self.members.iter().filter(|other| *other != region) {
                let Some(founders) = ask_founders(&gossip, self.raft.shard(), other).await else {
                    continue;
                };
                if !founders.contains(region) {
                    return founders;
                }
                tracing::error!(%region,
                    "the installation was born with a region of this name; join under a new name \
                     (docs/regions.md)"
                );
                return std::future::pending().await;
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}
