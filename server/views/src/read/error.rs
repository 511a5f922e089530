//! Reasons why a read is refused or ends early.

use std::time::Duration;

use anabranch_base::admission::Full;
use anabranch_core::Context;
use anabranch_core::refusal::Withheld;
use anabranch_log::store::StoreError;

/// Reason why a read was refused, or ended before its end.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The request contradicts itself.
    #[error("{field}: {problem}")]
    Invalid {
        /// Name of the field in the wire contract.
        field: &'static str,
        /// Its problem.
        problem: &'static str,
    },
    /// This node does not hold everything in the session token or cursor, and did not get it in time.
    #[error("this node still lacks {missing}")]
    NotCaughtUp {
        /// Events that are missing.
        missing: Context,
        /// Time that the read has waited for them.
        waited: Duration,
    },
    /// The events cannot be read. Everything that was delivered before is right.
    #[error("read events")]
    Store(#[from] StoreError),
    /// The read requires payloads, and this region lacks that of the next event.
    #[error(transparent)]
    Withheld(#[from] Withheld),
    /// The caller holds too many bytes in unread frames, and has not taken enough of them for a while.
    #[error(transparent)]
    Full(#[from] Full),
    /// The region has begun again from a snapshot, in which positions and revisions may differ.
    #[error("the region has begun a new incarnation from a snapshot; read again")]
    Replaced,
    /// Other events have arrived under numbers that the cursor had passed. The next read finds the right place.
    #[error("a region was rolled back after the cursor was made; read again")]
    RolledBack,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Closed,
}
