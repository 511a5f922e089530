//! Retries of requests for which the node makes the events, such as a prepare or a change of a group.

use std::time::Duration;

use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, EventId, Request};

/// Marks by which a request is written only once. The default is a request that has none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Attempt {
    /// Id that all attempts share.
    pub id: Option<EventId>,
    /// Time since the first attempt, if this is a retry. Without it, a region that has forgotten the id writes again.
    pub first_sent: Option<Duration>,
}

impl Attempt {
    /// Returns the submission of the events. The first one gets the id.
    pub fn of(self, mut events: Vec<Event>) -> Submission {
        if let Some(first) = events.first_mut() {
            first.id = self.id;
        }
        Submission { first_sent: self.first_sent, ..Request { producer: None, events }.into() }
    }
}
