//! Records, and the frames in which they are stored.
//!
//! A frame is `len u32 | crc32c u32 | content`, with all numbers little-endian. The checksum covers the
//! content, the identity of the segment, and the offset of the frame in it. So it also detects a block that
//! the disk wrote to the wrong place or failed to overwrite.
//!
//! Between records there are *marks*. A mark at offset `o` says that everything before `o` was synced when
//! the mark was written. Marks tell an unfinished write from damage: no mark follows data that was being
//! written when the power failed, but one follows acknowledged data.

use bytes::{Buf, Bytes};

/// Kind of a Raft entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RecordKind {
    /// Empty entry; the first entry of a new leader.
    Blank,
    /// An encoded [`Command`](anabranch_core::Command).
    Command,
    /// A change of the Raft group's members. The log does not read its content.
    Membership,
}

/// One Raft entry. Clones share the payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Place in the log; dense.
    pub index: u64,
    /// Term of the leader that created the record. It never falls from record to record.
    pub term: u64,
    /// Node id of that leader.
    pub leader: u64,
    /// Kind of the payload.
    pub kind: RecordKind,
    /// The content, which the log does not read.
    pub payload: Bytes,
}

/// Identity of a record. Raft calls it a log id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordId {
    /// Place in the log.
    pub index: u64,
    /// Term of the leader that created the record.
    pub term: u64,
    /// Node id of that leader.
    pub leader: u64,
}

/// Bytes of a frame before its content.
const FRAME_HEAD: usize = 8;
const RECORD_HEAD: usize = 1 + 8 + 8 + 8;
/// Offset of the term in the frame of a record.
pub(crate) const TERM_AT: usize = FRAME_HEAD + 1 + 8;
const MARK_CONTENT: usize = 1 + 8;
/// Bytes that a mark takes in a file.
pub(crate) const MARK_BYTES: usize = FRAME_HEAD + MARK_CONTENT;
/// Bytes that a record takes in a file, in addition to its payload.
pub(crate) const RECORD_OVERHEAD: usize = FRAME_HEAD + RECORD_HEAD;
/// Largest payload that any log accepts, in bytes. A greater length in a file is damage.
pub(crate) const PAYLOAD_MAX: usize = 64 * 1024 * 1024;

const BLANK: u8 = 1;
const COMMAND: u8 = 2;
const MEMBERSHIP: u8 = 3;
const MARK: u8 = 0xa5;

impl RecordKind {
    fn code(self) -> u8 {
        match self {
            Self::Blank => BLANK,
            Self::Command => COMMAND,
            Self::Membership => MEMBERSHIP,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        match code {
            BLANK => Some(Self::Blank),
            COMMAND => Some(Self::Command),
            MEMBERSHIP => Some(Self::Membership),
            _ => None,
        }
    }
}

impl Record {
    /// Returns index, term and leader.
    pub fn id(&self) -> RecordId {
        RecordId { index: self.index, term: self.term, leader: self.leader }
    }

    /// Returns the number of bytes that the record takes in a file.
    pub fn stored_bytes(&self) -> usize {
        RECORD_OVERHEAD + self.payload.len()
    }
}

/// Content of a frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    Record(Record),
    /// Everything before this frame was durable when it was written, and the log ended before record `end`.
    Mark {
        end: u64,
    },
}

/// Reason why no frame was found at a place.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoFrame {
    /// More bytes are needed to decide: this many in total.
    Short { needed: usize },
    /// The bytes are not a frame.
    Bad,
}

/// Appends the frame of a record to `out`. The frame will be stored at `offset` of a segment with this
/// `seed`.
pub(crate) fn put_record(out: &mut Vec<u8>, seed: u32, offset: u64, record: &Record) {
    put_frame(out, seed, offset, |out| {
        out.push(record.kind.code());
        for number in [record.index, record.term, record.leader] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&record.payload);
    });
}

/// Appends the frame of a mark to `out`. It says that the log ends before record `end`.
pub(crate) fn put_mark(out: &mut Vec<u8>, seed: u32, offset: u64, end: u64) {
    put_frame(out, seed, offset, |out| {
        out.push(MARK);
        out.extend_from_slice(&end.to_le_bytes());
    });
}

