//! Chunks: files with consecutive entries of a log. Unlike a segment, a chunk belongs to no node.

use std::ops::Range;

use anabranch_core::codec::{Put, Reader};
use anabranch_core::{Command, DecodeError, Stamp};
use anabranch_log::{Record, RecordKind};
use bytes::Bytes;

use crate::parts::Shared;

const VERSION: u8 = 1;
const BLANK: u8 = 1;
const COMMAND: u8 = 2;
const MEMBERSHIP: u8 = 3;
/// Command that finalizes.
const FINALIZE: u8 = 4;

/// Description of one chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Indexes of its entries.
    pub entries: Range<u64>,
    /// Size of its file, without encryption.
    pub bytes: u64,
    pub(crate) hash: blake3::Hash,
    /// Present if its file is among the [parts](crate::parts).
    pub(crate) shared: Option<Shared>,
}

impl Chunk {
    /// Encodes at least one record. Returns the description and the file.
    pub(crate) fn encode(records: &[Record]) -> (Self, Bytes) {
        let first = records[0].index;
        let mut out = Vec::with_capacity(records.iter().map(Record::stored_bytes).sum());
        out.put_byte(VERSION);
        out.put_varint(first);
        for (index, record) in (first..).zip(records) {
            assert_eq!(record.index, index, "a log has no gaps");
            out.put_byte(match record.kind {
                RecordKind::Blank => BLANK,
                RecordKind::Command if Command::finalizes(&record.payload).is_some() => FINALIZE,
                RecordKind::Command => COMMAND,
                RecordKind::Membership => MEMBERSHIP,
            });
            out.put_varint(record.term);
            out.put_varint(record.leader);
            out.put_slice_with_len(&record.payload);
        }
        let entries = first..first + records.len() as u64;
        (Self::of(entries, &out), out.into())
    }

    /// Describes a file.
    pub(crate) fn of(entries: Range<u64>, file: &[u8]) -> Self {
        Self { entries, bytes: file.len() as u64, hash: blake3::hash(file), shared: None }
    }

    /// Returns true if it is the copy of a part in the archive. Such a file is read back before a manifest names it.
    pub fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// Decodes the file of this chunk. The records share its bytes.
    pub(crate) fn decode(&self, file: Bytes) -> Result<Vec<Record>, DecodeError> {
        let mut reader = Reader::new(file);
        expect(&mut reader, "version of a chunk", VERSION.into())?;
        expect(&mut reader, "first entry of a chunk", self.entries.start)?;
        let records = self.entries.clone().map(|index| decode_record(&mut reader, index));
        let records = records.collect::<Result<_, _>>()?;
        reader.finish("chunk")?;
        Ok(records)
    }

    /// Returns the path within the backup. It contains the hash, so no chunk ever replaces a different one.
    pub(crate) fn file(&self) -> String {
        if let Some(shared) = self.shared {
            return shared.file(&self.hash);
        }
        format!("chunks/{:020}-{}.chunk", self.entries.start, &self.hash.to_hex()[..32])
    }
}

fn decode_record(reader: &mut Reader, index: u64) -> Result<Record, DecodeError> {
    let what = "kind of an entry";
    let kind = match reader.byte(what)? {
        BLANK => RecordKind::Blank,
        COMMAND | FINALIZE => RecordKind::Command,
        MEMBERSHIP => RecordKind::Membership,
        value => return Err(DecodeError::Invalid { what, value: value.into() }),
    };
    let term = reader.varint("term")?;
    let leader = reader.varint("leader")?;
    Ok(Record { index, term, leader, kind, payload: reader.slice("payload")? })
}

/// Reads a number that can have only one value.
pub(crate) fn expect(
    reader: &mut Reader,
    what: &'static str,
    expected: u64,
) -> Result<(), DecodeError> {
    let value = reader.varint(what)?;
    if value == expected { Ok(()) } else { Err(DecodeError::Invalid { what, value }) }
}

/// Returns the command of an entry, if it has one that can be decoded.
pub fn command_in(record: &Record) -> Option<Command> {
    (record.kind == RecordKind::Command).then(|| Command::decode(record.payload.clone()).ok())?
}

/// Returns the stamp of the newest event in an entry, if the entry has events.
pub fn newest_stamp(record: &Record) -> Option<Stamp> {
    command_in(record)?.bundles().iter().map(|placed| placed.bundle.stamp()).max()
}
