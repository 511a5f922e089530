//! Stream heads that do not fit in memory, in immutable files sorted by name (ADR 0039).
//!
//! The file `<start>-<end>.heads` has the streams with an event at these positions. So it is a function of the log, and
//! there is no manifest: a checkpoint needs any files that lead from position 0 to its own. The files of a base are
//! [pinned](Pin).

mod block;
mod file;
mod pin;
mod read;
mod scrub;
#[cfg(test)]
mod tests;
mod write;

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use anabranch_core::planted::{self, Bug};
use anabranch_core::region::{Listing, Select, SortedHeads, StoredHead, StoredHeads, merge_heads};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::cache::ClockCache;
use crate::disk::{Disk, OpenMode};
use crate::store::Store;
use file::{Checks, HeadFile};
pub use pin::{NewSeries, Pin};
use read::FileList;
pub use scrub::HeadScrubber;
use write::HeadWriter;

/// Blocks by file and offset.
type Cache = ClockCache<(u64, u64), Bytes>;

/// Part of a scan.
#[derive(Default)]
struct Page {
    heads: Vec<(String, StoredHead)>,
    /// Name after which the scan continues, unless it has ended.
    more_after: Option<String>,
}

/// Settings of [`HeadFiles`].
#[derive(Debug, Clone)]
pub struct HeadOptions {
    /// Folder that holds nothing else. It is made with the first file.
    pub dir: PathBuf,
    /// Id of the log, the same as in the log's own options.
    pub log_id: [u8; 16],
    /// Bytes of filters and blocks that stay in memory.
    pub cache_bytes: usize,
}

/// Size of the files, and the work on them since they were opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeadCounts {
    /// Number of files.
    pub files: u64,
    /// Bytes of all files.
    pub bytes: u64,
    /// Blocks that were read from the disk.
    pub blocks_read: u64,
    /// Merges of several files.
    pub merges: u64,
    /// Damaged files that were replaced.
    pub repairs: u64,
}

struct Shared {
    disk: Arc<dyn Disk>,
    store: Store,
    options: HeadOptions,
    /// Filters have their own cache, because every new stream needs them.
    filters: Cache,
    blocks: Cache,
    opened: AtomicU64,
    blocks_read: AtomicU64,
    failure: OnceLock<String>,
    /// Pins of the bases that a start may find, the newest last. No merge crosses them.
    pins: Mutex<Vec<Pin>>,
}

impl Shared {
    fn path(&self, series: u64, positions: &Range<u64>) -> PathBuf {
        self.options.dir.join(file_name(series, positions))
    }
}

fn file_name(series: u64, Range { start, end }: &Range<u64>) -> String {
    match series {
        0 => format!("{start:020}-{end:020}.heads"),
        _ => format!("{start:020}-{end:020}.{series}.heads"),
    }
}

/// Returns the series of a file, unless it is the first.
fn series_of(name: &str) -> Option<u64> {
    name.split('.').nth(1)?.parse().ok()
}

fn positions_of(series: u64, name: &str) -> Option<Range<u64>> {
    let (start, end) = name.split_once('.')?.0.split_once('-')?;
    Some(start.parse().ok()?..end.parse().ok()?).filter(|found| file_name(series, found) == name)
}

/// The files of one shard. One thread may [`add`](Self::add) while one other calls [`tidy`](Self::tidy).
pub struct HeadFiles {
    shared: Arc<Shared>,
    files: Mutex<Vec<Arc<HeadFile>>>,
    /// Positions of the two checkpoints that are kept, the older first. No merge crosses them.
    checkpoints: Mutex<[u64; 2]>,
    merges: AtomicU64,
    repairs: AtomicU64,
}

impl HeadFiles {
    /// Returns an empty list of files. Changes nothing on disk.
    pub fn new(disk: Arc<dyn Disk>, store: Store, options: HeadOptions) -> Self {
        let shared = Shared {
            disk,
            store,
            filters: Cache::new(options.cache_bytes / 8 * 5),
            blocks: Cache::new(options.cache_bytes / 8 * 3),
            options,
            opened: AtomicU64::new(0),
            blocks_read: AtomicU64::new(0),
            failure: OnceLock::new(),
            pins: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            files: Mutex::default(),
            checkpoints: Mutex::default(),
            merges: AtomicU64::new(0),
            repairs: AtomicU64::new(0),
        }
    }

