//! The directory of an index file: the part that every look-up needs.
//!
//! A file consists of a fixed header, the blocks of the tables, the pages of the filter, the terms, and the directory.
//! The directory holds the first key and the place of each block, and takes about a hundredth of the file.
//! The header contains the place and the checksum of the directory. Each block has its own checksum.
//!
//! The directory does not mention the terms: their footer is right before it. So releases that know no terms
//! read these files too. In their own files, the directory follows the filter.

use std::sync::Arc;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::{Origin, Seq, Stamp};
use bytes::Bytes;

use super::block::{BlockAt, FileTag, Output};
use super::filter;
use super::frontier::Frontier;
use super::place::BundlePlace;
use super::rows::SegmentRows;
use super::tables::{
    BundleBlock, EntryBlock, StreamBlock, StreamRow, write_bundles, write_entries, write_streams,
};
use super::terms::Terms;

const MAGIC: &[u8; 8] = b"ANABRIDX";
/// Version of the format, of [`super::rows::name_hash`] and of [`filter`].
const VERSION: u16 = 1;
/// Bytes of memory that are reserved for each event when a file is built. Real files need less.
const BYTES_AN_EVENT: usize = 8;
/// Flags in the footer of the terms.
pub(crate) const IS_BY_POSITION: u8 = 1;
pub(crate) const HAS_KEYS: u8 = 2;

pub(crate) const HEADER_BYTES: usize = 8 + 2 + 16 + 8 + 8 + 4 + 4 + 4 + 4;

/// The fixed beginning of an index file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) tag: FileTag,
    /// One past the last entry of the segment.
    pub(crate) end_entry: u64,
    /// Place of the directory, and its checksum.
    pub(crate) directory: BlockAt,
    pub(crate) directory_check: u32,
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        out.put(MAGIC);
        out.put_u16(VERSION);
        out.put(&self.tag.log_id);
        out.put_u64(self.tag.first_entry);
        out.put_u64(self.end_entry);
        self.directory.encode(&mut out);
        out.put_u32(self.directory_check);
        let check = self.tag.check(0, &out);
        out.put_u32(check);
        out
    }

    /// Reads a header. Returns `None` if it is damaged, or belongs to another version or another file.
    pub(crate) fn decode(bytes: Bytes, tag: FileTag) -> Option<Self> {
        let mut reader = Reader::new(bytes.clone());
        let magic: [u8; 8] = reader.array("magic").ok()?;
        let version = reader.u16("version").ok()?;
        let log_id = reader.array("log id").ok()?;
        let first_entry = reader.u64("first entry").ok()?;
        let end_entry = reader.u64("end entry").ok()?;
        let directory = BlockAt::decode(&mut reader).ok()?;
        let directory_check = reader.u32("directory check").ok()?;
        let check = reader.u32("header check").ok()?;
        let whole = check == tag.check(0, &bytes[..HEADER_BYTES - 4]);
        let ours = FileTag { log_id, first_entry } == tag;
        let known = magic == *MAGIC && version == VERSION;
        (whole && ours && known).then_some(Self { tag, end_entry, directory, directory_check })
    }
}

/// The first keys and the places of the blocks of an index file.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// The frontier before the segment's first entry, and after its last.
    pub(crate) start: Arc<Frontier>,
    pub(crate) end: Arc<Frontier>,
    pub(crate) entries: Vec<EntryBlock>,
    pub(crate) streams: Vec<StreamBlock>,
    /// Sorted by origin.
    pub(crate) bundles: Vec<(Origin, Vec<BundleBlock>)>,
    pub(crate) filter: Vec<BlockAt>,
    pub(crate) terms: Option<Terms>,
    /// True if the rows of each stream hash are known to be sorted by position too.
    pub(crate) is_by_position: bool,
    /// True if its terms include the retry keys.
    pub(crate) has_keys: bool,
    /// Estimate of its size in memory.
    pub(crate) bytes: usize,
}

/// Returns the bytes of an index file.
pub(crate) fn build_file(log_id: [u8; 16], rows: SegmentRows) -> Vec<u8> {
    let SegmentRows { start, end, entry_range, entries, mut streams, mut terms, bundles } = rows;
    let tag = FileTag { log_id, first_entry: entry_range.start };
    streams.sort_unstable();
    let mut file = Vec::with_capacity(HEADER_BYTES + streams.len() * BYTES_AN_EVENT);
    file.resize(HEADER_BYTES, 0);
    let entries = write_entries(&tag, &entries, &mut file);
    let blocks = write_streams(&tag, start.next_position, &streams, &mut file);
    let places = |(origin, places): (Origin, Vec<BundlePlace>)| {
        (origin, write_bundles(&tag, &places, &mut file))
    };
    let bundles = bundles.into_iter().map(places).collect();
    let filter = filter::build(&filter_keys(&streams, std::mem::take(&mut terms.hashes)));
    let filter = filter.iter().map(|page| tag.seal_block(&mut file, page)).collect();
    let is_by_position = streams.is_sorted_by_key(|row| (row.hash, row.position));
    let mut out = Output { tag, offset: 0, bytes: file };
    let mut footer = terms.write(&mut out);
    footer.put_byte(if is_by_position { HAS_KEYS | IS_BY_POSITION } else { HAS_KEYS });
    out.block(&footer);
    let mut file = out.bytes;
    let directory = Directory {
        start: start.into(),
        end: end.into(),
        entries,
        streams: blocks,
        bundles,
        filter,
        ..Directory::default()
    };
    let mut bytes = Vec::new();
    directory.encode(&mut bytes);
    let offset = u32::try_from(file.len()).expect("an index file is below 4 GiB");
    let header = Header {
        tag,
        end_entry: entry_range.end,
        directory: BlockAt { offset, len: bytes.len() as u32 },
        directory_check: tag.check(u64::from(offset), &bytes),
    };
    file.put(&bytes);
    file[..HEADER_BYTES].copy_from_slice(&header.encode());
    file
}

