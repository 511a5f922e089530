//! The manifest: the one file that says what a backup holds.

use std::fmt;

use anabranch_core::codec::{Put, Reader};
use anabranch_core::{Command, DecodeError, RegionName, Stamp};
use anabranch_log::Record;
use anabranch_log::archive::KeyId;
use bytes::Bytes;

use crate::Error;
use crate::chunk::{Chunk, command_in, expect};
use crate::pages::PAGE_CHUNKS;
use crate::parts::Shared;
use crate::snapshot::Snapshot;

pub(crate) const FILE: &str = "manifest";
const VERSION: u8 = 1;
/// Version of a manifest that has pages.
const PAGED: u8 = 2;
/// Version of a manifest that begins with a snapshot. It may have pages too.
const FROM_SNAPSHOT: u8 = 3;
/// Version of a manifest whose snapshot has shared files.
const WITH_PARTS: u8 = 4;
/// Stands before the id of a disk key, which one of the other versions follows.
const ENCRYPTED: u8 = 5;
/// Stands in the place of a chunk's end, before the name of a shared file.
const SHARED: u64 = 0;

/// Owner of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of the region.
    pub region: RegionName,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "region {} of cluster {}", self.region, self.cluster)
    }
}

/// Entry by which a log is recognised. The default stands for no entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Anchor {
    /// Index of the entry.
    pub index: u64,
    /// Hash of its content.
    pub hash: [u8; 32],
}

impl Anchor {
    /// Hashes the parts of an entry that never change. Chain hashes stand for events, which may be deleted.
    pub fn of(record: &Record) -> Self {
        let mut parts = Vec::new();
        parts.put_u64(record.term);
        parts.put_u64(record.leader);
        match command_in(record).filter(|command| !command.bundles().is_empty()) {
            Some(command) => {
                command.bundles().iter().for_each(|placed| parts.put(&placed.bundle.chain().0))
            }
            None => parts.put(&record.payload),
        }
        Self { index: record.index, hash: blake3::hash(&parts).into() }
    }

    /// Reads the index as a varint, and then the hash.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { index: reader.varint("index of an anchor")?, hash: reader.array("anchor")? })
    }
}

/// Content of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Owner of the log.
    pub owner: Owner,
    /// Stamp of the newest event; [`Stamp::ZERO`] if there is none.
    pub newest: Stamp,
    /// Chunks in order, from entry 1 on and without gaps.
    pub chunks: Vec<Chunk>,
    /// The entry that began the newest life, the last entry with events, and the last entry. The last one alone
    /// is not enough: a log that was rebuilt or set back uses the same terms again.
    pub(crate) anchors: [Anchor; 3],
    /// Hashes of the pages that list the first chunks.
    pub(crate) pages: Vec<blake3::Hash>,
    pub(crate) snapshot: Option<Snapshot>,
    /// Disk key of the newest chunks. With the links, it opens all of them.
    pub(crate) key: Option<KeyId>,
}

impl Manifest {
    pub(crate) fn new(owner: Owner) -> Self {
        Self {
            owner,
            newest: Stamp::ZERO,
            chunks: Vec::new(),
            anchors: Default::default(),
            pages: Vec::new(),
            snapshot: None,
            key: None,
        }
    }

    /// Returns the index after the last entry.
    pub fn end(&self) -> u64 {
        self.chunks.last().map_or(1, |chunk| chunk.entries.end)
    }

    /// Returns the first entry that a log must keep to continue the backup. Without a snapshot, only a shared command
    /// proves that it is the same log.
    pub fn first_needed(&self) -> u64 {
        let [life, events, _] = self.anchors;
        if self.snapshot.is_some() { self.end() } else { life.index.max(events.index) }
    }

