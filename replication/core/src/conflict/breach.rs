//! Breaches: events that match the condition of an append, and are concurrent with it.

use super::{Conflict, ConflictId, Resolved, Run};
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Dot, Origin, Seq};
use crate::stamp::Stamp;

/// One of the two events of a breach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Party {
    /// Stream of the event.
    pub stream: String,
    /// Identity of the event.
    pub dot: Dot,
    /// Stamp of the event.
    pub stamp: Stamp,
}

impl Party {
    /// Appends stream, dot and stamp.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice_with_len(self.stream.as_bytes());
        self.dot.origin.encode(out);
        out.put_varint(self.dot.seq.0);
        out.put_u64(self.stamp.0);
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let stream = reader.text("stream of a breach")?.to_string();
        let origin = Origin::decode(reader)?;
        let dot = Dot { origin, seq: Seq(reader.varint("seq of a breach")?) };
        Ok(Self { stream, dot, stamp: Stamp(reader.u64("stamp of a breach")?) })
    }
}

/// An append whose condition held only in its own region. It has at most one breach for each other origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Breach {
    /// First event of the append.
    pub append: Party,
    /// First event of another origin that matches the condition, and is concurrent with the append.
    pub by: Party,
}

impl Breach {
    /// Name that a listed breach has in place of a policy.
    pub const POLICY: &str = "condition";

    /// Returns the identity, which is the same in every region and order.
    pub fn id(&self) -> ConflictId {
        ConflictId::of(&[&self.append.dot, &self.by.dot])
    }
    /// Returns true if a resolution in the append's stream closes it: it covers both events, and names one of them.
    pub fn is_resolved_by(&self, resolved: &Resolved) -> bool {
        let dots = [&self.append.dot, &self.by.dot];
        dots.contains(&&resolved.winner) && dots.iter().all(|dot| resolved.covers.covers_dot(dot))
    }
    /// Returns the conflict as which it is listed.
    pub fn conflict(&self) -> Conflict {
        let Self { append, by } = self;
        Conflict {
            stream: append.stream.as_str().into(),
            events: Run::of(&append.dot, append.stamp),
            against: vec![Run::of(&by.dot, by.stamp)],
        }
    }
    /// Returns a number that orders the breaches with the same later event. `before` is every event before that one.
    ///
    /// The number is made from the earlier event, so it stays the same when other breaches are purged.
    pub fn rank(&self, before: &Context) -> u64 {
        let is_append_later = before.covers_dot(&self.by.dot);
        let earlier = if is_append_later { &self.by.dot } else { &self.append.dot };
        let lower = before.iter().take_while(|(origin, _)| **origin != earlier.origin);
        let place = lower.map(|(_, seq)| seq.0).sum::<u64>() + earlier.seq.0;
        place * 2 + u64::from(is_append_later)
    }
}
