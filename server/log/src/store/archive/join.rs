//! Gives a new node the parts in the archive by their names. It downloads only their index files.

use std::collections::VecDeque;

use anabranch_core::Context;
use anabranch_core::codec::{DecodeError, Reader};
use bytes::Bytes;

use super::Sharing;
use crate::index::Frontier;
use crate::store::manifest::{Archived, Part, decode_parts, encode_parts};
use crate::store::{Commands, SnapshotWriter, Store, StoreError};

/// Number of index files that are announced ahead of the one that is downloaded.
const READ_AHEAD: usize = 4;

impl Store {
    /// Returns the description of the parts in the archive, for [`SnapshotWriter::leave_in_archive`] on another node of
    /// the region.
    pub fn describe_archived(&self) -> Option<Bytes> {
        let parts = self.parts();
        let manifest = parts.manifest()?;
        let mut out = Vec::new();
        manifest.archived.as_ref()?.encode(&mut out);
        parts.snapshot()?.purged.encode(&mut out);
        encode_parts(manifest.archived_parts(), &mut out);
        Some(out.into())
    }

    /// Does the same as [`commands`](Self::commands), without those of the parts in the archive.
    pub fn commands_after_archived(&self, end_entry: u64) -> Commands {
        let end = self.of_kept(|kept| Some(kept.snapshot.archived_parts().last()?.positions().end));
        self.commands_within(&(end.unwrap_or(0)..u64::MAX), end_entry)
    }

    /// Returns true if the log's options name an archive.
    pub fn can_read_archive(&self) -> bool {
        self.shared.live.log.archive().is_some()
    }
}

impl SnapshotWriter {
    /// Takes the result of [`Store::describe_archived`]. The first command must follow these parts. Before the end, call
    /// [`download_index`](Self::download_index) until it returns false.
    ///
    /// # Errors
    /// The description cannot be decoded, or comes too late.
    pub fn leave_in_archive(&mut self, description: Bytes) -> Result<(), DecodeError> {
        let mut reader = Reader::new(description);
        let head = Archived::decode(&mut reader)?;
        let purged = Context::decode(&mut reader)?;
        let left = VecDeque::from(decode_parts(&mut reader)?);
        let position = self.frontier.next_position;
        let last = left.back().filter(|_| position == 0 && left.iter().all(Part::is_archived));
        let what = "start of archived parts";
        self.frontier =
            Frontier::clone(&last.ok_or(DecodeError::Invalid { what, value: position })?.end);
        self.purged = purged;
        self.sharing = Sharing::Follow { head, left, is_same_series: false, has_purged: true };
        Ok(())
    }

    /// Downloads the index file of the next part in the archive. Returns false if none was left.
    ///
    /// # Errors
    /// [`StoreError`] if the archive or the disk fails.
    pub fn download_index(&mut self) -> Result<bool, StoreError> {
        let Sharing::Follow { left, .. } = &mut self.sharing else { return Ok(false) };
        let Some(part) = left.pop_front() else { return Ok(false) };
        let archive = self.draft.store.shared.live.log.archive().ok_or(StoreError::NoArchive)?;
        for Part { object, bytes, .. } in left.iter().take(READ_AHEAD) {
            object.iter().for_each(|it| archive.store.expect(&it.name(), *bytes..it.bytes));
        }
        self.take_archived(part).map(|()| true)
    }
}
