//! Commands: the content of one Raft entry of a region's log.
//!
//! A command is complete. Together with the index of its entry, it contains every number that
//! applying it assigns: positions, revisions, event numbers and stamps. The leader's
//! [`sequencer`](crate::sequencer) predicts these numbers. The [`region`](crate::region) accepts
//! the command only if each of them is exactly what applying gives.
//!
//! So the bytes in the log are final. Nothing has to be stored beside them or encoded again later.
//! A command that was proposed on a wrong prediction of the log is refused as a whole
//! (docs/adr/0003-complete-commands.md).

use bytes::Bytes;

use crate::bundle::{Bundle, BundleHeader};
use crate::codec::{DecodeError, Put, Reader, varint_len};
use crate::digest::Digest;
use crate::event::{Labels, Request};
use crate::format::Format;
use crate::id::{Incarnation, Origin, RegionName};
use crate::signing::Secret;
use crate::stamp::Stamp;

/// Bundle, with the revisions that its events get in the streams of this region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacedBundle {
    /// The bundle, byte for byte as its origin made it, but for stubs and withheld payloads.
    pub bundle: Bundle,
    /// One revision for each event: its place in its stream, in the order of this region, from 0. A gap has none.
    pub revisions: Vec<u64>,
}

/// Content of one Raft entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// First command of a log. It names the incarnation of the region and all member regions.
    Genesis {
        /// Region, incarnation and shard of this log.
        origin: Origin,
        /// All member regions, sorted. This region is one of them.
        members: Vec<RegionName>,
        /// Number of shards of this region. It never changes: streams are hashed to shards by it.
        shards: u16,
        /// Secret to sign with. Logs of earlier versions were born without one.
        secret: Option<Secret>,
    },
    /// Events that were appended in this region.
    Local {
        /// Regional position of the first event. The others follow without gaps.
        position: u64,
        /// Events, with their revisions.
        placed: PlacedBundle,
    },
    /// Events and digests of other regions. They share one entry, so a crash can neither lose nor
    /// repeat either.
    Import {
        /// Regional position of the first event. The others follow without gaps.
        position: u64,
        /// Bundles, each after everything in its context. May be empty.
        bundles: Vec<PlacedBundle>,
        /// Digests of other regions, at most one for each origin. May be empty.
        digests: Vec<Digest>,
    },
    /// Promise of this region: none of its later events is stamped at or below `stamp`.
    Close {
        /// Stamp of the promise.
        stamp: Stamp,
    },
    /// This log has forgotten events of its own. It continues as a guest under a new incarnation, and
    /// imports these events like those of any other region.
    Renew {
        /// New incarnation.
        incarnation: Incarnation,
    },
    /// A log that was born without a secret signs from now on.
    Sign {
        /// Secret to sign with.
        secret: Secret,
    },
    /// The log may use the features of a format from now on. Nodes that do not read it must not go past this entry.
    Finalize {
        /// New format of the log, unless it has a later one.
        format: Format,
    },
    /// Part of a snapshot of another region, from which this log begins again. Applying it changes nothing: the node
    /// collects the parts, and replaces its state after the last one.
    Adopt {
        /// Number of the part, from 0.
        part: u64,
        /// Content of the part.
        bytes: Bytes,
    },
}

/// Genesis of a region with one shard.
const GENESIS: u8 = 1;
const LOCAL: u8 = 2;
const IMPORT: u8 = 3;
const CLOSE: u8 = 4;
/// Genesis with a number of shards. Versions that do not know it have one shard only.
const GENESIS_OF_SHARDS: u8 = 5;
const RENEW: u8 = 6;
/// Genesis with a number of shards and a secret.
const GENESIS_WITH_SECRET: u8 = 7;
/// Import whose digests may have signatures.
const IMPORT_SIGNED: u8 = 8;
const SIGN: u8 = 9;
const FINALIZE: u8 = 10;
const ADOPT: u8 = 11;

impl PlacedBundle {
    /// Returns the number of regional positions that the bundle takes.
    pub fn events(&self) -> u64 {
        self.bundle.header().events.into()
    }

