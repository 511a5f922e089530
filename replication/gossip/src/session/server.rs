//! Side of a session that answers.
//!
//! The server remembers for every wanted origin which number is next. When the log grows, it reads on.
//! It does one read at a time, and the origins take turns, so a long history does not delay a short one.
//!
//! For an origin that is far behind, the server sends blocks. At most [`BLOCKS_UNDER_WAY`] are on their
//! way, counted from the oldest one that is not acknowledged. The origin returns to the session's stream
//! only when all its blocks are acknowledged. This limits how much the puller has to sort.
//!
//! A report follows each change of the log, at a distance. It is whole once in a heartbeat, and otherwise has only the news.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use anabranch_core::{Bundle, Format, Origin, RegionName, Seq};

use super::told::Told;
use super::{SessionError, WANTS_MAX, check_hello};
use crate::block::Block;
use crate::config::Tuning;
use crate::frame::{Frame, Hello, Report, WantId};

/// Most blocks from the oldest unacknowledged one to the newest, both included.
pub const BLOCKS_UNDER_WAY: u64 = 4;

/// Number of [gaps](Tuning::digest_gap) for which the server's own bundles may delay a report.
const DEFERRED_GAPS: u32 = 10;

/// Request to read more of an origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadRequest {
    /// Want that the read is for.
    pub id: WantId,
    /// Origin to read.
    pub origin: Origin,
    /// First number to read.
    pub from: Seq,
    /// Most bytes of bundles, as for [`Source::read_origin`](crate::Source::read_origin).
    pub max_bytes: usize,
}

/// Fact about the world.
#[derive(Debug)]
pub enum Input {
    /// A frame arrived.
    Frame(Frame),
    /// The local log grew.
    Changed,
    /// A read is done.
    Read {
        /// Want that the read was for.
        id: WantId,
        /// Bundles that were read. Empty at the end of the log.
        bundles: Vec<Bundle>,
        /// Last number of the origin that this node holds, as far as it knows.
        held: Seq,
    },
    /// The other side's transport has acknowledged the whole block.
    BlockDone(u64),
    /// The deadline may have passed.
    Elapsed,
}

/// Task for the driver.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Write the frame to the session's stream.
    Send(Frame),
    /// Read the log; answer with [`Input::Read`]. One at a time.
    Read(ReadRequest),
    /// Send the block on a stream of its own; answer with [`Input::BlockDone`].
    SendBlock {
        /// Number of the block in this session.
        number: u64,
        /// Block to send.
        block: Block,
    },
    /// Pass the newest digests and the clock to [`Server::shorten`], and write the result to the session's stream.
    Report,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Sends bundles on the session's stream.
    Live,
    /// Sends blocks.
    CatchUp,
    /// Has reached the end of the log and waits until all blocks are acknowledged.
    Draining,
}

#[derive(Debug)]
struct Outflow {
    origin: Origin,
    next: Seq,
    mode: Mode,
    /// True if there may be more to read.
    stale: bool,
    /// Bytes read since the end of the log was last reached.
    run_bytes: usize,
}

#[derive(Debug)]
struct BlockUnderWay {
    number: u64,
    id: WantId,
    done: bool,
}

/// Server of one session.
#[derive(Debug)]
pub struct Server {
    ours: Hello,
    region: RegionName,
    tuning: Tuning,
    theirs: Option<Hello>,
    their_format: Format,
    wants: BTreeMap<WantId, Outflow>,
    /// Wants in the order in which they are read next.
    turns: VecDeque<WantId>,
    reading: Option<WantId>,
    blocks: VecDeque<BlockUnderWay>,
    next_block: u64,
    /// Times at which the last report was sent, the last whole one was sent, and the last one was due.
    reported_at: Option<Instant>,
    whole_at: Option<Instant>,
    due_at: Option<Instant>,
    report_at: Option<Instant>,
    /// Time before which no change of the log causes a report.
    deferred_until: Option<Instant>,
    told: Told,
    actions: VecDeque<Action>,
}

impl Server {
    /// Returns a server that waits for the hello of `region`, the region in the other side's
    /// certificate.
    pub fn new(ours: Hello, region: RegionName, tuning: Tuning) -> Self {
        let (wants, turns, blocks, actions) = Default::default();
        Self {
            ours,
            region,
            tuning,
            theirs: None,
            their_format: Format::BASE,
            wants,
            turns,
            reading: None,
            blocks,
            next_block: 0,
            reported_at: None,
            whole_at: None,
            due_at: None,
            report_at: None,
            deferred_until: None,
            told: Told::default(),
            actions,
        }
    }

