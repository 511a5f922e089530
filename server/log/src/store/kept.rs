//! The kept part of a store: opens it, and tells about it.

use std::ops::Range;

use anabranch_core::{Context, Stamp};

use super::recovery::IndexedLog;
use super::snapshot::{Snapshot, damaged, failed, first_record};
use super::{Store, StoreError};
use crate::index::Frontier;
use crate::record::PAYLOAD_MAX;
use crate::{Log, LogOptions, OpenError, ReadError, Writer};

/// An open generation.
pub(super) struct Kept {
    pub(super) snapshot: Snapshot,
    pub(super) part: IndexedLog,
}

impl Store {
    /// Returns the snapshot in use, if there is one.
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.of_kept(|kept| Some(kept.snapshot.clone()))
    }

    /// Returns the generation of the snapshot, or 0 without one. It changes with each switch.
    pub fn generation(&self) -> u64 {
        self.parts().generation()
    }

    /// Returns the first position of the live part.
    pub fn kept_end(&self) -> u64 {
        self.parts().kept_end()
    }

    /// Returns the first entry of the live part, or 0 without a snapshot.
    pub fn first_live(&self) -> u64 {
        self.of_kept(|kept| kept.snapshot.first_live())
    }

    /// Returns the numbers of the kept commands, for [`read_entry`](Self::read_entry).
    pub fn kept_entries(&self) -> Range<u64> {
        self.of_kept(|kept| kept.snapshot.entries())
    }

    /// Returns the last event of each origin that is in a gap or in a trimmed bundle.
    pub fn purged(&self) -> Context {
        self.of_kept(|kept| kept.snapshot.purged.clone())
    }

    /// Returns a stamp that no purged event exceeds.
    ///
    /// # Errors
    /// The snapshot cannot be read.
    pub fn purged_until(&self) -> Result<Stamp, StoreError> {
        self.purged().iter().try_fold(Stamp::ZERO, |newest, (origin, seq)| {
            let slices = self.read_origin(origin, seq, 1)?;
            Ok(newest.max(slices.first().map_or(Stamp::MAX, |slice| slice.bundle().stamp())))
        })
    }

    /// Returns the bytes of the kept segments on the disk.
    pub fn kept_bytes(&self) -> u64 {
        self.of_kept(|kept| kept.part.log.sizes().local)
    }

    /// Returns the bytes of the kept segments without compression.
    pub fn kept_plain_bytes(&self) -> u64 {
        self.of_kept(|kept| kept.part.log.segments_from(0).map(|info| info.plain_bytes).sum())
    }

    /// Returns the first damage that a reader found in the kept part.
    pub fn kept_damage(&self) -> Option<ReadError> {
        self.of_kept(|kept| kept.part.log.damage())
    }

    pub(crate) fn kept_log(&self) -> Option<Log> {
        self.of_kept(|kept| Some(kept.part.log.clone()))
    }

    fn of_kept<T: Default>(&self, tell: impl FnOnce(&Kept) -> T) -> T {
        self.shared.kept.read().as_ref().map(tell).unwrap_or_default()
    }

    /// Opens the current generation, if there is one, and removes all others.
    pub(super) fn open_snapshot(&self) -> Result<(), StoreError> {
        let shared = &self.shared;
        let live = &shared.live;
        let snapshot = shared.folder.current(&*shared.disk)?;
        let expected = snapshot.as_ref().map_or(1, Snapshot::first_live);
        if let Some(first) = live.log.first_index().filter(|first| expected < *first) {
            return Err(damaged(format!(
                "entries {expected}..{first} are not in it, nor in the log"
            )));
        }
        if let Some(snapshot) = snapshot {
            live.index.begin_at(snapshot.first_live(), snapshot.frontier.clone());
            live.log.set_before(snapshot.last);
            *shared.kept.write() = Some(self.open_kept(snapshot)?);
        }
        self.remove_unused_generations();
        Ok(())
    }

    pub(super) fn remove_unused_generations(&self) {
        let shared = &self.shared;
        let mut unused = std::mem::take(&mut *shared.finished.lock());
        let current = self.generation();
        shared.finished.lock().extend(unused.extract_if(.., |generation| *generation == current));
        unused.into_iter().for_each(|generation| shared.folder.remove(&*shared.disk, generation));
    }

    fn open_kept(&self, snapshot: Snapshot) -> Result<Kept, StoreError> {
        let (part, _) = self.open_generation(snapshot.generation)?;
        let entries = snapshot.entries();
        if part.log.range() != (entries.start..entries.end + 1) {
            return Err(damaged("segments are missing"));
        }
        part.recover(Some(entries.end)).map_err(|error| match error {
            StoreError::Log(error @ ReadError::Corrupt { .. }) => damaged(error),
            error => error,
        })?;
        if !part.index.frontier().has_events_of(&snapshot.frontier) {
            return Err(damaged("its events do not end where the log begins"));
        }
        Ok(Kept { snapshot, part })
    }

    /// Opens or begins the log of a generation, with an empty index.
    pub(super) fn open_generation(
        &self,
        generation: u64,
    ) -> Result<(IndexedLog, Writer), StoreError> {
        let shared = &self.shared;
        let dir = shared.folder.of(generation);
        let options = LogOptions {
            cache_bytes: 0,
            reserve_bytes: 0,
            zeroes_ahead: false,
            max_record_bytes: PAYLOAD_MAX,
            archive: None,
            ..shared.live.log.options().clone()
        };
        let (log, writer, _) =
            Log::open(shared.disk.clone(), &dir, options).map_err(|error| match error {
                OpenError::Io { source, .. } => failed(source),
                error => damaged(error),
            })?;
        let index = shared.live.index.sibling(&dir);
        index.begin_at(first_record(generation), Frontier::default());
        Ok((IndexedLog::new(log, index), writer))
    }
}
