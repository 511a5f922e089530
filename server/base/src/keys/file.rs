//! The file of keys: a header, and records that are appended. Secrets are overwritten where they lie.
//!
//! ```text
//!   version | bytes by which the master key is recognised (16) | mark (8) | records
//! ```
//!
//! The mark is a length that was synced. A bad record before it is damage. A bad record after it is the torn end of
//! a write that nothing relied on. The mark is written after a sync, and becomes durable with the next one.
//!
//! The version is 1. A part of a [saved copy](super::saved) has the version 2 if another part follows.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anabranch_core::codec::SliceReader;
use anabranch_log::disk::{Disk, DiskFile, OpenMode};

use super::KeyError;
use super::master::{Master, Purpose};
use super::reader::{Content, Kind, PASS_BYTES, Reader, Stored};
use super::record::{Record, WRAPPED_BYTES};
use super::rewrap;

const VERSION: u8 = 1;
const VERSION_CONTINUED: u8 = 2;
const MARK_AT: u64 = 17;
pub(super) const HEADER_BYTES: u64 = MARK_AT + 8;

pub(super) struct Header {
    /// The one master key that wraps the file.
    pub(super) master: Master,
    pub(super) mark: u64,
    pub(super) continues: bool,
}

impl Header {
    pub(super) fn encode(master: &Master, mark: u64, continues: bool) -> Vec<u8> {
        let version = if continues { VERSION_CONTINUED } else { VERSION };
        let known_by: [u8; 16] = master.derive(Purpose::Recognise, &[]);
        [&[version][..], &known_by, &mark.to_le_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8], master: &Master) -> Result<Self, KeyError> {
        let mut reader = SliceReader::new(bytes);
        let continues = match reader.byte("version")? {
            VERSION => false,
            VERSION_CONTINUED => true,
            _ => return Err(KeyError::Damaged { at: 0 }),
        };
        let known_by: [u8; 16] = reader.array("header")?;
        let master = master.all().find(|key| key.derive(Purpose::Recognise, &[]) == known_by);
        let master = master.ok_or(KeyError::WrongMaster)?.clone();
        Ok(Self { master, mark: u64::from_le_bytes(reader.array("mark")?), continues })
    }
}

pub(super) struct KeyFile {
    file: Arc<dyn DiskFile>,
    end: u64,
    /// Error after which the content of the file is unknown.
    failure: Option<Arc<io::Error>>,
}

impl KeyFile {
    /// Opens a file. It needs [`recover`](Self::recover) before the first write. If a full disk prevents a rotation,
    /// `master` becomes the key that still wraps the file.
    pub(super) fn open(
        disk: &dyn Disk,
        path: &Path,
        master: &mut Master,
    ) -> Result<(Self, Reader), KeyError> {
        let file = disk.open(path, OpenMode::ReadWrite)?;
        rewrap::finish(disk, path, &*file)?;
        // A file without records is not bound to a master key yet.
        if file.len()? <= HEADER_BYTES {
            file.write_all_at(0, &[&Header::encode(master, HEADER_BYTES, false)])?;
        }
        let mut reader = Reader::of(Content::File(Arc::clone(&file)), master)?;
        if reader.continues() {
            return Err(KeyError::InParts);
        }
        if !reader.master.is(master) {
            if rewrap::replace(disk, path, &*file, &reader, master)? {
                reader = Reader::of(Content::File(Arc::clone(&file)), master)?;
                tracing::info!(?path, "the new master key is in use");
            } else {
                *master = master.all().cloned().fold(reader.master.clone(), Master::or);
                tracing::error!(
                    ?path,
                    "the disk is full, so the old master key stays in use; free some space, and start the node again"
                );
            }
        }
        Ok((Self { file, end: HEADER_BYTES, failure: None }, reader))
    }

