//! Segment files: their names, their headers, and scans of their content.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes, BytesMut};

use crate::disk::DiskFile;
use crate::record::{self, Frame, MARK_BYTES, NoFrame, Record, RecordId};

const MAGIC: &[u8; 8] = b"ANABSEG\x01";
/// Size of the header in bytes. The first frame follows.
pub(crate) const HEADER_BYTES: u64 = 8 + 16 + 8 + 8 + 4;
/// Place of the term in the header.
const TERM_AT: usize = 8 + 16 + 8;
/// Bytes that a scan reads at once.
const CHUNK_BYTES: usize = 1024 * 1024;

/// Identity of a segment. Every checksum in its file depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentId {
    pub log: [u8; 16],
    pub first: u64,
    /// Term of its first record. If Raft cuts a segment away, the next one begins at the same index, but in
    /// another term. So old blocks are never accepted as new ones.
    pub first_term: u64,
}

impl SegmentId {
    /// Returns the start value of all checksums in the segment.
    pub(crate) fn seed(&self) -> u32 {
        crc32c::crc32c(&self.header()[..HEADER_BYTES as usize - 4])
    }

    /// Returns the first bytes of the file.
    pub(crate) fn header(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES as usize);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&self.log);
        out.extend_from_slice(&self.first.to_le_bytes());
        out.extend_from_slice(&self.first_term.to_le_bytes());
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    /// Returns the identity of a file whose header may be damaged. Only the term has to come from the file. If that is
    /// wrong, no checksum of the segment fits.
    pub(crate) fn of_damaged(file: &dyn DiskFile, log: [u8; 16], first: u64) -> Self {
        let mut bytes = [0; HEADER_BYTES as usize + record::TERM_AT + 8];
        let len = file.len().map_or(0, |len| bytes.len().min(len as usize));
        let _ = file.read_exact_at(0, &mut bytes[..len]);
        let (header, frame) = bytes.split_at(HEADER_BYTES as usize);
        let with_term = |mut bytes: &[u8]| Self { log, first, first_term: bytes.get_u64_le() };
        let of_header = with_term(&header[TERM_AT..]);
        let has_whole_term = of_header.header()[TERM_AT..] == header[TERM_AT..];
        // A compressed segment has no frame here.
        if has_whole_term || !record::may_be_record(frame, &(first..first + 1)) {
            of_header
        } else {
            with_term(&frame[record::TERM_AT..])
        }
    }

    /// Reads a header. Returns `None` if the bytes are not a whole one.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (head, mut crc) = bytes.split_at_checked(HEADER_BYTES as usize - 4)?;
        let mut rest = head.strip_prefix(MAGIC)?;
        if crc.len() != 4 || crc.get_u32_le() != crc32c::crc32c(head) {
            return None;
        }
        let mut log = [0; 16];
        rest.copy_to_slice(&mut log);
        Some(Self { log, first: rest.get_u64_le(), first_term: rest.get_u64_le() })
    }
}

/// Returns the path of the segment that begins with record `first`.
pub(crate) fn path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}.seg"))
}

/// Returns the path of the table with the place of each record in a sealed segment.
pub(crate) fn offsets_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}.off"))
}

/// Returns the first index in a segment's file name, or `None` for other files.
pub(crate) fn first_of_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg").filter(|digits| digits.len() == 20)?;
    digits.parse().ok()
}

/// Reads and checks the header. The inner `None` means that there is no whole one.
pub(crate) fn read_header(file: &dyn DiskFile) -> io::Result<Option<SegmentId>> {
    if file.len()? < HEADER_BYTES {
        return Ok(None);
    }
    let mut header = [0; HEADER_BYTES as usize];
    file.read_exact_at(0, &mut header)?;
    Ok(SegmentId::parse(&header))
}

/// Content of a segment file, as found by a scan.
#[derive(Debug)]
pub(crate) struct Scan {
    /// Offset of each record.
    pub offsets: Vec<u32>,
    /// Identity of the last record.
    pub last: Option<RecordId>,
    /// One after the last whole frame.
    pub end: u64,
    /// Size of the file in bytes. If it is larger than `end`, a frame is incomplete or damaged.
    pub len: u64,
    /// True if the last whole frame is a mark.
    pub marked: bool,
    /// Offset of the last mark, or of the first frame if there is no mark. Everything before was synced.
    pub sure: u64,
}

/// Reads frames from the start, until one is not whole or is not the expected next record.
pub(crate) fn scan(file: &dyn DiskFile, id: SegmentId) -> io::Result<Scan> {
    let len = file.len()?;
    let end = HEADER_BYTES;
    let sure = HEADER_BYTES;
    let mut found = Scan { offsets: Vec::new(), last: None, end, len, marked: false, sure };
    let mut frames = Frames::new(file, id.seed(), HEADER_BYTES..len);
    while let Some((offset, frame)) = frames.next()? {
        match frame {
            Frame::Record(record) => {
                let expected = id.first + found.offsets.len() as u64;
                let last_term = found.last.map_or(id.first_term, |last| last.term);
                if record.index != expected || record.term < last_term {
                    return Ok(found);
                }
                found.last = Some(record.id());
                found.offsets.push(offset as u32);
                found.marked = false;
            }
            Frame::Mark { .. } => (found.marked, found.sure) = (true, offset),
        }
        found.end = frames.offset;
    }
    Ok(found)
}

