//! Objects with parts, and the names of all objects.
//!
//! ```text
//! REGION/disk-keys/                       links between disk keys
//! REGION/INCARNATION/shard-N/             objects of format 3
//!     BRANCH/manifests/NUMBER             a list of parts; empty once a later one has replaced it
//!     BRANCH/parts-GROUP/NUMBER-ID        the segment of a part, followed by its index file
//!     BRANCH/forked                       exists if another branch or incarnation may read these parts
//!     BRANCH/converted                    time from which no node has read an object of format 3
//!     BRANCH/grace                        longest time for which a writer wants replaced objects to stay
//!     BRANCH/copied                       time from which no node has read an object of another branch
//! ```

use std::io;
use std::ops::Range;
use std::sync::Arc;

use anabranch_core::Origin;
use anabranch_core::codec::{DecodeError, Put, Reader};
use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::keys::read_links;
use super::{Archive, DiskKeys, KeyId, MissingKey};
use crate::disk::DiskFile;

/// Number of manifests whose new parts share a folder. Looking for unused objects lists one such folder.
pub(crate) const GROUP: u64 = if cfg!(test) { 4 } else { 256 };
/// Bytes that a check downloads at a time.
const CHECK_BYTES: u64 = if cfg!(test) { 1_000 } else { 16 << 20 };

/// Kinds of a part's object. The last one needs format 6.
const ABSENT: u8 = 0;
const PLAIN: u8 = 1;
const ENCRYPTED: u8 = 2;

/// Name of a manifest in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestId {
    /// Origin that the log wrote under.
    pub life: Origin,
    /// Number of the branch, from 0. A log takes the next one if a copy of it has written to this one.
    pub branch: u64,
    /// Place in the branch, from 1 and without holes.
    pub number: u64,
}

impl ManifestId {
    /// Returns the folder of its branch.
    pub fn folder(&self) -> String {
        format!("{}/{}", self.folder_of_life(), self.branch)
    }

    pub(crate) fn folder_of_life(&self) -> String {
        let Origin { region, incarnation, shard } = &self.life;
        format!("{region}/{incarnation}/shard-{shard}")
    }

    /// Returns the folder of the parts that are uploaded for it.
    pub(crate) fn folder_of_parts(&self) -> String {
        format!("{}/parts-{:06}", self.folder(), self.number / GROUP)
    }

    pub(crate) fn name(&self) -> String {
        format!("{}/manifests/{:012}", self.folder(), self.number)
    }

    pub(crate) fn with_number(&self, number: u64) -> Self {
        Self { number, ..self.clone() }
    }

    pub(crate) fn has_branch_of(&self, other: &Self) -> bool {
        self.life == other.life && self.branch == other.branch
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.life.encode(out);
        out.put_varint(self.branch);
        out.put_varint(self.number);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            life: Origin::decode(reader)?,
            branch: reader.varint("branch")?,
            number: reader.varint("number of a manifest")?,
        })
    }
}

/// Description of the object with a part. No name is used twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartObject {
    /// Manifest that it was uploaded for.
    pub first_in: ManifestId,
    /// Random bytes that the checksums of the part depend on.
    pub id: [u8; 16],
    pub bytes: u64,
    /// Hash of the stored bytes, so that a check needs no key.
    pub hash: u64,
    /// Key that it is encrypted with. Each byte keeps its place, and the id is the salt.
    pub key: Option<KeyId>,
}

impl PartObject {
    pub fn of(first_in: ManifestId, id: [u8; 16], key: Option<KeyId>, stored: &[u8]) -> Self {
        Self { first_in, id, bytes: stored.len() as u64, hash: xxh3_64(stored), key }
    }

    pub fn name(&self) -> String {
        let id = u128::from_le_bytes(self.id);
        format!("{}/{:012}-{id:032x}", self.first_in.folder_of_parts(), self.first_in.number)
    }

    /// Returns the number of the manifest that an object in a folder of parts was uploaded for.
    pub fn number_in(file: &str) -> Option<u64> {
        file.split_once('-')?.0.parse().ok()
    }

    /// Reads a range from the store, without checking or decrypting its bytes.
    pub fn read(&self, store: &dyn Archive, range: Range<u64>) -> io::Result<Bytes> {
        let bytes = store.read(&self.name(), range.clone())?.ok_or_else(missing)?;
        if bytes.len() as u64 == range.end - range.start { Ok(bytes) } else { Err(damaged()) }
    }

