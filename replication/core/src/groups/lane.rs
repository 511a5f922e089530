//! The hash in a receipt. Its high bits name the event's lane, and its low bits tell the event from another one with its dot.
//!
//! After a rollback, a new event can get the dot of a lost one that a member still holds. Clients of earlier releases refuse a
//! longer receipt, so the stamp shares this field. Before format 4, all bits belong to the hash of the lane.

use xxhash_rust::xxh3::xxh3_64;

use super::Receipt;
use crate::event::EventId;
use crate::id::Dot;
use crate::stamp::Stamp;

const STAMP_BITS: u64 = (1 << 24) - 1;

/// Identity of a lane. Two streams with the same one only wait for each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LaneId(u64);

impl LaneId {
    pub(super) fn of(hash: u64) -> Self {
        Self(hash & !STAMP_BITS)
    }
}

/// Returns the hash for a group that keeps the order of streams.
pub(super) fn of_stream(stream: &str) -> u64 {
    xxh3_64(stream.as_bytes())
}

/// Returns the hash for a group in which each event has a lane of its own.
pub(super) fn of_event(dot: &Dot) -> u64 {
    xxh3_64(&EventId::of_dot(dot).0)
}

pub(super) fn stamped(hash: u64, stamp: Stamp) -> u64 {
    (hash & !STAMP_BITS) | (xxh3_64(&stamp.0.to_le_bytes()) & STAMP_BITS)
}

impl Receipt {
    /// Returns the same receipt for an event with this stamp.
    pub fn with_stamp(self, stamp: Stamp) -> Self {
        Self { lane: stamped(self.lane, stamp), ..self }
    }

    /// Returns true if it was given for an event with this stamp.
    pub fn has_stamp(&self, stamp: Stamp) -> bool {
        self.lane == stamped(self.lane, stamp)
    }

    /// Returns true if it fits an event of this stream, and was made without a stamp. The leader passes events without a lane.
    pub fn is_unstamped(&self, stream: &str) -> bool {
        [0, of_stream(stream), of_event(&self.dot)].contains(&self.lane)
    }

    pub(super) fn lane_id(&self) -> LaneId {
        LaneId::of(self.lane)
    }
}
