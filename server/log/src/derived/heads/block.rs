//! Blocks of rising names, each with a value. A name omits the bytes that it shares with the one before.

use anabranch_core::codec::{DecodeError, Put, SliceReader};

#[derive(Default)]
pub(super) struct BlockWriter {
    pub(super) bytes: Vec<u8>,
    pub(super) last: Vec<u8>,
}

impl BlockWriter {
    pub(super) fn push(&mut self, name: &[u8], value: &[u8]) {
        let shared = name.iter().zip(&self.last).take_while(|(one, other)| one == other).count();
        self.bytes.put_varint(shared as u64);
        self.bytes.put_slice_with_len(&name[shared..]);
        self.bytes.put_slice_with_len(value);
        name.clone_into(&mut self.last);
    }
}

pub(super) struct BlockReader<'a> {
    reader: SliceReader<'a>,
    /// Name that was read last.
    pub(super) name: Vec<u8>,
}

impl<'a> BlockReader<'a> {
    pub(super) fn new(block: &'a [u8]) -> Self {
        Self { reader: SliceReader::new(block), name: Vec::with_capacity(64) }
    }

    /// Moves to the next name that is not below `from`, and returns its value.
    pub(super) fn next_from(
        &mut self,
        from: &[u8],
    ) -> Result<Option<SliceReader<'a>>, DecodeError> {
        while !self.reader.rest().is_empty() {
            self.name.truncate(self.reader.varint("shared bytes")? as usize);
            self.name.extend_from_slice(self.reader.slice("name")?);
            let value = self.reader.slice("value")?;
            if *self.name >= *from {
                return Ok(Some(SliceReader::new(value)));
            }
        }
        Ok(None)
    }
}
