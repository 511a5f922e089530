//! Bounds the memory of heads (ADR 0039).
//!
//! A full table is set aside, and an empty one takes its place. The caller stores the changed heads, and hands them
//! back as [`StoredHeads`]. Only then is the full table dropped.

use std::sync::Arc;

use super::{StoredHead, StoredHeads, Streams, hash_of};
use crate::codec::{DecodeError, Reader, SliceReader};
use crate::region::Region;

impl Region {
    /// Sets the bytes at which a table of heads is full. No outcome depends on it. By default there is no limit.
    pub fn limit_head_table(&mut self, bytes: usize) {
        self.streams.table_bytes_max = Some(bytes);
        self.streams.set_aside_if_full(self.position);
    }

    /// Returns the number of full tables that wait to be stored.
    pub fn full_head_tables(&self) -> usize {
        self.streams.full.len()
    }

    /// Returns the position up to which the region relies on stored heads; 0 if all are in memory.
    pub fn heads_dropped_until(&self) -> u64 {
        self.streams.dropped_until
    }

    /// Replaces the stored heads, and drops the full tables that they cover.
    ///
    /// # Panics
    /// If they lack heads that were dropped, or are ahead of the region.
    pub fn use_stored_heads(&mut self, stored: Arc<dyn StoredHeads>) {
        let streams = &mut self.streams;
        let end = stored.end();
        let allowed = streams.dropped_until..=self.position;
        assert!(allowed.contains(&end), "stored heads end at {end}, outside {allowed:?}");
        while let Some((_, until)) = streams.full.pop_back_if(|(_, until)| *until <= end) {
            streams.dropped_until = until;
        }
        streams.stored = Some(stored);
    }
}

impl Streams {
    pub(in crate::region) fn set_aside_if_full(&mut self, position: u64) {
        if self.table_bytes_max.is_some_and(|most| self.table.rows.bytes() > most) {
            self.full.push_front((std::mem::take(&mut self.table), position));
        }
    }

    /// Returns true unless the present table has all streams.
    pub(super) fn has_spilled(&self) -> bool {
        self.dropped_until > 0 || !self.full.is_empty()
    }

    /// Returns the stored heads, if any are only there.
    pub(super) fn stored(&self) -> Option<&Arc<dyn StoredHeads>> {
        let stored = || self.stored.as_ref().expect("a decoded region is given its stored heads");
        (self.dropped_until > 0).then(stored)
    }

    /// Looks up a stream that the present table lacks.
    pub(super) fn cold(&self, stream: &str, hash: u32) -> Option<StoredHead> {
        let mut full = self.full.iter();
        full.find_map(|(table, _)| Some(table.rows.stored(table.find(stream, hash)?)))
            .or_else(|| self.stored()?.find(stream))
    }

    /// Returns `count` streams whose heads at `position` are all stored.
    pub(in crate::region) fn spilled(count: u64, position: u64) -> Self {
        Self { count, dropped_until: position, ..Self::default() }
    }

    /// Reads the heads in a checkpoint, and shows each to `seen`.
    pub(in crate::region) fn decode(
        reader: &mut Reader,
        mut seen: impl FnMut(&str, &StoredHead),
    ) -> Result<Self, DecodeError> {
        let mut streams = Self::default();
        let bytes = reader.rest();
        let mut rows = SliceReader::new(&bytes);
        for _ in 0..rows.count("streams", 19)? {
            let stream = rows.text("stream")?;
            let stored = StoredHead::decode(&mut rows)?;
            seen(stream, &stored);
            streams.restore(stream, stored);
        }
        *reader = Reader::new(bytes.slice_ref(rows.rest()));
        Ok(streams)
    }

    pub(super) fn restore(&mut self, stream: &str, stored: StoredHead) {
        let hash = hash_of(&self.hasher, stream);
        match self.table.find(stream, hash) {
            Some(nth) => *self.table.rows.head_mut(nth) = stored.head,
            None => {
                self.table.push(stream, hash, stored);
                self.count += 1;
            }
        }
    }
}
