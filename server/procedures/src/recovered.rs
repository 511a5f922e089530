//! The id that a lost event shares with its copy.

use anabranch_client::{Event, EventId};
use anabranch_core::happened::RENAMED_KEY;

/// Notes in a lost event's metadata that its copy gets the id `new`.
pub fn note_id(lost: &mut Event, new: EventId) {
    if lost.id() != new {
        let ids = format!("{} {new}", first_id(lost));
        lost.metadata.insert(RENAMED_KEY.to_owned(), ids);
    }
}

/// Returns the id that an event had when it was first written, as text.
pub fn first_id(event: &Event) -> String {
    let id = event.id().to_string();
    let ids = event.metadata.get(RENAMED_KEY).and_then(|ids| ids.split_once(' '));
    // An application may have passed the metadata on to events of its own.
    ids.filter(|(_, new)| *new == id).map_or(id, |(old, _)| old.to_owned())
}
