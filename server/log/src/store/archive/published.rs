//! A manifest in the archive: the parts of a region, and what a node has to know before it uses them.

use anabranch_core::Context;
use anabranch_core::codec::{DecodeError, Put, Reader};
use bytes::Bytes;

use super::ArchiveError;
use crate::RecordId;
use crate::archive::ManifestId;
use crate::index::Frontier;
use crate::store::manifest::{Archived, Part, decode_parts, encode_parts};
use crate::store::{Store, StoreError};

const MAGIC: &[u8; 8] = b"ANABMAN\x01";

/// Content of a manifest in the archive.
#[derive(Debug, PartialEq, Eq)]
pub struct Published {
    pub(super) head: Archived,
    /// Last entry that its writer had applied. It is after all deletions that the parts reflect.
    pub(super) last: RecordId,
    /// The log's numbers at that entry, or shortly before it.
    pub(super) frontier: Frontier,
    pub(super) horizon: Context,
    /// For each origin, the last event that is not in a whole bundle.
    pub(super) purged: Context,
    /// Number of a manifest before which all are empty, and before which no upload has stayed without use.
    pub(super) swept: u64,
    /// At least one.
    pub(super) parts: Vec<Part>,
    pub(super) replaced: Vec<Replaced>,
}

/// An object of the same branch that an earlier manifest names, and that may not be removed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Replaced {
    pub(super) name: String,
    /// Number of the first manifest without it, and the time of that one in Unix milliseconds.
    pub(super) number: u64,
    pub(super) at_ms: u64,
}

impl Published {
    /// Returns its name.
    pub fn id(&self) -> &ManifestId {
        &self.head.id
    }

    /// Returns a cut of the global order that covers all gaps in its parts.
    pub fn horizon(&self) -> &Context {
        &self.horizon
    }

    pub(super) fn end(&self) -> &Frontier {
        &self.parts[self.parts.len() - 1].end
    }

    /// Returns true if none of its parts lies in the folder of an earlier branch or incarnation.
    pub fn has_only_own_objects(&self) -> bool {
        let mut objects = self.parts.iter().filter_map(|part| part.object.as_ref());
        objects.all(|object| object.first_in.has_branch_of(self.id()))
    }

    /// Returns true if it has the object of a part.
    pub(super) fn names(&self, part: &Part) -> bool {
        let start = |part: &Part| part.positions().start;
        let found = self.parts.binary_search_by_key(&start(part), start);
        found.is_ok_and(|nth| self.parts[nth].object == part.object)
    }

    /// Returns true if its writer had applied a beginning of the store's log. A copy of the disks may use the same terms
    /// again, so the chain hashes are compared too.
    pub(super) fn is_of(&self, store: &Store, applied: u64) -> Result<bool, StoreError> {
        if store.manifest_id().as_ref() == Some(self.id()) {
            return Ok(true);
        }
        if applied < self.last.index
            || store.id_of(self.last.index)?.is_some_and(|id| id != self.last)
        {
            return Ok(false);
        }
        let unpurged = self.frontier.held().beyond(&store.purged());
        for (origin, seq) in unpurged.iter() {
            let places = store.reading(|parts| parts.bundles_of(origin, seq, 1))?;
            let chain = self.frontier.head(origin).chain;
            if places.first().is_none_or(|place| (place.last, place.chain) != (seq, chain)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        self.head.encode(&mut out);
        let RecordId { index, term, leader } = self.last;
        for number in [index, term, leader, self.swept] {
            out.put_varint(number);
        }
        self.frontier.encode(&mut out);
        self.horizon.encode(&mut out);
        self.purged.encode(&mut out);
        encode_parts(&self.parts, &mut out);
        for Replaced { name, number, at_ms } in &self.replaced {
            out.put_slice_with_len(name.as_bytes());
            out.put_varint(*number);
            out.put_varint(*at_ms);
        }
        out.put(&crc32c::crc32c(&out).to_le_bytes());
        out.into()
    }

    /// Decodes the object of the manifest `id`.
    pub(super) fn decode(mut bytes: Bytes, id: &ManifestId) -> Result<Self, ArchiveError> {
        let damaged = || ArchiveError::Damaged { object: id.name() };
        let check = bytes.split_off(bytes.len().saturating_sub(4));
        if bytes.len() < MAGIC.len() || check[..] != crc32c::crc32c(&bytes).to_le_bytes() {
            return Err(damaged());
        }
        if !bytes.starts_with(MAGIC) {
            return Err(ArchiveError::Unknown { object: id.name() });
        }
        let fits = |it: &Self| {
            it.id() == id && !it.parts.is_empty() && it.parts.iter().all(Part::is_archived)
        };
        Self::read(&mut Reader::new(bytes.slice(MAGIC.len()..)))
            .ok()
            .filter(fits)
            .ok_or_else(damaged)
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut published = Self {
            head: Archived::decode(reader)?,
            last: RecordId {
                index: reader.varint("index")?,
                term: reader.varint("term")?,
                leader: reader.varint("leader")?,
            },
            swept: reader.varint("swept manifests")?,
            frontier: Frontier::decode(reader)?,
            horizon: Context::decode(reader)?,
            purged: Context::decode(reader)?,
            parts: decode_parts(reader)?,
            replaced: Vec::new(),
        };
        while !reader.is_empty() {
            published.replaced.push(Replaced {
                name: reader.text("name of an object")?.to_string(),
                number: reader.varint("number of a manifest")?,
                at_ms: reader.varint("time of a manifest")?,
            });
        }
        Ok(published)
    }
}

impl Store {
    /// Returns the id of the last entry that is applied.
    pub(super) fn last_applied(&self) -> Result<RecordId, StoreError> {
        let entry = self.index().end_entry().saturating_sub(1);
        self.id_of(entry)?.ok_or(StoreError::NoCommand { entry })
    }

    /// Returns the id of an applied entry, unless the snapshot has replaced a later one too.
    pub(super) fn id_of(&self, entry: u64) -> Result<Option<RecordId>, StoreError> {
        let parts = self.parts();
        if let Some(last) = parts.snapshot().map(|it| it.last).filter(|last| entry <= last.index) {
            return Ok((entry == last.index).then_some(last));
        }
        let record = parts.live().log.read(entry..entry + 1, 0)?.pop();
        Ok(Some(record.ok_or(StoreError::NoCommand { entry })?.id()))
    }
}
