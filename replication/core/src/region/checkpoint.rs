//! Checkpoints: the state of a region as bytes. With one, a node that starts need not apply the log
//! from its beginning.
//!
//! A checkpoint is derived from the log. If it is missing, old or unreadable, the start takes
//! longer, but no data is lost.

use bytes::Bytes;

use super::finality::Final;
use super::requests::Requests;
use super::signatures::Signatures;
use super::streams::{Listing, StoredHead, Streams};
use super::versions::Versions;
use super::{Identity, OriginHead, Region};
use crate::atlas::access::{self, Access};
use crate::atlas::members::Members;
use crate::bundle::Chain;
use crate::class::Homes;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::digest::Digest;
use crate::fingerprint::Buckets;
use crate::format::Format;
use crate::groups::Groups;
use crate::id::{Incarnation, Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::residency::Rules;
use crate::retention::Retention;
use crate::rights::Rights;
use crate::stamp::Stamp;
use crate::twins::Twins;

/// Version of the encoding. The base of every snapshot has it too, so a later one must be read beside it.
const VERSION: u8 = 11;

/// Flags of the optional parts.
const HAS_ACCESS: u8 = 1;
const HAS_RESIDENCY: u8 = 2;
const HAS_MARKED_RIGHTS: u8 = 4;
const HAS_TWINS: u8 = 8;

/// Bytes of streams after which a new part begins.
const PART_BYTES: usize = 1024 * 1024;

/// Copy of the state at one moment. It can be encoded while the region applies further commands.
/// The time to take it does not depend on the number of streams.
#[derive(Debug)]
pub struct Snapshot {
    before_streams: Vec<u8>,
    streams: Listing,
    are_apart: bool,
    after_streams: Vec<u8>,
    retention: Retention,
    /// Part that is there if the log has the stream of access.
    access: Option<Access>,
    residency: Option<Rules>,
    marked_rights: Option<Vec<u8>>,
    twins: Option<Vec<u8>>,
    signatures: Signatures,
}

impl Snapshot {
    /// Returns the heads, if they are apart. The caller must store them: the encoded state lacks them.
    pub fn heads_apart(&self) -> Option<&Listing> {
        self.are_apart.then_some(&self.streams)
    }

    /// Encodes the state in parts, which are to be put one after the other.
    pub fn encode(mut self) -> Vec<Bytes> {
        let mut parts: Vec<Bytes> = Vec::new();
        let mut part = self.before_streams;
        let table = self.streams.whole_table().filter(|_| !self.are_apart);
        for (stream, head) in table.into_iter().flat_map(|rows| rows.iter()) {
            if part.len() >= PART_BYTES {
                let next = Vec::with_capacity(PART_BYTES + PART_BYTES / 16);
                parts.push(std::mem::replace(&mut part, next).into());
            }
            part.put_slice_with_len(stream.as_bytes());
            head.encode(&mut part);
        }
        self.retention.encode(&mut self.after_streams);
        let access = self.access.as_ref().map_or(0, |_| HAS_ACCESS);
        let residency = self.residency.as_ref().map_or(0, |_| HAS_RESIDENCY);
        let rights = self.marked_rights.as_ref().map_or(0, |_| HAS_MARKED_RIGHTS);
        let twins = self.twins.as_ref().map_or(0, |_| HAS_TWINS);
        self.after_streams.put_byte(access | residency | rights | twins);
        self.access.iter().for_each(|access| access.encode(&mut self.after_streams));
        self.residency.iter().for_each(|rules| rules.encode(&mut self.after_streams));
        self.marked_rights.iter().for_each(|rights| self.after_streams.put(rights));
        self.twins.iter().for_each(|twins| self.after_streams.put(twins));
        self.signatures.encode(&mut self.after_streams);
        parts.extend([part.into(), self.after_streams.into()]);
        parts
    }
}

impl Region {
    /// Takes a copy of the present state. The heads are apart if they do not fit in one table.
    pub fn snapshot(&self) -> Snapshot {
        let streams = self.listing();
        let are_apart = streams.whole_table().is_none();
        self.snapshot_with(streams, are_apart)
    }

    /// Takes a copy of the present state whose heads are apart, however few they are.
    pub fn snapshot_apart(&self) -> Snapshot {
        self.snapshot_with(self.listing(), true)
    }

    fn snapshot_with(&self, streams: Listing, are_apart: bool) -> Snapshot {
        let mut before_streams = Vec::with_capacity(4096);
        let residency = (!self.residency.is_empty()).then(|| self.residency.clone());
        let marked_rights = self.rights.encode_marked();
        before_streams.put(&[VERSION, self.format.0]);
        self.encode_identity(&mut before_streams);
        before_streams.put_u64(self.position);
        before_streams.put_u64(self.last_stamp.0);
        self.encode_origins(&mut before_streams);
        before_streams.put_byte(are_apart.into());
        before_streams.put_varint(self.streams.len());
        if are_apart {
            self.buckets.encode(&mut before_streams);
        }
        let mut after_streams = Vec::with_capacity(4096);
        self.requests.encode(&mut after_streams);
        self.homes.encode(&mut after_streams);
        self.rights.encode(&mut after_streams);
        self.versions.encode(&mut after_streams);
        self.groups.encode(&mut after_streams);
        self.members.encode(&mut after_streams);
        after_streams.put_u64(self.watermark.0);
        after_streams.put_u32(self.settled);
        after_streams.put_byte(self.left_off.is_some().into());
        self.left_off.iter().for_each(|end| end.encode(&mut after_streams));
        after_streams.put_varint(self.final_earlier.len() as u64);
        for Final { watermark, safe } in &*self.final_earlier {
            after_streams.put_u64(watermark.0);
            safe.encode(&mut after_streams);
        }
        // A state whose heads are apart can be encoded again without them.
        let has_access = if are_apart {
            self.access.began().is_some()
        } else {
            self.stream(access::STREAM).is_some()
        };
        let mut twins = (!self.twins.is_empty()).then(Vec::new);
        twins.iter_mut().for_each(|out| self.twins.encode(out));
        Snapshot {
            before_streams,
            streams,
            are_apart,
            after_streams,
            retention: self.retention.clone(),
            access: has_access.then(|| self.access.clone()),
            residency,
            marked_rights,
            twins,
            signatures: self.signatures.clone(),
        }
    }

    /// Encodes the whole present state in one piece. See [`Snapshot::encode`].
    pub fn encode_checkpoint(&self) -> Bytes {
        self.snapshot().encode().concat().into()
    }

    /// Reads what [`encode_checkpoint`](Self::encode_checkpoint) wrote. If the heads are apart, call
    /// [`use_stored_heads`](Self::use_stored_heads) next.
    ///
    /// # Errors
    /// Any [`DecodeError`]. Delete the checkpoint then, and apply the log from its beginning.
    pub fn decode_checkpoint(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.byte("checkpoint version")?;
        if version != VERSION {
            return Err(DecodeError::Invalid { what: "checkpoint version", value: version.into() });
        }
        let mut region = Self::new();
        region.format = Format(reader.byte("format")?);
        region.decode_identity(&mut reader)?;
        region.position = reader.u64("position")?;
        region.last_stamp = Stamp(reader.u64("last stamp")?);
        region.decode_origins(&mut reader)?;
        region.decode_streams(&mut reader)?;
        region.requests = Requests::decode(&mut reader, region.position)?;
        region.homes = Homes::decode(&mut reader)?;
        region.rights = Rights::decode(&mut reader)?;
        region.versions = Versions::decode(&mut reader)?;
        region.groups = Groups::decode(&mut reader)?;
        let founders = region.identity.as_ref().map(|identity| identity.founders.clone());
        let founders = founders.unwrap_or_default();
        region.members = Members::decode(founders, &mut reader)?;
        region.watermark = Stamp(reader.u64("watermark")?);
        region.settled = reader.u32("settled change")?;
        if reader.byte("renewal")? > 0 {
            region.left_off = Some(Digest::decode(&mut reader)?);
        }
        let earlier = (0..reader.count("final parts", 9)?).map(|_| {
            Ok(Final {
                watermark: Stamp(reader.u64("watermark")?),
                safe: Context::decode(&mut reader)?,
            })
        });
        region.final_earlier = earlier.collect::<Result<Vec<_>, DecodeError>>()?.into();
        region.retention = Retention::decode(&mut reader)?;
        let parts = reader.byte("optional parts")?;
        if parts & HAS_ACCESS != 0 {
            region.access = Access::decode(&mut reader)?;
        }
        if parts & HAS_RESIDENCY != 0 {
            region.residency = Rules::decode(&mut reader)?;
        }
        if parts & HAS_MARKED_RIGHTS != 0 {
            region.rights.decode_marked(&mut reader)?;
        }
        if parts & HAS_TWINS != 0 {
            region.twins = Twins::decode(&mut reader)?.into();
        }
        if planted::is(Bug::ResidencyNotInCheckpoint) {
            region.residency = Rules::default();
        }
        region.signatures = Signatures::decode(&mut reader)?;
        if planted::is(Bug::ProducersNotInCheckpoint) {
            region.requests = Default::default();
        }
        reader.finish("checkpoint")?;
        Ok(region)
    }

    fn encode_identity(&self, out: &mut Vec<u8>) {
        let Some(identity) = &self.identity else { return out.put_byte(0) };
        out.put_byte(1);
        out.put_varint(identity.shards.into());
        out.put_u128(identity.born.0);
        identity.origin.encode(out);
        out.put_varint(identity.founders.len() as u64);
        identity.founders.iter().for_each(|member| member.encode(out));
    }

    fn decode_identity(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let shards = match reader.byte("identity")? {
            0 => return Ok(()),
            1 => reader.shards()?,
            value => return Err(DecodeError::Invalid { what: "identity", value: value.into() }),
        };
        let born = Incarnation(reader.u128("first incarnation")?);
        let origin = Origin::decode(reader)?;
        let count = reader.count("members", 2)?;
        let founders = (0..count).map(|_| RegionName::decode(reader)).collect::<Result<_, _>>()?;
        self.identity = Some(Identity { origin, born, founders, shards });
        Ok(())
    }

    fn encode_origins(&self, out: &mut Vec<u8>) {
        out.put_varint(self.origins.len() as u64);
        for (origin, head) in &self.origins {
            origin.encode(out);
            out.put_u64(head.seq.0);
            out.put(&head.chain.0);
            out.put_u64(head.stamp.0);
        }
        out.put_varint(self.peers.len() as u64);
        self.peers.values().for_each(|digest| digest.encode(out));
    }

    fn decode_origins(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..reader.count("origins", Origin::ENCODED_MIN)? {
            let origin = Origin::decode(reader)?;
            let seq = Seq(reader.u64("seq")?);
            let chain = Chain(reader.array("chain")?);
            let stamp = Stamp(reader.u64("stamp")?);
            self.frontier.advance(&origin, seq);
            self.origins.insert(origin, OriginHead { seq, chain, stamp });
        }
        for _ in 0..reader.count("peers", Origin::ENCODED_MIN)? {
            let digest = Digest::decode(reader)?;
            self.peers.insert(digest.origin.clone(), digest);
        }
        Ok(())
    }

    fn decode_streams(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        if reader.byte("place of the heads")? > 0 {
            self.streams = Streams::spilled(reader.varint("streams")?, self.position);
            self.buckets = Buckets::decode(reader)?;
        } else {
            let add = |stream: &str, stored: &StoredHead| {
                self.buckets.add(stream, stored.head.fingerprint)
            };
            self.streams = Streams::decode(reader, add)?;
        }
        Ok(())
    }
}
