//! Deleted events, which every read passes over. The store still has their places, and often their bytes.

use anabranch_core::event::category;
use anabranch_core::{Bundle, rights};
use anabranch_log::store::{PlacedEvent, StoreError};

use super::place::{Snapshot, first_revision_from, first_uncovered};
use super::view::View;

/// Returns true if the event is deleted. A node that catches up can get a stub before the deletion.
///
/// Events of bounded counters are never deleted: regions keep their rights, and an export must be able to explain them.
pub fn is_deleted(view: &impl View, one: &PlacedEvent) -> bool {
    one.event.is_stub()
        || view.region(|region| {
            let deleted = region.retention().deleted();
            !deleted.is_empty()
                && deleted.has(&one.event.stream, one.origin(), one.seq())
                && !(*one.event.kind == *rights::EVENT_TYPE
                    && region.has_aggregates(category(&one.event.stream)))
        })
}

/// Returns true if any event of the bundle is deleted.
pub(super) fn has_deleted(view: &impl View, bundle: &Bundle) -> bool {
    if bundle.is_compacted() || view.region(|region| region.retention().deleted().is_empty()) {
        return bundle.is_compacted();
    }
    let requests = bundle.look();
    let mut events = requests.iter().flat_map(|request| &request.events);
    view.region(|region| {
        events
            .any(|event| region.retention().deleted().has(event.stream, bundle.origin(), event.seq))
    })
}

/// Returns a revision before which all events of a stream are deleted. It is at most `end`.
pub(super) fn first_kept(view: &impl View, stream: &str, end: u64) -> Result<u64, StoreError> {
    let cut = view.region(|region| region.retention().deleted().of_stream(stream));
    if cut.is_empty() || view.region(|region| region.has_aggregates(category(stream))) {
        return Ok(0);
    }
    first_revision_from(
        view.store(),
        stream,
        end,
        first_uncovered(view.store(), &Snapshot::of(view), &cut)?,
    )
}

/// Returns a position before which all events of a category are deleted.
pub(super) fn first_kept_in(view: &impl View, category: &str) -> Result<u64, StoreError> {
    let cut = view.region(|region| region.retention().deleted().of_category(category));
    if cut.is_empty() { Ok(0) } else { first_uncovered(view.store(), &Snapshot::of(view), &cut) }
}
