//! Reads records alike from a log and from the parts of a snapshot.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::manifest::{Manifest, Part};
use super::snapshot::Folder;
use crate::archive::cache::Cached;
use crate::archive::part::{PartObject, damaged};
use crate::compressed::{Blocks, Trailer};
use crate::disk::{Disk, DiskFile, OpenMode};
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
    /// Present if a part is in the archive.
    archive: Option<Arc<Cached>>,
    folder: Folder,
    manifest: Manifest,
    open: Recent<u64, Arc<Blocks>>,
    damage: Mutex<Option<ReadError>>,
}

impl PartFiles {
    /// `damage` is a finding in one of the parts, from the time of an earlier manifest.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        archive: Option<Arc<Cached>>,
        folder: Folder,
        manifest: Manifest,
        damage: Option<ReadError>,
    ) -> Self {
        Self { disk, archive, folder, manifest, open: Recent::default(), damage: damage.into() }
    }

    /// Returns true if a read from this record on may wait for the archive.
    pub(super) fn is_archived(&self, entry: u64) -> bool {
        self.manifest.part_from(entry).is_some_and(Part::is_archived)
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
        let id = segment_id(part, self.folder.id_of_part(part));
        let file = match &part.object {
            Some(object) => Ok(Some(self.archive().file(object, 0..part.bytes))),
            None => self.open_file(part, id),
        };
        blocks_in(file, id, part.bytes).map(Arc::new)
    }

    /// Returns the file of a part, unless it is missing or has another size or header.
    fn open_file(&self, part: &Part, id: SegmentId) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let file = match self.disk.open(&self.folder.path_of(part), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let fits = file.len()? == part.bytes
            && segment::read_header(&*file)? == Some(id)
            && Trailer::read(&*file, id, part.bytes)?.is_some();
        Ok(fits.then_some(file))
    }

    fn archive(&self) -> &Arc<Cached> {
        self.archive.as_ref().expect("checked when the snapshot was opened")
    }

    /// Prepares for a scan, if a reader enters a part at its beginning, and the part before it is open.
    fn read_ahead(&self, part: &Part, entry: u64) -> Result<(), ReadError> {
        let first = part.entries().start;
        let parts = self.manifest.archived_parts();
        let (before, ahead) =
            parts.split_at(parts.partition_point(|it| it.entries().start < first));
        // A record with digests may come first.
        if first + 1 < entry
            || before.last().is_none_or(|it| self.open.find(&it.entries().start).is_none())
        {
            return Ok(());
        }
        let objects = ahead.iter().filter_map(|part| part.object.as_deref());
        let begun = self.archive().begin_scan(objects);
        begun.map_err(|source| ReadError::Io { segment: first, source: source.into() })
    }

    /// Reads a part in the archive. No failure there is damage of this node.
    fn read_archived(
        &self,
        part: &Part,
        object: &PartObject,
        wanted: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Record>, ReadError> {
        let read = || {
            self.read_ahead(part, wanted.start)?;
            self.blocks(part)?.read(wanted.clone(), max_bytes).map_err(|error| match error {
                ReadError::Io { source, .. } if source.kind() == io::ErrorKind::UnexpectedEof => {
                    corrupt(wanted.start)
                }
                error => error,
            })
        };
        let read_anew = || {
            self.archive().forget_parts(|hash| hash == object.hash);
            self.open.clear();
            read()
        };
        // The cached copy may be the damaged one.
        let records = match read() {
            Err(ReadError::Corrupt { .. }) => read_anew(),
            records => records,
        };
        records.map_err(|error| {
            let source =
                if let ReadError::Io { source, .. } = error { source } else { damaged().into() };
            self.archive().failure(part.entries().start, object.name(), source)
        })
    }
}

fn segment_id(part: &Part, log: [u8; 16]) -> SegmentId {
    SegmentId { log, first: part.entries().start, first_term: 0 }
}

/// Opens the compressed segment in the first `len` bytes of a file. `None` stands for a damaged file.
pub(super) fn blocks_in(
    file: io::Result<Option<Arc<dyn DiskFile>>>,
    id: SegmentId,
    len: u64,
) -> Result<Blocks, ReadError> {
    let open = || -> io::Result<Option<Blocks>> {
        let Some(file) = file? else { return Ok(None) };
        let trailer = Trailer::read_end(&*file, id, len)?;
        trailer.map(|trailer| Blocks::open(file, id, trailer, len)).transpose()
    };
    let blocks =
        open().map_err(|source| ReadError::Io { segment: id.first, source: source.into() });
    blocks?.ok_or(corrupt(id.first))
}

fn corrupt(first: u64) -> ReadError {
    ReadError::Corrupt { segment: first, offset: 0, index: first }
}

impl Records for Arc<PartFiles> {
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Record>, ReadError> {
        self.check(range, max_bytes, false).inspect_err(|error| {
            if let ReadError::Corrupt { .. } = error {
                self.damage.lock().get_or_insert_with(|| error.clone());
            }
        })
    }

    fn read_unchecked(&self, index: u64, bytes: Range<usize>) -> Option<Bytes> {
        let (part, _) = self.find(index..index + 1).filter(|(part, _)| !part.is_archived())?;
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
        if let Some(object) = &part.object {
            return self.read_archived(part, object, wanted, max_bytes);
        }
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
