//! Format of the snapshot stream. Backups hold it, so every later release must read it.
//!
//! ```text
//! stream   Begin, State.., Heads.., Commands.., End
//!          Begin, State.., Part.., Heads.., Commands.., End                a scheduled backup, beside an archive
//!          Begin, State.., Heads.., Archived, Summary.., Commands.., Views.., End   a node that has the archive
//!          Begin, State.., Heads.., Archived, Commands.., End              entries of a new region with an archive
//! chunk    version (1), number from 0 (varint), kind (1), content, BLAKE3 of all before (first 16)
//! ```
//!
//! A `Part` has the number 0, and does not count. So it is the same in each stream. In the second and the third stream,
//! the other chunks are compressed: their content is a frame of zstd, and their kind has the highest bit set.

use std::collections::VecDeque;
use std::io::Read;

use anabranch_core::Command;
use anabranch_core::codec::{DecodeError, Put, Reader, SliceReader};
use anabranch_core::region::StoredHead;
use anabranch_log::store::commands_in_copy;
use bytes::Bytes;

use super::{SnapshotError, require};

/// Usual size of a chunk. A single command may be larger.
pub(super) const CHUNK_BYTES: usize = 1024 * 1024;
const VERSION: u8 = 1;
const CHECK_BYTES: usize = 16;

const BEGIN: u8 = 0;
const STATE: u8 = 1;
const HEADS: u8 = 2;
const COMMANDS: u8 = 3;
const END: u8 = 4;
const ARCHIVED: u8 = 5;
const VIEWS: u8 = 6;
const PIECE: u8 = 7;
const PART: u8 = 8;
const SUMMARY: u8 = 9;
const COMPRESSED: u8 = 0x80;

const LEVEL: i32 = 1;
/// Largest content of a compressed chunk.
const CONTENT_BYTES_MAX: u64 = 256 << 20;

/// One part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chunk {
    /// The first chunk.
    Begin {
        /// Size of the encoded [`Base`](crate::apply::base::Base).
        state_bytes: u64,
    },
    /// Next bytes of the base.
    State(Bytes),
    /// Next streams, by name.
    Heads(Vec<(String, StoredHead)>),
    /// Names of the parts in the archive, and the lists that are derived from their events.
    Archived(Bytes),
    /// Next piece of the summaries of their index.
    Summary(Bytes),
    /// Next batch of the views' states.
    Views(Bytes),
    /// First bytes of the next `Archived` or `Views`, if that is large.
    Piece(Bytes),
    /// Copy of the next part in the archive.
    Part(Bytes),
    /// Next commands, in regional order.
    Commands(Vec<Command>),
    /// The last chunk.
    End,
}

impl Chunk {
    /// Encodes the chunk for this place in its stream.
    pub fn encode(&self, number: u64) -> Bytes {
        let (kind, content) = self.content();
        framed(number, kind, &content)
    }

    /// Does the same with compression, which needs format 4.
    pub(super) fn compress(&self, number: u64) -> Bytes {
        let (kind, content) = self.content();
        match zstd::bulk::compress(&content, LEVEL) {
            Ok(less) if less.len() < content.len() => framed(number, kind | COMPRESSED, &less),
            _ => framed(number, kind, &content),
        }
    }

    fn content(&self) -> (u8, Bytes) {
        let mut out = Vec::new();
        let kind = match self {
            Self::Begin { state_bytes } => {
                out.put_varint(*state_bytes);
                BEGIN
            }
            Self::State(bytes) => return (STATE, bytes.clone()),
            Self::Heads(heads) => {
                for (name, head) in heads {
                    out.put_slice_with_len(name.as_bytes());
                    head.encode(&mut out);
                }
                HEADS
            }
            Self::Archived(bytes) => return (ARCHIVED, bytes.clone()),
            Self::Summary(bytes) => return (SUMMARY, bytes.clone()),
            Self::Views(bytes) => return (VIEWS, bytes.clone()),
            Self::Piece(bytes) => return (PIECE, bytes.clone()),
            Self::Part(bytes) => return (PART, bytes.clone()),
            Self::Commands(commands) => {
                commands.iter().for_each(|command| out.put_slice_with_len(&command.encode()));
                COMMANDS
            }
            Self::End => END,
        };
        (kind, out.into())
    }