    /// Returns the chunks from the one at `first` on: those of the snapshot, and those with entries.
    pub fn parts(&self, first: usize) -> (&[Chunk], &[Chunk]) {
        let of_snapshot = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.chunks);
        self.chunks[first..].split_at(of_snapshot.clamp(first, self.chunks.len()) - first)
    }

    /// Returns the stamp of the snapshot's newest event, if the backup begins with one.
    pub fn begins_at(&self) -> Option<Stamp> {
        self.snapshot.as_ref().map(|snapshot| snapshot.newest)
    }

    /// Returns the size of all chunks.
    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes).sum()
    }

    /// Checks that the backup belongs to this owner.
    ///
    /// # Errors
    /// [`Error::Foreign`].
    pub fn check_owner(&self, expected: &Owner) -> Result<(), Error> {
        if self.owner == *expected {
            return Ok(());
        }
        Err(Error::Foreign { found: self.owner.clone(), expected: expected.clone() })
    }

    /// Adds the chunk that holds these records.
    pub(crate) fn push(&mut self, chunk: Chunk, records: &[Record]) {
        assert_eq!(chunk.entries.start, self.end(), "a backup has no gaps");
        self.chunks.push(chunk);
        let mut life = None;
        let mut events = None;
        for record in records {
            let Some(command) = command_in(record) else { continue };
            if matches!(command, Command::Genesis { .. } | Command::Renew { .. }) {
                life = Some(record);
            }
            for placed in command.bundles() {
                self.newest = self.newest.max(placed.bundle.stamp());
                events = Some(record);
            }
        }
        for (anchor, newer) in self.anchors.iter_mut().zip([life, events, records.last()]) {
            *anchor = newer.map_or(*anchor, Anchor::of);
        }
    }

    /// Returns the chunks that are in no page.
    pub(crate) fn unpaged(&self) -> &[Chunk] {
        &self.chunks[self.pages.len() * PAGE_CHUNKS..]
    }

    /// Encodes the manifest, followed by the hash of these bytes.
    pub(crate) fn encode(&self) -> Bytes {
        let version = match self.snapshot {
            Some(_) if self.parts(0).0.iter().any(Chunk::is_shared) => WITH_PARTS,
            Some(_) => FROM_SNAPSHOT,
            None if self.pages.is_empty() => VERSION,
            None => PAGED,
        };
        let mut out = self.key.map(|key| [&[ENCRYPTED][..], &key.0].concat()).unwrap_or_default();
        out.put_byte(version);
        out.put_slice_with_len(self.owner.cluster.as_bytes());
        self.owner.region.encode(&mut out);
        out.put_u64(self.newest.0);
        for anchor in &self.anchors {
            out.put_varint(anchor.index);
            out.put(&anchor.hash);
        }
        self.snapshot.iter().for_each(|snapshot| snapshot.encode(&mut out));
        if version >= PAGED {
            out.put_varint(self.pages.len() as u64);
            self.pages.iter().for_each(|hash| out.put(hash.as_bytes()));
        }
        put_chunks(&mut out, self.unpaged());
        let hash = blake3::hash(&out);
        out.put(hash.as_bytes());
        out.into()
    }

    /// Decodes the file. The chunks of its pages are still missing then.
    pub(crate) fn decode(mut file: Bytes) -> Result<Self, Error> {
        let hash = file.split_off(file.len().saturating_sub(blake3::OUT_LEN));
        if blake3::hash(&file) != *hash {
            return Err(Error::Damaged { file: FILE.to_owned() });
        }
        let key = file.strip_prefix(&[ENCRYPTED]).and_then(<[u8]>::first_chunk).copied().map(KeyId);
        let file = file.slice(key.map_or(0, |key| 1 + key.0.len())..);
        let version = file.first().map_or(VERSION, |byte| (*byte).clamp(VERSION, WITH_PARTS));
        let mut reader = Reader::new(file);
        expect(&mut reader, "version of the manifest", version.into())?;
        let cluster = reader.text("cluster")?.to_string();
        let mut manifest = Self::new(Owner { cluster, region: RegionName::decode(&mut reader)? });
        manifest.key = key;
        manifest.newest = Stamp(reader.u64("newest stamp")?);
        for anchor in &mut manifest.anchors {
            *anchor = Anchor::decode(&mut reader)?;
        }
        if version >= FROM_SNAPSHOT {
            manifest.snapshot = Some(Snapshot::decode(&mut reader)?);
        }
        if version >= PAGED {
            for _ in 0..reader.count("pages", blake3::OUT_LEN)? {
                manifest.pages.push(reader.array("hash of a page")?.into());
            }
        }
        read_chunks(&mut reader, &mut manifest.chunks)?;
        reader.finish("manifest")?;
        Ok(manifest)
    }
}

pub(crate) fn put_chunks(out: &mut Vec<u8>, chunks: &[Chunk]) {
    out.put_varint(chunks.len() as u64);
    for chunk in chunks {
        if let Some(Shared { generation, id }) = chunk.shared {
            out.put_varint(SHARED);
            out.put_u32(generation);
            out.put_u128(id);
        }
        out.put_varint(chunk.entries.end);
        out.put_varint(chunk.bytes);
        out.put(chunk.hash.as_bytes());
    }
}

/// Reads a list that continues `chunks`.
pub(crate) fn read_chunks(reader: &mut Reader, chunks: &mut Vec<Chunk>) -> Result<(), DecodeError> {
    for _ in 0..reader.count("chunks", blake3::OUT_LEN)? {
        let first = chunks.last().map_or(1, |chunk| chunk.entries.end);
        let (mut end, mut shared) = (reader.varint("end of a chunk")?, None);
        if end == SHARED {
            shared =
                Some(Shared { generation: reader.u32("generation")?, id: reader.u128("part")? });
            end = reader.varint("end of a chunk")?;
        }
        chunks.push(Chunk {
            entries: first..end,
            shared,
            bytes: reader.varint("size of a chunk")?,
            hash: reader.array("hash of a chunk")?.into(),
        });
    }
    Ok(())
}
