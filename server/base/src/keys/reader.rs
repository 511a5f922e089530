//! Reads a [file of keys](super::file). Only the forgotten subjects are in memory, as hashes.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::codec::SliceReader;
use anabranch_log::disk::{Disk, DiskFile, OpenMode};
use bytes::Bytes;
use indexmap::IndexSet;
use parking_lot::{Mutex, RwLock};

use super::KeyError;
use super::file::{HEADER_BYTES, Header};
use super::master::Master;
use super::record::{Decoded, Frame, Record, SubjectHash};

/// Bytes of one read in a pass over a file, and for a few records.
pub(super) const PASS_BYTES: usize = 1024 * 1024;
pub(super) const RECORD_BYTES: usize = 256;
/// Bytes after which a record that has not ended counts as damaged.
const RECORD_BYTES_MAX: usize = 1024 * 1024;

/// An open file of keys, or a part of a saved copy. A node may be writing it.
pub struct Reader {
    content: Content,
    /// The one master key that wraps the file.
    pub(super) master: Master,
    continues: bool,
    /// End of the records that must be whole, and end of the file.
    ends: RwLock<(u64, u64)>,
    /// In the order in which they became known.
    forgotten: RwLock<IndexSet<SubjectHash>>,
    /// Offset up to which all graves are in `forgotten`.
    searched: Mutex<u64>,
}

pub(super) enum Content {
    File(Arc<dyn DiskFile>),
    Bytes(Bytes),
}

/// A record in a file. It has no secret of a forgotten subject.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) record: Record,
    pub(super) subject: SubjectHash,
    pub(super) kind: Kind,
    pub(super) place: Range<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Key,
    /// A key of a forgotten subject, which has to be overwritten.
    Doomed,
    /// A key that is overwritten.
    Erased,
    Grave,
}

impl Content {
    fn len(&self) -> io::Result<u64> {
        match self {
            Self::File(file) => file.len(),
            Self::Bytes(bytes) => Ok(bytes.len() as u64),
        }
    }

    /// Fills `out`, which must end within the content.
    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        match self {
            Self::File(file) => file.read_exact_at(at, out)?,
            Self::Bytes(bytes) => out.copy_from_slice(&bytes[at as usize..][..out.len()]),
        }
        Ok(())
    }
}

impl Reader {
    /// Opens a file, and reads its graves.
    ///
    /// # Errors
    /// [`KeyError::WrongMaster`], [`KeyError::Damaged`], [`KeyError::Disk`].
    pub fn open(disk: &dyn Disk, path: &Path, master: &Master) -> Result<Self, KeyError> {
        Self::of(Content::File(disk.open(path, OpenMode::Read)?), master)
    }

    pub(super) fn of(content: Content, master: &Master) -> Result<Self, KeyError> {
        if content.len()? < HEADER_BYTES {
            return Err(KeyError::Damaged { at: 0 });
        }
        let mut header = [0; HEADER_BYTES as usize];
        content.read(0, &mut header)?;
        let Header { master, mark, continues } = Header::decode(&header, master)?;
        // The mark is read before the length, because a node may be appending.
        let ends = RwLock::new((mark, content.len()?));
        let searched = Mutex::new(HEADER_BYTES);
        let reader =
            Self { content, master, continues, ends, forgotten: RwLock::default(), searched };
        reader.find_graves()?;
        Ok(reader)
    }

    /// Returns true if this is a part of a saved copy, and another [part](super::part_name) follows.
    pub fn continues(&self) -> bool {
        self.continues
    }

    /// Returns the end of the records that are known to be durable.
    pub(super) fn mark(&self) -> u64 {
        self.ends.read().0
    }
    /// Returns the offset at which reading ends.
    pub(super) fn end(&self) -> u64 {
        self.ends.read().1
    }
    /// Notes the end of the last record. All of them are durable.
    pub(super) fn set_end(&self, end: u64) {
        *self.ends.write() = (end, end);
    }

    pub(super) fn is_forgotten(&self, subject: SubjectHash) -> bool {
        self.forgotten.read().contains(&subject)
    }
    /// Returns the subject that was forgotten after `count` others.
    pub(super) fn forgotten_after(&self, count: usize) -> Option<SubjectHash> {
        self.forgotten.read().get_index(count).copied()
    }
    /// Returns true if the subject was not forgotten before.
    pub(super) fn forget(&self, subject: SubjectHash) -> bool {
        self.forgotten.write().insert(subject)
    }

