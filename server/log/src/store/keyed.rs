//! Finds events by their retry keys. A Bloom filter in memory rules out nearly all keys that the log lacks, so that a fresh id
//! costs no look-up on disk (docs/adr/0014-what-was-forgotten.md).
//!
//! The filter is built from the index files, and only once a key is asked for. No result depends on it.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use anabranch_core::event::{RequestRef, RetryKey};
use parking_lot::{Mutex, RwLock};

use super::{BundleSlice, Store, StoreError};
use crate::index::{Direction, Visited, Wanted, filter, key_of};

/// Bytes of filter that an event is to have. About one fresh key in ten thousand then needs a look-up.
const BYTES_AN_EVENT: u64 = 3;
/// Bytes of events that one step reads where the index has no keys.
const STEP_BYTES: usize = 1024 * 1024;
/// Number of runs that one look-up returns.
const RUNS: usize = 64;

/// The retry keys of all events on this node's disk before a position.
pub(super) struct KeyFilter {
    bytes_max: usize,
    is_wanted: AtomicBool,
    /// Held during a step, so that there is one at a time.
    extending: Mutex<()>,
    bits: RwLock<Bits>,
}

#[derive(Default)]
struct Bits {
    lines: Vec<Line>,
    end: u64,
}

/// One line of the processor's cache. A key sets one bit in each word.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Line([u64; 8]);

impl Bits {
    /// Returns the number of a key's line, and its bits there.
    fn place(&self, key: u64) -> (usize, [u64; 8]) {
        let random = filter::mix(!key);
        let bits = std::array::from_fn(|word| 1 << (random >> (8 * word) & 63));
        (filter::page_of(key, self.lines.len()), bits)
    }

    fn insert(&mut self, key: u64) {
        let (line, bits) = self.place(key);
        self.lines[line].0.iter_mut().zip(bits).for_each(|(word, bit)| *word |= bit);
    }

    /// Tests all bits without a branch, so that the processor loads the lines of a batch's keys together.
    fn may_have(&self, key: RetryKey) -> bool {
        let (line, bits) = self.place(key_of(key.0));
        self.lines.get(line).is_some_and(|Line(words)| {
            words.iter().zip(bits).fold(0, |missing, (word, bit)| missing | bit & !word) == 0
        })
    }
}

impl KeyFilter {
    pub(super) fn new(bytes_max: usize) -> Self {
        let (is_wanted, extending, bits) = Default::default();
        Self { bytes_max, is_wanted, extending, bits }
    }

    /// Forgets all keys, because other events have got their positions.
    pub(super) fn clear(&self) {
        *self.bits.write() = Bits::default();
    }
}

impl Store {
    /// Returns true if no event on this node's disk has one of the keys. Never waits for the disk, so false proves nothing.
    pub fn lacks_keys(&self, keys: &[RetryKey]) -> bool {
        let filter = &self.shared.key_filter;
        filter.is_wanted.store(true, Ordering::Relaxed);
        let Some(parts) = self.try_parts() else { return false };
        let bits = filter.bits.read();
        parts.live().index.tail_lacks(bits.end, keys) && !keys.iter().any(|key| bits.may_have(*key))
    }

    /// Returns runs of `positions` that may have the event of a stream with this key. **They may hold other events instead**:
    /// compare when reading. Asks the archive if it has some of `positions`.
    ///
    /// # Errors
    /// [`StoreError`] if the index cannot be read.
    pub fn places_of_key(
        &self,
        stream: &str,
        key: RetryKey,
        positions: Range<u64>,
    ) -> Result<Vec<Range<u64>>, StoreError> {
        let filter = &self.shared.key_filter;
        filter.is_wanted.store(true, Ordering::Relaxed);
        let bits = filter.bits.read();
        let ruled_out = if bits.may_have(key) { 0 } else { bits.end };
        drop(bits);
        // The filter does not know the archive.
        let archived = positions.start..positions.end.min(self.archived_end());
        let local = positions.start.max(ruled_out).max(archived.end)..positions.end;
        let mut runs = Vec::new();
        for mut positions in [archived, local] {
            while !positions.is_empty() {
                // The stream narrows the search where an index file has no keys.
                let all_of: [&[_]; 2] = [&[Wanted::Key(key)], &[Wanted::Stream(stream)]];
                let found = self.candidates(&all_of, positions, Direction::Forward, RUNS)?;
                runs.extend(found.runs);
                positions = found.rest;
            }
        }
        Ok(runs)
    }

