//! Bytes in the entries of a context whose number is 0. Every release reads past such entries.

use bytes::Bytes;

use crate::id::{Incarnation, Origin, RegionName, ShardId};

/// Returns origins of the region `name` whose incarnations hold the bytes. Zeros fill the last one.
pub(super) fn pack(name: &str, mut bytes: Vec<u8>) -> Vec<Origin> {
    if bytes.is_empty() {
        return Vec::new();
    }
    let region = RegionName::new(name).expect("a digit is a valid name");
    bytes.resize(bytes.len().next_multiple_of(16), 0);
    let carrier = |part: &[u8; 16]| Origin {
        region: region.clone(),
        incarnation: Incarnation(u128::from_le_bytes(*part)),
        shard: ShardId(0),
    };
    bytes.as_chunks().0.iter().map(carrier).collect()
}

/// Reads what [`pack`] made, from at most `most` origins.
pub(super) fn unpack<'a>(
    name: &str,
    origins: impl Iterator<Item = &'a Origin>,
    most: usize,
) -> Bytes {
    let carriers = origins.filter(|one| one.region.as_str() == name).take(most);
    Vec::from_iter(carriers.map(|one| one.incarnation.0.to_le_bytes())).into_flattened().into()
}
