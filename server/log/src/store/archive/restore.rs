//! Begins the archive of a new incarnation with the old parts of a backup, so that they need no room on the disk.

use std::io;

use anabranch_core::{Command, Context, Origin};

use super::published::Published;
use super::{ArchiveError, Archiver, Found, Sharing};
use crate::RecordId;
use crate::archive::{Archive, ManifestId};
use crate::store::SnapshotWriter;
use crate::store::manifest::{Archived, Part};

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
    /// Takes the archiver of an empty store that is going to write under `life`. `random` makes the names of the objects
    /// unique.
    pub fn new(archiver: Archiver, life: Origin, random: u128) -> Self {
        let found = Found { newest: None, passed: Vec::new(), next: first_manifest(life) };
        Self { archiver, found, random }
    }

    /// Adds the next commands, and uploads the parts that they fill. The writer must have no others.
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

    /// Creates the first manifest, unless no command has come. All further commands of the writer stay on the disk. `last`
    /// is the last entry that the snapshot stands for, and `horizon` covers its gaps.
    pub fn finish(
        mut self,
        writer: &mut SnapshotWriter,
        last: RecordId,
        horizon: Context,
    ) -> Result<(), ArchiveError> {
        if !matches!(writer.sharing, Sharing::Upload { .. }) {
            return Ok(());
        }
        writer.end_range()?;
        self.archiver.upload(&self.found, writer)?;
        let parts = writer.draft.store.manifest_with(&writer.written, writer.draft.generation)?;
        let has_purged = !writer.purged.is_empty();
        let head = Archived { id: self.found.next, series: 1, purged_in: has_purged.into() };
        self.archiver.create(
            &Published {
                head: head.clone(),
                last,
                frontier: writer.frontier.clone(),
                horizon,
                purged: writer.purged.clone(),
                swept: 1,
                parts: parts
                    .parts()
                    .iter()
                    .map(|it| Part { generation: 0, ..it.clone() })
                    .collect(),
                replaced: Vec::new(),
            },
            &writer.written,
        )?;
        let left = writer.draft.store.lacking_index(&writer.written, &[]).into();
        writer.sharing = Sharing::Follow { head, left, is_same_series: false, has_purged: true };
        while writer.download_index()? {}
        Ok(())
    }

    /// Removes the objects of a restore that was given up.
    ///
    /// # Errors
    /// The archive does not answer.
    pub fn remove(archive: &dyn Archive, life: Origin) -> io::Result<()> {
        let id = first_manifest(life);
        archive.remove(&id.name())?;
        let folder = id.folder_of_parts();
        archive
            .list(&folder)?
            .iter()
            .try_for_each(|file| archive.remove(&format!("{folder}/{file}")))
    }
}
