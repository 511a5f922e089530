//! Checkpoints: the state of a region as bytes. With one, a node that starts need not apply the log
//! from its beginning.
//!
//! A checkpoint is derived from the log. If it is missing, old or unreadable, the start takes
//! longer, but no data is lost.

use bytes::Bytes;

use super::finality::Final;
use super::requests::Requests;
use super::signatures::Signatures;
use super::streams::{Head, Rows};
use super::versions::Versions;
use super::{Identity, OriginHead, Region};
use crate::atlas::access::{self, Access};
use crate::atlas::members::Members;
use crate::bundle::Chain;
use crate::class::Homes;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::digest::Digest;
use crate::fingerprint::Fingerprint;
use crate::format::Format;
use crate::groups::Groups;
use crate::id::{Incarnation, Origin, RegionName, Seq};
use crate::planted::{self, Bug};
use crate::retention::Retention;
use crate::rights::Rights;
use crate::stamp::Stamp;

/// Version of the format. Earlier ones lack groups, retention or the rights of other regions, so they are not read.
const VERSION: u8 = 9;
/// Version for a log that is finalized. Its format follows, and then all of [`VERSION`].
const FINALIZED: u8 = 10;

/// Bytes of streams after which a new part begins.
const PART_BYTES: usize = 1024 * 1024;

/// Copy of the state at one moment. It can be encoded while the region applies further commands.
/// The time to take it does not depend on the number of streams.
#[derive(Debug)]
pub struct Snapshot {
    before_streams: Vec<u8>,
    streams: Rows,
    after_streams: Vec<u8>,
    retention: Retention,
    /// Part that is there if the log has the stream of access. An older checkpoint of such a log lacks it, and is not read.
    access: Option<Access>,
    signatures: Signatures,
}

impl Snapshot {
    /// Encodes the whole state in parts, which are to be put one after the other. States that
    /// result from the same log give equal bytes.
    pub fn encode(mut self) -> Vec<Bytes> {
        let mut parts: Vec<Bytes> = Vec::new();
        let mut part = self.before_streams;
        part.put_varint(self.streams.len() as u64);
        for (stream, head) in self.streams.iter() {
            if part.len() >= PART_BYTES {
                let next = Vec::with_capacity(PART_BYTES + PART_BYTES / 16);
                parts.push(std::mem::replace(&mut part, next).into());
            }
            part.put_slice_with_len(stream.as_bytes());
            part.put_varint(head.next_revision);
            part.put_varint(head.last_position);
            part.put_u128(head.fingerprint.0);
        }
        self.retention.encode(&mut self.after_streams);
        self.access.iter().for_each(|access| access.encode(&mut self.after_streams));
        self.signatures.encode(&mut self.after_streams);
        parts.extend([part.into(), self.after_streams.into()]);
        parts
    }
}

impl Region {
    /// Takes a copy of the present state.
    pub fn snapshot(&self) -> Snapshot {
        let mut before_streams = Vec::with_capacity(4096);
        if self.format == Format::BASE {
            before_streams.put_byte(VERSION);
        } else {
            before_streams.put(&[FINALIZED, self.format.0]);
        }
        self.encode_identity(&mut before_streams);
        before_streams.put_u64(self.position);
        before_streams.put_u64(self.last_stamp.0);
        self.encode_origins(&mut before_streams);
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
        Snapshot {
            before_streams,
            streams: self.streams.rows(),
            after_streams,
            retention: self.retention.clone(),
            access: self.stream(access::STREAM).map(|_| self.access.clone()),
            signatures: self.signatures.clone(),
        }
    }

    /// Encodes the whole present state in one piece. See [`Snapshot::encode`].
    pub fn encode_checkpoint(&self) -> Bytes {
        self.snapshot().encode().concat().into()
    }

    /// Reads what [`encode_checkpoint`](Self::encode_checkpoint) wrote.
    ///
    /// # Errors
    /// Any [`DecodeError`]. Delete the checkpoint then, and apply the log from its beginning.
    pub fn decode_checkpoint(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.byte("checkpoint version")?;
        if version != VERSION && version != FINALIZED {
            return Err(DecodeError::Invalid { what: "checkpoint version", value: version.into() });
        }
        let mut region = Self::new();
        if version == FINALIZED {
            region.format = Format(reader.byte("format")?);
        }
        region.decode_identity(&mut reader)?;
        region.position = reader.u64("position")?;
        region.last_stamp = Stamp(reader.u64("last stamp")?);
        region.decode_origins(&mut reader)?;
        region.decode_streams(&mut reader)?;
        region.requests = Requests::decode(&mut reader)?;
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
        if region.stream(access::STREAM).is_some() {
            region.access = Access::decode(&mut reader)?;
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
        for _ in 0..reader.count("streams", 19)? {
            let stream = reader.text("stream")?;
            let next_revision = reader.varint("revision")?;
            if next_revision == 0 {
                // A stream exists only if it has events.
                return Err(DecodeError::Invalid { what: "next revision", value: 0 });
            }
            let last_position = reader.varint("position")?;
            let fingerprint = Fingerprint(reader.u128("fingerprint")?);
            self.buckets.add(&stream, fingerprint);
            self.streams.restore(&stream, Head { next_revision, last_position, fingerprint });
        }
        Ok(())
    }
}
