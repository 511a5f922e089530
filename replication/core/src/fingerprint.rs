//! Fingerprints: hashes of *sets* of events. Regions can compare them although their orders differ.
//!
//! The fingerprint of an event is a hash over its dot and bytes. The fingerprint of a set is the
//! wrapping sum of these. Fingerprints find faults, but do not protect against an attacker; the
//! chain hashes do that.

use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{DecodeError, Put, Reader};
use crate::id::Origin;

/// Number of buckets that streams are hashed to.
pub const BUCKETS: usize = 256;

/// Hash of a set of events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub u128);

impl Fingerprint {
    /// Returns the fingerprint of both sets together.
    pub fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

/// Returns the bucket of a stream. It is the same in every region.
pub fn bucket_of(stream: &str) -> usize {
    (xxh3_64(stream.as_bytes()) >> 32) as usize % BUCKETS
}

pub(crate) fn origin_seed(origin: &Origin) -> u64 {
    let mut bytes = Vec::with_capacity(64);
    origin.encode(&mut bytes);
    xxh3_64(&bytes)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Buckets(Box<[Fingerprint; BUCKETS]>);

impl Default for Buckets {
    fn default() -> Self {
        Self(Box::new([Fingerprint::default(); BUCKETS]))
    }
}

impl Buckets {
    pub(crate) fn add(&mut self, stream: &str, print: Fingerprint) {
        let sum = &mut self.0[bucket_of(stream)];
        *sum = sum.plus(print);
    }
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|sum| out.put_u128(sum.0));
    }
    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut buckets = Self::default();
        for sum in buckets.0.iter_mut() {
            *sum = Fingerprint(reader.u128("bucket")?);
        }
        Ok(buckets)
    }
    pub(crate) fn sums(&self) -> &[Fingerprint; BUCKETS] {
        &self.0
    }
}
