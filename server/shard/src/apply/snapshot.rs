//! The snapshot stream: the state and the events of a shard, in a form that any node can take in (ADR 0042).
//!
//! It serves new nodes, new regions and backups. A [`Source`] makes its [`Chunk`]s. They go into a running shard
//! (`Sink`) or into a closed one ([`Filling`]). All calls wait for the disk.

mod archived;
mod chunk;
mod filling;
mod intake;
mod raft;
mod sink;
mod source;
mod views;

use std::io;

use anabranch_core::DecodeError;
use anabranch_log::LogError;
use anabranch_log::store::{ArchiveError, StoreError};
pub(crate) use archived::Archived;
pub use chunk::{Chunk, commands_in};
pub(crate) use filling::refetch;
pub use filling::{Filled, Filling};
pub(crate) use sink::Sink;
pub use source::{ArchivedPart, Source};
pub(crate) use views::ViewsFile;

/// Reason why a snapshot was not read or taken in.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The shard has no state to give.
    #[error("this node has applied no entry yet")]
    Empty,
    /// A chunk has the right checksum, but is not understood.
    #[error("the snapshot cannot be decoded")]
    Undecodable(#[from] DecodeError),
    /// Chunks are damaged or missing, or do not belong together.
    #[error("the snapshot is not valid: {what}")]
    Invalid {
        /// The contradiction.
        what: &'static str,
    },
    /// The events were not read or stored.
    #[error("failed to copy the events of a snapshot")]
    Store(#[from] StoreError),
    /// The old events of a backup were not written into the archive.
    #[error(
        "failed to write old events into the archive; change `archive.to`, or remove that section to keep them on the disk"
    )]
    Archive(#[source] ArchiveError),
    /// The state or the heads were not stored.
    #[error("failed to store the state of a snapshot")]
    State(#[from] io::Error),
    /// The Raft log was not changed.
    #[error("failed to continue the log after a snapshot")]
    Log(#[from] LogError),
    /// No other node has replaced a damaged snapshot.
    #[error("no other node of the region has sent a snapshot")]
    NoGiver,
}

impl From<ArchiveError> for SnapshotError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Store(error) if !error.is_of_archive() => Self::Store(error),
            error => Self::Archive(error),
        }
    }
}

impl SnapshotError {
    /// Returns true if the chunks are at fault, and not this node. Every node refuses them alike.
    pub fn is_invalid(&self) -> bool {
        match self {
            Self::Undecodable(_)
            | Self::Invalid { .. }
            | Self::Store(StoreError::Discontinuous { .. }) => true,
            Self::State(error) => error.kind() == io::ErrorKind::InvalidData,
            _ => false,
        }
    }
}

fn require(holds: bool, what: &'static str) -> Result<(), SnapshotError> {
    if holds { Ok(()) } else { Err(SnapshotError::Invalid { what }) }
}