    /// Shows `visitor` each whole bundle that has one of these positions, once and oldest first.
    ///
    /// # Errors
    /// [`StoreError`] if the log cannot be read.
    pub fn visit_bundles(
        &self,
        mut runs: Vec<Range<u64>>,
        mut visitor: impl FnMut(BundleSlice),
    ) -> Result<(), StoreError> {
        runs.sort_unstable_by_key(|run| run.start);
        let mut next = 0;
        for run in runs {
            next = next.max(run.start);
            while next < run.end {
                let Some(slice) = self.read_positions(next, Direction::Forward, 1, 1)?.pop() else {
                    return Ok(());
                };
                next = slice.source.end_position();
                visitor(BundleSlice::whole(slice.source));
            }
        }
        Ok(())
    }

    /// Adds the keys of the next index file to the filter. Returns false if there is none. No switch may come meanwhile.
    pub(super) fn extend_key_filter(&self) -> Result<bool, StoreError> {
        let KeyFilter { bytes_max, is_wanted, extending, bits } = &self.shared.key_filter;
        let step = is_wanted.load(Ordering::Relaxed).then(|| extending.try_lock());
        let Some(_step) = step.flatten() else { return Ok(false) };
        let archived = self.archived_end();
        let events = self.shared.live.index.end_position().saturating_sub(archived);
        let bytes = usize::try_from(events * BYTES_AN_EVENT).unwrap_or(*bytes_max);
        let lines = (bytes.next_power_of_two().min(*bytes_max) / size_of::<Line>()).max(1);
        if bits.read().lines.len() < lines {
            // The old filter is freed first, so that the two never take memory together.
            *bits.write() = Bits::default();
            let lines = vec![Line::default(); lines];
            bits.write().lines = lines;
        }
        let start = bits.read().end.max(archived);
        let (keys, end) = self.keys_from(start)?;
        // In parts, because appends wait for the lock.
        for some in keys.chunks(4_096) {
            let mut bits = bits.write();
            some.iter().for_each(|key| bits.insert(*key));
        }
        bits.write().end = end;
        Ok(end > start)
    }

    /// Returns the keys of the next events that are in an index file, and the position after them.
    fn keys_from(&self, start: u64) -> Result<(Vec<u64>, u64), StoreError> {
        let (visited, mut keys) = self.reading(|parts| {
            parts.look_up(start < parts.kept_end(), |index| {
                let mut keys = Vec::new();
                Ok((index.visit_keys(start, &mut |key| keys.push(key))?, keys))
            })
        })?;
        let end = match visited {
            Visited::Until(end) => end,
            Visited::Tail => start,
            Visited::Unindexed(positions) => {
                let events = usize::try_from(positions.end - start).unwrap_or(usize::MAX);
                let slices = self.read_positions(start, Direction::Forward, events, STEP_BYTES)?;
                for slice in slices.iter().filter(|slice| !slice.is_gap()) {
                    let requests = slice.bundle().look();
                    let found = requests.iter().flat_map(RequestRef::retry_keys);
                    keys.extend(found.map(|(key, _)| key_of(key.0)));
                }
                slices.last().map_or(start, |last| last.positions().end)
            }
        };
        Ok((keys, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_filter_suspects_about_one_fresh_key_in_ten_thousand() {
        const KEYS: u64 = 100_000;
        let lines = (KEYS * BYTES_AN_EVENT) as usize / size_of::<Line>();
        let mut bits = Bits { lines: vec![Line::default(); lines], end: 0 };
        let key = |nth: u64| RetryKey(nth.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        (0..KEYS).for_each(|nth| bits.insert(key_of(key(nth).0)));
        assert!((0..KEYS).all(|nth| bits.may_have(key(nth))));
        let suspects = (KEYS..3 * KEYS).filter(|nth| bits.may_have(key(*nth))).count();
        assert!(suspects < 40, "{suspects} of {}", 2 * KEYS);
    }
}
