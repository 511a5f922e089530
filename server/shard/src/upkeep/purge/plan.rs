//! Chooses the parts and the segments that a purge rewrites.

use std::ops::Range;

use anabranch_core::Context;
use anabranch_log::store::Urgency;

/// A purge must gain at least one byte in so many of the base that it writes.
const BASE_SHARE: u64 = 4;
/// A part with at most one byte in so many of a full one joins any new neighbour.
const TINY_SHARE: u64 = 64;
/// Number of full parts after which a manifest takes no further new history, and no further rewrites.
pub(super) const BATCH_PARTS: u64 = 16;

/// Estimate for a part or a segment, or for several in a row. Sizes are without compression.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Estimate {
    /// Events that the log held before it, and after it.
    pub held: Range<Context>,
    /// First live entry after it.
    pub end_entry: u64,
    pub bytes: u64,
    pub surviving_bytes: u64,
    pub has_garbage: bool,
}

impl Estimate {
    pub(super) fn positions(&self) -> Range<u64> {
        self.held.start.events()..self.held.end.events()
    }

    /// Returns the bytes that a rewrite frees beyond those that it copies.
    fn gain(&self) -> u64 {
        if self.has_garbage { self.bytes.saturating_sub(2 * self.surviving_bytes) } else { 0 }
    }

    fn joined(&self, next: &Self) -> Self {
        Self {
            held: self.held.start.clone()..next.held.end.clone(),
            end_entry: next.end_entry,
            bytes: self.bytes + next.bytes,
            surviving_bytes: self.surviving_bytes + next.surviving_bytes,
            has_garbage: self.has_garbage || next.has_garbage,
        }
    }
}

/// Facts of the store that a plan depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub base_bytes: u64,
    pub part_bytes: u64,
    /// True if no part can stay as it is.
    pub is_one_log: bool,
}

/// A part or a segment that the leader may write into the archive.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub estimate: Estimate,
    pub urgency: Urgency,
    /// True if it is on the disk and old enough, or in the archive with enough deleted payloads.
    pub is_due: bool,
}

/// A purge that pays.
#[derive(Debug)]
pub(super) struct Plan {
    /// Ranges to rewrite, oldest first. They do not touch.
    pub ranges: Vec<Estimate>,
    pub first_live: u64,
    /// Events before that entry.
    pub held: Context,
}

impl Plan {
    /// Takes each part whose rewrite frees more than it copies, and the best beginning of the live segments.
    pub(super) fn new(parts: Vec<Estimate>, segments: &[Estimate], limits: Limits) -> Option<Self> {
        let mut all = parts;
        let whole = all.pop_if(|_| limits.is_one_log);
        all.extend(best_beginning(whole.iter().chain(segments)));
        let mut is_taken = Vec::from_iter(all.iter().map(|one| one.gain() > 0));
        if all.iter().map(Estimate::gain).sum::<u64>() <= limits.base_bytes / BASE_SHARE {
            return None;
        }
        take_small_neighbours(&all, &mut is_taken, limits.part_bytes);
        Self::of_taken(all, is_taken)
    }

    /// Takes a batch of the rewrites that are due or pay, and a batch of the oldest history on the disk.
    pub(super) fn of_archive(candidates: Vec<Candidate>, limits: Limits) -> Option<Self> {
        let gain: u64 = candidates.iter().map(|one| one.estimate.gain()).sum();
        let pays = gain > limits.base_bytes / BASE_SHARE;
        let required = candidates.iter().rposition(|one| one.urgency == Urgency::Now);
        let batch = BATCH_PARTS * limits.part_bytes;
        let (mut rewritten, mut moved) = (0, 0);
        let mut all = Vec::new();
        let mut is_taken = Vec::new();
        for (nth, Candidate { estimate, urgency, is_due }) in candidates.into_iter().enumerate() {
            let (takes, bytes) = match urgency {
                Urgency::Now => (true, &mut moved),
                Urgency::WhenOld if Some(nth) < required || (is_due && moved < batch) => {
                    (true, &mut moved)
                }
                // The archive has no holes.
                Urgency::WhenOld => break,
                Urgency::Soon => (rewritten < batch, &mut rewritten),
                Urgency::None => {
                    ((is_due || (pays && estimate.gain() > 0)) && rewritten < batch, &mut rewritten)
                }
            };
            *bytes += if takes { estimate.bytes } else { 0 };
            is_taken.push(takes);
            all.push(estimate);
        }
        // Only tiny neighbours join. A part that is uploaded again takes its room twice for a while.
        let sizes = all.iter().map(|one| Estimate { surviving_bytes: 0, ..one.clone() });
        take_small_neighbours(&Vec::from_iter(sizes), &mut is_taken, limits.part_bytes);
        Self::of_taken(all, is_taken).filter(|plan| !plan.ranges.is_empty())
    }

