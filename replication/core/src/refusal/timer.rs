//! The refusal to schedule or cancel a timer in its present state.

use super::Refusal;
use crate::timer;

const FIELD: &str = "timer.";

/// State of a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimerState {
    /// It was never scheduled.
    Unknown,
    /// It has not fired yet.
    Waiting,
    /// Its event was appended.
    Fired,
    /// A client has cancelled it.
    Cancelled,
    /// At its due time, its stream was closed or its subject was forgotten.
    Dropped,
}

impl TimerState {
    const ALL: [Self; 5] =
        [Self::Unknown, Self::Waiting, Self::Fired, Self::Cancelled, Self::Dropped];

    /// Returns its name in the protocols.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Waiting => "waiting",
            Self::Fired => "fired",
            Self::Cancelled => "cancelled",
            Self::Dropped => "dropped",
        }
    }

    /// Returns the state after a record of this type.
    pub fn after(kind: &str) -> Self {
        match kind {
            timer::SCHEDULED => Self::Waiting,
            timer::FIRED => Self::Fired,
            timer::CANCELLED => Self::Cancelled,
            _ => Self::Dropped,
        }
    }

    /// Returns the value of `invalid.field` that stands for this state in the protocols.
    pub fn field(self) -> String {
        [FIELD, self.name()].concat()
    }

    /// Reads what [`field`](Self::field) returns.
    pub fn of_field(field: &str) -> Option<Self> {
        let name = field.strip_prefix(FIELD)?;
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Refuses because the timer with the records `stream` is in this state.
    pub fn refusal(self, stream: &str) -> Refusal {
        let (target, id) = timer::parts(stream).unwrap_or_default();
        let words = match self {
            Self::Unknown => "was never scheduled",
            Self::Waiting => "is already scheduled",
            Self::Fired => "has already fired",
            Self::Cancelled => "was already cancelled",
            Self::Dropped => {
                "was dropped, because its stream is closed or its subject is forgotten"
            }
        };
        Refusal::TimerState { state: self, why: format!("the timer {id} of {target:.80} {words}") }
    }
}
