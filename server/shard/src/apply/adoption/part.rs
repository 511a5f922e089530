//! Encoding of the entries that carry the snapshot of another region.

use anabranch_base::keys::Name;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::{Command, Incarnation};
use bytes::Bytes;

/// Content of a [`Command::Adopt`].
pub(crate) enum Part {
    /// Chunk of the snapshot.
    Chunk(Bytes),
    /// The snapshot is whole, and the log continues from it with this incarnation.
    End(Incarnation),
}

const CHUNK: u8 = 1;
const END: u8 = 2;

impl Part {
    /// Returns the encoded command. The names of the keys come first, so that Raft can send the keys along.
    pub(crate) fn command(&self, part: u64, keys: &[Name]) -> Bytes {
        let mut out = Vec::new();
        out.put_slice_with_len(&Name::encode_all(keys));
        match self {
            Self::Chunk(chunk) => {
                out.put_byte(CHUNK);
                out.put(chunk);
            }
            Self::End(incarnation) => {
                out.put_byte(END);
                out.put_u128(incarnation.0);
            }
        }
        Command::Adopt { part, bytes: out.into() }.encode()
    }

    /// Reads the number and the content of an encoded command.
    pub(crate) fn of(command: Bytes) -> Result<(u64, Self), DecodeError> {
        let what = "part of a snapshot";
        let Command::Adopt { part, bytes } = Command::decode(command)? else {
            return Err(DecodeError::Invalid { what, value: 0 });
        };
        let reader = &mut Reader::new(bytes);
        reader.slice("names of keys")?;
        match reader.byte(what)? {
            CHUNK => Ok((part, Self::Chunk(reader.rest()))),
            END => Ok((part, Self::End(Incarnation(reader.u128("incarnation")?)))),
            value => Err(DecodeError::Invalid { what, value: value.into() }),
        }
    }
}
