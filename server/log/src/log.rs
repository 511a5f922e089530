//! The log of one shard: Raft entries in segment files, with group commit.
//!
//! All changes of the log (appends, cuts, votes) go through one queue, in order. A [`Writer`] takes
//! everything that waits, writes it in one call, syncs once, and then reports each change. So an append waits
//! for at most one earlier sync, and a hundred appends cost one sync.
//!
//! Files in the log's folder:
//!
//! - `<first index>.seg`: a segment, made of a header and frames, see [`record`](crate::record). Only the
//!   last segment is written to. A new one is begun only after the one before it was synced.
//! - `<first index>.off`: the place of each record in a sealed segment, unless that is
//!   [compressed](crate::compressed). Derived.
//! - `hard-state`: the vote and the commit mark.
//! - `reserve`: bytes reserved for a full disk. Derived.
//! - `archive-cache/`: copies of ranges of the [archive](crate::archive). Derived.
//! - `rewrite.new`: a segment that compaction or compression is writing.
//! - `repair.new`: a segment that is to replace a damaged one.
//! - `quarantine/`: files that Raft cut away, or that a crash left without content. Never read, and emptied by
//!   the next rewrite of a segment.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anabranch_core::Durations;
use bytes::Bytes;

use crate::archive::cache::Cached;
use crate::archive::pointer::Pointer;
use crate::disk::{Disk, OpenMode};
use crate::error::{LogError, OpenError, ReadError};
use crate::failure::Lack;
use crate::hard_state::{self, HARD_STATE_PART_MAX, HardState};
use crate::options::LogOptions;
use crate::record::{Record, RecordId};
use crate::recovery;
use crate::rewrite::{self, Rewrite};
use crate::state::{Op, SegmentView, Shared, State, Wake};
use crate::writer::Writer;

/// Callback that reports the outcome of a change; `Ok` means durable. It is called once: by the writer, or by
/// the call itself if the change is refused at once. It must not block, but may call the log.
pub type Done = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// Room for more events.
///
/// A failed append ends the Raft node, so a full disk must be noticed earlier. The log therefore keeps a file
/// of [`reserve_bytes`](LogOptions::reserve_bytes). When a write finds the disk full, the log deletes this
/// file and writes into the free space, and room is `Low`. The server then refuses new events from clients,
/// while Raft's own small entries still fit.
///
/// Once these do not fit either, room is `None`: writes wait, in order, and records that wait can still be
/// read. [`Log::restore_reserve`] tries to continue and to reserve the bytes again. If that works, room is
/// `Ok`.
///
/// [`Log::lack`] says which resource is missing. It need not be space: a process that may open no more files
/// cannot begin a segment either.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    /// Events may be appended.
    Ok,
    /// The disk is full: callers should only append what keeps the Raft group alive.
    Low,
    /// The disk is full and the reserve is used up. Nothing becomes durable, not even votes.
    None,
}

/// Facts about one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Index of its first record.
    pub first_index: u64,
    /// One after its last durable record.
    pub end_index: u64,
    /// Size of its file in bytes.
    pub bytes: u64,
    /// Size without compression.
    pub plain_bytes: u64,
    /// True if its file is compressed.
    pub is_compressed: bool,
    /// True if no record will be added to the segment. Raft may still cut it.
    pub sealed: bool,
    /// True if its records have moved to the archive. `bytes` is then their size there.
    pub is_archived: bool,
}

/// Bytes of all segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Bytes on this disk.
    pub local: u64,
    /// Bytes that have moved to the archive.
    pub archived: u64,
}

/// Findings when a log was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Opened {
    /// The records in the log.
    pub range: Range<u64>,
    /// Unfinished write of a crash at the end of the log, which was cut off. None of it had been
    /// acknowledged.
    pub torn: Option<TornTail>,
    /// First index of the last segment if it held no record: it was moved to `quarantine/`.
    pub empty_segment: Option<u64>,
    /// Number of offset tables that were missing or damaged, and were rebuilt.
    pub tables_rebuilt: usize,
    /// True if one of the two copies of vote and commit mark is damaged. This is normal after a crash. After
    /// an orderly stop it means that the disk loses data.
    pub hard_state_copy_lost: bool,
}

