//! The facts about a sealed segment that stay in memory. Its directory is read when a look-up needs it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::IndexError;
use super::directory::{Directory, HAS_KEYS, HEADER_BYTES, Header, IS_BY_POSITION};
use super::file::BlockFile;
use super::frontier::Frontier;
use super::home::Home;
use super::sealed::SealedPart;
use super::terms::Terms;

/// The entries of a segment, and the frontiers before and after them.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) entries: Range<u64>,
    pub(crate) start: Arc<Frontier>,
    pub(crate) end: Arc<Frontier>,
}

impl Span {
    pub(crate) fn positions(&self) -> Range<u64> {
        self.start.next_position..self.end.next_position
    }
}

/// A sealed segment with an index file.
pub(crate) struct Part {
    pub(crate) span: Span,
    pub(crate) home: Home,
    pub(crate) file: BlockFile,
    is_current: AtomicBool,
}

impl Part {
    /// Returns a part that a summary or a manifest describes, without reading its file.
    pub(crate) fn unread(home: Home, file: BlockFile, span: Span, is_current: bool) -> Self {
        Self { span, home, file, is_current: is_current.into() }
    }

    /// Returns the part that a file describes.
    pub(crate) fn read(home: Home, file: BlockFile) -> Result<Self, IndexError> {
        let (span, directory) = read_directory(&file)?;
        let part = Self::unread(home, file, span, false);
        part.keep(directory);
        Ok(part)
    }

    /// Returns false if the file was one of release 0.5.0 or older when it was last seen.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Relaxed)
    }

    pub(crate) fn open(&self) -> Result<SealedPart<'_>, IndexError> {
        if let Some(part) = self.at_hand() {
            return Ok(part);
        }
        let (span, directory) = read_directory(&self.file)?;
        if span != self.span {
            return Err(self.file.damaged("directory"));
        }
        Ok(SealedPart { file: &self.file, directory: self.keep(directory) })
    }

    /// Opens the part if that needs no disk.
    pub(crate) fn at_hand(&self) -> Option<SealedPart<'_>> {
        let file = &self.file;
        file.files.asked.fetch_add(1, Ordering::Relaxed);
        Some(SealedPart { file, directory: file.files.directories.find(&file.id)? })
    }

    fn keep(&self, directory: Directory) -> Arc<Directory> {
        self.is_current.store(directory.has_keys, Ordering::Relaxed);
        let directory = Arc::new(directory);
        self.file.files.directories.keep(self.file.id, directory.clone(), directory.bytes);
        directory
    }
}

fn read_directory(file: &BlockFile) -> Result<(Span, Directory), IndexError> {
    let header = Header::decode(file.read(0..HEADER_BYTES as u64, "header")?, file.tag);
    let header = header.ok_or(file.damaged("header"))?;
    let range = header.directory.range();
    if range.end != file.len()? {
        return Err(file.damaged("length"));
    }
    let bytes = file.read(range.clone(), "directory")?;
    if file.tag.check(range.start, &bytes) != header.directory_check {
        return Err(file.damaged("directory"));
    }
    let mut directory = Directory::decode(bytes).map_err(|_| file.damaged("directory"))?;
    if directory.filter.last().is_some_and(|page| page.range().end < range.start) {
        let (terms, flags) = file.footer(range.start, Terms::BYTES + 1, |reader| {
            Ok((Terms::decode(reader)?, reader.byte("flags")?))
        })?;
        directory.terms = Some(terms);
        directory.is_by_position = flags & IS_BY_POSITION != 0;
        directory.has_keys = flags & HAS_KEYS != 0;
    }
    let entries = file.tag.first_entry..header.end_entry;
    Ok((Span { entries, start: directory.start.clone(), end: directory.end.clone() }, directory))
}
