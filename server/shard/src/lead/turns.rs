//! Turns of a leader: when it appends, when it imports, and when it promises its time.
//!
//! [`Turns`] decides; [`Reign`](super::Reign) carries out.
//!
//! - *Appends gather.* An append that comes alone sets out at once. While a small command is on its way, new
//!   appends wait for up to [`GATHER`] a shard, so that they share one command and one sync.
//! - *A crowd is collected.* If the last small command was shared, the node first reads what its clients have sent, for up
//!   to [`COLLECT`]. It does not wait for them.
//! - *Appends and imports take turns.* A region that catches up on hours of other regions' events still takes
//!   its own appends, and a busy region still imports. Imports with a backlog keep the turn, for up to [`IMPORT_SHARE`] times
//!   the bytes of the last appends. So a region keeps up with several busy ones, and small appends wait for one import only.
//! - *Promises fill silence.* Other regions can order events only up to the time that every region has
//!   promised. Appends and imports promise it on the way. A region that has neither writes a promise of its
//!   own every [`CLOSE_EVERY`], but only while someone may wait for it, or the next event is expected.

use std::time::Duration;

use anabranch_core::Stamp;
use anabranch_core::limits::IMPORT_BYTES;
use anabranch_log::Room;
use tokio::time::Instant;

use crate::guard::may_write::Fitness;

/// Number of commands that may be on their way through Raft at the same time.
pub(super) const ON_THEIR_WAY: usize = 4;
/// Longest time that a new command waits behind a small one. Small appends then share a command and a sync.
/// On a slow disk, several commands still overlap. Shards share the cores and the disk, so a command takes longer
/// with more of them: the time counts once for each.
const GATHER: Duration = Duration::from_millis(2);
/// Longest time that a command is put off while the node reads more appends.
const COLLECT: Duration = Duration::from_millis(4);
/// Size in bytes from which a command is worth a sync of its own: nothing waits behind it.
const WORTH_A_SYNC: usize = 64 * 1024;
/// Most bytes of imports that go first for each byte of appends.
const IMPORT_SHARE: usize = 8;
/// Shortest time between an import and the next one that carries statements only.
const STATEMENT_GAP: Duration = Duration::from_millis(10);
/// Time between two promises of a region that has nothing to append, while events flow.
const CLOSE_EVERY: Duration = Duration::from_millis(50);
/// Time between two promises while the disk is full. The disk's reserve then lasts for hours.
const CLOSE_EVERY_WHEN_FULL: Duration = Duration::from_secs(1);
/// Time after the last event for which events still count as flowing.
///
/// After it, every region has promised a time at or above every stamp it has seen, so more promises would not
/// help. The log then rests, also while a region is cut off and the global order waits for that region.
const FLOW: Duration = Duration::from_millis(1_500);
/// Time between two looks of a leader that has nothing to do.
const LOOK_IDLE: Duration = Duration::from_secs(1);
/// Time between two looks of a leader that may not write, to find out if it may write again.
const LOOK_UNFIT: Duration = Duration::from_millis(100);

/// Use of a free place on the way through Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// Take up the appends that wait. A leader that is not fit refuses them.
    Append,
    /// Put into the log what other regions sent.
    Import,
}

/// Something that the leader did or learned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fact {
    /// There was something to do in this turn. Appends had their turn even if all of them were refused.
    Took(Turn),
    /// So many appends were taken up together, with so many bytes.
    Sequenced { appends: usize, bytes: usize },
    /// An import of so many bytes was made, and left so many waiting.
    Imported { bytes: usize, backlog: usize },
    /// A command of this size set out through Raft.
    Proposed { bytes: usize },
    /// The outcome of a command is known.
    Landed,
}

/// State of the shard when the leader checks if a promise is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Look {
    /// Number of events applied.
    pub(super) position: u64,
    /// Room on this node's disk.
    pub(super) room: Room,
    /// Some applied events are not final yet.
    pub(super) unfinal: bool,
    /// The cluster has other regions.
    pub(super) has_others: bool,
    /// Another shard has events above the time that this one has promised.
    pub(super) is_behind: bool,
    /// Other regions may have sent events that are not in the log yet.
    pub(super) importing: bool,
}

/// Decides what a leader does next. Owns no channel, clock or task.
#[derive(Debug)]
pub(super) struct Turns {
    /// Number of commands on their way.
    on_their_way: usize,
    /// Turn that is offered the next free place first.
    first: Turn,
    /// Bytes of imports that may still go before the next appends.
    import_credit: usize,
    /// Longest wait behind a small command.
    gather: Duration,
    /// End of the time in which the next command waits for the one before it.
    gather_until: Instant,
    /// True if the last appends were several, and small.
    is_crowded: bool,
    next_statement: Instant,
    next_close: Instant,
    /// Number of events at the last look.
    position: u64,
    flows_until: Instant,
    /// True if the last event came while events still flowed, in a cluster of several regions. Then another is expected, and
    /// a promise that is already on its way spares it a round trip.
    is_steady: bool,
}

