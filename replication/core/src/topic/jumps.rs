//! Offsets of a log topic. They are the revisions of its streams, but jump wherever a home was lost or restored.
//!
//! A successor uses the revisions of the lost records again. A consumer that has read those must not take the new ones for read.

use serde::{Deserialize, Serialize};

use super::Topic;

/// Distance by which offsets jump. No partition has that many records.
pub const JUMP: u64 = 1_000_000_000_000;

/// Loss of a topic's home.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Loss {
    /// Epoch of that home, or the leader epoch that a restore has begun.
    pub epoch: u32,
    /// Number of events that have survived in each partition.
    pub ends: Vec<u64>,
}

/// Revisions at which the offsets of one partition jump, in rising order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Jumps(Vec<u64>);

impl Topic {
    /// Returns the jumps of a partition's stream. One that was added after a loss may have had lost records too.
    pub fn jumps_of(&self, stream: &str) -> Jumps {
        let nth = (!self.losses.is_empty()).then(|| self.partition_of(stream)).flatten();
        let Some(nth) = nth else { return Jumps::default() };
        let end = |loss: &Loss| loss.ends.get(nth as usize).copied().unwrap_or_default();
        Jumps(self.losses.iter().map(end).collect())
    }

    /// Takes over the losses of a state that this one replaces. Consumers hold the offsets that follow from them.
    pub(crate) fn keep_losses(&mut self, other: &Self) {
        if self.life == other.life && other.losses > self.losses {
            self.losses.clone_from(&other.losses);
        }
    }
}

impl Jumps {
    /// Returns the offset of the record with this revision.
    pub fn offset(&self, revision: u64) -> u64 {
        revision + JUMP * self.0.iter().filter(|first| **first <= revision).count() as u64
    }

    /// Returns the offset after the first so many records.
    pub fn end(&self, records: u64) -> u64 {
        records.checked_sub(1).map_or(0, |last| self.offset(last) + 1)
    }

    /// Returns the first offset of a partition that has these revisions left.
    pub fn start(&self, revisions: std::ops::Range<u64>) -> u64 {
        if revisions.is_empty() { self.end(revisions.start) } else { self.offset(revisions.start) }
    }

    /// Returns the revision of the first record at or after an offset. One beyond all jumps is left beyond the end.
    pub fn revision(&self, offset: u64) -> u64 {
        let passed = (offset / JUMP).min(self.0.len() as u64);
        let first = passed.checked_sub(1).map_or(0, |last| self.0[last as usize]);
        let next = self.0.get(passed as usize).copied().unwrap_or(u64::MAX);
        (offset - passed * JUMP).max(first).min(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_offset_leads_to_the_first_record_at_or_after_it() {
        let jumps = Jumps(vec![0, 3, 3, 5]);
        let offsets = Vec::from_iter((0..12).map(|revision| jumps.offset(revision)));
        assert_eq!(offsets[2..6], [JUMP + 2, 3 * JUMP + 3, 3 * JUMP + 4, 4 * JUMP + 5]);
        for offset in (0..5).flat_map(|jumps| (0..10).map(move |more| jumps * JUMP + more)) {
            let first = offsets.iter().position(|one| *one >= offset).unwrap();
            assert_eq!(jumps.revision(offset), first as u64, "{offset}");
        }
        assert_eq!([0, 3, 4].map(|records| jumps.end(records)), [0, JUMP + 3, 3 * JUMP + 4]);
        assert!(jumps.revision(5 * JUMP) >= JUMP, "this region has not heard of that loss yet");
    }
}
