//! Writes a damaged segment again, from its whole records and from those that another node supplies.
//!
//! A repair holds the segment in memory. The new file takes the segment's name in one step, as in
//! [`rewrite`](crate::rewrite).

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::compressed::{Blocks, Trailer};
use crate::disk::{Disk, DiskFile, OpenMode, is_out_of_files};
use crate::hard_state::{Acknowledged, HardState, HardStateFile};
use crate::log::Log;
use crate::record::{self, Frame, Record};
use crate::segment::{self, HEADER_BYTES, SegmentId};

/// Name of the new file. Compaction may be writing its own at the same time.
pub(crate) const NAME: &str = "repair.new";
/// Bytes that are read at once. A bad sector costs that many.
const READ_BYTES: usize = 64 * 1024;
/// Records that are written at once.
const WRITE_RECORDS: usize = 256;

/// The records of one segment. Dropping it changes nothing.
pub struct Repair {
    owner: Owner,
    entries: Range<u64>,
    records: BTreeMap<u64, Record>,
}

enum Owner {
    Open(Log),
    Closed { disk: Arc<dyn Disk>, dir: PathBuf, log_id: [u8; 16], hard_state: HardState },
}

/// The whole frames of a file.
#[derive(Default)]
pub(crate) struct Remains {
    pub records: BTreeMap<u64, Record>,
    /// End of the log according to the last mark.
    pub marked_end: u64,
}

impl Repair {
    /// Reads the sealed segment that begins with `first`. Returns `None` if the log has no such segment.
    ///
    /// # Errors
    /// Too many files are open.
    pub fn of_open(log: &Log, first: u64) -> io::Result<Option<Self>> {
        let Some(view) = log.view(first).filter(|view| view.id.first == first && view.sealed)
        else {
            return Ok(None);
        };
        let (disk, dir) = log.folder();
        let remains = open(disk, dir, first)?.map(|file| Remains::of(file, view.id));
        let records = remains.unwrap_or_default().records;
        Ok(Some(Self { owner: Owner::Open(log.clone()), entries: first..view.end, records }))
    }

    /// Reads a segment of a log that did not open. `known_end` is the end of the records in
    /// [`OpenError::Corrupt`](crate::OpenError::Corrupt).
    ///
    /// # Errors
    /// The hard state cannot be read, or nothing tells where the log has ended.
    pub fn of_closed(
        disk: Arc<dyn Disk>,
        dir: &Path,
        log_id: [u8; 16],
        first: u64,
        known_end: u64,
    ) -> io::Result<Self> {
        let hard_state = HardStateFile::open(&*disk, dir, log_id).map_err(io::Error::other)?;
        let next = firsts(&*disk, dir)?.into_iter().find(|next| *next > first);
        let file = open(&*disk, dir, first)?.ok_or(io::ErrorKind::NotFound)?;
        let header = segment::read_header(&*file).ok().flatten();
        let id = SegmentId::of_damaged(&*file, log_id, first);
        let Remains { records, marked_end } = Remains::of(file, id);
        let end = match next {
            Some(next) => next,
            None if header.is_none() && records.is_empty() => {
                return Err(io::Error::other("the last segment has no whole header or record"));
            }
            // Records may have been acknowledged after the last mark.
            None => (known_end.max(marked_end)..u64::MAX)
                .find(|index| !records.contains_key(index))
                .expect("a segment ends"),
        };
        let hard_state = hard_state.slot.state;
        let owner = Owner::Closed { disk, dir: dir.to_owned(), log_id, hard_state };
        Ok(Self { owner, entries: first..end, records })
    }

    /// Returns the records of the segment.
    pub fn entries(&self) -> Range<u64> {
        self.entries.clone()
    }

    /// Returns the log, if it is open.
    pub fn log(&self) -> Option<&Log> {
        if let Owner::Open(log) = &self.owner { Some(log) } else { None }
    }

    /// Returns the vote and the commit mark.
    pub fn hard_state(&self) -> HardState {
        match &self.owner {
            Owner::Open(log) => log.hard_state(),
            Owner::Closed { hard_state, .. } => hard_state.clone(),
        }
    }

    /// Returns the first run of records that another node has to supply.
    pub fn lacking(&self) -> Option<Range<u64>> {
        if self.log().is_some_and(|log| log.is_archived(self.entries.start)) {
            return None;
        }
        let start = self.entries().find(|index| !self.records.contains_key(index))?;
        let next = self.records.range(start..self.entries.end).next();
        Some(start..next.map_or(self.entries.end, |(index, _)| *index))
    }

    /// Adds records of another node. They must be committed, and of the same history.
    pub fn supply(&mut self, records: Vec<Record>) {
        self.records.extend(records.into_iter().map(|record| (record.index, record)));
    }

    /// Replaces the segment's file. In an open log, the segment must not be cut, purged or archived meanwhile.
    ///
    /// # Errors
    /// The disk failed or is full. The old file then stays.
    ///
    /// # Panics
    /// If records are [`lacking`](Self::lacking).
    pub fn finish(self) -> io::Result<()> {
        assert_eq!(self.lacking(), None, "a repair keeps every record");
        let first = self.entries.start;
        let records = Vec::from_iter(self.records.range(self.entries()).map(|it| it.1.clone()));
        match &self.owner {
            Owner::Open(log) => {
                let mut rewrite = log.rewrite_as(first, NAME)?;
                if let Some(pointer) = log.pointer(first) {
                    rewrite.finish_as((*pointer).clone())?;
                } else {
                    for some in records.chunks(WRITE_RECORDS) {
                        rewrite = rewrite.push(some, &|| ())?;
                    }
                    rewrite.finish()?;
                }
                log.forget_damage(first);
                Ok(())
            }
            Owner::Closed { disk, dir, log_id, .. } => {
                let id = SegmentId { log: *log_id, first, first_term: records[0].term };
                replace_file(&**disk, dir, id, &records)
                    .inspect_err(|_| drop(disk.remove(&dir.join(NAME))))
            }
        }
    }

