//! Deleted events, which every read passes over. Until a purge, the store has their places, and often their bytes.

use std::cell::LazyCell;
use std::ops::Range;

use anabranch_core::event::category;
use anabranch_core::prepared::{self, STAGED_PREFIX, is_copy};
use anabranch_core::{Bundle, Context, EventRef, EventView, Origin, Region, Seq, rights};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, entry_rank};
use memchr::memmem;

use super::erased::{is_spent_timer, may_quote};
use super::place::in_one_generation;
use super::view::View;

/// Returns true if the event is deleted. A node that catches up can get a stub before the deletion.
///
/// Events of bounded counters are never deleted: regions keep their rights, and an export must be able to explain them.
pub fn is_deleted(view: &impl View, one: &PlacedEvent) -> bool {
    (one.event.is_stub() && !is_copy(&one.event.stream, &one.event.kind))
        || is_cut(view, one.origin(), one.seq(), &one.event.stream, &one.event.kind)
}

/// Does the same as [`is_deleted`], for an event that is only looked at.
pub fn is_deleted_in(view: &impl View, bundle: &Bundle, event: &EventRef<'_>) -> bool {
    (event.is_stub() && !is_copy(event.stream, event.kind))
        || is_cut(view, bundle.origin(), event.seq, event.stream, event.kind)
}

/// Does the same as [`is_deleted`], for an event that is not a stub.
pub fn is_cut(view: &impl View, origin: &Origin, seq: Seq, stream: &str, kind: &str) -> bool {
    view.region(|region| {
        (region.is_deleted(stream, origin, seq)
            && !is_counted(stream, kind, |of| region.has_aggregates(of)))
            || is_spent_timer(region, (origin, seq), stream, kind)
    })
}

fn is_counted(stream: &str, kind: &str, has_aggregates: impl FnOnce(&str) -> bool) -> bool {
    kind == rights::EVENT_TYPE && has_aggregates(category(stream))
}

/// Returns an event as a read shows it, or `None` if it is deleted. The state needs no heads of streams.
pub fn unless_deleted(
    region: &Region,
    has_aggregates: impl FnOnce(&str) -> bool,
    mut one: PlacedEvent,
) -> Option<PlacedEvent> {
    let EventView { stream, kind, seq, .. } = &one.event;
    let is_cut = region.is_deleted(stream, one.origin(), *seq);
    if (one.event.is_stub() && !is_copy(stream, kind))
        || (is_cut && !is_counted(stream, kind, has_aggregates))
    {
        return None;
    }
    if is_copy(stream, kind) && is_spent(region, &one) {
        one.event = one.event.without_payload();
    } else if is_cut {
        one.event = rights::once_deleted(one.event);
    }
    Some(one)
}

/// Removes the payload of a prepare or a staged batch whose transaction is over.
#[inline]
pub(super) fn without_spent_payload(view: &impl View, mut one: PlacedEvent) -> PlacedEvent {
    if is_copy(&one.event.stream, &one.event.kind) && view.region(|region| is_spent(region, &one)) {
        one.event = one.event.without_payload();
    }
    one
}

fn is_spent(region: &Region, one: &PlacedEvent) -> bool {
    let EventView { stream, kind, seq, .. } = &one.event;
    one.event.is_stub()
        || region.retention().deleted().copies().is_spent(stream, kind, one.origin(), *seq)
}

