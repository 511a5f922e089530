//! Writes the next generation of a snapshot: a base, and parts in place of some or all earlier ones.

use std::collections::VecDeque;
use std::path::PathBuf;

use anabranch_core::{Command, Context, Stamp};
use bytes::Bytes;

use super::archive::Sharing;
use super::draft::{Draft, PartWriter};
use super::manifest::{Manifest, POSITIONS_END, Part, RECORDS_A_POSITION, entry_at};
use super::snapshot::{ATTACHMENT, KEPT, Layout, Snapshot, failed};
use super::switch::Change;
use super::{Store, StoreError};
use crate::RecordId;
use crate::index::Frontier;

/// Most commands without events in a row. One run before each event and one after the last fit the numbers of a part.
const DIGESTS_MAX: usize = RECORDS_A_POSITION as usize / 2 - 1;

/// Most plain bytes at which a part ends, beside an archive. An upload holds its whole object in memory.
const ARCHIVED_BYTES_MAX: u64 = 128 << 20;

/// A generation that is being written. Dropping it removes its files. It must not be used after a failure of the disk.
pub struct SnapshotWriter {
    pub(super) frontier: Frontier,
    pub(super) purged: Context,
    pub(super) written: Vec<Part>,
    pub(super) sharing: Sharing,
    open: Option<PartWriter>,
    /// Commands without events that wait for a part. The oldest go if there are too many.
    digests: VecDeque<Command>,
    /// The generation that was in use when this one began.
    pub(super) follows: u64,
    pub(super) draft: Draft,
}

/// A generation that is whole and durable, but not in use. Dropping it removes its files.
pub struct PreparedSnapshot {
    snapshot: Snapshot,
    /// Present for a purge.
    purge: Option<Purge>,
    draft: Draft,
}

struct Purge {
    follows: u64,
    written: Vec<Part>,
}

impl Store {
    /// Begins a new generation. It needs no thread: each call does its own writing.
    ///
    /// # Errors
    /// [`StoreError::SnapshotIo`].
    pub fn begin_snapshot(&self) -> Result<SnapshotWriter, StoreError> {
        let follows = self.generation();
        let draft = Draft::begin(self)?;
        Ok(SnapshotWriter {
            frontier: Frontier::default(),
            purged: Context::new(),
            written: Vec::new(),
            sharing: Sharing::None,
            open: None,
            digests: VecDeque::new(),
            follows,
            draft,
        })
    }

    /// Returns the size without compression at which a part ends.
    pub fn part_bytes(&self) -> u64 {
        let options = self.shared.live.log.options();
        let most = if options.archive.is_some() { ARCHIVED_BYTES_MAX } else { u64::MAX };
        options.segment_bytes.min(most)
    }

    /// Returns the parts in use with `written` in their places. Without a manifest, these begin a series.
    pub(super) fn manifest_with(
        &self,
        written: &[Part],
        generation: u64,
    ) -> Result<Manifest, StoreError> {
        let manifest = self.parts().manifest().cloned();
        let manifest = manifest.unwrap_or_else(|| Manifest::empty(generation));
        manifest.with(written).map_err(|position| StoreError::Discontinuous { position })
    }
}

impl SnapshotWriter {
    /// Leaves the parts in use as they are, from the last command up to `position`. Only a purge may do that.
    ///
    /// # Errors
    /// [`StoreError::Discontinuous`] if no part ends there; others if the disk fails.
    pub fn keep_until(&mut self, position: u64) -> Result<(), StoreError> {
        if position == self.frontier.next_position {
            return Ok(());
        }
        self.end_range()?;
        let parts = self.draft.store.parts();
        let may_keep = self.frontier.next_position < position;
        let boundary = parts.manifest().and_then(|manifest| manifest.boundary(position));
        self.frontier = boundary.filter(|_| may_keep).ok_or(self.discontinuous())?.clone();
        Ok(())
    }

