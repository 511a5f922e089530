//! Moves old segments to the archive, oldest first.
//!
//! Objects form a chain: each is named after its first entry. The node that first comes to the end of the chain creates
//! the next object. Every node, also that one, then reads it back and compares it with its own records. Only when that
//! is done for a whole segment does it give up its own file.
//!
//! An empty mount point would pass that comparison. So the archive must also show an object that it had before.

use std::io;
use std::ops::Range;

use anabranch_core::Origin;
use anabranch_core::retention::Deleted;

use super::compact::compact;
use super::{RewriteError, Store, StoreError};
use crate::archive::cache::Cached;
use crate::archive::marker::Marker;
use crate::archive::object::Object;
use crate::archive::pointer::Pointer;
use crate::error::ReadError;
use crate::record::Record;

/// Bytes of records in an object. A single record may be larger.
const OBJECT_BYTES: usize = if cfg!(test) { 3_000 } else { 4 * 1024 * 1024 };
/// Number of names for objects that begin at one entry. The next is used if one holds other records.
const VARIANTS: u32 = 8;
/// Number of old objects that one round looks for.
const PATROL_OBJECTS: usize = 64;

/// Result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moved {
    /// Nothing can move now.
    Nothing,
    /// A part of a segment is in the archive.
    Part,
    /// The segment with these entries has left the disk.
    Segment(Range<u64>),
}

/// Mover of one store's segments. Its steps must not come in the middle of a round of compaction.
pub struct Mover {
    store: Store,
    /// Objects of the next segment that were compared already.
    pointer: Pointer,
    /// Entry before which all segments are known to be archived.
    moved_end: u64,
    /// Last entry of the object that was looked for last.
    patrolled: u64,
}

impl Store {
    /// Returns true if this log has used its archive before.
    pub fn has_archive(&self) -> bool {
        let log = &self.shared.live.log;
        log.archive().is_some_and(|archive| {
            archive.marker.is_written() || log.is_archived(log.range().start)
        })
    }

    /// Reads the object with an entry from the archive, past the cache. Returns the entry after the object, and the
    /// outcome; `None` if the entry is not archived. A purged entry stands for the first one of the log.
    pub fn verify_archived(&self, entry: u64) -> Option<(u64, Result<(), ReadError>)> {
        let log = &self.shared.live.log;
        let entry = entry.max(log.range().start);
        let pointer = log.pointer(entry)?;
        let object = pointer.object_of(entry);
        Some((object.entries.end, log.archive()?.fetch(object).map(drop)))
    }

    /// Returns the error of the oldest object that is known to be missing, damaged or refused.
    pub fn lost_object(&self) -> Option<String> {
        self.shared.live.log.archive()?.lost.lock().values().next().map(|(_, why)| why.clone())
    }
}

impl Mover {
    /// Returns a mover that begins with the oldest segment on the disk.
    pub fn new(store: Store) -> Self {
        Self { store, pointer: Pointer::default(), moved_end: 0, patrolled: 0 }
    }

    /// Returns true if the next [`step`](Self::step) would take the place for a new archive of this region.
    ///
    /// # Errors
    /// [`RewriteError::Unreachable`].
    pub fn would_begin(&self, life: &Origin) -> Result<bool, RewriteError> {
        let unused = self.store.shared.live.log.archive().filter(|_| !self.store.has_archive());
        let Some(archive) = unused else { return Ok(false) };
        Ok(!archive.store.has(&Marker::name(&life.region)).map_err(RewriteError::Unreachable)?)
    }

    /// Moves one object of a segment whose events are all older than `before_ms`. `life` is the origin that the log
    /// writes under, and `deleted` is its present table.
    ///
    /// # Errors
    /// [`RewriteError`]. The segment stays on the disk.
    pub fn step(
        &mut self,
        before_ms: u64,
        life: &Origin,
        deleted: &Deleted,
    ) -> Result<Moved, RewriteError> {
        let log = &self.store.shared.live.log;
        let Some(archive) = log.archive() else { return Ok(Moved::Nothing) };
        for info in log.segments_from(self.moved_end).take_while(|info| info.is_archived) {
            self.moved_end = info.end_index;
        }
        let known = self.known_object(archive, life).map_err(RewriteError::Unreachable)?;
        require(archive, &known)?;
        // An archive of an earlier release has no marker, and new nodes look for it.
        archive
            .marker
            .write_once(&*archive.store, &life.region)
            .map_err(RewriteError::Unreachable)?;
        let Some(segment) = self.next_segment(before_ms)? else {
            self.patrolled = self.patrol(archive).map_err(RewriteError::Unreachable)?;
            return Ok(Moved::Nothing);
        };
        let next = self.pointer.end.max(segment.start);
        let before = next.checked_sub(1).and_then(|index| log.pointer(index));
        let (object, records) = match before.as_ref().map(|pointer| pointer.object_of(next - 1)) {
            // It was compared as a whole, for the segment before.
            Some(object) if next < object.entries.end => {
                (object.clone(), self.read(next..object.entries.end)?)
            }
            _ => match self.share(archive, next..segment.end, life, deleted)? {
                Some(found) => found,
                None => return Ok(Moved::Nothing),
            },
        };
        self.pointer.push(object, records.iter().filter(|record| record.index < segment.end));
        if self.pointer.end < segment.end {
            return Ok(Moved::Part);
        }
        let pointer = std::mem::take(&mut self.pointer);
        // The archive may have been away for a moment, while one of the objects was written.
        pointer.objects.iter().try_for_each(|object| require(archive, &object.name))?;
        require(archive, &known)?;
        log.rewrite(segment.start)?.finish_as(pointer)?;
        Ok(Moved::Segment(segment))
    }

