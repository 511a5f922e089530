//! Questions to the other nodes after a start, before this node trusts its own disk.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::network::RPCOption;
use tokio::time::sleep;

use super::group::RaftGroup;
use super::members::MembershipError;
use super::network::{Factory, Use};
use super::types::Node;

/// Pause before the first members are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Compares this node's [history](super::history) with that of each other node in reach. A node that starts later
/// asks by itself.
pub(super) async fn compare_with(nodes: BTreeMap<u64, Node>, peers: Factory) {
    let others = nodes.iter().filter(|(id, _)| **id != peers.identity.node().0);
    let mut others: Vec<_> = others.map(|(id, at)| peers.peer(*id, at, Use::Heartbeat)).collect();
    join_all(others.iter_mut().map(|peer| peer.compare(None))).await;
    peers.history.on_all_asked();
}

impl RaftGroup {
    /// Gives a new group its first members, once each of them has said that it holds no log. Does nothing if one of
    /// them does, or one of the `later` nodes that is in reach: this node has then lost its disk.
    ///
    /// # Errors
    /// Those of [`initialize`](Self::initialize).
    #[anabranch_base::boxed]
    pub async fn found(
        &self,
        voters: BTreeMap<u64, Node>,
        later: BTreeMap<u64, Node>,
    ) -> Result<(), MembershipError> {
        let peers = self.peers();
        let region = peers.identity.region();
        let option = RPCOption::new(peers.patience * 4);
        let others = voters.iter().chain(&later).filter(|(id, _)| **id != peers.identity.node().0);
        let mut others: Vec<_> =
            others.map(|(id, at)| peers.peer(*id, at, Use::Heartbeat)).collect();
        let mut said = Vec::new();
        while self.status().last_index == 0 {
            let answers = join_all(others.iter_mut().map(|peer| peer.has_log(&option))).await;
            let mut nodes = Vec::new();
            for (node, answer) in others.iter().map(|peer| peer.target).zip(answers) {
                match answer {
                    Ok(true) => {
                        peers.debt.note_empty();
                        return Ok(());
                    }
                    Err(_) if voters.contains_key(&node) => nodes.push(node),
                    Ok(false) | Err(_) => {}
                }
            }
            if nodes.is_empty() {
                tracing::info!(%region, members = ?voters.keys(), "giving the region its first members");
                return self.initialize(voters).await;
            }
            if nodes != said {
                tracing::info!(%region, ?nodes, "the new region waits for its first nodes");
                said = nodes;
            }
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }
}