    /// Takes one fact. `now` never goes backwards.
    ///
    /// # Errors
    /// [`SessionError`], after which the session must be closed.
    pub fn handle(&mut self, now: Instant, input: Input) -> Result<(), SessionError> {
        match input {
            Input::Frame(frame) => self.handle_frame(now, frame)?,
            Input::Changed => self.handle_changed(now),
            Input::Read { id, bundles, held } => self.handle_read(now, id, bundles, held),
            Input::BlockDone(number) => self.handle_block_done(number),
            Input::Elapsed => {}
        }
        self.settle();
        self.read_on();
        self.report(now);
        Ok(())
    }

    /// Takes the report for an [`Action::Report`], and returns as much of it as is to be sent.
    pub fn shorten(&mut self, now: Instant, report: Report) -> Option<Report> {
        let heartbeat = self.tuning.heartbeat;
        let report = if self.whole_at.is_none_or(|whole_at| whole_at + heartbeat <= now) {
            (self.whole_at, self.told) = (Some(now), Told::default());
            Some(report)
        } else {
            self.told.news(report, |origin| self.wants.values().any(|flow| flow.origin == *origin))
        };
        if let Some(report) = &report {
            self.told.note(report);
            self.reported_at = Some(now);
        }
        self.report_at = self.reported_at.map(|reported_at| reported_at + heartbeat);
        report
    }

    /// Returns the format that the puller's log is known to have.
    pub fn their_format(&self) -> Format {
        self.their_format
    }

    /// Returns the next task for the driver, oldest first.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns the time at which to call [`handle`](Self::handle) with [`Input::Elapsed`] if nothing
    /// happens before.
    pub fn deadline(&self) -> Option<Instant> {
        let patience = if self.reading.is_some() { self.report_patience() } else { Duration::ZERO };
        self.report_at.map(|report_at| report_at + patience)
    }

    fn handle_frame(&mut self, now: Instant, frame: Frame) -> Result<(), SessionError> {
        match (&self.theirs, frame) {
            (None, Frame::Hello(theirs)) => {
                check_hello(&self.ours, &theirs, &self.region)?;
                self.theirs = Some(theirs);
                self.actions.push_back(Action::Send(Frame::Hello(self.ours.clone())));
                self.ask_for_report(now);
                Ok(())
            }
            (None, _) => Err(SessionError::OutOfPlace { frame: "a frame before the hello" }),
            (Some(_), Frame::Want { id, origin, from }) => self.handle_want(id, origin, from),
            (Some(_), Frame::Unwant { id }) => {
                self.wants.remove(&id);
                self.turns.retain(|turn| *turn != id);
                Ok(())
            }
            (Some(_), Frame::Format(format)) => {
                self.their_format = format;
                self.handle_changed(now);
                Ok(())
            }
            (Some(_), Frame::Hello(_)) => Err(SessionError::OutOfPlace { frame: "second hello" }),
            (Some(_), Frame::Bundle { .. } | Frame::Report(_)) => {
                Err(SessionError::OutOfPlace { frame: "history from the puller" })
            }
        }
    }

    fn handle_want(&mut self, id: WantId, origin: Origin, from: Seq) -> Result<(), SessionError> {
        if origin.shard != self.ours.shard {
            return Err(SessionError::Shard { theirs: origin.shard, ours: self.ours.shard });
        }
        if self.wants.len() >= WANTS_MAX {
            return Err(SessionError::TooManyWants { max: WANTS_MAX });
        }
        let flow = Outflow { origin, next: from, mode: Mode::Live, stale: true, run_bytes: 0 };
        if self.wants.insert(id, flow).is_some() {
            return Err(SessionError::OutOfPlace { frame: "want with the id of another want" });
        }
        // A new want goes before all that have had a turn already.
        self.turns.push_front(id);
        Ok(())
    }

    fn handle_changed(&mut self, now: Instant) {
        self.wants.values_mut().for_each(|flow| flow.stale = true);
        if let (Some(reported_at), Some(report_at)) = (self.reported_at, self.report_at) {
            let soon = (reported_at + self.tuning.digest_gap).max(now);
            self.report_at = Some(report_at.min(soon)).max(self.deferred_until);
        }
    }