    /// Looks for the next few objects, so that a loss shows before a reader meets it. Returns the last entry covered.
    fn patrol(&self, archive: &Cached) -> io::Result<u64> {
        // A fetch notes that an object is lost, or back.
        let lost: Vec<_> = archive.lost.lock().values().take(PATROL_OBJECTS).cloned().collect();
        let _ = lost.iter().try_for_each(|(object, _)| archive.fetch(object).map(drop));
        let purged = self.store.shared.live.log.range().start.saturating_sub(1);
        let mut last = self.patrolled.max(purged);
        for _ in 0..PATROL_OBJECTS {
            let Some(pointer) = self.store.shared.live.log.pointer(last + 1) else { return Ok(0) };
            let object = pointer.object_of(last + 1);
            if !archive.store.has(&object.name)? {
                let _ = archive.fetch(object);
            }
            last = object.entries.end - 1;
        }
        Ok(last)
    }

    /// Returns the name of the newest object that this log relies on, or else that of its marker.
    fn known_object(&self, archive: &Cached, life: &Origin) -> io::Result<String> {
        let log = &self.store.shared.live.log;
        match self.moved_end.checked_sub(1).and_then(|index| log.pointer(index)) {
            Some(pointer) => Ok(pointer.object_of(pointer.end - 1).name.clone()),
            None => archive.marker.write_once(&*archive.store, &life.region),
        }
    }

    /// Returns the oldest segment on the disk, if it is old enough. One applied segment always stays behind it, so that
    /// no cut of Raft can make a pointer the end of the log.
    fn next_segment(&self, before_ms: u64) -> Result<Option<Range<u64>>, StoreError> {
        self.store.seal_applied()?;
        let parts = self.store.parts();
        let young =
            parts.live().look_up(|index| index.entry_of(index.position_at_time(before_ms)?))?;
        let oldest = self.store.shared.live.log.segments_from(self.moved_end).next();
        let entries = oldest.map(|info| info.first_index..info.end_index);
        Ok(entries.filter(|entries| {
            entries.end < self.store.index().sealed_end()
                && young.is_none_or(|young| entries.end <= young.entry)
        }))
    }

    /// Returns an object that begins with `entries` and holds this log's records. Creates one if there is none. Returns
    /// `None` if another node's object reaches further than this node has applied.
    fn share(
        &self,
        archive: &Cached,
        mut entries: Range<u64>,
        life: &Origin,
        deleted: &Deleted,
    ) -> Result<Option<(Object, Vec<Record>)>, RewriteError> {
        let Origin { region, incarnation, shard } = life;
        let mut bytes_max = OBJECT_BYTES;
        for variant in 0..VARIANTS {
            let name =
                format!("{region}/{incarnation}/shard-{shard}/{:020}-{variant}", entries.start);
            let mut bytes = archive.store.get(&name)?;
            if bytes.is_none() {
                let records = self
                    .store
                    .shared
                    .live
                    .log
                    .read(entries.clone(), bytes_max)
                    .map_err(StoreError::from)?;
                archive.store.create(&name, Object::of(name.clone(), &records).encode(&records))?;
                bytes = archive.store.get(&name)?;
            }
            let bytes = bytes.unwrap_or_default();
            let Some(object) = Object::found(name, bytes.clone())
                .filter(|object| object.entries.start == entries.start)
            else {
                continue;
            };
            let Some(mut theirs) = object.decode(&bytes) else { continue };
            if object.entries.end > self.store.index().end_entry() {
                return Ok(None);
            }
            // Each node compacts at its own time.
            let mut ours = self.read(object.entries.clone())?;
            if ours != theirs {
                for record in ours.iter_mut().chain(&mut theirs) {
                    compact(record, deleted, &|| ());
                }
            }
            if ours == theirs {
                return Ok(Some((object, ours)));
            }
            // With the same end, the next object is shared again.
            (entries, bytes_max) = (object.entries, usize::MAX);
        }
        Err(io::Error::other(format!(
            "the archive has only damaged or foreign objects for entry {}",
            entries.start
        ))
        .into())
    }

    fn read(&self, mut entries: Range<u64>) -> Result<Vec<Record>, StoreError> {
        let mut records = Vec::new();
        while !entries.is_empty() {
            let more = self.store.shared.live.log.read(entries.clone(), usize::MAX)?;
            entries.start =
                more.last().ok_or(StoreError::NoCommand { entry: entries.start })?.index + 1;
            records.extend(more);
        }
        Ok(records)
    }
}

fn require(archive: &Cached, object: &str) -> Result<(), RewriteError> {
    if archive.store.has(object).map_err(RewriteError::Unreachable)? {
        Ok(())
    } else {
        Err(RewriteError::Vanished { object: object.to_owned() })
    }
}
