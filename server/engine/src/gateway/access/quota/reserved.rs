//! Streams that an open transaction will begin. They count from its prepare, or from its staged batch, until it is aborted.
//!
//! All of this follows from the log, so a new leader knows it too. Everything with a state may wait for the disk.

use std::collections::BTreeMap;

use anabranch_base::keys::{Plain, plain};
use anabranch_core::kafka::{STAGED_PREFIX, STAGED_STREAM, TRANSACTION_PREFIX};
use anabranch_core::{Event, prepared};
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_views::read::revisions;
use bytes::Bytes;
use serde_json::Value;

use crate::gateway::wire;
use crate::shard::ShardState;

/// Reserved streams of one name of transactions.
pub(super) struct Reservation {
    /// Stream with its prepares or staged batches.
    records: String,
    /// First revision that was not read.
    next: u64,
    /// Streams that do not exist yet, each with the last revision that names it.
    streams: BTreeMap<String, u64>,
}

impl Reservation {
    pub(super) fn of(records: &str) -> Self {
        Self { records: records.to_owned(), next: 0, streams: BTreeMap::new() }
    }

    /// Returns the streams that are reserved now.
    pub(super) fn update(
        &mut self,
        state: &ShardState,
    ) -> Result<impl Iterator<Item = &String>, StoreError> {
        let end = state.region(|region| revisions(region, &self.records));
        if self.next < end || !self.streams.is_empty() {
            let open = match self
                .records
                .strip_prefix(STAGED_PREFIX)
                .and_then(|rest| rest.rsplit_once('/'))
            {
                Some((id, _)) => first_open_batch(state, id)?,
                None => end - u64::from(prepared::is_in_doubt(end)),
            };
            let mut next = open.max(self.next);
            while next < end
                && let Some(one) = nearest(state, &self.records, next, Direction::Forward)?
            {
                let named = named_by(state, &one)?;
                self.streams.extend(named.into_iter().map(|stream| (stream, one.revision)));
                next = one.revision + 1;
            }
            self.next = end;
            state.region(|region| {
                self.streams
                    .retain(|stream, last| *last >= open && region.stream(stream).is_none());
            });
        }
        Ok(self.streams.keys())
    }
}

/// Returns the streams that a new prepare or staged batch is for.
pub(super) fn promised_by(event: &Event) -> Vec<String> {
    if event.stream.starts_with(STAGED_PREFIX) {
        Vec::from_iter(event.metadata.get(STAGED_STREAM).cloned())
    } else if event.stream.starts_with(prepared::PREFIX) {
        streams_in(event.payload.clone())
    } else {
        Vec::new()
    }
}

/// Returns the stream that the first batch is for, if `stream` holds staged batches.
pub(super) fn first_staged(state: &ShardState, stream: &str) -> Result<Option<String>, StoreError> {
    if !stream.starts_with(STAGED_PREFIX) {
        return Ok(None);
    }
    let Some(first) = nearest(state, stream, 0, Direction::Forward)? else { return Ok(None) };
    Ok(named_by(state, &first)?.pop())
}

/// Returns the same as [`promised_by`], for a stored event.
fn named_by(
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

fn streams_in(prepare: Bytes) -> Vec<String> {
    wire::unpack(prepare).into_iter().flatten().map(|event| event.stream).collect()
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
fn nearest(
    state: &ShardState,
    stream: &str,
    revision: u64,
    direction: Direction,
) -> Result<Option<PlacedEvent>, StoreError> {
    Ok(state.store().read_applied(stream, revision, direction, 1, 1)?.pop())
}
