//! Keeps the old parts of a store in the archive (docs/adr/0051-parts-in-the-archive.md).
//!
//! The archive has a chain of [manifests](published). The leader [uploads](upload) new parts, and creates the next
//! manifest. Each node, also the leader, then finds it, and [offloads](offload) its own copy of those positions. The leader
//! [removes](sweep) the objects that no node reads any more.

mod copy;
mod earlier;
mod first;
mod grace;
mod index;
mod join;
mod lost;
mod offload;
mod published;
mod sweep;
#[cfg(test)]
pub(super) mod tests;
mod upload;
mod verify;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anabranch_core::Origin;
use bytes::Bytes;

use super::manifest::Part;
use super::{Store, StoreError};
use crate::archive::cache::Cached;
use crate::archive::part::PartObject;
use crate::archive::{Claim, Claimed, ManifestId, marker_of};

pub use copy::commands_in_copy;
pub use first::FirstParts;
pub use join::Summaries;
pub(super) use offload::Sharing;
pub use offload::{Obstacle, Offload};
pub use published::Published;
pub use sweep::Reader;

/// Reason why the archive was not changed or followed. The store is as it was, and the next round tries again.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The store cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The archive does not answer, or refuses.
    #[error("the archive cannot be reached")]
    Unreachable(#[from] io::Error),
    /// The place is empty, and may not be the archive that another node uses.
    #[error(
        "the archive has no marker, but node {node} has used one or does not answer; is it mounted?"
    )]
    Unmarked {
        /// Id of that node.
        node: u64,
    },
    /// The address leads to another place than before, or an object was removed.
    #[error("the archive lacks {object}, which it had before; is it mounted?")]
    Vanished {
        /// Name of the object.
        object: String,
    },
    /// The newest manifest has other bytes than those that were written.
    #[error(
        "manifest {object} is damaged; put it back, or replace it by an empty object to copy all parts"
    )]
    Damaged {
        /// Name of the object.
        object: String,
    },
    /// The newest manifest is whole, but has an unknown version.
    #[error("a later release has written manifest {object}; upgrade this node")]
    Unknown {
        /// Name of the object.
        object: String,
    },
    /// The key of a part is missing. The node must neither give up its own copy, nor add parts with another key.
    #[error("the archive cannot be decrypted")]
    Locked(#[source] io::Error),
    /// Other nodes write there for this incarnation.
    #[error(transparent)]
    Claimed(#[from] Claimed),
    /// A node keeps replaced objects from being removed.
    #[error("node {node} still reads them or does not answer")]
    StillRead {
        /// Id of that node.
        node: u64,
    },
    /// A copy of the region keeps replaced objects from being removed.
    #[error("a copy of this region's disks may read them; stop that copy, and remove {object}")]
    Forked {
        /// Name of the object that says so.
        object: String,
    },
    /// An operator has to remove a folder that the region has left.
    #[error(
        "the unused directory {folder} keeps its deleted events; run `anabranch archive prune`"
    )]
    Unused {
        /// Name of the first such folder.
        folder: String,
    },
}

/// The newest manifest of a log, as far as a node can tell.
#[derive(Debug, Clone)]
pub struct Found {
    /// The manifest, unless its branch is still empty.
    pub newest: Option<Arc<Published>>,
    /// Newest manifests of earlier branches. They are of another history, or of entries that the node has not applied.
    pub passed: Vec<ManifestId>,
    /// Name of the manifest that may follow.
    next: ManifestId,
}

/// Need to write a part of the snapshot into the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// It is there already.
    None,
    /// It is on the disk, and may move once it is old enough.
    WhenOld,
    /// It is in the folder of an earlier branch or incarnation, where nothing is ever removed.
    Soon,
    /// The next manifest cannot do without a new copy.
    Now,
}