    /// Opens the files of a checkpoint at position `end`, and removes all others. With a base, call
    /// [`based`](Self::based) first.
    ///
    /// # Errors
    /// A file is unreadable; `InvalidData` if it is missing or damaged. Resume at the base then, or else at 0.
    pub fn resume(&self, end: u64) -> io::Result<()> {
        self.open_up_to(end, |_| false)
    }

    /// Changes to the files of a received snapshot whose base is durable. Removes only the series that was in use: another
    /// snapshot may be arriving, and may have begun earlier.
    ///
    /// # Errors
    /// As [`resume`](Self::resume).
    pub fn switch(&self, pin: Pin) -> io::Result<()> {
        let own = [self.shared.newest_pin().series, pin.series];
        self.based(pin);
        self.open_up_to(pin.position, |name| series_of(name).is_some_and(|it| !own.contains(&it)))
    }

    fn open_up_to(&self, end: u64, stays: impl Fn(&str) -> bool) -> io::Result<()> {
        let Shared { disk, options, .. } = &*self.shared;
        let Pin { series, position: pinned } = self.shared.newest_pin();
        let missing = |start| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("no file of stream heads begins at position {start}"),
            )
        };
        if end < pinned {
            return Err(io::Error::other("the checkpoint is older than the base"));
        }
        let names = match disk.list(&options.dir) {
            Err(error) if end > 0 && error.kind() != io::ErrorKind::NotFound => return Err(error),
            listed => listed.unwrap_or_default(),
        };
        let mut files = Vec::new();
        let mut start = 0;
        while start < end {
            // After a crash, a merged file may stand beside its sources. It sorts last.
            let mut all = names.iter().filter_map(|name| positions_of(series, name));
            let next =
                all.rfind(|next| next.start == start && (start + 1..=end).contains(&next.end));
            let next = next.ok_or_else(|| missing(start))?;
            start = next.end;
            files.push(self.open(next)?);
        }
        if names.iter().any(|name| name == pin::SUSPECT) {
            files
                .iter()
                .filter(|file| self.shared.is_pinned(file))
                .try_for_each(|file| file.check())?;
        }
        let is_used = |name: &str| {
            stays(name)
                || positions_of(series, name)
                    .is_some_and(|of| files.iter().any(|file| file.positions == of))
        };
        self.remove(
            names.iter().filter(|name| !is_used(name)).map(|name| options.dir.join(name)).collect(),
        );
        *self.checkpoints.lock() =
            [files.last().map_or(0, |last| last.positions.start).max(pinned), end];
        *self.files.lock() = files;
        Ok(())
    }

    /// Returns the heads in the present files.
    pub fn stored(&self) -> Arc<dyn StoredHeads> {
        Arc::new(self.list())
    }

    /// Writes the heads that have changed since the last file.
    ///
    /// # Errors
    /// The disk failed or is full. The list of files is unchanged.
    pub fn add(&self, listing: &Listing) -> io::Result<()> {
        let start = self.end();
        if start < listing.position() {
            let file =
                self.write(start..listing.position(), listing.changes_since(start), &|| Ok(()))?;
            self.files.lock().push(file);
        }
        Ok(())
    }

    /// Notes that a checkpoint at the end of the last file is durable.
    pub fn checkpointed(&self) {
        let end = self.end();
        let mut kept = self.checkpoints.lock();
        *kept = [kept[1], end];
    }

    /// Returns true if [`tidy`](Self::tidy) has work.
    pub fn is_untidy(&self) -> bool {
        self.due(&self.list().files).is_some()
    }

    /// Returns a damaged file, or else the oldest file that is no larger than the later ones together, with these.
    /// So the number of files follows the logarithm of their bytes.
    fn due(&self, files: &[Arc<HeadFile>]) -> Option<Range<usize>> {
        if let Some(nth) = files.iter().position(|file| file.is_damaged.load(Relaxed)) {
            return Some(nth..nth + 1);
        }
        let mut kept = vec![0, u64::MAX];
        kept.extend(*self.checkpoints.lock());
        kept.extend(self.shared.pins.lock().iter().map(|pin| pin.position));
        kept.sort_unstable();
        kept.windows(2).rev().find_map(|pair| {
            let [start, end] =
                [pair[0], pair[1]].map(|at| files.partition_point(|file| file.positions.end <= at));
            let later = |nth: usize| files[nth + 1..end].iter().map(|file| file.bytes).sum::<u64>();
            (start..end).find(|nth| files[*nth].bytes <= later(*nth)).map(|first| first..end)
        })
    }

    /// Rewrites one damaged file, or merges some files.
    ///
    /// # Errors
    /// The disk or the log failed; `Interrupted` if `goes_on` has returned false. The list of files is unchanged.
    pub fn tidy(&self, goes_on: &dyn Fn() -> bool) -> io::Result<()> {
        let list = self.list();
        let Some(due) = self.due(&list.files) else { return Ok(()) };
        let old = &list.files[due.clone()];
        let failure = Cell::new(None);
        let failed = |error| failure.set(Some(io::Error::other(error)));
        let all = Select::within("");
        let mut sources = Vec::from_iter(due.clone().map(|nth| list.scan_file(nth, &all, failed)));
        if !planted::is(Bug::MergeKeepsOlderHead) {
            sources.reverse();
        }
        let heads = merge_heads(sources).take_while(|_| {
            let goes_on = goes_on();
            if !goes_on {
                failure.set(Some(io::ErrorKind::Interrupted.into()));
            }
            goes_on
        });
        let positions = old[0].positions.start..old[old.len() - 1].positions.end;
        let new = self.write(positions, Box::new(heads), &|| failure.take().map_or(Ok(()), Err))?;
        self.files.lock().splice(due, [new]);
        let damaged = old.iter().filter(|file| file.is_damaged.load(Relaxed));
        self.repairs.fetch_add(damaged.count() as u64, Relaxed);
        if old.len() > 1 {
            self.merges.fetch_add(1, Relaxed);
            self.remove(old.iter().map(|file| file.path()).collect());
        }
        Ok(())
    }

    /// Returns the reason why a head was neither in its file nor in the log, if that has happened. The task that asked
    /// has ended by unwinding, so the shard must stop.
    pub fn failure(&self) -> Option<&str> {
        self.shared.failure.get().map(String::as_str)
    }

    /// Returns the present counts.
    pub fn counts(&self) -> HeadCounts {
        let files = self.files.lock();
        HeadCounts {
            files: files.len() as u64,
            bytes: files.iter().map(|file| file.bytes).sum(),
            blocks_read: self.shared.blocks_read.load(Relaxed),
            merges: self.merges.load(Relaxed),
            repairs: self.repairs.load(Relaxed),
        }
    }

    fn end(&self) -> u64 {
        self.list().end()
    }

    fn list(&self) -> FileList {
        FileList { shared: Arc::clone(&self.shared), files: self.files.lock().clone() }
    }

    fn open(&self, positions: Range<u64>) -> io::Result<Arc<HeadFile>> {
        Ok(Arc::new(HeadFile::open(&self.shared, positions)?))
    }

    /// Writes a file. It gets its name once it is durable, and `check_whole` agrees that the heads did not end early.
    fn write(
        &self,
        positions: Range<u64>,
        mut heads: SortedHeads<'_>,
        check_whole: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Arc<HeadFile>> {
        let Shared { disk, options, .. } = &*self.shared;
        let path = self.shared.path(self.shared.newest_pin().series, &positions);
        let begun = path.with_extension("new");
        disk.create_dir(&options.dir)?;
        let written = disk.open(&begun, OpenMode::CreateNew).and_then(|file| {
            let mut writer = HeadWriter::new(file, Checks::new(&options.log_id, &positions));
            heads.try_for_each(|(name, head)| writer.push(&name, &head))?;
            writer.finish()?;
            check_whole()?;
            disk.rename(&begun, &path)
        });
        written.inspect_err(|_| drop(disk.remove(&begun)))?;
        let replaces = self.files.lock().iter().any(|file| file.positions == positions);
        let named = options.dir.ancestors().try_for_each(|dir| disk.sync_dir(dir));
        let opened = named.and_then(|()| self.open(positions));
        if opened.is_err() && !replaces {
            self.remove(vec![path]);
        }
        opened
    }

    fn remove(&self, paths: Vec<PathBuf>) {
        let Shared { disk, options, .. } = &*self.shared;
        if paths.is_empty() {
            return;
        }
        // The name of the file that replaces them must be durable first, also if an earlier process wrote it.
        let removed = disk.sync_dir(&options.dir).and_then(|()| {
            paths.iter().try_for_each(|path| disk.remove(path))?;
            disk.sync_dir(&options.dir)
        });
        if let Err(error) = removed {
            tracing::warn!(%error, "failed to remove old files of stream heads; the next start tries again");
        }
    }
}
