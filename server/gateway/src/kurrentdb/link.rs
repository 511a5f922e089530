//! Links: events whose data is `REVISION@STREAM`.
//!
//! Revisions can differ between regions, and change in an import. So a link gets a *pin* when it is appended: a hash of
//! the id of the event that it means. The revision then only says where to look first. Other links follow the rule in `unpinned`.

mod unpinned;

use anabranch_core::event::LINK;
use anabranch_core::sequencer::{Expectation, Expected};
use anabranch_core::{Event, EventId};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_views::read::{View, revisions};
pub(super) use unpinned::Outlines;

/// Key of the metadata with the pin.
pub const PIN: &str = "kurrentdb-target";
/// Pin of a link whose event is gone.
pub const GONE: &str = "gone";
/// Limits of one read in a search.
const PAGE_EVENTS: usize = 256;
const PAGE_BYTES: usize = 1024 * 1024;

/// Returns the revision and the stream that an event points to, if it is a link.
pub fn target_in<'a>(kind: &str, payload: &'a [u8]) -> Option<(u64, &'a str)> {
    if kind != LINK {
        return None;
    }
    let (revision, stream) = std::str::from_utf8(payload).ok()?.split_once('@')?;
    Some((revision.parse().ok()?, stream))
}

/// Returns the pin for an event. It hides the id, because readers of the link may lack the right to read the event.
pub fn pin_of(id: EventId) -> String {
    blake3::hash(&id.0).to_hex()[..32].to_owned()
}

fn id_of(one: &PlacedEvent) -> EventId {
    one.event.id.unwrap_or_else(|| EventId::of_dot(&one.dot()))
}

/// Pins the links of an append to events that this node holds, or that the append writes at an expected revision.
pub(super) fn pin_all(
    view: &impl View,
    mut events: Vec<Event>,
    checks: &[Expectation],
) -> Result<Vec<Event>, StoreError> {
    for nth in 0..events.len() {
        let Some((revision, stream)) = target_in(&events[nth].kind, &events[nth].payload) else {
            continue;
        };
        let end = view.region(|region| revisions(region, stream));
        let pin = if revision < end {
            let found = view.store().read_revision(stream, revision)?;
            Some(found.map_or_else(|| GONE.to_owned(), |one| pin_of(id_of(&one))))
        } else {
            let last = end.checked_sub(1).map(Expected::Revision);
            let follows_end = checks.iter().any(|on| {
                on.stream == stream
                    && (on.expected == Expected::NoStream || Some(on.expected) == last)
            });
            let mut own = events.iter().filter(|event| follows_end && event.stream == stream);
            own.nth((revision - end) as usize).and_then(|event| event.id).map(pin_of)
        };
        events[nth].metadata.extend(pin.map(|pin| (PIN.to_owned(), pin)));
    }
    Ok(events)
}

/// Returns the revision of a pinned event in this region. Searches in both directions from `near`.
pub(super) fn search(
    view: &impl View,
    stream: &str,
    near: u64,
    pin: &str,
) -> Result<Option<u64>, StoreError> {
    let end = view.region(|region| revisions(region, stream));
    let mut up = Some(near);
    let mut down = near.min(end).checked_sub(1);
    let mut events = 1;
    while up.or(down).is_some() {
        for (next, direction, step) in
            [(&mut up, Direction::Forward, 1), (&mut down, Direction::Backward, -1)]
        {
            let Some(from) = next.take().filter(|from| *from < end) else { continue };
            let page = view.store().read_applied(stream, from, direction, events, PAGE_BYTES)?;
            if let Some(found) = page.iter().find(|one| pin_of(id_of(one)) == pin) {
                return Ok(Some(found.revision));
            }
            *next = page.last().and_then(|last| last.revision.checked_add_signed(step));
        }
        events = PAGE_EVENTS.min(4 * events);
    }
    Ok(None)
}
