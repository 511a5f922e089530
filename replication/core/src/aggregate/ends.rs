//! Deletions that end the bounded counters of a stream.
//!
//! Each deletion begins a new generation of the counters, one above the newest that its region knew.
//! Only changes in the newest generation count. Concurrent deletions, such as the copies of a retry,
//! begin the same generation. So what each region adds after its own deletion stays.

use super::copies::Stored;
use crate::codec::{DecodeError, Put, Reader};
use crate::context::Context;
use crate::id::Dot;

/// Deletions of one stream, taken in a causal order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ends {
    /// Newest generation that the region of every later event knows.
    stable: u64,
    /// Other deletions, each with the generation that it begins.
    recent: Vec<(Dot, u64)>,
}

impl Ends {
    fn generation(&self, is_known: impl Fn(&Dot) -> bool) -> u64 {
        let known = self.recent.iter().filter(|(dot, _)| is_known(dot));
        known.map(|(_, generation)| *generation).fold(self.stable, u64::max)
    }

    /// Takes in a deletion whose region held `held`. Returns true if it ends the present counters.
    pub fn take(&mut self, dot: Dot, held: &Context) -> bool {
        let is_current = self.is_current(held);
        let generation = self.generation(|dot| held.covers_dot(dot)).saturating_add(1);
        self.recent.push((dot, generation));
        is_current
    }

    /// Returns true if a change counts whose region held `held`.
    pub fn is_current(&self, held: &Context) -> bool {
        self.generation(|dot| held.covers_dot(dot)) == self.generation(|_| true)
    }

    /// Drops the deletions that every region holds.
    pub(crate) fn settle(&mut self, stable: &Context) {
        self.stable = self.generation(|dot| stable.covers_dot(dot));
        self.recent.retain(|(dot, _)| !stable.covers_dot(dot));
    }

    /// Returns the deletions that not every region is known to hold. Without any, all later changes count.
    pub(crate) fn recent(&self) -> impl Iterator<Item = &Dot> {
        self.recent.iter().map(|(dot, _)| dot)
    }
}

impl Stored for Ends {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.stable);
        out.put_varint(self.recent.len() as u64);
        for (dot, generation) in &self.recent {
            Stored::encode(dot, out);
            out.put_varint(*generation);
        }
    }
    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let what = "generation of counters";
        let stable = reader.varint(what)?;
        let count = reader.count("ends of counters", 3)?;
        let recent = (0..count).map(|_| Ok((Stored::decode(reader)?, reader.varint(what)?)));
        Ok(Self { stable, recent: recent.collect::<Result<_, DecodeError>>()? })
    }
}
