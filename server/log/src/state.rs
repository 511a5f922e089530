//! State that the handles of a log and its writer share.
//!
//! Readers see the log as it was *submitted*: records are readable when `append` returns, and a cut takes
//! effect when `truncate_after` returns. The writer follows later. So records stay in memory, in the tail, at
//! least until they are synced and no earlier cut is pending. Records that left the tail are read from the
//! segments, as the writer last published them.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, ThreadId};
use std::time::Duration;

use anabranch_core::Durations;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

use crate::archive::cache::Cached;
use crate::archive::pointer::Pointer;
use crate::compressed::Trailer;
use crate::disk::{Disk, DiskFile};
use crate::error::ReadError;
use crate::failure::{Lack, Stopped};
use crate::hard_state::HardState;
use crate::log::{Done, Room, SegmentInfo, Sizes};
use crate::options::LogOptions;
use crate::purge::Purge;
use crate::reader::OpenSegment;
use crate::recent::Recent;
use crate::record::{Record, RecordId};
use crate::segment::SegmentId;

/// Function that tells the driver of the writer that there is work.
pub(crate) type Wake = Arc<dyn Fn() + Send + Sync>;

/// Function that returns the time since an arbitrary moment. It never goes back.
pub(crate) type Monotonic = Arc<dyn Fn() -> Duration + Send + Sync>;

pub(crate) struct Shared {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub options: LogOptions,
    pub archive: Option<Arc<Cached>>,
    pub state: Mutex<State>,
    /// Signals that the queue is no longer empty, or that the log is closing.
    pub work: Condvar,
    /// Signals that the queue got shorter, or that the log stopped.
    pub space: Condvar,
    /// Shared while a segment is read, and taken alone while one is replaced.
    pub files: RwLock<()>,
    /// Sealed segments that were read recently.
    pub open_segments: Recent<SegmentId, Arc<OpenSegment>>,
    /// Times that the writer waited for the disk.
    pub syncs: Durations,
    /// Clock that measures these waits. Without it, they count as 0.
    pub monotonic: OnceLock<Monotonic>,
}

/// One task of the writer.
pub(crate) enum Op {
    /// A record to write. The last record of an append carries `done`.
    Append {
        record: Record,
        done: Option<Done>,
    },
    /// Nothing to write, but a caller to tell when its turn comes.
    Nothing {
        done: Done,
    },
    /// Removes the records from `end` on.
    Cut {
        end: u64,
        done: Done,
    },
    Purge {
        purge: Purge,
        done: Done,
    },
    Vote {
        vote: Bytes,
        done: Done,
    },
    /// Tries to reserve the bytes for a full disk again.
    Reserve,
    /// Seals the active segment, if it begins with this record.
    Seal {
        first: u64,
    },
}

impl Op {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Append { record, .. } => record.stored_bytes(),
            Self::Vote { vote, .. } => vote.len(),
            Self::Nothing { .. }
            | Self::Cut { .. }
            | Self::Purge { .. }
            | Self::Reserve
            | Self::Seal { .. } => 0,
        }
    }

    pub(crate) fn into_done(self) -> Option<Done> {
        match self {
            Self::Append { done, .. } => done,
            Self::Nothing { done }
            | Self::Cut { done, .. }
            | Self::Purge { done, .. }
            | Self::Vote { done, .. } => Some(done),
            Self::Reserve | Self::Seal { .. } => None,
        }
    }
}

