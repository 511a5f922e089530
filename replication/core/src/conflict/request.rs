//! Requests: events of a stream, each together with the copies that its retries have written.

use crate::context::Context;
use crate::id::Dot;
use crate::stamp::Stamp;

/// Event, as far as its conflicts depend on it.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) dot: Dot,
    pub(super) stamp: Stamp,
    pub(super) held: Context,
}

/// Copies of one request. It ranks like its first copy, it has seen what any copy has seen, and it was seen if any
/// copy was. So a writer is in no conflict with its own retry.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) identity: u128,
    /// At least one, by stamp and dot.
    pub(super) copies: Vec<Written>,
}

impl Request {
    pub(super) fn first(&self) -> &Written {
        &self.copies[0]
    }

    /// Returns true if the region of one of its copies held the event.
    pub(super) fn has_seen(&self, event: &Written) -> bool {
        self.copies.iter().any(|copy| copy.held.covers_dot(&event.dot))
    }

    /// Returns true if the event is one of its copies, or if the event's region held one.
    pub(super) fn is_known_to(&self, event: &Written) -> bool {
        self.copies.iter().any(|copy| copy.dot == event.dot || event.held.covers_dot(&copy.dot))
    }

    /// Returns true if neither has seen the other.
    pub(super) fn is_concurrent_with(&self, events: &[Written]) -> bool {
        !events.iter().any(|event| self.has_seen(event) || self.is_known_to(event))
    }
}
