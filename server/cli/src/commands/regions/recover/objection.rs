//! Reasons to leave out a lost event, and their effect on the other events of its append.

use anabranch_client::Event;
use anabranch_core::subject::{FORGOTTEN, SUBJECT};

pub(super) const WITH_ANOTHER: &str = "left out: with another event of its append";

/// Reason not to append a lost event.
pub(super) enum Objection {
    /// The member has the event, has deleted it, or must decide it anew. The other events can do without it.
    Unwanted(&'static str),
    /// The event is wanted, but this member cannot append it.
    Blocked(String),
    /// Its subject is forgotten.
    Forgotten,
}

impl Objection {
    pub(super) fn reason(&self) -> &str {
        match self {
            Self::Unwanted(reason) => reason,
            Self::Blocked(reason) => reason,
            Self::Forgotten => "left out: its subject is forgotten",
        }
    }
}

/// Keeps an append atomic. A blocked event holds back the others, and a forgotten one goes with them without its payload.
pub(super) fn keep_together(events: &mut [Event], objections: &mut [Option<Objection>]) {
    if objections.iter().any(|objection| matches!(objection, Some(Objection::Blocked(_)))) {
        for objection in objections {
            objection.get_or_insert(Objection::Unwanted(WITH_ANOTHER));
        }
    } else if objections.iter().any(Option::is_none) {
        for (event, objection) in events.iter_mut().zip(objections) {
            if objection.take_if(|it| matches!(it, Objection::Forgotten)).is_some() {
                erase(event);
            }
        }
    }
}

/// Gives an event the form that readers see once its subject is forgotten.
fn erase(event: &mut Event) {
    event.payload.clear();
    if let Some(subject) = event.metadata.remove(SUBJECT) {
        event.metadata.insert(FORGOTTEN.to_owned(), subject);
    }
}
