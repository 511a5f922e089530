//! Objects of format 3: a header, and the frames of consecutive records.

use std::ops::Range;

use anabranch_core::codec::Put;
use bytes::Bytes;

use crate::record::{self, Frame, Record};

const MAGIC: &[u8; 8] = b"ANABOBJ\x01";

/// Description of an object. Compaction may have changed its payloads, but none of this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Object {
    pub name: String,
    pub entries: Range<u64>,
    /// Hash of the payloads that it was created with. It tells another object of the same name apart.
    pub tag: u64,
}

impl Object {
    fn header(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        [self.entries.start, self.entries.end, self.tag]
            .into_iter()
            .for_each(|number| out.put_u64(number));
        out
    }

    #[cfg(test)]
    pub fn encode(&self, records: &[Record]) -> Bytes {
        let mut out = self.header();
        let seed = crc32c::crc32c(&out);
        for record in records {
            let offset = out.len() as u64;
            record::put_record(&mut out, seed, offset, record);
        }
        out.into()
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
