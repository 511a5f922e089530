//! The primitive types of Kafka's messages.
//!
//! From some version on, a message is *flexible*: lengths are varints, and each structure ends with tagged fields. Readers and
//! writers know which kind they handle, so the code of a message is the same for both.
//!
//! Source: <https://kafka.apache.org/protocol>, KIP-482.

use anabranch_base::admission::Outcome;
use anabranch_core::codec::Put;
use anabranch_core::kafka::Code;
use anabranch_gateway::topics::parse::{Malformed, take, varint};
use anabranch_gateway::topics::{ByTopic, Fault, of_code};
use bytes::{Buf, Bytes};
use tokio::sync::mpsc;

/// Largest number of elements in all arrays of a request. Each takes far more memory than bytes.
const ELEMENTS_MAX: usize = 32 * 1024;

/// Value for permissions that are not told.
pub(super) const NOT_TOLD: i32 = i32::MIN;

/// Reason why a connection cannot continue.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    #[error("the request is malformed: {0}")]
    Malformed(&'static str),
    #[error("version {version} of API {key} is not served")]
    NotServed { key: i16, version: i16 },
    #[error("the request has {bytes} bytes, at most {limit} are allowed")]
    TooLarge { bytes: usize, limit: usize },
    #[error("a record that asks for no answer was not written")]
    NotWritten(Outcome),
    #[error(transparent)]
    Refused(#[from] anabranch_core::Refusal),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl From<Malformed> for Broken {
    fn from(Malformed(why): Malformed) -> Self {
        Self::Malformed(why)
    }
}

impl From<bytes::TryGetError> for Broken {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Malformed("it ends early")
    }
}

pub(super) type Read<T> = Result<T, Broken>;

/// The rest of a request.
pub(super) struct In {
    pub(super) version: i16,
    pub(super) is_flexible: bool,
    bytes: Bytes,
    elements: usize,
    /// Further pieces of a request that is too large to be held whole.
    pub(super) pieces: Option<mpsc::Receiver<Bytes>>,
}

impl In {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { version: 0, is_flexible: false, bytes, elements: 0, pieces: None }
    }

    /// Waits until this many bytes can be read, or the request has no more.
    pub(super) async fn fill(&mut self, wanted: usize) {
        let Some(pieces) = self.pieces.as_mut().filter(|_| self.bytes.len() < wanted) else {
            return;
        };
        let mut length = self.bytes.len();
        let mut all = vec![std::mem::take(&mut self.bytes)];
        while length < wanted
            && let Some(piece) = pieces.recv().await
        {
            length += piece.len();
            all.push(piece);
        }
        self.bytes = all.concat().into();
    }

    /// Reads bytes that may still be on their way. Beyond `limit`, passes over them and returns their number.
    pub(super) async fn bytes_up_to(&mut self, limit: usize) -> Read<Result<Bytes, usize>> {
        let length = self.length()?.unwrap_or_default();
        if length <= limit {
            self.fill(length).await;
            return Ok(Ok(take(&mut self.bytes, length)?));
        }
        let mut left = length;
        while left > 0 {
            self.fill(1).await;
            let some = self.bytes.len().clamp(1, left);
            left -= take(&mut self.bytes, some)?.len();
        }
        Ok(Err(length))
    }

    pub(super) fn i8(&mut self) -> Read<i8> {
        Ok(self.bytes.try_get_i8()?)
    }
    pub(super) fn i16(&mut self) -> Read<i16> {
        Ok(self.bytes.try_get_i16()?)
    }
    pub(super) fn i32(&mut self) -> Read<i32> {
        Ok(self.bytes.try_get_i32()?)
    }
    pub(super) fn i64(&mut self) -> Read<i64> {
        Ok(self.bytes.try_get_i64()?)
    }
    pub(super) fn bool(&mut self) -> Read<bool> {
        Ok(self.i8()? != 0)
    }
    pub(super) fn uuid(&mut self) -> Read<[u8; 16]> {
        Ok(self.bytes.try_get_u128()?.to_be_bytes())
    }

    /// Reads a field that exists from a version on.
    pub(super) fn since<T>(
        &mut self,
        version: i16,
        read: impl FnOnce(&mut Self) -> Read<T>,
    ) -> Read<Option<T>> {
        (self.version >= version).then(|| read(self)).transpose()
    }

    pub(super) fn optional_text(&mut self) -> Read<Option<String>> {
        let length =
            if self.is_flexible { self.length()? } else { usize::try_from(self.i16()?).ok() };
        let Some(length) = length else { return Ok(None) };
        if length > i16::MAX as usize {
            return Err(Broken::Malformed("a string is too long"));
        }
        let text = String::from_utf8(take(&mut self.bytes, length)?.into());
        text.map(Some).map_err(|_| Broken::Malformed("a string is not valid UTF-8"))
    }
    pub(super) fn text(&mut self) -> Read<String> {
        Ok(self.optional_text()?.unwrap_or_default())
    }
    pub(super) fn bytes(&mut self) -> Read<Bytes> {
        let length = self.length()?.unwrap_or_default();
        Ok(take(&mut self.bytes, length)?)
    }

    /// Reads the length of an array, which may be null.
    pub(super) fn elements(&mut self) -> Read<Option<usize>> {
        let length = self.length()?;
        self.elements = self.elements.saturating_add(length.unwrap_or_default());
        if self.elements > ELEMENTS_MAX {
            return Err(Broken::Malformed("its arrays have more than 32,768 elements"));
        }
        Ok(length)
    }
    /// Reads an array of numbers or strings, which may be null.
    pub(super) fn optional_list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Read<T>,
    ) -> Read<Option<Vec<T>>> {
        let Some(length) = self.elements()? else { return Ok(None) };
        (0..length).map(|_| read(self)).collect::<Read<_>>().map(Some)
    }
    pub(super) fn list<T>(&mut self, read: impl FnMut(&mut Self) -> Read<T>) -> Read<Vec<T>> {
        Ok(self.optional_list(read)?.unwrap_or_default())
    }
    /// Reads an array of structures.
    pub(super) fn structs<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Read<T>,
    ) -> Read<Vec<T>> {
        self.list(|from| {
            let one = read(from)?;
            from.tags().map(|()| one)
        })
    }
    /// Reads topics with their partitions. `read` gets what follows the number of a partition.
    pub(super) fn by_topic<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Read<T>,
    ) -> Read<ByTopic<T>> {
        self.structs(|from| {
            Ok((from.text()?, from.structs(|from| Ok((from.i32()?, read(from)?)))?))
        })
    }

    /// Passes over the tagged fields at the end of a structure.
    pub(super) fn tags(&mut self) -> Read<()> {
        let count = if self.is_flexible { varint(&mut self.bytes)? } else { 0 };
        for _ in 0..count {
            varint(&mut self.bytes)?;
            let length = varint(&mut self.bytes)?;
            take(&mut self.bytes, length as usize)?;
        }
        Ok(())
    }

    fn length(&mut self) -> Read<Option<usize>> {
        Ok(if self.is_flexible {
            (varint(&mut self.bytes)? as usize).checked_sub(1)
        } else {
            usize::try_from(self.i32()?).ok()
        })
    }
}

