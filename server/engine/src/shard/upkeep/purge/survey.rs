//! Estimates from samples how far a purge should reach. A wrong estimate costs time or space, never an event.
//!
//! A part is sampled again after compaction has changed it, and otherwise ever more rarely.

use std::collections::BTreeMap;
use std::ops::Range;

use anabranch_core::Context;
use anabranch_core::command::PlacedBundle;
use anabranch_core::purge::Garbage;
use anabranch_log::index::Direction;
use anabranch_log::store::{Boundary, Store, StoreError};

/// Number of samples in a segment, and in the kept part.
const SEGMENT_SAMPLES: u64 = 16;
const KEPT_SAMPLES: u64 = 128;
/// Bytes of a record beside its bundle, roughly.
const RECORD_BYTES: usize = 48;
/// A purge must gain at least one part in so many of the base that it writes.
const BASE_SHARE: u64 = 4;
/// Longest wait, in rounds.
const ROUNDS_MAX: u32 = 1024;

/// A wait that doubles, in rounds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Backoff {
    length: u32,
    left: u32,
}

impl Backoff {
    /// Counts a round. Returns true if the wait is over.
    pub(super) fn pass_round(&mut self) -> bool {
        self.left = self.left.saturating_sub(1);
        self.left == 0
    }

    pub(super) fn lengthen(&mut self) {
        self.length = (self.length * 2).clamp(1, ROUNDS_MAX);
        self.left = self.length;
    }
}

/// A purge that pays.
#[derive(Debug)]
pub(super) struct Plan {
    pub first_live: u64,
    /// Events before that entry.
    pub held: Context,
    pub passed_bytes: u64,
    pub surviving_bytes: u64,
}

/// The kept part or a segment.
#[derive(Debug, Clone, Default)]
pub(super) struct Part {
    /// Entry after it, and the events before that entry.
    end: u64,
    held: Context,
    /// Positions of a segment.
    positions: Option<Range<u64>>,
    bytes: u64,
    surviving_bytes: u64,
    has_garbage: bool,
    /// Number of events that the region held at the last sample.
    sampled_at: Option<u64>,
    backoff: Backoff,
}

/// Estimates by the ends of their parts.
#[derive(Default)]
pub(super) struct Survey(BTreeMap<u64, Part>);

impl Survey {
    /// Begins a round over the kept part and the segments with these ends. Returns the parts to sample.
    pub(super) fn begin(
        &mut self,
        store: &Store,
        ends: &[Boundary],
        garbage: &Garbage,
    ) -> Vec<Part> {
        let kept = store.snapshot().map(|snapshot| Part {
            end: snapshot.first_live(),
            held: snapshot.held(),
            bytes: store.kept_plain_bytes(),
            ..Part::default()
        });
        let mut start = store.kept_end();
        let segments = ends.iter().filter(|end| end.entry > store.first_live()).map(|end| {
            let next = end.frontier.next_position;
            Part {
                end: end.entry,
                held: end.frontier.held(),
                positions: Some(std::mem::replace(&mut start, next)..next),
                bytes: end.plain_bytes,
                ..Part::default()
            }
        });
        self.due(kept.into_iter().chain(segments), garbage.frontier().events())
    }

    fn due(&mut self, parts: impl Iterator<Item = Part>, events: u64) -> Vec<Part> {
        let mut known = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for part in parts {
            let mut part =
                known.remove(&part.end).filter(|old| old.bytes == part.bytes).unwrap_or(part);
            if part.backoff.pass_round() && part.sampled_at != Some(events) {
                part.backoff.lengthen();
                due.push(Part { sampled_at: Some(events), ..part });
            } else {
                self.note(part);
            }
        }
        due
    }

    pub(super) fn note(&mut self, part: Part) {
        self.0.insert(part.end, part);
    }

    /// Forgets the parts that a purge has passed.
    pub(super) fn purged(&mut self, first_live: u64) {
        self.0.retain(|end, _| *end > first_live);
    }

    /// Returns the purge whose freed bytes most exceed its copied ones. So it stops before events that will expire soon.
    pub(super) fn plan(&self, base_bytes: u64) -> Option<Plan> {
        let mut best = None;
        let mut best_gain = base_bytes / BASE_SHARE;
        let mut passed_bytes = 0;
        let mut surviving_bytes = 0;
        let mut has_garbage = false;
        for part in self.0.values() {
            passed_bytes += part.bytes;
            surviving_bytes += part.surviving_bytes;
            has_garbage |= part.has_garbage;
            let gain = passed_bytes.saturating_sub(2 * surviving_bytes);
            if has_garbage && gain > best_gain {
                best_gain = gain;
                best = Some(Plan {
                    first_live: part.end,
                    held: part.held.clone(),
                    passed_bytes,
                    surviving_bytes,
                });
            }
        }
        best
    }
}

