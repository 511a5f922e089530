//! Finds the folders of earlier incarnations and branches that this region no longer reads.
//!
//! A node never removes them. The disks of a lost majority may still be found, and their events are in there.

use anabranch_core::Origin;

use super::{ArchiveError, Archiver, Published, Reader};
use crate::archive::{Claim, ManifestId};

impl Archiver {
    /// Returns the folders that the nodes `own` have written before the branch of a manifest. Returns none as long as one of
    /// the `readers` may need one.
    ///
    /// # Errors
    /// [`ArchiveError::Unreachable`].
    pub fn unused_folders(
        &self,
        newest: &Published,
        readers: &[Reader],
        own: &Claim,
    ) -> Result<Vec<String>, ArchiveError> {
        let id = newest.id();
        let is_here = |reader: &Reader| {
            !reader.has_pointers && reader.manifest == Some((id.folder(), id.number))
        };
        if newest.has_only_own_objects() && readers.iter().all(is_here) {
            self.earlier_folders(id, own)
        } else {
            Ok(Vec::new())
        }
    }

    /// Fails if the nodes `own` have an earlier folder, and the manifests have named none of its objects since `before_ms`.
    ///
    /// # Errors
    /// [`ArchiveError::Unused`], [`ArchiveError::Unreachable`].
    pub fn check_earlier(
        &mut self,
        newest: &Published,
        own: &Claim,
        before_ms: u64,
        now_ms: u64,
    ) -> Result<(), ArchiveError> {
        let branch = newest.id().folder();
        if self.alone.as_ref() == Some(&branch) || !newest.has_only_own_objects() {
            return Ok(());
        }
        let Some(folder) = self.earlier_folders(newest.id(), own)?.into_iter().next() else {
            self.alone = Some(branch);
            return Ok(());
        };
        let (store, name) = (&self.archive.store, format!("{branch}/copied"));
        match store.get(&name)?.and_then(|it| str::from_utf8(&it).ok()?.parse::<u64>().ok()) {
            Some(since_ms) if since_ms <= before_ms => Err(ArchiveError::Unused { folder }),
            Some(_) => Ok(()),
            None => Ok(store.replace(&name, now_ms.to_string().into())?),
        }
    }

    fn earlier_folders(&self, id: &ManifestId, own: &Claim) -> Result<Vec<String>, ArchiveError> {
        let store = &self.archive.store;
        let first = |life: Origin, branch| ManifestId { life, branch, number: 1 };
        let mut folders = Vec::new();
        for file in store.list(id.life.region.as_str())? {
            let Some(incarnation) = Claim::life_of(&file) else { continue };
            let life = first(Origin { incarnation, ..id.life.clone() }, 0);
            let claim = || store.get(&format!("{}/{file}", id.life.region));
            if life.life != id.life
                && store.has(&life.name())?
                && claim()?.is_some_and(|claim| own.check(Some(&claim)).is_ok())
            {
                folders.push(life.folder_of_life());
            }
        }
        for branch in (0..id.branch).map(|branch| first(id.life.clone(), branch)) {
            if store.has(&branch.name())? {
                folders.push(branch.folder());
            }
        }
        Ok(folders)
    }
}
