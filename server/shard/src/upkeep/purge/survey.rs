//! Estimates from samples what a purge would leave of each part and segment. A wrong estimate costs time or space, never
//! an event.
//!
//! Each is sampled again after compaction has changed it, and otherwise ever more rarely.

use std::collections::BTreeMap;
use std::ops::Range;

use anabranch_core::command::PlacedBundle;
use anabranch_core::purge::Garbage;
use anabranch_core::{Command, Context};
use anabranch_log::index::Direction;
use anabranch_log::store::{Boundary, Part, Store, StoreError};

use super::plan::{Estimate, Limits, Plan};

/// Number of samples in a segment or a part, and in a snapshot of format 3.
const SAMPLES: u64 = 16;
const LOG_SAMPLES: u64 = 128;
/// Bytes of a record beside its bundle, roughly.
const RECORD_BYTES: usize = 48;
/// Most parts in the archive that one round samples.
const ARCHIVED_MAX: usize = 32;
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

/// Name of a part or a segment. The order is that of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Part { position: u64, generation: u64 },
    Segment { end_entry: u64 },
}

impl Key {
    fn of(part: &Part) -> Self {
        Self::Part { position: part.positions().start, generation: part.generation }
    }
}

/// A part or a segment.
#[derive(Debug, Clone)]
pub(super) struct Sampled {
    key: Key,
    estimate: Estimate,
    /// Places of a part's commands among all kept ones.
    commands: Range<u64>,
    is_archived: bool,
    /// Number of events that the region held at the last sample.
    sampled_at: Option<u64>,
    backoff: Backoff,
}

#[derive(Default)]
pub(super) struct Survey {
    known: BTreeMap<Key, Sampled>,
    /// Positions whose last purge has freed far less than estimated, each with the wait before their next sample.
    fruitless: Vec<(Range<u64>, Backoff)>,
}

impl Survey {
    /// Begins a round over these parts, and the segments with these ends. Returns those to sample.
    pub(super) fn begin(
        &mut self,
        store: &Store,
        parts: Vec<Part>,
        ends: &[Boundary],
        garbage: &Garbage,
    ) -> Vec<Sampled> {
        let first_live = store.first_live();
        let parts = parts.into_iter().map(|part| {
            let estimate = unsampled(part.held(), first_live, part.plain_bytes);
            Sampled {
                is_archived: part.is_archived(),
                ..Sampled::new(Key::of(&part), estimate, part.commands)
            }
        });
        let mut start = store.snapshot().map(|snapshot| snapshot.held()).unwrap_or_default();
        let segments = ends.iter().filter(|end| end.entry > first_live).map(|end| {
            let held = std::mem::replace(&mut start, end.frontier.held())..end.frontier.held();
            let estimate = unsampled(held, end.entry, end.plain_bytes);
            Sampled::new(Key::Segment { end_entry: end.entry }, estimate, 0..0)
        });
        self.due(parts.chain(segments), garbage.frontier().events())
    }

    fn due(&mut self, all: impl Iterator<Item = Sampled>, events: u64) -> Vec<Sampled> {
        let mut known = std::mem::take(&mut self.known);
        let fruitless = std::mem::take(&mut self.fruitless);
        let mut due = Vec::new();
        for mut one in all {
            let old = known.remove(&one.key).filter(|old| old.estimate.bytes == one.estimate.bytes);
            if let Some(Sampled { estimate, sampled_at, backoff, .. }) = old {
                one.estimate = Estimate { end_entry: one.estimate.end_entry, ..estimate };
                (one.sampled_at, one.backoff) = (sampled_at, backoff);
            } else if let Key::Part { position, .. } = one.key
                && let Some((_, backoff)) = fruitless.iter().find(|it| it.0.contains(&position))
            {
                one.backoff = *backoff;
            }
            if one.backoff.pass_round() && one.sampled_at != Some(events) {
                due.push(one);
            } else {
                self.note(one);
            }
        }
        // Each sample of the archive is a request. The parts that have waited longest go first.
        due.sort_by_key(|one| one.is_archived.then_some(one.sampled_at));
        let local = due.partition_point(|one| !one.is_archived);
        due.split_off(due.len().min(local + ARCHIVED_MAX))
            .into_iter()
            .for_each(|one| self.note(one));
        for one in &mut due {
            one.backoff.lengthen();
            one.sampled_at = Some(events);
        }
        due
    }