/// A store's view of its archive. A store must have only one.
pub struct Archiver {
    store: Store,
    archive: Arc<Cached>,
    /// The manifest that was read last.
    known: Option<Arc<Published>>,
    /// Objects that were uploaded, and that no manifest can name.
    unpublished: Vec<String>,
    /// Objects that are uploaded together with the next ones.
    waiting: Vec<(Arc<PartObject>, Bytes)>,
    swept: sweep::Progress,
    /// Entry from which the next objects are looked for.
    patrolled: u64,
    /// Folder of the branch for which no earlier one was found.
    alone: Option<String>,
}

impl Store {
    /// Returns the archiver, if the log has an archive.
    pub fn archiver(&self) -> Option<Archiver> {
        Some(Archiver {
            store: self.clone(),
            archive: Arc::clone(self.shared.live.log.archive()?),
            known: None,
            unpublished: Vec::new(),
            waiting: Vec::new(),
            swept: sweep::Progress::default(),
            patrolled: 0,
            alone: None,
        })
    }

    /// Encrypts all further parts in the archive, if the node has a disk key. Releases before format 6 cannot read them.
    pub fn encrypt_archive(&self) {
        if let Some(archive) = self.shared.live.log.archive() {
            archive.may_encrypt.store(true, Ordering::Relaxed);
        }
    }

    /// Returns true if this log has used its archive before.
    pub fn has_archive(&self) -> bool {
        self.shared.live.log.archive().is_some_and(|archive| {
            archive.marker.is_written() || self.has_pointers() || self.manifest_id().is_some()
        })
    }

    /// Returns true if live entries are in objects of format 3.
    pub fn has_pointers(&self) -> bool {
        self.shared.live.log.is_archived(self.first_live().max(1))
    }

    /// Returns the name of the archive's manifest that the snapshot follows.
    pub fn manifest_id(&self) -> Option<ManifestId> {
        Some(self.parts().manifest()?.archived.as_ref()?.id.clone())
    }
}

impl Archiver {
    /// Returns true if the next [`check`](Self::check) would take the place for a new archive of this region.
    ///
    /// # Errors
    /// [`ArchiveError::Unreachable`].
    pub fn would_begin(&self, life: &Origin) -> Result<bool, ArchiveError> {
        Ok(!self.store.has_archive() && !self.archive.store.has(&marker_of(&life.region))?)
    }

    /// Checks that the place is the archive that this log has used. An empty mount point would take any upload.
    ///
    /// # Errors
    /// [`ArchiveError::Vanished`], [`ArchiveError::Unreachable`].
    pub fn check(&self, life: &Origin) -> Result<(), ArchiveError> {
        let Cached { store, marker, .. } = &*self.archive;
        let first = self.store.first_live().max(1);
        let known = match (self.store.manifest_id(), self.store.shared.live.log.pointer(first)) {
            (Some(id), _) => id.name(),
            (None, Some(pointer)) => pointer.object_of(first).name.clone(),
            (None, None) => marker.write_once(&**store, &life.region)?,
        };
        if !store.has(&known)? {
            return Err(ArchiveError::Vanished { object: known });
        }
        // An archive of an earlier release has no marker, and new nodes look for it.
        marker.write_once(&**store, &life.region)?;
        Ok(())
    }

    /// Checks that these nodes are the ones that write for `life`, and notes them. A leader calls it before it changes anything.
    ///
    /// # Errors
    /// [`ArchiveError::Claimed`], [`ArchiveError::Unreachable`].
    pub fn claim(&self, life: &Origin, own: &Claim) -> Result<(), ArchiveError> {
        let store = &self.archive.store;
        let name = |life: &Origin| format!("{}/{}", life.region, Claim::file(life.incarnation));
        // A copy that hears other regions takes itself for rolled back, and begins a new incarnation without an operator.
        if let Some(ManifestId { life: earlier, .. }) = self.store.manifest_id()
            && earlier != *life
            && !life.incarnation.is_of_restorer()
        {
            own.check(store.get(&name(&earlier))?.as_deref())?;
        }
        if own.check(store.get(&name(life))?.as_deref())? {
            store.replace(&name(life), own.encode())?;
        }
        Ok(())
    }

