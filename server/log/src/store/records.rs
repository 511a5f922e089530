//! Reads records alike from a log and from the parts of a snapshot.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::manifest::{Manifest, Part};
use super::snapshot::Folder;
use crate::compressed::{Blocks, Trailer};
use crate::disk::{Disk, OpenMode};
use crate::error::ReadError;
use crate::log::{Log, SegmentInfo};
use crate::recent::Recent;
use crate::record::Record;
use crate::segment::{self, SegmentId};

/// Records in segments. Numbers between two segments may be unused: a read then begins at the next record.
pub(super) trait Records: Send + Sync {
    /// Does the same as [`Log::read`].
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Record>, ReadError>;
    /// Does the same as [`Log::read_unchecked`].
    fn read_unchecked(&self, index: u64, bytes: Range<usize>) -> Option<Bytes>;
    /// Reads from a segment's file for a scrub, and checks its header and trailer if `is_first`. Notes no damage.
    fn check(
        &self,
        range: Range<u64>,
        max_bytes: usize,
        is_first: bool,
    ) -> Result<Vec<Record>, ReadError>;
    /// Returns the first segment that ends after record `index`.
    fn segment_from(&self, index: u64) -> Option<SegmentInfo>;
    /// Returns the path of the segment that begins with `first`.
    fn path_of(&self, first: u64) -> PathBuf;
    /// Returns the first damage that a reader found.
    fn damage(&self) -> Option<ReadError>;
    /// Returns the log, if the records are in one.
    fn as_log(&self) -> Option<&Log>;
}

impl dyn Records + '_ {
    /// Yields the segments that end after record `index`, oldest first.
    pub(super) fn segments_from(&self, index: u64) -> impl Iterator<Item = SegmentInfo> {
        std::iter::successors(self.segment_from(index), |last| self.segment_from(last.end_index))
    }
}

impl Records for Log {
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Record>, ReadError> {
        Self::read(self, range, max_bytes)
    }

    fn read_unchecked(&self, index: u64, bytes: Range<usize>) -> Option<Bytes> {
        Self::read_unchecked(self, index, bytes)
    }

    fn check(
        &self,
        range: Range<u64>,
        max_bytes: usize,
        is_first: bool,
    ) -> Result<Vec<Record>, ReadError> {
        self.shared().check_file(range, max_bytes, is_first)
    }

    fn segment_from(&self, index: u64) -> Option<SegmentInfo> {
        self.segments_from(index).next()
    }

    fn path_of(&self, first: u64) -> PathBuf {
        Self::path_of(self, first)
    }

    fn damage(&self) -> Option<ReadError> {
        Self::damage(self)
    }

    fn as_log(&self) -> Option<&Log> {
        Some(self)
    }
}

/// The segments of the parts in one manifest. A file is opened when it is read.
pub(super) struct PartFiles {
    disk: Arc<dyn Disk>,
    folder: Folder,
    manifest: Manifest,
    open: Recent<u64, Arc<Blocks>>,
    damage: Mutex<Option<ReadError>>,
}

impl PartFiles {
    /// `damage` is a finding in one of the parts, from the time of an earlier manifest.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        folder: Folder,
        manifest: Manifest,
        damage: Option<ReadError>,
    ) -> Self {
        Self { disk, folder, manifest, open: Recent::default(), damage: damage.into() }
    }

    /// Returns the first part with records in `range`, and those records.
    fn find(&self, range: Range<u64>) -> Option<(&Part, Range<u64>)> {
        let part = self.manifest.part_from(range.start)?;
        let wanted = range.start.max(part.entries().start)..range.end.min(part.entries().end);
        (!wanted.is_empty()).then_some((part, wanted))
    }

    fn blocks(&self, part: &Part) -> Result<Arc<Blocks>, ReadError> {
        self.open.get(part.entries().start, || self.open(part))
    }

    fn open(&self, part: &Part) -> Result<Arc<Blocks>, ReadError> {
        let first = part.entries().start;
        let id = SegmentId { log: self.folder.id_of(part.generation), first, first_term: 0 };
        let open = || -> io::Result<Option<Blocks>> {
            let file = match self.disk.open(&self.folder.path_of(part), OpenMode::Read) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                file => file?,
            };
            if file.len()? != part.bytes || segment::read_header(&*file)? != Some(id) {
                return Ok(None);
            }
            let trailer = Trailer::read(&*file, id, part.bytes)?;
            trailer.map(|trailer| Blocks::open(file, id, trailer, part.bytes)).transpose()
        };
        let blocks =
            open().map_err(|source| ReadError::Io { segment: first, source: source.into() })?;
        blocks.map(Arc::new).ok_or(ReadError::Corrupt { segment: first, offset: 0, index: first })
    }
}

impl Records for PartFiles {
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Record>, ReadError> {
        self.check(range, max_bytes, false).inspect_err(|error| {
            if let ReadError::Corrupt { .. } = error {
                self.damage.lock().get_or_insert_with(|| error.clone());
            }
        })
    }

    fn read_unchecked(&self, index: u64, bytes: Range<usize>) -> Option<Bytes> {
        let (part, _) = self.find(index..index + 1)?;
        let overhead = crate::record::RECORD_OVERHEAD;
        self.blocks(part).ok()?.read_pages(index, overhead + bytes.start..overhead + bytes.end)
    }

    fn check(
        &self,
        range: Range<u64>,
        max_bytes: usize,
        is_first: bool,
    ) -> Result<Vec<Record>, ReadError> {
        let Some((part, wanted)) = self.find(range) else { return Ok(Vec::new()) };
        let blocks = if is_first { self.open(part) } else { self.blocks(part) };
        blocks?.read(wanted, max_bytes)
    }

    fn segment_from(&self, index: u64) -> Option<SegmentInfo> {
        self.manifest.part_from(index).map(Part::info)
    }

    fn path_of(&self, first: u64) -> PathBuf {
        let part = self.manifest.part_at(first);
        part.map_or_else(|| self.folder.path.clone(), |part| self.folder.path_of(part))
    }

    fn damage(&self) -> Option<ReadError> {
        self.damage.lock().clone()
    }

    fn as_log(&self) -> Option<&Log> {
        None
    }
}
