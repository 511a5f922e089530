//! Reads events back, with the log, its index, and a cache of commands that many readers share.
//!
//! The state machine feeds the store with accepted commands in log order; all others only read. The store
//! holds no events of its own. It decodes commands from the log and keeps them for a while, because readers
//! of the newest events all want the same ones.
//!
//! After a purge, a [`Snapshot`] has the old commands, in which gaps stand for purged events. These are *kept*, in
//! [`Part`]s. The *live part* is the rest of the Raft log. Positions and sequence numbers stay dense over both;
//! revisions have holes. Each read sees one generation of the snapshot.

mod archive;
mod commands;
mod compact;
mod draft;
mod excerpt;
mod fetch;
mod format3;
mod generation;
mod kept;
mod keyed;
mod manifest;
mod new_file;
mod parts;
#[cfg(test)]
mod recorded;
mod records;
mod recovery;
mod salvage;
mod scrub;
mod slice;
mod snapshot;
mod stream;
mod switch;
mod tend;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anabranch_core::opaque::Opaque;
use anabranch_core::{Command, Context, DecodeError, Origin, Seq, Stamp};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::cache::ClockCache;
use crate::disk::{Disk, is_out_of_files};
use crate::error::ReadError;
use crate::index::{Candidates, Direction, EventIndex, Frontier, IndexError, IndexOptions, Wanted};
use crate::log::Log;
use recovery::IndexedLog;

pub use archive::{
    ArchiveError, Archiver, FirstParts, Found, Obstacle, Offload, Published, Reader, Summaries,
    Urgency, commands_in_copy,
};
pub use commands::{Boundary, Commands};
pub use compact::{Compactor, RewriteError};
pub use generation::{PreparedSnapshot, SnapshotWriter};
pub use manifest::Part;
pub use parts::StoreIndex;
pub use recovery::Recovery;
pub use salvage::{Losses, Salvage};
pub use scrub::{ScrubError, Scrubber};
pub use slice::{BundleRef, BundleSlice, PlacedEvent};
pub use snapshot::{Snapshot, entry_rank};