    /// Looks for the newest manifest of this log, which writes under `life`, and has applied the entry `applied`.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn look(&mut self, life: &Origin, applied: u64) -> Result<Found, ArchiveError> {
        let held = self.store.manifest_id().filter(|id| id.life == *life);
        let mut from = held.unwrap_or(ManifestId { life: life.clone(), branch: 0, number: 0 });
        let mut passed = Vec::new();
        loop {
            let id = self.last_from(&from)?;
            let next = id.with_number(id.number + 1);
            if id.number == 0 {
                return Ok(Found { newest: None, passed, next });
            }
            match self.read(&id)? {
                Some(newest) if newest.is_of(&self.store, applied)? => {
                    return Ok(Found { newest: Some(newest), passed, next });
                }
                // It was emptied meanwhile.
                None if self.archive.store.has(&next.name())? => from = next,
                _ => {
                    from = ManifestId { branch: id.branch + 1, number: 0, life: life.clone() };
                    passed.push(id);
                }
            }
        }
    }

    /// Stops all removals in the branches that the next manifest leaves, because this log still reads their objects. Only
    /// a leader may call it, and only if it has applied all that was committed when it first saw `found.passed`.
    ///
    /// # Errors
    /// [`ArchiveError::Unreachable`].
    pub fn leave_branches(&self, found: &Found) -> Result<(), ArchiveError> {
        if found.newest.is_none() {
            for left in found.passed.iter().chain(&self.store.manifest_id()) {
                let why = format!("{} may read the objects here\n", found.next.folder());
                self.archive.store.create(&sweep::forked(left), Bytes::from(why))?;
            }
        }
        Ok(())
    }

    /// Returns the last manifest of a branch. `known` exists, or has the number 0.
    fn last_from(&self, known: &ManifestId) -> io::Result<ManifestId> {
        let has = |number| self.archive.store.has(&known.with_number(number).name());
        let mut last = known.number;
        let mut step = 1;
        while has(last + step)? {
            (last, step) = (last + step, 2 * step);
        }
        while step > 1 {
            step /= 2;
            last += if has(last + step)? { step } else { 0 };
        }
        Ok(known.with_number(last))
    }

    /// Returns a manifest, unless it is empty.
    fn read(&mut self, id: &ManifestId) -> Result<Option<Arc<Published>>, ArchiveError> {
        if self.known.as_ref().is_none_or(|known| known.id() != id) {
            let object = id.name();
            let bytes =
                self.archive.store.get(&object)?.ok_or(ArchiveError::Vanished { object })?;
            let decoded = (!bytes.is_empty()).then(|| Published::decode(bytes, id)).transpose()?;
            let parts = decoded.iter().flat_map(|it| it.parts.iter().rev());
            for object in parts.filter_map(|part| part.object.as_ref()) {
                self.archive.find_key(object).map_err(ArchiveError::Locked)?;
            }
            self.known = decoded.map(Arc::new);
        }
        Ok(self.known.clone())
    }
}

impl Found {
    /// Returns a function that tells the urgency of each part of the store.
    pub fn urgency(&self, store: &Store) -> impl Fn(&Part) -> Urgency {
        let purged = store.purged();
        move |part| match &part.object {
            // The gaps of two nodes must not lie in one snapshot: each may reach across events that the other has kept.
            None if !part.held().start.covers(&purged) => Urgency::Now,
            None => Urgency::WhenOld,
            Some(object) if !object.first_in.has_branch_of(&self.next) => Urgency::Soon,
            Some(_) if self.newest.as_ref().is_some_and(|it| it.names(part)) => Urgency::None,
            Some(_) => Urgency::Now,
        }
    }
}
