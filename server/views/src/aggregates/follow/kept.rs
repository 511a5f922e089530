//! The follower's own state on disk.

use std::sync::Arc;

use anabranch_core::aggregate::{Catalog, Definition};
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::declared;
use anabranch_core::{Chain, ShardId};
use bytes::Bytes;

/// Last byte of the progress. It rises when the catalog needs declarations that it did not keep.
const VERSION: u8 = 2;

/// Progress of a follower as it was last written.
#[derive(Default)]
pub(super) struct Kept {
    pub(super) next: u64,
    pub(super) last: Option<Chain>,
    pub(super) catalog: Catalog,
    /// Definitions that were served while newer ones were being built.
    pub(super) served: Vec<Arc<Definition>>,
}

pub(super) fn key(shard: ShardId) -> Vec<u8> {
    let mut key = b"followed".to_vec();
    key.put_u16(shard.0);
    key
}

/// Encodes the fields of a [`Kept`].
pub(super) fn encode(
    next: u64,
    last: Option<&Chain>,
    catalog: &Catalog,
    served: &[&Arc<Definition>],
) -> Bytes {
    let mut bytes = Vec::new();
    bytes.put_varint(next);
    bytes.put_byte(last.is_some().into());
    if let Some(last) = last {
        bytes.put(&last.0);
    }
    catalog.encode(&mut bytes);
    bytes.put_varint(served.len() as u64);
    served.iter().for_each(|definition| declared::write(definition.as_ref(), &mut bytes));
    bytes.put_byte(VERSION);
    bytes.into()
}

/// Reads what [`encode`] wrote.
pub(super) fn decode(mut reader: Reader) -> Result<Kept, DecodeError> {
    let next = reader.varint("progress")?;
    let last = match reader.byte("last bundle")? {
        0 => None,
        _ => Some(Chain(reader.array("chain of the last bundle")?)),
    };
    let catalog = Catalog::decode(&mut reader)?;
    let count = reader.count("definitions served", 1)?;
    let served = (0..count).map(|_| declared::read(&mut reader));
    let served = served.collect::<Result<_, _>>()?;
    let (what, version) = ("version of the progress", reader.byte("version of the progress")?);
    if version != VERSION {
        return Err(DecodeError::Invalid { what, value: version.into() });
    }
    reader.finish("progress")?;
    Ok(Kept { next, last, catalog, served })
}
