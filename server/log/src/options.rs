//! Settings of a log.

use std::ops::Range;

use crate::archive::ArchiveOptions;
use crate::error::OpenError;
use crate::record::{PAYLOAD_MAX, RECORD_OVERHEAD};

/// Settings of a log. Only [`log_id`](Self::log_id) must be the same each time the log is opened.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// Id of the log. It is part of every checksum, so that a file of another log is never accepted as one of
    /// this log.
    pub log_id: [u8; 16],
    /// Size at which a segment is sealed, in bytes. A segment only grows beyond it if it holds a single,
    /// larger record.
    pub segment_bytes: u64,
    /// Bytes of durable records that stay in memory for readers at the end of the log.
    pub cache_bytes: usize,
    /// Limit on the bytes that wait to be written.
    pub queue_bytes: usize,
    /// Bytes reserved for when the disk is full, see [`Room`](crate::log::Room). 0 reserves nothing.
    pub reserve_bytes: u64,
    /// True to let small batches overwrite zeroes that were written ahead, so that they sync faster.
    ///
    /// If false, no place in a segment ever gets a second content, as a stream cipher requires. A new segment then begins
    /// after each cut, and after each start, because the folder may have been set back.
    pub zeroes_ahead: bool,
    /// True if the log's [`Compressor`](crate::compressed::Compressor) works. Compressed segments are read either way.
    pub compress: bool,
    /// Largest payload of a record, in bytes.
    pub max_record_bytes: usize,
    /// Place for old segments. A log that has moved some there cannot be opened without it.
    pub archive: Option<ArchiveOptions>,
}

impl LogOptions {
    /// Returns the defaults for the log with this id.
    pub fn new(log_id: [u8; 16]) -> Self {
        Self {
            log_id,
            segment_bytes: 64 * 1024 * 1024,
            cache_bytes: 64 * 1024 * 1024,
            queue_bytes: 64 * 1024 * 1024,
            reserve_bytes: 8 * 1024 * 1024,
            zeroes_ahead: true,
            compress: true,
            archive: None,
            max_record_bytes: 32 * 1024 * 1024,
        }
    }

    /// Checks the values against the limits of the file format.
    ///
    /// # Errors
    /// [`OpenError::Options`] names the first value that is out of bounds.
    pub fn check(&self) -> Result<(), OpenError> {
        // Offsets in a segment have 32 bits, and one record may exceed the segment's limit.
        within("segment_bytes", self.segment_bytes, 256..1024 * 1024 * 1024)?;
        within("max_record_bytes", self.max_record_bytes as u64, 1..PAYLOAD_MAX as u64 + 1)
    }
}

const _: () = assert!(1024 * 1024 * 1024 + PAYLOAD_MAX + RECORD_OVERHEAD < u32::MAX as usize);

fn within(option: &'static str, value: u64, allowed: Range<u64>) -> Result<(), OpenError> {
    if allowed.contains(&value) {
        Ok(())
    } else {
        Err(OpenError::Options { option, value, allowed })
    }
}
