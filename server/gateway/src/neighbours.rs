//! The nodes of the region, for protocols whose clients choose a node themselves.

use std::time::Duration;

use anabranch_core::Refusal;
use anabranch_raft::Leadership;
use anabranch_shard::Shard;
use tokio::time::timeout;

use super::Gateway;

/// Silence after which the leader calls another node dead.
const ALIVE_WITHIN: Duration = Duration::from_secs(2);

/// A node of the region, as this one knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Neighbour {
    /// Its id.
    pub id: u64,
    /// Address for clients.
    pub address: String,
    /// Address for Kafka's clients, if one is advertised.
    pub kafka: Option<String>,
    /// True for the leader.
    pub is_leader: bool,
    /// True if it has a vote.
    pub is_voter: bool,
    /// False if this node leads, and does not hear from it.
    pub is_alive: bool,
}

/// Place of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leader {
    /// This node leads, and has applied everything that earlier leaders acknowledged.
    Here,
    /// Another node leads, and has this address for clients.
    At(String),
}

impl Gateway {
    /// Returns all nodes of the region, with this one.
    pub fn neighbours(&self) -> Vec<Neighbour> {
        let status = self.first_shard().raft().status();
        let advertised = &self.settings().advertised;
        let neighbour = |(id, node): (&u64, &anabranch_raft::Node)| Neighbour {
            id: *id,
            address: advertised.api_of(*id, node),
            kafka: advertised.kafka.of(*id),
            is_leader: status.leader == Some(*id),
            is_voter: status.voters.contains_key(id),
            is_alive: status
                .followers
                .get(id)
                .is_none_or(|one| one.silent.is_some_and(|silent| silent < ALIVE_WITHIN)),
        };
        status.voters.iter().chain(&status.learners).map(neighbour).collect()
    }

    /// Returns true if this node has heard no majority for a while. Its view of the other nodes is then out of date.
    pub fn is_isolated(&self) -> bool {
        self.first_shard().raft().is_isolated()
    }

    /// Returns the address at which clients reach the shard's leader.
    pub(crate) fn leader_of(&self, shard: &Shard) -> Option<String> {
        let leadership = shard.raft().leadership();
        let leadership = leadership.borrow();
        leadership.leader.as_ref().map(|(id, node)| self.settings().advertised.api_of(*id, node))
    }

    /// Returns the address for clients of the node that other nodes reach at `address`.
    pub(crate) fn for_clients(&self, shard: &Shard, address: &str) -> Option<String> {
        let voters = shard.raft().status().voters;
        let (id, _) = voters.iter().find(|(_, node)| node.api_address == address)?;
        self.settings().advertised.api.of(*id)
    }

    /// Waits until this node is not the leader.
    pub async fn await_other_leader(&self) {
        // If the shard is gone, this node does not lead either.
        let _ = self.first_shard().raft().leadership().wait_for(|now| !now.mine).await;
    }

    /// Waits until the region has a leader.
    ///
    /// # Errors
    /// This node knows of none `within` that time, or is cut off from the others.
    pub async fn await_leader(&self, within: Duration) -> Result<Leader, Refusal> {
        let raft = self.first_shard().raft();
        let advertised = &self.settings().advertised;
        let place = |now: &Leadership| match &now.leader {
            _ if now.mine => now.ready.then_some(Leader::Here),
            leader => leader.as_ref().map(|(id, node)| Leader::At(advertised.api_of(*id, node))),
        };
        let mut leadership = raft.leadership();
        let found = timeout(within, leadership.wait_for(|now| place(now).is_some())).await;
        let found = found.ok().and_then(Result::ok).and_then(|now| place(&now));
        found
            .filter(|_| raft.is_in_touch())
            .ok_or_else(|| Refusal::no_leader("this node hears no leader of its region"))
    }
}