    /// Checks that its key is known, or is in a link. The error is not that of a lost object.
    pub fn find_key(&self, store: &dyn Archive, keys: Option<&dyn DiskKeys>) -> io::Result<()> {
        let Some(key) = self.key else { return Ok(()) };
        if let Some(keys) = keys.filter(|keys| !keys.has(key)) {
            keys.learn(&read_links(store, &self.first_in.life.region).map_err(io::Error::other)?);
        }
        let is_known = keys.is_some_and(|keys| keys.has(key));
        if is_known { Ok(()) } else { Err(io::Error::other(MissingKey(key))) }
    }

    /// Returns the content of the stored bytes at an offset.
    pub fn decrypt(
        &self,
        store: &dyn Archive,
        keys: Option<&dyn DiskKeys>,
        offset: u64,
        stored: Bytes,
    ) -> io::Result<Bytes> {
        self.find_key(store, keys)?;
        let Some((keys, key)) = keys.zip(self.key) else { return Ok(stored) };
        let mut bytes = Vec::from(stored);
        keys.turn(key, &self.id, offset, &mut bytes).map_err(io::Error::other)?;
        Ok(bytes.into())
    }

    /// Checks that the store has an object of this name and size.
    pub fn look_for(&self, store: &dyn Archive) -> io::Result<()> {
        let size = store.size(&self.name())?.ok_or_else(missing)?;
        if size == self.bytes { Ok(()) } else { Err(damaged()) }
    }

    /// Returns all stored bytes, checked.
    pub fn download(&self, store: &dyn Archive) -> io::Result<Bytes> {
        let content = self.read(store, 0..self.bytes)?;
        if xxh3_64(&content) == self.hash { Ok(content) } else { Err(damaged()) }
    }

    /// Checks all bytes in the store.
    pub fn check(&self, store: &dyn Archive) -> io::Result<()> {
        self.look_for(store)?;
        if self.has_hash(store)? { Ok(()) } else { Err(damaged()) }
    }

    /// Returns true if the object is missing or damaged. A refusal of the store is an error.
    pub fn is_gone(&self, store: &dyn Archive) -> io::Result<bool> {
        Ok(store.size(&self.name())? != Some(self.bytes) || !self.has_hash(store)?)
    }

    fn has_hash(&self, store: &dyn Archive) -> io::Result<bool> {
        let mut hash = Xxh3::new();
        for start in (0..self.bytes).step_by(CHECK_BYTES as usize) {
            hash.update(&self.read(store, start..self.bytes.min(start + CHECK_BYTES))?);
        }
        Ok(hash.digest() == self.hash)
    }

    /// Encodes the object of a part, or that it has none.
    pub fn encode(object: Option<&Self>, out: &mut Vec<u8>) {
        let Some(Self { first_in, id, bytes, hash, key }) = object else {
            return out.put_byte(ABSENT);
        };
        out.put_byte(if key.is_some() { ENCRYPTED } else { PLAIN });
        first_in.encode(out);
        out.put(id);
        out.put_varint(*bytes);
        out.put_u64(*hash);
        if let Some(key) = key {
            out.put(&key.0);
        }
    }

    pub fn decode(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        let what = "kind of an object";
        let is_encrypted = match reader.byte(what)? {
            ABSENT => return Ok(None),
            PLAIN => false,
            ENCRYPTED => true,
            value => return Err(DecodeError::Invalid { what, value: value.into() }),
        };
        Ok(Some(Self {
            first_in: ManifestId::decode(reader)?,
            id: reader.array("id of an object")?,
            bytes: reader.varint("size of an object")?,
            hash: reader.u64("hash of an object")?,
            key: is_encrypted.then(|| reader.array("id of a key").map(KeyId)).transpose()?,
        }))
    }
}

pub(crate) fn missing() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is missing")
}

pub(crate) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is damaged")
}

/// Returns a file of `len` bytes that `read` gives, within that length.
pub(crate) fn file_of(
    len: u64,
    read: impl Fn(u64, &mut [u8]) -> io::Result<()> + Send + Sync + 'static,
) -> Arc<dyn DiskFile> {
    Arc::new(ReadOnly { len, read })
}

/// Returns a file with this content.
pub(crate) fn file_with(content: Bytes) -> Arc<dyn DiskFile> {
    file_of(content.len() as u64, move |offset, buf| {
        buf.copy_from_slice(&content[offset as usize..][..buf.len()]);
        Ok(())
    })
}

struct ReadOnly<F> {
    len: u64,
    read: F,
}

impl<F: Fn(u64, &mut [u8]) -> io::Result<()> + Send + Sync> DiskFile for ReadOnly<F> {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if offset.saturating_add(buf.len() as u64) > self.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        (self.read)(offset, buf)
    }
    fn write_all_at(&self, _: u64, _: &[&[u8]]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}
