//! Copies of the parts in the archive, for backups. A copy can be read by itself, and is the same on every node.
//!
//! ```text
//! id of the object (16), first record (varint), number of records (varint), segment
//! ```

use std::ops::Range;
use std::sync::Arc;

use anabranch_core::Command;
use anabranch_core::codec::{DecodeError, Put, Reader};
use bytes::Bytes;

use crate::archive::part::file_with;
use crate::record::Record;
use crate::segment::SegmentId;
use crate::store::manifest::Part;
use crate::store::records::blocks_in;
use crate::store::snapshot::damaged;
use crate::store::{Store, StoreError};

/// Bytes of records that are decompressed at a time.
const READ_BYTES: usize = 1 << 20;

impl Part {
    /// Returns the id of its object, if it is in the archive. No other content ever has that id.
    pub fn object_id(&self) -> Option<u128> {
        Some(u128::from_le_bytes(self.object.as_ref()?.id))
    }
}

impl Store {
    /// Returns the parts in the archive, oldest first.
    pub fn archived_parts(&self) -> Vec<Part> {
        self.of_kept(|kept| kept.snapshot.archived_parts().to_vec())
    }

    /// Downloads and checks a part in the archive, past the cache. [`commands_in_copy`] reads the result.
    ///
    /// # Errors
    /// [`StoreError`] if the object cannot be read.
    pub fn copy_part(&self, part: &Part) -> Result<Vec<u8>, StoreError> {
        let archived = part.object.as_ref().zip(self.shared.live.log.archive());
        let (object, archive) = archived.ok_or(StoreError::NoArchive)?;
        let entries = part.entries();
        let content = object
            .download(&*archive.store)
            .and_then(|stored| archive.decrypt(object, 0, stored))
            .map_err(|source| archive.failure(entries.start, object.name(), Arc::new(source)))?;
        let mut out = object.id.to_vec();
        out.put_varint(entries.start);
        out.put_varint(entries.end - entries.start);
        out.put(&content[..part.bytes as usize]);
        Ok(out)
    }
}

/// Returns the commands in a result of [`Store::copy_part`].
///
/// # Errors
/// [`StoreError`] if it is damaged.
pub fn commands_in_copy(copy: Bytes) -> Result<Vec<Command>, StoreError> {
    let mut reader = Reader::new(copy);
    let mut head = || -> Result<([u8; 16], u64, u64), DecodeError> {
        Ok((reader.array("id")?, reader.varint("first record")?, reader.varint("records")?))
    };
    let (id, first, count) = head().map_err(damaged)?;
    let mut commands = Vec::new();
    read_records(id, first..first.saturating_add(count), reader.rest(), |record| {
        let undecodable = |source| StoreError::Undecodable { entry: record.index, source };
        commands.push(Command::decode(record.payload.clone()).map_err(undecodable)?);
        Ok(())
    })?;
    Ok(commands)
}

/// Shows all records in the segment of an object to `see`.
pub(super) fn read_records(
    id: [u8; 16],
    mut entries: Range<u64>,
    segment: Bytes,
    mut see: impl FnMut(&Record) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let id = SegmentId { log: id, first: entries.start, first_term: 0 };
    let len = segment.len() as u64;
    let blocks = blocks_in(Ok(Some(file_with(segment))), id, len)?;
    while !entries.is_empty() {
        let records = blocks.read(entries.clone(), READ_BYTES)?;
        records.iter().try_for_each(&mut see)?;
        entries.start =
            records.last().ok_or(StoreError::NoCommand { entry: entries.start })?.index + 1;
    }
    Ok(())
}
