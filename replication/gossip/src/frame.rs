//! Frames of a session's own stream, and their bytes.
//!
//! A frame is a little-endian `u32` length, a byte for the kind, and the fields. [`Hello`] holds the
//! version of the wire. The ALPN holds the version of the framing and of the hello itself, so nodes of
//! two versions can still tell each other which version they speak. A frame of an unknown kind is an
//! error; it is never skipped. Decoding never panics and never holds more than a few times [`FRAME_BYTES_MAX`].
//!
//! From format 4 on, the server wraps its frames in [packs](crate::pack). A pack is the content of a frame of its own kind.

mod stream;

use anabranch_core::codec::{Put, Reader};
use anabranch_core::signing::SignedHead;
use anabranch_core::{DecodeError, Digest, Format, NodeId, Origin, RegionName, Seq, ShardId};
use bytes::Bytes;

pub use stream::{FrameBuffer, FrameWriter};

/// Version of the wire. Both hellos must carry the same one. Version 2 added questions.
pub const WIRE_VERSION: u16 = 2;

/// Most bytes of a frame that is read. The largest possible bundle fits, also in a pack with the frames before it.
pub const FRAME_BYTES_MAX: usize = 10 * 1024 * 1024;
const _: () = assert!(anabranch_core::limits::BUNDLE_BYTES_MAX + 256 * 1024 < FRAME_BYTES_MAX);

/// Most digests in one frame, and most heads.
const DIGESTS_MAX: usize = 1_024;

/// Number of bytes of the length before a frame.
const LENGTH_BYTES: usize = 4;

/// Id of a want. Each piece of history carries the id of the want that it answers.
///
/// The puller chooses the ids and never reuses one in a session. So history that is still on its way for
/// a cancelled want is not taken for an answer to the next want.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WantId(pub u32);

/// First frame in both directions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// [`WIRE_VERSION`] of the sender.
    pub version: u16,
    /// Name of the installation.
    pub cluster: String,
    /// Region of the sender. The sender's certificate must name the same region.
    pub region: RegionName,
    /// Node of the region.
    pub node: NodeId,
    /// Shard that the session is about.
    pub shard: ShardId,
    /// Origin of the sender's log, if the log has one yet.
    pub origin: Option<Origin>,
}

/// Regular report of a region: heartbeat, clock and digests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The sender's wall clock, in Unix milliseconds.
    pub clock_unix_ms: u64,
    /// Digests: the sender's own first, then the digests of others that it relays.
    pub digests: Vec<Digest>,
    /// Ends of the other regions' histories that the sender holds. They prove what its digest claims.
    pub heads: Vec<SignedHead>,
}

/// Frame of a session's own stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// Introduction of the sender. The first frame in both directions, sent once.
    Hello(Hello),
    /// Puller to server: send `origin`, beginning with number `from`, until the puller cancels the want.
    Want {
        /// Id of this want in the session.
        id: WantId,
        /// Origin of the wanted events.
        origin: Origin,
        /// First number that is missing.
        from: Seq,
    },
    /// Puller to server: stop sending for this want.
    Unwant {
        /// Want that ends.
        id: WantId,
    },
    /// Server to puller: the next bundle of a want, in its stored form.
    Bundle {
        /// Want that the bundle answers.
        id: WantId,
        /// Encoded bundle.
        bundle: Bytes,
    },
    /// Server to puller: digests and heartbeat.
    Report(Report),
    /// Both directions: the sender's log has this format now.
    Format(Format),
}

const HELLO: u8 = 1;
const WANT: u8 = 2;
const UNWANT: u8 = 3;
const BUNDLE: u8 = 4;
const REPORT: u8 = 5;
/// Report with signatures. Only a log that signs sends it.
const REPORT_SIGNED: u8 = 6;
const FORMAT: u8 = 7;
const PACK: u8 = 8;

