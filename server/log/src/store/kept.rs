//! Facts about the snapshot in use.

use std::path::Path;
use std::sync::Arc;

use anabranch_core::{Context, Stamp};

use super::manifest::Part;
use super::records::{PartFiles, Records};
use super::recovery::IndexedLog;
use super::snapshot::Snapshot;
use super::{Store, StoreError};
use crate::ReadError;

/// An open snapshot.
pub(super) struct Kept {
    pub(super) snapshot: Snapshot,
    pub(super) part: Box<IndexedLog<dyn Records>>,
    /// The records of `part`, if it has a manifest. They can be read without a lock.
    pub(super) files: Option<Arc<PartFiles>>,
}

impl Store {
    /// Returns the snapshot in use, if there is one.
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.of_kept(|kept| Some(kept.snapshot.clone()))
    }

    /// Returns the generation of the snapshot, or 0 without one. It changes with each purge, each install, and
    /// each move to the archive.
    pub fn generation(&self) -> u64 {
        self.parts().generation()
    }

    /// Returns the last generation that may have made gaps, or 0.
    pub fn purged_in(&self) -> u64 {
        self.of_kept(|Kept { snapshot, .. }| {
            snapshot.manifest().map_or(snapshot.generation, |manifest| manifest.purged_in)
        })
    }

    /// Returns the end of the part with `position`, if that part has not changed since `generation`.
    pub fn unchanged_until(&self, position: u64, generation: u64) -> Option<u64> {
        let parts = self.parts();
        let all = parts.manifest()?.parts();
        let part = all.get(all.partition_point(|part| part.positions().end <= position))?;
        (part.generation <= generation).then(|| part.positions().end)
    }

    /// Returns the first position of the live part.
    pub fn kept_end(&self) -> u64 {
        self.parts().kept_end()
    }

    /// Returns the first entry of the live part, or 0 without a snapshot.
    pub fn first_live(&self) -> u64 {
        self.of_kept(|kept| kept.snapshot.first_live())
    }

    /// Returns the parts of the snapshot, oldest first. A snapshot of format 3 counts as one.
    pub fn kept_parts(&self) -> Vec<Part> {
        self.of_kept(|Kept { snapshot, part, .. }| match snapshot.manifest() {
            Some(manifest) => manifest.parts().to_vec(),
            None => vec![Part {
                generation: snapshot.generation,
                commands: 0..snapshot.commands(),
                bytes: part.log.segments_from(0).map(|info| info.bytes).sum(),
                plain_bytes: part.log.segments_from(0).map(|info| info.plain_bytes).sum(),
                object: None,
                start: Arc::default(),
                end: snapshot.frontier.clone().into(),
            }],
        })
    }

    /// Returns true if the snapshot is of format 3. A purge can then replace only all of it.
    pub fn is_one_log(&self) -> bool {
        self.of_kept(|kept| kept.snapshot.manifest().is_none())
    }

    /// Returns true if this file is the segment of a part in use.
    pub fn has_part(&self, path: &Path) -> bool {
        let folder = &self.shared.folder;
        let is_it = |part: &Part| folder.path_of(part) == path;
        self.parts().manifest().is_some_and(|manifest| manifest.parts().iter().any(is_it))
    }

    /// Returns the number of kept commands.
    pub fn kept_commands(&self) -> u64 {
        self.of_kept(|kept| kept.snapshot.commands())
    }

    /// Returns the entry of the `nth` kept command, for [`read_entry`](Self::read_entry).
    pub fn kept_entry(&self, nth: u64) -> Option<u64> {
        self.of_kept(|Kept { snapshot, .. }| match snapshot.manifest() {
            Some(manifest) => manifest.entry_of(nth),
            None => snapshot.entries().nth(nth as usize),
        })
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
        self.of_kept(|kept| match kept.snapshot.manifest() {
            Some(manifest) => {
                let local = &manifest.parts()[manifest.archived_parts().len()..];
                local.iter().map(|part| part.bytes).sum()
            }
            None => kept.part.log.segments_from(0).map(|info| info.bytes).sum(),
        })
    }

    /// Returns the bytes of the parts in the archive, without compression.
    pub fn archived_bytes(&self) -> u64 {
        self.of_kept(|kept| kept.snapshot.archived_parts().iter().map(|it| it.plain_bytes).sum())
    }

    /// Returns the first damage that a reader found in the snapshot.
    pub fn kept_damage(&self) -> Option<ReadError> {
        self.of_kept(|kept| kept.part.log.damage())
    }

    pub(super) fn of_kept<T: Default>(&self, tell: impl FnOnce(&Kept) -> T) -> T {
        self.shared.kept.read().as_ref().map(tell).unwrap_or_default()
    }
}
