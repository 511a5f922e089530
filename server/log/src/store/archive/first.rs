//! Begins the archive of a new incarnation with the old events of a backup or of another region, so that they need no
//! room on the disk.

use std::io;

use anabranch_core::{Command, Context, Origin};
use bytes::Bytes;

use super::join::describe;
use super::published::Published;
use super::{ArchiveError, Archiver, Found, Sharing};
use crate::RecordId;
use crate::archive::{Archive, ManifestId, for_each};
use crate::store::SnapshotWriter;
use crate::store::manifest::{Archived, Manifest, Part};

/// Uploads the first parts of a snapshot while that is written. No other log may have their incarnation.
pub struct FirstParts {
    archiver: Archiver,
    found: Found,
    random: u128,
}

fn first_manifest(life: Origin) -> ManifestId {
    ManifestId { life, branch: 0, number: 1 }
}

impl FirstParts {
    /// Takes an archiver of a store that is going to write under `life`. `random` makes the names of the objects unique.
    pub fn new(archiver: Archiver, life: Origin, random: u128) -> Self {
        let found = Found { newest: None, passed: Vec::new(), next: first_manifest(life) };
        Self { archiver, found, random }
    }

    /// Adds the next commands, and uploads the parts that they fill. The writer must have no others. If the archive has
    /// failed, the commands are added, and a call without commands repeats the upload.
    ///
    /// # Errors
    /// [`ArchiveError`], as for all steps.
    pub fn push(
        &mut self,
        writer: &mut SnapshotWriter,
        commands: &[Command],
    ) -> Result<(), ArchiveError> {
        writer.sharing = Sharing::Upload { random: self.random };
        commands.iter().try_for_each(|command| writer.push(command))?;
        self.archiver.upload(&self.found, writer)
    }

    /// Creates the first manifest, unless no event has come. All further commands of the writer stay on the disk. `last`
    /// is the last entry that the snapshot stands for, and `horizon` covers its gaps.
    pub fn finish(
        mut self,
        writer: &mut SnapshotWriter,
        last: RecordId,
        horizon: Context,
    ) -> Result<(), ArchiveError> {
        let Some(Published { head, .. }) = self.publish(writer, last, horizon)? else {
            return Ok(());
        };
        let left = writer.draft.store.lacking_index(&writer.written, &[]).into();
        writer.sharing = Sharing::Follow { head, left, is_same_series: false, has_purged: true };
        while writer.download_index()? {}
        Ok(())
    }

    /// Creates the first manifest beside a running log, unless no event has come. Returns the description for
    /// [`SnapshotWriter::leave_in_archive`] on each node. It may be repeated if the archive has failed.
    pub fn finish_for_all(
        &mut self,
        writer: &mut SnapshotWriter,
        horizon: Context,
    ) -> Result<Option<Bytes>, ArchiveError> {
        let last = self.archiver.store.last_applied()?;
        let published = self.publish(writer, last, horizon)?;
        Ok(published.map(|it| describe(&it.head, &it.purged, &it.parts).into()))
    }

    fn publish(
        &mut self,
        writer: &mut SnapshotWriter,
        last: RecordId,
        horizon: Context,
    ) -> Result<Option<Published>, ArchiveError> {
        if writer.frontier.next_position == 0 {
            writer.sharing = Sharing::None;
            return Ok(None);
        }
        writer.end_range()?;
        self.archiver.upload(&self.found, writer)?;
        let all = Manifest::empty(writer.draft.generation).with(&writer.written);
        let all = all.map_err(|_| writer.discontinuous())?;
        let has_purged = !writer.purged.is_empty();
        let published = Published {
            head: Archived { id: self.found.next.clone(), series: 1, purged_in: has_purged.into() },
            last,
            frontier: writer.frontier.clone(),
            horizon,
            purged: writer.purged.clone(),
            swept: 1,
            parts: all.parts().iter().map(|it| Part { generation: 0, ..it.clone() }).collect(),
            replaced: Vec::new(),
        };
        self.archiver.create(&published, &writer.written)?;
        Ok(Some(published))
    }

    /// Does as [`remove`](Self::remove), for its own objects.
    pub fn discard(&self) -> io::Result<()> {
        Self::remove(&*self.archiver.archive.store, self.found.next.life.clone())
    }

    /// Removes the objects of an incarnation that was given up before its log began.
    ///
    /// # Errors
    /// The archive does not answer.
    pub fn remove(archive: &dyn Archive, life: Origin) -> io::Result<()> {
        let id = first_manifest(life);
        archive.remove(&id.name())?;
        let folder = id.folder_of_parts();
        for_each(archive, &archive.list(&folder)?, |file| {
            archive.remove(&format!("{folder}/{file}"))
        })
    }
}