    /// Yields all records. A key and its grave are two of them.
    pub(super) fn all(&self) -> impl Iterator<Item = Result<Stored, KeyError>> {
        self.from(HEADER_BYTES, PASS_BYTES)
    }

    /// Yields the records from an offset on. It must not be used after an error.
    pub(super) fn from(
        &self,
        at: u64,
        read_bytes: usize,
    ) -> impl Iterator<Item = Result<Stored, KeyError>> {
        let (mark, end) = *self.ends.read();
        let mut frames = Frames::new(&self.content, at..end, read_bytes);
        let mut next = move || {
            let at = frames.rest.start;
            let stored = frames.next()?.map(|(_, bytes)| self.decode(at, bytes)).transpose()?;
            match stored.flatten() {
                None if at < mark => Err(KeyError::Damaged { at }),
                stored => Ok(stored),
            }
        };
        std::iter::from_fn(move || next().transpose()).fuse()
    }

    /// Returns the record that begins at an offset.
    pub(super) fn at(&self, at: u64) -> Result<Stored, KeyError> {
        self.from(at, RECORD_BYTES).next().unwrap_or(Err(KeyError::Damaged { at }))
    }

    /// Returns `None` if the record is torn or damaged.
    fn decode(&self, at: u64, bytes: &[u8]) -> io::Result<Option<Stored>> {
        let Ok(decoded) = Record::decode(&mut SliceReader::new(bytes), &self.master) else {
            return Ok(None);
        };
        let subject = SubjectHash::of(&decoded.name().subject);
        if !matches!(decoded, Decoded::Whole(_)) && !self.is_forgotten(subject) {
            // A node writes the grave before it overwrites the key.
            self.find_graves()?;
        }
        let (record, kind) = match (decoded, self.is_forgotten(subject)) {
            (Decoded::Whole(grave @ Record { secret: None, .. }), _) => (grave, Kind::Grave),
            (Decoded::Whole(key), false) => (key, Kind::Key),
            (Decoded::Whole(Record { name, .. }) | Decoded::Torn(name), true) => {
                (Record::grave(name), Kind::Doomed)
            }
            (Decoded::Erased(name), true) => (Record::grave(name), Kind::Erased),
            (Decoded::Erased(_) | Decoded::Torn(_), false) => return Ok(None),
        };
        Ok(Some(Stored { record, subject, kind, place: at..at + bytes.len() as u64 }))
    }

    /// Reads the graves that were appended since the last call.
    fn find_graves(&self) -> io::Result<()> {
        let mut searched = self.searched.lock();
        let mut frames = Frames::new(&self.content, *searched..self.content.len()?, PASS_BYTES);
        while let Some((frame, bytes)) = frames.next()? {
            if !frame.is_key {
                let Ok(grave) = Record::decode(&mut SliceReader::new(bytes), &self.master) else {
                    break;
                };
                self.forget(SubjectHash::of(&grave.name().subject));
            }
            *searched = frames.rest.start;
        }
        Ok(())
    }
}

/// Cuts a range of a file into records, without checking them.
struct Frames<'a> {
    content: &'a Content,
    rest: Range<u64>,
    read_bytes: usize,
    buffer: Vec<u8>,
    /// Place in the buffer at which the rest begins.
    used: usize,
}

impl<'a> Frames<'a> {
    fn new(content: &'a Content, rest: Range<u64>, read_bytes: usize) -> Self {
        Self { content, rest, read_bytes, buffer: Vec::new(), used: 0 }
    }

    fn next(&mut self) -> io::Result<Option<(Frame, &[u8])>> {
        let frame = loop {
            if let Ok(frame) = Frame::of(&self.buffer[self.used..]) {
                break frame;
            }
            self.buffer.drain(..std::mem::take(&mut self.used));
            let held = self.buffer.len();
            let from = self.rest.start + held as u64;
            if from >= self.rest.end || held > RECORD_BYTES_MAX {
                return Ok(None);
            }
            let more = (self.rest.end - from).min(self.read_bytes.max(held) as u64);
            self.buffer.resize(held + more as usize, 0);
            self.content.read(from, &mut self.buffer[held..])?;
        };
        self.used += frame.bytes;
        self.rest.start += frame.bytes as u64;
        Ok(Some((frame, &self.buffer[self.used - frame.bytes..self.used])))
    }
}