    /// Returns the estimate for a part, if it has one.
    pub(super) fn estimate_of(&self, part: &Part) -> Option<&Estimate> {
        Some(&self.known.get(&Key::of(part))?.estimate)
    }

    pub(super) fn note(&mut self, one: Sampled) {
        self.known.insert(one.key, one);
    }

    /// Takes in that a purge has written so many bytes for a range. Samples cannot tell the garbage that has to stay, so
    /// the new parts wait if there was much of it.
    pub(super) fn purged(&mut self, range: &Estimate, written_bytes: u64) {
        if written_bytes <= range.surviving_bytes.midpoint(range.bytes) {
            return;
        }
        let positions = range.positions();
        let parts = self.known.values().filter(|one| {
            matches!(one.key, Key::Part { position, .. } if positions.contains(&position))
                && one.estimate.has_garbage
        });
        let longest = parts.map(|one| one.backoff).max_by_key(|backoff| backoff.length);
        let mut backoff = longest.unwrap_or_default();
        backoff.lengthen();
        self.fruitless.push((positions, backoff));
    }

    /// Returns the purge that pays, if there is one. All that [`begin`](Self::begin) has returned must be noted.
    pub(super) fn plan(&self, limits: Limits) -> Option<Plan> {
        let (parts, segments): (Vec<_>, Vec<_>) =
            self.known.values().partition(|one| matches!(one.key, Key::Part { .. }));
        let estimates = |all: Vec<&Sampled>| all.iter().map(|one| one.estimate.clone()).collect();
        let segments: Vec<Estimate> = estimates(segments);
        Plan::new(estimates(parts), &segments, limits)
    }
}

pub(super) fn unsampled(held: Range<Context>, end_entry: u64, bytes: u64) -> Estimate {
    Estimate { held, end_entry, bytes, surviving_bytes: bytes, has_garbage: false }
}

impl Sampled {
    fn new(key: Key, estimate: Estimate, commands: Range<u64>) -> Self {
        Self {
            key,
            estimate,
            commands,
            is_archived: false,
            sampled_at: None,
            backoff: Backoff::default(),
        }
    }

    /// Reads some bundles, and estimates the bytes that a purge would copy.
    pub(super) fn sample(mut self, store: &Store, garbage: &Garbage) -> Result<Self, StoreError> {
        let is_segment = matches!(self.key, Key::Segment { .. });
        // A store that was purged before also sheds entries without events.
        self.estimate.has_garbage =
            if is_segment { store.generation() > 0 } else { store.is_one_log() };
        let surviving = if is_segment {
            self.sample_events(store, garbage)?
        } else {
            self.sample_commands(store, garbage)?
        };
        self.estimate.surviving_bytes = self.estimate.bytes.min(surviving as u64);
        Ok(self)
    }

    fn sample_events(&mut self, store: &Store, garbage: &Garbage) -> Result<f64, StoreError> {
        let mut surviving = 0.0;
        let mut last = (0, 0.0);
        let seed = garbage.frontier().events();
        for (position, events) in spread(self.estimate.positions(), SAMPLES, seed) {
            if position >= last.0
                && let Some(slice) =
                    store.read_positions(position, Direction::Forward, 1, 1)?.first()
            {
                let placed = &slice.source.command.bundles()[slice.source.ordinal];
                let each = self.weigh(placed, garbage) / placed.events() as f64;
                last = (slice.source.end_position(), each);
            }
            surviving += last.1 * events as f64;
        }
        Ok(surviving)
    }