/// An unfinished write at the end of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// First index of the segment.
    pub segment: u64,
    /// Byte offset at which the file was cut.
    pub offset: u64,
    /// Number of bytes that were cut off.
    pub bytes: u64,
}

/// A handle of the log. Clones share the log. When the last one is dropped, the log is closed without
/// waiting.
///
/// Any thread may read. Changes take effect in the order of the calls, so only one party should make them.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Shared>,
    _close: Arc<CloseOnDrop>,
}

struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.begin_close();
    }
}

impl Log {
    /// Opens the log in `dir`, or begins a new one. Scans only the last segment.
    ///
    /// Nothing is written until the caller drives the writer: with [`Writer::spawn_thread`] in production, or
    /// step by step with [`Writer::step`].
    ///
    /// # Errors
    /// [`OpenError`]; everything on disk is left as it was.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: LogOptions,
    ) -> Result<(Self, Writer, Opened), OpenError> {
        let recovered = recovery::open(disk, dir, options)?;
        let shared = recovered.writer.shared().clone();
        let close = Arc::new(CloseOnDrop(shared.clone()));
        Ok((Self { shared, _close: close }, recovered.writer, recovered.opened))
    }

    /// Appends records after the last one. They are readable when this call returns; `done` is called when
    /// all of them are durable. The first record of an empty log decides where the log begins.
    ///
    /// If too many bytes wait already, this call blocks until the writer's thread has made room. Without such
    /// a thread it refuses. On a full disk the wait may last until there is space, see
    /// [`on_space`](Self::on_space).
    ///
    /// # Errors
    /// Reported through `done`. [`LogError::Full`] only comes from a log that is being closed: otherwise
    /// `done` is not called until there is space.
    pub fn append(&self, records: Vec<Record>, done: Done) {
        let outcome = self.try_append(records, done);
        if let Err((error, done)) = outcome {
            done(Err(error));
        }
    }

    fn try_append(&self, records: Vec<Record>, done: Done) -> Result<(), (LogError, Done)> {
        let max = self.shared.options.max_record_bytes;
        if let Some(record) = records.iter().find(|record| max < record.payload.len()) {
            let bytes = record.payload.len();
            return Err((LogError::TooLarge { what: "record", bytes, max }, done));
        }
        let bytes = records.iter().map(Record::stored_bytes).sum();
        let mut state = self.shared.state.lock();
        if let Err(error) = self.shared.wait_for_space(&mut state, bytes) {
            return Err((error, done));
        }
        if let Err(error) = check_order(&state, &records) {
            return Err((error, done));
        }
        if state.room != Room::Ok {
            state.reserve_used += bytes as u64;
        }
        let last = records.len().wrapping_sub(1);
        let mut done = Some(done);
        for (nth, record) in records.into_iter().enumerate() {
            state.show(record.clone());
            let done = if nth == last { done.take() } else { None };
            state.push(Op::Append { record, done });
        }
        if let Some(done) = done {
            state.push(Op::Nothing { done });
        }
        let wake = state.wake.clone();
        drop(state);
        self.shared.wake(wake);
        Ok(())
    }

    /// Removes every record after `last_kept`, or all records if it is `None`. Readers see the change when
    /// this call returns; `done` is called when it is durable.
    ///
    /// # Errors
    /// Reported through `done`: [`LogError::Cut`] if `last_kept` is not in the log, and the errors of a
    /// stopped log.
    pub fn truncate_after(&self, last_kept: Option<u64>, done: Done) {
        if let Err((error, done)) = self.try_truncate_after(last_kept, done) {
            done(Err(error));
        }
    }

    fn try_truncate_after(
        &self,
        last_kept: Option<u64>,
        done: Done,
    ) -> Result<(), (LogError, Done)> {
        loop {
            let (cuts, range) = {
                let state = self.shared.state.lock();
                (state.cuts, state.range.clone())
            };
            let end = last_kept.map_or(range.start, |index| index + 1);
            let floor = match self.id_before(end, &range) {
                Ok(floor) => floor,
                Err(source) => {
                    let last_kept = last_kept.unwrap_or(0);
                    return Err((LogError::Cut { last_kept, source }, done));
                }
            };
            let mut state = self.shared.state.lock();
            if let Some(stopped) = state.refuses() {
                return Err((stopped, done));
            }
            if state.cuts != cuts {
                continue;
            }
            if end == state.range.end {
                state.push(Op::Nothing { done });
            } else {
                if end < state.tail_start {
                    state.tail.clear();
                    (state.tail_start, state.tail_bytes, state.floor) = (end, 0, floor);
                }
                state.hide(end);
                state.cuts += 1;
                state.pending_cuts.push_back(end);
                state.push(Op::Cut { end, done });
            }
            let wake = state.wake.clone();
            drop(state);
            self.shared.wake(wake);
            return Ok(());
        }
    }

    /// Returns the identity of the record before `end`, or `None` if the log begins at `end`.
    fn id_before(&self, end: u64, range: &Range<u64>) -> Result<Option<RecordId>, ReadError> {
        if end == range.start {
            return Ok(None);
        }
        let index = end.saturating_sub(1);
        let found = self.shared.read(index..end, 0)?;
        let beyond = ReadError::BeyondEnd { index, end: range.end };
        found.first().map(|record| Some(record.id())).ok_or(beyond)
    }

    /// Removes the segments that hold only records before `first`. A durable snapshot must stand for those. If no
    /// record from `first` on exists, the log becomes empty, and its range is `first..first`.
    ///
    /// Readers see the change when this call returns; `done` is called when the files are gone. If the log is closed
    /// or crashes before that, some of the records are back at the next start.
    ///
    /// # Errors
    /// Reported through `done`: the errors of a stopped log.
    pub fn purge_before(&self, first: u64, done: Done) {
        self.enqueue(done, |state, done| match state.hide_before(first) {
            Some(purge) => Op::Purge { purge, done },
            None => Op::Nothing { done },
        });
    }

    /// Returns the last record that the snapshot of this log's [`Store`](crate::store::Store) stands for. It is `None`
    /// until the store is open. The log may still have that record, and earlier ones.
    pub fn before(&self) -> Option<RecordId> {
        self.shared.state.lock().before
    }

    pub(crate) fn set_before(&self, last: RecordId) {
        self.shared.state.lock().before = Some(last);
    }

    /// Saves the vote. `done` is called when it is durable.
    ///
    /// # Errors
    /// Reported through `done`: the errors of a stopped log, and [`LogError::TooLarge`] beyond
    /// [`HARD_STATE_PART_MAX`].
    pub fn save_vote(&self, vote: Bytes, done: Done) {
        if let Err(error) = check_part("vote", &vote) {
            return done(Err(error));
        }
        self.enqueue(done, |state, done| {
            state.hard_state.vote = vote.clone();
            Op::Vote { vote, done }
        });
    }

    /// Writes the commit mark without waiting for the next batch. It is not synced.
    pub fn write_committed(&self, done: Done) {
        self.enqueue(done, |_, done| Op::Nothing { done });
    }

    /// Makes the commit mark durable, as far as it is written.
    pub fn sync_hard_state(&self, done: Done) {
        self.enqueue(done, |state, done| Op::Vote { vote: state.hard_state.vote.clone(), done });
    }

    /// Gives the writer a change without records, unless the log has stopped.
    fn enqueue(&self, done: Done, change: impl FnOnce(&mut State, Done) -> Op) {
        let mut state = self.shared.state.lock();
        if let Some(error) = state.refuses() {
            drop(state);
            return done(Err(error));
        }
        let op = change(&mut state, done);
        state.push(op);
        let wake = state.wake.clone();
        drop(state);
        self.shared.wake(wake);
    }

    /// Saves the commit mark, which says that the record `index` is committed.
    ///
    /// The mark is written with the first batch after that record is durable here, without a sync of its own.
    /// After a crash an older mark may be found, but never one beyond the end of the log.
    ///
    /// # Errors
    /// Those of a stopped log, and [`LogError::TooLarge`] beyond [`HARD_STATE_PART_MAX`].
    pub fn save_committed(&self, index: u64, committed: Bytes) -> Result<(), LogError> {
        check_part("commit mark", &committed)?;
        let mut state = self.shared.state.lock();
        if let Some(error) = state.refuses() {
            return Err(error);
        }
        state.hard_state.committed = committed.clone();
        state.committed = Some((index, committed));
        Ok(())
    }

    /// Returns the log's disk, and its folder there. The log ignores files with names that it does not know.
    pub fn folder(&self) -> (&dyn Disk, &Path) {
        (&*self.shared.disk, &self.shared.dir)
    }

    /// Returns the vote and the commit mark as last saved, durable or not.
    pub fn hard_state(&self) -> HardState {
        self.shared.state.lock().hard_state.clone()
    }

    /// Reads records, oldest first. The newest records come from memory. For records from disk, every
    /// checksum is checked.
    ///
    /// Shape: `range` is half-open; the part beyond the end of the log is ignored. Returns at least one
    /// record if there is any, otherwise as many as fit into `max_bytes`, counted by their size on disk.
    /// # Errors
    /// [`ReadError`] if not even the first record can be read.
    pub fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Record>, ReadError> {
        self.shared.read(range, max_bytes)
    }

    /// Reads a part of a record's payload, if that is cheaper than all of it. **The bytes may be wrong**: the caller
    /// needs a checksum of its own. Only [`read`](Self::read) reports errors.
    pub(crate) fn read_unchecked(&self, index: u64, part: Range<usize>) -> Option<Bytes> {
        self.shared.read_unchecked(index, part)
    }

    /// Returns the identity of a record that is in the archive, without asking the archive.
    pub fn archived_id(&self, index: u64) -> Option<RecordId> {
        Some(self.pointer(index)?.id_of(index))
    }

    /// Returns true if reading this record may wait for the archive.
    pub fn is_archived(&self, index: u64) -> bool {
        self.archive().is_some() && self.pointer(index).is_some()
    }

    pub(crate) fn pointer(&self, index: u64) -> Option<Arc<Pointer>> {
        self.shared.state.lock().segment_of(index)?.pointer().cloned()
    }

    pub(crate) fn options(&self) -> &LogOptions {
        &self.shared.options
    }

    pub(crate) fn archive(&self) -> Option<&Arc<Cached>> {
        self.shared.archive.as_ref()
    }

    /// Begins to write the sealed segment at `first` again. All its records must be committed.
    pub(crate) fn rewrite(&self, first: u64) -> std::io::Result<Rewrite> {
        self.rewrite_as(first, rewrite::NAME)
    }

    pub(crate) fn rewrite_as(&self, first: u64, name: &'static str) -> std::io::Result<Rewrite> {
        Rewrite::begin(Arc::clone(&self.shared), first, name)
    }

    /// Asks the writer to seal the segment that begins with `first`, if records are still appended to it.
    pub fn seal(&self, first: u64) {
        self.enqueue(Box::new(drop), |_, _| Op::Seal { first });
    }

    /// Returns the segment with a durable record.
    pub(crate) fn view(&self, index: u64) -> Option<SegmentView> {
        self.shared.state.lock().segment_of(index).cloned()
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Drops the durable records before `end` from memory.
    pub(crate) fn uncache(&self, end: u64) {
        self.shared.state.lock().evict_before(end, 0);
    }

    /// Returns the range of records that readers see. Its start has no meaning while the range is empty.
    pub fn range(&self) -> Range<u64> {
        self.shared.state.lock().range.clone()
    }

    /// Returns the index of the first record.
    pub fn first_index(&self) -> Option<u64> {
        let range = self.range();
        (!range.is_empty()).then_some(range.start)
    }

    /// Returns the identity of the last record.
    pub fn last(&self) -> Option<RecordId> {
        let state = self.shared.state.lock();
        if state.range.is_empty() { None } else { state.last() }
    }

    /// Returns the index of the last durable record.
    pub fn durable_index(&self) -> Option<u64> {
        let state = self.shared.state.lock();
        let end = state.durable_end();
        (state.range.start < end).then(|| end - 1)
    }

    /// Returns the segments, oldest first, as far as they are durable. Appends wait meanwhile.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.shared.state.lock().segments.iter().map(SegmentView::info).collect()
    }

    /// Yields the segments that end after record `index`, oldest first. Each costs one binary search.
    pub fn segments_from(&self, mut index: u64) -> impl Iterator<Item = SegmentInfo> {
        std::iter::from_fn(move || {
            let state = self.shared.state.lock();
            let view = state.segments.get(state.place_of(index))?;
            index = view.end;
            Some(view.info())
        })
    }

    /// Returns the bytes of all segments, without listing them.
    pub fn sizes(&self) -> Sizes {
        let state = self.shared.state.lock();
        state.segments.last().into_iter().fold(state.before_last, Sizes::with)
    }

    /// Returns the number of times that the writer has waited for the disk since the log was opened: for
    /// records, votes, cuts and the ends of segments. Syncs of newly created files, such as a segment's
    /// header, are not counted.
    pub fn syncs(&self) -> u64 {
        self.sync_durations().total()
    }

    /// Returns how long the disk took for each of these [`syncs`](Self::syncs). All count as 0 unless the
    /// writer has a clock ([`Writer::measure_syncs`]).
    pub fn sync_durations(&self) -> &Durations {
        &self.shared.syncs
    }

    /// Says if there is room for more events.
    pub fn room(&self) -> Room {
        self.shared.state.lock().room
    }

    /// Returns the resource that is missing for more events, or `None` if there is room.
    pub fn lack(&self) -> Option<Lack> {
        let state = self.shared.state.lock();
        (state.room != Room::Ok).then_some(state.lack)
    }

    /// Returns true if the disk is full, but small records that free space may still be appended. They may use a
    /// quarter of the reserve. The rest is for Raft, and for the segments that compaction writes.
    pub fn has_room_for_deletions(&self) -> bool {
        let state = self.shared.state.lock();
        (state.room, state.lack) == (Room::Low, Lack::Space)
            && state.reserve_used < self.shared.options.reserve_bytes / 4
    }

    /// Returns true if the log's folder was removed or moved. Open files still take writes, which no start would find.
    pub fn is_gone(&self) -> bool {
        let opened = self.shared.disk.open(&hard_state::path(&self.shared.dir), OpenMode::Read);
        opened.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
    }

    /// Returns the first damaged record that a reader found, until its segment is [repaired](crate::Repair). Its stored
    /// bytes are not the bytes that were written.
    pub fn damage(&self) -> Option<ReadError> {
        self.shared.state.lock().damage.clone()
    }

    /// Forgets damage in the segment that begins with `first`, because that is repaired or no longer needed.
    pub fn forget_damage(&self, first: u64) {
        self.shared.state.lock().damage.take_if(
            |damage| matches!(damage, ReadError::Corrupt { segment, .. } if *segment == first),
        );
    }

    /// Returns the path of the segment that begins with `first`, on the log's disk.
    pub fn path_of(&self, first: u64) -> std::path::PathBuf {
        crate::segment::path(&self.shared.dir, first)
    }

    /// Calls `ready` once an append of these records would not have to wait for others. For callers that must
    /// not block.
    ///
    /// The callback comes at once or from the writer. It also comes when the log accepts no more changes. If
    /// only one party appends, its next append does not wait.
    pub fn on_space(&self, records: &[Record], ready: Box<dyn FnOnce() + Send>) {
        let bytes = records.iter().map(Record::stored_bytes).sum();
        Shared::on_space(&self.shared, bytes, ready);
    }

    /// Returns the reason why the log accepts no more changes, or `None` if it does accept them.
    pub fn stopped(&self) -> Option<LogError> {
        self.shared.state.lock().refuses()
    }

    /// Asks the writer to retry what found no room, and to reserve the bytes for a full disk again. Call this
    /// from time to time while [`room`](Self::room) is not `Ok`: nothing else makes it `Ok` again.
    pub fn restore_reserve(&self) {
        let mut state = self.shared.state.lock();
        if state.room == Room::Ok || state.refuses().is_some() {
            return;
        }
        state.again = true;
        if !state.queue.iter().any(|op| matches!(op, Op::Reserve)) {
            state.push(Op::Reserve);
        }
        let wake = state.wake.clone();
        drop(state);
        self.shared.wake(wake);
    }

    /// Makes writes that find no room end the log with [`LogError::Full`], instead of waiting. For callers
    /// that want to close the log, but first want to see the outcome of their requests.
    pub fn refuse_when_full(&self) {
        let mut state = self.shared.state.lock();
        (state.impatient, state.again) = (true, true);
        let wake = state.wake.clone();
        drop(state);
        self.shared.wake(wake);
    }

    /// Accepts no more changes. What is queued is still written, synced and reported. If there is no room for
    /// it, it is refused with [`LogError::Full`].
    ///
    /// If a thread drives the writer, this call waits until that is done. Otherwise it happens in the next
    /// steps.
    pub fn close(&self) {
        self.shared.begin_close();
        let thread = {
            let mut state = self.shared.state.lock();
            let here = std::thread::current().id();
            state.thread.as_mut().filter(|thread| thread.id != here).and_then(|t| t.join.take())
        };
        // Panics of the thread were reported where they happened.
        let _ = thread.map(std::thread::JoinHandle::join);
    }
}

