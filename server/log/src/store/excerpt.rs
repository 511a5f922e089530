//! Reads a few events of a large bundle without the others.

use std::ops::Range;

use anabranch_core::Command;
use anabranch_core::command::PlacedBundle;

use super::parts::Parts;
use super::{BundleRef, BundleSlice, Store, StoreError, slice};
use crate::index::Direction;

impl Store {
    /// Returns the first events of `positions` in `direction`, at least one if there is any. Their bundle may be an
    /// [excerpt](BundleRef::skipped). For many neighbours, [`read_positions`](Self::read_positions) is cheaper.
    ///
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn read_few(
        &self,
        positions: Range<u64>,
        direction: Direction,
    ) -> Result<Option<BundleSlice>, StoreError> {
        self.reading(|parts| parts.read_few(&positions, direction))
    }
}

impl Parts<'_> {
    fn read_few(
        &mut self,
        positions: &Range<u64>,
        direction: Direction,
    ) -> Result<Option<BundleSlice>, StoreError> {
        let Some(from) = direction.first(positions) else { return Ok(None) };
        let Some(place) = self.entries(from, direction, 1)?.pop() else { return Ok(None) };
        let entry = place.entry;
        let part = self.with_entry(entry).ok_or(StoreError::NoCommand { entry })?;
        let layouts = part.index.layouts(entry);
        let mut needs_layouts = layouts.is_none();
        if let Some(layouts) = &layouts
            && let Some((start, layout)) = layouts.iter().rfind(|(start, _)| *start <= from)
            && let Some((events, bytes)) = layout.section_of(from - start)
            && let Some(bytes) = part.log.read_unchecked(entry, bytes)
        {
            let skipped = events.start.max(positions.start.saturating_sub(*start));
            let wanted = skipped..events.end.min(positions.end - start);
            if let Some((bundle, revisions)) = layout.excerpt(wanted, &bytes) {
                let position = start + skipped;
                let placed = PlacedBundle { bundle, revisions };
                let command = Command::Local { position, placed }.into();
                let source = BundleRef { command, entry, ordinal: 0, position, skipped };
                return Ok(Some(BundleSlice::whole(source)));
            }
            // The record's own checksum tells damage from compaction.
            needs_layouts = true;
        }
        let command = self.fetch(&[entry])?.pop().ok_or(StoreError::NoCommand { entry })?;
        if needs_layouts && let Some(part) = self.with_entry(entry) {
            part.index.lay_out(entry, &command);
        }
        let limit = (positions.end - positions.start) as usize;
        let mut bundles = direction.order(slice::bundles_of(&command, entry));
        Ok(bundles.find_map(|bundle| slice::cut(bundle, from, direction, limit)))
    }
}
