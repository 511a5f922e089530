//! Reads the events of one stream. A missing revision is an error, unless it may have been purged.

use std::sync::Arc;

use anabranch_core::{Command, EventView};

use super::fetch::READ_BYTES;
use super::parts::Parts;
use super::{BundleRef, BundleSlice, PAGE, PlacedEvent, Store, StoreError, command_bytes, slice};
use crate::index::{Direction, StreamPlace};

/// Number of events that the index is asked for, to find slices.
const SLICE_PLACES: usize = 128;
/// Largest distance in positions at which the events in between are read too, to save a read.
const NEAR_EVENTS: u64 = 32;

impl Store {
    /// Returns events of a stream, starting with `from_revision`, towards newer or older ones. Skips purged revisions.
    ///
    /// Shape: events in the requested direction. At most `max_events`, and at most `max_bytes` of encoded
    /// events, but at least one event if there is any. The result is empty only at the end.
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read; [`StoreError::Unindexed`] if another revision is missing.
    pub fn read_stream(
        &self,
        stream: &str,
        from_revision: u64,
        direction: Direction,
        max_events: usize,
        max_bytes: usize,
    ) -> Result<Vec<PlacedEvent>, StoreError> {
        self.reading(|parts| {
            parts.read_stream(stream, from_revision, direction, max_events, max_bytes)
        })
    }

    /// Does the same as [`read_stream`](Self::read_stream), from a revision that is known to be applied. Only the
    /// caller can tell a missing event from the end of the stream.
    ///
    /// Shape: the first event has `revision`, unless that is purged. Only then may the result be empty.
    /// # Errors
    /// Also [`StoreError::Unindexed`] if the index lacks that event.
    pub fn read_applied(
        &self,
        stream: &str,
        revision: u64,
        direction: Direction,
        max_events: usize,
        max_bytes: usize,
    ) -> Result<Vec<PlacedEvent>, StoreError> {
        self.reading(|parts| {
            let events = parts.read_stream(stream, revision, direction, max_events, max_bytes)?;
            if events.first().is_none_or(|first| first.revision != revision) {
                let older = parts.read_stream(stream, revision, Direction::Backward, 1, 1)?;
                if !parts.may_have_hole_after(older.first()) {
                    return Err(unindexed(stream, revision));
                }
            }
            Ok(events)
        })
    }

    /// Returns slices that probably hold the events of a stream from a revision on. Decodes no event.
    ///
    /// Shape: the revisions begin at `revision`, and have no hole. The caller must check the stream of each event.
    /// An empty result proves nothing: [`read_applied`](Self::read_applied) knows more.
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn likely_slices(
        &self,
        stream: &str,
        mut revision: u64,
    ) -> Result<Vec<BundleSlice>, StoreError> {
        let (places, commands) = self.reading(|parts| {
            let places = parts.stream_places_after(
                stream,
                revision,
                None,
                Direction::Forward,
                SLICE_PLACES,
            )?;
            let commands = parts.commands_at(&places)?;
            Ok((places, commands))
        })?;
        let mut slices = Vec::new();
        for (places, command) in by_entry(&places).zip(commands) {
            for place in places {
                if place.revision != revision {
                    continue;
                }
                let Some(mut slice) = slice::bundles_of(&command, place.entry).find_map(|bundle| {
                    slice::cut(bundle, place.position, Direction::Forward, usize::MAX)
                }) else {
                    return Ok(slices);
                };
                let events = slice
                    .revisions()
                    .iter()
                    .zip(revision..)
                    .take_while(|(has, due)| *has == due)
                    .count();
                slice.range.end = slice.range.start + events;
                revision += events as u64;
                slices.extend((events > 0).then_some(slice));
            }
        }
        Ok(slices)
    }

    /// Returns the event with a revision that is known to be applied, or `None` if it is purged.
    ///
    /// # Errors
    /// Those of [`read_applied`](Self::read_applied).
    pub fn read_revision(
        &self,
        stream: &str,
        revision: u64,
    ) -> Result<Option<PlacedEvent>, StoreError> {
        let mut events = self.read_applied(stream, revision, Direction::Forward, 1, 1)?;
        Ok(events.pop().filter(|event| event.revision == revision))
    }
}

fn by_entry(places: &[StreamPlace]) -> impl Iterator<Item = &[StreamPlace]> {
    places.chunk_by(|one, other| one.entry == other.entry)
}