impl Frame {
    /// Returns the bytes of the frame, including its length.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; LENGTH_BYTES];
        match self {
            Self::Hello(hello) => hello.encode(&mut out),
            Self::Want { id, origin, from } => {
                out.put_byte(WANT);
                out.put_u32(id.0);
                origin.encode(&mut out);
                out.put_varint(from.0);
            }
            Self::Unwant { id } => {
                out.put_byte(UNWANT);
                out.put_u32(id.0);
            }
            Self::Bundle { id, bundle } => {
                return [&bundle_head(*id, bundle), &bundle[..]].concat();
            }
            Self::Report(report) => report.encode(&mut out),
            Self::Format(format) => out.put(&[FORMAT, format.0]),
        }
        set_length(&mut out, 0);
        out
    }

    /// Reads a frame without its length.
    ///
    /// # Errors
    /// Any [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let frame = match reader.byte("frame kind")? {
            HELLO => Self::Hello(Hello::decode(&mut reader)?),
            WANT => Self::Want {
                id: WantId(reader.u32("want id")?),
                origin: Origin::decode(&mut reader)?,
                from: seq(&mut reader, "wanted seq")?,
            },
            UNWANT => Self::Unwant { id: WantId(reader.u32("want id")?) },
            BUNDLE => Self::Bundle { id: WantId(reader.u32("want id")?), bundle: reader.rest() },
            FORMAT => Self::Format(Format(reader.byte("format")?)),
            kind @ (REPORT | REPORT_SIGNED) => Self::Report(Report::decode(kind, &mut reader)?),
            value => return Err(DecodeError::Invalid { what: "frame kind", value: value.into() }),
        };
        reader.finish("frame")?;
        Ok(frame)
    }
}

/// Writes the length into a frame of which `missing` bytes are still to follow.
fn set_length(frame: &mut [u8], missing: usize) {
    let len = u32::try_from(frame.len() - LENGTH_BYTES + missing);
    frame[..LENGTH_BYTES].copy_from_slice(&len.expect("bundles are a few megabytes").to_le_bytes());
}

/// Returns the bytes of a frame before its bundle.
fn bundle_head(id: WantId, bundle: &[u8]) -> Vec<u8> {
    let mut out = vec![0; LENGTH_BYTES];
    out.put_byte(BUNDLE);
    out.put_u32(id.0);
    set_length(&mut out, bundle.len());
    out
}

/// Reads the number of an event. Refuses 0 and the upper half of the range, which is not in use.
pub(crate) fn seq(reader: &mut Reader, what: &'static str) -> Result<Seq, DecodeError> {
    match reader.varint(what)? {
        value @ (0 | 0x8000_0000_0000_0000..) => Err(DecodeError::Invalid { what, value }),
        value => Ok(Seq(value)),
    }
}

impl Hello {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_byte(HELLO);
        out.put_u16(self.version);
        out.put_slice_with_len(self.cluster.as_bytes());
        self.region.encode(out);
        out.put_u64(self.node.0);
        out.put_u16(self.shard.0);
        out.put_byte(self.origin.is_some().into());
        self.origin.iter().for_each(|origin| origin.encode(out));
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            version: reader.u16("wire version")?,
            cluster: reader.text("cluster")?.to_string(),
            region: RegionName::decode(reader)?,
            node: NodeId(reader.u64("node")?),
            shard: ShardId(reader.u16("shard")?),
            origin: match reader.byte("origin flag")? {
                0 => None,
                1 => Some(Origin::decode(reader)?),
                value => {
                    return Err(DecodeError::Invalid { what: "origin flag", value: value.into() });
                }
            },
        })
    }
}

impl Report {
    fn encode(&self, out: &mut Vec<u8>) {
        let is_signed =
            !self.heads.is_empty() || self.digests.iter().any(|digest| digest.proof.is_some());
        let encode = if is_signed { Digest::encode_signed } else { Digest::encode };
        out.put_byte(if is_signed { REPORT_SIGNED } else { REPORT });
        out.put_u64(self.clock_unix_ms);
        put_list(&self.digests, encode, out);
        if is_signed {
            put_list(&self.heads, SignedHead::encode, out);
        }
    }

    fn decode(kind: u8, reader: &mut Reader) -> Result<Self, DecodeError> {
        let clock_unix_ms = reader.u64("clock")?;
        if kind == REPORT {
            return Ok(Self {
                clock_unix_ms,
                digests: list("digests", Digest::decode, reader)?,
                heads: Vec::new(),
            });
        }
        let digests = list("digests", Digest::decode_signed, reader)?;
        Ok(Self { clock_unix_ms, digests, heads: list("heads", SignedHead::decode, reader)? })
    }
}