/// Reason why events could not be read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The log could not be read.
    #[error("failed to read the log")]
    Log(#[from] ReadError),
    /// The index could not be read, nor rebuilt from the log.
    #[error("failed to look up events in the index")]
    Index(#[source] IndexError),
    /// The entry holds no command: it belongs to Raft itself, or it was purged.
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
    #[error("this node lacks a key of subject {subject}; see docs/manage-data/crypto-shredding.md")]
    KeyMissing {
        /// Subject of the event.
        subject: String,
    },
    /// The folder of the index could not be created.
    #[error("failed to create the directory of the index")]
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
    /// The snapshot is missing, or its bytes are not the ones that were written. The log cannot rebuild it.
    #[error("the snapshot is damaged: {what}")]
    SnapshotDamaged {
        /// The finding.
        what: String,
    },
    /// The disk failed, or is full.
    #[error("failed to read or write a snapshot")]
    SnapshotIo {
        /// Error of the disk.
        source: std::io::Error,
    },
    /// Parts of the snapshot are in an archive, and the log's options name none.
    #[error("{}", crate::OpenError::NoArchive)]
    NoArchive,
    /// The store has switched to another generation since the work began. Begin again.
    #[error("a newer snapshot has replaced the entries that were being read")]
    Superseded,
    /// The commands for a new snapshot do not continue each other, or end at the wrong place.
    #[error("the commands of a new snapshot do not fit together at position {position}")]
    Discontinuous {
        /// One past the last position that fits.
        position: u64,
    },
}

impl From<IndexError> for StoreError {
    fn from(error: IndexError) -> Self {
        match error {
            IndexError::Archive(error) => Self::Log(error),
            error => Self::Index(error),
        }
    }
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
                | Self::SnapshotIo { .. }
                | Self::NoArchive
                | Self::Superseded
                | Self::Discontinuous { .. }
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
            Self::Index(IndexError::Io { source, .. })
            | Self::Folder { source }
            | Self::SnapshotIo { source } => is_out_of_files(source),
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
    /// Bytes of index blocks and directories that stay in memory. The filter of retry keys takes up to half as many more.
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
    shared: Opaque<Shared>,
}

struct Shared {
    disk: Arc<dyn Disk>,
    live: IndexedLog,
    /// Shared during a read, and taken alone for the moment of a switch.
    kept: RwLock<Option<kept::Kept>>,
    /// Shared during a step that writes files, and taken alone by a switch before it takes `kept`. So readers never
    /// wait behind such a step.
    upkeep: RwLock<()>,
    folder: snapshot::Folder,
    newest_generation: AtomicU64,
    /// Generations that have no writer, and may have files that are not in use.
    untidy: Mutex<BTreeSet<u64>>,
    /// Cloned by each [`Commands`], to count them.
    scans: Arc<()>,
    commands: ClockCache<u64, Arc<Command>>,
    /// Bytes applied since the last check for a sealed segment.
    unchecked_bytes: AtomicU64,
    upgrade: Mutex<tend::Upgrade>,
    key_filter: keyed::KeyFilter,
}

/// Number of applied bytes after which the store checks again for a sealed segment.
const CHECK_BYTES: u64 = 1024 * 1024;
/// Number of places that are looked up at a time.
const PAGE: usize = 512;

impl Store {
    /// Opens the store over `log`. Its index files are in `dir`, a folder of their own. They may be deleted
    /// at any time while the store is closed. The folder `snapshot` beside `dir` must stay.
    ///
    /// `applied` is the last entry that the caller's checkpoint covers, if there is one. The index is
    /// completed from the log up to that entry. The caller then feeds everything applied after it; entries
    /// that the index already knows are skipped.
    ///
    /// # Errors
    /// [`StoreError`] if the log cannot be read where the index must be rebuilt, or if the snapshot is damaged.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        log: Log,
        options: &StoreOptions,
        applied: Option<u64>,
    ) -> Result<(Self, Recovery), StoreError> {
        let store = Self::open_empty(disk, dir, log, options)?;
        store.open_snapshot()?;
        let recovery = store.shared.live.recover(applied)?;
        Ok((store, recovery))
    }

    /// Opens the store without its snapshot and its events, so that an install can replace a damaged snapshot.
    ///
    /// # Errors
    /// [`StoreError`] if a folder cannot be created or listed.
    pub fn open_empty(
        disk: Arc<dyn Disk>,
        dir: &Path,
        log: Log,
        options: &StoreOptions,
    ) -> Result<Self, StoreError> {
        disk.create_dir(dir).map_err(|source| StoreError::Folder { source })?;
        let index_options =
            IndexOptions { log_id: options.log_id, cache_bytes: options.index_cache_bytes };
        let index = EventIndex::new(disk.clone(), dir, &index_options);
        Self::over(disk, dir, IndexedLog::new(log, index), options)
    }

    fn over(
        disk: Arc<dyn Disk>,
        dir: &Path,
        live: IndexedLog,
        options: &StoreOptions,
    ) -> Result<Self, StoreError> {
        let folder =
            snapshot::Folder { path: dir.with_file_name(snapshot::FOLDER), log_id: options.log_id };
        let generations = folder.generations(&*disk).map_err(snapshot::failed)?;
        let shared = Shared {
            disk,
            live,
            kept: RwLock::default(),
            upkeep: RwLock::default(),
            folder,
            newest_generation: generations.iter().copied().max().unwrap_or(0).into(),
            untidy: BTreeSet::from_iter(generations).into(),
            scans: Arc::default(),
            commands: ClockCache::new(options.command_cache_bytes),
            unchecked_bytes: AtomicU64::new(0),
            upgrade: Mutex::default(),
            key_filter: keyed::KeyFilter::new(options.index_cache_bytes / 2),
        };
        Ok(Self { shared: Opaque::new(shared) })
    }

    /// Makes a switch wait. A thread must not hold two of these guards.
    pub(crate) fn hold_switch(&self) -> RwLockReadGuard<'_, ()> {
        self.shared.upkeep.read()
    }

    /// Returns the index, for look-ups that read no events.
    pub fn index(&self) -> StoreIndex<'_> {
        StoreIndex(self)
    }

    /// Returns the first damage that a reader found in either part, see [`Log::damage`].
    pub fn damage(&self) -> Option<ReadError> {
        self.shared.live.log.damage().or_else(|| self.kept_damage())
    }

    /// Returns the state of the log's numbers after the last command fed. Compare it with the applied state.
    pub fn frontier(&self) -> Frontier {
        self.shared.live.index.frontier()
    }

    // ---- writing ----

    /// Takes an accepted command. All of them must be fed in log order, including those without events.
    ///
    /// # Panics
    /// If the command does not continue the log's numbers: it was not accepted, or one before it is missing.
    pub fn applied(&self, entry: u64, command: &Arc<Command>) -> Sealing {
        let shared = &self.shared;
        shared.live.index.applied(entry, command);
        let bytes = command_bytes(command);
        if command.position().is_some() {
            shared.commands.keep(entry, command.clone(), bytes);
        }
        let unchecked = shared.unchecked_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if unchecked < CHECK_BYTES {
            return Sealing::NotDue;
        }
        shared.unchecked_bytes.store(0, Ordering::Relaxed);
        if shared.live.next_sealed().is_some() { Sealing::Due } else { Sealing::NotDue }
    }

    /// Notes an entry without any effect on history: an entry of Raft itself, or a refused command.
    pub fn passed(&self, entry: u64) {
        self.shared.live.index.passed(entry + 1);
    }

    /// Writes the index files of segments that are sealed and fully applied. Returns their number. This takes
    /// some milliseconds for each segment, and for all if the filter of keys grows; applying and reading continue in the meantime.
    ///
    /// # Errors
    /// [`StoreError::Index`] if a file cannot be written: nothing has changed, try again later.
    pub fn seal_applied(&self) -> Result<usize, StoreError> {
        let mut no_switch = self.hold_switch();
        let sealed = self.shared.live.seal_applied()?;
        // Each event id costs a look-up in each file that the filter lacks. A filter that has grown lacks all.
        while sealed > 0 && self.extend_key_filter()? {
            RwLockReadGuard::bump(&mut no_switch);
        }
        Ok(sealed)
    }

    // ---- reading ----

    /// Returns the command of an entry.
    ///
    /// # Errors
    /// [`StoreError`]; [`StoreError::NoCommand`] if the entry belongs to Raft itself, or was purged.
    pub fn read_entry(&self, entry: u64) -> Result<Arc<Command>, StoreError> {
        let mut commands = self.reading(|parts| parts.fetch(&[entry]))?;
        commands.pop().ok_or(StoreError::NoCommand { entry })
    }

    /// Returns events in regional order, starting with position `from`, towards newer or older ones.
    ///
    /// Shape: slices of bundles in the requested direction, with the events of each slice oldest first. At
    /// most `max_events` events, in bundles of at most `max_bytes` together, but at least one event if there
    /// is any. A short result does not mean the end: read on until the result is empty.
    /// A gap counts with all its positions, but is never cut short, so the last slice may exceed `max_events`.
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn read_positions(
        &self,
        from: u64,
        direction: Direction,
        max_events: usize,
        max_bytes: usize,
    ) -> Result<Vec<BundleSlice>, StoreError> {
        self.reading(|parts| {
            let limit = max_events.clamp(1, PAGE);
            let mut places = parts.entries(from, direction, limit)?;
            // The first entry gives at least one event.
            let mut found = 1;
            let needed = places.iter().skip(1).take_while(|place| {
                let is_needed = found < max_events as u64;
                found += place.events;
                is_needed
            });
            places.truncate(1 + needed.count());
            let mut slices = Vec::new();
            let mut events = 0;
            let mut bytes = 0;
            let mut rest = &places[..];
            while !rest.is_empty() {
                let entries: Vec<u64> = rest.iter().map(|place| place.entry).collect();
                let commands = parts.fetch(&entries)?;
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
        })
    }

    /// Returns bundles of an origin in the form in which they are sent to other regions. The first one
    /// contains `from`. Those up to [`purged`](Self::purged) may be gaps or trimmed, and must not be sent.
    ///
    /// Shape: consecutive bundles; at most `max_bytes` together, but at least one bundle if there is
    /// any. A short result does not mean the end: read on until the result is empty.
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn read_origin(
        &self,
        origin: &Origin,
        from: Seq,
        max_bytes: usize,
    ) -> Result<Vec<BundleSlice>, StoreError> {
        self.reading(|parts| {
            let places = parts.bundles_of(origin, from, max_bytes.clamp(1, PAGE))?;
            let mut bytes = 0;
            let fits = places.iter().take_while(|place| {
                let first = bytes == 0;
                bytes += place.bytes as usize;
                first || bytes <= max_bytes
            });
            let places = &places[..fits.count()];
            let entries: Vec<u64> = places.iter().map(|place| place.entry).collect();
            let commands = parts.fetch(&entries)?;
            places
                .iter()
                .zip(&commands)
                .map(|(place, command)| slice::placed_at(command, place))
                .collect()
        })
    }

    /// Returns the bundle with this event, if it is in memory. Never waits for the disk.
    pub fn at_hand(&self, origin: &Origin, seq: Seq) -> Option<BundleSlice> {
        let parts = self.try_parts()?;
        let place = parts.with_seq(origin, seq).index.bundle_at_hand(origin, seq)?;
        slice::placed_at(&self.shared.commands.find(&place.entry)?, &place).ok()
    }

    /// Returns true if no event beyond `covered` matches `all_of`, see [`EventIndex::candidates`]. Never waits for
    /// the disk, so false proves nothing.
    pub fn is_absent(&self, all_of: &[&[Wanted<'_>]], covered: &Context) -> bool {
        self.try_parts().is_some_and(|parts| parts.live().index.is_absent(all_of, covered))
    }

    /// Returns the stamp of an event, if it is found without the disk and without waiting.
    pub fn stamp_at_hand(&self, origin: &Origin, seq: Seq) -> Option<Stamp> {
        let place = self.try_parts()?.live().index.bundle_at_hand(origin, seq)?;
        (place.first..=place.last).contains(&seq).then_some(place.stamp)
    }

    /// Does the same as [`EventIndex::position_at_time`].
    ///
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn position_at_time(&self, unix_ms: u64) -> Result<u64, StoreError> {
        self.reading(|parts| parts.position_at_time(unix_ms))
    }

    /// Does the same as [`EventIndex::next_candidate`].
    ///
    /// # Errors
    /// [`StoreError`] if the log or the index cannot be read.
    pub fn next_candidate(&self, from: u64, wanted: &[Wanted<'_>]) -> Result<u64, StoreError> {
        self.reading(|parts| parts.next_candidate(from, wanted))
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
        self.reading(|parts| parts.candidates(all_of, positions.clone(), direction, limit))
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
        self.reading(|parts| parts.origin_candidates(all_of, origin, seqs.clone(), direction))
    }
}

/// Returns the number of bytes that a decoded command counts as in memory.
fn command_bytes(command: &Command) -> usize {
    let bundles = command.bundles().iter();
    let each = |bytes: usize, revisions: usize| bytes + revisions * 8 + 256;
    64 + bundles.map(|p| each(p.bundle.encoded().len(), p.revisions.len())).sum::<usize>()
}
