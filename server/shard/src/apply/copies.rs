//! Stored prepares and staged batches, and the streams that their commits will write.
//!
//! Everything with a state may wait for the disk.

use anabranch_base::keys::{Plain, plain};
use anabranch_core::kafka::{STAGED_PREFIX, STAGED_STREAM, TRANSACTION_PREFIX};
use anabranch_core::{EventView, Region, prepared};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_proto::{Message, v1};
use anabranch_views::read::revisions;
use bytes::Bytes;
use serde_json::Value;

use super::state::ShardState;

/// Shows `look` each copy of an open transaction with its streams, until it finds something.
/// A withheld prepare has no streams.
///
/// # Errors
/// A copy cannot be read.
pub fn find_in_open_copies<T>(
    state: &ShardState,
    mut look: impl FnMut(&EventView, &[String]) -> Option<T>,
) -> Result<Option<T>, StoreError> {
    let listing = state.region(Region::listing);
    for (records, head) in listing.within(prepared::PREFIX).chain(listing.within(STAGED_PREFIX)) {
        let mut next = first_open(state, &records, head.next_revision)?;
        while next < head.next_revision
            && let Some(one) = nearest(state, &records, next, Direction::Forward)?
        {
            if let Some(found) = look(&one.event, &named_by(state, &one)?) {
                return Ok(Some(found));
            }
            next = one.revision + 1;
        }
    }
    Ok(None)
}

/// Returns the revision from which the copies in the stream `records` are open. It has `end` events.
pub fn first_open(state: &ShardState, records: &str, end: u64) -> Result<u64, StoreError> {
    match records.strip_prefix(STAGED_PREFIX).and_then(|rest| rest.rsplit_once('/')) {
        Some((id, _)) => first_open_batch(state, id),
        None => Ok(end - u64::from(prepared::is_in_doubt(end))),
    }
}

/// Returns the streams that a copy is for, as far as this region can tell.
pub fn named_by(
    state: &ShardState,
    PlacedEvent { event, .. }: &PlacedEvent,
) -> Result<Vec<String>, StoreError> {
    if event.stream.starts_with(STAGED_PREFIX) {
        let named = event.metadata().into_iter().filter(|(key, _)| **key == *STAGED_STREAM);
        return Ok(named.map(|(_, stream)| stream.to_string()).collect());
    }
    Ok(match plain(state.keys(), event)? {
        Plain::AsStored if event.is_stub() => Vec::new(),
        Plain::AsStored => streams_in(event.payload.clone()),
        Plain::Decrypted(payload) => streams_in(payload),
        Plain::Forgotten | Plain::Withheld(_) => Vec::new(),
    })
}

pub fn streams_in(prepare: Bytes) -> Vec<String> {
    let events = v1::AppendRequest::decode(prepare).unwrap_or_default().events;
    events.into_iter().map(|event| event.stream).collect()
}

/// Returns the revision of the first staged batch of an id that is neither copied nor aborted.
///
/// That number only grows. An event of the id's ledger has it if it has changed, and so has each whole state.
fn first_open_batch(state: &ShardState, id: &str) -> Result<u64, StoreError> {
    let ledgers: Vec<_> = state.region(|region| {
        let regions = region.membership().statuses();
        regions.map(|(name, _)| format!("{TRANSACTION_PREFIX}{id}/{name}")).collect()
    });
    let mut first = 0;
    for ledger in ledgers {
        let mut end = state.region(|region| revisions(region, &ledger));
        while end > 0
            && let Some(one) = nearest(state, &ledger, end - 1, Direction::Backward)?
        {
            end = one.revision;
            let change: Value = serde_json::from_slice(&one.event.payload).unwrap_or_default();
            if let Some(start) = change["staged"]["start"].as_u64() {
                first = start.max(first);
                break;
            }
        }
    }
    Ok(first)
}

/// Returns the first event from a revision on that is not purged.
pub fn nearest(
    state: &ShardState,
    stream: &str,
    revision: u64,
    direction: Direction,
) -> Result<Option<PlacedEvent>, StoreError> {
    Ok(state.store().read_applied(stream, revision, direction, 1, 1)?.pop())
}
