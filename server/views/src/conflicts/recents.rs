//! The events of every stream that may still be concurrent with a later one. They are in memory, or on disk
//! if memory is full.

use std::collections::BTreeMap;

use anabranch_core::codec::Reader;
use anabranch_core::conflict::{RESOLVED, Recent, Run};
use anabranch_core::{Context, Dot};
use anabranch_log::derived::states::{Change, StateError, States};
use anabranch_log::store::{Store, StoreError};
use bytes::Bytes;

use super::rows::Keys;
use crate::budget::{Budget, Part};

/// Most bytes of memory for all streams.
const MEMORY_MAX: usize = if cfg!(test) { 1024 } else { 32 * 1024 * 1024 };
/// Largest number of bundles that are kept apart in one stream. Beyond it, neighbours are joined.
const PARTS_MAX: usize = if cfg!(test) { 8 } else { 500_000 };
/// Streams and bytes in one write to disk.
const WRITE_STREAMS: usize = 1000;
const WRITE_BYTES: usize = 16 * 1024 * 1024;
/// Bytes that a stream takes besides its name and events.
const HELD_BYTES: usize = 128;

struct Held {
    recent: Recent,
    bytes: usize,
    used: u64,
}

/// The streams of one order.
pub(super) struct Recents {
    streams: BTreeMap<String, Held>,
    bytes: usize,
    uses: u64,
    /// Position before which all events on disk lie. 0 if no events are on disk.
    on_disk_before: u64,
    room: Part,
}

impl Recents {
    pub(super) fn new(budget: &Budget) -> Self {
        let room = budget.part(MEMORY_MAX);
        Self { streams: BTreeMap::new(), bytes: 0, uses: 0, on_disk_before: 0, room }
    }

    /// Forgets the events of a stream that are `stable`, and calls `feed` with the others.
    pub(super) fn with<T>(
        &mut self,
        states: &dyn States,
        keys: &Keys,
        stream: &str,
        stable: &Context,
        feed: impl FnOnce(&mut Recent) -> T,
    ) -> Result<T, StateError> {
        if !self.streams.contains_key(stream) {
            let recent = self.load(states, keys, stream)?;
            let held = Held { recent, bytes: 0, used: 0 };
            self.streams.insert(stream.to_owned(), held);
        }
        self.uses += 1;
        let held = self.streams.get_mut(stream).expect("it was put in");
        held.used = self.uses;
        held.recent.prune(stable);
        let fed = feed(&mut held.recent);
        if held.recent.parts() > PARTS_MAX {
            held.recent.coarsen();
        }
        let bytes = HELD_BYTES + stream.len() + held.recent.memory();
        self.bytes = self.bytes + bytes - held.bytes;
        held.bytes = bytes;
        Ok(fed)
    }

    fn load(&self, states: &dyn States, keys: &Keys, stream: &str) -> Result<Recent, StateError> {
        if self.on_disk_before == 0 {
            return Ok(Recent::default());
        }
        let key = keys.recent(stream);
        let Some(bytes) = states.get(&key)? else { return Ok(Recent::default()) };
        let mut reader = Reader::new(bytes);
        let recent = Recent::decode(&mut reader);
        let whole = recent.and_then(|recent| reader.finish("stream").map(|()| recent));
        whole.map_err(|_| StateError::Damaged { key })
    }

    /// Forgets events that are stable, and moves streams to disk if memory is full.
    ///
    /// So far, all events were before `position`. None before `oldest` is needed any more.
    pub(super) fn tidy(
        &mut self,
        states: &dyn States,
        keys: &Keys,
        stable: &Context,
        position: u64,
        oldest: u64,
    ) -> Result<(), StateError> {
        let bytes = &mut self.bytes;
        self.streams.retain(|stream, held| {
            held.recent.prune(stable);
            *bytes -= held.bytes;
            held.bytes = HELD_BYTES + stream.len() + held.recent.memory();
            let keep = !held.recent.is_empty();
            *bytes += if keep { held.bytes } else { 0 };
            keep
        });
        if self.on_disk_before > 0 && self.on_disk_before <= oldest {
            states.remove_all(&keys.recents())?;
            self.on_disk_before = 0;
        }
        if self.is_full() { self.put_on_disk(states, keys, position) } else { Ok(()) }
    }

    /// Returns true if memory is full.
    pub(super) fn is_full(&self) -> bool {
        !self.room.holds(self.bytes)
    }

    /// Moves the streams to disk that were not used for the longest time, until half of the memory is free.
    fn put_on_disk(
        &mut self,
        states: &dyn States,
        keys: &Keys,
        position: u64,
    ) -> Result<(), StateError> {
        let mut by_use: Vec<(u64, String)> =
            self.streams.iter().map(|(stream, held)| (held.used, stream.clone())).collect();
        by_use.sort_unstable();
        self.on_disk_before = position;
        let (mut changes, mut bytes): (Vec<Change>, usize) = (Vec::new(), 0);
        for (_, stream) in by_use {
            if self.bytes <= self.room.bytes() / 2 {
                break;
            }
            let Some(held) = self.streams.remove(&stream) else { continue };
            self.bytes -= held.bytes;
            let mut encoded = Vec::new();
            held.recent.encode(&mut encoded);
            bytes += encoded.len();
            changes.push((keys.recent(&stream), Some(Bytes::from(encoded))));
            if changes.len() >= WRITE_STREAMS || bytes >= WRITE_BYTES {
                states.write(&std::mem::take(&mut changes))?;
                bytes = 0;
            }
        }
        states.write(&changes)
    }
}

/// Makes joined bundles end where `context` does, by reading them from the log.
pub(super) fn refine(
    recent: &mut Recent,
    store: &Store,
    stream: &str,
    context: &Context,
) -> Result<(), StoreError> {
    for (origin, joined) in recent.divides(context) {
        let held = context.seq(&origin);
        let mut rest: Option<Run> = None;
        let mut next = held.next();
        while joined.contains(&next)
            && let Some(slice) = store.read_origin(&origin, next, 1)?.pop()
        {
            let bundle = slice.bundle();
            let requests = if bundle.is_gap() { Vec::new() } else { bundle.look() };
            let events = requests.iter().flat_map(|request| &request.events);
            for event in events.filter(|one| one.stream == stream && one.kind != RESOLVED) {
                let one = Run::of(&Dot { origin: origin.clone(), seq: event.seq }, bundle.stamp());
                match &mut rest {
                    _ if event.seq <= held => {}
                    Some(rest) => rest.extend(&one),
                    None => rest = Some(one),
                }
            }
            next = bundle.last().next();
        }
        recent.split(&origin, held, rest);
    }
    Ok(())
}