pub(crate) struct State {
    /// Records that readers see.
    pub range: Range<u64>,
    /// Index of the first record in `tail`, or the end of the log if the tail is empty.
    pub tail_start: u64,
    pub tail: VecDeque<Record>,
    pub tail_bytes: usize,
    /// Identity of the record before the tail.
    pub floor: Option<RecordId>,
    /// Identity of the last record that a snapshot stands for.
    pub before: Option<RecordId>,
    /// Segments as the writer published them, oldest first.
    pub segments: Vec<SegmentView>,
    /// Bytes of all segments but the last.
    pub before_last: Sizes,
    /// Number of cuts and rewrites so far. A reader that sees it change reads again.
    pub cuts: u64,
    /// Ends of pending cuts, which the writer has not carried out yet.
    pub pending_cuts: VecDeque<u64>,
    /// One after the last synced record.
    pub synced_end: u64,
    pub queue: VecDeque<Op>,
    pub queued_bytes: usize,
    pub hard_state: HardState,
    /// Commit mark to write once the record with this index is durable.
    pub committed: Option<(u64, Bytes)>,
    pub room: Room,
    /// Missing resource. Only meaningful while `room` is not `Ok`.
    pub lack: Lack,
    /// Bytes of the records that were appended since `room` was last `Ok`.
    pub reserve_used: u64,
    /// The first damage that a reader found.
    pub damage: Option<ReadError>,
    /// True if the writer should retry, once, what found no room.
    pub again: bool,
    /// True if writes that find no room are refused and end the log, because no one will wait for them.
    pub impatient: bool,
    /// Functions to call when the queue got shorter, or the log stopped.
    pub space_wanted: Vec<Box<dyn FnOnce() + Send>>,
    pub closing: bool,
    pub stopped: Option<Stopped>,
    pub wake: Option<Wake>,
    pub thread: Option<WriterThread>,
}

pub(crate) struct WriterThread {
    pub id: ThreadId,
    pub join: Option<JoinHandle<()>>,
}

/// A segment as readers see it.
#[derive(Clone)]
pub(crate) struct SegmentView {
    pub id: SegmentId,
    /// One after its last durable record.
    pub end: u64,
    /// Number of durable bytes in its file.
    pub bytes: u64,
    pub sealed: bool,
    /// The open file, while records are appended to it.
    pub file: Option<Arc<dyn DiskFile>>,
    pub offsets: Offsets,
}

/// Source of the records' offsets.
#[derive(Clone)]
pub(crate) enum Offsets {
    Memory(Arc<Vec<u32>>),
    Table,
    /// The file has a table of its blocks.
    Compressed(Trailer),
    /// The records are not on the disk.
    Archived(Arc<Pointer>),
}

impl Sizes {
    pub(crate) fn with(mut self, view: &SegmentView) -> Self {
        *self.of(view) += view.bytes;
        self
    }

    fn of(&mut self, view: &SegmentView) -> &mut u64 {
        if view.pointer().is_some() { &mut self.archived } else { &mut self.local }
    }
}

impl SegmentView {
    pub(crate) fn info(&self) -> SegmentInfo {
        SegmentInfo {
            first_index: self.id.first,
            end_index: self.end,
            bytes: self.bytes,
            plain_bytes: self.trailer().map_or(self.bytes, |trailer| trailer.plain_bytes),
            is_compressed: self.trailer().is_some(),
            sealed: self.sealed,
            is_archived: self.pointer().is_some(),
        }
    }

    pub(crate) fn trailer(&self) -> Option<Trailer> {
        if let Offsets::Compressed(trailer) = self.offsets { Some(trailer) } else { None }
    }

    pub(crate) fn pointer(&self) -> Option<&Arc<Pointer>> {
        if let Offsets::Archived(pointer) = &self.offsets { Some(pointer) } else { None }
    }
}

impl State {
    /// Returns one after the last record that is durable and not about to be cut.
    pub(crate) fn durable_end(&self) -> u64 {
        self.pending_cuts.iter().copied().fold(self.synced_end, u64::min)
    }

    pub(crate) fn last(&self) -> Option<RecordId> {
        self.tail.back().map(Record::id).or(self.floor)
    }

    pub(crate) fn push(&mut self, op: Op) {
        self.queued_bytes += op.bytes();
        self.queue.push_back(op);
    }

    /// Makes a record readable. It must follow the last one.
    pub(crate) fn show(&mut self, record: Record) {
        if self.range.is_empty() {
            self.range = record.index..record.index;
            self.tail_start = record.index;
        }
        assert_eq!(self.range.end, record.index, "records are dense");
        self.range.end += 1;
        self.tail_bytes += record.stored_bytes();
        self.tail.push_back(record);
    }

