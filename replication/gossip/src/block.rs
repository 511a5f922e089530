//! Blocks: long histories, sent compressed over several QUIC streams at once.
//!
//! A block is one uni-directional stream. It has a header, then the bundles in their stored form, each
//! behind its length, compressed together or as one [pack](crate::pack). The blocks of an origin arrive in any order; the puller sorts
//! them.

use anabranch_core::codec::{Put, Reader};
use anabranch_core::{Bundle, DecodeError, Origin, Seq};
use bytes::Bytes;

use crate::config::Compression;
use crate::frame::{FRAME_BYTES_MAX, WantId, seq};
use crate::pack::{Packer, Unpacker};

/// Most bytes of a block's body before compression. The last bundle of a block may have the largest
/// possible size.
pub const BLOCK_RAW_BYTES_MAX: usize = 2 * FRAME_BYTES_MAX;

/// Most bytes of a block on the wire: the most that zstd makes of incompressible bytes, and the header.
pub const BLOCK_WIRE_BYTES_MAX: usize = BLOCK_RAW_BYTES_MAX + BLOCK_RAW_BYTES_MAX / 128 + 1024;

const ZSTD_LEVEL: i32 = 1;
/// Versions of a block.
const SHARED: u8 = 1;
const PACKED: u8 = 2;

/// Run of bundles of one origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// Want that the block answers.
    pub id: WantId,
    /// Bundles: at least one, without gaps, oldest first, with checked chain hashes.
    pub bundles: Vec<Bundle>,
}

/// Reason why a block could not be read.
#[derive(Debug, thiserror::Error)]
pub enum BlockError {
    /// Header or bundles are malformed, or a chain hash does not match.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The body does not decompress to the length in the header.
    #[error("decompress the block of {origin} at {first}: {problem}")]
    Decompress {
        /// Origin that the header names.
        origin: Origin,
        /// First number that the header promises.
        first: Seq,
        /// Problem that the decompression reports.
        problem: String,
    },
    /// The bundles do not match the header.
    #[error(
        "block of {origin} should hold events {first} to before {end}, \
         but holds {found_first} to before {found_end}"
    )]
    Mislabelled {
        /// Origin that the header names.
        origin: Origin,
        /// First number that the header promises.
        first: Seq,
        /// Number after the last one that the header promises.
        end: Seq,
        /// First number in the block.
        found_first: Seq,
        /// Number after the last one before the first gap or foreign bundle.
        found_end: Seq,
    },
}

impl Block {
    /// Returns the block's bytes on the wire. Any other compression than the shared one needs format 4.
    ///
    /// # Panics
    /// If the block has no bundle.
    pub fn encode(&self, compression: Compression) -> Vec<u8> {
        let head = self.bundles.first();
        let last = self.bundles.last();
        let head = head.expect("a block holds at least one bundle");
        let end = last.expect("a block holds at least one bundle").last().next();
        let mut raw = Vec::with_capacity(self.bundles.iter().map(|g| g.signed_len() + 4).sum());
        let mut places = Vec::new();
        for bundle in &self.bundles {
            raw.put_varint(bundle.signed_len() as u64);
            places.push(raw.len()..raw.len() + bundle.signed_len());
            bundle.put_signed(&mut raw);
        }
        let is_shared = compression == Compression::Shared;
        let mut out = vec![if is_shared { SHARED } else { PACKED }];
        out.put_u32(self.id.0);
        head.origin().encode(&mut out);
        out.put_varint(head.first().0);
        out.put_varint(end.0);
        out.put_u32(raw.len() as u32);
        if is_shared {
            out.put(&zstd::bulk::compress(&raw, ZSTD_LEVEL).expect("compressing into memory"));
            return out;
        }
        let (raw, mut packer, mut done) = (Bytes::from(raw), Packer::new(compression), 0);
        for place in places {
            packer.put(&raw[done..place.start]);
            done = place.end;
            packer.put_bundle(&raw.slice(place));
        }
        packer.finish(&mut out);
        out
    }

    /// Reads a block and checks every bundle in it.
    ///
    /// # Errors
    /// [`BlockError`]. The session that the block came from cannot be trusted then.
    pub fn decode(bytes: Bytes) -> Result<Self, BlockError> {
        let mut reader = Reader::new(bytes);
        let version = match reader.byte("block version")? {
            version @ (SHARED | PACKED) => version,
            value => return Err(invalid("block version", value.into())),
        };
        let id = WantId(reader.u32("want id")?);
        let origin = Origin::decode(&mut reader)?;
        let first = seq(&mut reader, "first seq of the block")?;
        let end = seq(&mut reader, "end seq of the block")?;
        let raw_bytes = reader.u32("raw length of the block")? as usize;
        if raw_bytes > BLOCK_RAW_BYTES_MAX {
            return Err(invalid("raw length of the block", raw_bytes as u64));
        }
        let raw = decompress(version, &reader.rest(), raw_bytes)
            .map_err(|problem| BlockError::Decompress { origin: origin.clone(), first, problem })?;
        let bundles = decode_bundles(raw)?;
        check_label(&origin, first, end, &bundles)?;
        Ok(Self { id, bundles })
    }
}

