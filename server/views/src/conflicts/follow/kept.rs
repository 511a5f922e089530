//! The follower's own state on disk.

use std::collections::BTreeMap;

use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::conflict::Declaration;
use anabranch_core::declared::Declarations;
use anabranch_core::{Chain, Context, Dot, Origin, Seq};
use bytes::Bytes;

use super::super::found::Count;

/// Progress of a follower as it was last written.
#[derive(Default)]
pub(super) struct Kept {
    /// Events that were searched. Their conflicts are on disk.
    pub(super) walked: Context,
    /// Place where the walk begins again after a start.
    pub(super) rewind: Context,
    /// Last bundle of `walked`.
    pub(super) last: Option<(Dot, Chain)>,
    pub(super) policies: Declarations<Declaration>,
    pub(super) counts: BTreeMap<String, Count>,
}

impl Kept {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.walked.encode(&mut bytes);
        self.rewind.encode(&mut bytes);
        bytes.put_byte(self.last.is_some().into());
        if let Some((dot, chain)) = &self.last {
            dot.origin.encode(&mut bytes);
            bytes.put_varint(dot.seq.0);
            bytes.put(&chain.0);
        }
        self.policies.encode(&mut bytes);
        bytes.put_varint(self.counts.len() as u64);
        for (category, count) in &self.counts {
            bytes.put_slice_with_len(category.as_bytes());
            bytes.put_varint(count.conflicts);
            bytes.put_varint(count.pairs);
        }
        bytes.into()
    }

    pub(super) fn decode(mut reader: Reader) -> Result<Self, DecodeError> {
        let walked = Context::decode(&mut reader)?;
        let rewind = Context::decode(&mut reader)?;
        let last = match reader.byte("last bundle")? {
            0 => None,
            _ => {
                let origin = Origin::decode(&mut reader)?;
                let seq = Seq(reader.varint("seq of the last bundle")?);
                Some((Dot { origin, seq }, Chain(reader.array("chain of the last bundle")?)))
            }
        };
        let policies = Declarations::decode(&mut reader)?;
        let mut counts = BTreeMap::new();
        for _ in 0..reader.count("categories", 3)? {
            let category = reader.text("category")?.to_string();
            let conflicts = reader.varint("conflicts of a category")?;
            let pairs = reader.varint("pairs of a category")?;
            counts.insert(category, Count { conflicts, pairs });
        }
        reader.finish("progress")?;
        Ok(Self { walked, rewind, last, policies, counts })
    }
}