    fn encoded_len(&self) -> usize {
        let revisions: usize = self.revisions.iter().map(|r| varint_len(*r)).sum();
        let bundle = self.bundle.signed_len();
        revisions + varint_len(self.revisions.len() as u64) + varint_len(bundle as u64) + bundle
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode_revisions(&self.revisions, out);
        out.put_varint(self.bundle.signed_len() as u64);
        self.bundle.put_signed(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let count = reader.count("revisions", 1)?;
        let revisions =
            (0..count).map(|_| reader.varint("revision")).collect::<Result<Vec<_>, _>>()?;
        let bundle = Bundle::decode_trusted(reader.slice("bundle")?)?;
        let expected = if bundle.is_gap() { 0 } else { bundle.header().events as usize };
        if revisions.len() != expected {
            return Err(DecodeError::Invalid { what: "revisions", value: count as u64 });
        }
        Ok(Self { bundle, revisions })
    }
}

fn encode_revisions(revisions: &[u64], out: &mut Vec<u8>) {
    out.put_varint(revisions.len() as u64);
    for revision in revisions {
        out.put_varint(*revision);
    }
}

impl Command {
    /// Returns the command that appends these requests, and its encoded bytes. The bundle shares
    /// these bytes, so events are encoded only once.
    ///
    /// # Panics
    /// In the same cases as [`Bundle::build`].
    pub fn local(
        position: u64,
        revisions: Vec<u64>,
        header: BundleHeader,
        requests: &[Request],
    ) -> (Self, Bytes) {
        let numbers: usize = revisions.iter().map(|revision| varint_len(*revision)).sum();
        // One byte, and three numbers of at most ten bytes each.
        let (bundle, encoded) = Bundle::build_behind(header, requests, 31 + numbers, |len, out| {
            out.put_byte(LOCAL);
            out.put_varint(position);
            encode_revisions(&revisions, out);
            out.put_varint(len as u64);
        });
        (Self::Local { position, placed: PlacedBundle { bundle, revisions } }, encoded)
    }

    /// Does the same as [`local`](Self::local). The events that `labels` names become resident.
    ///
    /// # Panics
    /// In the same cases as [`Bundle::build_labelled`].
    pub fn local_labelled(
        position: u64,
        revisions: Vec<u64>,
        header: BundleHeader,
        requests: &[Request],
        labels: &Labels,
    ) -> (Self, Bytes) {
        if labels.is_empty() {
            return Self::local(position, revisions, header, requests);
        }
        let bundle = Bundle::build_labelled(header, requests, labels);
        let encoded = Self::Local { position, placed: PlacedBundle { bundle, revisions } }.encode();
        (Self::decode(encoded.clone()).expect("it has a revision for each event"), encoded)
    }

    /// Returns the bytes that go into the Raft entry.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_len_hint());
        match self {
            Self::Genesis { origin, members, shards, secret } => {
                if let Some(secret) = secret {
                    out.put_byte(GENESIS_WITH_SECRET);
                    out.put_varint((*shards).into());
                    out.put(&secret.0);
                } else if *shards == 1 {
                    out.put_byte(GENESIS);
                } else {
                    out.put_byte(GENESIS_OF_SHARDS);
                    out.put_varint((*shards).into());
                }
                origin.encode(&mut out);
                out.put_varint(members.len() as u64);
                members.iter().for_each(|member| member.encode(&mut out));
            }
            Self::Local { position, placed } => {
                out.put_byte(LOCAL);
                out.put_varint(*position);
                placed.encode(&mut out);
            }
            Self::Import { position, bundles, digests } => {
                let is_signed = digests.iter().any(|digest| digest.proof.is_some());
                let encode = if is_signed { Digest::encode_signed } else { Digest::encode };
                out.put_byte(if is_signed { IMPORT_SIGNED } else { IMPORT });
                out.put_varint(*position);
                out.put_varint(bundles.len() as u64);
                bundles.iter().for_each(|bundle| bundle.encode(&mut out));
                out.put_varint(digests.len() as u64);
                digests.iter().for_each(|digest| encode(digest, &mut out));
            }
            Self::Close { stamp } => {
                out.put_byte(CLOSE);
                out.put_u64(stamp.0);
            }
            Self::Renew { incarnation } => {
                out.put_byte(RENEW);
                out.put_u128(incarnation.0);
            }
            Self::Sign { secret } => {
                out.put_byte(SIGN);
                out.put(&secret.0);
            }
            Self::Finalize { format } => out.put(&[FINALIZE, format.0]),
            Self::Adopt { part, bytes } => {
                out.put_byte(ADOPT);
                out.put_varint(*part);
                out.put(bytes);
            }
        }
        out.into()
    }