    /// Gaps take most positions of a part, so its samples are records.
    fn sample_commands(&mut self, store: &Store, garbage: &Garbage) -> Result<f64, StoreError> {
        let read = |nth| store.read_entry(store.kept_entry(nth).ok_or(StoreError::Superseded)?);
        let samples = if store.is_one_log() { LOG_SAMPLES } else { SAMPLES };
        let mut all = 0;
        let mut surviving = 0.0;
        for (nth, _) in spread(self.commands.clone(), samples, garbage.frontier().events()) {
            let command = read(nth)?;
            // Events in another part may have kept these gaps apart, and may be gone by now.
            let may_join = has_only_gaps(&command)
                && nth + 1 < self.commands.end
                && has_only_gaps(&*read(nth + 1)?);
            self.estimate.has_garbage |= may_join;
            for placed in command.bundles() {
                all += placed.bundle.encoded().len() + RECORD_BYTES;
                surviving += if may_join { 0.0 } else { self.weigh(placed, garbage) };
            }
        }
        Ok(self.estimate.bytes as f64 * if all == 0 { 1.0 } else { surviving / all as f64 })
    }

    /// Returns the bytes that a purge leaves of a bundle.
    fn weigh(&mut self, placed: &PlacedBundle, garbage: &Garbage) -> f64 {
        let bundle = &placed.bundle;
        let requests = bundle.look();
        let events = || requests.iter().flat_map(|request| &request.events);
        let before = Vec::from_iter(events().take_while(|event| garbage.has(placed, event)));
        if before.len() == bundle.header().events as usize {
            self.estimate.has_garbage = true;
            return 0.0;
        }
        let after = events().rev().take_while(|event| garbage.has(placed, event));
        let freed: usize = before.into_iter().chain(after).map(|event| event.encoded.len()).sum();
        self.estimate.has_garbage |= freed > 0;
        (bundle.encoded().len() + RECORD_BYTES).saturating_sub(freed) as f64
    }
}

fn has_only_gaps(command: &Command) -> bool {
    command.events() > 0 && command.bundles().iter().all(|placed| placed.bundle.is_gap())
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
    use anabranch_core::{Incarnation, Origin, RegionName, Seq, ShardId};

    use super::*;

    fn part(generation: u64, bytes: u64) -> Sampled {
        let region = RegionName::new("eu").unwrap();
        let origin = Origin { region, incarnation: Incarnation(1), shard: ShardId(0) };
        let held = Context::new()..Context::from_iter([(origin, Seq(9))]);
        Sampled::new(Key::Part { position: 0, generation }, unsampled(held, 1, bytes), 0..1)
    }

    #[test]
    fn an_unchanged_part_is_sampled_ever_more_rarely() {
        let mut survey = Survey::default();
        let mut is_sampled = |bytes, events| {
            let mut due = survey.due([part(1, bytes)].into_iter(), events);
            due.pop().map(|part| survey.note(part)).is_some()
        };
        let rounds = Vec::from_iter((1..100).filter(|round| is_sampled(100, *round)));
        assert_eq!(rounds, [1, 2, 4, 8, 16, 32, 64]);
        assert!(is_sampled(50, 100), "it was compacted");
        assert!(!(0..5_000).any(|_| is_sampled(50, 100)), "nothing was written");
    }

    #[test]
    fn a_part_whose_garbage_has_to_stay_is_rewritten_ever_more_rarely() {
        let limits = Limits { base_bytes: 0, part_bytes: 100, is_one_log: false };
        let mut survey = Survey::default();
        let mut purges = Vec::new();
        for round in 1..500 {
            let generation = purges.len() as u64;
            for mut one in survey.due([part(generation, 100)].into_iter(), round) {
                (one.estimate.surviving_bytes, one.estimate.has_garbage) = (0, true);
                survey.note(one);
            }
            if let Some(plan) = survey.plan(limits) {
                survey.purged(&plan.ranges[0], 100);
                purges.push(round);
            }
        }
        assert_eq!(purges, [1, 3, 11, 43, 171]);
    }
}
