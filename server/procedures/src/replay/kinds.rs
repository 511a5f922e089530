//! The one table of what a replay does with each kind of event and record.
//!
//! It has no `_` arm for system streams, so a new kind does not compile until it has a row here.

use anabranch_client::Event;
use anabranch_core::shard::is_of_rules;
use anabranch_core::system::{SystemStream, is_marker};
use anabranch_core::{ShardId, Stamp, conflict, groups, prepared, retention};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Appended to the end of its stream.
    Event,
    /// Record of a timer. Appended if the timer is in the state that the record began with.
    Timer,
    /// Acknowledgement by a consumer group. Appended for the inputs or their copies, unless they were handled again.
    Acknowledgement,
    /// Deletion of a whole stream. Appended only if its writer knew all events that it would delete.
    Deletion,
    /// Deletion of the events up to a cut. Appended for those that were never lost.
    Truncation,
    /// Declaration of which the last one counts. Appended only if its writer knew all others.
    Declaration,
    /// Commit in two phases. Its events are appended, unless the member still has the transaction or has committed it.
    Commit,
    /// Prepare of such a transaction. Left out.
    Prepare,
    /// Change that names regions, places or conflicts of its time. Its whole append is left out, for the operator to repeat.
    Setting,
    /// Record that the members keep for themselves. The rest of its append does without it.
    Bookkeeping,
    /// Not listed: a further shard's copy of a rule, or a change of [access](super::access), which is repeated by itself.
    Elsewhere,
}

impl Kind {
    pub(super) fn of(Event { stream, kind, payload, dot, .. }: &Event) -> Self {
        use SystemStream::*;
        let Some(system) = SystemStream::of(stream) else {
            return match kind.as_str() {
                marker if is_marker(marker) => Self::Deletion,
                conflict::RESOLVED => Self::Setting,
                _ => Self::Event,
            };
        };
        let found = match system {
            Forgotten | Audit | Unknown => Self::Event,
            Timer => Self::Timer,
            Group(_) => match groups::Record::read(kind, payload) {
                Ok(groups::Record::Settled(_)) => Self::Acknowledgement,
                _ => Self::Setting,
            },
            Retention => match retention::Record::read(stream, kind, payload) {
                Ok(retention::Record::Deleted { not_before: Stamp::ZERO, .. }) => Self::Truncation,
                Ok(retention::Record::Rule(..)) => Self::Setting,
                // The members enforce their policies themselves.
                _ => Self::Bookkeeping,
            },
            Prepared if kind == prepared::COMMITTED => Self::Commit,
            Prepared if kind == prepared::PREPARED => Self::Prepare,
            Definition(_) | Policy(_) | Schema(_) | Topic(_) | Metadata => Self::Declaration,
            Home(_) | Residency(_) | Savepoint => Self::Setting,
            Access => Self::Elsewhere,
            Regions | Heartbeat | Prepared | ProtocolState | Partitions | TimerHolds => {
                Self::Bookkeeping
            }
        };
        let is_copy = dot.origin.shard != ShardId(0)
            && is_of_rules(stream)
            && !matches!(found, Self::Acknowledgement | Self::Truncation);
        if is_copy { Self::Elsewhere } else { found }
    }

    /// Returns true if a copy has the stream and the id of its lost event.
    pub(super) fn is_found_by_id(self) -> bool {
        matches!(
            self,
            Self::Event | Self::Timer | Self::Deletion | Self::Truncation | Self::Declaration
        )
    }
}
