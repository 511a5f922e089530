//! Errors of a log, and the state of the data after each.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::is_out_of_files;
use crate::failure::Lack;

/// Reason why a change of the log was not made durable.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LogError {
    /// Refused: an earlier write or sync failed, so the log accepts no more writes until it is opened again.
    /// Reads still work.
    #[error(
        "the log accepts no writes until it is opened again, because it failed to {doing}: {source}"
    )]
    Poisoned {
        /// The step that failed first.
        doing: &'static str,
        /// Error of that step.
        source: Arc<io::Error>,
    },
    /// Unknown: the disk failed during the write. The data may be there after the log is opened again. The
    /// log is poisoned from here on: it refuses all further writes.
    #[error("failed to {doing}; the data may or may not be on disk: {source}")]
    Unknown {
        /// The step that failed.
        doing: &'static str,
        /// Error of that step.
        source: Arc<io::Error>,
    },
    /// Refused: the disk was full, or too many files were open, when the log was closed.
    ///
    /// A very large append may span several segments. Its records before the last segment may then be in the
    /// log: [`Log::range`](crate::log::Log::range) says where the log ends.
    #[error("{0}")]
    Full(Lack),
    /// Refused: the log was closed.
    #[error("the log is closed")]
    Closed,
    /// Refused: too many bytes wait to be written. Only returned where the caller cannot wait: see
    /// [`Writer`](crate::writer::Writer).
    #[error("{queued} bytes already wait to be written to the log, the limit is {bound}")]
    Busy {
        /// Bytes that wait.
        queued: usize,
        /// Limit on these bytes.
        bound: usize,
    },
    /// Refused: a record, vote or commit mark is larger than the log accepts.
    #[error("the {what} has {bytes} bytes, the limit is {max}")]
    TooLarge {
        /// Name of the part that is too large.
        what: &'static str,
        /// Its size in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// Refused: a record must directly follow the last one, and its term must not be lower.
    #[error(
        "record {index} of term {term} is out of order: expected record {expected} of term \
         {last_term} or later"
    )]
    OutOfOrder {
        /// Index of the record.
        index: u64,
        /// Term of the record.
        term: u64,
        /// Index that would have been accepted.
        expected: u64,
        /// Term of the last record.
        last_term: u64,
    },
    /// Refused: the last record to keep is not in the log, or cannot be read.
    #[error("failed to cut the log after record {last_kept}")]
    Cut {
        /// Record that should have become the last one.
        last_kept: u64,
        /// Reason why it cannot.
        source: ReadError,
    },
}

/// Reason why records could not be read.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    /// The log begins after this record.
    #[error("record {index} is before the first record of the log, {first}")]
    BeforeFirst {
        /// The requested record.
        index: u64,
        /// The first record in the log.
        first: u64,
    },
    /// The log ends before this record.
    #[error("record {index} is beyond the end of the log, {end}")]
    BeyondEnd {
        /// The requested record.
        index: u64,
        /// One after the last record in the log.
        end: u64,
    },
    /// The stored bytes are not the bytes that were written.
    #[error("record {index} is damaged, at byte {offset} of segment {segment}")]
    Corrupt {
        /// First index of the segment.
        segment: u64,
        /// Byte offset in the segment's file.
        offset: u64,
        /// The record that should be there.
        index: u64,
    },
    /// The record is in the archive, which does not give it now.
    #[error("failed to read {object} from the archive: {source}")]
    Archive {
        /// Name of the object.
        object: String,
        /// Error of the object store.
        source: Arc<io::Error>,
    },
    /// The disk failed.
    #[error("failed to read segment {segment}: {source}")]
    Io {
        /// First index of the segment.
        segment: u64,
        /// Error that the disk returned.
        source: Arc<io::Error>,
    },
}

impl ReadError {
    /// Returns true if the archive answers, but the object is missing, damaged or refused.
    pub fn is_lost_object(&self) -> bool {
        matches!(self, Self::Archive { source, .. } if source.kind() == io::ErrorKind::InvalidData)
    }

    /// Returns true if the only problem is that too many files are open.
    pub fn is_out_of_files(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_out_of_files(source))
    }
}

/// Reason why a log was not opened. Nothing was cut, renamed or deleted. The caller must not vote with this
/// log, because the log may have acknowledged more than can be read now.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("failed to {doing} {path:?}: {source}")]
    Io {
        /// The step that failed.
        doing: &'static str,
        /// The file or folder concerned.
        path: PathBuf,
        /// Error of that step.
        source: io::Error,
    },
    /// Records that were acknowledged are damaged.
    #[error("segment {segment} is damaged at byte {offset}: records {records:?} cannot be read")]
    Corrupt {
        /// First index of the segment.
        segment: u64,
        /// Byte offset in the segment's file.
        offset: u64,
        /// The records concerned. The end is one after the last record that is known to have been
        /// acknowledged.
        records: Range<u64>,
    },
    /// Records are missing between two segments, or before the first segment.
    #[error("records {records:?} are missing from the log")]
    Hole {
        /// The missing records.
        records: Range<u64>,
    },
    /// The log ends before a record that it once acknowledged.
    #[error(
        "the log ends before record {end}, but it had acknowledged all records before \
         {acknowledged_end}"
    )]
    Short {
        /// One after the last record found.
        end: u64,
        /// One after the last record known to have been acknowledged.
        acknowledged_end: u64,
    },
    /// The file with the vote and the commit mark is missing, although there are records.
    #[error("{path:?} is missing although the log has records: the node's vote is unknown")]
    HardStateMissing {
        /// The file.
        path: PathBuf,
    },
    /// Neither copy of the vote and the commit mark can be read.
    #[error("both copies in {path:?} are damaged: the node's vote is unknown")]
    HardStateDamaged {
        /// The file.
        path: PathBuf,
    },
    /// The folder holds another log.
    #[error(
        "{path:?} belongs to another log, or to a version of the format that this program cannot \
         read"
    )]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// Segments have moved to an archive, and the options name none.
    #[error(
        "old segments of this log are in an archive, but none is configured (docs/manage-data/tiered-storage.md)"
    )]
    NoArchive,
    /// An option has a value that is not allowed.
    #[error("option {option} is {value}, which is outside {allowed:?}")]
    Options {
        /// Name of the option.
        option: &'static str,
        /// Its value.
        value: u64,
        /// The allowed values.
        allowed: Range<u64>,
    },
}
