//! Puts a snapshot in use, at a start or in place of another one, and removes the files that it does not need.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::draft::Draft;
use super::kept::Kept;
use super::manifest::{Manifest, Part};
use super::records::PartFiles;
use super::recovery::IndexedLog;
use super::snapshot::{ATTACHMENT, BASE, KEPT, Snapshot, damaged, failed, first_entry_in};
use super::{Store, StoreError};
use crate::ReadError;
use crate::index::Frontier;

/// Reason for a switch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Compaction,
    Purge,
    Install,
}

impl Draft {
    /// Writes the description of the next snapshot into the folder, durably.
    pub(super) fn stage(&self, snapshot: &Snapshot) -> Result<(), StoreError> {
        snapshot.stage(&*self.store.shared.disk, self.generation).map_err(failed)
    }
}

impl Store {
    /// Opens the current snapshot, if there is one.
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
            let kept = match snapshot.manifest().cloned() {
                Some(manifest) => self.open_parts(snapshot, &manifest)?,
                None => self.open_kept_log(snapshot)?,
            };
            *shared.kept.write() = Some(kept);
        }
        self.remove_unused();
        Ok(())
    }

    /// Checks that the files of all local parts exist, and rebuilds missing index files. Reads no other part.
    fn open_parts(&self, snapshot: Snapshot, manifest: &Manifest) -> Result<Kept, StoreError> {
        let folder = &self.shared.folder;
        if manifest.archived.is_some() && self.shared.live.log.archive().is_none() {
            return Err(StoreError::NoArchive);
        }
        let kept = self.with_parts(snapshot, manifest, None);
        let mut files = BTreeSet::new();
        let local = &manifest.parts()[manifest.archived_parts().len()..];
        for generation in BTreeSet::from_iter(local.iter().map(|it| it.generation)) {
            let dir = folder.of(generation);
            match self.shared.disk.list(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                names => files.extend(names.map_err(failed)?.iter().map(|name| dir.join(name))),
            }
        }
        for part in local {
            let segment = folder.path_of(part);
            if !files.contains(&segment) {
                return Err(damaged(format!("{} is missing", segment.display())));
            }
            if !files.contains(&segment.with_extension("idx")) {
                let entries = part.span().entries;
                kept.part.rebuild(entries.start, entries.end).map_err(|error| match error {
                    StoreError::Log(error @ ReadError::Corrupt { .. }) => damaged(error),
                    error => error,
                })?;
            }
        }
        Ok(kept)
    }

    /// Returns a reader of parts. It takes the summaries over from `old`, if that is of the same series.
    fn with_parts(&self, snapshot: Snapshot, manifest: &Manifest, old: Option<&Kept>) -> Kept {
        let folder = &self.shared.folder;
        let live = &self.shared.live.index;
        let old = old.and_then(|old| Some((old, old.snapshot.manifest()?)));
        let old = old.filter(|(_, before)| before.series == manifest.series);
        let files = manifest.parts().iter().map(|part| (self.home_of(part), part.span()));
        let index = if let Some((old, _)) = old {
            old.part.index.covering(files)
        } else {
            let empty = live.listed(&folder.path);
            empty.begin_at(KEPT, Frontier::default());
            let index = empty.covering(files);
            index.load_summaries(&snapshot.dir());
            index
        };
        let damage = old.and_then(|(old, before)| {
            let generation = |of: &Manifest, first| of.part_at(first).map(|part| part.generation);
            old.part.log.damage().filter(|damage| {
                matches!(*damage, ReadError::Corrupt { segment, .. }
                    if generation(manifest, segment) == generation(before, segment))
            })
        });
        let disk = Arc::clone(&self.shared.disk);
        let archive = self.shared.live.log.archive().cloned();
        let files =
            Arc::new(PartFiles::new(disk, archive, folder.clone(), manifest.clone(), damage));
        let part = Box::new(IndexedLog::new(Arc::clone(&files), index));
        Kept { snapshot, part, files: Some(files) }
    }

    /// Puts the snapshot in use that `draft` has staged. The caller holds `upkeep` alone.
    pub(super) fn switch(
        &self,
        mut draft: Draft,
        snapshot: Snapshot,
        change: Change,
    ) -> Result<(), StoreError> {
        let shared = &self.shared;
        let live = &shared.live;
        let first_live = snapshot.first_live();
        let series = |snapshot: &Snapshot| snapshot.manifest().map(|manifest| manifest.series);
        if series(&snapshot) != self.snapshot().as_ref().and_then(series) {
            live.index.listed(&shared.folder.path).remove_summaries().map_err(failed)?;
        }
        draft.may_be_current = true;
        shared.untidy.lock().insert(draft.generation);
        shared.folder.make_current(&*shared.disk, draft.generation).map_err(failed)?;

        let mut current = shared.kept.write();
        match change {
            Change::Compaction => {}
            Change::Purge => live.index.drop_before(first_live),
            Change::Install => live.index.begin_at(first_live, snapshot.frontier.clone()),
        }
        // New parts use the numbers of the old ones again.
        shared
            .commands
            .forget(|entry| change == Change::Install || !(first_live..KEPT).contains(entry));
        live.index.forget_layouts(KEPT);
        live.log.set_before(snapshot.last);
        let manifest = snapshot.manifest().expect("a new generation has parts");
        let kept = self.with_parts(snapshot.clone(), manifest, current.as_ref());
        let old = current.replace(kept);
        drop(current);

        if !snapshot.archived_parts().is_empty()
            && let Err(error) = snapshot.write_copy(&*shared.disk)
        {
            tracing::warn!(%error, "failed to write the copy of the snapshot's description");
        }
        self.forget_replaced();
        if let Some(Kept { snapshot: old, .. }) = old {
            let parts = old.manifest().map(Manifest::parts).unwrap_or_default();
            let replaced = parts.iter().filter(|part| !snapshot.has(part));
            shared.untidy.lock().extend(replaced.map(|it| it.generation).chain([old.generation]));
        }
        if change != Change::Compaction {
            *shared.upgrade.lock() = Default::default();
            live.index.remove_unused(&live.index.file_names());
        }
        live.index.close_files();
        self.remove_unused();
        Ok(())
    }

    /// Removes the files that the snapshot in use does not need. If that fails, the next start tries again.
    fn remove_unused(&self) {
        let shared = &self.shared;
        let snapshot = self.snapshot();
        let manifest = snapshot.as_ref().and_then(Snapshot::manifest);
        let mut used = BTreeMap::<u64, BTreeSet<u64>>::new();
        for part @ Part { generation, .. } in manifest.map(Manifest::parts).unwrap_or_default() {
            used.entry(*generation).or_default().insert(part.entries().start);
        }
        let current = snapshot.as_ref().map(|snapshot| snapshot.generation);
        let untidy = std::mem::take(&mut *shared.untidy.lock());
        for generation in untidy {
            let is_current = Some(generation) == current;
            let firsts = used.remove(&generation).unwrap_or_default();
            if firsts.is_empty() && !is_current {
                shared.folder.remove(&*shared.disk, generation);
            } else if manifest.is_some() {
                let is_used = |name: &str| {
                    first_entry_in(name)
                        .map_or(is_current && [BASE, ATTACHMENT].contains(&name), |first| {
                            firsts.contains(&first)
                        })
                };
                shared.folder.tidy(&*shared.disk, generation, is_used);
            }
        }
        let index = shared.kept.read().as_ref().map(|kept| kept.part.index.clone());
        if let Some(index) = index.filter(|_| manifest.is_some()) {
            index.remove_unused(&index.file_names());
        }
    }
}