impl State {
    /// Returns the error with which changes are refused now, or `None` if they are accepted.
    pub(crate) fn refuses(&self) -> Option<LogError> {
        match &self.stopped {
            Some(stopped) => Some(stopped.refusal()),
            None => self.closing.then_some(LogError::Closed),
        }
    }
}

impl Shared {
    fn begin_close(&self) {
        let mut state = self.state.lock();
        state.closing = true;
        let wake: Option<Wake> = state.wake.clone();
        self.tell_of_space(state);
        self.wake(wake);
    }

    fn on_space(self: &Arc<Self>, bytes: usize, ready: Box<dyn FnOnce() + Send>) {
        let mut state = self.state.lock();
        if state.refuses().is_some() || self.takes(&state, bytes) {
            drop(state);
            return ready();
        }
        // Weak, so that a waiting caller does not keep the log open.
        let shared = Arc::downgrade(self);
        state.space_wanted.push(Box::new(move || match shared.upgrade() {
            Some(shared) => shared.on_space(bytes, ready),
            None => ready(),
        }));
    }

    /// Returns true if `bytes` more may be queued. An append that is larger than the limit must still pass,
    /// alone.
    fn takes(&self, state: &State, bytes: usize) -> bool {
        let queued = state.queued_bytes;
        queued == 0 || queued.saturating_add(bytes) <= self.options.queue_bytes
    }