    /// Returns the number of a chunk, and its content.
    ///
    /// # Errors
    /// The chunk is damaged, or of a later release.
    pub fn decode(mut bytes: Bytes) -> Result<(u64, Self), SnapshotError> {
        let check = bytes.split_off(bytes.len().saturating_sub(CHECK_BYTES));
        let is_whole = check == blake3::hash(&bytes).as_bytes()[..CHECK_BYTES];
        require(is_whole, "the checksum of a chunk is wrong")?;
        let mut reader = Reader::new(bytes);
        require(reader.byte("version")? == VERSION, "a later release has made it")?;
        let number = reader.varint("number of a chunk")?;
        let kind = reader.byte("kind of a chunk")?;
        if kind & COMPRESSED != 0 {
            reader = Reader::new(expand(&reader.rest())?);
        }
        let chunk = match kind & !COMPRESSED {
            BEGIN => Self::Begin { state_bytes: reader.varint("size of the state")? },
            STATE => Self::State(reader.rest()),
            HEADS => Self::Heads(decode_heads(&reader.rest())?),
            ARCHIVED => Self::Archived(reader.rest()),
            SUMMARY => Self::Summary(reader.rest()),
            VIEWS => Self::Views(reader.rest()),
            PIECE => Self::Piece(reader.rest()),
            PART => Self::Part(reader.rest()),
            COMMANDS => Self::Commands(decode_commands(&mut reader)?),
            END => Self::End,
            _ => return Err(SnapshotError::Invalid { what: "a chunk is of an unknown kind" }),
        };
        reader.finish("a chunk")?;
        Ok((number, chunk))
    }
}

/// Returns the commands in an encoded chunk of any kind.
///
/// # Errors
/// As for [`Chunk::decode`].
pub fn commands_in(chunk: Bytes) -> Result<Vec<Command>, SnapshotError> {
    match Chunk::decode(chunk)? {
        (_, Chunk::Commands(commands)) => Ok(commands),
        (_, Chunk::Part(copy)) => Ok(commands_in_copy(copy)?),
        _ => Ok(Vec::new()),
    }
}

fn framed(number: u64, kind: u8, content: &[u8]) -> Bytes {
    let mut out = vec![VERSION];
    out.put_varint(number);
    out.put_byte(kind);
    out.put(content);
    out.put(&blake3::hash(&out).as_bytes()[..CHECK_BYTES]);
    out.into()
}

fn expand(compressed: &[u8]) -> Result<Bytes, SnapshotError> {
    let mut content = Vec::new();
    let read = zstd::Decoder::with_buffer(compressed)
        .and_then(|decoder| decoder.take(CONTENT_BYTES_MAX + 1).read_to_end(&mut content));
    let fits = read.is_ok_and(|bytes| bytes as u64 <= CONTENT_BYTES_MAX);
    require(fits, "a chunk cannot be decompressed")?;
    Ok(content.into())
}

/// Returns the chunks for a content of any size. `last` makes the last one.
pub(super) fn in_pieces(mut content: Bytes, last: fn(Bytes) -> Chunk) -> VecDeque<Chunk> {
    let mut chunks = VecDeque::new();
    while content.len() > 2 * CHUNK_BYTES {
        chunks.push_back(Chunk::Piece(content.split_to(CHUNK_BYTES)));
    }
    chunks.push_back(last(content));
    chunks
}

fn decode_heads(bytes: &[u8]) -> Result<Vec<(String, StoredHead)>, DecodeError> {
    let mut reader = SliceReader::new(bytes);
    let mut heads = Vec::new();
    while !reader.rest().is_empty() {
        heads.push((reader.text("stream")?.to_owned(), StoredHead::decode(&mut reader)?));
    }
    Ok(heads)
}

fn decode_commands(reader: &mut Reader) -> Result<Vec<Command>, DecodeError> {
    let mut commands = Vec::new();
    while !reader.is_empty() {
        commands.push(Command::decode(reader.slice("command")?)?);
    }
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressed_chunk_is_smaller_and_has_the_same_content() {
        let large = Chunk::State(Bytes::from("state ".repeat(1_000)));
        assert!(large.compress(7).len() < large.encode(7).len() / 10);
        for chunk in [large, Chunk::Summary("short".into()), Chunk::End] {
            assert_eq!(Chunk::decode(chunk.compress(7)).unwrap(), (7, chunk));
        }
        assert!(Chunk::decode(framed(7, STATE | COMPRESSED, b"no frame")).is_err());
    }
}
