//! The refusal of an append whose condition does not hold.

use crate::id::{Dot, Incarnation, Origin};

const LEAD_IN: &str = "an event matches the query, and the cursor does not cover it: ";

/// An event that matches the query of a condition, and that its cursor does not cover. Read again, and decide again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{LEAD_IN}{kind} in {stream}, {event}")]
pub struct ConditionFailed {
    /// Identity of the event.
    pub event: Dot,
    /// Its stream.
    pub stream: String,
    /// Its type.
    pub kind: String,
}

impl ConditionFailed {
    /// Returns the message with the type in quotes, and with the whole identity of the event.
    pub(super) fn in_full(&self) -> String {
        let Self { event, stream, kind } = self;
        let Dot { origin: Origin { region, incarnation: Incarnation(life), shard }, seq } = event;
        let kind = serde_json::Value::from(kind.as_str());
        format!("{LEAD_IN}{kind} in {stream}, {region}/{life:032x}/{shard}:{seq}")
    }
}