/// Returns true if any event of the bundle is deleted, or may be shown without a part of its payload.
pub(super) fn has_deleted(view: &impl View, bundle: &Bundle) -> bool {
    if bundle.is_compacted() {
        return true;
    }
    let (has_cuts, has_copies) = view.region(|region| {
        let deleted = region.retention().deleted();
        (!deleted.is_empty(), deleted.copies().may_be_spent())
    });
    // A search is much cheaper than decoding the events.
    let names = |prefix: &str| memmem::find(bundle.encoded(), prefix.as_bytes()).is_some();
    let may_have = has_cuts || (has_copies && (names(prepared::PREFIX) || names(STAGED_PREFIX)));
    if !may_have {
        return false;
    }
    let requests = bundle.look();
    let mut events = requests.iter().flat_map(|request| &request.events);
    view.region(|region| {
        let deleted = region.retention().deleted();
        events.any(|event| {
            region.is_deleted(event.stream, bundle.origin(), event.seq)
                || deleted.copies().is_spent(event.stream, event.kind, bundle.origin(), event.seq)
                || is_spent_timer(region, (bundle.origin(), event.seq), event.stream, event.kind)
                || (has_cuts && may_quote(event))
        })
    })
}

/// Returns a revision before which all events of a stream are deleted. It is at most `end`.
pub fn first_kept(view: &impl View, stream: &str, end: u64) -> u64 {
    let cut = view.region(|region| region.retention().deleted().of_stream(stream));
    if cut.is_empty() || view.region(|region| region.has_aggregates(category(stream))) {
        return 0;
    }
    revisions_in(view, stream, &cut, end)
}

/// Returns a revision before which all events of a stream are in `cut`, or purged. It is at most `end`.
pub fn revisions_in(view: &impl View, stream: &str, cut: &Context, end: u64) -> u64 {
    let store = view.store();
    let is_before = |revision, is_early: IsEarly<'_>| {
        // Backwards, another stream with the same hash can only make the entry later, unless revisions are purged.
        let place =
            store.index().stream_places(stream, revision, Direction::Backward, 1).ok()?.pop();
        if place.map_or(0, |place| place.position) >= store.kept_end() {
            return is_early(place?.position, place?.entry);
        }
        let found = store.read_applied(stream, revision, Direction::Backward, 1, 1).ok()?;
        found.first().map_or(Some(true), |one| is_early(one.position, one.entry()))
    };
    in_one_generation(store, || count_in(view, cut, 0..end, is_before))
}

/// Returns a position before which all events of a category are deleted. Never asks the archive.
pub fn first_kept_in(view: &impl View, category: &str) -> u64 {
    let (cut, end) = view
        .region(|region| (region.retention().deleted().of_category(category), region.position()));
    let store = view.store();
    let is_before = |position, is_early: IsEarly<'_>| {
        is_early(position, store.index().entry_of(position).ok()??.entry)
    };
    in_one_generation(store, || match store.archived_beyond(&cut) {
        Some(part) => part.positions().start,
        None => count_in(view, &cut, store.archived_end()..end, is_before),
    })
}

/// Takes the position and the entry of an event. Returns true if a cut holds that entry whole, and all earlier ones.
type IsEarly<'a> = &'a dyn Fn(u64, u64) -> Option<bool>;

/// Returns the first of the `open` numbers whose event is not early. `is_before` finds the event of a number.
///
/// This only saves work. So it returns less if the index fails.
fn count_in(
    view: &impl View,
    cut: &Context,
    mut open: Range<u64>,
    is_before: impl Fn(u64, IsEarly<'_>) -> Option<bool>,
) -> u64 {
    if cut.is_empty() {
        return 0;
    }
    let beyond = view.region(|region| region.frontier().beyond(cut));
    let next = |(origin, _)| {
        let mut next = view.store().index().bundles_of(origin, cut.seq(origin).next(), 1).ok()?;
        Some(entry_rank(next.pop()?.entry))
    };
    // A stream of recent events must not wait for the archive.
    let end = LazyCell::new(|| beyond.iter().map(next).min().unwrap_or(Some(u64::MAX)));
    let late = view.store().archived_beyond(cut).map_or(u64::MAX, |part| part.positions().end);
    let is_early = |position, entry| Some(position < late && entry_rank(entry) < (*end)?);
    while !open.is_empty() {
        let middle = open.start.midpoint(open.end);
        open = match is_before(middle, &is_early) {
            Some(true) => middle + 1..open.end,
            Some(false) => open.start..middle,
            None => break,
        };
    }
    open.start
}
