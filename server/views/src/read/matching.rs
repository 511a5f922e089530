//! Searches for the events that make the condition of an append fail.

use std::ops::Range;

use anabranch_core::Context;
use anabranch_core::query::Query;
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

/// Returns true if no applied event of `target` beyond `after` matches. Never waits for the disk.
///
/// False proves nothing: [`first_match`] knows more.
pub fn is_surely_unmatched(
    view: &impl View,
    target: &Target,
    query: &Query,
    after: &Context,
) -> bool {
    let items: Vec<_> = query.items.iter().map(Wanted::Item).collect();
    let streams = match target {
        Target::Stream(name) => Some(Wanted::Stream(name)),
        Target::Category(name) => Some(Wanted::Category(name)),
        Target::All => None,
    };
    view.store().is_absent(&[&items, streams.as_slice()], after)
}

/// Returns the first event of `target` in regional order that matches, is not deleted, and `counts`. Looks at the
/// events that `upto` holds and `after` does not cover.
///
/// # Errors
/// [`StoreError`] if the log or the index cannot be read.
pub fn first_match(
    view: &impl View,
    target: Target,
    query: &Query,
    after: &Context,
    upto: &Snapshot,
    counts: &mut dyn FnMut(&PlacedEvent) -> bool,
) -> Result<Option<PlacedEvent>, StoreError> {
    let store = view.store();
    // Without a cursor, no old bundle is read to find the start. It may be in the archive.
    let start = if after.is_empty() { 0 } else { first_uncovered(store, upto, after)? };
    first_stored(store, &target, query, start..upto.position, &mut |one| {
        one.seq() > after.seq(one.origin()) && !is_deleted(view, one) && counts(one)
    })
}

/// Does the same among applied `positions`, with the deleted events that the store still has.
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
