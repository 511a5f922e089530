//! Reasons why conflicts cannot be returned.

use anabranch_core::Context;
use anabranch_log::derived::states::StateError;
use anabranch_log::store::StoreError;

/// Reason why conflicts cannot be returned.
#[derive(Debug, thiserror::Error)]
pub enum ConflictError {
    /// At the deadline, this node did not hold everything that the session or the cursor has seen.
    #[error("this node does not yet hold everything that the session has seen")]
    NotCaughtUp {
        /// Events that are missing.
        missing: Context,
    },
    /// The cursor is of another region's regional order.
    #[error(
        "the cursor comes from another region's regional order: use it in a subscription, list in the region \
         that it came from, or list in global order"
    )]
    OfAnotherRegion,
    /// At the deadline, the search for conflicts had not come far enough.
    #[error("the search for conflicts has reached event {done} of {of}")]
    Behind {
        /// Events that were searched.
        done: u64,
        /// Events that had to be searched.
        of: u64,
    },
    /// The log cannot be read.
    #[error("read the log")]
    Store(#[from] StoreError),
    /// The conflicts on disk cannot be read. They are searched for in the log again.
    #[error("read the conflicts on disk; they are searched for in the log again")]
    States(#[from] StateError),
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Closed,
}
