//! Reads events back, with the log, its index, and a cache of commands that many readers share.
//!
//! The state machine feeds the store with accepted commands in log order; all others only read. The store
//! holds no events of its own. It decodes commands from the log and keeps them for a while, because readers
//! of the newest events all want the same ones.

#[cfg(test)]
mod archived;
mod compact;
mod fetch;
mod moving;
#[cfg(test)]
mod recorded;
mod recovery;
mod slice;
mod tend;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anabranch_core::{Command, DecodeError, EventView, Origin, Seq};
use parking_lot::Mutex;

use crate::cache::ClockCache;
use crate::disk::{Disk, is_out_of_files};
use crate::error::ReadError;
use crate::index::{
    Candidates, Direction, EventIndex, Frontier, IndexError, IndexOptions, StreamPlace, Wanted,
};
use crate::log::Log;

pub use compact::{Compactor, RewriteError};
pub use moving::{Moved, Mover};
pub use recovery::Recovery;
pub use slice::{BundleRef, BundleSlice, PlacedEvent};

/// Reason why events could not be read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The log could not be read.
    #[error("failed to read the log")]
    Log(#[from] ReadError),
    /// The index could not be read, nor rebuilt from the log.
    #[error("failed to look up events in the index")]
    Index(#[from] IndexError),
    /// The entry holds no command: it belongs to Raft itself.
    #[error("log entry {entry} holds no command")]
    NoCommand {
        /// Index of the entry.
        entry: u64,
    },
    /// The payload of the entry is not a valid command, although its checksum is right.
    #[error("log entry {entry} cannot be decoded")]
    Undecodable {
        /// Index of the entry.
        entry: u64,
        /// The place where decoding stopped.
        source: DecodeError,
    },
    /// The payload is encrypted, and this node has no key that fits. The subject is not forgotten.
    #[error("this node lacks a key of subject {subject}; see docs/forgetting.md")]
    KeyMissing {
        /// Subject of the event.
        subject: String,
    },
    /// The folder of the index could not be created.
    #[error("failed to create the folder of the index")]
    Folder {
        /// Error of the disk.
        source: std::io::Error,
    },
    /// The index names an event that the entry does not hold: the index belongs to another log.
    #[error("the index does not fit the log: log entry {entry} does not hold position {position}")]
    Misplaced {
        /// Index of the entry.
        entry: u64,
        /// Position of the event according to the index.
        position: u64,
    },
    /// An event was applied, but the index does not have it.
    #[error("the index does not fit the log: it lacks revision {revision} of stream {stream}")]
    Unindexed {
        /// Stream of the event.
        stream: String,
        /// Revision of the event.
        revision: u64,
    },
}

impl StoreError {
    /// Returns true if the stored bytes are not the bytes that were written. Otherwise the disk or the
    /// process could not read them now, and another try may succeed.
    pub fn is_damage(&self) -> bool {
        !matches!(
            self,
            Self::Log(ReadError::Io { .. } | ReadError::Archive { .. })
                | Self::Index(IndexError::Io { .. })
                | Self::KeyMissing { .. }
                | Self::Folder { .. }
        )
    }

    /// Returns true if the archive has failed. Nothing is wrong with this node then.
    pub fn is_of_archive(&self) -> bool {
        matches!(self, Self::Log(ReadError::Archive { .. }))
    }

    /// Returns true if the only problem is that too many files are open.
    pub fn is_out_of_files(&self) -> bool {
        match self {
            Self::Log(error) => error.is_out_of_files(),
            Self::Index(IndexError::Io { source, .. }) | Self::Folder { source } => {
                is_out_of_files(source)
            }
            _ => false,
        }
    }
}

/// Options for opening a store.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Id of the log, the same as in the log's own options.
    pub log_id: [u8; 16],
    /// Bytes of decoded commands that stay in memory.
    pub command_cache_bytes: usize,
    /// Bytes of index blocks and directories that stay in memory.
    pub index_cache_bytes: usize,
}

impl StoreOptions {
    /// Returns the default sizes: 32 MiB of commands, 16 MiB of index blocks.
    pub fn new(log_id: [u8; 16]) -> Self {
        const MIB: usize = 1024 * 1024;
        Self { log_id, command_cache_bytes: 32 * MIB, index_cache_bytes: 16 * MIB }
    }
}

/// Need for a new index file, as reported by [`Store::applied`]; see [`Store::seal_applied`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sealing {
    /// No segment is known to need one.
    NotDue,
    /// A segment needs one: call [`Store::seal_applied`] soon, at a place where writing a file does no harm.
    Due,
}