    fn of_taken(all: Vec<Estimate>, is_taken: Vec<bool>) -> Option<Self> {
        let Estimate { end_entry: first_live, held, .. } = all.last()?.clone();
        let all = Vec::from_iter(all.into_iter().zip(is_taken));
        let runs = all.chunk_by(|one, next| one.1 == next.1).filter(|run| run[0].1);
        let join = |run: &[(Estimate, bool)]| {
            run[1..].iter().fold(run[0].0.clone(), |all, (next, _)| all.joined(next))
        };
        Some(Self { ranges: runs.map(join).collect(), first_live, held: held.end })
    }

    pub(super) fn surviving_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.surviving_bytes).sum()
    }
}

/// Returns the first segments with the greatest gain, if any have one. So a purge stops before events that will expire soon.
fn best_beginning<'a>(segments: impl Iterator<Item = &'a Estimate>) -> Option<Estimate> {
    let mut best: Option<Estimate> = None;
    let mut passed: Option<Estimate> = None;
    for segment in segments {
        let sum = passed.map_or_else(|| segment.clone(), |passed| passed.joined(segment));
        if sum.gain() > best.as_ref().map_or(0, Estimate::gain) {
            best = Some(sum.clone());
        }
        passed = Some(sum);
    }
    best
}

/// Lets each run of taken parts take the neighbours that are small beside it. So parts stay few, and a survivor is copied
/// again only when its part grows by half.
fn take_small_neighbours(all: &[Estimate], is_taken: &mut [bool], part_bytes: u64) {
    let mut next = 0;
    while let Some(first) = (next..all.len()).find(|nth| is_taken[*nth]) {
        let mut run = first..first;
        let mut written = 0;
        loop {
            let is_small = |nth: usize| {
                all[nth].bytes <= (2 * written).clamp(part_bytes / TINY_SHARE, part_bytes / 2)
            };
            let nth = if run.end < all.len() && (is_taken[run.end] || is_small(run.end)) {
                run.end += 1;
                run.end - 1
            } else if run.start > 0 && !is_taken[run.start - 1] && is_small(run.start - 1) {
                run.start -= 1;
                run.start
            } else {
                break;
            };
            is_taken[nth] = true;
            written += all[nth].surviving_bytes;
        }
        next = run.end;
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Incarnation, Origin, RegionName, Seq, ShardId};

    use super::*;

    const LIMITS: Limits = Limits { base_bytes: 0, part_bytes: 128, is_one_log: false };

    /// Returns the estimate for the event at `position`. Live entries have the numbers of their positions.
    fn estimate(position: u64, end_entry: u64, (bytes, surviving_bytes): (u64, u64)) -> Estimate {
        let region = RegionName::new("eu").unwrap();
        let origin = Origin { region, incarnation: Incarnation(1), shard: ShardId(0) };
        let held = |events| Context::from_iter([(origin.clone(), Seq(events))]);
        let held = held(position)..held(position + 1);
        Estimate { held, end_entry, bytes, surviving_bytes, has_garbage: surviving_bytes < bytes }
    }

    /// Takes the bytes and the surviving bytes of each part, and the surviving bytes of segments with 100.
    fn plan(parts: &[(u64, u64)], segments: &[u64], limits: Limits) -> Option<Plan> {
        let kept = parts.len() as u64;
        let parts = (0..).zip(parts).map(|(nth, sizes)| estimate(nth, kept, *sizes));
        let segments =
            (kept..).zip(segments).map(|(nth, left)| estimate(nth, nth + 1, (100, *left)));
        Plan::new(parts.collect(), &Vec::from_iter(segments), limits)
    }

    fn planned(parts: &[(u64, u64)], segments: &[u64], limits: Limits) -> Vec<(u64, u64)> {
        let ranges = plan(parts, segments, limits).map(|plan| plan.ranges).unwrap_or_default();
        ranges.iter().map(Estimate::positions).map(|it| (it.start, it.end)).collect()
    }

    #[test]
    fn a_purge_frees_more_than_it_copies_and_stops_before_young_events() {
        assert_eq!(planned(&[], &[0, 1, 0, 60, 100], LIMITS), [(0, 3)]);
        assert_eq!(planned(&[], &[100, 100, 0, 0], LIMITS), []);
        assert_eq!(planned(&[], &[100, 100, 0, 0, 0], LIMITS), [(0, 5)]);
        let large_base = Limits { base_bytes: 800, ..LIMITS };
        assert_eq!(planned(&[], &[0, 0], large_base), [], "the base costs too much");
        let no_garbage = Estimate { has_garbage: false, ..estimate(0, 1, (100, 10)) };
        assert!(Plan::new(Vec::new(), &[no_garbage], LIMITS).is_none());
    }

    #[test]
    fn parts_without_enough_garbage_stay_and_hold_nothing_up() {
        let parts = [(100, 100), (100, 10), (100, 0), (100, 60), (100, 0), (100, 100)];
        assert_eq!(planned(&parts, &[0, 100], LIMITS), [(1, 3), (4, 5), (6, 7)]);
        let ends =
            |segments| plan(&parts, segments, LIMITS).map(|it| (it.first_live, it.held.events()));
        assert_eq!([ends(&[0, 100]), ends(&[100])], [Some((7, 7)), Some((6, 6))]);
    }

    #[test]
    fn a_snapshot_of_format_3_is_rewritten_whole_or_not_at_all() {
        let limits = Limits { is_one_log: true, ..LIMITS };
        assert_eq!(planned(&[(150, 150)], &[0], limits), []);
        assert_eq!(planned(&[(150, 150)], &[0, 0], limits), [(0, 3)]);
        assert_eq!(planned(&[(150, 10)], &[100], limits), [(0, 1)]);
    }

    #[test]
    fn the_archive_takes_batches_without_holes_and_all_that_it_must() {
        use Urgency::{Now, Soon, WhenOld};
        let planned = |all: &[(Urgency, bool, u64)]| {
            let candidates = (0..).zip(all).map(|(nth, &(urgency, is_due, left))| Candidate {
                estimate: estimate(nth, 1, (128, left)),
                urgency,
                is_due,
            });
            let ranges = Plan::of_archive(candidates.collect(), LIMITS).map(|plan| plan.ranges);
            Vec::from_iter(
                ranges.iter().flatten().map(Estimate::positions).map(|it| (it.start, it.end)),
            )
        };
        let [kept, wasteful, expired] = [(false, 128), (true, 128), (false, 0)]
            .map(|(is_due, left)| (Urgency::None, is_due, left));
        let [young, old] = [false, true].map(|is_due| (WhenOld, is_due, 128));
        assert_eq!(planned(&[kept, young, old]), []);
        assert_eq!(
            planned(&[wasteful, kept, expired, kept, old, young, old]),
            [(0, 1), (2, 3), (4, 5)]
        );
        assert_eq!(planned(&[kept, young, (Now, false, 128), young]), [(1, 3)]);
        assert_eq!(planned(&[[(Soon, false, 128); 20], [old; 20]].concat()), [(0, 16), (20, 36)]);
        assert_eq!(planned(&[(Now, false, 128); 20]), [(0, 20)]);
    }

    #[test]
    fn a_steady_trickle_of_survivors_makes_few_parts_and_few_copies() {
        let limits = Limits { part_bytes: 640, ..LIMITS };
        let mut parts = Vec::new();
        let mut copied = 0;
        for _ in 0..3_000 {
            let [range] = &plan(&parts, &[1], limits).unwrap().ranges[..] else { panic!() };
            parts.truncate(range.positions().start as usize);
            parts.push((range.surviving_bytes, range.surviving_bytes));
            copied += range.surviving_bytes;
        }
        assert_eq!(parts.iter().map(|(bytes, _)| bytes).sum::<u64>(), 3_000);
        assert!(parts.len() <= 3_000 / 320 + 6, "{parts:?}");
        assert!(copied < 12 * 3_000, "{copied}");
    }
}