impl Parts<'_> {
    /// Returns the commands of the first of these places, each once. Does not read large entries between them.
    fn commands_at(&mut self, places: &[StreamPlace]) -> Result<Vec<Arc<Command>>, StoreError> {
        let is_near = |one: &StreamPlace, next: &StreamPlace| {
            one.entry.abs_diff(next.entry) <= 1
                || one.position.abs_diff(next.position) <= NEAR_EVENTS
        };
        let mut commands = Vec::new();
        let mut bytes = 0;
        for near in places.chunk_by(is_near) {
            let entries: Vec<_> = by_entry(near).map(|places| places[0].entry).collect();
            let read = self.fetch(&entries)?;
            let is_short = read.len() < entries.len();
            bytes += read.iter().map(|command| command_bytes(command)).sum::<usize>();
            commands.extend(read);
            if is_short || bytes >= READ_BYTES {
                break;
            }
        }
        Ok(commands)
    }

    /// Returns true if revisions may be purged after this event of a stream, or from its beginning.
    fn may_have_hole_after(&self, older: Option<&PlacedEvent>) -> bool {
        older.map_or(0, |event| event.position) < self.kept_end()
    }

    fn read_stream(
        &mut self,
        stream: &str,
        from_revision: u64,
        direction: Direction,
        max_events: usize,
        max_bytes: usize,
    ) -> Result<Vec<PlacedEvent>, StoreError> {
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut from = from_revision;
        let mut after = None;
        let mut decoded = None;
        let max_events = max_events.max(1);
        loop {
            let limit = (max_events - found.len()).min(PAGE);
            let page = self.stream_places_after(stream, from, after, direction, limit)?;
            if page.is_empty() {
                // A stream begins at revision 0, even if its first events are deleted.
                let is_short = direction == Direction::Backward
                    && !found.is_empty()
                    && !self.may_have_hole_after(None);
                return if is_short { Err(unindexed(stream, from)) } else { Ok(found) };
            }
            let mut events = self.events_at(&page, &mut decoded)?;
            after = page.get(events.len() - 1).copied();
            // Streams whose names have the same hash are skipped.
            events.retain(|event| &*event.event.stream == stream);
            for event in events {
                let may_skip = match direction {
                    Direction::Forward => self.may_have_hole_after(found.last()),
                    // A backward read may begin beyond the end.
                    Direction::Backward => {
                        found.is_empty() || self.may_have_hole_after(Some(&event))
                    }
                };
                if event.revision != from && !may_skip {
                    return Err(unindexed(stream, from));
                }
                bytes += event.event.encoded.len();
                if !found.is_empty() && bytes > max_bytes {
                    return Ok(found);
                }
                let next = match direction {
                    Direction::Forward => Some(event.revision + 1),
                    Direction::Backward => event.revision.checked_sub(1),
                };
                found.push(event);
                match next {
                    Some(next) if found.len() < max_events => from = next,
                    _ => return Ok(found),
                }
            }
        }
    }

    /// Returns the events at the first of `places`, at least one. Neighbours in a stream are often neighbours
    /// in a bundle, so the last decoded bundle is kept in `decoded`.
    fn events_at(
        &mut self,
        places: &[StreamPlace],
        decoded: &mut Option<(BundleRef, Vec<EventView>)>,
    ) -> Result<Vec<PlacedEvent>, StoreError> {
        let entries: Vec<u64> = places.iter().map(|place| place.entry).collect();
        let commands = self.fetch(&entries)?;
        let events = places.iter().zip(&commands).map(|(place, command)| {
            let position = place.position;
            let holds =
                |bundle: &BundleRef| (bundle.position..bundle.end_position()).contains(&position);
            if !decoded.as_ref().is_some_and(|(bundle, _)| holds(bundle)) {
                let bundle = slice::bundles_of(command, place.entry).find(holds);
                *decoded = bundle.map(|bundle| (bundle.clone(), bundle.bundle().events()));
            }
            let misplaced = || StoreError::Misplaced { entry: place.entry, position };
            let (bundle, events) = decoded.as_ref().ok_or_else(misplaced)?;
            let nth = (position - bundle.position) as usize;
            Ok(bundle.place(nth, events.get(nth).ok_or_else(misplaced)?.clone()))
        });
        events.collect()
    }
}

fn unindexed(stream: &str, revision: u64) -> StoreError {
    StoreError::Unindexed { stream: stream.to_owned(), revision }
}