    /// Removes the segment and all before it from a log that is not open. Its store then opens only with a snapshot that
    /// stands for them.
    ///
    /// # Errors
    /// The disk failed, or no segment follows.
    pub fn discard(self) -> io::Result<()> {
        let Owner::Closed { disk, dir, log_id, .. } = &self.owner else {
            return Err(io::Error::other("the log is open"));
        };
        let start = self.entries.end;
        let firsts = firsts(&**disk, dir)?;
        if !firsts.contains(&start) {
            return Err(io::Error::other("the segment is the last one"));
        }
        let mut hard = HardStateFile::open(&**disk, dir, *log_id).map_err(io::Error::other)?;
        let end = hard.slot.acknowledged.end.max(start);
        hard.file.write(&hard.slot.state, Acknowledged { start, end })?;
        hard.file.sync()?;
        // Oldest first, so that a crash leaves no hole.
        for first in firsts.into_iter().filter(|first| *first < start) {
            let _ = disk.remove(&segment::offsets_path(dir, first));
            disk.remove(&segment::path(dir, first))?;
            disk.sync_dir(dir)?;
        }
        Ok(())
    }
}

/// Returns the first record of each segment in a folder, in order.
pub(crate) fn firsts(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<u64>> {
    Ok(disk.list(dir)?.iter().filter_map(|name| segment::first_of_name(name)).collect())
}

/// Returns `None` if the file is gone, or the disk does not give it.
pub(crate) fn open(
    disk: &dyn Disk,
    dir: &Path,
    first: u64,
) -> io::Result<Option<Arc<dyn DiskFile>>> {
    match disk.open(&segment::path(dir, first), OpenMode::Read) {
        Err(error) if is_out_of_files(&error) => Err(error),
        opened => Ok(opened.ok()),
    }
}

fn replace_file(disk: &dyn Disk, dir: &Path, id: SegmentId, records: &[Record]) -> io::Result<()> {
    let mut bytes = id.header();
    for record in records {
        let offset = bytes.len() as u64;
        record::put_record(&mut bytes, id.seed(), offset, record);
    }
    let file = disk.open(&dir.join(NAME), OpenMode::ReadWrite)?;
    file.set_len(0)?;
    file.write_all_at(0, &[&bytes])?;
    file.sync()?;
    disk.rename(&dir.join(NAME), &segment::path(dir, id.first))?;
    // A table of offsets that belongs to the old file is noticed and rebuilt.
    disk.sync_dir(dir)
}

impl Remains {
    pub fn of(file: Arc<dyn DiskFile>, id: SegmentId) -> Self {
        let len = file.len().unwrap_or(0);
        match Trailer::read(&*file, id, len) {
            Ok(Some(trailer)) => Blocks::open(file, id, trailer, len)
                .map(|blocks| Self::of_blocks(&blocks, id.first..id.first + trailer.records))
                .unwrap_or_default(),
            Ok(None) | Err(_) => Self::of_frames(&content(&*file, len), id),
        }
    }

    fn of_blocks(blocks: &Blocks, mut entries: Range<u64>) -> Self {
        let mut records = BTreeMap::new();
        while !entries.is_empty() {
            let whole = blocks.read(entries.clone(), usize::MAX).unwrap_or_default();
            entries.start += whole.len().max(1) as u64;
            records.extend(whole.into_iter().map(|record| (record.index, record)));
        }
        Self { records, marked_end: 0 }
    }

    /// After a damaged frame, looks for the next one at every byte. A checksum fits only at the frame's own offset.
    fn of_frames(content: &Bytes, id: SegmentId) -> Self {
        let mut remains = Self::default();
        let possible = id.first..id.first + content.len() as u64;
        let seed = id.seed();
        let mut at = HEADER_BYTES as usize;
        while at < content.len() {
            let rest = &content[at..];
            let is_likely = record::may_be_mark(rest) || record::may_be_record(rest, &possible);
            match is_likely.then(|| record::parse(seed, at as u64, &content.slice(at..))) {
                Some(Ok((Frame::Record(record), len))) => {
                    remains.records.insert(record.index, record);
                    at += len;
                }
                Some(Ok((Frame::Mark { end }, len))) => {
                    remains.marked_end = end;
                    at += len;
                }
                Some(Err(_)) | None => at += 1,
            }
        }
        remains
    }
}

/// Returns the bytes of a file, with zeroes where it cannot be read.
fn content(file: &dyn DiskFile, len: u64) -> Bytes {
    let mut bytes = vec![0; len as usize];
    for (offset, part) in (0..len).step_by(READ_BYTES).zip(bytes.chunks_mut(READ_BYTES)) {
        if file.read_exact_at(offset, part).is_err() {
            part.fill(0);
        }
    }
    bytes.into()
}
