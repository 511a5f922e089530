//! Checks the objects that a store reads, so that a loss shows before a reader meets it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use super::{ArchiveError, Archiver};
use crate::archive::Archive;
use crate::archive::part::PartObject;
use crate::error::ReadError;
use crate::store::manifest::Part;
use crate::store::snapshot::KEPT;
use crate::store::{Store, StoreError};

/// Number of objects that one round looks for, and of lost ones that it reads again.
const PATROL_OBJECTS: usize = 64;
const PATROL_LOST: usize = 4;

impl Store {
    /// Reads the first object from `entry` on, past the cache: those of format 3, and then the parts. Returns the entry
    /// after the object, and the outcome; `None` if there is no further object.
    pub fn verify_archived(&self, entry: u64) -> Option<(u64, Result<(), ReadError>)> {
        self.next_object(entry, true)
    }

    /// Returns the error of the oldest object that is known to be missing, damaged or refused.
    pub fn lost_object(&self) -> Option<String> {
        self.shared.live.log.archive()?.lost.lock().values().next().cloned()
    }

    /// Returns true if the object of a part is known to be missing, damaged or refused.
    pub fn is_lost(&self, part: &Part) -> bool {
        let archive = self.shared.live.log.archive().filter(|_| part.is_archived());
        archive.is_some_and(|archive| archive.lost.lock().contains_key(&part.entries().start))
    }

    /// Returns the first part in the archive with `entry` or a later record.
    pub(in crate::store) fn archived_from(&self, entry: u64) -> Option<Part> {
        self.parts().manifest()?.part_from(entry).filter(|part| part.is_archived()).cloned()
    }

    /// Reads all bytes of a part in the archive.
    pub(in crate::store) fn verify_part(&self, part: &Part) -> Result<(), ReadError> {
        self.try_part(part, PartObject::check)
    }

    /// Checks that the object of a part is there.
    pub(super) fn look_for(&self, part: &Part) -> Result<(), ReadError> {
        self.try_part(part, PartObject::look_for)
    }

    /// Removes the cached pages of replaced parts. They may have deleted payloads.
    pub(in crate::store) fn forget_replaced(&self) {
        let Some(archive) = self.shared.live.log.archive() else { return };
        let used: BTreeSet<u64> = self.of_kept(|kept| {
            let parts = kept.snapshot.archived_parts().iter();
            parts.filter_map(|part| Some(part.object.as_ref()?.hash)).collect()
        });
        archive.forget_parts(|hash| !used.contains(&hash));
    }

    /// Does as [`verify_archived`](Self::verify_archived). Unless `reads`, it only looks if the object is there.
    fn next_object(&self, entry: u64, reads: bool) -> Option<(u64, Result<(), ReadError>)> {
        let log = &self.shared.live.log;
        let archive = log.archive()?;
        let live = entry.max(self.first_live()).max(1);
        if let Some(pointer) = (live < KEPT).then(|| log.pointer(live)).flatten() {
            let object = pointer.object_of(live);
            let is_there = !reads && archive.store.has(&object.name).unwrap_or(false);
            return Some((
                object.entries.end,
                if is_there { Ok(()) } else { archive.fetch(object).map(drop) },
            ));
        }
        let part = self.archived_from(entry.max(KEPT))?;
        let outcome =
            self.try_part(&part, if reads { PartObject::check } else { PartObject::look_for });
        Some((part.entries().end, outcome))
    }

    fn try_part(
        &self,
        part: &Part,
        check: fn(&PartObject, &dyn Archive) -> io::Result<()>,
    ) -> Result<(), ReadError> {
        let Some((object, archive)) = part.object.as_ref().zip(self.shared.live.log.archive())
        else {
            return Ok(());
        };
        check(object, &*archive.store)
            .map_err(|error| archive.failure(part.entries().start, object.name(), Arc::new(error)))
    }
}

impl Archiver {
    /// Reads a few lost objects again, and looks for the next few others.
    ///
    /// # Errors
    /// The archive does not answer.
    pub fn patrol(&mut self) -> Result<(), ArchiveError> {
        // A read may have been under way during the last switch.
        self.store.forget_replaced();
        let is_lost = |outcome: Result<(), ReadError>| match outcome {
            Err(error) if !error.is_lost_object() => Err(StoreError::from(error)),
            outcome => Ok(outcome.is_err()),
        };
        let lost = Vec::from_iter(self.archive.lost.lock().keys().take(PATROL_LOST).copied());
        for entry in lost {
            if !self.store.verify_archived(entry).map_or(Ok(false), |(_, it)| is_lost(it))? {
                self.archive.lost.lock().remove(&entry);
            }
        }
        for _ in 0..PATROL_OBJECTS {
            let Some((next, outcome)) = self.store.next_object(self.patrolled, false) else {
                self.patrolled = 0;
                break;
            };
            is_lost(outcome)?;
            self.patrolled = next;
        }
        Ok(())
    }
}
