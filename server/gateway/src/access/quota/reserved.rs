//! Streams that an open transaction will begin. They count from its prepare, or from its staged batch, until it is aborted.
//!
//! All of this follows from the log, so a new leader knows it too. Everything with a state may wait for the disk.

use std::collections::BTreeMap;

use anabranch_core::kafka::{STAGED_PREFIX, STAGED_STREAM};
use anabranch_core::{Event, prepared};
use anabranch_log::index::Direction;
use anabranch_log::store::StoreError;
use anabranch_shard::ShardState;
use anabranch_shard::copies::{first_open, named_by, nearest, streams_in};
use anabranch_views::read::revisions;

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
            let open = first_open(state, &self.records, end)?;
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

/// Returns the streams that a new prepare, staged batch or timer is for.
pub(super) fn promised_by(event: &Event) -> Vec<String> {
    if event.stream.starts_with(STAGED_PREFIX) {
        Vec::from_iter(event.metadata.get(STAGED_STREAM).cloned())
    } else if event.stream.starts_with(prepared::PREFIX) {
        streams_in(event.payload.clone())
    } else {
        Vec::from_iter(event.scheduled_stream().map(str::to_owned))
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
