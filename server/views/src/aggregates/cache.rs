//! The states of many streams: in memory while they are used, on disk otherwise. The progress of the fold is
//! written together with them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use anabranch_core::Context;
use anabranch_core::aggregate::{Definition, Origins};
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_log::derived::states::{STATE_BYTES_MAX, StateError, States};
use anabranch_log::store::StoreError;
use bytes::Bytes;

use super::without::{PRIVATE, Without};
use crate::budget::{Budget, Part};
use crate::follow::PassError;
use crate::read::View;

/// Number of changed states that triggers a write. One batch then has room for them and for the progress.
const DIRTY_MAX: usize = 4096;
/// Bytes of the largest state that is kept on disk.
const KEPT_BYTES_MAX: usize = if cfg!(test) { 64 * 1024 } else { STATE_BYTES_MAX };
/// Bytes of changed states that are worth a write at any time, and that each change adds to this.
const WORTH_BYTES: usize = 1024 * 1024;
const CHANGE_BYTES: usize = 4 * 1024;
/// Number of uses of other states after which a large one no longer counts as in use.
const IN_USE: u64 = 10_000;
/// Bytes that a state takes in the cache besides its content and its stream's name.
const CACHED_BYTES: usize = 128;

/// First byte of a key: the progress, or a state. The stream's name follows.
const PROGRESS: u8 = 0;
const STATE: u8 = 1;
/// First byte of a state that leaves out deleted events. The size of their cut follows. No state has this version.
const WITHOUT: u8 = 0;
/// Size that is written with a hollow state. No cut has it, so the state is folded again before it is used.
const HOLLOW: u64 = u64::MAX;

/// State that is folded from the events of a stream.
pub(super) trait Foldable: Sized {
    /// Returns the state of a stream without events.
    fn blank(definition: &Definition) -> Self;
    /// Returns a state without values, which has only what is needed to fold this one again.
    fn hollow(&self, definition: &Definition) -> Self {
        Self::blank(definition)
    }
    /// Returns the approximate number of bytes in memory.
    fn memory(&self) -> usize;
    /// Drops details that no future event can refer to. Every region holds the events in `stable`.
    fn settle(&mut self, definition: &Definition, stable: &Context);
    /// Writes the part of the state that is kept on disk.
    fn encode(&self, out: &mut Vec<u8>);
    /// Reads what [`encode`](Self::encode) wrote.
    fn decode(
        definition: &Definition,
        reader: Reader,
        origins: &mut Origins,
    ) -> Result<Self, DecodeError>;
}

/// The states of one definition, by stream.
pub(super) struct Cache<S> {
    definition: Arc<Definition>,
    prefix: Vec<u8>,
    states: Arc<dyn States>,
    origins: Origins,
    entries: BTreeMap<String, Cached<S>>,
    bytes: usize,
    /// Bytes of states that are too large for the disk. They are included in `bytes`.
    pinned: usize,
    /// Streams whose states have changed since they were written.
    dirty: Vec<String>,
    /// Number of changes since the last write.
    changes: usize,
    uses: u64,
    /// Last stream in use whose state takes more than a quarter of the cache.
    large: Option<String>,
    room: Part,
}

struct Cached<S> {
    state: S,
    /// Size of the deleted cut that the state leaves out.
    without: u64,
    bytes: usize,
    /// Bytes of events that came in since the state's own bytes were counted. Counting goes through the whole
    /// state.
    uncounted: usize,
    dirty: bool,
    /// Size in memory at which the state was too large for the disk. A smaller state is tried again.
    too_large_at: Option<usize>,
    used: u64,
}

impl<S: Foldable> Cached<S> {
    fn new(stream: &str, state: S, used: u64) -> Self {
        let bytes = CACHED_BYTES + stream.len() + state.memory();
        Self { state, without: 0, bytes, uncounted: 0, dirty: false, too_large_at: None, used }
    }
}

