//! Objects: a header, and the frames of consecutive records.

use std::ops::Range;

use anabranch_core::codec::{Put, Reader};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::record::{self, Frame, Record};

const MAGIC: &[u8; 8] = b"ANABOBJ\x01";

/// Description of an object. Compaction changes its payloads, but none of this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Object {
    pub name: String,
    pub entries: Range<u64>,
    /// Hash of the payloads that it was created with. It tells another object of the same name apart.
    pub tag: u64,
}

impl Object {
    /// Describes a new object with these records, at least one.
    pub fn of(name: String, records: &[Record]) -> Self {
        let tag = records.iter().fold(0, |hash, record| xxh3_64_with_seed(&record.payload, hash));
        Self { name, entries: records[0].index..records[0].index + records.len() as u64, tag }
    }

    fn header(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        [self.entries.start, self.entries.end, self.tag]
            .into_iter()
            .for_each(|number| out.put_u64(number));
        out
    }

    pub fn encode(&self, records: &[Record]) -> Bytes {
        let mut out = self.header();
        let seed = crc32c::crc32c(&out);
        for record in records {
            let offset = out.len() as u64;
            record::put_record(&mut out, seed, offset, record);
        }
        out.into()
    }

    /// Reads the header of an object. Only [`decode`](Self::decode) finds out if it is damaged.
    pub fn found(name: String, bytes: Bytes) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let [_magic, start, end, tag] = std::array::from_fn(|_| reader.u64("header").ok());
        Some(Self { name, entries: start?..end?, tag: tag? })
            .filter(|object| !object.entries.is_empty())
    }

    /// Returns the records, unless the bytes are damaged or belong to another object.
    pub fn decode(&self, bytes: &Bytes) -> Option<Vec<Record>> {
        let header = self.header();
        let seed = crc32c::crc32c(&header);
        let mut offset = bytes.starts_with(&header).then_some(header.len())?;
        let next = |index| {
            let (Frame::Record(record), len) =
                record::parse(seed, offset as u64, &bytes.slice(offset..)).ok()?
            else {
                return None;
            };
            offset += len;
            (record.index == index).then_some(record)
        };
        self.entries.clone().map(next).collect()
    }
}
