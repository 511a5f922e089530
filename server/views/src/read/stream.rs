//! Reads of one stream in regional order, by revision.
//!
//! Events of other streams are never looked at. So a forward walk covers the cut where it began and the
//! events that it has delivered; at its end, it covers everything. The events that are still to come are
//! never covered: among the events of one origin, those of a stream are in the order of their seqs.

use std::ops::Range;

use anabranch_core::Context;
use anabranch_core::lww::LwwMap;
use anabranch_core::region::Region;
use anabranch_log::index::Direction;
use anabranch_log::store::{PlacedEvent, Store, StoreError};
use bytes::Bytes;

use super::filter::Selection;
use super::view::View;
use super::walk::{Batch, Coverage, Step, Walk, pass_back};

/// Events that are read in one step.
const STEP_EVENTS: usize = 2048;
/// Limits of one read of [`visit`].
const PAGE_EVENTS: u64 = 256;
const PAGE_BYTES: usize = 1024 * 1024;

/// Returns the number of events in a stream.
pub fn revisions(region: &Region, stream: &str) -> u64 {
    region.stream(stream).map_or(0, |head| head.next_revision)
}

/// The end of a bounded walk.
#[derive(Debug, Clone)]
pub(super) struct StreamEnd {
    /// Revision before which the walk ends.
    pub(super) revision: u64,
    /// Events that are covered at the end.
    pub(super) frontier: Context,
}

impl StreamEnd {
    /// Returns the current end of a stream.
    pub(super) fn of(view: &impl View, stream: &str) -> Self {
        view.region(|region| Self {
            revision: revisions(region, stream),
            frontier: region.frontier().clone(),
        })
    }
}

/// The first event that is wanted. Earlier ones are passed over.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct First {
    /// Lowest revision that it can have.
    pub(super) revision: u64,
    /// Lowest position that it can have.
    pub(super) position: u64,
}

impl First {
    pub(super) fn admits(self, event: &PlacedEvent) -> bool {
        self.revision <= event.revision && self.position <= event.position
    }
}

/// A walk forwards by revision.
pub(super) struct StreamWalk {
    stream: String,
    next: u64,
    first: First,
    end: Option<StreamEnd>,
    coverage: Coverage,
}

impl StreamWalk {
    /// Begins at revision `next`.
    ///
    /// Each earlier event of the stream must be in `covered`; or it is not wanted, and comes before every
    /// event that is not in `covered`.
    pub(super) fn new(
        stream: String,
        next: u64,
        first: First,
        end: Option<StreamEnd>,
        covered: Context,
        selection: Selection,
    ) -> Self {
        let coverage = Coverage::new(covered, selection);
        Self { stream, next, first, end, coverage }
    }
}

impl<V: View> Walk<V> for StreamWalk {
    fn step(&mut self, view: &V, batch: &mut Batch) -> Result<Step, StoreError> {
        let held;
        let end = match &self.end {
            Some(end) => end,
            None => {
                held = StreamEnd::of(view, &self.stream);
                &held
            }
        };
        let mut read = 0;
        while self.next < end.revision && read < STEP_EVENTS {
            let events = batch.room().max(read).max(1);
            let bytes = batch.bytes_max();
            let events = view.store().read_applied(
                &self.stream,
                self.next,
                Direction::Forward,
                events,
                bytes,
            )?;
            if events.first().is_none_or(|first| first.revision >= end.revision) {
                // The rest is purged.
                self.next = end.revision;
            }
            for event in events.into_iter().take_while(|event| event.revision < end.revision) {
                let revision = event.revision;
                let wanted = self.first.admits(&event);
                if self.coverage.pass(view, event, None, wanted, batch).is_some() {
                    return Ok(Step::More);
                }
                self.next = revision + 1;
                read += 1;
            }
        }
        if self.next < end.revision {
            return Ok(Step::More);
        }
        self.coverage.covered.merge(&end.frontier);
        Ok(Step::End)
    }

    fn covered(&self) -> Option<&Context> {
        Some(&self.coverage.covered)
    }
    fn behind(&self, view: &V) -> u64 {
        view.region(|region| revisions(region, &self.stream)).saturating_sub(self.next)
    }
}

/// A walk backwards by revision.
pub(super) struct StreamBack {
    stream: String,
    /// Revision before which all events are deleted.
    kept: u64,
    /// Revision after the next event.
    end: u64,
    selection: Selection,
}

