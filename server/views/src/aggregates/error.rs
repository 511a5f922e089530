//! Reasons why an aggregate cannot be returned.

use anabranch_base::keys::KeyError;
use anabranch_core::Context;
use anabranch_log::derived::states::StateError;
use anabranch_log::store::StoreError;

/// Reason why an aggregate cannot be returned.
#[derive(Debug, thiserror::Error)]
pub enum AggregateError {
    /// This node knows of no definition for the category.
    #[error("there is no definition of aggregates of category {category:?}")]
    NoDefinition {
        /// The category.
        category: String,
    },
    /// The first definition of the category is still being applied to the existing events.
    #[error(
        "the aggregates of category {category:?} are still being built: {done} of {of} events of the log \
         are done"
    )]
    Building {
        /// The category.
        category: String,
        /// Events that were looked at.
        done: u64,
        /// Events in the log.
        of: u64,
    },
    /// A new definition was not yet tried on all stored events.
    #[error(
        "the new version is still being tried on the stored events: {done} of {of} events of the log are \
         done; declare it again to continue, or force it"
    )]
    Trying {
        /// Events that were looked at.
        done: u64,
        /// Events in the log.
        of: u64,
    },
    /// At the deadline, this node did not hold everything that the session has seen.
    #[error("this node does not yet hold everything that the session has seen")]
    NotCaughtUp {
        /// Events that are missing.
        missing: Context,
    },
    /// At the deadline, the aggregates of this node were behind its log.
    #[error("the aggregates of this node are behind its log: {done} of {of} events are done")]
    Behind {
        /// Events that were looked at.
        done: u64,
        /// Events that had to be looked at.
        of: u64,
    },
    /// The stream has too many events to fold them for one answer.
    #[error(
        "stream {stream:?} has {events} events; an aggregate of the past is folded from at most {limit}"
    )]
    TooLong {
        /// The stream.
        stream: String,
        /// Number of its events.
        events: u64,
        /// Largest number that is folded.
        limit: u64,
    },
    /// Too many events of the stream are not final yet to fold them for one answer.
    #[error(
        "{events} events of stream {stream:?} are not final yet; ordered fields are folded from at most \
         {limit} of them; ask for the final state instead"
    )]
    Unsettled {
        /// The stream.
        stream: String,
        /// Number of its events that are not final.
        events: u64,
        /// Largest number that is folded.
        limit: u64,
    },
    /// The log cannot be read.
    #[error("read the log")]
    Store(#[from] StoreError),
    /// The aggregates on disk cannot be read. They are rebuilt from the log.
    #[error(
        "read the aggregates of category {category:?} on disk; they are folded from the log again"
    )]
    States {
        /// The category.
        category: String,
        /// Error of the store.
        source: StateError,
    },
    /// The keys of subjects cannot be read.
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The caller is gone, so the work was abandoned.
    #[error("the caller is gone")]
    Abandoned,
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Closed,
}
