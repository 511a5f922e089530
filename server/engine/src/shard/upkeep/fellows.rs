//! Asks the other nodes of the region about its archive. A new node knows neither if there is one, nor its folder.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Net, dial_node};
use anabranch_core::{Incarnation, ShardId};
use anabranch_gossip::LiveTls;
use anabranch_proto::internal::backup_client::BackupClient;
use anabranch_proto::internal::{BeginRequest, BeginResponse};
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

/// Incarnation whose folder takes this node's objects.
///
/// A node that catches up passes through earlier ones. Their folders may be removed, or belong to the installation
/// whose backup this one was restored from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Folder {
    Applied,
    OfLeader(Incarnation),
    Unknown,
}

/// The other nodes of a shard.
pub(in crate::shard) struct Fellows {
    pub raft: RaftGroup,
    /// Raft addresses in the configuration. The log of a node that catches up may name those of another installation.
    pub configured: Vec<String>,
    pub net: Arc<dyn Net>,
    pub tls: Option<LiveTls>,
}

impl Fellows {
    pub(super) async fn decide(&self) -> IfEmpty {
        let own = self.raft.identity().node().0;
        for (id, node) in self.raft.status().voters {
            if id != own
                && self.ask(&node.raft_address, false).await.is_none_or(|it| it.has_archive)
            {
                return IfEmpty::Refuse(id);
            }
        }
        let leads = self.raft.leadership().borrow().ready;
        if leads && self.raft.shard() == ShardId(0) { IfEmpty::Begin } else { IfEmpty::Wait }
    }

    pub(super) async fn folder(&self, before: Folder) -> Folder {
        if !self.raft.is_catching_up() {
            return Folder::Applied;
        }
        if matches!(before, Folder::OfLeader(_)) {
            return before;
        }
        for address in &self.configured {
            let Some(leader) = self.ask(address, true).await else { continue };
            return match leader.incarnation[..].try_into().map(u128::from_be_bytes) {
                Ok(0) => Folder::Unknown,
                Ok(life) => Folder::OfLeader(Incarnation(life)),
                // Release 0.2.0 does not tell it.
                Err(_) => Folder::Applied,
            };
        }
        Folder::Unknown
    }

    /// With `confirmed`, only the leader answers.
    async fn ask(&self, address: &str, confirmed: bool) -> Option<BeginResponse> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let mut node =
            BackupClient::new(dial_node(&endpoint, &self.net, address, self.tls.clone()));
        let asked = node.begin(BeginRequest { shard: self.raft.shard().0.into(), confirmed });
        Some(timeout(ANSWER_WITHIN, asked).await.ok()?.ok()?.into_inner())
    }
}
