//! Writes the next generation of a snapshot, and switches the store to it.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use anabranch_core::{Command, Context, Stamp};
use bytes::Bytes;

use super::kept::Kept;
use super::recovery::IndexedLog;
use super::snapshot::{KEPT, Snapshot, failed, first_record};
use super::{Store, StoreError};
use crate::index::Frontier;
use crate::{Lack, LogError, Record, RecordId, RecordKind, Writer};

/// Bytes between two syncs. Appends wait behind a sync, so syncs must be neither long nor many.
const SYNC_EVERY: usize = 2 << 20;

/// A generation that is being written. Dropping it removes its files.
pub struct SnapshotWriter {
    part: IndexedLog,
    writer: Writer,
    frontier: Frontier,
    purged: Context,
    /// Number of the next record.
    next: u64,
    bytes: u64,
    waiting: Vec<Record>,
    waiting_bytes: usize,
    /// The first write that failed. No later one counts.
    failure: Arc<OnceLock<LogError>>,
    draft: Draft,
}

/// A generation that is whole and durable, but not in use. Dropping it removes its files.
pub struct PreparedSnapshot {
    kept: Kept,
    is_purge: bool,
    draft: Draft,
}

/// Owner of a new generation's folder.
struct Draft {
    store: Store,
    generation: u64,
    /// The generation that was in use when this one began.
    follows: u64,
    may_be_current: bool,
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.may_be_current {
            let shared = &self.store.shared;
            shared.folder.remove(&*shared.disk, self.generation);
        }
    }
}

impl Store {
    /// Begins a new generation. It needs no thread: each call does its own writing.
    ///
    /// # Errors
    /// [`StoreError::SnapshotIo`].
    pub fn begin_snapshot(&self) -> Result<SnapshotWriter, StoreError> {
        let generation = self.shared.newest_generation.fetch_add(1, Ordering::Relaxed) + 1;
        let follows = self.generation();
        let draft = Draft { store: self.clone(), generation, follows, may_be_current: false };
        let (part, writer) = self.open_generation(generation)?;
        part.log.refuse_when_full();
        part.log.salt_hard_state();
        Ok(SnapshotWriter {
            part,
            writer,
            frontier: Frontier::default(),
            purged: Context::new(),
            next: first_record(generation),
            bytes: 0,
            waiting: Vec::new(),
            waiting_bytes: 0,
            failure: Arc::default(),
            draft,
        })
    }
}

impl SnapshotWriter {
    /// Adds the next kept command.
    ///
    /// # Errors
    /// [`StoreError::Discontinuous`] if it does not continue the positions and the origins; others if the disk fails.
    pub fn push(&mut self, command: &Command) -> Result<(), StoreError> {
        if !self.frontier.is_continued_by(command) {
            return Err(self.discontinuous());
        }
        self.frontier.advance(command);
        for placed in command.bundles().iter().filter(|placed| placed.bundle.is_thinned()) {
            self.purged.advance(placed.bundle.origin(), placed.bundle.last());
        }
        self.part.index.applied(self.next, command);
        self.add(RecordKind::Command, command.encode());
        if self.waiting_bytes < SYNC_EVERY { Ok(()) } else { self.flush() }
    }

    /// Returns the numbers after the last command.
    pub fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// Returns the bytes of the records so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Ends a generation that stands for the store's own entries before `first_live`, one of its
    /// [boundaries](Store::boundaries) or its first live entry. The store does not read `base`.
    ///
    /// # Errors
    /// [`StoreError::Discontinuous`] if the commands do not end there; [`StoreError::Superseded`]; others if the disk
    /// fails.
    pub fn finish_purge(
        self,
        first_live: u64,
        base: &[Bytes],
    ) -> Result<PreparedSnapshot, StoreError> {
        let parts = self.draft.store.parts();
        if parts.generation() != self.draft.follows {
            return Err(StoreError::Superseded);
        }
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
        if !frontier.has_events_of(&self.frontier) {
            return Err(self.discontinuous());
        }
        drop(parts);
        Ok(PreparedSnapshot { is_purge: true, ..self.finish(last, frontier, base)? })
    }

