//! Look-ups. Each one goes from part to part of the log until it has found enough.

use std::sync::Arc;

use anabranch_core::retention::{Growth, Scope};
use anabranch_core::{Origin, Seq, Stamp};

use super::place::{BundlePlace, Direction, EntryPlace, StreamPlace, StreamSeek, Wanted};
use super::rows::filter_key;
use super::sealed::SealedPart;
use super::tail::Tail;
use super::{EventIndex, IndexError};

/// One step of a look-up: either a sealed part to read next, or the result from the newest entries.
enum Step<T> {
    Sealed(Arc<SealedPart>),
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
                    match found.last().and_then(|place| place.position.checked_sub(1)) {
                        Some(before) => from = before,
                        None => break,
                    }
                    continue;
                }
            };
            found.extend(part.entries(from, direction, left)?);
            match (direction, part.positions().start.checked_sub(1)) {
                (Direction::Forward, _) => from = part.positions().end,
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
        let hash = filter_key(Wanted::Stream(stream), self.shared.hash);
        let seek = StreamSeek { hash, revision: from_revision, after };
        let mut at = match (after, direction) {
            (Some(place), _) => place.position,
            (None, Direction::Forward) => 0,
            (None, Direction::Backward) => u64::MAX,
        };
        let mut found = Vec::new();
        while found.len() < limit {
            let left = limit - found.len();
            let step = self.at(at, direction, |tail| {
                (tail.stream(&seek, direction, left), tail.rows.start.next_position)
            });
            let (places, start, end) = match step {
                Step::Done((places, start)) => (places, start, None),
                Step::Sealed(part) => {
                    let range = part.positions();
                    (part.stream(&seek, direction, left)?, range.start, Some(range.end))
                }
            };
            found.extend(places);
            let next = match direction {
                Direction::Forward => end,
                Direction::Backward => start.checked_sub(1),
            };
            match next {
                Some(next) => at = next,
                None => break,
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
        while found.len() < limit {
            let from = found.last().map_or(from, |place| place.last.next());
            let left = limit - found.len();
            match self.holding(origin, from, |tail| tail.bundles(origin, from, left)) {
                Step::Sealed(part) => found.extend(part.bundles(origin, from, left)?),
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
            Step::Sealed(part) => part.bundle_at_hand(origin, seq),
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
        let mut at = 0;
        loop {
            let step = self.at(at, Direction::Forward, |tail| {
                let found = tail.rows.entries.iter().find(|place| place.time >= time);
                found.map_or(tail.rows.end_position(), |place| place.position)
            });
            match step {
                Step::Done(position) => return Ok(position),
                Step::Sealed(part) => match part.position_at(time)? {
                    Some(position) => return Ok(position),
                    None => at = part.positions().end,
                },
            }
        }
    }

    /// Returns the first position from `from` on that may hold one of `wanted`. Skips segments that certainly
    /// hold none.
    ///
    /// Shape: `from` itself if its segment may hold one. Otherwise at most the start of the part that is not
    /// sealed yet.
    pub fn next_candidate(&self, from: u64, wanted: &[Wanted<'_>]) -> Result<u64, IndexError> {
        let mut at = from;
        while let Step::Sealed(part) = self.at(at, Direction::Forward, |_| ()) {
            for name in wanted {
                if part.may_contain(filter_key(*name, self.shared.hash))? {
                    return Ok(at);
                }
            }
            at = part.positions().end;
        }
        Ok(at)
    }

    /// Returns the first position from `from` on that may hold one of `wanted`. Unlike
    /// [`next_candidate`](Self::next_candidate), it also skips single events in the part that is not sealed
    /// yet, because their names are in memory. Names with the same hash are not told apart.
    ///
    /// Shape: in the part that is not sealed yet, skips at most `limit` events at once, and never moves
    /// beyond the end of the log.
    pub fn next_wanted(
        &self,
        from: u64,
        wanted: &[Wanted<'_>],
        limit: usize,
    ) -> Result<u64, IndexError> {
        let keys: Vec<u64> =
            wanted.iter().map(|name| filter_key(*name, self.shared.hash)).collect();
        let at = self.next_candidate(from, wanted)?;
        let passed = self.at(at, Direction::Forward, |tail| tail.rows.without(at, &keys, limit));
        Ok(match passed {
            Step::Sealed(_) => at,
            Step::Done(passed) => at + passed,
        })
    }

    /// Returns false if the indexed segment at `first_entry` certainly holds none of these deleted events.
    pub fn may_hold(&self, first_entry: u64, deleted: &[Growth<'_>]) -> Result<bool, IndexError> {
        let part = self
            .shared
            .state
            .read()
            .sealed
            .iter()
            .find(|part| part.first_entry() == first_entry)
            .cloned();
        let Some(part) = part else { return Ok(true) };
        let seqs = |origin: &Origin| {
            part.directory.start.head(origin).next..part.directory.end.head(origin).next
        };
        for growth in deleted.iter().filter(|growth| growth.overlaps(seqs)) {
            let key = |name| filter_key(name, self.shared.hash);
            let is_there = match &growth.scope {
                Scope::Category(name) => part.may_contain(key(Wanted::Category(name)))?,
                // Among hundreds of streams, the filter alone would nearly always find one.
                Scope::Stream(name) => {
                    let seek =
                        StreamSeek { hash: key(Wanted::Stream(name)), revision: 0, after: None };
                    !part.stream(&seek, Direction::Forward, 1)?.is_empty()
                }
            };
            if is_there {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finds the part that holds `position`. The newest entries are read under the lock; sealed parts are
    /// returned and read without it. If entries are sealed in between, the next step finds them in their new
    /// place.
    fn at<T>(&self, position: u64, direction: Direction, tail: impl FnOnce(&Tail) -> T) -> Step<T> {
        let state = self.shared.state.read();
        let start = state.tail.rows.start.next_position;
        // A backward look-up finds nothing in an empty tail to continue from.
        let tail_is_empty = state.tail.rows.events.is_empty();
        let skip_tail = direction == Direction::Backward && tail_is_empty && start > 0;
        if position >= start && !skip_tail {
            return Step::Done(tail(&state.tail));
        }
        let position = position.min(start - 1);
        let nth = state.sealed.partition_point(|part| part.positions().end <= position);
        Step::Sealed(state.sealed[nth].clone())
    }

    fn holding<T>(&self, origin: &Origin, from: Seq, tail: impl FnOnce(&Tail) -> T) -> Step<T> {
        let state = self.shared.state.read();
        let held = |part: &Arc<SealedPart>| part.directory.end.head(origin).next <= from;
        let nth = state.sealed.partition_point(held);
        match state.sealed.get(nth) {
            Some(part) => Step::Sealed(part.clone()),
            None => Step::Done(tail(&state.tail)),
        }
    }
}
