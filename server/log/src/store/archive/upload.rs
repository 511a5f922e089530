//! Uploads new parts, and creates the manifest that names them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::Context;
use anabranch_core::planted::{self, Bug};
use bytes::Bytes;

use super::copy::read_records;
use super::published::{Published, Replaced};
use super::{ArchiveError, Archiver, Found, Sharing, Urgency};
use crate::archive::part::PartObject;
use crate::archive::{KeyId, for_each, write_links};
use crate::disk::{Disk, OpenMode};
use crate::store::manifest::{Archived, Part};
use crate::store::snapshot::failed;
use crate::store::{SnapshotWriter, StoreError};

/// Size at which the objects that wait in memory are uploaded, however few they are.
const WAITING_BYTES_MAX: usize = 32 << 20;

impl Archiver {
    /// Begins the parts for the next manifest. `random` makes their names unique.
    ///
    /// # Errors
    /// [`ArchiveError`], as for all steps.
    pub fn begin(&mut self, random: u128) -> Result<SnapshotWriter, ArchiveError> {
        self.waiting.clear();
        while let Some(object) = self.unpublished.last() {
            self.archive.store.remove(object)?;
            self.unpublished.pop();
        }
        let mut writer = self.store.begin_snapshot()?;
        writer.sharing = Sharing::Upload { random };
        Ok(writer)
    }

    /// Takes the finished parts of a writer off the disk. Uploads them and reads them back, once enough have come together.
    /// It may be repeated if the archive has failed.
    pub fn upload(
        &mut self,
        found: &Found,
        writer: &mut SnapshotWriter,
    ) -> Result<(), ArchiveError> {
        let shared = self.store.shared.clone();
        let uploaded = writer.written.partition_point(Part::is_archived);
        for part in &mut writer.written[uploaded..] {
            let id = writer.sharing.id_at(part.positions().start).expect("the archiver began it");
            let segment = shared.folder.path_of(part);
            let files = [segment.with_extension("idx"), segment];
            let mut content = Vec::new();
            for file in files.iter().rev() {
                append(&*shared.disk, file, &mut content).map_err(failed)?;
            }
            let content = Bytes::from(content);
            // The disk may have damaged it, and it is about to become the only copy.
            read_records(id, part.entries(), content.slice(..part.bytes as usize), |_| Ok(()))?;
            let (key, content) = self.encrypt(id, content);
            let object = Arc::new(PartObject::of(found.next.clone(), id, key, &content));
            self.unpublished.push(object.name());
            self.waiting.push((Arc::clone(&object), content));
            part.object = Some(object);
            files.iter().try_for_each(|file| shared.disk.remove(file)).map_err(failed)?;
            self.send_if_due()?;
        }
        Ok(self.send_if_due()?)
    }

    /// Returns the key and the stored bytes of a new object.
    fn encrypt(&self, id: [u8; 16], content: Bytes) -> (Option<KeyId>, Bytes) {
        let Some(keys) = self.archive.keys_to_write() else { return (None, content) };
        let (key, mut bytes) = (keys.first(), Vec::from(content));
        keys.turn(key, &id, 0, &mut bytes).expect("no key is forgotten");
        (Some(key), bytes.into())
    }

