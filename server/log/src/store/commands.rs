//! Reads all commands of a store in regional order, past the cache.

use std::ops::Range;
use std::sync::Arc;

use anabranch_core::Command;

use super::{Store, StoreError};
use crate::index::Frontier;
use crate::record::RecordKind;

/// The end of a live segment that has an index file. A purge may let the live part begin there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boundary {
    /// The first entry after the segment.
    pub entry: u64,
    /// The log's numbers before that entry.
    pub frontier: Frontier,
    /// Size of the segment without compression.
    pub plain_bytes: u64,
}

/// A reader of the accepted commands of one generation. Refused commands without events may be among them.
pub struct Commands {
    store: Store,
    generation: u64,
    /// Entries that are still to be read.
    kept: Range<u64>,
    live: Range<u64>,
    /// The log's numbers before `live`.
    frontier: Frontier,
    _counted: Arc<()>,
}

impl Store {
    /// Returns the boundaries of the live part, oldest first.
    pub fn boundaries(&self) -> Vec<Boundary> {
        let parts = self.parts();
        let live = parts.live();
        let boundaries = live.log.segments_from(live.index.first_entry()).map_while(|info| {
            let frontier = live.index.frontier_at(info.end_index)?;
            Some(Boundary { entry: info.end_index, frontier, plain_bytes: info.plain_bytes })
        });
        boundaries.collect()
    }

    /// Returns a reader of the kept commands, and then of the live ones before `end_entry`. Those must be applied.
    pub fn commands(&self, end_entry: u64) -> Commands {
        let parts = self.parts();
        let (kept, first, frontier) = match parts.snapshot() {
            Some(snapshot) => {
                (snapshot.entries(), snapshot.first_live(), snapshot.frontier.clone())
            }
            None => (0..0, parts.live().log.range().start, Frontier::default()),
        };
        Commands {
            store: self.clone(),
            generation: parts.generation(),
            kept,
            live: first..end_entry,
            frontier,
            _counted: self.shared.scans.clone(),
        }
    }

    /// Does the same for the parts within `positions`, and then the live commands before `end_entry`.
    pub fn commands_within(&self, positions: &Range<u64>, end_entry: u64) -> Commands {
        let mut commands = self.commands(end_entry);
        if let Some(manifest) = self.parts().manifest() {
            commands.kept = manifest.entries(positions);
        }
        commands
    }

    /// Returns a reader of the live commands from `start`, or else from the first one, to before `end_entry`.
    pub(super) fn live_commands(&self, start: Option<&Boundary>, end_entry: u64) -> Commands {
        let mut commands = Commands { kept: 0..0, ..self.commands(end_entry) };
        if let Some(Boundary { entry, frontier, .. }) = start {
            (commands.live.start, commands.frontier) = (*entry, frontier.clone());
        }
        commands
    }

    /// Returns the number of [`Commands`] that exist. A purge or an install makes them fail.
    pub fn scans(&self) -> usize {
        Arc::strong_count(&self.shared.scans) - 1
    }
}

impl Commands {
    /// Returns the commands among the next `max_bytes` of records, which may be none. Returns `None` at the end.
    ///
    /// # Errors
    /// [`StoreError::Superseded`] after a purge or an install; others if a record cannot be read.
    pub fn next_page(&mut self, max_bytes: usize) -> Result<Option<Vec<Command>>, StoreError> {
        if self.live.end < self.live.start && self.generation > 0 {
            // The kept part reaches beyond the requested end.
            return Err(StoreError::Superseded);
        }
        let is_kept = !self.kept.is_empty();
        let entries = if is_kept { &mut self.kept } else { &mut self.live };
        if entries.start >= entries.end {
            return Ok(None);
        }
        let records = self.store.reading(|parts| {
            let is_same = parts.generation() == self.generation;
            is_same.then(|| parts.records(entries.clone(), max_bytes)).transpose()
        })?;
        let records = records.ok_or(StoreError::Superseded)?;
        let last = records.last().ok_or(StoreError::NoCommand { entry: entries.start })?.index;
        let mut commands = Vec::new();
        for record in records.into_iter().filter(|record| record.kind == RecordKind::Command) {
            let decoded = Command::decode(record.payload);
            if is_kept {
                let entry = record.index;
                commands.push(decoded.map_err(|source| StoreError::Undecodable { entry, source })?);
            } else if let Ok(command) = decoded
                && self.frontier.accepts(&command)
            {
                self.frontier.advance(&command);
                commands.push(command);
            }
        }
        entries.start = last + 1;
        Ok(Some(commands))
    }
}
