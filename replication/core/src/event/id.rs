//! Ids of events.

use std::fmt;

use crate::codec::Put;
use crate::id::Dot;

/// Id that a client may give an event. A retry is recognised by it, or by its producer and
/// sequence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EventId(pub [u8; 16]);

/// Version bits of a UUID, in place.
const VERSION_8: u8 = 0x80;

impl EventId {
    /// Returns the id of an event whose client gave none. It is derived from the dot, so it is the
    /// same in every region.
    pub fn of_dot(dot: &Dot) -> Self {
        let mut bytes = Vec::with_capacity(64);
        dot.origin.encode(&mut bytes);
        bytes.put_u64(dot.seq.0);
        Self::of_hash(&bytes)
    }

    /// Returns the id that stands for these bytes.
    pub(crate) fn of_hash(bytes: &[u8]) -> Self {
        let hash = blake3::hash(bytes);
        let mut id: [u8; 16] = hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes");
        // RFC 9562: version 8 (custom), variant 10.
        id[6] = (id[6] & 0x0f) | VERSION_8;
        id[8] = (id[8] & 0x3f) | 0x80;
        Self(id)
    }

    /// Returns true if this is the id derived from `dot`. Clients rarely use ids of version 8, so
    /// this seldom has to compute a hash.
    pub fn is_of_dot(&self, dot: &Dot) -> bool {
        self.0[6] & 0xf0 == VERSION_8 && *self == Self::of_dot(dot)
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", u128::from_be_bytes(self.0));
        let a = &hex[..8];
        let b = &hex[8..12];
        let c = &hex[12..16];
        write!(f, "{a}-{b}-{c}-{}-{}", &hex[16..20], &hex[20..])
    }
}
impl fmt::Debug for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