    fn handle_read(&mut self, now: Instant, id: WantId, bundles: Vec<Bundle>, held: Seq) {
        self.reading = None;
        let Some(flow) = self.wants.get_mut(&id) else { return };
        let Some(last) = bundles.last().map(Bundle::last) else {
            flow.reach_tail();
            return;
        };
        // The next read finds events that were added during this one.
        flow.stale = true;
        let dense = bundles[0].first() <= flow.next && flow.next <= bundles[0].last();
        assert!(dense, "read from {}, got {}", flow.next, bundles[0].first_dot());
        flow.next = last.next();
        let bytes: usize = bundles.iter().map(|bundle| bundle.encoded().len()).sum();
        flow.run_bytes += bytes;
        let behind = held.0.saturating_sub(last.0);
        match flow.mode {
            Mode::Live => {
                if behind > self.tuning.catch_up_events
                    || (behind > 0 && flow.run_bytes > self.tuning.catch_up_bytes)
                {
                    flow.mode = Mode::CatchUp;
                }
                if Some(&flow.origin) == self.ours.origin.as_ref() {
                    self.defer_report(now);
                }
                let send = |bundle: Bundle| {
                    let mut signed = Vec::with_capacity(bundle.signed_len());
                    bundle.put_signed(&mut signed);
                    Action::Send(Frame::Bundle { id, bundle: signed.into() })
                };
                self.actions.extend(bundles.into_iter().map(send));
            }
            Mode::CatchUp | Mode::Draining => {
                let number = self.next_block;
                self.next_block += 1;
                self.blocks.push_back(BlockUnderWay { number, id, done: false });
                // A log that keeps growing has no fixed end. A small read counts as having reached it.
                if bytes < self.tuning.live_bytes.min(self.tuning.block_bytes) {
                    flow.reach_tail();
                }
                let block = Block { id, bundles };
                self.actions.push_back(Action::SendBlock { number, block });
            }
        }
    }

    fn handle_block_done(&mut self, number: u64) {
        for block in &mut self.blocks {
            block.done |= block.number == number;
        }
        while self.blocks.front().is_some_and(|block| block.done) {
            self.blocks.pop_front();
        }
    }

    /// Moves wants back to the session's stream when their last block is acknowledged.
    fn settle(&mut self) {
        for (id, flow) in &mut self.wants {
            let under_way = self.blocks.iter().any(|block| block.id == *id);
            if flow.mode == Mode::Draining && !under_way {
                flow.mode = Mode::Live;
                flow.stale = true;
            }
        }
    }

    /// Requests the next read if none is under way. The wants take turns.
    fn read_on(&mut self) {
        if self.reading.is_some() {
            return;
        }
        let oldest = self.blocks.front().map_or(self.next_block, |block| block.number);
        let block_room = self.next_block - oldest < BLOCKS_UNDER_WAY;
        for _ in 0..self.turns.len() {
            let Some(id) = self.turns.pop_front() else { return };
            self.turns.push_back(id);
            let flow = self.wants.get_mut(&id).expect("every turn has its want");
            let max_bytes = match flow.mode {
                Mode::Live => self.tuning.live_bytes,
                Mode::CatchUp if block_room => self.tuning.block_bytes,
                Mode::CatchUp | Mode::Draining => continue,
            };
            if flow.stale {
                // A change after this line sets the flag again.
                flow.stale = false;
                self.reading = Some(id);
                let origin = flow.origin.clone();
                let from = flow.next;
                self.actions.push_back(Action::Read(ReadRequest { id, origin, from, max_bytes }));
                return;
            }
        }
    }

    /// Sends a report if it is due. A report waits for the history that it speaks of, but not for long.
    fn report(&mut self, now: Instant) {
        let Some(report_at) = self.report_at else { return };
        let late = report_at + self.report_patience() <= now;
        if late || (report_at <= now && self.reading.is_none()) {
            self.ask_for_report(now);
        }
    }

    fn ask_for_report(&mut self, now: Instant) {
        self.actions.push_back(Action::Report);
        self.due_at = Some(now);
        self.report_at = Some(now + self.tuning.heartbeat);
    }

    /// Lets the next report wait, because a bundle of this log is a digest too (ADR 0005).
    fn defer_report(&mut self, now: Instant) {
        let gap = self.tuning.digest_gap;
        self.deferred_until =
            self.due_at.map(|due_at| (now + gap).min(due_at + DEFERRED_GAPS * gap));
        self.report_at = self.report_at.max(self.deferred_until);
    }

    fn report_patience(&self) -> Duration {
        4 * self.tuning.digest_gap
    }
}

impl Outflow {
    fn reach_tail(&mut self) {
        self.run_bytes = 0;
        if self.mode == Mode::CatchUp {
            self.mode = Mode::Draining;
        }
    }
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;