impl<S: Foldable> Cache<S> {
    /// Opens the states that are on disk under `prefix`. Returns the progress that was written with them,
    /// too.
    pub(super) fn open(
        prefix: Vec<u8>,
        definition: Arc<Definition>,
        states: Arc<dyn States>,
        budget: &Budget,
    ) -> Result<(Self, Option<Bytes>), StateError> {
        let origins = Origins::default();
        let entries = BTreeMap::new();
        let bytes = 0;
        let pinned = 0;
        let dirty = Vec::new();
        let uses = 0;
        let room = budget.part(usize::MAX);
        let cache = Self {
            definition,
            prefix,
            states,
            origins,
            entries,
            bytes,
            pinned,
            dirty,
            uses,
            changes: 0,
            large: None,
            room,
        };
        let kept = cache.states.get(&cache.key(PROGRESS, ""))?;
        // States without progress are left over from an incomplete write or removal.
        if kept.is_none() && !cache.states.scan(&cache.prefix, None, 1)?.is_empty() {
            cache.remove_kept()?;
        }
        Ok((cache, kept))
    }

    pub(super) fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }
    /// Removes everything from disk.
    pub(super) fn remove_kept(&self) -> Result<(), StateError> {
        self.states.remove_all(&self.prefix)
    }
    /// Removes everything from memory.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        (self.bytes, self.pinned, self.dirty) = (0, 0, Vec::new());
    }

    fn key(&self, what: u8, stream: &str) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.prefix.len() + 1 + stream.len());
        key.put(&self.prefix);
        key.put_byte(what);
        key.put(stream.as_bytes());
        key
    }
    /// Returns the error for a stream whose state on disk is not the one that was written.
    pub(super) fn damaged(&self, stream: &str) -> StateError {
        StateError::Damaged { key: self.key(STATE, stream) }
    }

    /// Returns the state of a stream, if there is one.
    pub(super) fn get(&mut self, stream: &str) -> Result<Option<&S>, StateError> {
        self.load(stream)?;
        Ok(self.entries.get(stream).map(|cached| &cached.state))
    }

    /// Loads the state into memory, if there is one.
    fn load(&mut self, stream: &str) -> Result<(), StateError> {
        if self.entries.contains_key(stream) {
            return Ok(());
        }
        let key = self.key(STATE, stream);
        let Some(bytes) = self.states.get(&key)? else { return Ok(()) };
        let (state, without) = self.decode(bytes).map_err(|error| {
            tracing::warn!(stream, %error, "cannot decode an aggregate on disk");
            StateError::Damaged { key }
        })?;
        self.uses += 1;
        let cached = Cached { without, ..Cached::new(stream, state, self.uses) };
        self.bytes += cached.bytes;
        self.entries.insert(stream.to_owned(), cached);
        Ok(())
    }

    fn decode(&mut self, bytes: Bytes) -> Result<(S, u64), DecodeError> {
        let has_cut = bytes.first() == Some(&WITHOUT);
        let mut reader = Reader::new(bytes.slice(usize::from(has_cut)..));
        let without = if has_cut { reader.varint("size of the deleted cut")? } else { 0 };
        Ok((S::decode(&self.definition, reader, &mut self.origins)?, without))
    }

    /// Replaces the state of a stream by what `fold` makes, unless it leaves out exactly the deleted events.
    pub(super) fn leave_out(
        &mut self,
        deleted: &Without<'_, impl View>,
        fold: impl FnOnce(Option<&S>, &Definition, &mut Origins) -> Result<S, StoreError>,
    ) -> Result<(), PassError> {
        let stream = deleted.stream;
        self.load(stream)?;
        let old = self.entries.get(stream);
        if old.map_or(0, |old| old.without) == deleted.size() {
            return Ok(());
        }
        self.fold_again(deleted, fold)
    }

    /// Replaces the state of a stream, which must be loaded, by what `fold` makes.
    pub(super) fn fold_again(
        &mut self,
        deleted: &Without<'_, impl View>,
        fold: impl FnOnce(Option<&S>, &Definition, &mut Origins) -> Result<S, StoreError>,
    ) -> Result<(), PassError> {
        let stream = deleted.stream;
        let old = self.entries.get(stream);
        let new = fold(old.map(|old| &old.state), &self.definition, &mut self.origins)?;
        deleted.check_folded()?;
        self.change(stream, new.memory(), |state, _, _| *state = new)?;
        self.entries.get_mut(stream).expect("it has just changed").without = deleted.size();
        Ok(())
    }

    /// Changes the state of a stream by an event of `event_bytes` bytes.
    pub(super) fn change<T>(
        &mut self,
        stream: &str,
        event_bytes: usize,
        change: impl FnOnce(&mut S, &Definition, &mut Origins) -> T,
    ) -> Result<T, StateError> {
        self.load(stream)?;
        let Self { definition, origins, entries, bytes, pinned, dirty, uses, .. } = self;
        let cached = entries.entry(stream.to_owned()).or_insert_with(|| {
            let new = Cached::new(stream, S::blank(definition), 0);
            *bytes += new.bytes;
            new
        });
        let done = change(&mut cached.state, definition, origins);
        *uses += 1;
        dirty.extend((!cached.dirty).then(|| stream.to_owned()));
        cached.uncounted += event_bytes + CACHED_BYTES;
        if cached.uncounted > cached.bytes / 16 {
            recount(stream, cached, bytes, pinned);
        }
        (cached.dirty, cached.used) = (true, *uses);
        self.changes += 1;
        self.in_use(stream);
        Ok(done)
    }

    /// Changes a part of a state that is not kept on disk.
    pub(super) fn note(
        &mut self,
        stream: &str,
        note: impl FnOnce(&mut S),
    ) -> Result<(), StateError> {
        self.load(stream)?;
        let Self { definition, entries, bytes, pinned, uses, .. } = self;
        let cached = entries.entry(stream.to_owned()).or_insert_with(|| {
            let new = Cached::new(stream, S::blank(definition), *uses);
            *bytes += new.bytes;
            new
        });
        note(&mut cached.state);
        recount(stream, cached, bytes, pinned);
        self.make_room();
        Ok(())
    }

    /// Returns true if it is time to write.
    pub(super) fn is_full(&self) -> bool {
        self.dirty.len() >= DIRTY_MAX || !self.room.holds(self.in_cache())
    }

    /// Returns false if a write would cost far more than the changes have. A state is written whole.
    pub(super) fn is_worth_writing(&self) -> bool {
        let dirty = self.dirty.iter().map(|stream| self.entries[stream].bytes);
        dirty.sum::<usize>() <= WORTH_BYTES + self.changes * CHANGE_BYTES
    }

    /// Writes the changed states together with `progress`, which says that every event before it is on disk.
    pub(super) fn write(&mut self, stable: &Context, progress: Bytes) -> Result<(), StateError> {
        let mut changes = Vec::with_capacity(self.dirty.len() + 1);
        let mut whole = true;
        let state_key = self.key(STATE, "");
        let Self { definition, entries, bytes, pinned, dirty, .. } = self;
        dirty.sort_unstable();
        for stream in dirty.iter() {
            let cached = entries.get_mut(stream).expect("a changed state stays in memory");
            cached.state.settle(definition, stable);
            recount(stream, cached, bytes, pinned);
            if cached.too_large_at.is_some() {
                whole = false;
                continue;
            }
            let mut encoded = Vec::with_capacity(64);
            let hollow = (cached.without >= PRIVATE).then(|| cached.state.hollow(definition));
            if cached.without > 0 {
                encoded.put_byte(WITHOUT);
                encoded.put_varint(if hollow.is_some() { HOLLOW } else { cached.without });
            }
            hollow.as_ref().unwrap_or(&cached.state).encode(&mut encoded);
            if encoded.len() > KEPT_BYTES_MAX {
                let bytes = encoded.len();
                tracing::warn!(
                    stream,
                    bytes,
                    "an aggregate is too large for the disk; it stays in memory, and its whole category is folded from the log again after a start"
                );
                cached.too_large_at = Some(cached.bytes);
                *pinned += cached.bytes;
                whole = false;
                continue;
            }
            let mut key = state_key.clone();
            key.put(stream.as_bytes());
            changes.push((key, Some(Bytes::from(encoded))));
        }
        changes.push((self.key(PROGRESS, ""), whole.then_some(progress)));
        self.states.write(&changes)?;
        self.changes = 0;
        self.dirty.retain(|stream| {
            let cached = self.entries.get_mut(stream).expect("a changed state stays in memory");
            cached.dirty = cached.too_large_at.is_some();
            cached.dirty
        });
        self.make_room();
        Ok(())
    }

    /// Returns the first stream after `after` that has a state.
    pub(super) fn next_stream(&self, after: Option<&str>) -> Result<Option<String>, StateError> {
        let after_key = after.map(|stream| self.key(STATE, stream));
        let kept = self.states.scan(&self.key(STATE, ""), after_key.as_deref(), 1)?;
        let name = |(key, _): &(Vec<u8>, Bytes)| {
            String::from_utf8_lossy(&key[self.prefix.len() + 1..]).into_owned()
        };
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let cached = self.entries.range::<str, _>((from, Bound::Unbounded)).next();
        Ok(kept.iter().map(name).chain(cached.map(|(stream, _)| stream.clone())).min())
    }

    /// Returns the bytes of a state that is in memory.
    pub(super) fn bytes_of(&self, stream: &str) -> Option<usize> {
        self.entries.get(stream).map(|cached| cached.bytes)
    }

    /// Removes a state from memory, unless it has changed.
    pub(super) fn release(&mut self, stream: &str) {
        if self.entries.get(stream).is_some_and(|cached| !cached.dirty) {
            self.bytes -= self.entries.remove(stream).map_or(0, |cached| cached.bytes);
        }
    }

    /// Returns a state that is in memory, for changes that are not kept on disk.
    pub(super) fn in_use(&mut self, stream: &str) -> Option<&mut S> {
        let cached = self.entries.get_mut(stream)?;
        self.uses += 1;
        cached.used = self.uses;
        if cached.bytes > self.room.bytes() / 4 && self.large.as_deref() != Some(stream) {
            self.large = Some(stream.to_owned());
        }
        Some(&mut cached.state)
    }

    /// Returns the large state that is in use. It does not count as part of the cache: otherwise each
    /// small change of it would write it, and load it again.
    fn large(&self) -> Option<(&String, &Cached<S>)> {
        let large = self.entries.get_key_value(self.large.as_deref()?);
        large
            .filter(|(_, cached)| cached.too_large_at.is_none() && self.uses - cached.used < IN_USE)
    }

    /// Returns the number of bytes that can be freed.
    fn in_cache(&self) -> usize {
        self.bytes.saturating_sub(self.pinned + self.large().map_or(0, |(_, cached)| cached.bytes))
    }

    /// Frees a quarter of the cache if it is full. The states that were not used for the longest time go
    /// first; changed states stay until they are written.
    pub(super) fn make_room(&mut self) {
        if self.room.holds(self.in_cache()) {
            return;
        }
        let large = self.large().map(|(stream, _)| stream);
        let clean =
            self.entries.iter().filter(|(stream, cached)| !cached.dirty && Some(*stream) != large);
        let mut by_use: Vec<(u64, String)> =
            clean.map(|(stream, cached)| (cached.used, stream.clone())).collect();
        by_use.sort_unstable();
        for (_, stream) in by_use {
            if self.in_cache() <= self.room.bytes() / 4 * 3 {
                break;
            }
            self.release(&stream);
        }
    }
}

/// Counts the bytes of a state that has changed.
fn recount<S: Foldable>(
    stream: &str,
    cached: &mut Cached<S>,
    bytes: &mut usize,
    pinned: &mut usize,
) {
    let before = cached.bytes;
    cached.bytes = CACHED_BYTES + stream.len() + cached.state.memory();
    cached.uncounted = 0;
    *bytes = *bytes - before + cached.bytes;
    if let Some(at) = cached.too_large_at {
        *pinned -= before;
        if cached.bytes < at { cached.too_large_at = None } else { *pinned += cached.bytes }
    }
}
