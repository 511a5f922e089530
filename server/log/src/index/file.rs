//! Reads the blocks of index files and summaries, through caches that all of them share.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anabranch_core::codec::{DecodeError, Reader};
use bytes::Bytes;

use super::IndexError;
use super::block::{BlockAt, CHECK_BYTES, FileTag};
use super::directory::Directory;
use super::layouts::Layouts;
use super::place::EntryPlace;
use super::remote::Remote;
use crate::archive::part::file_with;
use crate::cache::ClockCache;
use crate::disk::{Disk, DiskFile, OpenMode, is_out_of_files};
use crate::recent::Recent;

/// The disk and the caches of one index. The caches know a file by its [`BlockFile::id`].
pub(crate) struct Files {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) directories: ClockCache<u64, Arc<Directory>>,
    /// Number of blocks and directories that were asked for, cached or not.
    pub(crate) asked: AtomicU64,
    pub(crate) blocks: ClockCache<(u64, u32), Cached>,
    pub(crate) recent: Recent<u64, Arc<dyn DiskFile>>,
    ids: AtomicU64,
}

/// A value in the cache of blocks.
#[derive(Clone)]
pub(crate) enum Cached {
    Block(Bytes),
    /// A block of the table of entries, decoded. Each event that is read by itself is looked up there.
    Entries(Arc<[EntryPlace]>),
    Layouts(Layouts),
}

/// Source of a file's bytes.
pub(crate) enum Source {
    /// One of many files. It is only opened when it is read.
    Path(PathBuf),
    /// A file in the archive, which may have a copy at this path. The copy may come and go at any time.
    Archive(Remote, PathBuf),
    /// An open file. It can still be read after it was removed.
    Open(Arc<dyn DiskFile>),
}

impl Source {
    /// Returns a file in memory, for one that the disk has no room for.
    pub(crate) fn memory(bytes: Vec<u8>) -> Self {
        Self::Open(file_with(bytes.into()))
    }
}

/// Treatment of a block that was read from the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caching {
    Keep,
    /// For merges, which would evict the blocks of readers.
    Skip,
}

/// An immutable file of blocks.
pub(crate) struct BlockFile {
    pub(crate) files: Arc<Files>,
    pub(crate) tag: FileTag,
    /// Number that tells it from earlier files of the same name.
    pub(crate) id: u64,
    source: Source,
}

impl Files {
    pub(crate) fn new(disk: Arc<dyn Disk>, cache_bytes: usize) -> Self {
        Self {
            disk,
            directories: ClockCache::new(cache_bytes / 4),
            asked: AtomicU64::new(0),
            blocks: ClockCache::new(cache_bytes - cache_bytes / 4),
            recent: Recent::default(),
            ids: AtomicU64::new(0),
        }
    }
}

impl BlockFile {
    pub(crate) fn new(files: &Arc<Files>, tag: FileTag, source: Source) -> Self {
        Self { files: files.clone(), tag, id: files.ids.fetch_add(1, Ordering::Relaxed), source }
    }

    pub(crate) fn len(&self) -> Result<u64, IndexError> {
        self.with_file("length", |file| file.len())
    }

    /// Returns bytes as they are, unchecked.
    pub(crate) fn read(&self, range: Range<u64>, what: &'static str) -> Result<Bytes, IndexError> {
        self.with_file(what, |file| {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            file.read_exact_at(range.start, &mut bytes).map(|()| bytes.into())
        })
    }

    fn with_file<T>(
        &self,
        what: &'static str,
        read: impl FnOnce(&dyn DiskFile) -> io::Result<T>,
    ) -> Result<T, IndexError> {
        let file = match &self.source {
            Source::Path(path) | Source::Archive(_, path) => self.open(path),
            Source::Open(file) => Ok(Arc::clone(file)),
        };
        match (file, &self.source) {
            (Err(error), Source::Archive(remote, _)) if error.kind() == io::ErrorKind::NotFound => {
                read(&*remote.file()).map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => self.damaged(what),
                    _ => remote.failure(self.tag.first_entry, error),
                })
            }
            (file, _) => {
                file.and_then(|file| read(&*file)).map_err(|error| self.unreadable(what, error))
            }
        }
    }

    pub(crate) fn block(
        &self,
        at: BlockAt,
        what: &'static str,
        caching: Caching,
    ) -> Result<Bytes, IndexError> {
        self.files.asked.fetch_add(1, Ordering::Relaxed);
        if let Some(block) = self.cached(at) {
            return Ok(block);
        }
        let block = self.tag.open_block(at, self.read(at.range(), what)?);
        let block = block.ok_or(self.damaged(what))?;
        if caching == Caching::Keep {
            let cached = Cached::Block(block.clone());
            self.files.blocks.keep((self.id, at.offset), cached, at.len as usize + 128);
        }
        Ok(block)
    }

    pub(crate) fn decode<T>(
        &self,
        at: BlockAt,
        what: &'static str,
        caching: Caching,
        read: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<T, IndexError> {
        read(&mut Reader::new(self.block(at, what, caching)?)).map_err(|_| self.damaged(what))
    }

    /// Decodes the block with `bytes` of content that ends at `end`.
    pub(crate) fn footer<T>(
        &self,
        end: u64,
        bytes: usize,
        read: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<T, IndexError> {
        let len = (bytes + CHECK_BYTES) as u32;
        let offset = u32::try_from(end).ok().and_then(|end| end.checked_sub(len));
        let offset = offset.ok_or(self.damaged("footer"))?;
        self.decode(BlockAt { offset, len }, "footer", Caching::Skip, read)
    }

    pub(crate) fn cached(&self, at: BlockAt) -> Option<Bytes> {
        match self.files.blocks.find(&(self.id, at.offset))? {
            Cached::Block(block) => Some(block),
            Cached::Entries(_) | Cached::Layouts(_) => None,
        }
    }

    /// Removes the file's blocks from the caches.
    pub(crate) fn forget(&self) {
        if let Source::Archive(remote, _) = &self.source {
            remote.forget();
        }
        self.files.blocks.forget(|(id, _)| *id == self.id);
    }

    pub(crate) fn damaged(&self, what: &'static str) -> IndexError {
        IndexError::Damaged { segment: self.tag.first_entry, what }
    }

    fn open(&self, path: &std::path::Path) -> io::Result<Arc<dyn DiskFile>> {
        self.files.recent.get(self.id, || self.files.disk.open(path, OpenMode::Read))
    }

    /// Classifies a read error. A file that cannot be read is rebuilt like a damaged one, because it is derived.
    /// But if only too many files are open, it is not rebuilt: that would need even more of them.
    fn unreadable(&self, what: &'static str, error: io::Error) -> IndexError {
        let segment = self.tag.first_entry;
        if is_out_of_files(&error) {
            return IndexError::Io { action: "read the index of", segment, source: error };
        }
        // A switch may have removed it under a look-up that waited for the archive.
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(segment, what, %error, "failed to read an index file; it will be rebuilt");
        }
        self.damaged(what)
    }
}