/// Finds the last mark in `range` of a file, at any offset. Returns the end of the log that the mark states.
///
/// All marks have the same length and kind, so trying every byte costs little more than reading.
pub(crate) fn last_mark(
    file: &dyn DiskFile,
    seed: u32,
    range: std::ops::Range<u64>,
) -> io::Result<Option<u64>> {
    let mut found = None;
    let mut start = range.start;
    while start + MARK_BYTES as u64 <= range.end {
        let len = (range.end - start).min(CHUNK_BYTES as u64) as usize;
        let chunk = read(file, start, len)?;
        for at in 0..=len - MARK_BYTES {
            if !record::may_be_mark(&chunk[at..]) {
                continue;
            }
            let frame = chunk.slice(at..at + MARK_BYTES);
            if let Ok((Frame::Mark { end }, _)) = record::parse(seed, start + at as u64, &frame) {
                found = Some(end);
            }
        }
        start += (len - MARK_BYTES + 1) as u64;
    }
    Ok(found)
}

/// Returns the end of the last byte in `range` that is not zero, or the start of the range if all are zero.
pub(crate) fn written_end(file: &dyn DiskFile, range: std::ops::Range<u64>) -> io::Result<u64> {
    let mut start = range.start;
    let mut end = range.start;
    while start < range.end {
        let len = (range.end - start).min(CHUNK_BYTES as u64) as usize;
        let chunk = read(file, start, len)?;
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            end = start + last as u64 + 1;
        }
        start += len as u64;
    }
    Ok(end)
}

/// Reader of consecutive frames. It reads the file in large pieces.
pub(crate) struct Frames<'a> {
    file: &'a dyn DiskFile,
    seed: u32,
    /// Offset of the next frame.
    pub offset: u64,
    end: u64,
    chunk: Bytes,
    chunk_bytes: usize,
}

impl<'a> Frames<'a> {
    /// Reads the frames of `range`, which must start at a frame.
    pub(crate) fn new(file: &'a dyn DiskFile, seed: u32, range: std::ops::Range<u64>) -> Self {
        let offset = range.start;
        let end = range.end;
        Self { file, seed, offset, end, chunk: Bytes::new(), chunk_bytes: CHUNK_BYTES }
    }

    /// Sets the number of bytes to read at once. A larger frame still makes it read more.
    pub(crate) fn with_chunk(mut self, bytes: usize) -> Self {
        self.chunk_bytes = bytes;
        self
    }

    /// Returns the next frame and its offset. Returns `None` at the end of the range, or if there is no whole
    /// frame: `offset` is then before the end.
    pub(crate) fn next(&mut self) -> io::Result<Option<(u64, Frame)>> {
        loop {
            match record::parse(self.seed, self.offset, &self.chunk) {
                Ok((frame, len)) => {
                    let start = self.offset;
                    self.chunk.advance(len);
                    self.offset += len as u64;
                    return Ok(Some((start, frame)));
                }
                Err(NoFrame::Bad) => return Ok(None),
                Err(NoFrame::Short { needed }) => {
                    let left = self.end.saturating_sub(self.offset);
                    if left < needed as u64 {
                        return Ok(None);
                    }
                    let len = needed.max(self.chunk_bytes).min(left as usize);
                    self.chunk = read(self.file, self.offset, len)?;
                }
            }
        }
    }

    /// Returns the next record and its offset, and skips marks.
    pub(crate) fn next_record(&mut self) -> io::Result<Option<(u64, Record)>> {
        loop {
            match self.next()? {
                Some((offset, Frame::Record(record))) => return Ok(Some((offset, record))),
                Some((_, Frame::Mark { .. })) => {}
                None => return Ok(None),
            }
        }
    }
}

/// Writes a range of a file again, with the same content.
///
/// After a failed sync, the operating system may consider pages clean although they never reached the disk.
/// Such pages can be read, but no later sync writes them unless they are written again.
pub(crate) fn rewrite(file: &dyn DiskFile, range: std::ops::Range<u64>) -> io::Result<()> {
    let mut start = range.start;
    while start < range.end {
        let len = (range.end - start).min(CHUNK_BYTES as u64) as usize;
        file.write_all_at(start, &[&read(file, start, len)?])?;
        start += len as u64;
    }
    Ok(())
}

fn read(file: &dyn DiskFile, offset: u64, len: usize) -> io::Result<Bytes> {
    let mut chunk = BytesMut::zeroed(len);
    file.read_exact_at(offset, &mut chunk)?;
    Ok(chunk.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_come_back_and_every_flipped_bit_is_found() {
        let id = SegmentId { log: [7; 16], first: 9, first_term: 4 };
        let header = id.header();
        assert_eq!(SegmentId::parse(&header), Some(id));
        for bit in 0..header.len() * 8 {
            let mut flipped = header.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentId::parse(&flipped), None, "bit {bit}");
        }
    }

    #[test]
    fn names_sort_as_numbers_do() {
        let dir = Path::new("d");
        assert!(path(dir, 9) < path(dir, 10));
        assert_eq!(first_of_name("00000000000000000010.seg"), Some(10));
        assert_eq!(first_of_name("10.seg"), None);
        assert_eq!(first_of_name("00000000000000000010.off"), None);
    }
}
