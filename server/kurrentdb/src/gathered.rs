//! The events of an append, while they arrive.

use anabranch_base::admission::Held;
use anabranch_core::Event;
use anabranch_gateway::Pass;
use tonic::Status;

use super::error::plain;
use super::event::CONTENT_TYPE;
use super::{KurrentDb, subject, tags};

/// Bytes of memory that an event takes besides its texts.
const EVENT_WEIGHT: usize = 1024;

/// Events of one append, which arrive in several messages. They count on the caller's account.
pub(super) struct Gathered {
    pub(super) events: Vec<Event>,
    /// Size of all events that were offered. Beyond the limits, they are only counted.
    pub(super) bytes: usize,
    pub(super) is_too_large: bool,
    held: Held,
}

impl KurrentDb {
    pub(super) fn gather(&self, pass: &Pass) -> Gathered {
        Gathered { events: Vec::new(), bytes: 0, is_too_large: false, held: pass.account.count(0) }
    }

    /// Adds an event to an append.
    pub(super) fn add(&self, to: &mut Gathered, mut event: Event) -> Result<(), Status> {
        if event.metadata.keys().any(|key| key != CONTENT_TYPE) {
            subject::lift(&event.kind, &mut event.metadata).map_err(Status::invalid_argument)?;
            tags::lift(&mut event).map_err(Status::invalid_argument)?;
        }
        let limits = &self.gateway().settings().limits;
        let texts = event.metadata.iter().map(|(key, value)| key.len() + value.len());
        to.bytes +=
            event.stream.len() + event.kind.len() + event.payload.len() + texts.sum::<usize>();
        to.is_too_large |=
            to.bytes > limits.append_bytes || to.events.len() >= limits.append_events;
        if !to.is_too_large {
            to.held
                .try_set(to.bytes + EVENT_WEIGHT * to.events.len())
                .map_err(|full| plain(full.into()))?;
            // The payload shares the memory of its whole message, which may be much larger.
            to.events.push(Event { payload: event.payload.to_vec().into(), ..event });
        }
        Ok(())
    }
}
