//! Finds the copies that a retry has written in several regions, when the second one is imported (docs/adr/0060-twins.md).

use std::collections::HashMap;
use std::ops::Range;

use anabranch_core::aggregate::{self, identity};
use anabranch_core::event::RequestRef;
use anabranch_core::json::Json;
use anabranch_core::retention::is_marker;
use anabranch_core::twins::Twin;
use anabranch_core::{Bundle, Command, Context, Dot, EventRef, Region};
use anabranch_log::store::{Store, StoreError};

use crate::read::{Snapshot, first_uncovered};

/// Pairs the events of an applied command with their earlier copies. The store must hold the command. `alike` is the result of
/// [`Region::apply_noting`].
///
/// # Errors
/// [`StoreError`] if the log or the index cannot be read. No event is paired then.
pub fn pair(
    region: &mut Region,
    store: &Store,
    command: &Command,
    alike: &[u64],
) -> Result<(), StoreError> {
    let Command::Import { position, bundles, .. } = command else { return Ok(()) };
    if bundles.is_empty() || !region.has_safe_defaults() {
        return Ok(());
    }
    let mut places = Vec::from_iter(alike.iter().map(|at| *at..at + 1));
    places.extend(among_forgotten(region, store, command)?);
    if places.is_empty() {
        return Ok(());
    }
    let bodies = Vec::from_iter(bundles.iter().map(|placed| placed.bundle.look()));
    let mut imported = HashMap::<_, Vec<_>>::new();
    let mut start = *position;
    for (placed, requests) in bundles.iter().zip(&bodies) {
        let bundle = &placed.bundle;
        for (identity, event) in identified(bundle, requests) {
            let revision = placed.revisions[(event.seq.0 - bundle.first().0) as usize];
            let copy = (twin(bundle, start, event), bundle, event, revision);
            imported.entry((event.stream, identity)).or_default().push(copy);
        }
        start += u64::from(bundle.header().events);
    }
    let mut pairs = Vec::new();
    store.visit_bundles(places, |slice| {
        let (bundle, requests) = (slice.bundle(), slice.bundle().look());
        for (identity, event) in identified(bundle, &requests) {
            for (later, other, copy, revision) in
                imported.get(&(event.stream, identity)).into_iter().flatten()
            {
                let earlier = twin(bundle, slice.source.position, event);
                // A region that held the first one has written a new event.
                if earlier.position < later.position
                    && !held_with(other).covers_dot(&earlier.dot)
                    && is_same(event, copy)
                {
                    pairs.push((earlier, later.clone(), copy.stream.to_owned(), *revision));
                }
            }
        }
    })?;
    pairs.sort_by_key(|(_, later, ..)| later.position);
    for (earlier, later, stream, revision) in pairs {
        region.pair(earlier, later, &stream, revision);
    }
    Ok(())
}

/// Returns the places that may have a copy which the region no longer remembers. That takes a long partition.
fn among_forgotten(
    region: &Region,
    store: &Store,
    command: &Command,
) -> Result<Vec<Range<u64>>, StoreError> {
    let bundles = command.bundles().iter().map(|placed| &placed.bundle);
    let forgotten = region.remembers_from();
    let known =
        bundles.clone().filter(|_| forgotten > 0).map(held_with).reduce(|all, one| all.meet(&one));
    let Some(known) = known else { return Ok(Vec::new()) };
    let snapshot = Snapshot { position: region.position(), frontier: region.frontier().clone() };
    let concurrent = first_uncovered(store, &snapshot, &known)?..forgotten;
    let mut places = Vec::new();
    for requests in bundles.filter(|_| !concurrent.is_empty()).map(Bundle::look) {
        for (key, event) in requests.iter().flat_map(RequestRef::retry_keys) {
            places.extend(store.places_of_key(event.stream, key, concurrent.clone())?);
        }
    }
    Ok(places)
}

/// Returns the events that the region of a bundle held once it had written it.
fn held_with(bundle: &Bundle) -> Context {
    let mut held = bundle.header().context.clone();
    held.advance(bundle.origin(), bundle.last());
    held
}