impl StreamBack {
    /// Reads the events with these revisions.
    pub(super) fn new(stream: String, revisions: Range<u64>, selection: Selection) -> Self {
        Self { stream, kept: revisions.start, end: revisions.end, selection }
    }
}

impl<V: View> Walk<V> for StreamBack {
    fn step(&mut self, view: &V, batch: &mut Batch) -> Result<Step, StoreError> {
        let Some(newest) = self.end.checked_sub(1).filter(|newest| *newest >= self.kept) else {
            return Ok(Step::End);
        };
        let events = batch.room().max(1);
        let bytes = batch.bytes_max();
        let store = view.store();
        let events =
            store.read_applied(&self.stream, newest, Direction::Backward, events, bytes)?;
        if events.is_empty() {
            self.end = 0;
        }
        for event in events {
            let revision = event.revision;
            if pass_back(view, &self.selection, event, None, batch).is_some() {
                return Ok(Step::More);
            }
            self.end = revision;
        }
        Ok(if self.end <= self.kept { Step::End } else { Step::More })
    }

    fn covered(&self) -> Option<&Context> {
        None
    }
    fn behind(&self, _view: &V) -> u64 {
        0
    }
}

/// Shows `visitor` the events with these revisions, also deleted ones, unless they are purged. They must be applied:
/// see [`revisions`].
///
/// # Errors
/// [`StoreError::Unindexed`] if one of them is missing; others if the log cannot be read.
pub fn visit(
    store: &Store,
    stream: &str,
    mut revisions: Range<u64>,
    mut visitor: impl FnMut(&PlacedEvent),
) -> Result<(), StoreError> {
    while !revisions.is_empty() {
        let events = (revisions.end - revisions.start).min(PAGE_EVENTS) as usize;
        let page =
            store.read_applied(stream, revisions.start, Direction::Forward, events, PAGE_BYTES)?;
        revisions.start = page.last().map_or(revisions.end, |last| last.revision + 1);
        page.iter().take_while(|one| one.revision < revisions.end).for_each(&mut visitor);
    }
    Ok(())
}

/// Returns the payload of the last event by stamp, in a stream that has `events` events. That is the same event in all regions
/// that hold the same ones.
pub fn newest(store: &Store, stream: &str, events: u64) -> Result<Option<Bytes>, StoreError> {
    let mut newest = LwwMap::default();
    visit(store, stream, 0..events, |one| {
        newest.merge(stream, (one.stamp(), one.dot(), one.event.payload.clone()));
    })?;
    Ok(newest.get(stream).map(|(_, _, payload)| payload.clone()))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Site, event};
    use super::super::{Filter, Target};
    use super::*;

    #[test]
    fn an_older_event_does_not_stand_in_for_a_newest_one_that_the_index_lacks() {
        let site = Site::new("eu", &["eu"], 4);
        site.append(1, vec![vec![event("cart-1", "Added", 2), event("cart-1", "Added", 1)]]);
        assert_eq!(newest(site.store(), "cart-1", 2).unwrap().unwrap(), "x");
        let found = newest(site.store(), "cart-1", 3);
        assert!(matches!(found, Err(StoreError::Unindexed { revision: 2, .. })));
    }

    #[test]
    fn a_backward_walk_fails_where_the_index_lacks_an_event() {
        let site = Site::new("eu", &["eu"], 4);
        site.append(1, vec![vec![event("cart-1", "Added", 1)]]);
        for stream in ["cart-1", "cart-2"] {
            let selection = Selection::new(Target::Stream(stream.into()), Filter::default());
            let mut walk = StreamBack::new(stream.into(), 0..2, selection);
            let stepped = walk.step(&*site, &mut Batch::new(10, 1024));
            assert!(matches!(stepped, Err(StoreError::Unindexed { revision: 1, .. })));
        }
    }

    #[test]
    fn a_walk_fails_where_the_index_lacks_an_event() {
        let site = Site::new("eu", &["eu"], 4);
        site.append(1, vec![vec![event("cart-1", "Added", 1)]]);
        let end = Some(StreamEnd { revision: 2, frontier: site.frontier() });
        let target = Target::Stream("cart-1".into());
        let selection = Selection::new(target, Filter::default());
        let mut walk =
            StreamWalk::new("cart-1".into(), 0, First::default(), end, Context::new(), selection);
        let stepped = walk.step(&*site, &mut Batch::new(10, 1024));
        assert!(matches!(stepped, Err(StoreError::Unindexed { revision: 1, .. })));
    }
}