    /// Adds the next kept command.
    ///
    /// # Errors
    /// [`StoreError::Discontinuous`] if it does not continue the positions and the origins; others if the disk fails.
    pub fn push(&mut self, command: &Command) -> Result<(), StoreError> {
        let end = self.frontier.next_position.saturating_add(command.events());
        if !self.frontier.is_continued_by(command) || end >= POSITIONS_END {
            return Err(self.discontinuous());
        }
        if command.events() == 0 {
            if matches!(command, Command::Import { .. }) {
                self.digests.push_back(command.clone());
                self.digests.drain(..self.digests.len().saturating_sub(DIGESTS_MAX));
            }
            return Ok(());
        }
        let limit = self.draft.store.part_bytes();
        if let Some(full) = self.open.take_if(|open| open.plain_bytes() >= limit) {
            self.end_part(full)?;
        }
        let mut open = self.open.take().map_or_else(|| self.begin_part(), Ok)?;
        self.write_digests(&mut open)?;
        open.push(command, command.encode(), &|| ())?;
        self.open = Some(open);
        self.frontier.advance(command);
        for placed in command.bundles().iter().filter(|placed| placed.bundle.is_thinned()) {
            self.purged.advance(placed.bundle.origin(), placed.bundle.last());
        }
        Ok(())
    }

    /// Returns the path at which the caller may write one file of its own, see [`Snapshot::attachment`]. It must sync that
    /// file before the end.
    pub fn attachment(&self) -> PathBuf {
        self.draft.dir().join(ATTACHMENT)
    }

    /// Returns the numbers after the last command.
    pub fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// Returns the bytes of the new records so far, without compression.
    pub fn bytes(&self) -> u64 {
        let open = self.open.iter().map(PartWriter::plain_bytes);
        self.written.iter().map(|part| part.plain_bytes).chain(open).sum()
    }

    /// Ends a generation that stands for the store's own entries before `first_live`, one of its
    /// [boundaries](Store::boundaries) or its first live entry. Parts after the last command stay as they are. The store
    /// does not read `base`.
    ///
    /// # Errors
    /// [`StoreError::Discontinuous`] if the parts do not end there; [`StoreError::Superseded`]; others if the disk
    /// fails.
    pub fn finish_purge(
        mut self,
        first_live: u64,
        base: &[Bytes],
    ) -> Result<PreparedSnapshot, StoreError> {
        self.end_range()?;
        let store = self.draft.store.clone();
        let parts = store.parts();
        if parts.generation() != self.follows {
            return Err(StoreError::Superseded);
        }
        parts.snapshot().into_iter().for_each(|old| self.purged.merge(&old.purged));
        let (last, frontier) = match parts.snapshot() {
            Some(old) if old.first_live() == first_live => (old.last, old.frontier.clone()),
            _ => {
                let live = parts.live();
                let frontier = live.index.frontier_at(first_live).ok_or(self.discontinuous())?;
                let entry = first_live - 1;
                let last = live.log.read(entry..first_live, 0)?.pop();
                (last.ok_or(StoreError::NoCommand { entry })?.id(), frontier)
            }
        };
        drop(parts);
        let manifest = store.manifest_with(&self.written, self.draft.generation)?;
        let manifest = self.described(manifest);
        if !frontier.has_events_of(&manifest.end()) {
            return Err(self.discontinuous());
        }
        let purge = Some(Purge { follows: self.follows, written: self.written.clone() });
        Ok(PreparedSnapshot { purge, ..self.finish(last, frontier, manifest, base)? })
    }

