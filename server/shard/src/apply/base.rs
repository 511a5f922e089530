//! The base: the applied state from which a node begins once its log is purged (ADR 0042).
//!
//! It is a checkpoint that cannot be rebuilt, so every later release must read it.

mod arrival;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::order::Mark;
use anabranch_core::{Chain, Context};
use anabranch_log::derived::heads::Pin;
use anabranch_raft::Resume;
pub use arrival::{Arrival, Arrived};
use bytes::Bytes;

use super::order::{OrderView, decode_marks, encode_marks};

const VERSION: u8 = 1;
/// Folder of a shard with its files of heads.
pub(crate) const HEADS: &str = "heads";

/// Applied state after one entry, without the heads of streams.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Base {
    /// Last entry that is applied.
    pub entry: u64,
    /// Raft's log id and membership at that entry.
    pub resume: Bytes,
    /// Marks of the global order.
    pub marks: Vec<Mark>,
    /// Place from which the hash of the global order continues. Gaps cannot be hashed, so it covers the horizon.
    pub order: OrderView,
    /// Cut of the global order that covers all purged events.
    pub horizon: Context,
    /// Checkpoint of the region, with its heads apart.
    pub region: Bytes,
}

impl Base {
    /// Returns the state from which Raft continues.
    pub(crate) fn resume(&self) -> Resume {
        Resume { index: self.entry, bytes: self.resume.clone() }
    }

    /// Returns the form that is the same on every node.
    pub fn encode(&self) -> Bytes {
        self.encode_after(Vec::new())
    }

    /// Returns the form in this node's snapshot, which also names the files of heads.
    pub(crate) fn encode_pinned(&self, pin: Pin) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(pin.series);
        out.put_varint(pin.position);
        self.encode_after(out)
    }

    fn encode_after(&self, mut out: Vec<u8>) -> Bytes {
        out.put_byte(VERSION);
        out.put_varint(self.entry);
        out.put_slice_with_len(&self.resume);
        out.put(&encode_marks(&self.marks));
        out.put_varint(self.order.position);
        self.order.cut.encode(&mut out);
        out.put(&self.order.chain.0);
        self.horizon.encode(&mut out);
        out.put(&self.region);
        out.into()
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// Any [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.byte("version of a base")?;
        if version != VERSION {
            return Err(DecodeError::Invalid { what: "version of a base", value: version.into() });
        }
        Ok(Self {
            entry: reader.varint("entry")?,
            // A slice would keep the whole base in memory.
            resume: Bytes::copy_from_slice(&reader.slice("resume mark")?),
            marks: decode_marks(&mut reader)?,
            order: OrderView {
                position: reader.varint("global position")?,
                cut: Context::decode(&mut reader)?,
                chain: Chain(reader.array("hash of the order")?),
            },
            horizon: Context::decode(&mut reader)?,
            region: reader.rest(),
        })
    }

    pub(crate) fn decode_pinned(bytes: Bytes) -> Result<(Self, Pin), DecodeError> {
        let mut reader = Reader::new(bytes);
        let pin = Pin { series: reader.varint("series")?, position: reader.varint("position")? };
        Ok((Self::decode(reader.rest())?, pin))
    }
}
