//! Removes the objects that no node reads any more. Each of these rules keeps an object from being lost:
//!
//! 1. A manifest is created only if its number is free. It names only new objects and those of the one before it.
//! 2. An object that no manifest has named goes only once the manifest that it was uploaded for exists.
//! 3. A replaced object goes only once every node follows a manifest without it.
//! 4. Nothing goes in a branch that a copy of the region has left. That copy has a grace period to say so.

use std::collections::BTreeSet;

use anabranch_core::planted::{self, Bug};
use bytes::Bytes;

use super::published::{Published, Replaced};
use super::{ArchiveError, Archiver};
use crate::archive::part::{GROUP, PartObject};
use crate::archive::{ManifestId, for_each};

/// Most objects that one step removes.
const STEP_OBJECTS: usize = if cfg!(test) { 3 } else { 256 };
/// Time beyond the grace period after which a node that is behind is reported.
const OVERDUE_MS: u64 = 3_600_000;

/// The objects that a node of the region reads. A node without an archive reads none, and needs no mention.
#[derive(Debug, Clone)]
pub struct Reader {
    /// Id of the node.
    pub node: u64,
    /// Folder and number of the manifest that it follows; `None` if it follows none, or does not answer.
    pub manifest: Option<(String, u64)>,
    /// True if it may read objects of format 3.
    pub has_pointers: bool,
}

/// Work of this process in one branch.
#[derive(Default)]
pub(super) struct Progress {
    branch: String,
    /// Like [`Published::swept`].
    swept: u64,
    /// Replaced objects that are removed.
    removed: BTreeSet<String>,
    /// True once no object of format 3 is left.
    is_converted: bool,
}

impl Progress {
    /// Returns the number of the first manifest that may still need a sweep.
    pub(super) fn before(&self, newest: &Published) -> u64 {
        let own = if self.branch == newest.id().folder() { self.swept } else { 0 };
        own.max(newest.swept)
    }

    pub(super) fn has_removed(&self, object: &str) -> bool {
        self.removed.contains(object)
    }
}

/// Returns the name of the object that stops all removals in a branch.
pub(super) fn forked(id: &ManifestId) -> String {
    format!("{}/forked", id.folder())
}

impl Archiver {
    /// Returns true if a [`sweep`](Self::sweep) may have work.
    pub fn needs_sweep(&self, newest: &Published, before_ms: u64) -> bool {
        !self.swept.is_converted
            || self.swept.before(newest) < newest.id().number
            || self.due(newest, before_ms).next().is_some()
    }

    /// Removes some objects that were replaced before `before_ms`, or never used. `readers` are all nodes of the region.
    /// Returns true if more can go at once.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn sweep(
        &mut self,
        newest: &Published,
        readers: &[Reader],
        before_ms: u64,
        now_ms: u64,
    ) -> Result<bool, ArchiveError> {
        let branch = newest.id().folder();
        if self.swept.branch != branch {
            self.swept = Progress { branch: branch.clone(), ..Progress::default() };
        }
        self.remove_unused(newest)?;
        let listed = BTreeSet::from_iter(newest.replaced.iter().map(|it| &it.name));
        self.swept.removed.retain(|name| listed.contains(name));
        let followed = |reader: &Reader| {
            reader.manifest.as_ref().filter(|it| it.0 == branch).map_or(0, |(_, number)| *number)
        };
        let slowest = readers.iter().min_by_key(|reader| followed(reader));
        let least =
            slowest.filter(|_| !planted::is(Bug::SlowNodeIgnored)).map_or(u64::MAX, followed);
        let (free, read): (Vec<_>, Vec<_>) =
            self.due(newest, before_ms).partition(|it| it.number <= least);
        let mut doomed = Vec::from_iter(free.iter().map(|it| it.name.clone()));
        if doomed.is_empty() && least > 0 && readers.iter().all(|reader| !reader.has_pointers) {
            doomed = self.converted(newest.id(), before_ms, now_ms)?;
        }
        let step = &doomed[..doomed.len().min(STEP_OBJECTS)];
        self.remove(newest.id(), step)?;
        self.swept.removed.extend(step.iter().cloned());
        match slowest {
            Some(Reader { node, .. })
                if read.iter().any(|it| it.at_ms + OVERDUE_MS < before_ms) =>
            {
                Err(ArchiveError::StillRead { node: *node })
            }
            _ => Ok(doomed.len() > STEP_OBJECTS),
        }
    }

    /// Removes objects of a manifest's branch, unless a copy of the region has left that.
    fn remove(&self, id: &ManifestId, objects: &[String]) -> Result<(), ArchiveError> {
        let store = &self.archive.store;
        let object = forked(id);
        if !objects.is_empty() && store.has(&object)? && !planted::is(Bug::ForkIgnored) {
            return Err(ArchiveError::Forked { object });
        }
        Ok(for_each(&**store, objects, |name| store.remove(name))?)
    }

    fn due<'a>(&self, newest: &'a Published, before_ms: u64) -> std::vec::IntoIter<&'a Replaced> {
        let is_due = |it: &&Replaced| it.at_ms <= before_ms && !self.swept.has_removed(&it.name);
        Vec::from_iter(newest.replaced.iter().filter(is_due)).into_iter()
    }

    /// Removes the uploads that no manifest has named, and empties the earlier manifests. Their numbers stay taken.
    fn remove_unused(&mut self, newest: &Published) -> Result<(), ArchiveError> {
        let id = newest.id();
        let first = self.swept.before(newest);
        if first >= id.number {
            return Ok(());
        }
        let store = &self.archive.store;
        let named = newest.parts.iter().filter_map(|part| Some(part.object.as_ref()?.name()));
        let named =
            BTreeSet::from_iter(named.chain(newest.replaced.iter().map(|it| it.name.clone())));
        for group in first / GROUP..=id.number / GROUP {
            let folder = id.with_number(group * GROUP).folder_of_parts();
            let mut unused = Vec::new();
            for file in store.list(&folder)? {
                let is_settled = PartObject::number_in(&file).is_some_and(|it| it <= id.number);
                let name = format!("{folder}/{file}");
                if (is_settled || planted::is(Bug::LaterUploadDeleted)) && !named.contains(&name) {
                    unused.push(name);
                }
            }
            self.remove(id, &unused)?;
        }
        for number in first..id.number {
            store.replace(&id.with_number(number).name(), Bytes::new())?;
            self.swept.swept = number + 1;
        }
        Ok(())
    }

    /// Returns the objects of format 3, if no node has read one since `before_ms`. None reads one now.
    fn converted(
        &mut self,
        id: &ManifestId,
        before_ms: u64,
        now_ms: u64,
    ) -> Result<Vec<String>, ArchiveError> {
        let store = &self.archive.store;
        let name = format!("{}/converted", id.folder());
        // A log that has left the first branch shares these objects with the log that has stayed there.
        if self.swept.is_converted || id.branch > 0 {
            self.swept.is_converted = true;
            return Ok(Vec::new());
        }
        let since_ms =
            store.get(&name)?.and_then(|it| str::from_utf8(&it).ok()?.parse::<u64>().ok());
        if since_ms.is_some_and(|since_ms| before_ms < since_ms) {
            return Ok(Vec::new());
        }
        let folder = id.folder_of_life();
        let files = store.list(&folder)?;
        self.swept.is_converted = files.is_empty();
        if since_ms.is_none() && !files.is_empty() {
            store.replace(&name, now_ms.to_string().into())?;
            return Ok(Vec::new());
        }
        Ok(files.iter().map(|file| format!("{folder}/{file}")).collect())
    }
}