    /// Returns the format if these bytes are a [`Finalize`](Self::Finalize). Decodes no other command.
    pub fn finalizes(encoded: &[u8]) -> Option<Format> {
        match encoded {
            [FINALIZE, format] => Some(Format(*format)),
            _ => None,
        }
    }

    /// Returns true if these bytes are an [`Adopt`](Self::Adopt).
    pub fn is_adopt(encoded: &[u8]) -> bool {
        encoded.first() == Some(&ADOPT)
    }

    /// Reads what [`encode`](Self::encode) wrote. The bundles share `bytes`. Their chain hashes are
    /// not checked again, because the records of the log have checksums.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let command = match reader.byte("command kind")? {
            kind @ (GENESIS | GENESIS_OF_SHARDS | GENESIS_WITH_SECRET) => {
                let shards = if kind == GENESIS { 1 } else { reader.shards()? };
                let secret = (kind == GENESIS_WITH_SECRET)
                    .then(|| reader.array("secret").map(Secret))
                    .transpose()?;
                let origin = Origin::decode(&mut reader)?;
                let count = reader.count("members", 2)?;
                let members = (0..count)
                    .map(|_| RegionName::decode(&mut reader))
                    .collect::<Result<Vec<_>, _>>()?;
                Self::Genesis { origin, members, shards, secret }
            }
            LOCAL => {
                let position = reader.varint("position")?;
                Self::Local { position, placed: PlacedBundle::decode(&mut reader)? }
            }
            kind @ (IMPORT | IMPORT_SIGNED) => {
                let decode = if kind == IMPORT { Digest::decode } else { Digest::decode_signed };
                let position = reader.varint("position")?;
                let count = reader.count("bundles", 2)?;
                let bundles = (0..count)
                    .map(|_| PlacedBundle::decode(&mut reader))
                    .collect::<Result<Vec<_>, _>>()?;
                let count = reader.count("digests", Origin::ENCODED_MIN)?;
                let digests =
                    (0..count).map(|_| decode(&mut reader)).collect::<Result<Vec<_>, _>>()?;
                Self::Import { position, bundles, digests }
            }
            CLOSE => Self::Close { stamp: Stamp(reader.u64("close stamp")?) },
            RENEW => Self::Renew { incarnation: Incarnation(reader.u128("incarnation")?) },
            SIGN => Self::Sign { secret: Secret(reader.array("secret")?) },
            FINALIZE => Self::Finalize { format: Format(reader.byte("format")?) },
            ADOPT => Self::Adopt { part: reader.varint("part")?, bytes: reader.rest() },
            value => {
                return Err(DecodeError::Invalid { what: "command kind", value: value.into() });
            }
        };
        reader.finish("command")?;
        Ok(command)
    }

    /// Returns the bundles of the command, in the order in which they are applied.
    pub fn bundles(&self) -> &[PlacedBundle] {
        match self {
            Self::Local { placed, .. } => std::slice::from_ref(placed),
            Self::Import { bundles, .. } => bundles,
            Self::Genesis { .. }
            | Self::Close { .. }
            | Self::Renew { .. }
            | Self::Sign { .. }
            | Self::Adopt { .. }
            | Self::Finalize { .. } => &[],
        }
    }

    /// Returns for each bundle the offset at which it ends in the encoded command.
    pub fn bundle_ends(&self) -> impl Iterator<Item = usize> {
        let mut end = 1 + self.position().map_or(0, varint_len);
        if let Self::Import { bundles, .. } = self {
            end += varint_len(bundles.len() as u64);
        }
        self.bundles().iter().map(move |placed| {
            end += placed.encoded_len();
            end
        })
    }

    /// Returns the regional position of the command's first event, if it has any.
    pub fn position(&self) -> Option<u64> {
        match self {
            Self::Local { position, .. } => Some(*position),
            Self::Import { position, bundles, .. } if !bundles.is_empty() => Some(*position),
            _ => None,
        }
    }

    /// Returns the number of events in the command, including those that its gaps stand for.
    pub fn events(&self) -> u64 {
        self.bundles().iter().map(PlacedBundle::events).sum()
    }

    fn encoded_len_hint(&self) -> usize {
        64 + self.bundles().iter().map(PlacedBundle::encoded_len).sum::<usize>()
    }
}
