//! Reads for consumer groups. All of them may wait for the disk.

use std::collections::BTreeMap;

use anabranch_core::groups::{Group, Settings};
use anabranch_core::{Context, Dot, RegionName, Stamp};
use anabranch_log::store::{PlacedEvent, Store, StoreError};

use super::filter::{Filter, Selection};
use super::place::{Snapshot, cut_at, first_at_time, first_uncovered};
use super::regional::Scan;
use super::spec::Target;
use super::view::View;
use super::walk::{Batch, Step, Walk};

/// Largest number of events, and of bytes, of one step.
const STEP_EVENTS: usize = 2_048;
const STEP_BYTES: usize = 4 * 1024 * 1024;

/// One step through the log.
pub struct Scanned {
    /// Events for the group, in the order of the log.
    pub events: Vec<PlacedEvent>,
    /// All events that were looked at, in this step or before.
    pub read: Context,
    /// True if the step has reached the end of the log.
    pub is_end: bool,
}

/// Finds the next events for a group, after those in `read`.
pub fn scan<V: View>(
    view: &V,
    settings: &Settings,
    mut read: Context,
) -> Result<Scanned, StoreError> {
    let Settings { category, types, stream_prefixes, .. } = settings.clone();
    let target = if category.is_empty() { Target::All } else { Target::Category(category) };
    let filter = Filter { types, stream_prefixes, ..Filter::default() };
    let selection = Selection { target, filter };
    let next = first_uncovered(view.store(), &Snapshot::of(view), &read)?;
    let mut walk = Scan::new(next, 0, None, read.clone(), selection);
    let mut batch = Batch::new(STEP_EVENTS, STEP_BYTES);
    let is_end = walk.step(view, &mut batch)? == Step::End;
    Walk::<V>::covered(&walk).into_iter().for_each(|covered| read.merge(covered));
    // A group that got its own records would never come to rest.
    let events = batch
        .events
        .into_iter()
        .map(|one| one.event)
        .filter(|one| !one.event.stream.starts_with('$'));
    Ok(Scanned { events: events.collect(), read, is_end })
}

/// Returns the events before the first one that is stamped at or after `unix_ms`.
pub fn before_time(view: &impl View, unix_ms: u64) -> Result<Context, StoreError> {
    let snapshot = Snapshot::of(view);
    cut_at(view.store(), &snapshot, first_at_time(view.store(), &snapshot, unix_ms)?)
}

/// Returns what `keep` makes of each of these events that the store holds.
pub fn by_dots<T>(
    store: &Store,
    dots: Vec<Dot>,
    keep: impl Fn(PlacedEvent) -> T,
) -> Result<BTreeMap<Dot, T>, StoreError> {
    let mut found = BTreeMap::new();
    visit(store, dots.iter().collect(), &mut |_, event| {
        found.insert(event.dot(), keep(event));
        Ok(())
    })?;
    Ok(found)
}

/// Shows `visitor` each of these events that the store holds, with its place in `dots`. Reads each bundle once.
pub fn visit(
    store: &Store,
    dots: Vec<&Dot>,
    visitor: &mut dyn FnMut(usize, PlacedEvent) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut dots: Vec<_> = dots.into_iter().zip(0..).collect();
    dots.sort_unstable();
    let mut rest = &dots[..];
    while let Some((first, _)) = rest.first() {
        let Some(slice) = store.read_origin(&first.origin, first.seq, 1)?.into_iter().next() else {
            rest = &rest[1..];
            continue;
        };
        let seqs = slice.seqs();
        let (inside, after) = rest.split_at(
            rest.partition_point(|(dot, _)| dot.origin == first.origin && dot.seq < seqs.end),
        );
        let position =
            |(dot, _): &(&Dot, usize)| slice.positions().start + (dot.seq.0 - seqs.start.0);
        let positions: Vec<_> = inside.iter().map(position).collect();
        for ((_, place), event) in inside.iter().zip(slice.pick(&positions)) {
            visitor(*place, event)?;
        }
        rest = after;
    }
    Ok(())
}

/// Events that a group has neither done nor parked.
#[derive(Debug, Default)]
pub struct Lag {
    /// Their number.
    pub events: u64,
    /// Their size. Replayed events count only in `events`.
    pub bytes: u64,
    /// Stamp of the oldest one.
    pub oldest: Option<Stamp>,
    /// True if the count stopped before the end of the log.
    pub is_partial: bool,
}

impl Lag {
    /// Counts the lag of a group, in at most `steps` steps.
    pub fn of(view: &impl View, group: &Group, steps: usize) -> Result<Self, StoreError> {
        Self::of_writers(view, group, steps, |_| true)
    }

    /// Counts only the events that some regions wrote.
    pub fn of_writers(
        view: &impl View,
        group: &Group,
        steps: usize,
        counts: impl Fn(&RegionName) -> bool,
    ) -> Result<Self, StoreError> {
        let replayed = group.replayed().filter(|(dot, _)| counts(&dot.origin.region));
        let mut lag = Self { events: replayed.count() as u64, ..Self::default() };
        let mut read: Context = view.region(|region| {
            let others = region.frontier().iter().filter(|(origin, _)| !counts(&origin.region));
            others.map(|(origin, seq)| (origin.clone(), seq)).collect()
        });
        for _ in 0..steps {
            let step = scan(view, group.settings(), group.skip(&read))?;
            for event in step
                .events
                .iter()
                .filter(|event| counts(&event.origin().region) && !group.has_passed(&event.dot()))
            {
                lag.events += 1;
                lag.bytes += event.event.encoded.len() as u64;
                lag.oldest = lag.oldest.into_iter().chain([event.stamp()]).min();
            }
            if step.is_end {
                return Ok(lag);
            }
            read = step.read;
        }
        Ok(Self { is_partial: true, ..lag })
    }
}
