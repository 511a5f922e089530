//! Copies the survivors of some ranges of a store into new parts, in small steps.

use anabranch_core::command::PlacedBundle;
use anabranch_core::planted::{self, Bug};
use anabranch_core::purge::{Garbage, Source, Thinner};
use anabranch_core::{Bundle, Command, Context, EventRef, Origin, Region, Seq};
use anabranch_log::store::{Commands, SnapshotWriter, Store, StoreError};
use anabranch_views::conflicts::Needed;

use super::Skipped;
use super::plan::Estimate;
use crate::apply::invariants::{Survivors, ensure};
use crate::upkeep::giving_way;

/// Bytes that one step reads.
const STEP_BYTES: usize = 128 * 1024;

pub(super) struct Copying {
    ranges: Vec<Estimate>,
    /// Bytes that were written for each finished range.
    sizes: Vec<u64>,
    /// Rest of the next range, once it is begun.
    commands: Option<Commands>,
    thinner: Thinner,
    source: Stored,
    pub(super) writer: SnapshotWriter,
    /// Deletions whose events may go, and those whose events become stubs in any case.
    thinned: Garbage,
    stubbed: Garbage,
    read: Survivors,
    written: Survivors,
}

/// The events that a copy may drop.
pub(super) struct Thinning {
    pub garbage: Garbage,
    pub horizon: Context,
    pub needed: Needed,
}

struct Stored {
    store: Store,
    needed: Option<Needed>,
}

impl Source for Stored {
    type Error = StoreError;

    fn bundles(&mut self, origin: &Origin, from: Seq) -> Result<Vec<PlacedBundle>, StoreError> {
        let slices = self.store.read_origin(origin, from, STEP_BYTES)?;
        Ok(slices
            .iter()
            .map(|slice| PlacedBundle {
                bundle: slice.bundle().clone(),
                revisions: slice.revisions().to_vec(),
            })
            .collect())
    }

    fn is_needed(&mut self, bundle: &Bundle, event: &EventRef<'_>) -> Result<bool, StoreError> {
        Ok(self.needed.as_ref().is_none_or(|needed| needed.keeps(bundle, event)))
    }
}

/// New parts that are not finished yet.
pub(super) struct Written {
    pub writer: SnapshotWriter,
    /// Bytes that were written for each range.
    pub sizes: Vec<u64>,
    pub dropped_events: u64,
}

impl Copying {
    /// Begins a copy that keeps every event, unless there is a `thinning`.
    pub(super) fn begin(
        store: &Store,
        writer: SnapshotWriter,
        ranges: Vec<Estimate>,
        thinning: Option<Thinning>,
        stubbed: Garbage,
    ) -> Self {
        let (garbage, horizon, needed) = match thinning {
            Some(Thinning { garbage, horizon, needed }) => (garbage, horizon, Some(needed)),
            None => (Garbage::of(&Region::new()), Context::new(), None),
        };
        let cuts = Vec::from_iter(ranges.iter().map(|range| range.held.clone()));
        Self {
            ranges,
            sizes: Vec::new(),
            commands: None,
            thinned: garbage.clone(),
            stubbed,
            read: Survivors::default(),
            written: Survivors::default(),
            thinner: Thinner::new(garbage, horizon, &cuts),
            source: Stored { store: store.clone(), needed },
            writer,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.sizes.len() == self.ranges.len()
    }

    /// Returns the bytes that were written so far.
    pub(super) fn bytes(&self) -> u64 {
        self.writer.bytes()
    }

    pub(super) fn step(&mut self) -> Result<(), StoreError> {
        let give_way = giving_way();
        let mut commands = self.commands.take().map_or_else(|| self.begin_range(), Ok)?;
        let Some(page) = commands.next_page(STEP_BYTES)? else {
            let last = self.thinner.end_range();
            self.write(last)?;
            self.sizes.push(self.bytes() - self.sizes.iter().sum::<u64>());
            return Ok(());
        };
        self.commands = Some(commands);
        for mut command in page {
            if !self.stubbed.deleted().frees_nothing() {
                command.compact(&self.stubbed, &give_way);
            }
            self.read.add(&command, &self.thinned);
            let kept = self.thinner.push(&command, &mut self.source)?;
            self.write(kept)?;
            give_way();
        }
        Ok(())
    }

    fn begin_range(&mut self) -> Result<Commands, StoreError> {
        let range = &self.ranges[self.sizes.len()];
        self.writer.keep_until(range.positions().start)?;
        Ok(self.source.store.commands_within(&range.positions(), range.end_entry))
    }

    fn write(&mut self, kept: impl IntoIterator<Item = Command>) -> Result<(), StoreError> {
        kept.into_iter().try_for_each(|command| {
            self.written.add(&command, &self.thinned);
            self.writer.push(&command)
        })
    }

    pub(super) fn finish(self) -> Result<Written, Skipped> {
        let is_whole = self.read == self.written || planted::is(Bug::PurgeDropsLiveEvents);
        ensure(is_whole, "a purge would drop events that are not deleted")?;
        Ok(Written {
            writer: self.writer,
            sizes: self.sizes,
            dropped_events: self.thinner.dropped(),
        })
    }
}