    /// Ends a generation that replaces all events of the store. `last` is the last entry that it stands for, and
    /// `stamp` is the last stamp of the applied state there.
    ///
    /// # Errors
    /// [`StoreError::Discontinuous`] if no log can have that entry; [`StoreError::NoArchive`]; others if the disk fails.
    pub fn finish_install(
        mut self,
        last: RecordId,
        stamp: Stamp,
        base: &[Bytes],
    ) -> Result<PreparedSnapshot, StoreError> {
        self.end_range()?;
        let manifest = Manifest::empty(self.draft.generation).with(&self.written).ok();
        let manifest = manifest.filter(|it| last.index < KEPT / 2 && *it.end() == self.frontier);
        let manifest = manifest.filter(|_| !self.sharing.lacks_index());
        let manifest = self.described(manifest.ok_or(self.discontinuous())?);
        if manifest.archived.is_some() && !self.draft.store.can_read_archive() {
            return Err(StoreError::NoArchive);
        }
        let mut frontier = self.frontier.clone();
        frontier.stamp = frontier.stamp.max(stamp);
        let prepared = self.finish(last, frontier, manifest, base)?;
        prepared.draft.stage(&prepared.snapshot)?;
        Ok(prepared)
    }

    fn finish(
        self,
        last: RecordId,
        frontier: Frontier,
        manifest: Manifest,
        base: &[Bytes],
    ) -> Result<PreparedSnapshot, StoreError> {
        let Self { purged, draft, .. } = self;
        let shared = &draft.store.shared;
        let layout = Layout::Parts(manifest);
        let folder = shared.folder.clone();
        let generation = draft.generation;
        let snapshot = Snapshot { generation, last, frontier, purged, layout, folder };
        snapshot.write_base(&*shared.disk, base).map_err(failed)?;
        Ok(PreparedSnapshot { snapshot, purge: None, draft })
    }

    fn begin_part(&self) -> Result<PartWriter, StoreError> {
        let folder = &self.draft.store.shared.folder;
        let position = self.frontier.next_position;
        let id =
            self.sharing.id_at(position).unwrap_or_else(|| folder.id_of(self.draft.generation));
        self.draft.begin_part(id, entry_at(position), self.frontier.clone())
    }

    fn write_digests(&mut self, open: &mut PartWriter) -> Result<(), StoreError> {
        self.digests.drain(..).try_for_each(|it| open.push(&it, it.encode(), &|| ()))
    }

    /// Ends the open part. A range without events has none, and loses its digests. They only make searches finer.
    pub(super) fn end_range(&mut self) -> Result<(), StoreError> {
        let Some(mut open) = self.open.take() else {
            self.digests.clear();
            return Ok(());
        };
        self.write_digests(&mut open)?;
        self.end_part(open)
    }

    fn end_part(&mut self, open: PartWriter) -> Result<(), StoreError> {
        self.written.push(open.finish(entry_at(self.frontier.next_position))?);
        Ok(())
    }

    pub(super) fn discontinuous(&self) -> StoreError {
        StoreError::Discontinuous { position: self.frontier.next_position }
    }
}

impl PreparedSnapshot {
    /// Switches the store to this generation, durably and in one step. Then removes the parts and the index files that it
    /// replaces. The Raft log stays as it is: call [`Log::purge_before`](crate::Log::purge_before) next.
    ///
    /// Commands may be fed during the commit of a purge, but not during that of an install.
    ///
    /// # Errors
    /// [`StoreError::Superseded`] if this is a purge and another generation came first. After [`StoreError::SnapshotIo`]
    /// the store is unchanged, but the next start may find either generation.
    pub fn commit(self) -> Result<Snapshot, StoreError> {
        let Self { mut snapshot, purge, draft } = self;
        let store = draft.store.clone();
        let _no_upkeep = store.shared.upkeep.write();
        if let Some(Purge { follows, written }) = &purge {
            if store.generation() != *follows {
                return Err(StoreError::Superseded);
            }
            if let Layout::Parts(manifest) = &mut snapshot.layout {
                // Compaction may have replaced other parts since.
                let now = store.manifest_with(written, draft.generation)?;
                *manifest = manifest.clone().with_parts_of(now);
            }
            draft.stage(&snapshot)?;
        }
        let change = if purge.is_some() { Change::Purge } else { Change::Install };
        if purge.is_none() {
            store.shared.key_filter.clear();
        }
        store.switch(draft, snapshot.clone(), change)?;
        Ok(snapshot)
    }
}