    /// Gives each record to `take`, removes a torn end, and makes the rest durable.
    pub(super) fn recover(
        &mut self,
        reader: &Reader,
        mut take: impl FnMut(&Stored),
    ) -> Result<(), KeyError> {
        // After a failed sync, the system may show keys or zeroes that it will never write by itself.
        for stored in reader.all() {
            let stored = stored?;
            self.end = stored.place.end;
            if stored.kind == Kind::Erased {
                self.overwrite(self.end)?;
            }
            take(&stored);
        }
        let file = &*self.file;
        each_chunk(file, reader.mark()..self.end, |at, bytes| file.write_all_at(at, &[bytes]))?;
        self.cut_back()?;
        self.mark();
        reader.set_end(self.end);
        Ok(())
    }

    /// Appends records durably, and returns the place of each.
    pub(super) fn append(
        &mut self,
        records: &[Record],
        master: &Master,
    ) -> Result<Vec<Range<u64>>, KeyError> {
        if let Some(error) = &self.failure {
            return Err(KeyError::SyncFailed(Arc::clone(error)));
        }
        let mut bytes = Vec::new();
        let mut places = Vec::with_capacity(records.len());
        for record in records {
            let start = self.end + bytes.len() as u64;
            record.encode(master, &mut bytes);
            places.push(start..self.end + bytes.len() as u64);
        }
        let Some(&Range { end, .. }) = places.last() else { return Ok(places) };
        if let Err(error) = self.file.write_all_at(self.end, &[&bytes]) {
            // A key that stayed here would never be destroyed.
            if let Err(KeyError::Disk(error)) = self.cut_back() {
                self.failure = Some(error.into());
            }
            return Err(error.into());
        }
        self.sync()?;
        self.end = end;
        self.mark();
        Ok(places)
    }

    /// Overwrites the secrets of the records that end at these offsets, durably.
    pub(super) fn erase(&mut self, ends: &[u64]) -> Result<(), KeyError> {
        ends.iter().try_for_each(|end| self.overwrite(*end))?;
        if ends.is_empty() { Ok(()) } else { self.sync() }
    }

    fn overwrite(&self, end: u64) -> io::Result<()> {
        write_zeroes(&*self.file, end - WRAPPED_BYTES as u64..end)
    }

    /// Overwrites and removes everything after the last record, and syncs.
    fn cut_back(&mut self) -> Result<(), KeyError> {
        let rest = self.end..self.file.len()?;
        if !rest.is_empty() {
            write_zeroes(&*self.file, rest)?;
            self.sync()?;
            self.file.set_len(self.end)?;
        }
        self.sync()
    }

    fn mark(&self) {
        // If this fails, the old mark is still true.
        let _ = self.file.write_all_at(MARK_AT, &[&self.end.to_le_bytes()]);
    }

    fn sync(&mut self) -> Result<(), KeyError> {
        self.file
            .sync()
            .map_err(|error| KeyError::SyncFailed(Arc::clone(self.failure.insert(error.into()))))
    }
}

pub(super) fn has_records(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.open(path, OpenMode::Read) {
        Ok(file) => Ok(file.len()? > HEADER_BYTES),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Refuses a master key that would not open a file. Reads only the header.
pub(super) fn check_master(disk: &dyn Disk, path: &Path, master: &Master) -> Result<(), KeyError> {
    if !has_records(disk, path)? {
        return Ok(());
    }
    let mut header = [0; HEADER_BYTES as usize];
    disk.open(path, OpenMode::Read)?.read_exact_at(0, &mut header)?;
    Header::decode(&header, master).map(drop)
}

/// Returns the path of a temporary file that belongs to the one at `path`.
pub(super) fn beside(path: &Path, purpose: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{purpose}"));
    name.into()
}

fn chunks(Range { start, end }: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
    (start..end).step_by(PASS_BYTES).map(move |at| (at, PASS_BYTES.min((end - at) as usize)))
}

/// Reads a range of a file, and gives `take` each piece with its offset.
pub(super) fn each_chunk(
    file: &dyn DiskFile,
    range: Range<u64>,
    mut take: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    chunks(range).try_for_each(|(at, len)| {
        bytes.resize(len, 0);
        file.read_exact_at(at, &mut bytes)?;
        take(at, &bytes)
    })
}

pub(super) fn write_zeroes(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    chunks(range).try_for_each(|(at, len)| file.write_all_at(at, &[&vec![0; len]]))
}
