//! Brings a node up to date that needs entries which the leader has purged (docs/adr/0042-purging.md).
//!
//! 1. The leader asks the node with an empty append if it holds the leader's last applied entry. So all checks of an
//!    append come first. While the node lacks the entry, the leader repeats an [`offer`].
//! 2. The node fetches the chunks of a snapshot ([`transfer`]), which the leader makes from its present state.
//! 3. The node checks the snapshot, and hands it to openraft. Only then does its old log go ([`purge`](super::purge)).

pub(super) mod offer;
pub(super) mod transfer;

use std::error::Error;
use std::sync::Arc;

use anabranch_core::Format;
use bytes::Bytes;

use super::machine::Resume;

/// Reason why a snapshot was not read, fetched or installed.
pub type SnapshotFailed = Box<dyn Error + Send + Sync>;

/// Parts of one snapshot, in order. Reading one may wait for the disk.
pub type SnapshotParts = Box<dyn Iterator<Item = Result<SnapshotPart, SnapshotFailed>> + Send>;

/// Content of one message.
pub struct SnapshotPart {
    /// Bytes for [`SnapshotSink::push`]; none if the message has only keys.
    pub chunk: Bytes,
    /// Wrapped keys of the encrypted payloads in the chunk, or in the archive.
    pub keys: Bytes,
}

/// Snapshots of a [`Machine`](super::Machine). Calls may wait for the disk, and run while the machine applies.
pub trait Snapshots: Send + Sync {
    /// Begins to read the present state, and returns its last entry. `has_archive` is that of the receiver's sink.
    fn source(&self, has_archive: bool) -> Result<(Resume, SnapshotParts), SnapshotFailed>;
    /// Begins to receive a snapshot. Nothing changes until it is installed.
    fn sink(self: Arc<Self>) -> Result<Box<dyn SnapshotSink>, SnapshotFailed>;
    /// Returns the format that the applied entries have finalized.
    fn format(&self) -> Format;
}

/// Receiver of one snapshot. Dropping it removes its files.
pub trait SnapshotSink: Send {
    /// Returns true if it needs no events that are in the archive.
    fn has_archive(&self) -> bool {
        false
    }
    /// Stores the next chunk.
    fn push(&mut self, chunk: Bytes) -> Result<(), SnapshotFailed>;
    /// Does a step of the work after the last chunk, for which the giver need not wait. Returns false if none was left.
    fn step(&mut self) -> Result<bool, SnapshotFailed> {
        Ok(false)
    }
    /// Checks that the snapshot is whole.
    fn finish(self: Box<Self>) -> Result<Staged, SnapshotFailed>;
}

/// A checked snapshot that is not in use yet.
pub struct Staged {
    /// Its last entry.
    pub resume: Resume,
    /// Replaces the machine's state durably, and sets [`Log::before`](anabranch_log::Log::before).
    pub install: Box<dyn FnOnce() -> Result<(), SnapshotFailed> + Send>,
}
