//! The folder in which an index file lies.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::block::FileTag;
use super::file::{BlockFile, Files, Source};
use super::frontier::Frontier;
use super::part::{Part, Span};
use super::remote::Remote;
use super::rows::{Rows, SegmentRows};
use super::{EventIndex, IndexError, Scan, directory, file_name};
use crate::disk::OpenMode;

/// A folder of index files, with the id that their checksums depend on. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Home {
    pub(super) files: Arc<Files>,
    pub(super) dir: Arc<Path>,
    pub(super) log_id: [u8; 16],
    /// Present for one file in the archive. The folder then has at most a copy, and may not exist.
    pub(crate) remote: Option<Remote>,
}

impl EventIndex {
    /// Returns a folder whose files share the caches of this index.
    pub(crate) fn home(&self, dir: &Path, log_id: [u8; 16]) -> Home {
        Home { files: self.shared.files.clone(), dir: dir.into(), log_id, remote: None }
    }

    /// Starts collecting the rows of a segment that this index does not cover.
    pub(crate) fn scan_from(&self, start: Frontier, first_entry: u64) -> Scan {
        let rows = Rows::new(start.clone(), first_entry);
        Scan { rows, frontier: start, hash: self.shared.hash }
    }
}

impl Home {
    pub(crate) fn path(&self, first_entry: u64) -> PathBuf {
        self.dir.join(file_name(first_entry))
    }

    /// Writes the index file of the scanned entries, which end before `end_entry`.
    pub(crate) fn write_scan(&self, scan: &Scan, end_entry: u64) -> Result<(), IndexError> {
        self.write(scan.rows.first_entry, &self.build(scan.rows.of_segment(end_entry))).map(drop)
    }

    pub(super) fn build(&self, rows: SegmentRows) -> Vec<u8> {
        directory::build_file(self.log_id, rows)
    }

    /// Returns the part that a file describes.
    pub(super) fn read(&self, first_entry: u64) -> Result<Part, IndexError> {
        self.read_from(self.source(first_entry), first_entry)
    }

    pub(super) fn read_from(&self, source: Source, first_entry: u64) -> Result<Part, IndexError> {
        Part::read(self.clone(), self.file(source, first_entry))
    }

    /// Returns a part without reading its file.
    pub(super) fn unread(&self, span: Span, is_current: bool) -> Part {
        let first_entry = span.entries.start;
        let file = self.file(self.source(first_entry), first_entry);
        Part::unread(self.clone(), file, span, is_current)
    }

    fn file(&self, source: Source, first_entry: u64) -> BlockFile {
        BlockFile::new(&self.files, FileTag { log_id: self.log_id, first_entry }, source)
    }

    fn source(&self, first_entry: u64) -> Source {
        match &self.remote {
            Some(remote) => Source::Archive(remote.clone(), self.path(first_entry)),
            None => Source::Path(self.path(first_entry)),
        }
    }

    /// Copies the index file from the archive into the folder. A reader rebuilds it if it is damaged.
    pub(crate) fn download(&self, first_entry: u64) -> Result<(), IndexError> {
        let Some(remote) = &self.remote else { return Ok(()) };
        let bytes = remote.download().map_err(|error| remote.failure(first_entry, error))?;
        self.store(first_entry, &bytes)
    }

    pub(super) fn write(&self, first_entry: u64, bytes: &[u8]) -> Result<Part, IndexError> {
        self.store(first_entry, bytes)?;
        self.read(first_entry)
    }

    /// Writes an index file under a temporary name, syncs it, and only then renames it.
    fn store(&self, first_entry: u64, bytes: &[u8]) -> Result<(), IndexError> {
        let disk = &self.files.disk;
        let path = self.path(first_entry);
        let new = path.with_extension("idx-new");
        let write = || -> io::Result<()> {
            if self.remote.is_some() {
                disk.create_dir(&self.dir)?;
            }
            let file = disk.open(&new, OpenMode::ReadWrite)?;
            file.set_len(0)?;
            file.write_all_at(0, &[bytes])?;
            file.sync()?;
            drop(file);
            disk.rename(&new, &path)?;
            disk.sync_dir(&self.dir)
        };
        write().map_err(|source| {
            // The unfinished file would only take space.
            let _ = disk.remove(&new);
            IndexError::Io { action: "write the index of", segment: first_entry, source }
        })
    }
}
