//! Pointers: the files that take the place of archived segments in format 3.
//!
//! A pointer has the name and the header of its segment. In place of the first frame follows a mark that no frame can
//! begin with, so earlier releases refuse the log.

use std::io;

use anabranch_core::codec::{DecodeError, Put, Reader};
use bytes::Buf;

use super::object::Object;
use crate::disk::DiskFile;
use crate::record::{self, Frame, Record, RecordId, RecordKind};
use crate::segment::{HEADER_BYTES, SegmentId};

const MAGIC: &[u8; 8] = b"ANABPTR\x01";

/// Place of a segment's records in the archive.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pointer {
    /// One after the segment's last record.
    pub end: u64,
    /// Size that the segment had on the disk.
    pub bytes: u64,
    /// Objects with its records, in order. The first and the last may reach into the neighbours.
    pub objects: Vec<Object>,
    /// First record of each leader; commands lack their payload. Raft asks for these at every start.
    heads: Vec<Record>,
}

impl Pointer {
    /// Adds the next object, and those of its records that belong to the segment.
    #[cfg(test)]
    pub fn push<'a>(&mut self, object: Object, records: impl Iterator<Item = &'a Record>) {
        self.objects.push(object);
        for record in records {
            if self
                .heads
                .last()
                .is_none_or(|head| (head.term, head.leader) != (record.term, record.leader))
            {
                let payload =
                    if record.kind == RecordKind::Command { &[][..] } else { &record.payload };
                self.heads.push(Record { payload: payload.to_vec().into(), ..*record });
            }
            self.end = record.index + 1;
            self.bytes += record.stored_bytes() as u64;
        }
    }

    /// Returns the object with one of the segment's records.
    pub fn object_of(&self, index: u64) -> &Object {
        &self.objects[self.objects.partition_point(|object| object.entries.end <= index)]
    }

    /// Returns the identity of one of the segment's records.
    pub fn id_of(&self, index: u64) -> RecordId {
        RecordId {
            index,
            ..self.heads[self.heads.partition_point(|head| head.index <= index) - 1].id()
        }
    }

    /// Returns a record, if the pointer itself has all of it.
    pub fn kept(&self, index: u64) -> Option<&Record> {
        self.heads.iter().find(|head| head.index == index && head.kind != RecordKind::Command)
    }

    /// Returns the whole file.
    pub fn encode(&self, id: SegmentId) -> Vec<u8> {
        let mut out = id.header();
        out.put(MAGIC);
        [self.end, self.bytes, self.objects.len() as u64]
            .into_iter()
            .for_each(|number| out.put_varint(number));
        for Object { name, entries, tag } in &self.objects {
            out.put_slice_with_len(name.as_bytes());
            [entries.start, entries.end, *tag].into_iter().for_each(|number| out.put_u64(number));
        }
        self.heads.iter().for_each(|head| record::put_record(&mut out, 0, 0, head));
        out.put_u32(crc32c::crc32c_append(id.seed(), &out[HEADER_BYTES as usize..]));
        out
    }

    /// Reads the file of a segment. Returns `None` unless it is a whole pointer.
    pub fn read(file: &dyn DiskFile, id: SegmentId) -> io::Result<Option<Self>> {
        let len = file.len()?.saturating_sub(HEADER_BYTES) as usize;
        let mut bytes = vec![0; len.min(MAGIC.len())];
        file.read_exact_at(HEADER_BYTES, &mut bytes)?;
        if bytes != MAGIC {
            return Ok(None);
        }
        bytes.resize(len, 0);
        file.read_exact_at(HEADER_BYTES, &mut bytes)?;
        let checksum = bytes.split_off(len - 4);
        let is_whole = checksum == crc32c::crc32c_append(id.seed(), &bytes).to_le_bytes();
        Ok(Self::decode(Reader::new(bytes.into())).ok().filter(|_| is_whole))
    }

    fn decode(mut reader: Reader) -> Result<Self, DecodeError> {
        reader.take("mark", MAGIC.len())?;
        let mut pointer =
            Self { end: reader.varint("end")?, bytes: reader.varint("size")?, ..Self::default() };
        for _ in 0..reader.count("objects", 25)? {
            let name = reader.text("name")?.to_string();
            pointer.objects.push(Object {
                name,
                entries: reader.u64("start")?..reader.u64("end")?,
                tag: reader.u64("tag")?,
            });
        }
        let mut rest = reader.rest();
        while let Ok((Frame::Record(head), len)) = record::parse(0, 0, &rest) {
            pointer.heads.push(head);
            rest.advance(len);
        }
        Ok(pointer)
    }
}
