//! Frames on a stream: gathering and packing them, and cutting the bytes into frames again.

use anabranch_core::DecodeError;
use anabranch_core::codec::{Put, Reader};
use bytes::{Buf, Bytes, BytesMut};

use super::{FRAME_BYTES_MAX, Frame, LENGTH_BYTES, PACK, bundle_head, set_length};
use crate::config::Compression;
use crate::pack::{Packer, Unpacker};

/// Gathers the frames for one write.
#[derive(Default)]
pub struct FrameWriter {
    /// Frames from before the packing began.
    bytes: Vec<u8>,
    packer: Option<Packer>,
    /// Size of the frames in the packer.
    packed_bytes: usize,
}

impl FrameWriter {
    /// Packs all further frames. The other side must know the format for that.
    pub fn pack(&mut self, compression: Compression) {
        self.packer.get_or_insert_with(|| Packer::new(compression));
    }

    /// Adds a frame.
    pub fn push(&mut self, frame: &Frame) {
        let Some(packer) = &mut self.packer else { return self.bytes.append(&mut frame.encode()) };
        if let Frame::Bundle { id, bundle } = frame {
            let head = bundle_head(*id, bundle);
            packer.put(&head);
            packer.put_bundle(bundle);
            self.packed_bytes += head.len() + bundle.len();
        } else {
            let bytes = frame.encode();
            packer.put(&bytes);
            self.packed_bytes += bytes.len();
        }
    }

    /// Returns the size of the frames that wait, without compression.
    pub fn plain_bytes(&self) -> usize {
        self.bytes.len() + self.packed_bytes
    }

    /// Returns the bytes for the stream.
    pub fn take(&mut self) -> Vec<u8> {
        let mut out = std::mem::take(&mut self.bytes);
        if let Some(packer) = self.packer.as_mut().filter(|_| self.packed_bytes > 0) {
            let start = out.len();
            out.put(&[0; LENGTH_BYTES]);
            out.put_byte(PACK);
            packer.finish(&mut out);
            set_length(&mut out[start..], 0);
            self.packed_bytes = 0;
        }
        out
    }
}

/// Buffer that cuts a stream of bytes into frames.
#[derive(Debug, Default)]
pub struct FrameBuffer {
    bytes: BytesMut,
    unpacker: Box<Unpacker>,
    /// Frames of the last pack that are not read yet.
    unpacked: Bytes,
}

impl FrameBuffer {
    /// Adds bytes as they arrive.
    pub fn push(&mut self, chunk: &[u8]) {
        self.bytes.extend_from_slice(chunk);
    }

    /// Returns the next whole frame, if it has arrived.
    ///
    /// # Errors
    /// Any [`DecodeError`]. The rest of the stream cannot be read then.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, DecodeError> {
        while self.unpacked.is_empty() {
            let Some(frame) = self.next_on_the_wire()? else { return Ok(None) };
            let Some((&PACK, pack)) = frame.split_first() else {
                return Frame::decode(frame).map(Some);
            };
            self.unpacked = self.unpacker.unpack(pack, FRAME_BYTES_MAX)?.into();
        }
        let mut reader = Reader::new(std::mem::take(&mut self.unpacked));
        let len = u32::from_le_bytes(reader.array("frame length")?);
        let frame = reader.take("frame in a pack", len as usize)?;
        self.unpacked = reader.rest();
        Frame::decode(frame).map(Some)
    }

    fn next_on_the_wire(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let Some(length) = self.bytes.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let len = u32::from_le_bytes(*length) as usize;
        if len > FRAME_BYTES_MAX {
            return Err(DecodeError::Invalid { what: "frame length", value: len as u64 });
        }
        if self.bytes.len() < LENGTH_BYTES + len {
            self.bytes.reserve(LENGTH_BYTES + len - self.bytes.len());
            return Ok(None);
        }
        self.bytes.advance(LENGTH_BYTES);
        Ok(Some(self.bytes.split_to(len).freeze()))
    }
}
