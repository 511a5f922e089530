//! An index file in the archive. It follows the segment of its part, in the same object.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::IndexError;
use crate::archive::cache::Cached;
use crate::archive::part::PartObject;
use crate::archive::waiting;
use crate::disk::DiskFile;

/// Place of an index file in the archive. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) archive: Arc<Cached>,
    pub(crate) object: Arc<PartObject>,
    /// Its first byte in the object.
    pub(crate) offset: u64,
}

impl Remote {
    /// Returns the file. It is read through the cache of the archive.
    pub(super) fn file(&self) -> Arc<dyn DiskFile> {
        self.archive.file(&self.object, self.offset..self.object.bytes)
    }

    /// Returns all its bytes, past that cache.
    pub(super) fn download(&self) -> io::Result<Bytes> {
        waiting(|| self.archive.read_plain(&self.object, self.offset..self.object.bytes))
    }

    /// Announces a [`download`](Self::download).
    pub(crate) fn expect(&self) {
        self.archive.store.expect(&self.object.name(), self.offset..self.object.bytes);
    }

    /// Removes the pages of its object from the cache.
    pub(super) fn forget(&self) {
        self.archive.forget_parts(|hash| hash == self.object.hash);
    }

    /// Returns the error for a failed read. The part begins with `entry`.
    pub(super) fn failure(&self, entry: u64, error: io::Error) -> IndexError {
        IndexError::Archive(self.archive.failure(entry, self.object.name(), error.into()))
    }
}