    fn wait_for_space(
        &self,
        state: &mut parking_lot::MutexGuard<'_, State>,
        bytes: usize,
    ) -> Result<(), LogError> {
        loop {
            if let Some(error) = state.refuses() {
                return Err(error);
            }
            if self.takes(state, bytes) {
                return Ok(());
            }
            let here = std::thread::current().id();
            if state.thread.as_ref().is_none_or(|thread| thread.id == here) {
                let queued = state.queued_bytes;
                let bound = self.options.queue_bytes;
                return Err(LogError::Busy { queued, bound });
            }
            self.space.wait(state);
        }
    }
}

fn check_part(what: &'static str, part: &Bytes) -> Result<(), LogError> {
    let bytes = part.len();
    let max = HARD_STATE_PART_MAX;
    if bytes <= max { Ok(()) } else { Err(LogError::TooLarge { what, bytes, max }) }
}

fn check_order(state: &State, records: &[Record]) -> Result<(), LogError> {
    let empty = state.range.is_empty();
    let start = records.first().map_or(0, |record| record.index);
    let mut expected = if empty { start } else { state.range.end };
    let mut last_term = if empty { 0 } else { state.last().map_or(0, |last| last.term) };
    for record in records {
        let index = record.index;
        let term = record.term;
        if index != expected || term < last_term {
            return Err(LogError::OutOfOrder { index, term, expected, last_term });
        }
        (expected, last_term) = (index + 1, term);
    }
    Ok(())
}