impl Turns {
    /// Begins a leadership at `now`, in a region with this number of shards.
    pub(super) fn new(now: Instant, shards: u16) -> Self {
        Self {
            on_their_way: 0,
            first: Turn::Import,
            import_credit: 0,
            gather: GATHER * u32::from(shards),
            gather_until: now,
            is_crowded: false,
            next_statement: now,
            next_close: now,
            position: 0,
            flows_until: now,
            is_steady: false,
        }
    }

    /// Takes one fact. `now` never goes backwards.
    pub(super) fn handle(&mut self, now: Instant, fact: Fact) {
        match fact {
            Fact::Took(Turn::Append) => self.first = Turn::Import,
            Fact::Took(Turn::Import) => {
                self.first = Turn::Append;
                self.next_statement = now + STATEMENT_GAP;
            }
            Fact::Sequenced { appends, bytes } => {
                self.is_crowded = appends > 1 && bytes < WORTH_A_SYNC;
                self.import_credit = IMPORT_SHARE * bytes;
            }
            Fact::Imported { bytes, backlog } => {
                // A backlog that is held back makes small imports. Each counts as a full one.
                self.import_credit = self.import_credit.saturating_sub(bytes.max(IMPORT_BYTES));
                if self.import_credit > 0 && backlog >= WORTH_A_SYNC {
                    self.first = Turn::Import;
                }
            }
            Fact::Proposed { bytes } => {
                self.on_their_way += 1;
                self.gather_until = if bytes < WORTH_A_SYNC { now + self.gather } else { now };
            }
            Fact::Landed => self.on_their_way -= 1,
        }
    }

    /// Returns the turns to try for a free place, in this order. The first one that finds something to do
    /// takes the place. Empty if no command may set out now.
    pub(super) fn next(&self, now: Instant, fitness: &Fitness) -> &'static [Turn] {
        if self.is_busy(now) {
            return &[];
        }
        match (fitness, self.first) {
            (Fitness::Waits, _) => &[],
            (Fitness::Forgetful(_) | Fitness::BehindBackup(..), _) => &[Turn::Append],
            (_, Turn::Append) => &[Turn::Append, Turn::Import],
            (_, Turn::Import) => &[Turn::Import, Turn::Append],
        }
    }

    /// Returns the time until which the next command waits for more appends. `None` if it does not wait.
    pub(super) fn gathers_until(&self, now: Instant) -> Option<Instant> {
        (self.on_their_way > 0 && now < self.gather_until).then_some(self.gather_until)
    }

    /// Returns the time until which appends may be collected for the next command. `None` if it sets out at once.
    pub(super) fn collects_until(&self, now: Instant) -> Option<Instant> {
        (self.is_crowded && self.on_their_way == 0).then(|| now + COLLECT)
    }

    fn is_busy(&self, now: Instant) -> bool {
        self.on_their_way >= ON_THEIR_WAY || self.gathers_until(now).is_some()
    }

    fn expects_event(&self, now: Instant) -> bool {
        self.is_steady && now < self.flows_until
    }

    /// Returns true if an import may carry statements only. `awaited` tells if anyone waits for statements.
    /// It is called only if enough time has passed.
    pub(super) fn takes_statements(&self, now: Instant, awaited: impl FnOnce() -> bool) -> bool {
        now >= self.next_statement && awaited()
    }

    /// Returns the time of the next look at statements and promises, if nothing happens first. `None` while
    /// no command may set out. `awaited` tells if anyone waits for statements.
    pub(super) fn deadline(
        &self,
        now: Instant,
        fitness: &Fitness,
        awaited: impl FnOnce() -> bool,
    ) -> Option<Instant> {
        if self.is_busy(now) {
            None
        } else if *fitness != Fitness::Fit {
            Some(now + LOOK_UNFIT)
        } else if !awaited() {
            Some(if self.expects_event(now) { self.next_close } else { now + LOOK_IDLE })
        } else if now < self.next_statement {
            Some(self.next_statement)
        } else {
            Some(self.next_close)
        }
    }

    /// Returns true if a promise is due. Call it at the [`deadline`](Self::deadline).
    ///
    /// On a full disk this region imports nothing. Events that wait for import are then the only sign that
    /// other regions need a promise.
    pub(super) fn close_is_due(&mut self, now: Instant, look: Look) -> bool {
        if look.position != self.position {
            self.position = look.position;
            self.is_steady = look.has_others && now < self.flows_until;
            self.flows_until = now + FLOW;
        }
        if now < self.next_close {
            return false;
        }
        let every = if look.room == Room::Ok { CLOSE_EVERY } else { CLOSE_EVERY_WHEN_FULL };
        self.next_close = now + every;
        match look.room {
            Room::Ok => {
                let is_awaited = look.is_behind || (now < self.flows_until && look.unfinal);
                is_awaited || self.expects_event(now)
            }
            Room::Low => look.importing,
            Room::None => false,
        }
    }
}

/// Returns true if a promise of the time `unix_ms` would tell other regions something new.
///
/// A clock that is behind the log has nothing to promise. Nor has one that is just ahead of it: what was
/// written last has promised nearly the same.
pub(super) fn may_promise(fitness: &Fitness, unix_ms: u64, last: Stamp) -> bool {
    let before = unix_ms.saturating_sub(CLOSE_EVERY.as_millis() as u64);
    *fitness == Fitness::Fit && last <= Stamp::from_unix_ms(before)
}

#[cfg(test)]
mod tests;
