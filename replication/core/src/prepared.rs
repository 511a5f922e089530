//! Appends in two phases: events are prepared under a name, and committed or aborted later.
//!
//! The stream `$prepared-NAME/REGION` has a *prepare* at each even revision, and its *decision* right after it. A
//! commit is one append with the events and the decision. Only the named region writes the stream, so its revisions
//! are the same everywhere, and an expected revision lets just one decision in.
//!
//! Source: docs/adr/0021-two-phases.md.

use crate::id::RegionName;

/// Beginning of the names of these streams.
pub const PREFIX: &str = "$prepared-";
/// Type of a prepare. The payload holds the events.
pub const PREPARED: &str = "TransactionPrepared";
/// Type of the decision that follows the events.
pub const COMMITTED: &str = "TransactionCommitted";
/// Type of the decision that the events are never written.
pub const ABORTED: &str = "TransactionAborted";
/// Number of the newest decided transactions of a name that are never purged. A writer may repeat them after any pause.
pub const DECIDED_KEPT: u64 = 8;
/// Beginning of the streams `ID/REGION` with the ledgers of Kafka's transactional ids.
pub const TRANSACTION_PREFIX: &str = "$kafka.transaction-";
/// Beginning of the streams `ID/REGION` with the staged batches of Kafka's transactional ids.
pub const STAGED_PREFIX: &str = "$kafka.staged-";

/// Returns true if a stream is one of prepares or of staged batches.
pub fn holds_copies(stream: &str) -> bool {
    is_copy(stream, PREPARED)
}

/// Returns true if an event is a prepare or a staged batch: its payload is a copy of other events.
#[inline]
pub fn is_copy(stream: &str, kind: &str) -> bool {
    stream.starts_with(STAGED_PREFIX) || (stream.starts_with(PREFIX) && kind == PREPARED)
}

/// Returns the stream in which a region prepares under a name.
pub fn stream_of(name: &str, region: &RegionName) -> String {
    format!("{PREFIX}{name}/{region}")
}

/// Returns the name and the region of such a stream.
pub fn parts(stream: &str) -> Option<(&str, RegionName)> {
    let (name, region) = stream.strip_prefix(PREFIX)?.split_once('/')?;
    Some((name, region.parse().ok()?))
}

/// Returns true if a stream with this number of events ends with a prepare.
pub fn is_in_doubt(events: u64) -> bool {
    events % 2 == 1
}
