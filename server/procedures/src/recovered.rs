//! Facts that a lost event shares with the copy that `regions recover` makes of it.

use anabranch_client::{Event, EventId};
use anabranch_core::Limits;
use anabranch_core::happened::{RECOVERED_KEY, RENAMED_KEY, TIME_KEY};

/// Metadata keys that a copy may gain.
const ADDED_KEYS: [&str; 3] = [RECOVERED_KEY, RENAMED_KEY, TIME_KEY];
/// Upper bound for the bytes of these keys and their values.
const ADDED_BYTES: usize = 256;

/// Notes in a lost event's metadata that its copy gets the id `new` in place of `old`.
pub fn note_ids(lost: &mut Event, old: EventId, new: EventId) {
    if old != new && has_room(lost) {
        lost.metadata.insert(RENAMED_KEY.to_owned(), format!("{old} {new}"));
    }
}

/// Returns the id that an event had when it was first written, as text.
pub fn first_id(event: &Event) -> String {
    let id = event.id().to_string();
    let ids = event.metadata.get(RENAMED_KEY).and_then(|ids| ids.split_once(' '));
    // An application may have passed the metadata on to events of its own.
    ids.filter(|(_, new)| *new == id).map_or(id, |(old, _)| old.to_owned())
}

/// Returns true if the metadata has room for all that a copy gains. The answer is the same for the copy.
pub fn has_room(event: &Event) -> bool {
    let own = event.metadata.iter().filter(|(key, _)| !ADDED_KEYS.contains(&key.as_str()));
    let sizes: Vec<usize> = own.map(|(key, value)| key.len() + value.len()).collect();
    sizes.len() + ADDED_KEYS.len() <= Limits::DEFAULT.metadata_entries
        && sizes.iter().sum::<usize>() + ADDED_BYTES <= Limits::DEFAULT.metadata_bytes
}