/// Returns an index file as release 0.2.0 has written it. That release reads no other bytes of a newer file.
#[cfg(test)]
pub(crate) fn without_terms(file: &[u8]) -> Vec<u8> {
    let mut reader = Reader::new(Bytes::copy_from_slice(&file[10..]));
    let tag = FileTag { log_id: reader.array("").unwrap(), first_entry: reader.u64("").unwrap() };
    let mut header = Header::decode(Bytes::copy_from_slice(file), tag).unwrap();
    let directory = &file[header.directory.offset as usize..];
    let filter = Directory::decode(Bytes::copy_from_slice(directory)).unwrap().filter;
    let end = filter.last().unwrap().range().end;
    header.directory.offset = end as u32;
    header.directory_check = tag.check(end, directory);
    [&header.encode(), &file[HEADER_BYTES..end as usize], directory].concat()
}

/// Returns the distinct keys of all names that the filter must know: the streams in `streams`, which are
/// sorted, and the other `names`.
fn filter_keys(streams: &[StreamRow], mut names: Vec<u64>) -> Vec<u64> {
    names.sort_unstable();
    names.dedup();
    let mut keys = Vec::with_capacity(streams.len() + names.len());
    for row in streams {
        if keys.last() != Some(&row.hash) {
            keys.push(row.hash);
        }
    }
    let new = |name: &u64| streams.binary_search_by_key(name, |row| row.hash).is_err();
    keys.extend(names.into_iter().filter(new));
    keys
}

impl Directory {
    fn encode(&self, out: &mut Vec<u8>) {
        self.start.encode(out);
        self.end.encode(out);
        out.put_varint(self.entries.len() as u64);
        for block in &self.entries {
            out.put_varint(block.entry);
            out.put_varint(block.position);
            out.put_u64(block.time_max.0);
            block.at.encode(out);
        }
        out.put_varint(self.streams.len() as u64);
        for block in &self.streams {
            out.put_u64(block.first.hash);
            out.put_varint(block.first.revision);
            out.put_varint(block.first.position);
            block.at.encode(out);
        }
        out.put_varint(self.bundles.len() as u64);
        for (origin, blocks) in &self.bundles {
            origin.encode(out);
            out.put_varint(blocks.len() as u64);
            for block in blocks {
                out.put_varint(block.first.0);
                block.at.encode(out);
            }
        }
        out.put_varint(self.filter.len() as u64);
        self.filter.iter().for_each(|at| at.encode(out));
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let r = &mut reader;
        let directory = Self {
            bytes: 512 + 3 * r.remaining(),
            terms: None,
            is_by_position: false,
            has_keys: false,
            start: Frontier::decode(r)?.into(),
            end: Frontier::decode(r)?.into(),
            entries: list(r, "entry blocks", 18, |r| {
                let entry = r.varint("entry")?;
                let position = r.varint("position")?;
                let time_max = Stamp(r.u64("time")?);
                Ok(EntryBlock { entry, position, time_max, at: BlockAt::decode(r)? })
            })?,
            streams: list(r, "stream blocks", 18, |r| {
                let hash = r.u64("stream hash")?;
                let revision = r.varint("revision")?;
                let position = r.varint("position")?;
                let first = StreamRow { hash, revision, position };
                Ok(StreamBlock { first, at: BlockAt::decode(r)? })
            })?,
            bundles: list(r, "origins", Origin::ENCODED_MIN + 1, |r| {
                let origin = Origin::decode(r)?;
                let blocks = list(r, "bundle blocks", 9, |r| {
                    Ok(BundleBlock { first: Seq(r.varint("seq")?), at: BlockAt::decode(r)? })
                })?;
                Ok((origin, blocks))
            })?,
            filter: list(r, "filter pages", 8, BlockAt::decode)?,
        };
        reader.finish("index directory")?;
        Ok(directory)
    }
}

fn list<T>(
    reader: &mut Reader,
    what: &'static str,
    each: usize,
    mut item: impl FnMut(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count(what, each)?;
    (0..count).map(|_| item(reader)).collect()
}
