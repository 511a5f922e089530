//! The ids of the list elements that an append inserts.

use anabranch_core::aggregate::{Operations, has_operations, identity};
use anabranch_core::event::{ProducerTag, Request};
use anabranch_core::{Dot, EventId};
use bytes::Bytes;

/// Events of an append that may insert elements.
pub(crate) struct Insertions {
    producer: Option<ProducerTag>,
    /// Place in the request, id and payload of each event.
    events: Vec<(u64, Option<EventId>, Bytes)>,
}

impl Insertions {
    pub(crate) fn of(request: &Request) -> Self {
        let events = (0..).zip(&request.events).filter(|(_, event)| {
            // The search spares the other operations a second parse.
            has_operations(&event.kind)
                && event.payload.windows(INSERT.len()).any(|part| part == INSERT)
        });
        let events = events.map(|(nth, event)| (nth, event.id, event.payload.clone())).collect();
        Self { producer: request.producer, events }
    }

    /// Returns the ids, once the first event of the append has its identity.
    pub(crate) fn ids(self, first: &Dot) -> Vec<String> {
        let of_event = |(nth, id, payload): (u64, Option<EventId>, Bytes)| {
            let dot = Dot { origin: first.origin.clone(), seq: first.seq.plus(nth) };
            let identity = identity(id, self.producer.as_ref(), nth, &dot);
            Operations::from_json(&payload).map(|all| all.inserted(identity)).unwrap_or_default()
        };
        self.events.into_iter().flat_map(of_event).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}

const INSERT: &[u8] = b"\"insert\"";
