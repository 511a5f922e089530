//! Chain hashes, which link the bundles of an origin.

use std::fmt;

/// Hash over the history of an origin up to the end of a bundle: blake3, cut to 16 bytes.
///
/// Two regions with the same chain hash at the same number hold the same events up to there.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Chain(pub [u8; 16]);

impl Chain {
    /// Chain hash before the first bundle of an origin.
    pub const START: Self = Self([0; 16]);

    /// Returns the hash of bytes.
    pub fn of(bytes: &[u8]) -> Self {
        let hash = blake3::hash(bytes);
        Self(hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes"))
    }
}

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}
