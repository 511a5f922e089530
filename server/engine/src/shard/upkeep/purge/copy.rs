//! Copies the survivors of some ranges of a store into new parts, in small steps.

use anabranch_core::command::PlacedBundle;
use anabranch_core::planted::{self, Bug};
use anabranch_core::purge::{Garbage, Source, Thinner};
use anabranch_core::retention::Deleted;
use anabranch_core::{Bundle, Command, Context, EventRef, Format, Origin, Seq};
use anabranch_log::store::{Commands, SnapshotWriter, Store, StoreError};
use anabranch_views::conflicts::Needed;

use super::Skipped;
use super::plan::Estimate;
use crate::shard::invariants::{Survivors, ensure};
use crate::shard::upkeep::giving_way;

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
    writer: SnapshotWriter,
    deleted: Deleted,
    read: Survivors,
    written: Survivors,
}

struct Stored {
    store: Store,
    needed: Needed,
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
        Ok(self.needed.keeps(bundle, event))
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
    pub(super) fn begin(
        store: &Store,
        format: Format,
        ranges: Vec<Estimate>,
        garbage: Garbage,
        horizon: Context,
        needed: Needed,
    ) -> Result<Self, StoreError> {
        let cuts = Vec::from_iter(ranges.iter().map(|range| range.held.clone()));
        Ok(Self {
            ranges,
            sizes: Vec::new(),
            commands: None,
            deleted: garbage.deleted().clone(),
            read: Survivors::default(),
            written: Survivors::default(),
            thinner: Thinner::new(garbage, horizon, &cuts),
            source: Stored { store: store.clone(), needed },
            writer: store.begin_snapshot(format)?,
        })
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
        for command in &page {
            self.read.add(command, &self.deleted);
            let kept = self.thinner.push(command, &mut self.source)?;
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
            self.written.add(&command, &self.deleted);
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
