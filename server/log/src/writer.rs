//! The writer: the only part that changes the files.
//!
//! One turn has two halves. [`Writer::write_pending`] takes what waits and writes it.
//! [`Writer::sync_written`] makes it durable and reports it. Appends that wait together form one turn. A vote
//! and a cut are turns of their own, so that the disk sees all changes in the order of the requests.
//!
//! A simulation drives the two halves by hand and lets time pass between them. A crash in this window tears
//! what was written.
//!
//! A turn that finds the disk full, with the reserve used up too, *stalls*. The writer keeps it, and
//! everything behind it waits, also votes and cuts. The writer tries again when asked
//! ([`Log::restore_reserve`](crate::log::Log::restore_reserve)). Nothing may overtake a stalled turn: Raft
//! takes a durable vote as proof that everything written before it is durable too.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use bytes::Bytes;

use crate::disk::DiskFile;
use crate::disk::is_full;
use crate::failure::{Failed, Lack, StopOnPanic, Stopped, failed, failed_write};
use crate::hard_state::{Acknowledged, HardState, HardStateFile};
use crate::log::Done;
use crate::purge::Purge;
use crate::record::{self, Record};
use crate::segment::SegmentId;
use crate::state::{Op, Shared, State, WriterThread};

/// Writes one log. Made by [`Log::open`](crate::log::Log::open).
///
/// Until the writer is driven, changes of the log are only queued. Appends beyond
/// [`queue_bytes`](crate::options::LogOptions::queue_bytes) are then refused.
pub struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) hard: HardStateFile,
    /// Vote and commit mark as last written.
    pub(crate) written: HardState,
    /// The segment that new records go to. `None` until the next record begins one.
    pub(crate) active: Option<Active>,
    /// First record on disk, and one after the last: the records of all segments.
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// Segments before `start` whose files are still there, oldest first.
    pub(crate) purged: VecDeque<u64>,
    pub(crate) reserve: bool,
    /// The turn that found no room.
    pub(crate) stalled: Option<Turn>,
    /// True once the lack of room was logged, until the reserve can be restored.
    pub(crate) said_none: bool,
    in_flight: InFlight,
    pub(crate) finished: bool,
}

/// The segment that is being written to.
pub(crate) struct Active {
    pub id: SegmentId,
    pub file: Arc<dyn DiskFile>,
    /// Offset of the next frame.
    pub offset: u64,
    /// Length of the file. All bytes beyond `offset` are zero.
    pub len: u64,
    /// True if the segment ends with a mark, so that the next batch needs none.
    pub marked: bool,
    /// True while the segment holds no record.
    pub empty: bool,
    /// True if nothing may be added, because the file may once have had other bytes beyond `offset`.
    pub spent: bool,
}

/// Changes that were written and wait for their sync.
enum InFlight {
    Nothing,
    Records(Batch, Vec<Done>),
    Vote(Done),
    Cut(Done),
}

/// Largest batch, in bytes, that makes the file longer than the batch needs. The next batches then fit into
/// the file, and the disk syncs their content alone, not also the new length of the file.
const SMALL_BATCH: usize = 32 * 1024;
/// Number of zeroes that such a batch adds to the file.
const AHEAD: u64 = 256 * 1024;

/// Place of the records that one turn wrote; the default if there were none.
#[derive(Default)]
struct Batch {
    offsets: Vec<u32>,
    end_offset: u64,
    /// New length of the file.
    len: u64,
    /// Index of the last record, if there is one.
    last: Option<u64>,
}

/// Changes of the files that are made in one turn.
pub(crate) enum Turn {
    Records(Vec<Record>, Vec<Done>),
    Vote(Bytes, Done),
    Cut(u64, Done),
    Purge(Purge, Done),
}

impl Turn {
    pub(crate) fn into_dones(self) -> Vec<Done> {
        match self {
            Self::Records(_, dones) => dones,
            Self::Vote(_, done) | Self::Cut(_, done) | Self::Purge(_, done) => vec![done],
        }
    }
}

/// Outcome of a sync. An error also carries the callers that must be told that the outcome is unknown.
type Synced = Result<(), (Failed, Vec<Done>)>;

