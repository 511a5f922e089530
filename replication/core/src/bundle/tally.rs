//! Counts of the events that a gap stands for. Kafka's offsets follow from them.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Put, SliceReader};
use crate::event::{category, part_of};

/// Numbers of parts for which events are counted, each with its first counter. Each number up to 8 divides one of them.
const SPLITS: [(usize, usize); 4] = [(8, 0), (7, 8), (6, 15), (5, 21)];
/// Least common multiple of these numbers.
const MULTIPLE: u16 = 840;
const COUNTERS: usize = 26;

/// Events of one category, counted by the hash of their stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts([u32; COUNTERS]);

impl Counts {
    /// Largest number of parts.
    pub const PARTS_MAX: usize = 8;

    /// Returns the number of events in each of `parts` parts, as [`part_of`] assigns them. `parts` is clamped to 1 to 8.
    pub fn by_part(&self, parts: u32) -> [u64; Self::PARTS_MAX] {
        let parts = (parts as usize).clamp(1, Self::PARTS_MAX);
        let split = SPLITS.into_iter().find(|(split, _)| split.is_multiple_of(parts));
        let (split, first) = split.expect("each number up to 8 divides a split");
        let mut events = [0; Self::PARTS_MAX];
        for (nth, count) in self.0[first..first + split].iter().enumerate() {
            events[nth % parts] += u64::from(*count);
        }
        events
    }
}

/// Purged events by category. It has only the categories that Kafka's clients can name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally(BTreeMap<String, Counts>);

impl Tally {
    /// Counts one event of a stream.
    pub fn count(&mut self, stream: &str) {
        let counts = match self.0.get_mut(category(stream)) {
            Some(counts) => counts,
            None => self.0.entry(category(stream).to_owned()).or_default(),
        };
        let part = usize::from(part_of(stream, MULTIPLE));
        for (split, first) in SPLITS {
            counts.0[first + part % split] += 1;
        }
    }

    /// Returns the categories in order, with their counts.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Counts)> {
        self.0.iter().map(|(name, counts)| (name.as_str(), counts))
    }

    /// Adds another tally. Together they must count at most `u32::MAX` events.
    pub(crate) fn add(&mut self, other: Self) {
        for (name, more) in other.0 {
            let counts = self.0.entry(name).or_default();
            counts.0.iter_mut().zip(more.0).for_each(|(count, more)| *count += more);
        }
    }

    /// Appends each category, a mask of the counters that are not zero, and these counters.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for (name, counts) in &self.0 {
            let used = || counts.0.iter().enumerate().filter(|(_, count)| **count > 0);
            out.put_slice_with_len(name.as_bytes());
            out.put_u32(used().map(|(nth, _)| 1 << nth).sum());
            used().for_each(|(_, count)| out.put_varint((*count).into()));
        }
    }

    /// Reads the body of a gap of so many `events`.
    pub(super) fn decode(body: &[u8], events: u32) -> Result<Self, DecodeError> {
        let mut reader = SliceReader::new(body);
        let mut tally = Self::default();
        while !reader.rest().is_empty() {
            let name = reader.text("category of a tally")?;
            let used = reader.u32("counters of a tally")?;
            let mut counts = Counts::default();
            for nth in (0..COUNTERS).filter(|nth| used & (1 << nth) != 0) {
                let value = reader.varint("count of a tally")?;
                let count = u32::try_from(value).ok().filter(|count| *count <= events);
                counts.0[nth] =
                    count.ok_or(DecodeError::Invalid { what: "count of a tally", value })?;
            }
            tally.0.insert(name.to_owned(), counts);
        }
        Ok(tally)
    }
}
