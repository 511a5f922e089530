//! Asks the other nodes of the region what they use of its archive.

use std::time::Duration;

use anabranch_base::env::dial_node;
use anabranch_core::ShardId;
use anabranch_log::store::{Reader, Store};
use anabranch_proto::internal::backup_client::BackupClient;
use anabranch_proto::internal::{BeginRequest, BeginResponse};
use anabranch_raft::RaftGroup;
use tokio::time::timeout;
use tonic::transport::Endpoint;

use crate::ShardParts;

/// Longest wait for the answer of one node.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Decision about a place that lacks the region's marker.
#[derive(Debug, Clone, Copy)]
pub(crate) enum IfEmpty {
    /// This node begins the region's archive there.
    Begin,
    /// The leader of the first shard begins it. Two nodes could begin it in two places.
    Wait,
    /// The node with this id has used an archive, or does not answer.
    Refuse(u64),
}

/// The other nodes of a shard.
pub(crate) struct Fellows<'a> {
    pub raft: &'a RaftGroup,
    pub parts: &'a ShardParts,
}

impl Fellows<'_> {
    pub(crate) async fn decide(&self) -> IfEmpty {
        let own = self.raft.identity().node().0;
        for (id, node) in self.raft.status().voters {
            if id != own && self.ask(&node.raft_address).await.is_none_or(|it| it.has_archive) {
                return IfEmpty::Refuse(id);
            }
        }
        let leads = self.raft.leadership().borrow().ready;
        if leads && self.raft.shard() == ShardId(0) { IfEmpty::Begin } else { IfEmpty::Wait }
    }

    /// Returns this node, and the other voters and learners that have an archive or do not answer.
    pub(crate) async fn readers(&self, store: &Store) -> Vec<Reader> {
        let own = self.raft.identity().node().0;
        let status = self.raft.status();
        let mut readers = Vec::new();
        for (node, at) in status.voters.into_iter().chain(status.learners).filter(|it| it.0 != own)
        {
            readers.extend(match self.ask(&at.raft_address).await {
                Some(BeginResponse { manifest_folder, manifest, has_pointers, .. }) => {
                    manifest_folder.map(|folder| Reader {
                        node,
                        manifest: Some((folder, manifest)),
                        has_pointers,
                    })
                }
                None => Some(Reader { node, manifest: None, has_pointers: true }),
            });
        }
        let manifest = store.manifest_id().map(|id| (id.folder(), id.number));
        readers.push(Reader { node: own, manifest, has_pointers: store.has_pointers() });
        readers
    }

    async fn ask(&self, address: &str) -> Option<BeginResponse> {
        let ShardParts { net, tls, .. } = self.parts;
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let mut node = BackupClient::new(dial_node(&endpoint, net, address, tls.clone()));
        let asked =
            node.begin(BeginRequest { shard: self.raft.shard().0.into(), confirmed: false });
        Some(timeout(ANSWER_WITHIN, asked).await.ok()?.ok()?.into_inner())
    }
}
