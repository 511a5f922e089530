//! Look-ups. Each one goes from part to part of the log until it has found enough.
//! Binary search or a summary finds the next part.

use std::collections::BTreeSet;
use std::sync::Arc;

use anabranch_core::retention::{Growth, Scope};
use anabranch_core::{Origin, Seq, Stamp};

use super::part::Part;
use super::place::{BundlePlace, Direction, EntryPlace, StreamPlace, StreamSeek};
use super::tail::Tail;
use super::terms::{Field, Probe, key_of};
use super::{EventIndex, IndexError};

/// One step of a look-up: either a sealed part to read next, or the result from the newest entries.
pub(super) enum Step<T> {
    Sealed(Arc<Part>),
    Done(T),
}

impl EventIndex {
    /// Returns the entries with events, starting with the entry that holds the event at `from`, towards newer
    /// or older ones.
    ///
    /// Shape: at most `limit`, and at least one if there is any. If `from` is beyond the end, a forward
    /// look-up finds nothing, and a backward one starts with the newest entry.
    pub fn entries(
        &self,
        from: u64,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<EntryPlace>, IndexError> {
        let mut found: Vec<EntryPlace> = Vec::new();
        let first = self.first_position();
        if direction == Direction::Backward && from < first {
            return Ok(found);
        }
        let before = |position: u64| (first < position).then(|| position - 1);
        let mut from = from;
        while found.len() < limit {
            let left = limit - found.len();
            let step = self.at(from, direction, |tail| tail.entries(from, direction, left));
            let part = match step {
                Step::Sealed(part) => part,
                Step::Done(rows) => {
                    found.extend(rows);
                    if direction == Direction::Forward {
                        break;
                    }
                    match found.last().and_then(|place| before(place.position)) {
                        Some(before) => from = before,
                        None => break,
                    }
                    continue;
                }
            };
            found.extend(part.open()?.entries(from, direction, left)?);
            match (direction, before(part.span.positions().start)) {
                (Direction::Forward, _) => from = part.span.positions().end,
                (Direction::Backward, Some(before)) => from = before,
                (Direction::Backward, None) => break,
            }
        }
        Ok(found)
    }

    /// Returns the entry that holds the event at `position`, if there is one.
    pub fn entry_of(&self, position: u64) -> Result<Option<EntryPlace>, IndexError> {
        Ok(self.entries(position, Direction::Forward, 1)?.into_iter().next())
    }

    /// Returns the places of the events of `stream`, **and of any other stream whose name has the same
    /// hash**: compare the names when reading. The places of one stream are in the requested order.
    ///
    /// Shape: revisions from `from_revision` on, upward or downward, at most `limit`. If some places belong
    /// to another stream, continue with [`stream_places_after`](Self::stream_places_after).
    pub fn stream_places(
        &self,
        stream: &str,
        from_revision: u64,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<StreamPlace>, IndexError> {
        self.stream_places_after(stream, from_revision, None, direction, limit)
    }

    /// Continues after the last place of an earlier result. `from_revision` may have moved past the stream's
    /// events found so far. It must have moved past them if no event may be returned twice.
    pub fn stream_places_after(
        &self,
        stream: &str,
        from_revision: u64,
        after: Option<StreamPlace>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<StreamPlace>, IndexError> {
        let hash = (self.shared.hash)(stream);
        let seek = StreamSeek { hash, revision: from_revision, after };
        let mut window = match (after, direction) {
            (Some(place), Direction::Forward) => place.position..u64::MAX,
            (Some(place), Direction::Backward) => 0..place.position + 1,
            (None, _) => 0..u64::MAX,
        };
        window.start = window.start.max(self.first_position());
        let mut found = Vec::new();
        while found.len() < limit {
            let next = self.skip(&window, direction, &|summary, from| {
                summary.next_with(key_of(hash), Some(from_revision), from, direction)
            });
            let Some(at) = next else { break };
            let left = limit - found.len();
            let step = self.at(at, direction, |tail| {
                (tail.stream(&seek, direction, left), tail.rows.start.next_position)
            });
            let (places, searched) = match step {
                Step::Done((places, start)) => (places, start..u64::MAX),
                Step::Sealed(part) => {
                    (part.open()?.stream(&seek, direction, left)?, part.span.positions())
                }
            };
            found.extend(places);
            match direction {
                Direction::Forward => window.start = searched.end,
                Direction::Backward => window.end = searched.start,
            }
        }
        Ok(found)
    }

    /// Returns the bundles of `origin` without gaps, at most `limit`. The first one contains `from`.
    pub fn bundles_of(
        &self,
        origin: &Origin,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<BundlePlace>, IndexError> {
        let mut found: Vec<BundlePlace> = Vec::new();
        // No part holds an earlier number, so the search would never leave the first one.
        let from = from.max(self.shared.state.read().start().head(origin).next);
        while found.len() < limit {
            let from = found.last().map_or(from, |place| place.last.next());
            let left = limit - found.len();
            match self.holding(origin, from, |tail| tail.bundles(origin, from, left)) {
                Step::Sealed(part) => found.extend(part.open()?.bundles(origin, from, left)?),
                Step::Done(bundles) => {
                    found.extend(bundles);
                    break;
                }
            }
        }
        Ok(found)
    }

    /// Returns the bundle that contains an event, if it is found without the disk.
    pub(crate) fn bundle_at_hand(&self, origin: &Origin, seq: Seq) -> Option<BundlePlace> {
        match self.holding(origin, seq, |tail| tail.bundles(origin, seq, 1)) {
            Step::Sealed(part) => part.at_hand()?.bundle_at_hand(origin, seq),
            Step::Done(bundles) => bundles.into_iter().next(),
        }
    }

    /// Returns a position before which no event has a wall time at or after `unix_ms`. Start reading there
    /// and skip older events, because stamps of different origins are not sorted in regional order.
    ///
    /// Shape: the greatest such position at the start of an entry, or the end of the log if every event is
    /// older.
    pub fn position_at_time(&self, unix_ms: u64) -> Result<u64, IndexError> {
        let time = Stamp::from_unix_ms(unix_ms);
        let mut at = {
            let sealed = &self.shared.state.read().sealed;
            let older = &sealed[..sealed.partition_point(|part| part.span.end.stamp < time)];
            older.last().map_or(0, |part| part.span.end.next_position)
        };
        loop {
            let step = self.at(at, Direction::Forward, |tail| {
                let found = tail.rows.entries.iter().find(|place| place.time >= time);
                found.map_or(tail.rows.end_position(), |place| place.position)
            });
            match step {
                Step::Done(position) => return Ok(position),
                Step::Sealed(part) => match part.open()?.position_at(time)? {
                    Some(position) => return Ok(position),
                    None => at = part.span.positions().end,
                },
            }
        }
    }

    /// Returns false if the indexed segment at `first_entry` certainly holds none of these deleted events.
    pub fn may_hold(&self, first_entry: u64, deleted: &[Growth<'_>]) -> Result<bool, IndexError> {
        let Some(part) = self.part(first_entry) else { return Ok(true) };
        let hash = self.shared.hash;
        for growth in deleted.iter().filter(|growth| overlaps(&part, growth)) {
            let is_there = match &growth.scope {
                Scope::Category(name) => {
                    part.open()?.may_contain(Field::Category.hash(name, hash))?
                }
                // Among hundreds of streams, the filter alone would nearly always find one.
                Scope::Stream(name) => {
                    let seek = StreamSeek { hash: hash(name), revision: 0, after: None };
                    !part.open()?.stream(&seek, Direction::Forward, 1)?.is_empty()
                }
            };
            if is_there {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the first entries of the indexed segments that [may hold](Self::may_hold) these deleted events.
    pub fn segments_holding(&self, deleted: &[Growth<'_>]) -> Result<BTreeSet<u64>, IndexError> {
        let hash = self.shared.hash;
        let mut found = BTreeSet::new();
        for growth in deleted {
            let probe = match &growth.scope {
                Scope::Category(name) => {
                    Probe::Name(Field::Category, Field::Category.hash(name, hash))
                }
                Scope::Stream(name) => Probe::Stream(hash(name)),
            };
            let mut window = self.sealed_around(growth);
            while let Some(at) = self.skip(&window, Direction::Forward, &|summary, from| {
                summary.next_with_any(&[probe], from, Direction::Forward, hash)
            }) && let Step::Sealed(part) = self.at(at, Direction::Forward, |_| ())
            {
                let first = part.span.entries.start;
                // The summary is exact enough to save the requests.
                let is_told = part.home.remote.is_some() && self.summary_at(at).is_some();
                if !found.contains(&first)
                    && ((is_told && overlaps(&part, growth))
                        || self.may_hold(first, std::slice::from_ref(growth))?)
                {
                    found.insert(first);
                }
                window.start = part.span.end.next_position;
            }
        }
        Ok(found)
    }

    /// Returns the positions from the first segment with sequence numbers of `growth` to the last one.
    fn sealed_around(&self, growth: &Growth<'_>) -> std::ops::Range<u64> {
        let sealed = &self.shared.state.read().sealed;
        let end_of =
            |count: usize| sealed[..count].last().map_or(0, |part| part.span.end.next_position);
        let before = sealed.partition_point(|part| {
            !growth.overlaps(|origin| Seq(1)..part.span.end.head(origin).next)
        });
        let until = sealed.partition_point(|part| {
            growth.overlaps(|origin| part.span.start.head(origin).next..Seq(u64::MAX))
        });
        end_of(before)..end_of(until)
    }

    /// Finds the part that holds `position`. The newest entries are read under the lock; sealed parts are
    /// returned and read without it. If entries are sealed in between, the next step finds them in their new
    /// place.
    pub(super) fn at<T>(
        &self,
        position: u64,
        direction: Direction,
        tail: impl FnOnce(&Tail) -> T,
    ) -> Step<T> {
        let state = self.shared.state.read();
        let start = state.tail.rows.start.next_position;
        let first = state.start().next_position;
        let position = position.max(first);
        // A backward look-up finds nothing in an empty tail to continue from.
        let tail_is_empty = state.tail.rows.entries.is_empty();
        let skip_tail = direction == Direction::Backward && tail_is_empty && start > first;
        if position >= start && !skip_tail {
            return Step::Done(tail(&state.tail));
        }
        let position = position.min(start - 1);
        let nth = state.sealed.partition_point(|part| part.span.positions().end <= position);
        Step::Sealed(state.sealed[nth].clone())
    }

    /// Does the same as [`at`](Self::at) for the part that holds `entry`.
    pub(super) fn at_entry<T>(&self, entry: u64, tail: impl FnOnce(&Tail) -> T) -> Step<T> {
        let state = self.shared.state.read();
        match state.sealed.get(state.nth_of(entry)) {
            Some(part) => Step::Sealed(part.clone()),
            None => Step::Done(tail(&state.tail)),
        }
    }

    fn holding<T>(&self, origin: &Origin, from: Seq, tail: impl FnOnce(&Tail) -> T) -> Step<T> {
        let state = self.shared.state.read();
        let held = |part: &Arc<Part>| part.span.end.head(origin).next <= from;
        let nth = state.sealed.partition_point(held);
        match state.sealed.get(nth) {
            Some(part) => Step::Sealed(part.clone()),
            None => Step::Done(tail(&state.tail)),
        }
    }
}

/// Returns true if a part has sequence numbers of `growth`.
fn overlaps(part: &Part, growth: &Growth<'_>) -> bool {
    growth.overlaps(|origin| part.span.start.head(origin).next..part.span.end.head(origin).next)
}
