//! The events of a stream in global order, although they came in in another order.
//!
//! The events of one origin are in the order of their seqs, which is also the order of their stamps. So the
//! stream is read once for each origin, and the results are merged. Each of these reads holds one page in
//! memory, however long the stream is.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use anabranch_core::atlas::members::Places;
use anabranch_core::{Dot, Origin};
use anabranch_log::index::Direction;
use anabranch_log::store::{Store, StoreError};

use super::seen::{Seen, placed};

/// Events and bytes in one read, for each origin.
const READ_EVENTS: usize = 512;
const READ_BYTES: usize = 1024 * 1024;

/// Calls `take` with the `wanted` events among `revisions`, in global order, until it returns false.
///
/// All wanted events must come from one of `origins`.
pub(super) fn in_order(
    store: &Store,
    stream: &str,
    revisions: Range<u64>,
    origins: &BTreeSet<Origin>,
    places: &Places,
    wanted: impl Fn(&Dot) -> bool,
    mut take: impl FnMut(&Seen) -> bool,
) -> Result<(), StoreError> {
    let lane = |origin| Lane { origin, next: revisions.start, queue: VecDeque::new() };
    let mut lanes: Vec<_> = origins.iter().map(lane).collect();
    loop {
        for lane in &mut lanes {
            lane.fill(store, stream, revisions.end, &wanted)?;
        }
        let fronts = lanes.iter().enumerate();
        let fronts = fronts.filter_map(|(nth, lane)| Some((lane.queue.front()?.key(places), nth)));
        let Some((_, nth)) = fronts.min() else { return Ok(()) };
        let Some(seen) = lanes[nth].queue.pop_front() else { return Ok(()) };
        if !take(&seen) {
            return Ok(());
        }
    }
}

/// Events of one origin that were read ahead.
struct Lane<'a> {
    origin: &'a Origin,
    next: u64,
    queue: VecDeque<Seen>,
}

impl Lane<'_> {
    fn fill(
        &mut self,
        store: &Store,
        stream: &str,
        end: u64,
        wanted: &impl Fn(&Dot) -> bool,
    ) -> Result<(), StoreError> {
        while self.queue.is_empty() && self.next < end {
            let forward = Direction::Forward;
            let page = store.read_applied(stream, self.next, forward, READ_EVENTS, READ_BYTES)?;
            self.next = page.last().map_or(end, |last| last.revision + 1);
            let page = page.iter().filter(|event| event.revision < end);
            let own = page.filter(|event| {
                let dot = event.dot();
                dot.origin == *self.origin && wanted(&dot)
            });
            self.queue.extend(placed(&own.cloned().collect::<Vec<_>>()));
        }
        Ok(())
    }
}
