//! Submissions: appends with their conditions, before the sequencer decides about them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::event::Holders;
use crate::event::{Event, Request};
use crate::query::Condition;

/// Condition on a stream, in this region, that must hold for an append to be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// No condition.
    Any,
    /// The stream has no events.
    NoStream,
    /// The stream has at least one event.
    Exists,
    /// The last event of the stream has this revision.
    Revision(u64),
}

/// Expectation on a stream. The append may write to the stream, but need not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expectation {
    /// Name of the stream.
    pub stream: String,
    /// Condition that must hold.
    pub expected: Expected,
}

/// A request with its expectations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Submission {
    /// Events to append.
    pub request: Request,
    /// Expectations that must all hold.
    pub expectations: Vec<Expectation>,
    /// Condition by query that must hold too.
    pub condition: Option<Box<Condition>>,
    /// Time since it was first sent. `None` if this is the first attempt.
    pub first_sent: Option<Duration>,
    /// True if its expectations and its condition need to hold only in this region. They then need no home and no policy.
    pub regional_checks: bool,
    /// Position before which this node's log has none of its ids, if a search has shown that.
    pub searched_to: Option<u64>,
    /// Holders that the payloads of some events already have, by the index of the event. No rule widens them.
    pub earlier_holders: BTreeMap<u64, Holders>,
}

impl From<Event> for Submission {
    /// Appends one event, without a producer and without conditions.
    fn from(event: Event) -> Self {
        Request { producer: None, events: vec![event] }.into()
    }
}

impl From<Request> for Submission {
    /// Appends without conditions, as a first attempt.
    fn from(request: Request) -> Self {
        let expectations = Vec::new();
        Self {
            request,
            expectations,
            condition: None,
            first_sent: None,
            regional_checks: false,
            searched_to: None,
            earlier_holders: BTreeMap::new(),
        }
    }
}

impl Submission {
    /// Adds to the age of a retry the time that it was kept waiting.
    pub fn grow_older(&mut self, waited: Duration) {
        if let Some(ago) = &mut self.first_sent {
            *ago = ago.saturating_add(waited);
        }
    }
}
