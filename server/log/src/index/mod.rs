//! Finds events in the log: by regional position, by stream, by category, type, tag or retry key, by origin, or by time.
//!
//! The log is the only copy of the events; the index only holds their places. Entries that are not sealed yet
//! are indexed in memory ([`tail`]). When a segment is sealed and all its entries are applied, an immutable
//! sorted file is written, and the memory is released. [`directory`] describes the format. Files are read
//! block by block through a bounded cache, and each block has its own checksum. A [`summary`] tells which of
//! many files to ask.
//!
//! All of this is derived from the log and may be deleted at any time. The index can find out which entries
//! were *accepted* without applying them again, see [`Frontier::accepts`].

mod absent;
mod block;
mod directory;
mod file;
pub(crate) mod filter;
mod frontier;
mod home;
mod keys;
mod layouts;
mod listed;
mod look_up;
mod merge;
mod part;
mod place;
mod postings;
mod remote;
mod rows;
mod runs;
mod sealed;
mod search;
mod start;
mod summary;
mod tables;
mod tags;
mod tail;
mod terms;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anabranch_core::{Command, Context};
use parking_lot::{Mutex, RwLock};

#[cfg(test)]
pub(crate) use directory::without_terms;
pub use frontier::{Frontier, Head};
pub(crate) use home::Home;
pub(crate) use keys::Visited;
pub(crate) use part::Span;
pub use place::{BundlePlace, Candidates, Direction, EntryPlace, StreamPlace, Wanted};
pub(crate) use remote::Remote;
pub(crate) use summary::{Summary, name_of as summary_name};
pub(crate) use terms::key_of;

use crate::disk::{Disk, OpenMode};

use file::{Files, Source};
use merge::Merge;
use part::Part;
use rows::{NameHash, Rows, SegmentRows, name_hash};
use tail::Tail;

/// Reason why a look-up or an index file failed. The log itself is not affected.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    /// The index file of a segment cannot be read, or its bytes are not the ones that were written. Rebuild
    /// it from the log.
    #[error("the index of segment {segment} is damaged: {what} cannot be read")]
    Damaged {
        /// First entry of the segment.
        segment: u64,
        /// Name of the damaged part of the file.
        what: &'static str,
    },
    /// The disk failed while an index file was written, or too many files were open to read one.
    #[error("failed to {action} segment {segment}")]
    Io {
        /// The step that failed.
        action: &'static str,
        /// First entry of the segment.
        segment: u64,
        /// Error of the disk.
        source: std::io::Error,
    },
    /// The index file is in the archive, and cannot be read there.
    #[error(transparent)]
    Archive(crate::ReadError),
}

/// Options for opening an index.
#[derive(Debug, Clone)]
pub struct IndexOptions {
    /// Id of the log, as in its segments. Index files of another log are ignored.
    pub log_id: [u8; 16],
    /// Bytes of index blocks and directories that stay in memory.
    pub cache_bytes: usize,
}

/// The index of one shard's log. Clones are cheap and share the index.
#[derive(Clone)]
pub struct EventIndex {
    shared: Arc<Shared>,
}

struct Shared {
    files: Arc<Files>,
    /// Folder of the summaries, and of new index files.
    home: Home,
    hash: NameHash,
    /// Number of the newest files that get no summary.
    spared: usize,
    state: RwLock<State>,
    /// Held while a file is written, so that there is one write at a time. Readers do not wait for it.
    writing: Mutex<()>,
    merge: Mutex<Option<Merge>>,
    /// True once a search by tag has met a file without terms.
    has_missed_tags: AtomicBool,
}

struct State {
    /// Oldest first, without gaps.
    sealed: Vec<Arc<Part>>,
    /// Oldest first. They do not overlap, but there may be gaps.
    summaries: Vec<Arc<Summary>>,
    tail: Tail,
}

/// Rows collected from consecutive log entries, to index them.
pub struct Scan {
    rows: Rows,
    frontier: Frontier,
    hash: NameHash,
}

impl Scan {
    /// Takes the command of the next entry if it was accepted when it was applied. Returns true if it was.
    pub fn offer(&mut self, entry: u64, command: &Command) -> bool {
        let accepted = self.frontier.accepts(command);
        if accepted {
            self.push(entry, command);
        }
        accepted
    }

