//! Asks the other nodes of the region if it has an archive. A new node cannot tell that from an empty mount point.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Net, dial_node};
use anabranch_core::ShardId;
use anabranch_gossip::LiveTls;
use anabranch_proto::internal::BeginRequest;
use anabranch_proto::internal::backup_client::BackupClient;
use anabranch_raft::RaftGroup;
use tokio::time::timeout;
use tonic::transport::Endpoint;

/// Longest wait for the answer of one node.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Decision about a place that lacks the region's marker.
#[derive(Debug, Clone, Copy)]
pub(super) enum IfEmpty {
    /// This node begins the region's archive there.
    Begin,
    /// The leader of the first shard begins it. Two nodes could begin it in two places.
    Wait,
    /// The node with this id has used an archive, or does not answer.
    Refuse(u64),
}

/// The other nodes of a shard.
pub(in crate::shard) struct Fellows {
    pub raft: RaftGroup,
    pub net: Arc<dyn Net>,
    pub tls: Option<LiveTls>,
}

impl Fellows {
    pub(super) async fn decide(&self) -> IfEmpty {
        let own = self.raft.identity().node().0;
        for (id, node) in self.raft.status().voters {
            if id != own && self.has_archive(&node.raft_address).await != Some(false) {
                return IfEmpty::Refuse(id);
            }
        }
        let leads = self.raft.leadership().borrow().ready;
        if leads && self.raft.shard() == ShardId(0) { IfEmpty::Begin } else { IfEmpty::Wait }
    }

    async fn has_archive(&self, address: &str) -> Option<bool> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let mut node =
            BackupClient::new(dial_node(&endpoint, &self.net, address, self.tls.clone()));
        let asked =
            node.begin(BeginRequest { shard: self.raft.shard().0.into(), confirmed: false });
        Some(timeout(ANSWER_WITHIN, asked).await.ok()?.ok()?.into_inner().has_archive)
    }
}