fn invalid(what: &'static str, value: u64) -> BlockError {
    DecodeError::Invalid { what, value }.into()
}

fn decompress(version: u8, body: &[u8], raw_bytes: usize) -> Result<Bytes, String> {
    let raw = match version {
        SHARED => zstd::bulk::decompress(body, raw_bytes).map_err(|e| e.to_string())?,
        _ => Unpacker::default().unpack(body, raw_bytes).map_err(|e| e.to_string())?,
    };
    if raw.len() == raw_bytes {
        Ok(raw.into())
    } else {
        Err(format!("got {} bytes, but the header says {raw_bytes}", raw.len()))
    }
}

fn decode_bundles(raw: Bytes) -> Result<Vec<Bundle>, DecodeError> {
    let mut reader = Reader::new(raw);
    let mut bundles = Vec::new();
    while !reader.is_empty() {
        bundles.push(Bundle::decode(reader.slice("bundle of a block")?)?);
    }
    Ok(bundles)
}

fn check_label(
    origin: &Origin,
    first: Seq,
    end: Seq,
    bundles: &[Bundle],
) -> Result<(), BlockError> {
    let found_first = bundles.first().map_or(Seq(0), Bundle::first);
    let mut found_end = found_first;
    for bundle in bundles {
        if bundle.origin() != origin || bundle.first() != found_end {
            break;
        }
        found_end = bundle.last().next();
    }
    let whole = bundles.last().is_some_and(|last| last.last().next() == found_end);
    if whole && found_first == first && found_end == end {
        return Ok(());
    }
    let origin = origin.clone();
    Err(BlockError::Mislabelled { origin, first, end, found_first, found_end })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::testing::history;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    fn block() -> Block {
        Block { id: WantId(4), bundles: history("eu", 50, 3) }
    }

    #[test]
    fn blocks_are_small_on_the_wire_and_come_back_whole() {
        let raw: usize = block().bundles.iter().map(|bundle| bundle.encoded().len()).sum();
        for compression in [Compression::Shared, Compression::PerProducer, Compression::Off] {
            let encoded = block().encode(compression);
            assert!(encoded.len() < raw, "{} of {raw} bytes", encoded.len());
            let texts = encoded.windows(19).filter(|it| it == b"said at some length").count();
            assert!(compression != Compression::Off || texts == 150, "{texts} payloads are plain");
            assert_eq!(Block::decode(encoded.into()).unwrap(), block());
        }
    }

    #[test]
    fn a_block_with_a_hole_or_a_foreign_bundle_is_refused() {
        let mut hole = block();
        hole.bundles.remove(7);
        let mut foreign = block();
        foreign.bundles[9] = history("us", 50, 3)[9].clone();
        for bad in [hole, foreign] {
            let refused = Block::decode(bad.encode(Compression::Shared).into());
            assert!(matches!(refused, Err(BlockError::Mislabelled { .. })), "{refused:?}");
        }
    }

    #[test]
    fn a_block_with_an_altered_bundle_is_refused() {
        let mut altered = block();
        let mut bytes = altered.bundles[9].encoded().to_vec();
        let at = bytes.len() - 20;
        bytes[at] ^= 1;
        altered.bundles[9] = Bundle::decode_trusted(bytes.into()).unwrap();
        let refused = Block::decode(altered.encode(Compression::Shared).into());
        let chain = DecodeError::Chain { at: altered.bundles[9].first_dot().to_string() };
        assert!(matches!(&refused, Err(BlockError::Decode(e)) if *e == chain), "{refused:?}");
    }

    #[test]
    fn a_body_that_decompresses_to_more_than_it_says_is_refused_without_growing() {
        let bomb = zstd::bulk::compress(&vec![0; 8 * BLOCK_RAW_BYTES_MAX], ZSTD_LEVEL).unwrap();
        assert!(decompress(SHARED, &bomb, 1_000).is_err());
    }

    #[test]
    fn garbage_is_refused_and_never_panics() {
        let mut rng = SmallRng::seed_from_u64(5);
        let good = block().encode(Compression::Shared);
        for _ in 0..3_000 {
            let mut bad = good.clone();
            let at = rng.random_range(0..bad.len());
            bad[at] ^= 1 << rng.random_range(0..8);
            bad.truncate(rng.random_range(at..=bad.len()));
            // Only the puller gives want ids a meaning, so a changed id is not damage.
            if let Ok(read) = Block::decode(bad.into()) {
                assert_eq!(read.bundles, block().bundles);
            }
        }
    }
}
