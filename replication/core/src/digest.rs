//! Digests: what a region says about its own log.

use std::sync::Arc;

use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::{Origin, Seq};
use crate::signature::Proof;
use crate::stamp::Stamp;

/// Summary of a region's log at one point: a *statement* and a *receipt*.
///
/// - The statement: all events of `origin` that are stamped at or below `stamp` have numbers at or
///   below [`seq`](Self::seq).
/// - The receipt: the region durably holds `frontier`.
///
/// Both are promises. They are written to the region's own log, so a new leader cannot break them.
/// Both stay true for ever, so regions may relay, repeat and reorder digests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digest {
    /// Origin that makes the promises.
    pub origin: Origin,
    /// Stamp of the statement: the last stamp of the region's log.
    pub stamp: Stamp,
    /// All events that the region held at that point, including its own.
    pub frontier: Context,
    /// Signature of the origin, if these are its very words.
    pub proof: Option<Arc<Proof>>,
}

impl Digest {
    /// Returns a digest without a signature.
    pub fn new(origin: Origin, stamp: Stamp, frontier: Context) -> Self {
        Self { origin, stamp, frontier, proof: None }
    }
    /// Returns true if this digest says all that `other`, a digest of the same origin, says.
    pub fn covers(&self, other: &Self) -> bool {
        self.stamp >= other.stamp && self.frontier.covers(&other.frontier)
    }
    /// Adds what another digest of the same origin says. A signature stays only with the words that it was made for.
    ///
    /// A region's digests describe prefixes of one log, so this gives the later one. The stamp alone does not tell
    /// which is later: imports can extend the frontier without raising the stamp.
    pub fn merge(&mut self, other: Self) {
        if self.covers(&other) {
            self.proof = self.proof.take().or(other.proof.clone().filter(|_| other.covers(self)));
        } else if other.covers(self) {
            *self = other;
        } else {
            self.stamp = self.stamp.max(other.stamp);
            self.frontier.merge(&other.frontier);
            self.proof = None;
        }
    }
    /// Returns the number of the statement. The `stamp` says nothing without it.
    pub fn seq(&self) -> Seq {
        self.frontier.seq(&self.origin)
    }
    /// Returns true if `other`, a digest of the same origin, proves this one wrong. That is the
    /// case if `other` has more events although its stamp is not later. One log never says both,
    /// but a log that was set back to an older copy does.
    pub fn is_disproved_by(&self, other: &Self) -> bool {
        self.seq() < other.seq() && self.stamp >= other.stamp
    }
    /// Appends origin, stamp and frontier.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.origin.encode(out);
        out.put_u64(self.stamp.0);
        self.frontier.encode(out);
    }
    /// Reads what [`encode`](Self::encode) wrote.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let origin = Origin::decode(reader)?;
        let stamp = Stamp(reader.u64("digest stamp")?);
        let frontier = Context::decode(reader)?;
        Ok(Self::new(origin, stamp, frontier))
    }
    /// Appends the digest with its signature, if it has one.
    pub fn encode_signed(&self, out: &mut Vec<u8>) {
        self.encode(out);
        out.put_byte(self.proof.is_some().into());
        self.proof.iter().for_each(|proof| proof.encode(out));
    }
    /// Reads what [`encode_signed`](Self::encode_signed) wrote.
    pub fn decode_signed(reader: &mut Reader) -> Result<Self, DecodeError> {
        let digest = Self::decode(reader)?;
        match reader.byte("proof flag")? {
            0 => Ok(digest),
            1 => Ok(Self { proof: Some(Proof::decode(reader)?.into()), ..digest }),
            value => Err(DecodeError::Invalid { what: "proof flag", value: value.into() }),
        }
    }
}
