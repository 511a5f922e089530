//! Formats: the levels by which releases differ in what they store, send and apply (docs/adr/0037-upgrades.md).

use std::fmt;

/// Level of everything that nodes must understand alike. A node reads all formats up to its newest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(pub u8);

impl Format {
    /// Format of release 0.2.0. A log begins with it, and a node that announces nothing reads no later one.
    pub const BASE: Self = Self(2);
    /// Newest format that this release reads.
    pub const NEWEST: Self = Self(5);

    /// Returns true if a log of this format may use a feature.
    pub fn allows(self, feature: Feature) -> bool {
        self >= feature.since
    }

    /// Checks that a node which `reads` formats up to that one understands this one.
    ///
    /// # Errors
    /// [`TooNew`].
    pub fn check_readable(self, reads: Self) -> Result<(), TooNew> {
        if self <= reads { Ok(()) } else { Err(TooNew { format: self, reads }) }
    }
}

impl Default for Format {
    fn default() -> Self {
        Self::BASE
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Something that earlier releases would misread. It is refused until the log has its format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    /// First format that has it.
    pub since: Format,
    pub(crate) name: &'static str,
}

impl Feature {
    /// Numbers in the statements of aggregates that are not plain 64-bit integers.
    pub const FRACTIONS: Self = Self::new(3, "a fraction, exponent or huge number in a statement");
    /// A new key stream for each write of an encrypted hard state.
    pub const SALTED_HARD_STATE: Self = Self::new(3, "a salted hard state");
    /// Sealed segments that are compressed.
    pub const COMPRESSED_SEGMENTS: Self = Self::new(3, "a compressed segment");
    /// Prepares and staged batches that lose their payload once their transaction is over.
    pub const SPENT_COPIES: Self = Self::new(3, "a transaction without its copies");
    /// Kafka transactions with long headers, and with offsets in their acknowledgements.
    pub const PLACED_BATCHES: Self = Self::new(3, "a staged batch with long headers or an offset");
    /// States of Kafka's groups and transactions that are compressed.
    pub const PACKED_LEDGERS: Self = Self::new(3, "a compressed Kafka group");
    /// Log topics with settings, a former life, or more than 256 partitions.
    pub const TOPICS: Self = Self::new(3, "this change of a topic");
    /// Logs that begin with a snapshot.
    pub const PURGING: Self = Self::new(3, "a purged log");
    /// Appends with a condition by query.
    pub const CONDITIONS: Self = Self::new(3, "a condition by query");
    /// Stored conditions that events whose type begins with `$` can breach.
    pub const BREACHES_BY_ALL_TYPES: Self = Self::new(4, "a breach by an event of any type");
    /// Retention policies by which whole streams expire.
    pub const EXPIRY: Self = Self::new(4, "the expiry of whole streams");
    /// Residency rules, and the labels of their events.
    pub const RESIDENCY: Self = Self::new(3, "a residency rule");
    /// End offsets that cover open Kafka transactions, and the holes that take the place of aborted records.
    pub const PROMISED_ENDS: Self = Self::new(4, "an end offset that covers a transaction");
    /// Log topics whose records must reach several regions.
    pub const TOPIC_REGIONS: Self = Self::new(4, "the setting min.insync.regions");
    /// Forms of definitions, operations and deletions that the aggregates of earlier releases lack.
    pub const AGGREGATES: Self = Self::new(4, "this use of an aggregate");
    /// Saved keys of subjects that are split into parts early.
    pub const KEY_PARTS: Self = Self::new(4, "a copy of keys in several parts");
    /// Receipts of consumer groups with a hash of their event's stamp.
    pub const STAMPED_RECEIPTS: Self = Self::new(4, "a receipt with a stamp");
    /// Snapshots that consist of parts.
    pub const PARTS: Self = Self::new(4, "a snapshot in parts");
    /// Frames and blocks between regions that are compressed piece by piece.
    pub const PACKED_FRAMES: Self = Self::new(4, "a compressed frame");
    /// Retries of consumer groups after a delay that the member chooses.
    pub const RETRY_DELAYS: Self = Self::new(4, "a retry with a delay");
    /// Events that are scheduled for a later time.
    pub const TIMERS: Self = Self::new(4, "a timer");
    /// Fields of aggregates that are JSON documents, and their patches.
    pub const DOCUMENTS: Self = Self::new(5, "a document in an aggregate");
    /// Operations and statements that set a counter.
    pub const SET_COUNTERS: Self = Self::new(5, "setting a counter");
    /// The functions `day`, `month` and `number` in statements.
    pub const FUNCTIONS: Self = Self::new(5, "this function in a statement");
    /// Former names of the fields of a definition.
    pub const RENAMES: Self = Self::new(5, "renaming a field");
    /// Definitions that refuse the events on which a statement fails.
    pub const STRICT_DEFINITIONS: Self = Self::new(5, "refusing bad events");
    /// Cancellations of timers that may no longer wait.
    pub const ANY_TIMERS: Self = Self::new(5, "cancelling timers only if they wait");
    /// Operations on a lane. An earlier node would end the lane at each of them.
    pub const OPERATIONS_ON_LANES: Self = Self::new(5, "an operation on the binary transport");
    /// The permission to read which subjects are forgotten.
    pub const FORGOTTEN_READERS: Self = Self::new(5, "the permission `read $forgotten`");

    const fn new(since: u8, name: &'static str) -> Self {
        assert!(since <= Format::NEWEST.0);
        Self { since: Format(since), name }
    }
}

/// Error: a log has a format that this node does not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the installation is finalized at format {format}, but this node reads formats up to {reads}; start it with a \
     newer release (docs/deploy/upgrading.md)"
)]
pub struct TooNew {
    /// Format of the log.
    pub format: Format,
    /// Newest format that the node reads.
    pub reads: Format,
}