    fn send_if_due(&mut self) -> io::Result<()> {
        let bytes: usize = self.waiting.iter().map(|(_, content)| content.len()).sum();
        let is_full = self.waiting.len() >= self.archive.store.concurrency();
        if is_full || bytes >= WAITING_BYTES_MAX { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> io::Result<()> {
        let store = &*self.archive.store;
        for_each(store, &self.waiting, |(object, content)| {
            store.create(&object.name(), content.clone())?;
            object.check(store)
        })?;
        self.waiting.clear();
        Ok(())
    }

    /// Creates the manifest in which the writer's parts replace those of the store, unless another node has created one
    /// with that number. `horizon` covers all gaps, and `has_purged` is true if the writer got new ones. The store is
    /// unchanged: the next [`look`](Self::look) finds the manifest.
    pub fn publish(
        &mut self,
        found: &Found,
        mut writer: SnapshotWriter,
        horizon: Context,
        has_purged: bool,
        now_ms: u64,
    ) -> Result<(), ArchiveError> {
        writer.end_range()?;
        self.upload(found, &mut writer)?;
        let published = Published { horizon, ..self.describe(found, &writer, has_purged, now_ms)? };
        self.create(&published, &writer.written)
    }

    /// Creates a manifest whose `new` parts have passed [`upload`](Self::upload).
    pub(super) fn create(
        &mut self,
        published: &Published,
        new: &[Part],
    ) -> Result<(), ArchiveError> {
        self.send()?;
        // The archive may have been unmounted for a moment, while one of the objects was written.
        let store = &*self.archive.store;
        let objects = Vec::from_iter(new.iter().filter_map(|part| part.object.as_ref()));
        for_each(store, &objects, |object| object.look_for(store))?;
        self.check(&published.id().life)?;
        if let Some(keys) = self.archive.keys_to_write() {
            write_links(store, &published.id().life.region, keys)?;
        }
        // A write that fails may still have taken effect.
        self.unpublished.clear();
        let (name, bytes) = (published.id().name(), published.encode());
        if planted::is(Bug::ManifestOverwritten) {
            return Ok(self.archive.store.replace(&name, bytes)?);
        }
        Ok(self.archive.store.create(&name, bytes)?)
    }

    fn describe(
        &self,
        found: &Found,
        writer: &SnapshotWriter,
        has_purged: bool,
        now_ms: u64,
    ) -> Result<Published, StoreError> {
        let store = &self.store;
        if store.generation() != writer.follows {
            return Err(StoreError::Superseded);
        }
        let all = store.manifest_with(&writer.written, writer.draft.generation)?;
        let is_new = |part: &Part| part.generation == writer.draft.generation;
        let urgency = found.urgency(store);
        let count = all.parts().iter().take_while(|part| part.is_archived()).count();
        let (parts, local) = all.parts().split_at(count);
        if parts.is_empty()
            || local.iter().any(Part::is_archived)
            || all.parts().iter().any(|part| !is_new(part) && urgency(part) == Urgency::Now)
        {
            return Err(writer.discontinuous());
        }
        let mut purged = store.purged();
        purged.merge(&writer.purged);
        let frontier = store.frontier();
        let last = store.last_applied()?;
        let number = found.next.number;
        // Only a store that follows the manifest before knows that no event comes back.
        let before = found.newest.as_deref();
        let followed = before.filter(|it| store.manifest_id().as_ref() == Some(it.id()));
        let followed = followed.filter(|it| it.end().held().covers(&store.purged()));
        let mut published = Published {
            head: Archived {
                id: found.next.clone(),
                series: followed.map_or(number, |it| it.head.series),
                purged_in: followed.filter(|_| !has_purged).map_or(number, |it| it.head.purged_in),
            },
            last,
            frontier,
            horizon: Context::new(),
            purged,
            swept: before.map_or(1, |before| self.swept.before(before)),
            parts: parts.iter().map(|part| Part { generation: 0, ..part.clone() }).collect(),
            replaced: Vec::new(),
        };
        if let Some(before) = before {
            let waiting = before.replaced.iter().filter(|it| !self.swept.has_removed(&it.name));
            let dropped = before.parts.iter().filter(|part| !published.names(part));
            let own = dropped.filter_map(|part| part.object.as_ref());
            let own = own.filter(|object| object.first_in.has_branch_of(&found.next));
            let new = own.map(|object| Replaced { name: object.name(), number, at_ms: now_ms });
            published.replaced = waiting.cloned().chain(new).collect();
        }
        Ok(published)
    }
}

impl SnapshotWriter {
    /// Returns true if a finished part waits for [`Archiver::upload`].
    pub fn has_upload(&self) -> bool {
        self.written.last().is_some_and(|part| !part.is_archived())
    }
}

/// Adds the bytes of a file to `content`.
pub(super) fn append(disk: &dyn Disk, path: &Path, content: &mut Vec<u8>) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Read)?;
    let start = content.len();
    content.resize(start + file.len()? as usize, 0);
    file.read_exact_at(0, &mut content[start..])
}
