//! Conflicts: events of one stream that were written without knowledge of each other.
//!
//! Two events of a stream are *concurrent* if neither region held the other event when it wrote its
//! own. Suppose that an order puts causes first, as a region's own order and the global order do.
//! Then one event of each concurrent pair comes second, and its context does not contain the first.
//! So a walk through the order finds each pair exactly once, at its second event. All regions that
//! hold the same events find the same pairs; in the global order, they find them at the same places
//! too.
//!
//! The events of a bundle share one context. So those of one stream are concurrent with the same
//! other events. That makes one [`Conflict`] for each bundle and stream, not one for each pair.
//! Contexts only grow along an origin. So the concurrent events of each other origin are a [`Run`]:
//! all of its events of the stream in a range, without a gap.
//!
//! [`Recent`] finds conflicts, a [`Contest`] decides them by a [`Policy`]. Which events have lost depends only on the
//! *set* of events, never on the order in which they arrived.
//!
//! [`Boundaries`] finds the conflicts across streams: each is a [`Breach`] of the condition of an append.

mod boundaries;
mod breach;
mod chain;
mod contest;
mod outcomes;
mod policy;
mod recent;
mod request;
mod resolution;
mod run;
#[cfg(test)]
mod tests;

use std::fmt;

pub use boundaries::{Boundaries, Note, Walk};
pub use breach::{Breach, Party};
pub use contest::Contest;
pub use outcomes::Outcomes;
pub use policy::{BadDeclaration, Declaration, Policy, REGIONS_MAX, Standing};
pub use recent::Recent;
pub use resolution::{BadResolution, RESOLVED, Resolution, Resolved, first_of};
pub use run::Run;

use crate::codec::{DecodeError, Put, Reader, Text};
use crate::id::Dot;

/// Events of one stream and one bundle, with the earlier events that are concurrent with them.
/// "Earlier" means in the order that was walked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// Stream of the events.
    pub stream: Text,
    /// Events that came second.
    pub events: Run,
    /// Events that came first: at least one run, and at most one for each origin, ordered by
    /// origin.
    pub against: Vec<Run>,
}

/// Identity of a conflict. It is the same in every region whose order has these events second. So
/// in the global order it is the same in all regions.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConflictId(pub [u8; 16]);

impl ConflictId {
    fn of(dots: &[&Dot]) -> Self {
        let mut bytes = b"anabranch conflict of event ".to_vec();
        for dot in dots {
            dot.origin.encode(&mut bytes);
            bytes.put_u64(dot.seq.0);
        }
        let hash = blake3::hash(&bytes);
        Self(hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes"))
    }
}

impl fmt::Display for ConflictId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}
impl fmt::Debug for ConflictId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Conflict {
    /// Returns the identity, which is derived from the dot of the first event. An event belongs to
    /// one stream, so no other conflict has the same identity.
    pub fn id(&self) -> ConflictId {
        ConflictId::of(&[&self.events.oldest()])
    }
    /// Returns the number of concurrent pairs in the conflict. The sum over a set of events is the
    /// same in every order.
    pub fn pairs(&self) -> u64 {
        let against = self.against.iter().fold(0_u64, |sum, run| sum.saturating_add(run.events));
        against.saturating_mul(self.events.events)
    }
    /// Appends the stream, the events, and the runs that they are concurrent with.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice_with_len(self.stream.as_bytes());
        self.events.encode(out);
        out.put_varint(self.against.len() as u64);
        self.against.iter().for_each(|run| run.encode(out));
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let stream = reader.text("stream of a conflict")?;
        let events = Run::decode(reader)?;
        let count = reader.count("runs of a conflict", Run::ENCODED_MIN)?;
        let against = (0..count).map(|_| Run::decode(reader)).collect::<Result<_, _>>()?;
        Ok(Self { stream, events, against })
    }
}
