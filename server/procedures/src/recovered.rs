//! The ids that a lost event shares with its copy.

use anabranch_client::{Event, EventId};
use anabranch_core::happened::RENAMED_KEY;

/// Notes in a lost event's metadata that its copy gets the id `new`. Unless a client has chosen the event's id, this also
/// notes its `identity`.
pub fn note_ids(lost: &mut Event, new: EventId, identity: EventId) {
    let identity =
        if lost.own_id.is_none() { Some(identity.to_string()) } else { first_identity(lost) };
    if lost.id() != new || identity.is_some() {
        let ids = [first_id(lost), new.to_string()].into_iter().chain(identity);
        lost.metadata.insert(RENAMED_KEY.to_owned(), Vec::from_iter(ids).join(" "));
    }
}

/// Returns the id that an event had when it was first written, as text.
pub fn first_id(event: &Event) -> String {
    noted(event, 0).unwrap_or_else(|| event.id().to_string())
}

/// Returns the identity that a recovered event had when it was first written, unless a client has chosen its id.
pub fn first_identity(event: &Event) -> Option<String> {
    noted(event, 2)
}

fn noted(event: &Event, nth: usize) -> Option<String> {
    let ids = Vec::from_iter(event.metadata.get(RENAMED_KEY)?.split(' '));
    // An application may have passed the metadata on to events of its own.
    ids.get(1).filter(|new| **new == event.id().to_string())?;
    ids.get(nth).map(|id| (*id).to_owned())
}
