//! Searches for the events that make the condition of an append fail.

use std::collections::BTreeSet;
use std::ops::Range;

use anabranch_core::Context;
use anabranch_core::query::{Condition, Item, Query, Within};
use anabranch_core::retention::{DELETED, TOMBSTONED};
use anabranch_core::sequencer::Guarded;
use anabranch_log::index::{Direction, Wanted};
use anabranch_log::store::{PlacedEvent, Store, StoreError};

use super::deleted::is_deleted;
use super::filter::{Filter, Selection};
use super::place::{Snapshot, first_uncovered};
use super::sieve::Sieve;
use super::spec::Target;
use super::view::View;

/// Limits of one read of the log.
const PAGE_EVENTS: usize = 64;
const PAGE_BYTES: usize = 256 * 1024;
/// Most events that are looked at to list the streams that a writer has read.
const GUARDED_EVENTS: usize = 4096;

/// Returns true if no applied event fails the condition. Never waits for the disk. `read` is [`Condition::read`], as it
/// was before any search moved the cursor.
///
/// False proves nothing: [`first_failure`] knows more.
pub fn is_surely_met(view: &impl View, condition: &Condition, read: Option<&Context>) -> bool {
    let streams = match &condition.within {
        Within::Stream(name) => Some(Wanted::Stream(name)),
        Within::Category(name) => Some(Wanted::Category(name)),
        Within::All => None,
    };
    let is_absent = |wanted: &[Wanted<'_>]| {
        view.store().is_absent(&[wanted, streams.as_slice()], &condition.after)
    };
    is_absent(&Vec::from_iter(condition.query.items.iter().map(Wanted::Item)))
        && (guarding(condition, read).is_none()
            || is_absent(&[DELETED, TOMBSTONED].map(Wanted::Kind)))
}

/// Returns an event in `upto` beyond the cursor that matches and is not deleted, or that deletes a stream that the
/// writer has read.
///
/// # Errors
/// [`StoreError`] if the log or the index cannot be read.
pub fn first_failure(
    view: &impl View,
    condition: &Condition,
    read: Option<&Context>,
    upto: &Snapshot,
) -> Result<Option<PlacedEvent>, StoreError> {
    let Condition { query, after, within, .. } = condition;
    let store = view.store();
    let target = Target::from(within.clone());
    let mut is_new = |one: &PlacedEvent| {
        one.seq() > after.seq(one.origin()) && within.contains(&one.event.stream)
    };
    let mut open = first_uncovered(store, upto, after)?..upto.position;
    let mut counts = |one: &PlacedEvent| is_new(one) && !is_deleted(view, one);
    let matched = first_stored(store, &target, query, open.clone(), &mut counts)?;
    let Some(read) = guarding(condition, read).filter(|_| matched.is_none()) else {
        return Ok(matched);
    };
    let types = vec![DELETED.to_owned(), TOMBSTONED.to_owned()];
    let markers = Query { items: vec![Item { types, tags: Vec::new() }] };
    while let Some(marker) = first_stored(store, &target, &markers, open.clone(), &mut is_new)? {
        if matches!(within, Within::Stream(_)) || may_have_read(store, query, read, &marker)? {
            return Ok(Some(marker));
        }
        open.start = marker.position + 1;
    }
    Ok(None)
}

/// Returns the streams whose deletion would fail the condition. It leaves out those that are deleted by now, so call
/// [`first_failure`] afterwards.
///
/// # Errors
/// [`StoreError`] if the log or the index cannot be read.
pub fn guarded_streams(
    view: &impl View,
    condition: &Condition,
    read: Option<&Context>,
) -> Result<Guarded, StoreError> {
    let mut streams = BTreeSet::new();
    let Some(read) = guarding(condition, read) else { return Ok(Guarded::Streams(streams)) };
    if matches!(condition.within, Within::Stream(_)) {
        return Ok(Guarded::All);
    }
    let mut events = 0;
    let mut is_too_many = |one: &PlacedEvent| {
        if read.covers_dot(&one.dot()) && !is_deleted(view, one) {
            streams.insert(one.event.stream.to_string());
            events += 1;
        }
        events > GUARDED_EVENTS
    };
    let target = Target::from(condition.within.clone());
    let all = 0..Snapshot::of(view).position;
    let excess = first_stored(view.store(), &target, &condition.query, all, &mut is_too_many)?;
    Ok(excess.map_or(Guarded::Streams(streams), |_| Guarded::All))
}

/// Returns `read`, if a deletion can fail the condition.
fn guarding<'a>(condition: &Condition, read: Option<&'a Context>) -> Option<&'a Context> {
    read.filter(|read| !read.is_empty() || matches!(condition.within, Within::Stream(_)))
}

/// Returns true if `read` has a matching event before a marker, or one whose type and tags are gone.
fn may_have_read(
    store: &Store,
    query: &Query,
    read: &Context,
    marker: &PlacedEvent,
) -> Result<bool, StoreError> {
    let mut revisions = 0..;
    let mut is_read = |one: &PlacedEvent| {
        let follows_purged = revisions.next() != Some(one.revision);
        let may_match = one.event.is_stub() || query.matches_view(&one.event);
        follows_purged || (may_match && read.covers_dot(&one.dot()))
    };
    let stream = Target::Stream(marker.event.stream.to_string());
    let found =
        first_stored(store, &stream, &Query::default(), 0..marker.position + 1, &mut is_read)?;
    Ok(found.is_some())
}

/// Returns the first event of `target` among applied `positions` that matches and `counts`, deleted or not.
pub(crate) fn first_stored(
    store: &Store,
    target: &Target,
    query: &Query,
    positions: Range<u64>,
    counts: &mut dyn FnMut(&PlacedEvent) -> bool,
) -> Result<Option<PlacedEvent>, StoreError> {
    let filter = Filter { query: query.clone(), ..Filter::default() };
    let selection = Selection::new(target.clone(), filter);
    let mut sieve = Sieve::new(positions, Direction::Forward);
    while !sieve.open.is_empty() {
        let before = sieve.open.start;
        for slice in sieve.read(store, &selection, PAGE_EVENTS, PAGE_BYTES)? {
            let found = selection.pick(store, &slice).find(|one| counts(one));
            if found.is_some() {
                return Ok(found);
            }
            sieve.open.start = slice.positions().end;
        }
        if sieve.open.start == before {
            // Only a store that was replaced can end before an applied position.
            return Err(StoreError::Superseded);
        }
    }
    Ok(None)
}