fn put_list<T>(items: &[T], encode: fn(&T, &mut Vec<u8>), out: &mut Vec<u8>) {
    let items = &items[..items.len().min(DIGESTS_MAX)];
    out.put_varint(items.len() as u64);
    items.iter().for_each(|item| encode(item, out));
}

fn list<T>(
    what: &'static str,
    decode: fn(&mut Reader) -> Result<T, DecodeError>,
    reader: &mut Reader,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count(what, Origin::ENCODED_MIN)?;
    if count > DIGESTS_MAX {
        return Err(DecodeError::Invalid { what, value: count as u64 });
    }
    (0..count).map(|_| decode(reader)).collect()
}

/// Datagram that travels beside the streams. It waits neither behind history nor for a slow reader, so
/// the time it takes is only that of the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Beside {
    /// Puller to server: question for the server's time.
    ClockQuestion {
        /// Time of the puller, in milliseconds since a moment that the puller chose. Only the puller
        /// reads it.
        asked_ms: u64,
    },
    /// Server to puller, sent at once.
    ClockAnswer {
        /// Copy of `asked_ms` from the question.
        asked_ms: u64,
        /// The server's wall clock, in Unix milliseconds.
        unix_ms: u64,
        /// True if anything besides the clock itself confirms it.
        proven: bool,
    },
    /// Server to puller, before the answer.
    CountedTime {
        /// Copy of `asked_ms` from the question.
        asked_ms: u64,
        /// The server's [`counted_time`](crate::Source::counted_time).
        told: Bytes,
    },
}

const CLOCK_QUESTION: u8 = 1;
const CLOCK_ANSWER: u8 = 2;
const COUNTED_TIME: u8 = 3;

