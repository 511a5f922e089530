//! Events as they are read from the log for a fold.

use std::ops::Range;

use anabranch_core::aggregate::{Input, identity};
use anabranch_core::atlas::members::Places;
use anabranch_core::event::category;
use anabranch_core::{Context, Dot, EventRef, EventView, Seq, Stamp, rights};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, PlacedEvent, Store, StoreError};

use super::{READ_BYTES, READ_EVENTS};

/// An event with everything that a fold needs to know about its origin.
pub(crate) struct Seen {
    pub(super) position: u64,
    pub(crate) revision: u64,
    pub(super) dot: Dot,
    pub(super) event: EventView,
    stamp: Stamp,
    held: Context,
    identity: u128,
    is_marked: bool,
}

impl Seen {
    /// Returns its key in the global order: place, stamp and identity.
    pub(super) fn key(&self, places: &Places) -> (Stamp, Stamp, &Dot) {
        let place = places.of(&self.dot.origin, self.dot.seq, self.stamp);
        (place, self.stamp, &self.dot)
    }
    pub(crate) fn input(&self) -> Input<'_> {
        Input {
            dot: &self.dot,
            stamp: self.stamp,
            held: &self.held,
            identity: self.identity,
            stream: &self.event.stream,
            kind: &self.event.kind,
            payload: &self.event.payload,
            happened: self.event.happened(),
            is_marked: self.is_marked,
        }
    }
}

/// Calls `take` with the events among `revisions` of a stream, until it returns false. Purged events are missing.
pub(crate) fn each(
    store: &Store,
    stream: &str,
    mut revisions: Range<u64>,
    mut take: impl FnMut(&Seen) -> bool,
) -> Result<(), StoreError> {
    while !revisions.is_empty() {
        let events = (revisions.end - revisions.start).min(READ_EVENTS as u64) as usize;
        let page =
            store.read_applied(stream, revisions.start, Direction::Forward, events, READ_BYTES)?;
        revisions.start = page.last().map_or(revisions.end, |last| last.revision + 1);
        if !placed(&page).iter().take_while(|seen| seen.revision < revisions.end).all(&mut take) {
            break;
        }
    }
    Ok(())
}

/// Decodes events that were read from one stream, given from older to newer. Decodes each bundle only once.
pub(super) fn placed(events: &[PlacedEvent]) -> Vec<Seen> {
    // A purge between two reads may give the number of an entry to another one.
    let bundle = |event: &PlacedEvent| event.source.position..event.source.end_position();
    let bundles = events.chunk_by(|one, next| bundle(one) == bundle(next));
    let of_bundle = |events: &[PlacedEvent]| {
        let nth = |event: &PlacedEvent| (event.position - event.source.position) as usize;
        let first = &events[0];
        let last = &events[events.len() - 1];
        let slice = BundleSlice { source: first.source.clone(), range: nth(first)..nth(last) + 1 };
        let mut wanted = events.iter().map(nth).peekable();
        seen_at(&slice, |nth, _| wanted.next_if_eq(&nth).is_some()).collect::<Vec<_>>()
    };
    bundles.flat_map(of_bundle).collect()
}

/// Decodes the events of a slice whose category is wanted.
pub(super) fn seen<'a>(
    slice: &'a BundleSlice,
    wanted: impl Fn(&str) -> bool + 'a,
) -> impl Iterator<Item = Seen> + 'a {
    seen_at(slice, move |_, event| wanted(category(event.stream)))
}

/// Decodes the events of a slice that `wanted` accepts. It gets the event's place in the bundle, from 0, and
/// the event.
fn seen_at<'a>(
    slice: &'a BundleSlice,
    mut wanted: impl FnMut(usize, &EventRef<'_>) -> bool + 'a,
) -> impl Iterator<Item = Seen> + 'a {
    let bundle = slice.bundle();
    let start = slice.source.position;
    let revisions = &slice.source.command.bundles()[slice.source.ordinal].revisions;
    #[cfg(test)]
    DECODED.set(DECODED.get() + 1);
    let requests = bundle.look().into_iter();
    let events = requests.flat_map(|request| {
        let producer = request.producer;
        (request.purged..).zip(request.events).map(move |(nth, event)| (producer, nth, event))
    });
    let events = events.enumerate().skip(slice.range.start).take(slice.range.len());
    let events = events.filter(move |(nth, (_, _, event))| wanted(*nth, event));
    events.map(move |(nth, (producer, nth_of_request, event))| {
        let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
        let mut held = bundle.header().context.clone();
        held.advance(bundle.origin(), Seq(event.seq.0 - 1));
        let identity = identity(event.id, producer.as_ref(), nth_of_request, &dot);
        let position = start + nth as u64;
        let revision = revisions[nth];
        let is_marked = rights::is_marked(&event);
        let event = bundle.view(&event);
        Seen { position, revision, dot, stamp: bundle.stamp(), held, identity, is_marked, event }
    })
}

#[cfg(test)]
thread_local! {
    /// Number of bundles that this thread has decoded. Tests use it as the cost of a fold.
    pub(super) static DECODED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}