fn put_frame(out: &mut Vec<u8>, seed: u32, offset: u64, content: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEAD]);
    content(out);
    let content = start + FRAME_HEAD;
    let len = u32::try_from(out.len() - content).expect("records are checked when they are queued");
    let crc = checksum(seed, offset, &out[content..]);
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    out[start + 4..content].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the checksum of a frame. The length field is covered, because the length of the content is.
fn checksum(seed: u32, offset: u64, content: &[u8]) -> u32 {
    let placed = crc32c::crc32c_append(seed, &offset.to_le_bytes());
    let placed = crc32c::crc32c_append(placed, &(content.len() as u64).to_le_bytes());
    crc32c::crc32c_append(placed, content)
}

/// Returns true if `bytes` begin with the length of a mark. This is a cheap way to skip other bytes.
pub(crate) fn may_be_mark(bytes: &[u8]) -> bool {
    bytes.starts_with(&(MARK_CONTENT as u32).to_le_bytes())
}

/// Returns true if `bytes` begin like the frame of a record with one of these indexes.
pub(crate) fn may_be_record(bytes: &[u8], indexes: &std::ops::Range<u64>) -> bool {
    bytes.get(FRAME_HEAD..TERM_AT).is_some_and(|mut head| {
        RecordKind::from_code(head.get_u8()).is_some() && indexes.contains(&head.get_u64_le())
    })
}

/// Reads the frame at the start of `bytes`, which are stored at `offset`. Returns the frame and its length.
/// The payload of a record shares the memory of `bytes`.
pub(crate) fn parse(seed: u32, offset: u64, bytes: &Bytes) -> Result<(Frame, usize), NoFrame> {
    if bytes.len() < FRAME_HEAD {
        return Err(NoFrame::Short { needed: FRAME_HEAD });
    }
    let mut head = &bytes[..FRAME_HEAD];
    let len = head.get_u32_le() as usize;
    let crc = head.get_u32_le();
    if !(MARK_CONTENT..=RECORD_HEAD + PAYLOAD_MAX).contains(&len) {
        return Err(NoFrame::Bad);
    }
    let end = FRAME_HEAD + len;
    if bytes.len() < end {
        return Err(NoFrame::Short { needed: end });
    }
    let content = bytes.slice(FRAME_HEAD..end);
    if checksum(seed, offset, &content) != crc {
        return Err(NoFrame::Bad);
    }
    Ok((frame(content).ok_or(NoFrame::Bad)?, end))
}

fn frame(mut content: Bytes) -> Option<Frame> {
    let code = content.get_u8();
    if code == MARK && content.len() == 8 {
        return Some(Frame::Mark { end: content.get_u64_le() });
    }
    let kind = RecordKind::from_code(code).filter(|_| RECORD_HEAD <= 1 + content.len())?;
    let [index, term, leader] = std::array::from_fn(|_| content.get_u64_le());
    Some(Frame::Record(Record { index, term, leader, kind, payload: content }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        let payload = Bytes::from_static(b"payload");
        Record { index: 7, term: 3, leader: 2, kind: RecordKind::Command, payload }
    }

    #[test]
    fn a_record_comes_back_only_at_its_place() {
        let mut out = Vec::new();
        put_record(&mut out, 11, 64, &record());
        assert_eq!(out.len(), record().stored_bytes());
        let bytes = Bytes::from(out);
        assert_eq!(parse(11, 64, &bytes), Ok((Frame::Record(record()), bytes.len())));
        assert_eq!(parse(11, 65, &bytes), Err(NoFrame::Bad), "another offset");
        assert_eq!(parse(12, 64, &bytes), Err(NoFrame::Bad), "another segment");
        let short = bytes.slice(..bytes.len() - 1);
        assert_eq!(parse(11, 64, &short), Err(NoFrame::Short { needed: bytes.len() }));
    }

    #[test]
    fn every_flipped_bit_of_a_frame_is_found() {
        let mut out = Vec::new();
        put_mark(&mut out, 1, 2, 3);
        put_record(&mut out, 1, 2 + MARK_BYTES as u64, &record());
        for bit in 0..out.len() * 8 {
            let mut flipped = out.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let flipped = Bytes::from(flipped);
            let both = parse(1, 2, &flipped)
                .and_then(|(_, len)| parse(1, 2 + len as u64, &flipped.slice(len..)));
            assert!(both.is_err(), "bit {bit}");
        }
    }

    #[test]
    fn zeroes_are_not_a_frame() {
        assert_eq!(parse(0, 0, &Bytes::from(vec![0; 64])), Err(NoFrame::Bad));
    }
}