/// Next step of the writer.
enum Next {
    Write(Turn),
    Reserve,
    Seal(u64),
    Close,
    Rest,
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        hard: HardStateFile,
        written: HardState,
        active: Option<Active>,
        reserve: bool,
    ) -> Self {
        let range = shared.state.lock().range.clone();
        let start = range.start;
        let end = range.end;
        Self {
            shared,
            hard,
            written,
            active,
            start,
            end,
            reserve,
            purged: VecDeque::new(),
            stalled: None,
            said_none: false,
            in_flight: InFlight::Nothing,
            finished: false,
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// Drives the writer from its own thread until the log is closed.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn spawn_thread(mut self) -> io::Result<()> {
        let shared = self.shared.clone();
        // Held until the state knows the thread, so that no one sees it half set up.
        let mut state = shared.state.lock();
        let join = std::thread::Builder::new().name("log-writer".into()).spawn(move || {
            let _stop = StopOnPanic(self.shared.clone());
            while !self.finished {
                self.wait_for_work();
                self.step();
            }
        })?;
        state.thread = Some(WriterThread { id: join.thread().id(), join: Some(join) });
        Ok(())
    }

    /// Sets a function that is called whenever there is work, on the thread of the caller that brings it. For
    /// programs that drive the writer by hand and sleep in between.
    pub fn on_work(&mut self, wake: Arc<dyn Fn() + Send + Sync>) {
        self.shared.state.lock().wake = Some(wake);
    }

    /// Sets the clock that measures how long the disk takes to sync. It returns the time since an arbitrary
    /// moment, and never goes back. Only the first clock counts.
    pub fn measure_syncs(&self, monotonic: Arc<dyn Fn() -> Duration + Send + Sync>) {
        let _ = self.shared.monotonic.set(monotonic);
    }

    /// Runs one turn: writes what waits, syncs it, and reports it. Returns false if there was nothing to do.
    pub fn step(&mut self) -> bool {
        let worked = self.write_pending();
        self.sync_written();
        worked
    }

    /// Returns true once the log is closed and everything is written, or once it is closed after a write
    /// failed.
    pub fn is_finished(&self) -> bool {
        self.finished
    }

    fn wait_for_work(&self) {
        let mut state = self.shared.state.lock();
        let blocked = self.stalled.is_some();
        while (blocked || state.queue.is_empty()) && !state.closing && !state.again {
            self.shared.work.wait(&mut state);
        }
    }

    /// Runs the first half of a turn: takes what waits and writes it. Returns false if nothing waited, or if
    /// everything waits behind a turn that found no room.
    ///
    /// # Panics
    /// If the turn before was not finished with [`sync_written`](Self::sync_written).
    pub fn write_pending(&mut self) -> bool {
        assert!(matches!(self.in_flight, InFlight::Nothing), "the last turn was not finished");
        match self.next() {
            Next::Rest => return false,
            Next::Write(turn) => self.write(turn),
            Next::Reserve => self.restore_reserve(),
            Next::Seal(first) => self.seal_early(first),
            Next::Close => self.finish(),
        }
        true
    }

    /// Runs the second half of a turn: makes durable what was written, and reports it.
    pub fn sync_written(&mut self) {
        let outcome = match std::mem::replace(&mut self.in_flight, InFlight::Nothing) {
            InFlight::Nothing => return,
            InFlight::Records(batch, dones) => self.sync_records(batch, dones),
            InFlight::Vote(done) => self.sync_vote(done),
            InFlight::Cut(done) => self.sync_cut(done),
        };
        if let Err((failed, dones)) = outcome {
            self.poison(failed, dones);
        }
    }

    fn next(&mut self) -> Next {
        let shared = self.shared.clone();
        let mut state = shared.state.lock();
        let again = std::mem::take(&mut state.again);
        if state.stopped.is_some() {
            self.finished = state.closing;
            return Next::Rest;
        }
        if self.stalled.is_some() && !again && !state.closing {
            return Next::Rest;
        }
        if let Some(turn) = self.stalled.take() {
            return Next::Write(turn);
        }
        let next = match state.pop() {
            None if state.closing && !self.finished => return Next::Close,
            None => return Next::Rest,
            Some(Op::Vote { vote, done }) => Next::Write(Turn::Vote(vote, done)),
            Some(Op::Cut { end, done }) => Next::Write(Turn::Cut(end, done)),
            Some(Op::Purge { purge, done }) => Next::Write(Turn::Purge(purge, done)),
            Some(Op::Reserve) => Next::Reserve,
            Some(Op::Seal { first }) => Next::Seal(first),
            Some(first @ (Op::Append { .. } | Op::Nothing { .. })) => {
                Next::Write(self.take_run(&mut state, first))
            }
        };
        shared.tell_of_space(state);
        next
    }

    /// Takes appends from the queue, up to the next cut or vote, and as many as fit into one segment.
    fn take_run(&self, state: &mut State, first: Op) -> Turn {
        let mut records = Vec::new();
        let mut dones = Vec::new();
        let mut bytes = 0;
        let mut op = first;
        let segment_bytes = self.shared.options.segment_bytes;
        loop {
            bytes += op.bytes() as u64;
            match op {
                Op::Append { record, done } => {
                    records.push(record);
                    dones.extend(done);
                }
                Op::Nothing { done } => dones.push(done),
                Op::Cut { .. }
                | Op::Purge { .. }
                | Op::Vote { .. }
                | Op::Reserve
                | Op::Seal { .. } => {
                    unreachable!("not in a run")
                }
            }
            let offset = self.active.as_ref().map_or(0, |active| active.offset);
            // The first record may not fit and begin a new segment. The others then go into the next turn.
            let limit = segment_bytes.saturating_sub(offset);
            match state.queue.front() {
                Some(Op::Nothing { .. }) => {}
                Some(next @ Op::Append { .. }) if bytes + next.bytes() as u64 <= limit => {}
                _ => return Turn::Records(records, dones),
            }
            op = state.pop().expect("it was looked at");
        }
    }

    fn write(&mut self, turn: Turn) {
        let outcome = match self.try_write(&turn) {
            Err(failed) if failed.lack == Some(Lack::Space) && self.release_reserve() => {
                self.try_write(&turn)
            }
            outcome => outcome,
        };
        match (outcome, turn) {
            (Ok(batch), Turn::Records(_, dones)) => {
                self.in_flight = InFlight::Records(batch, dones);
            }
            (Ok(_), Turn::Vote(_, done)) => self.in_flight = InFlight::Vote(done),
            (Ok(_), Turn::Cut(_, done) | Turn::Purge(Purge::All(_), done)) => {
                self.in_flight = InFlight::Cut(done)
            }
            (Ok(batch), Turn::Purge(_, done)) => {
                let mut state = self.shared.state.lock();
                if self.purged.is_empty() || state.closing {
                    self.in_flight = InFlight::Records(batch, vec![done]);
                } else {
                    state.push(Op::Purge { purge: Purge::Next, done });
                }
            }
            (Err(failed), turn) => {
                return match failed.lack {
                    Some(lack) => self.stall(turn, lack),
                    None => self.poison(failed, turn.into_dones()),
                };
            }
        }
        self.went_on();
    }

    /// Writes one turn. May be tried again if there was no room.
    fn try_write(&mut self, turn: &Turn) -> Result<Batch, Failed> {
        match turn {
            Turn::Records(records, _) => self.try_write_records(records),
            Turn::Vote(vote, _) => {
                self.written.vote = vote.clone();
                self.write_hard_state().map(|()| Batch::default())
            }
            Turn::Purge(purge, _) => self.purge(*purge).map(|()| Batch::default()),
            Turn::Cut(end, _) => self.cut(*end).map(|()| Batch::default()),
        }
    }

    /// Writes one batch in one call. A batch that does not fit leaves the file as it was.
    fn try_write_records(&mut self, records: &[Record]) -> Result<Batch, Failed> {
        let Some(first) = records.first() else {
            self.write_committed()?;
            return Ok(Batch::default());
        };
        self.make_room_in_segment(first)?;
        let active = self.active.as_mut().expect("made above");
        let seed = active.id.seed();
        let most = record::MARK_BYTES + records.iter().map(Record::stored_bytes).sum::<usize>();
        let options = &self.shared.options;
        let ahead =
            if options.zeroes_ahead { active.ahead(most, options.segment_bytes) } else { 0 };
        let mut bytes = Vec::with_capacity(most + ahead);
        if !active.marked {
            record::put_mark(&mut bytes, seed, active.offset, self.end);
        }
        let mut offsets = Vec::with_capacity(records.len());
        for record in records {
            let offset = active.offset + bytes.len() as u64;
            offsets.push(u32::try_from(offset).expect("segments are bounded"));
            record::put_record(&mut bytes, seed, offset, record);
        }
        let written = bytes.len();
        let end_offset = active.offset + bytes.len() as u64;
        bytes.resize(written + ahead, 0);
        let mut len = end_offset + ahead as u64;
        let mut outcome = active.write(&bytes);
        if ahead > 0 && outcome.as_ref().is_err_and(is_full) {
            (len, outcome) = (end_offset, active.write(&bytes[..written]));
        }
        if let Err(source) = outcome {
            if is_full(&source) {
                // The cut is synced, because the next write could end exactly where one of these records
                // begins.
                active.cut_off().map_err(failed("cut a segment"))?;
                self.shared.sync(&*active.file).map_err(failed("sync a segment"))?;
            }
            return Err(failed_write("write records")(source));
        }
        let last = records.last().map(|record| record.index);
        Ok(Batch { offsets, end_offset, len: len.max(active.len), last })
    }

    fn sync_records(&mut self, batch: Batch, dones: Vec<Done>) -> Synced {
        let Some(last) = batch.last else {
            self.report(dones);
            return Ok(());
        };
        let active = self.active.as_mut().expect("records were written to it");
        let believed = planted::is(Bug::FailedSyncBelieved);
        let skipped = planted::is(Bug::AcknowledgedBeforeSync);
        if !skipped
            && let Err(source) = self.shared.sync(&*active.file)
            && !believed
        {
            return Err((failed("sync a segment")(source), dones));
        }
        (active.offset, active.len) = (batch.end_offset, batch.len);
        (active.marked, active.empty) = (false, false);
        if self.start == self.end {
            self.start = active.id.first;
        }
        self.end = last + 1;
        let mut state = self.shared.state.lock();
        state.publish(active, batch.offsets, self.end);
        state.synced_end = self.end;
        state.evict(self.shared.options.cache_bytes);
        drop(state);
        self.report(dones);
        // The callers were told first: none of them needs the two writes that follow.
        let words = self.write_committed().and_then(|()| self.mark_if_idle());
        words.map_err(|failed| (failed, Vec::new()))
    }

    /// Writes a mark if nothing waits: it says that everything so far was acknowledged. The mark is not
    /// synced. If a crash loses it, the records before it are still whole.
    fn mark_if_idle(&mut self) -> Result<(), Failed> {
        if !self.shared.state.lock().queue.is_empty() {
            return Ok(());
        }
        self.write_mark()
    }

    pub(crate) fn write_mark(&mut self) -> Result<(), Failed> {
        let Some(active) = self.active.as_mut().filter(|active| !active.marked) else {
            return Ok(());
        };
        if active.spent {
            // The hard state says the same as a mark.
            active.marked = true;
            return self.write_hard_state_if_it_fits();
        }
        let mut bytes = Vec::with_capacity(record::MARK_BYTES);
        record::put_mark(&mut bytes, active.id.seed(), active.offset, self.end);
        match active.file.write_all_at(active.offset, &[&bytes]) {
            Ok(()) => {
                active.offset += bytes.len() as u64;
                active.len = active.len.max(active.offset);
                active.marked = true;
                Ok(())
            }
            // The next batch begins with the same mark, in the same place.
            Err(error) if is_full(&error) => Ok(()),
            Err(source) => Err(failed("write a mark")(source)),
        }
    }

    fn sync_vote(&mut self, done: Done) -> Synced {
        if !planted::is(Bug::VoteNotSynced)
            && let Err(source) = self.sync_hard_state_file()
        {
            return Err((failed("sync the vote")(source), vec![done]));
        }
        done(Ok(()));
        self.write_hard_state_if_it_fits().map_err(|failed| (failed, Vec::new()))
    }

    /// Writes the commit mark if a new one exists and its record is durable.
    fn write_committed(&mut self) -> Result<(), Failed> {
        let due = {
            let mut state = self.shared.state.lock();
            // Not beyond a pending cut: the mark may be about a record that will only be written after the
            // cut.
            let durable_end = state.durable_end();
            state.committed.take_if(|(index, _)| *index < durable_end)
        };
        let Some((_, committed)) = due else { return Ok(()) };
        self.written.committed = committed;
        self.write_hard_state_if_it_fits()
    }

    /// Writes the hard state, and ignores a lack of room. For values that may be lost: the other copy is
    /// whole, and this one will be written again.
    fn write_hard_state_if_it_fits(&mut self) -> Result<(), Failed> {
        match self.write_hard_state() {
            Err(failed) if failed.lack.is_some() => Ok(()),
            outcome => outcome,
        }
    }

    /// Overwrites the hard state in place. Some file systems refuse even that when the disk is full.
    pub(crate) fn write_hard_state(&mut self) -> Result<(), Failed> {
        let acknowledged = Acknowledged { start: self.start, end: self.end };
        self.hard.write(&self.written, acknowledged).map_err(failed_write("write the hard state"))
    }

    pub(crate) fn sync_hard_state(&mut self) -> Result<(), Failed> {
        self.sync_hard_state_file().map_err(failed("sync the hard state"))
    }

    fn sync_hard_state_file(&mut self) -> io::Result<()> {
        self.shared.measure_sync(|| self.hard.sync())
    }

    fn sync_cut(&mut self, done: Done) -> Synced {
        let synced = self.active.as_ref().map_or(Ok(()), |active| self.shared.sync(&*active.file));
        if let Err(source) = synced {
            return Err((failed("sync a cut")(source), vec![done]));
        }
        let mut state = self.shared.state.lock();
        state.pending_cuts.pop_front();
        state.synced_end = self.end;
        drop(state);
        self.report(vec![done]);
        self.mark_if_idle().map_err(|failed| (failed, Vec::new()))
    }

    fn finish(&mut self) {
        let outcome = self.try_finish();
        self.finished = true;
        match outcome {
            Ok(()) => self.shared.state.lock().stopped = Some(Stopped::Closed),
            Err(failed) => self.poison(failed, Vec::new()),
        }
    }

    fn try_finish(&mut self) -> Result<(), Failed> {
        self.write_committed()?;
        self.write_hard_state_if_it_fits()?;
        self.sync_hard_state()?;
        self.write_mark()?;
        match self.active.as_mut().map_or(Ok(()), Active::cut_off) {
            // The next start cuts the file.
            Err(error) if is_full(&error) => {}
            cut => cut.map_err(failed("cut a segment"))?,
        }
        let synced = self.active.as_ref().map_or(Ok(()), |active| self.shared.sync(&*active.file));
        synced.map_err(failed("sync a segment"))
    }

    fn report(&self, dones: Vec<Done>) {
        dones.into_iter().for_each(|done| done(Ok(())));
    }
}

impl Active {
    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(self.offset, &[bytes])
    }

    /// Returns the number of zeroes to write after a batch of at most `batch` bytes.
    fn ahead(&self, batch: usize, segment_bytes: u64) -> usize {
        let end = self.offset + batch as u64;
        let ahead = segment_bytes.saturating_sub(end).min(AHEAD);
        if self.len < end && batch <= SMALL_BATCH { ahead as usize } else { 0 }
    }

    /// Cuts the file at the place of the next frame.
    pub(crate) fn cut_off(&mut self) -> io::Result<()> {
        self.file.set_len(self.offset)?;
        self.len = self.offset;
        Ok(())
    }
}

impl State {
    fn pop(&mut self) -> Option<Op> {
        let op = self.queue.pop_front()?;
        self.queued_bytes -= op.bytes();
        Some(op)
    }
}