impl Beside {
    /// Returns the bytes of the datagram.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(18);
        match self {
            Self::ClockQuestion { asked_ms } => {
                out.put_byte(CLOCK_QUESTION);
                out.put_u64(*asked_ms);
            }
            Self::ClockAnswer { asked_ms, unix_ms, proven } => {
                out.put_byte(CLOCK_ANSWER);
                out.put_u64(*asked_ms);
                out.put_u64(*unix_ms);
                out.put_byte((*proven).into());
            }
            Self::CountedTime { asked_ms, told } => {
                out.put_byte(COUNTED_TIME);
                out.put_u64(*asked_ms);
                out.put_slice_with_len(told);
            }
        }
        out.into()
    }

    /// Reads a datagram. The caller may ignore datagrams of an unknown kind: nothing depends on them.
    ///
    /// # Errors
    /// Any [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let beside = match reader.byte("datagram kind")? {
            CLOCK_QUESTION => Self::ClockQuestion { asked_ms: reader.u64("time of the question")? },
            COUNTED_TIME => Self::CountedTime {
                asked_ms: reader.u64("time of the question")?,
                told: reader.slice("counted time")?,
            },
            CLOCK_ANSWER => Self::ClockAnswer {
                asked_ms: reader.u64("time of the question")?,
                unix_ms: reader.u64("clock")?,
                proven: match reader.byte("clock's proof")? {
                    0 => false,
                    1 => true,
                    value => {
                        let value = value.into();
                        return Err(DecodeError::Invalid { what: "clock's proof", value });
                    }
                },
            },
            value => {
                return Err(DecodeError::Invalid { what: "datagram kind", value: value.into() });
            }
        };
        reader.finish("datagram")?;
        Ok(beside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Compression;
    use anabranch_core::{Incarnation, Stamp};
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    fn origin(region: &str) -> Origin {
        let region = RegionName::new(region).unwrap();
        Origin { region, incarnation: Incarnation(7), shard: ShardId(0) }
    }

    fn samples() -> Vec<Frame> {
        let eu = origin("eu");
        let frontier = [(eu.clone(), Seq(8)), (origin("us"), Seq(300))].into_iter().collect();
        let digest = Digest { origin: eu.clone(), stamp: Stamp(99), frontier, proof: None };
        vec![
            Frame::Hello(Hello {
                version: WIRE_VERSION,
                cluster: "test".into(),
                region: eu.region.clone(),
                node: NodeId(3),
                shard: ShardId(0),
                origin: Some(eu.clone()),
            }),
            Frame::Want { id: WantId(1), origin: eu, from: Seq(9) },
            Frame::Unwant { id: WantId(1) },
            Frame::Bundle { id: WantId(2), bundle: Bytes::from_static(b"bundle") },
            Frame::Report(Report {
                clock_unix_ms: 5,
                digests: vec![digest.clone(), digest],
                heads: vec![],
            }),
        ]
    }

    #[test]
    fn frames_come_back_however_the_stream_is_cut() {
        let mut writer = FrameWriter::default();
        let mut bytes = Vec::new();
        for round in 0..3 {
            samples().iter().for_each(|frame| writer.push(frame));
            writer.pack(Compression::PerProducer);
            bytes.extend(if round > 0 { writer.take() } else { Vec::new() });
        }
        assert!(writer.take().is_empty());
        assert!(bytes.len() < 2 * samples().iter().flat_map(Frame::encode).count());
        for step in [1, 3, 7, bytes.len()] {
            let mut buffer = FrameBuffer::default();
            let mut read = Vec::new();
            for chunk in bytes.chunks(step) {
                buffer.push(chunk);
                while let Some(frame) = buffer.next_frame().unwrap() {
                    read.push(frame);
                }
            }
            assert_eq!(read, [samples(), samples(), samples()].concat(), "in chunks of {step}");
        }
    }

    #[test]
    fn datagrams_come_back_and_cut_or_unknown_ones_are_refused() {
        let question = Beside::ClockQuestion { asked_ms: 7 };
        let answer = |proven| Beside::ClockAnswer { asked_ms: 7, unix_ms: u64::MAX, proven };
        let counted = Beside::CountedTime { asked_ms: 7, told: Bytes::from_static(b"now") };
        for beside in [question, answer(true), answer(false), counted] {
            let bytes = beside.encode();
            assert_eq!(Beside::decode(bytes.clone()), Ok(beside.clone()));
            for len in 0..bytes.len() {
                assert!(Beside::decode(bytes.slice(..len)).is_err(), "{beside:?} cut at {len}");
            }
        }
        let unknown = Bytes::from_static(&[9; 9]);
        assert!(matches!(Beside::decode(unknown), Err(DecodeError::Invalid { value: 9, .. })));
    }

    #[test]
    fn a_frame_longer_than_allowed_is_refused_before_it_arrives() {
        let mut buffer = FrameBuffer::default();
        buffer.push(&(FRAME_BYTES_MAX as u32 + 1).to_le_bytes());
        assert!(matches!(
            buffer.next_frame(),
            Err(DecodeError::Invalid { what: "frame length", .. })
        ));
    }

    #[test]
    fn every_cut_of_a_frame_is_refused_not_misread() {
        for frame in samples() {
            let whole = Bytes::from(frame.encode()).slice(LENGTH_BYTES..);
            for len in 0..whole.len() {
                match Frame::decode(whole.slice(..len)) {
                    Err(_) => {}
                    // The length of a bundle is that of its frame. The chain hash in the bundle detects
                    // the cut.
                    Ok(Frame::Bundle { .. }) => {}
                    Ok(other) => panic!("cut at {len} reads as {other:?}"),
                }
            }
        }
    }

    #[test]
    fn garbage_never_panics_and_what_decodes_encodes_to_something_that_decodes_the_same() {
        let mut rng = SmallRng::seed_from_u64(11);
        let valid: Vec<Vec<u8>> = samples().iter().map(Frame::encode).collect();
        let mut decoded = 0;
        for round in 0..60_000 {
            let mut bytes = valid[round % valid.len()][LENGTH_BYTES..].to_vec();
            for _ in 0..rng.random_range(1..4) {
                let at = rng.random_range(0..bytes.len());
                bytes[at] = rng.random();
            }
            bytes.truncate(rng.random_range(0..=bytes.len() * 2).min(bytes.len()));
            if let Ok(frame) = Frame::decode(bytes.into()) {
                decoded += 1;
                let again = Frame::decode(Bytes::from(frame.encode()).slice(LENGTH_BYTES..));
                assert_eq!(again, Ok(frame));
            }
        }
        assert!(decoded > 1_000, "only {decoded} mutants decoded: the test looks at nothing");
    }
}