/// An answer, as far as it is written.
pub(super) struct Out {
    pub(super) version: i16,
    /// Worst outcome of the codes so far.
    pub(super) outcome: Outcome,
    is_flexible: bool,
    bytes: Vec<u8>,
}

impl Out {
    /// Begins the answer to a request, with room for the length.
    pub(super) fn to(request: &In, correlation: i32) -> Self {
        let mut out = Self {
            version: request.version,
            outcome: Outcome::Ok,
            is_flexible: request.is_flexible,
            bytes: Vec::with_capacity(128),
        };
        out.i32(0).i32(correlation);
        out
    }

    /// Returns the answer with its length.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.tags();
        let length = self.bytes.len() as i32 - 4;
        self.bytes[..4].copy_from_slice(&length.to_be_bytes());
        self.bytes
    }

    /// Returns the number of bytes so far.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.put(bytes);
        self
    }
    pub(super) fn i8(&mut self, value: i8) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }
    pub(super) fn i16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }
    pub(super) fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }
    pub(super) fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }
    pub(super) fn bool(&mut self, value: bool) -> &mut Self {
        self.i8(value.into())
    }
    pub(super) fn uuid(&mut self, value: [u8; 16]) -> &mut Self {
        self.raw(&value)
    }

    /// Writes a field that exists from a version on.
    pub(super) fn since(
        &mut self,
        version: i16,
        write: impl FnOnce(&mut Self) -> &mut Self,
    ) -> &mut Self {
        if self.version >= version { write(self) } else { self }
    }
    /// Writes that the client need not pause, from a version on.
    pub(super) fn throttle(&mut self, version: i16) -> &mut Self {
        self.since(version, |out| out.i32(0))
    }
    pub(super) fn code(&mut self, code: Option<Code>) -> &mut Self {
        self.outcome = self.outcome.max(code.map_or(Outcome::Ok, of_code));
        self.i16(code.map_or(0, |code| code as i16))
    }
    /// Writes a code, and from a version on its words.
    pub(super) fn fault(&mut self, version: i16, fault: Option<&Fault>) -> &mut Self {
        self.code(fault.map(|fault| fault.code))
            .since(version, |out| out.optional_text(fault.map(|fault| &*fault.why)))
    }

    pub(super) fn optional_text(&mut self, text: Option<&str>) -> &mut Self {
        let text = text.map(|text| &text[..text.floor_char_boundary(i16::MAX as usize)]);
        if self.is_flexible {
            self.bytes.put_varint(text.map_or(0, |text| text.len() as u64 + 1));
        } else {
            self.i16(text.map_or(-1, |text| text.len() as i16));
        }
        self.raw(text.unwrap_or_default().as_bytes())
    }
    pub(super) fn text(&mut self, text: &str) -> &mut Self {
        self.optional_text(Some(text))
    }
    pub(super) fn null_text(&mut self) -> &mut Self {
        self.optional_text(None)
    }
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.length(bytes.len()).raw(bytes)
    }

    /// Writes the length of an array.
    pub(super) fn length(&mut self, length: usize) -> &mut Self {
        if !self.is_flexible {
            return self.i32(length as i32);
        }
        self.bytes.put_varint(length as u64 + 1);
        self
    }
    /// Writes an array of structures.
    pub(super) fn structs<T>(
        &mut self,
        all: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let all = all.into_iter();
        self.length(all.len());
        all.fold(self, |out, one| write(out, one).tags())
    }
    /// Writes topics with their partitions. `write` adds what follows the number of a partition.
    pub(super) fn by_topic<T>(
        &mut self,
        topics: ByTopic<T>,
        mut write: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        self.structs(topics, |out, (topic, partitions)| {
            out.text(&topic)
                .structs(partitions, |out, (partition, one)| write(out.i32(partition), one))
        })
    }
    /// Ends a structure.
    pub(super) fn tags(&mut self) -> &mut Self {
        if self.is_flexible { self.i8(0) } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_cannot_claim_more_memory_than_its_limit() {
        let array = |length: i32| {
            In::new([&length.to_be_bytes()[..], &[0; 80_000]].concat().into())
                .list(In::text)
                .map(|all| all.len())
        };
        assert_eq!(array(32_768).unwrap(), 32_768);
        assert!(array(32_769).is_err() && array(i32::MAX).is_err());
    }
}
