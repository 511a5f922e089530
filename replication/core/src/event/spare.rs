//! Copies of events for a second attempt.

use bytes::Bytes;

use super::{Event, EventRef};
use crate::id::Seq;

/// Copy of events that is cheap to make, and seldom needed. A clone would allocate for each text of each event.
#[derive(Debug)]
pub struct Spare {
    /// The events without their payloads, as a bundle encodes them.
    heads: Vec<u8>,
    /// End of each head, and the payload.
    events: Vec<(usize, Bytes)>,
}

impl Spare {
    /// Copies events. Their payloads are shared.
    pub fn of(events: &[Event]) -> Self {
        let mut heads = Vec::with_capacity(events.first().map_or(0, Event::head_len));
        let copy = |event: &Event| {
            event.encode_head(0, &mut heads);
            (heads.len(), event.payload.clone())
        };
        let events = events.iter().map(copy).collect();
        Self { heads, events }
    }

    /// Returns the events that were copied.
    pub fn events(&self) -> Vec<Event> {
        let mut start = 0;
        let restore = |(end, payload): &(usize, Bytes)| {
            let head = &self.heads[std::mem::replace(&mut start, *end)..*end];
            let head = EventRef::read(head, Seq(0)).expect("it was encoded here");
            Event {
                stream: head.stream.to_owned(),
                id: head.id,
                kind: head.kind.to_owned(),
                metadata: head.metadata().map(|(key, value)| (key.into(), value.into())).collect(),
                payload: payload.clone(),
            }
        };
        self.events.iter().map(restore).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EventId;

    #[test]
    fn events_come_back_whole_even_if_no_node_would_accept_them() {
        let full = Event {
            stream: "cart-ü".into(),
            id: Some(EventId([7; 16])),
            kind: "x".repeat(70_000),
            metadata: [("", ""), ("by", "ada")].map(|(k, v)| (k.into(), v.into())).into(),
            payload: "{}".into(),
        };
        let events = [full.clone(), Event::bare(String::new(), "", Bytes::new()), full];
        for count in 0..=events.len() {
            assert_eq!(Spare::of(&events[..count]).events(), events[..count]);
        }
    }
}
