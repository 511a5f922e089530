//! Puts the parts of the archive in the place of a store's own copy of their positions.
//!
//! Nodes end their segments at different entries. So the rest of the segment in which the archive ends becomes a part on
//! the disk, until a later manifest covers that too.

use std::collections::VecDeque;

use anabranch_core::Command;

use super::Published;
use crate::store::manifest::{Archived, Manifest, Part};
use crate::store::{Commands, SnapshotWriter, Store, StoreError};

/// Bytes that one step reads from the log.
const STEP_BYTES: usize = 128 * 1024;
/// Number of index files that are announced ahead of the one that is downloaded.
const READ_AHEAD: usize = 4;

/// Relation of a new generation to the archive.
pub(in crate::store) enum Sharing {
    /// Its parts stay on the disk.
    None,
    /// Its parts are for the archive. The ids of their objects are made from these bytes.
    Upload { random: u128 },
    /// Its first parts are those of a manifest. `left` has those whose index files it must still download.
    Follow { head: Archived, left: VecDeque<Part>, is_same_series: bool, has_purged: bool },
}

impl Sharing {
    /// Returns the id of the object for a new part.
    pub(in crate::store) fn id_at(&self, position: u64) -> Option<[u8; 16]> {
        let Self::Upload { random } = self else { return None };
        Some((random ^ u128::from(position)).to_le_bytes())
    }

    /// Returns true if an index file must still be downloaded.
    pub(in crate::store) fn lacks_index(&self) -> bool {
        matches!(self, Self::Follow { left, .. } if !left.is_empty())
    }
}

/// Reason why a store cannot use a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The store has gaps or archived parts beyond its end. Only a later manifest can fit.
    Ahead,
    /// Entries that would leave the log have no index file yet, or must still stay.
    Entries,
}

/// A generation with the parts of a manifest that is being written, in small steps.
pub struct Offload {
    writer: SnapshotWriter,
    /// Position at which the manifest ends.
    end: u64,
    /// Commands from there, or from earlier, to the end of their segment or part.
    rest: Option<Commands>,
    first_live: u64,
}

impl Store {
    /// Begins to follow a manifest that a [`look`](super::Archiver::look) has found. The entries from `first_needed` on
    /// stay in the log.
    ///
    /// # Errors
    /// [`StoreError`], as for all steps.
    pub fn offload(
        &self,
        published: &Published,
        first_needed: u64,
    ) -> Result<Result<Offload, Obstacle>, StoreError> {
        let end = published.end().next_position;
        let own = self.kept_parts();
        let archived = own.iter().rfind(|part| part.is_archived());
        let archived_end = archived.map(|part| part.held().end).unwrap_or_default();
        if !published.end().held().covers(&self.purged()) || end < archived_end.events() {
            return Ok(Err(Obstacle::Ahead));
        }
        let (first_live, rest) = match own.iter().find(|part| end <= part.positions().end) {
            Some(part) => {
                let rest = || self.commands_within(&part.positions(), self.first_live());
                (self.first_live(), (end < part.positions().end).then(rest))
            }
            None => match self.live_rest(end)? {
                Some((first_live, rest)) if first_live <= first_needed => (first_live, rest),
                _ => return Ok(Err(Obstacle::Entries)),
            },
        };
        let head = published.head.clone();
        let before = self.parts().manifest().and_then(|manifest| manifest.archived.clone());
        let before = before.filter(|it| it.id.has_branch_of(&head.id) && it.series == head.series);
        let before = before.filter(|_| archived_end.covers(&self.purged()));
        let mut writer = self.begin_snapshot()?;
        writer.purged = published.purged.clone();
        writer.frontier = published.end().clone();
        let own = self.snapshot();
        writer.written.extend(published.parts.iter().map(|part| {
            let held = own.as_ref().and_then(|own| own.manifest()?.part_at(part.entries().start));
            let held = held.filter(|held| held.object == part.object);
            let generation = held.map_or(writer.draft.generation, |held| held.generation);
            Part { generation, ..part.clone() }
        }));
        let summarized = before.as_ref().map(|_| self.of_kept(|kept| kept.part.index.summarized()));
        writer.sharing = Sharing::Follow {
            left: self.lacking_index(&writer.written, &summarized.unwrap_or_default()).into(),
            is_same_series: before.is_some(),
            has_purged: !published.purged.is_empty()
                && before.is_none_or(|before| before.purged_in != head.purged_in),
            head,
        };
        Ok(Ok(Offload { writer, end, rest, first_live }))
    }

