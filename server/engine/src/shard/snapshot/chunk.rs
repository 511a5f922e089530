//! Format of the snapshot stream. Backups hold it, so every later release must read it.
//!
//! ```text
//! stream   Begin, State.., Heads.., Commands.., End
//!          Begin, State.., Part.., Heads.., Commands.., End                a scheduled backup, beside an archive
//!          Begin, State.., Heads.., Archived, Commands.., Views.., End     a node of the region that has the archive
//! chunk    version (1), number from 0 (varint), kind (1), content, BLAKE3 of all before (first 16)
//! ```
//!
//! A `Part` has the number 0, and does not count. So it is the same in each stream.

use anabranch_core::Command;
use anabranch_core::codec::{DecodeError, Put, Reader, SliceReader};
use anabranch_core::region::StoredHead;
use anabranch_log::store::commands_in_copy;
use bytes::Bytes;

use super::{SnapshotError, require};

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

/// One part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chunk {
    /// The first chunk.
    Begin {
        /// Size of the encoded [`Base`](crate::shard::Base).
        state_bytes: u64,
    },
    /// Next bytes of the base.
    State(Bytes),
    /// Next streams, by name.
    Heads(Vec<(String, StoredHead)>),
    /// Names of the parts in the archive, and the lists that are derived from their events.
    Archived(Bytes),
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
        let mut out = vec![VERSION];
        out.put_varint(number);
        match self {
            Self::Begin { state_bytes } => {
                out.put_byte(BEGIN);
                out.put_varint(*state_bytes);
            }
            Self::State(bytes) => put_bytes(STATE, bytes, &mut out),
            Self::Heads(heads) => {
                out.put_byte(HEADS);
                for (name, head) in heads {
                    out.put_slice_with_len(name.as_bytes());
                    head.encode(&mut out);
                }
            }
            Self::Archived(bytes) => put_bytes(ARCHIVED, bytes, &mut out),
            Self::Views(bytes) => put_bytes(VIEWS, bytes, &mut out),
            Self::Piece(bytes) => put_bytes(PIECE, bytes, &mut out),
            Self::Part(bytes) => put_bytes(PART, bytes, &mut out),
            Self::Commands(commands) => {
                out.put_byte(COMMANDS);
                commands.iter().for_each(|command| out.put_slice_with_len(&command.encode()));
            }
            Self::End => out.put_byte(END),
        }
        out.put(&blake3::hash(&out).as_bytes()[..CHECK_BYTES]);
        out.into()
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
        let chunk = match reader.byte("kind of a chunk")? {
            BEGIN => Self::Begin { state_bytes: reader.varint("size of the state")? },
            STATE => Self::State(reader.rest()),
            HEADS => Self::Heads(decode_heads(&reader.rest())?),
            ARCHIVED => Self::Archived(reader.rest()),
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

fn put_bytes(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.put_byte(kind);
    out.put(bytes);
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