impl Part {
    /// Reads some bundles, and estimates the bytes that a purge would copy.
    pub(super) fn sample(mut self, store: &Store, garbage: &Garbage) -> Result<Self, StoreError> {
        let seed = garbage.frontier().events();
        // A store that was purged before also sheds entries without events.
        self.has_garbage = self.positions.is_none();
        let mut surviving = 0.0;
        if let Some(positions) = self.positions.clone() {
            let mut last = (0, 0.0);
            for (position, events) in spread(positions, SEGMENT_SAMPLES, seed) {
                if position >= last.0
                    && let Some(slice) =
                        store.read_positions(position, Direction::Forward, 1, 1)?.first()
                {
                    let placed = &slice.source.command.bundles()[slice.source.ordinal];
                    last = (
                        slice.source.end_position(),
                        self.weigh(placed, garbage) / placed.events() as f64,
                    );
                }
                surviving += last.1 * events as f64;
            }
        } else {
            // Gaps take most positions here, so the samples are records.
            let mut all = 0;
            for (entry, _) in spread(store.kept_entries(), KEPT_SAMPLES, seed) {
                for placed in store.read_entry(entry)?.bundles() {
                    all += placed.bundle.encoded().len() + RECORD_BYTES;
                    surviving += self.weigh(placed, garbage);
                }
            }
            surviving = self.bytes as f64 * if all == 0 { 1.0 } else { surviving / all as f64 };
        }
        self.surviving_bytes = self.bytes.min(surviving as u64);
        Ok(self)
    }

    /// Returns the bytes that a purge leaves of a bundle.
    fn weigh(&mut self, placed: &PlacedBundle, garbage: &Garbage) -> f64 {
        let bundle = &placed.bundle;
        let requests = bundle.look();
        let events = || requests.iter().flat_map(|request| &request.events);
        let before = Vec::from_iter(events().take_while(|event| garbage.has(placed, event)));
        if before.len() == bundle.header().events as usize {
            self.has_garbage = true;
            return 0.0;
        }
        let after = events().rev().take_while(|event| garbage.has(placed, event));
        let freed: usize = before.into_iter().chain(after).map(|event| event.encoded.len()).sum();
        self.has_garbage |= freed > 0;
        (bundle.encoded().len() + RECORD_BYTES).saturating_sub(freed) as f64
    }
}

/// Divides a range into at most `count` runs. Returns one number of each, and the length of its run. The numbers are
/// scattered, as a load may repeat itself with the length of a run.
fn spread(range: Range<u64>, count: u64, seed: u64) -> impl Iterator<Item = (u64, u64)> {
    let width = range.end.saturating_sub(range.start).div_ceil(count).max(1);
    range.clone().step_by(width as usize).map(move |start| {
        let length = width.min(range.end - start);
        (start + ((start ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % length, length)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the end of the purge of parts that have 100 bytes, of which so many survive.
    fn planned(surviving: &[u64], has_garbage: bool, base_bytes: u64) -> Option<u64> {
        let mut survey = Survey::default();
        for (end, surviving_bytes) in (1..).zip(surviving.iter().copied()) {
            survey.note(Part { end, bytes: 100, surviving_bytes, has_garbage, ..Part::default() });
        }
        survey.plan(base_bytes).map(|plan| plan.first_live)
    }

    #[test]
    fn a_purge_frees_more_than_it_copies_and_stops_before_young_events() {
        assert_eq!(planned(&[0, 1, 0, 60, 100], true, 0), Some(3));
        assert_eq!(planned(&[100, 100, 0, 0], true, 0), None);
        assert_eq!(planned(&[100, 100, 0, 0, 0], true, 0), Some(5));
        assert_eq!(planned(&[0, 0], true, 800), None, "the base costs too much");
        assert_eq!(planned(&[10, 10], false, 0), None, "no event is deleted");
    }

    #[test]
    fn an_unchanged_segment_is_sampled_ever_more_rarely() {
        let mut survey = Survey::default();
        let mut is_sampled = |bytes, events| {
            let mut due = survey.due([Part { bytes, ..Part::default() }].into_iter(), events);
            due.pop().map(|part| survey.note(part)).is_some()
        };
        let rounds = Vec::from_iter((1..100).filter(|round| is_sampled(100, *round)));
        assert_eq!(rounds, [1, 2, 4, 8, 16, 32, 64]);
        assert!(is_sampled(50, 100), "it was compacted");
        assert!(!(0..5_000).any(|_| is_sampled(50, 100)), "nothing was written");
    }
}