/// Yields the events that a retry can repeat, each with its identity. The store's own records all count, and so does each
/// deletion, because it deletes what its region held.
fn identified<'a, 'b>(
    bundle: &Bundle,
    requests: &'b [RequestRef<'a>],
) -> impl Iterator<Item = (u128, &'b EventRef<'a>)> {
    requests.iter().flat_map(move |request| {
        let events = (request.purged..).zip(&request.events).filter(|(_, event)| {
            (event.id.is_some() || request.producer.is_some())
                && !event.stream.starts_with('$')
                && !is_marker(event.kind)
        });
        events.map(move |(nth, event)| {
            let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
            (identity(event.id, request.producer.as_ref(), nth, &dot), event)
        })
    })
}

/// Describes an event of a bundle that begins at the position `start`.
fn twin(bundle: &Bundle, start: u64, event: &EventRef<'_>) -> Twin {
    let dot = Dot { origin: bundle.origin().clone(), seq: event.seq };
    Twin { dot, stamp: bundle.stamp(), position: start + (event.seq.0 - bundle.first().0) }
}

/// Returns true unless the events differ in something that all regions can compare. A key may have been used for two events.
fn is_same(one: &EventRef<'_>, other: &EventRef<'_>) -> bool {
    // Each region finds its own places in lists, and divides rights in its own way.
    let is_opaque = aggregate::has_operations(one.kind)
        || one.subject().is_some()
        || one.is_resident()
        || other.is_resident();
    one.is_stub()
        || other.is_stub()
        || (one.kind == other.kind
            && one.tags().eq(other.tags())
            && one.named_subject() == other.named_subject()
            && (is_opaque || is_same_payload(one.payload, other.payload)))
}

/// Another process may write the same JSON in another order.
fn is_same_payload(one: &[u8], other: &[u8]) -> bool {
    let json = |payload| Json::from_slice(payload).ok();
    one == other || json(one).is_some_and(|one| Some(one) == json(other))
}

#[cfg(test)]
mod tests {
    use anabranch_core::event::{Event, EventId};

    use crate::read::testing::{Site, event};

    fn paid(id: u8, bytes: usize) -> Vec<Vec<Event>> {
        vec![vec![Event { id: Some(EventId([id; 16])), ..event("pay-1", "Paid", bytes) }]]
    }

    #[test]
    fn the_operations_of_a_retry_may_differ() {
        let [eu, us] = ["eu", "us"].map(|region| Site::new(region, &["eu", "us"], 4));
        eu.finalize();
        for (site, bytes) in [(&eu, 5), (&us, 6)] {
            let sent = event("list-1", anabranch_core::aggregate::EVENT_TYPE, bytes);
            site.append(1, vec![vec![Event { id: Some(EventId([1; 16])), ..sent }]]);
        }
        eu.import(&us, 10);
        assert!(eu.state.region(|region| region.twins().shown_end("list-1", 2) == 1));
    }

    #[test]
    fn json_is_compared_by_value() {
        for (retried, shown) in [(r#"{ "b": 2.0, "a": 1 }"#, 1), (r#"{"a":1,"b":3}"#, 2)] {
            let [eu, us] = ["eu", "us"].map(|region| Site::new(region, &["eu", "us"], 4));
            eu.finalize();
            for (site, json) in [(&eu, r#"{"a":1,"b":2}"#), (&us, retried)] {
                let sent = Event { payload: json.into(), ..paid(1, 0).concat().remove(0) };
                site.append(1, vec![vec![sent]]);
            }
            eu.import(&us, 10);
            assert_eq!(eu.state.region(|region| region.twins().shown_end("pay-1", 2)), shown);
        }
    }

    #[test]
    fn copies_are_paired_whether_or_not_the_region_remembers_the_first() {
        for memory in [1 << 20, 2_000] {
            let [eu, us] = ["eu", "us"].map(|region| Site::new(region, &["eu", "us"], 4));
            eu.finalize();
            eu.remember_at_most(memory);
            (0..100).for_each(|id| eu.append(id.into(), paid(id, 5)));
            // The second one has a known id, but is another event.
            for (id, bytes) in [(3, 5), (4, 6), (200, 5), (99, 5)] {
                us.append(100, paid(id, bytes));
            }
            eu.import(&us, 10);
            let dots = eu.known().into_iter().map(|known| known.dot).enumerate();
            let (paired, has_forgotten) = eu.state.region(|region| {
                let paired =
                    dots.filter(|(_, dot)| region.twins().of(&dot.origin, dot.seq).count() == 1);
                (Vec::from_iter(paired.map(|(position, _)| position)), region.remembers_from() > 3)
            });
            assert_eq!(paired, [3, 99, 100, 103]);
            assert_eq!(has_forgotten, memory == 2_000);
        }
    }
}
