//! All limits on what a client may send. An error names the limit that it enforces.
//!
//! One bound is elsewhere: [`REMEMBERED_BYTES`](crate::region::REMEMBERED_BYTES) limits what a
//! region remembers of requests, so that it recognises retries.

use std::time::Duration;

use crate::happened::RECOVERY_KEYS;

/// Limits on requests. A node enforces the defaults unless its configuration sets lower values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of one event's payload.
    pub payload_bytes: usize,
    /// Bytes of a stream name or an event type.
    pub name_bytes: usize,
    /// Bytes of one event's metadata, keys and values together.
    pub metadata_bytes: usize,
    /// Pairs of key and value in one event's metadata.
    pub metadata_entries: usize,
    /// Events in one append.
    pub append_events: usize,
    /// Bytes of one append, all events together.
    pub append_bytes: usize,
    /// Streams that one append may check or write.
    pub append_streams: usize,
}

impl Limits {
    /// Largest values that any node accepts.
    pub const DEFAULT: Self = Self {
        payload_bytes: 1024 * 1024,
        name_bytes: 512,
        metadata_bytes: 16 * 1024,
        metadata_entries: 64,
        append_events: 10_000,
        append_bytes: 4 * 1024 * 1024,
        append_streams: 1_000,
    };

    /// Returns the size in bytes of the largest message that an append within these limits can
    /// make.
    ///
    /// So an append that keeps the other limits is never refused for the size of its message.
    pub fn message_bytes(&self) -> usize {
        let event = EVENT_FRAMING + (self.metadata_entries + RECOVERY_KEYS.len()) * ENTRY_FRAMING;
        let expectations = self.append_streams * (self.name_bytes + EXPECTATION_FRAMING);
        // From 128 on, a length takes a second byte. At least 128 bytes follow such a length.
        let long_lengths = self.append_bytes / 32;
        self.append_bytes
            + long_lengths
            + self.append_events * event
            + expectations
            + CONDITION_BYTES
            + RECEIPTS_BYTES
            + HEAD_BYTES
    }
}

/// Bytes that an event takes in a message besides its texts and payload: its id, tags and short
/// lengths.
const EVENT_FRAMING: usize = 32;
/// Bytes that a pair of metadata takes besides its texts: tags and short lengths.
const ENTRY_FRAMING: usize = 6;
/// Bytes that an expectation takes besides the name of its stream: tags, lengths and the revision.
const EXPECTATION_FRAMING: usize = 32;
/// Bytes of a condition: its query with framing, and its cursor.
const CONDITION_BYTES: usize = QUERY_BYTES + 8 * QUERY_ENTRIES + CURSOR_BYTES;
/// Bytes of the cursor in a condition: a context, and the largest scope.
pub const CURSOR_BYTES: usize = 2 * SESSION_TOKEN_BYTES;
/// Bytes of the receipts that an append may settle.
const RECEIPTS_BYTES: usize = 128 * crate::groups::HELD_MAX;
/// Bytes for everything else in an append: its session token, producer and numbers, and fields of
/// later releases.
const HEAD_BYTES: usize = SESSION_TOKEN_BYTES + 4 * 1024;

/// Bytes of all session tokens in a request, one after the other. One token takes at most 100 bytes
/// for each region, and about 50 more for each one that has served it.
pub const SESSION_TOKEN_BYTES: usize = 16 * 1024;

/// Entries in each list of a read's filter.
pub const FILTER_ENTRIES: usize = 256;
/// Tags of one event. They also count as its metadata.
pub const EVENT_TAGS: usize = 32;
/// Bytes of one tag.
pub const TAG_BYTES: usize = 256;
/// Items of one query.
pub const QUERY_ITEMS: usize = 64;
/// Types in one item of a query, and also its tags.
pub const ITEM_ENTRIES: usize = 32;
/// Types and tags of one query, all items together.
pub const QUERY_ENTRIES: usize = 512;
/// Bytes of all types and tags of one query.
pub const QUERY_BYTES: usize = 16 * 1024;
/// Longest time that a request may ask a node to wait for its session token or cursor.
pub const SESSION_WAIT_MAX: Duration = Duration::from_secs(60);
/// Time that a node waits for a session token or cursor if the request sets none.
pub const SESSION_WAIT_DEFAULT: Duration = Duration::from_secs(1);
/// Shortest time between heartbeats of a read that follows new events. Shorter requests are raised
/// to it.
pub const HEARTBEAT_MIN: Duration = Duration::from_millis(100);
/// Time between heartbeats of a read that follows new events, if the request sets none.
pub const HEARTBEAT_DEFAULT: Duration = Duration::from_secs(1);

impl Default for Limits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Bytes of events in one bundle of the log, beyond which the sequencer starts the next bundle.
///
/// An append is never split, so a bundle can exceed this by up to [`Limits::append_bytes`].
pub const BUNDLE_BYTES: usize = 1024 * 1024;

/// Upper bound of the bytes of a bundle: one that is nearly full, and the largest append with the longest labels.
pub const BUNDLE_BYTES_MAX: usize = {
    let Limits { append_bytes, append_events, metadata_entries, .. } = Limits::DEFAULT;
    let entries = metadata_entries + RECOVERY_KEYS.len();
    let event = EVENT_FRAMING + 2 * entries + crate::event::Holders::LABEL_BYTES_MAX;
    let long_lengths = append_bytes / 128;
    // A stored condition is JSON, which takes up to six bytes for one.
    let condition = 7 * QUERY_BYTES;
    BUNDLE_BYTES + append_bytes + long_lengths + append_events * event + condition + HEAD_BYTES
};

/// Bytes of bundles in one import entry.
pub const IMPORT_BYTES: usize = 2 * 1024 * 1024;
