//! Reading of the bytes that both Kafka's messages and its batches consist of.

use bytes::{Buf, Bytes};

/// Reason why bytes cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("the request is malformed: {0}")]
pub struct Malformed(pub &'static str);

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self("it ends early")
    }
}

pub(super) type Read<T> = Result<T, Malformed>;

/// Takes so many bytes.
pub fn take(bytes: &mut Bytes, length: usize) -> Read<Bytes> {
    if length <= bytes.len() { Ok(bytes.split_to(length)) } else { Err(Malformed("it ends early")) }
}

/// Takes a number of variable length.
pub fn varint(bytes: &mut impl Buf) -> Read<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = bytes.try_get_u8()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Malformed("a varint is too long"))
}