    /// Returns the first boundary from `position` on, and the commands of the segment before it if they reach further.
    fn live_rest(&self, position: u64) -> Result<Option<(u64, Option<Commands>)>, StoreError> {
        self.seal_applied()?;
        let boundaries = self.boundaries();
        let nth = boundaries.partition_point(|end| end.frontier.next_position < position);
        let Some(end) = boundaries.get(nth) else {
            // In an idle log, that segment would never fill.
            let log = &self.shared.live.log;
            let open = log.segments_from(self.index().sealed_end()).next().filter(|it| !it.sealed);
            open.into_iter().for_each(|open| log.seal(open.first_index));
            return Ok(None);
        };
        let rest = || self.live_commands(boundaries[..nth].last(), end.entry);
        Ok(Some((end.entry, (position < end.frontier.next_position).then(rest))))
    }
}

impl Offload {
    /// Returns the first entry that stays in the log.
    pub fn first_live(&self) -> u64 {
        self.first_live
    }

    /// Downloads one index file, or copies a few commands. Returns false if nothing was left to do.
    pub fn step(&mut self) -> Result<bool, StoreError> {
        let writer = &mut self.writer;
        if writer.download_index()? {
            return Ok(true);
        }
        let page = self.rest.as_mut().map(|rest| rest.next_page(STEP_BYTES)).transpose()?;
        let Some(page) = page.flatten() else { return Ok(false) };
        let mut beyond = page.into_iter().filter_map(|command| cut(command, self.end));
        beyond.try_for_each(|command| writer.push(&command)).map(|()| true)
    }

    /// Returns the writer, for [`finish_purge`](SnapshotWriter::finish_purge).
    pub fn into_writer(self) -> SnapshotWriter {
        self.writer
    }
}

/// Returns what a command has from position `start` on. A kept import may begin with gaps from before it.
fn cut(mut command: Command, start: u64) -> Option<Command> {
    if let Command::Import { position, bundles, .. } = &mut command {
        while *position < start && !bundles.is_empty() {
            *position += bundles.remove(0).events();
        }
    }
    let is_beyond = command.position().is_some_and(|position| start <= position);
    is_beyond.then_some(command)
}

impl SnapshotWriter {
    /// Downloads the next index file that the parts in the archive need on the disk. Returns false if none was left.
    ///
    /// # Errors
    /// [`StoreError`] if the archive or the disk fails.
    pub fn download_index(&mut self) -> Result<bool, StoreError> {
        let Sharing::Follow { left, .. } = &mut self.sharing else { return Ok(false) };
        let Some(part) = left.pop_front() else { return Ok(false) };
        let store = &self.draft.store;
        let next = left.iter().take(READ_AHEAD).filter_map(|next| store.home_of(next).remote);
        next.for_each(|remote| remote.expect());
        // The giver of a snapshot sends those of lost objects.
        if !store.has_index_copy(&part) {
            store.home_of(&part).download(part.entries().start)?;
        }
        Ok(true)
    }

    /// Notes in the new manifest what this generation has changed.
    pub(in crate::store) fn described(&self, mut manifest: Manifest) -> Manifest {
        let generation = self.draft.generation;
        let Sharing::Follow { head, is_same_series, has_purged, .. } = &self.sharing else {
            manifest.purged_in = generation;
            return manifest;
        };
        manifest.archived = Some(head.clone());
        manifest.series = if *is_same_series { manifest.series } else { generation };
        manifest.purged_in = if *has_purged { generation } else { self.draft.store.purged_in() };
        manifest
    }
}
