//! Reasons why a node does not start.

use std::net::SocketAddr;

use crate::config::ConfigError;
use crate::identity::FolderError;
use crate::raft::MembershipError;
use crate::shard;

/// Reason why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The file that a restore has left cannot be read or written.
    #[error("failed to use the file after-restore in the data directory")]
    AfterRestore(#[source] std::io::Error),
    /// Spans cannot be sent.
    #[error("failed to set up traces; check the variables OTEL_…")]
    Traces(#[from] crate::traces::ExportError),
    /// The address of the archive, or its options, are wrong.
    #[error("archive.to cannot be used (docs/manage-data/tiered-storage.md)")]
    Archive(#[source] std::io::Error),
    /// The node cannot listen on an address.
    #[error("failed to listen for {what} on {address}")]
    Listen {
        /// `api`, `raft` or `gossip`.
        what: &'static str,
        /// The address.
        address: SocketAddr,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The data folder belongs to another node, is in use, or is damaged.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The certificates cannot be used.
    #[error("the certificates cannot be used (docs/runbooks/certificates.md)")]
    Certificates(#[from] ConfigError),
    /// The store of states cannot be used.
    #[error("failed to open the store of states")]
    States(#[from] anabranch_log::derived::OpenError),
    /// The master key is missing or wrong, or the keys of subjects are damaged.
    #[error("the keys of subjects cannot be used (docs/manage-data/crypto-shredding.md)")]
    Keys(#[from] crate::keys::KeyError),
    /// The disk key is missing or wrong.
    #[error("the data directory cannot be opened (docs/secure/encryption-at-rest.md)")]
    AtRest(#[from] crate::keys::at_rest::AtRestError),
    /// A shard cannot be opened.
    #[error(transparent)]
    Shard(#[from] shard::OpenError),
    /// The sessions with other regions cannot be started.
    #[error("failed to start gossip with the other regions")]
    Gossip(#[from] anabranch_gossip::StartError),
    /// The region could not be given its first members.
    #[error("failed to give the region its first members")]
    Bootstrap(#[source] MembershipError),
}
