//! Data that can always be rebuilt from the log: checkpoints, stream [`heads`], and many small [`states`] beside them.
//!
//! Checkpoints are large states that are written from time to time. A checkpoint belongs to an index of the
//! log: it is the result of applying the log up to that entry. Because it is derived, losing one only costs
//! time. But a damaged checkpoint must never be used. So the last two generations of every name are kept,
//! each in a file in which every part has a checksum. A damaged checkpoint is skipped as if it did not exist.

pub mod conformance;
mod files;
mod format;
pub mod heads;
pub mod states;

use std::sync::Arc;

use bytes::Bytes;

pub use self::files::FileCheckpoints;
pub use self::states::{OpenError, Opened, StateError, States};

/// A state, and the log index that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry that was applied to get this state.
    pub at: u64,
    /// The state, as encoded by the caller that stored it.
    pub bytes: Bytes,
}

/// Reason why a checkpoint was not stored. Earlier ones are still there.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The name is not valid. It becomes part of a file name.
    #[error(
        "{name:?} is not a valid checkpoint name: use 1 to {} characters from a to z, 0 to 9 and \
         hyphens",
        NAME_BYTES_MAX
    )]
    Name {
        /// The invalid name.
        name: String,
    },
    /// The disk failed or is full. The checkpoint may or may not have been written. Another try may succeed.
    #[error("failed to write checkpoint {name} at log entry {at}: {reason}")]
    Failed {
        /// Name of the checkpoint.
        name: String,
        /// Log index that it should have covered.
        at: u64,
        /// Error of the disk.
        reason: String,
    },
}

/// Keeps the latest states under names. Every implementation passes [`conformance::check`].
pub trait Checkpoints: Send + Sync + 'static {
    /// Stores a state that covers the log up to entry `at`. The state is all of `parts`, one after the other.
    /// When this returns, it is durable as far as the disk can be trusted; readers check it again.
    ///
    /// # Errors
    /// Any [`CheckpointError`]; earlier checkpoints are still there.
    fn put(&self, name: &str, at: u64, parts: &[Bytes]) -> Result<(), CheckpointError>;

    /// Returns the newest undamaged state under `name`.
    ///
    /// Shape: `None` if there is none; the caller then rebuilds the state from the log.
    fn latest(&self, name: &str) -> Option<Checkpoint>;

    /// Removes every state under `name`.
    ///
    /// # Errors
    /// Any [`CheckpointError`].
    fn forget(&self, name: &str) -> Result<(), CheckpointError>;

    /// Returns the store of small states beside the checkpoints.
    fn beside(&self) -> Arc<dyn States>;
}

/// Number of states kept under each name.
pub const GENERATIONS: usize = 2;

/// Largest length of a name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

fn check_name(name: &str) -> Result<(), CheckpointError> {
    let may_be_in = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let sound = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(may_be_in);
    if sound { Ok(()) } else { Err(CheckpointError::Name { name: name.to_owned() }) }
}