    /// Hides the records from `end` on. `end` must not be before the tail.
    pub(crate) fn hide(&mut self, end: u64) {
        assert!(self.tail_start <= end, "cut to {end}, tail starts at {}", self.tail_start);
        while self.tail.back().is_some_and(|record| end <= record.index) {
            let record = self.tail.pop_back().expect("it was there");
            self.tail_bytes -= record.stored_bytes();
        }
        self.range.end = self.range.end.min(end);
    }

    /// Returns to the records that are on disk, because those queued after them will never be written.
    pub(crate) fn hide_what_is_not_durable(&mut self) {
        // The tail starts beyond the durable end only if the log begins anew there.
        let end = self.durable_end().max(self.tail_start);
        self.hide(end);
        // A reader may have seen records that will be replaced by others.
        self.cuts += 1;
    }

    /// Drops durable records from memory beyond the cache's limit, oldest first.
    pub(crate) fn evict(&mut self, cache_bytes: usize) {
        self.evict_before(u64::MAX, cache_bytes);
    }

    /// Does as [`evict`](Self::evict), but keeps the records from `end` on.
    pub(crate) fn evict_before(&mut self, end: u64, cache_bytes: usize) {
        let end = end.min(self.durable_end());
        while cache_bytes < self.tail_bytes && self.tail_start < end {
            let Some(record) = self.tail.pop_front() else { return };
            self.tail_bytes -= record.stored_bytes();
            self.tail_start = record.index + 1;
            self.floor = Some(record.id());
        }
    }

    /// Returns the segment that holds a record which left the tail.
    pub(crate) fn segment_of(&self, index: u64) -> Option<&SegmentView> {
        self.segments.get(self.place_of(index)).filter(|segment| segment.id.first <= index)
    }

    /// Returns the place of the first segment that ends after record `index`.
    pub(crate) fn place_of(&self, index: u64) -> usize {
        self.segments.partition_point(|segment| segment.end <= index)
    }

    pub(crate) fn push_segment(&mut self, view: SegmentView) {
        if let Some(last) = self.segments.last() {
            *self.before_last.of(last) += last.bytes;
        }
        self.segments.push(view);
    }

    pub(crate) fn pop_segment(&mut self) {
        self.segments.pop();
        if let Some(last) = self.segments.last() {
            *self.before_last.of(last) -= last.bytes;
        }
    }

    /// Notes that a committed segment has a new file.
    pub(crate) fn replace_segment(&mut self, id: SegmentId, bytes: u64, offsets: Offsets) {
        let place = self.place_of(id.first);
        let is_last = place + 1 == self.segments.len();
        let view = self.segments.get_mut(place).filter(|view| view.id == id);
        let view = view.expect("Raft cuts no committed segment");
        let old = view.clone();
        (view.bytes, view.offsets) = (bytes, offsets);
        if !is_last {
            *self.before_last.of(&old) -= old.bytes;
            *self.before_last.of(view) += bytes;
        }
        self.cuts += 1;
    }
}

impl Shared {
    /// Tells waiting callers that the queue got shorter, or that the log stopped.
    pub(crate) fn tell_of_space(&self, mut state: MutexGuard<'_, State>) {
        let wanted = std::mem::take(&mut state.space_wanted);
        drop(state);
        self.space.notify_all();
        wanted.into_iter().for_each(|ready| ready());
    }

    /// Makes durable what the writer wrote to a segment.
    pub(crate) fn sync(&self, file: &dyn DiskFile) -> io::Result<()> {
        self.measure_sync(|| file.sync())
    }

    pub(crate) fn measure_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        let now = || self.monotonic.get().map(|monotonic| monotonic()).unwrap_or_default();
        let began = now();
        let synced = sync();
        self.syncs.count(now().saturating_sub(began));
        synced
    }

    /// Tells the driver of the writer that there is work.
    pub(crate) fn wake(&self, wake: Option<Wake>) {
        self.work.notify_one();
        if let Some(wake) = wake {
            wake();
        }
    }
}