    /// Ends a generation that replaces all events of the store. `last` is the last entry that it stands for, and
    /// `stamp` is the last stamp of the applied state there.
    ///
    /// # Errors
    /// [`StoreError::Discontinuous`] if no log can have that entry; others if the disk fails.
    pub fn finish_install(
        self,
        last: RecordId,
        stamp: Stamp,
        base: &[Bytes],
    ) -> Result<PreparedSnapshot, StoreError> {
        if last.index >= KEPT / 2 {
            return Err(self.discontinuous());
        }
        let mut frontier = self.frontier.clone();
        frontier.stamp = frontier.stamp.max(stamp);
        self.finish(last, frontier, base)
    }

    fn finish(
        mut self,
        last: RecordId,
        frontier: Frontier,
        base: &[Bytes],
    ) -> Result<PreparedSnapshot, StoreError> {
        let generation = self.draft.generation;
        let commands = self.next - first_record(generation);
        self.flush()?;
        if let Some(active) = &mut self.writer.active {
            active.spent = true;
        }
        self.add(RecordKind::Blank, Bytes::new());
        self.flush()?;
        let Self { part, purged, draft, .. } = self;
        let shared = &draft.store.shared;
        let folder = shared.folder.clone();
        let snapshot = Snapshot { generation, last, frontier, purged, commands, folder };
        snapshot.prepare(&*shared.disk, base).map_err(failed)?;
        part.index.release_tail();
        Ok(PreparedSnapshot { kept: Kept { snapshot, part }, is_purge: false, draft })
    }

    fn add(&mut self, kind: RecordKind, payload: Bytes) {
        let record = Record { index: self.next, term: 0, leader: 0, kind, payload };
        self.next += 1;
        self.bytes += record.stored_bytes() as u64;
        self.waiting_bytes += record.stored_bytes();
        self.waiting.push(record);
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        let failure = self.failure.clone();
        let done = move |outcome| {
            if let Err(error) = outcome {
                failure.get_or_init(|| error);
            }
        };
        self.part.log.append(std::mem::take(&mut self.waiting), Box::new(done));
        self.waiting_bytes = 0;
        while self.writer.step() {}
        match self.failure.get() {
            None => self.part.seal_applied().map(drop),
            Some(LogError::Full(Lack::Space)) => Err(failed(io::ErrorKind::StorageFull.into())),
            Some(error) => Err(failed(io::Error::other(error.clone()))),
        }
    }

    fn discontinuous(&self) -> StoreError {
        StoreError::Discontinuous { position: self.frontier.next_position }
    }
}

impl PreparedSnapshot {
    /// Switches the store to this generation, durably and in one step. Then removes the generation and the index files
    /// that it replaces. The Raft log stays as it is: call [`Log::purge_before`](crate::Log::purge_before) next.
    ///
    /// Commands may be fed during the commit of a purge, but not during that of an install.
    ///
    /// # Errors
    /// [`StoreError::Superseded`] if this is a purge and another switch came first. After [`StoreError::SnapshotIo`] the
    /// store is unchanged, but the next start may find either generation.
    pub fn commit(self) -> Result<Snapshot, StoreError> {
        let Self { kept, is_purge, mut draft } = self;
        let store = &draft.store;
        let shared = &store.shared;
        let live = &shared.live;
        let snapshot = kept.snapshot.clone();
        let first_live = snapshot.first_live();
        let _no_upkeep = shared.upkeep.write();
        if is_purge && store.generation() != draft.follows {
            return Err(StoreError::Superseded);
        }
        draft.may_be_current = true;
        shared.finished.lock().push(snapshot.generation);
        snapshot.make_current(&*shared.disk).map_err(failed)?;

        let mut current = shared.kept.write();
        if is_purge {
            live.index.drop_before(first_live);
        } else {
            live.index.begin_at(first_live, snapshot.frontier.clone());
        }
        shared.commands.forget(|entry| !is_purge || !(first_live..KEPT).contains(entry));
        live.log.set_before(snapshot.last);
        let old = current.replace(kept);
        drop(current);

        drop(old);
        *shared.upgrade.lock() = Default::default();
        live.index.remove_unused(&live.index.file_names());
        live.index.close_files();
        store.remove_unused_generations();
        Ok(snapshot)
    }
}
