//! Timers as their first records describe them. Everything here waits for the disk.

use std::collections::BTreeMap;

use anabranch_core::region::{Region, Select};
use anabranch_core::{Dot, EventRef, timer};
use anabranch_log::index::Direction;
use anabranch_log::store::{BundleSlice, Store, StoreError};

use super::Place;
use crate::read::View;

/// A timer that was scheduled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timer {
    /// Its due time and record.
    pub place: Place,
    /// Stream of its records.
    pub records: String,
    /// Type of its event.
    pub kind: String,
    /// Record that holds its event.
    pub dot: Dot,
    /// Size of that record.
    pub bytes: u64,
}

impl Timer {
    /// Returns the stream of its event, and its id.
    pub fn name(&self) -> (&str, &str) {
        timer::parts(&self.records).unwrap_or_default()
    }

    /// Returns the timer that an event schedules, if it does.
    pub(super) fn of(slice: &BundleSlice, event: &EventRef<'_>) -> Option<Self> {
        timer::parts(event.stream).filter(|_| event.kind == timer::SCHEDULED)?;
        let record = Some(slice.source.keep(event)).filter(|record| record.revision == 0)?;
        let due_ms = timer::due_ms(event.metadata(), record.stamp())?;
        let kind = event.metadata().find(|(key, _)| *key == timer::TYPE_KEY);
        Some(Self {
            place: Place { due_ms, position: record.position },
            records: event.stream.to_owned(),
            kind: kind.unwrap_or_default().1.to_owned(),
            dot: record.dot(),
            bytes: event.encoded.len() as u64,
        })
    }
}

/// Returns the timers at these positions, in the same order, and the first error. Leaves out the records that are purged
/// or cannot be read. Reads each bundle once.
pub fn read(store: &Store, positions: &[u64]) -> (Vec<Timer>, Option<StoreError>) {
    let mut found = BTreeMap::from_iter(positions.iter().map(|position| (*position, None)));
    let mut failed = None;
    let mut next = 0;
    while let Some((&first, _)) = found.range(next..).next() {
        next = first + 1;
        let slice = match store.read_positions(first, Direction::Forward, usize::MAX, 1) {
            Ok(slices) => slices.into_iter().next(),
            Err(error) => {
                failed.get_or_insert(error);
                None
            }
        };
        let Some(slice) = slice else { continue };
        next = next.max(slice.positions().end);
        let requests = slice.bundle().look();
        let events = requests.iter().flat_map(|request| &request.events);
        let events = events.filter(|event| slice.seqs().contains(&event.seq));
        for (event, position) in events.zip(slice.positions()) {
            if let Some(wanted) = found.get_mut(&position) {
                *wanted = Timer::of(&slice, event);
            }
        }
    }
    (positions.iter().filter_map(|position| found.remove(position)?).collect(), failed)
}

/// Returns the positions of up to `limit` waiting timers of a stream, by id, after the id `after`.
pub fn of_stream(view: &impl View, stream: &str, after: &str, limit: usize) -> Vec<u64> {
    let mut select = Select::within(&timer::stream_of(stream, ""));
    select.skip_through(&timer::stream_of(stream, after));
    let listing = view.region(Region::listing);
    let waiting = listing.scan(&select).filter(|(records, stored)| {
        stored.head.next_revision == 1 && timer::target_of(records) == stream
    });
    waiting.take(limit).map(|(_, stored)| stored.head.last_position).collect()
}