    /// Takes the next command of a snapshot if it continues those before. Returns true if it does.
    pub(crate) fn offer_kept(&mut self, entry: u64, command: &Command) -> bool {
        let continues = self.frontier.is_continued_by(command);
        if continues {
            self.push(entry, command);
        }
        continues
    }

    /// Returns the log's numbers after the last command taken.
    pub(crate) fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    fn push(&mut self, entry: u64, command: &Command) {
        self.frontier.advance(command);
        self.rows.push(entry, command, self.hash);
    }
}

impl EventIndex {
    /// Returns an empty index with `dir` as the folder of its files. Load existing files next.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, options: &IndexOptions) -> Self {
        Self::with_hash(disk, dir, options, name_hash)
    }

    pub(crate) fn with_hash(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: &IndexOptions,
        hash: NameHash,
    ) -> Self {
        let files = Arc::new(Files::new(disk, options.cache_bytes));
        Self::over(Home { files, dir: dir.into(), log_id: options.log_id, remote: None }, hash, 0)
    }

    /// Returns an empty index in another folder, which shares the caches of this one.
    pub(crate) fn sibling(&self, dir: &Path) -> Self {
        Self::over(self.home(dir, self.shared.home.log_id), self.shared.hash, 0)
    }

    fn over(home: Home, hash: NameHash, spared: usize) -> Self {
        let tail = Tail::new(Rows::new(Frontier::default(), 0), 0, hash);
        let shared = Shared {
            files: home.files.clone(),
            home,
            hash,
            spared,
            state: RwLock::new(State { sealed: Vec::new(), summaries: Vec::new(), tail }),
            writing: Mutex::new(()),
            merge: Mutex::new(None),
            has_missed_tags: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Takes an accepted command, in log order. Commands below [`end_entry`](Self::end_entry) are already
    /// known and are skipped, so replaying from an older checkpoint does no harm.
    ///
    /// Commands without events must be fed too: their promises later decide which commands were accepted.
    ///
    /// # Panics
    /// If the command does not continue the log's numbers: it was not accepted, or one before it is missing.
    pub fn applied(&self, entry: u64, command: &Command) {
        let mut state = self.shared.state.write();
        if entry >= state.tail.end_entry {
            state.tail.push(entry, command);
            if command.position().is_some_and(|first| first < state.tail.rows.tags.end) {
                drop(state);
                self.lay_out(entry, command);
            }
        }
    }

    /// Returns true if an event that is not in an index file yet has a tag.
    pub(crate) fn has_new_tags(&self) -> bool {
        let rows = &self.shared.state.read().tail.rows;
        rows.start.next_position < rows.tags.end
    }

    /// Notes that every entry before `end` was processed, even if the last ones had nothing to index.
    pub fn passed(&self, end: u64) {
        let mut state = self.shared.state.write();
        state.tail.end_entry = state.tail.end_entry.max(end);
    }

    /// Returns one past the last entry that the index covers.
    pub fn end_entry(&self) -> u64 {
        self.shared.state.read().tail.end_entry
    }

    pub(crate) fn end_position(&self) -> u64 {
        self.shared.state.read().tail.frontier.next_position
    }

    /// Closes the files that were read recently. A removed file takes space while it is open.
    pub(crate) fn close_files(&self) {
        self.shared.files.recent.clear();
    }

    /// Returns the first entry that is not in an index file, or 0 if there is no file yet.
    pub fn sealed_end(&self) -> u64 {
        self.shared.state.read().tail.rows.first_entry
    }

    /// Returns true if the segment that starts at `first_entry` is the next to get an index file. The first
    /// segment of all may start anywhere, because its log begins there.
    pub fn is_next(&self, first_entry: u64) -> bool {
        self.shared.state.read().is_next(first_entry)
    }

    /// Returns the state of the log's numbers after the last command.
    pub fn frontier(&self) -> Frontier {
        self.shared.state.read().tail.frontier.clone()
    }

    /// Loads the index file of the [next](Self::is_next) segment. Only allowed before any command was fed.
    ///
    /// Shape: `false` if there is no such file, if it cannot be read, is damaged, or belongs to another
    /// segment, range or history. The caller then rebuilds it.
    pub fn load(&self, first_entry: u64, end_entry: u64) -> bool {
        let shared = &self.shared;
        if let Err(error) = shared.files.disk.open(&shared.home.path(first_entry), OpenMode::Read) {
            if error.kind() != std::io::ErrorKind::NotFound {
                tracing::warn!(
                    segment = first_entry,
                    %error,
                    "failed to open an index file; it will be rebuilt from the log"
                );
            }
            return false;
        }
        let part = match shared.home.read(first_entry) {
            Ok(part) => part,
            Err(error) => {
                tracing::warn!(
                    segment = first_entry,
                    %error,
                    "an index file cannot be used; it will be rebuilt from the log"
                );
                return false;
            }
        };
        let mut state = shared.state.write();
        let follows = state.is_next(first_entry) && *part.span.start == state.tail.rows.start;
        if part.span.entries.end != end_entry || !follows {
            return false;
        }
        state.adopt(part, shared.hash);
        true
    }

    /// Starts collecting rows again, with the numbers that the log had before the segment at `first_entry`.
    ///
    /// Shape: `None` if `first_entry` is neither the start of an indexed segment nor of the
    /// [next](Self::is_next).
    pub fn scan(&self, first_entry: u64) -> Option<Scan> {
        let state = self.shared.state.read();
        let start = match state.part(first_entry) {
            Some(part) => Frontier::clone(&part.span.start),
            None if state.is_next(first_entry) => state.tail.rows.start.clone(),
            None => return None,
        };
        Some(self.scan_from(start, first_entry))
    }

    /// Returns one past the last entry of the indexed segment that starts at `first_entry`.
    pub fn segment_end(&self, first_entry: u64) -> Option<u64> {
        Some(self.part(first_entry)?.span.entries.end)
    }

    /// Returns the events that the log held before the indexed segment that starts at `first_entry`.
    pub fn held_before(&self, first_entry: u64) -> Option<Context> {
        Some(self.part(first_entry)?.span.start.held())
    }

    /// Returns the number of blocks and directories that were asked for so far, cached or not.
    pub fn blocks_asked(&self) -> u64 {
        self.shared.files.asked.load(Ordering::Relaxed)
    }

    fn part(&self, first_entry: u64) -> Option<Arc<Part>> {
        self.shared.state.read().part(first_entry).cloned()
    }

    /// Returns the entries of the first segment from `entry` on whose index file was of an earlier release when it was last seen.
    pub(crate) fn next_outdated(&self, entry: u64) -> Option<Range<u64>> {
        let state = self.shared.state.read();
        let part = state.sealed[state.nth_of(entry)..].iter().find(|part| !part.is_current())?;
        Some(part.span.entries.clone())
    }

    /// Returns true if a search by tag had to take a whole segment, because its index file has no terms.
    pub(crate) fn has_missed_tags(&self) -> bool {
        self.shared.has_missed_tags.load(Ordering::Relaxed)
    }

    /// Reads the directory of an index file. Returns true if the file has terms and retry keys.
    pub(crate) fn is_current(&self, first_entry: u64) -> Result<bool, IndexError> {
        self.part(first_entry).map_or(Ok(false), |part| Ok(part.open()?.directory.has_keys))
    }

    /// Replaces a whole index file. Unlike [`install`](Self::install), it fails if the disk does.
    pub(crate) fn upgrade(&self, scan: Scan, end_entry: u64) -> Result<(), IndexError> {
        let segment = scan.rows.first_entry;
        if self.part(segment).is_none_or(|part| *part.span.end != scan.frontier) {
            return Err(IndexError::Damaged { segment, what: "frontier" });
        }
        let bytes = self.shared.home.build(scan.rows.of_segment(end_entry));
        let _writing = self.shared.writing.lock();
        self.put(self.shared.home.write(segment, &bytes)?);
        Ok(())
    }

    /// Writes and loads the index of a sealed segment whose entries before `end_entry` were scanned. The
    /// index may be new or replace a damaged one.
    ///
    /// If the disk is full or fails, the index stays in memory, so that reads still work.
    pub fn install(&self, scan: Scan, end_entry: u64) {
        let _writing = self.shared.writing.lock();
        let first_entry = scan.rows.first_entry;
        let old = self.part(first_entry);
        let home = old.as_ref().map_or(&self.shared.home, |old| &old.home);
        let bytes = home.build(scan.rows.of_segment(end_entry));
        let written = home.write(first_entry, &bytes);
        let part = written.unwrap_or_else(|error| {
            tracing::warn!(
                segment = first_entry,
                %error,
                "failed to write an index file; this index stays in memory until the next start"
            );
            home.read_from(Source::memory(bytes), first_entry).expect("just built")
        });
        self.put(part);
    }

    fn put(&self, part: Part) {
        let mut state = self.shared.state.write();
        let nth = state.nth_of(part.span.entries.start);
        let Some(held) = state.sealed.get_mut(nth) else {
            return state.adopt(part, self.shared.hash);
        };
        let old = std::mem::replace(held, Arc::new(part));
        drop(state);
        old.file.forget();
    }

    /// Uses the scanned rows of the newest entries, before `end_entry`, as the part that is not sealed yet.
    pub fn install_tail(&self, scan: Scan, end_entry: u64) {
        let mut state = self.shared.state.write();
        let first = scan.rows.first_entry;
        assert!(state.is_next(first), "the tail at {first} follows the last sealed segment");
        state.tail = Tail::new(scan.rows, end_entry, self.shared.hash);
    }

    /// Writes the index file of a segment and releases the memory. The segment covers the entries from
    /// `first_entry` to before `end_entry`. It must be sealed, and all its entries must have been fed.
    /// Readers continue in the meantime.
    ///
    /// Shape: `false` if the segment is not the next one, or if not all of it was fed.
    ///
    /// # Errors
    /// [`IndexError::Io`]: nothing has changed, try again later.
    pub fn seal(&self, first_entry: u64, end_entry: u64) -> Result<bool, IndexError> {
        let _writing = self.shared.writing.lock();
        let rows = {
            let state = self.shared.state.read();
            let tail = &state.tail;
            if !state.is_next(first_entry) || tail.end_entry < end_entry {
                return Ok(false);
            }
            SegmentRows { entry_range: first_entry..end_entry, ..tail.rows.of_segment(end_entry) }
        };
        let bytes = self.shared.home.build(rows);
        let part = self.shared.home.write(first_entry, &bytes)?;
        let mut state = self.shared.state.write();
        state.tail.drop_before(end_entry, Frontier::clone(&part.span.end));
        state.push(part);
        Ok(true)
    }
}

impl State {
    fn is_next(&self, first_entry: u64) -> bool {
        self.sealed.is_empty() || self.tail.rows.first_entry == first_entry
    }

    /// Returns the number of parts that end before `entry`.
    fn nth_of(&self, entry: u64) -> usize {
        self.sealed.partition_point(|part| part.span.entries.end <= entry)
    }

    fn part(&self, first_entry: u64) -> Option<&Arc<Part>> {
        self.sealed
            .get(self.nth_of(first_entry))
            .filter(|part| part.span.entries.start == first_entry)
    }

    fn push(&mut self, mut part: Part) {
        if let Some(last) = self.sealed.last() {
            // The two are equal, so one copy is enough.
            part.span.start = last.span.end.clone();
        }
        self.sealed.push(Arc::new(part));
    }

    fn adopt(&mut self, part: Part, hash: NameHash) {
        assert!(self.tail.rows.entries.is_empty(), "files are loaded before anything is fed");
        let end = Frontier::clone(&part.span.end);
        let end_entry = part.span.entries.end;
        self.push(part);
        self.tail = Tail::new(Rows::new(end, end_entry), end_entry, hash);
    }
}

pub(crate) fn file_name(first_entry: u64) -> String {
    format!("{first_entry:020}.idx")
}

impl Shared {
    /// Removes a file that is not needed. If that fails, the next start tries again.
    fn remove(&self, name: &str) {
        let _ = self.files.disk.remove(&self.home.dir.join(name));
    }
}