/// Events of one shard. Clones are cheap and share the store.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

struct Shared {
    log: Log,
    index: EventIndex,
    commands: ClockCache<u64, Arc<Command>>,
    /// Bytes applied since the last check for a sealed segment.
    unchecked_bytes: AtomicU64,
    /// Held while a damaged index file is rebuilt, so that two readers do not both do it.
    repairing: Mutex<()>,
    upgrade: Mutex<tend::Upgrade>,
}

/// Number of applied bytes after which the store checks again for a sealed segment.
const CHECK_BYTES: u64 = 1024 * 1024;
/// Number of places that are looked up at a time.
const PAGE: usize = 512;

impl Store {
    /// Opens the store over `log`. Its index files are in `dir`, a folder of their own. They may be deleted
    /// at any time while the store is closed.
    ///
    /// `applied` is the last entry that the caller's checkpoint covers, if there is one. The index is
    /// completed from the log up to that entry. The caller then feeds everything applied after it; entries
    /// that the index already knows are skipped.
    ///
    /// # Errors
    /// [`StoreError`] if the log cannot be read where the index must be rebuilt.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        log: Log,
        options: &StoreOptions,
        applied: Option<u64>,
    ) -> Result<(Self, Recovery), StoreError> {
        disk.create_dir(dir).map_err(|source| StoreError::Folder { source })?;
        let index_options =
            IndexOptions { log_id: options.log_id, cache_bytes: options.index_cache_bytes };
        let index = EventIndex::new(disk, dir, &index_options);
        Self::over(index, log, options, applied)
    }

    fn over(
        index: EventIndex,
        log: Log,
        options: &StoreOptions,
        applied: Option<u64>,
    ) -> Result<(Self, Recovery), StoreError> {
        let shared = Shared {
            log,
            index,
            commands: ClockCache::new(options.command_cache_bytes),
            unchecked_bytes: AtomicU64::new(0),
            repairing: Mutex::new(()),
            upgrade: Mutex::default(),
        };
        let store = Self { shared: Arc::new(shared) };
        let recovery = store.recover(applied)?;
        Ok((store, recovery))
    }

    /// Returns the index, for look-ups that read no events.
    pub fn index(&self) -> &EventIndex {
        &self.shared.index
    }

    /// Returns the first damage that a reader found, see [`Log::damage`].
    pub fn damage(&self) -> Option<ReadError> {
        self.shared.log.damage()
    }

    /// Returns the state of the log's numbers after the last command fed. Compare it with the applied state.
    pub fn frontier(&self) -> Frontier {
        self.shared.index.frontier()
    }

    // ---- writing ----

    /// Takes an accepted command. All of them must be fed in log order, including those without events.
    ///
    /// # Panics
    /// If the command does not continue the log's numbers: it was not accepted, or one before it is missing.
    pub fn applied(&self, entry: u64, command: &Arc<Command>) -> Sealing {
        let shared = &self.shared;
        shared.index.applied(entry, command);
        let bytes = command_bytes(command);
        if command.position().is_some() {
            shared.commands.keep(entry, command.clone(), bytes);
        }
        let unchecked = shared.unchecked_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if unchecked < CHECK_BYTES {
            return Sealing::NotDue;
        }
        shared.unchecked_bytes.store(0, Ordering::Relaxed);
        if self.next_sealed().is_some() { Sealing::Due } else { Sealing::NotDue }
    }

    /// Notes an entry without any effect on history: an entry of Raft itself, or a refused command.
    pub fn passed(&self, entry: u64) {
        self.shared.index.passed(entry + 1);
    }

    /// Writes the index files of segments that are sealed and fully applied. Returns their number. This takes
    /// some milliseconds for each segment; applying and reading continue in the meantime.
    ///
    /// # Errors
    /// [`StoreError::Index`] if a file cannot be written: nothing has changed, try again later.
    pub fn seal_applied(&self) -> Result<usize, StoreError> {
        let mut sealed = 0;
        while let Some((first_entry, end_entry)) = self.next_sealed() {
            if !self.shared.index.seal(first_entry, end_entry)? {
                break;
            }
            sealed += 1;
            // Small segments come faster than rounds of `tend_index`. That also repairs or reports a failure.
            let _ = self.shared.index.summarize();
        }
        Ok(sealed)
    }

    /// Returns the next segment that is sealed, fully applied, and has no index file yet.
    fn next_sealed(&self) -> Option<(u64, u64)> {
        let index = &self.shared.index;
        let next = self
            .shared
            .log
            .segments_from(index.sealed_end())
            .next()
            .filter(|next| index.is_next(next.first_index))?;
        let fed = next.sealed && next.end_index <= index.end_entry();
        fed.then_some((next.first_index, next.end_index))
    }

    // ---- reading ----

    /// Returns the command of an entry.
    ///
    /// # Errors
    /// [`StoreError`]; [`StoreError::NoCommand`] if the entry belongs to Raft itself.
    pub fn read_entry(&self, entry: u64) -> Result<Arc<Command>, StoreError> {
        let mut commands = self.fetch(&[entry])?;
        commands.pop().ok_or(StoreError::NoCommand { entry })
    }

    /// Returns events in regional order, starting with position `from`, towards newer or older ones.
    ///
    /// Shape: slices of bundles in the requested direction, with the events of each slice oldest first. At
    /// most `max_events` events, in bundles of at most `max_bytes` together, but at least one event if there
    /// is any. A short result does not mean the end: read on until the result is empty.
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn read_positions(
        &self,
        from: u64,
        direction: Direction,
        max_events: usize,
        max_bytes: usize,
    ) -> Result<Vec<BundleSlice>, StoreError> {
        let limit = max_events.clamp(1, PAGE);
        let places = self.look_up(|index| index.entries(from, direction, limit))?;
        let mut slices = Vec::new();
        let mut events = 0;
        let mut bytes = 0;
        let mut rest = &places[..];
        while !rest.is_empty() {
            let entries: Vec<u64> = rest.iter().map(|place| place.entry).collect();
            let commands = self.fetch(&entries)?;
            for (place, command) in rest.iter().zip(&commands) {
                for bundle in direction.order(slice::bundles_of(command, place.entry)) {
                    let size = bundle.bundle().encoded().len();
                    if events > 0 && (events >= max_events || bytes + size > max_bytes) {
                        return Ok(slices);
                    }
                    let left = max_events.max(1) - events;
                    if let Some(slice) = slice::cut(bundle, from, direction, left) {
                        (events, bytes) = (events + slice.len(), bytes + size);
                        slices.push(slice);
                    }
                }
            }
            rest = &rest[commands.len()..];
        }
        Ok(slices)
    }

    /// Returns events of a stream, starting with `from_revision`, towards newer or older ones.
    ///
    /// Shape: events in the requested direction. At most `max_events`, and at most `max_bytes` of encoded
    /// events, but at least one event if there is any. The result is empty only at the end.
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read; [`StoreError::Unindexed`] at a gap in the revisions.
    pub fn read_stream(
        &self,
        stream: &str,
        from_revision: u64,
        direction: Direction,
        max_events: usize,
        max_bytes: usize,
    ) -> Result<Vec<PlacedEvent>, StoreError> {
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut from = from_revision;
        let mut after = None;
        let mut decoded = None;
        let max_events = max_events.max(1);
        loop {
            let limit = (max_events - found.len()).min(PAGE);
            let page = self.look_up(|index| {
                index.stream_places_after(stream, from, after, direction, limit)
            })?;
            if page.is_empty() {
                // A stream begins at revision 0, even if its first events are deleted.
                let is_short = direction == Direction::Backward && !found.is_empty();
                return if is_short { Err(unindexed(stream, from)) } else { Ok(found) };
            }
            let mut events = self.events_at(&page, &mut decoded)?;
            after = page.get(events.len() - 1).copied();
            // Streams whose names have the same hash are skipped.
            events.retain(|event| &*event.event.stream == stream);
            for event in events {
                // Only a backward read may begin beyond the end.
                if event.revision != from && (direction == Direction::Forward || !found.is_empty())
                {
                    return Err(unindexed(stream, from));
                }
                bytes += event.event.encoded.len();
                if !found.is_empty() && bytes > max_bytes {
                    return Ok(found);
                }
                let next = match direction {
                    Direction::Forward => Some(event.revision + 1),
                    Direction::Backward => event.revision.checked_sub(1),
                };
                found.push(event);
                match next {
                    Some(next) if found.len() < max_events => from = next,
                    _ => return Ok(found),
                }
            }
        }
    }

    /// Does the same as [`read_stream`](Self::read_stream), from a revision that is known to be applied. Only the
    /// caller can tell a missing event from the end of the stream.
    ///
    /// Shape: never empty, and the first event has `revision`.
    /// # Errors
    /// Also [`StoreError::Unindexed`] if the index lacks that event.
    pub fn read_applied(
        &self,
        stream: &str,
        revision: u64,
        direction: Direction,
        max_events: usize,
        max_bytes: usize,
    ) -> Result<Vec<PlacedEvent>, StoreError> {
        let events = self.read_stream(stream, revision, direction, max_events, max_bytes)?;
        if events.first().is_none_or(|first| first.revision != revision) {
            return Err(unindexed(stream, revision));
        }
        Ok(events)
    }

    /// Returns bundles of an origin in the form in which they are sent to other regions. The first one
    /// contains `from`.
    ///
    /// Shape: whole bundles without gaps; at most `max_bytes` together, but at least one bundle if there is
    /// any. A short result does not mean the end: read on until the result is empty.
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn read_origin(
        &self,
        origin: &Origin,
        from: Seq,
        max_bytes: usize,
    ) -> Result<Vec<BundleSlice>, StoreError> {
        let places =
            self.look_up(|index| index.bundles_of(origin, from, max_bytes.clamp(1, PAGE)))?;
        let mut bytes = 0;
        let fits = places.iter().take_while(|place| {
            let first = bytes == 0;
            bytes += place.bytes as usize;
            first || bytes <= max_bytes
        });
        let places = &places[..fits.count()];
        let entries: Vec<u64> = places.iter().map(|place| place.entry).collect();
        let commands = self.fetch(&entries)?;
        places
            .iter()
            .zip(&commands)
            .map(|(place, command)| slice::placed_at(command, place))
            .collect()
    }

    /// Returns the bundle with this event, if it is in memory. Never waits for the disk.
    pub fn at_hand(&self, origin: &Origin, seq: Seq) -> Option<BundleSlice> {
        let place = self.shared.index.bundle_at_hand(origin, seq)?;
        slice::placed_at(&self.shared.commands.find(&place.entry)?, &place).ok()
    }

    /// Does the same as [`EventIndex::position_at_time`].
    ///
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn position_at_time(&self, unix_ms: u64) -> Result<u64, StoreError> {
        self.look_up(|index| index.position_at_time(unix_ms))
    }

    /// Does the same as [`EventIndex::next_candidate`].
    ///
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn next_candidate(&self, from: u64, wanted: &[Wanted<'_>]) -> Result<u64, StoreError> {
        self.look_up(|index| index.next_candidate(from, wanted))
    }

    /// Does the same as [`EventIndex::candidates`].
    ///
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn candidates(
        &self,
        all_of: &[&[Wanted<'_>]],
        positions: Range<u64>,
        direction: Direction,
        limit: usize,
    ) -> Result<Candidates, StoreError> {
        self.look_up(|index| index.candidates(all_of, positions.clone(), direction, limit))
    }

    /// Does the same as [`EventIndex::origin_candidates`].
    ///
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn origin_candidates(
        &self,
        all_of: &[&[Wanted<'_>]],
        origin: &Origin,
        seqs: Range<Seq>,
        direction: Direction,
    ) -> Result<Range<Seq>, StoreError> {
        self.look_up(|index| index.origin_candidates(all_of, origin, seqs.clone(), direction))
    }

    /// Returns the events at the first of `places`, at least one. Neighbours in a stream are often neighbours
    /// in a bundle, so the last decoded bundle is kept in `decoded`.
    fn events_at(
        &self,
        places: &[StreamPlace],
        decoded: &mut Option<(BundleRef, Vec<EventView>)>,
    ) -> Result<Vec<PlacedEvent>, StoreError> {
        let entries: Vec<u64> = places.iter().map(|place| place.entry).collect();
        let commands = self.fetch(&entries)?;
        let events = places.iter().zip(&commands).map(|(place, command)| {
            let position = place.position;
            let holds =
                |bundle: &BundleRef| (bundle.position..bundle.end_position()).contains(&position);
            if !decoded.as_ref().is_some_and(|(bundle, _)| holds(bundle)) {
                let bundle = slice::bundles_of(command, place.entry).find(holds);
                *decoded = bundle.map(|bundle| (bundle.clone(), bundle.bundle().events()));
            }
            let misplaced = StoreError::Misplaced { entry: place.entry, position };
            let (bundle, events) = decoded.as_ref().ok_or(misplaced)?;
            let nth = (position - bundle.position) as usize;
            Ok(bundle.place(nth, events[nth].clone()))
        });
        events.collect()
    }
}

fn unindexed(stream: &str, revision: u64) -> StoreError {
    StoreError::Unindexed { stream: stream.to_owned(), revision }
}

/// Returns the number of bytes that a decoded command counts as in memory.
fn command_bytes(command: &Command) -> usize {
    let bundles = command.bundles().iter();
    let each = |bytes: usize, revisions: usize| bytes + revisions * 8 + 256;
    64 + bundles.map(|p| each(p.bundle.encoded().len(), p.revisions.len())).sum::<usize>()
}
