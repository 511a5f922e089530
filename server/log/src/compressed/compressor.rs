//! Compresses sealed segments, oldest first, in rounds of small steps.

use crate::log::{Log, SegmentInfo};
use crate::rewrite::Rewrite;
use crate::store::{RewriteError, Store, StoreError};

/// Compression of a log or a store. It takes a segment one round after that was sealed, so the newest history stays plain.
///
/// Compaction and purging may take a step only [between segments](Self::is_between_segments).
pub struct Compressor {
    live: Sweep,
    store: Option<Store>,
    /// Generation of the snapshot at the last step.
    generation: u64,
}

impl Compressor {
    /// Returns a compressor whose first round takes the segments that are sealed now.
    pub fn new(log: Log) -> Self {
        Self { live: Sweep::new(log), store: None, generation: 0 }
    }

    pub(crate) fn of_store(live: Log, store: Store) -> Self {
        Self { store: Some(store), ..Self::new(live) }
    }

    /// Begins a round, or extends an unfinished one. The entries before `committed_end` are committed.
    pub fn begin(&mut self, committed_end: u64) {
        self.follow_switch();
        self.live.begin(committed_end);
    }

    /// Returns true once the round has no more steps.
    pub fn is_done(&self) -> bool {
        self.live.is_done()
    }

    /// Returns true if no segment is half written.
    pub fn is_between_segments(&self) -> bool {
        self.live.rewrite.is_none()
    }

    /// Compresses about `bytes` more. Calls `give_way` often, and never under a lock that readers or appends need.
    ///
    /// # Errors
    /// [`RewriteError`]. An unreadable segment is passed over, and a failed write ends the round. The next round
    /// tries again.
    pub fn step(&mut self, bytes: usize, give_way: &dyn Fn()) -> Result<(), RewriteError> {
        let store = self.store.clone();
        let _no_switch = store.as_ref().map(Store::hold_switch);
        self.follow_switch();
        self.live.step(bytes, give_way)
    }

    /// Compresses every sealed segment at once. All records of the log must be committed.
    ///
    /// # Errors
    /// The first one of a [`step`](Self::step).
    pub fn compress_all(&mut self) -> Result<(), RewriteError> {
        self.live.seen_end = u64::MAX;
        self.begin(u64::MAX);
        while !self.is_done() {
            self.step(4 << 20, &|| ())?;
        }
        Ok(())
    }

    /// Gives up the segments that a new generation has replaced.
    fn follow_switch(&mut self) {
        let Some(store) = &self.store else { return };
        let generation = store.generation();
        if std::mem::replace(&mut self.generation, generation) != generation {
            let first = store.first_live();
            (self.live.plain_from, self.live.next, self.live.rewrite) = (first, first, None);
        }
    }
}

/// Progress in one log.
struct Sweep {
    log: Log,
    /// Entry before which no segment is plain.
    plain_from: u64,
    /// Entry at which this round goes on. It is beyond `plain_from` after an unreadable segment.
    next: u64,
    /// Entries before which a segment must end, for this round and for the next one.
    due_end: u64,
    seen_end: u64,
    rewrite: Option<Rewrite>,
}

impl Sweep {
    fn new(log: Log) -> Self {
        let seen_end = log.range().end;
        Self { log, plain_from: 0, next: 0, due_end: 0, seen_end, rewrite: None }
    }

    fn begin(&mut self, committed_end: u64) {
        if !self.log.options().compress {
            return;
        }
        if self.is_done() {
            self.next = self.plain_from;
        }
        let durable_end = self.log.durable_index().map_or(0, |index| index + 1);
        self.due_end = self.seen_end.min(committed_end).min(durable_end);
        self.seen_end = durable_end;
    }

    fn is_done(&self) -> bool {
        self.next >= self.due_end
    }

    fn step(&mut self, bytes: usize, give_way: &dyn Fn()) -> Result<(), RewriteError> {
        let Some(segment) = self.next_plain() else {
            self.next = self.due_end;
            return Ok(());
        };
        self.write(&segment, bytes, give_way).inspect_err(|error| {
            let is_unreadable = matches!(error, RewriteError::Read(_));
            self.next = if is_unreadable { segment.end_index } else { self.due_end };
        })
    }

    /// Finds the next plain segment that is due. A committed record follows it, so no cut of Raft can make it the
    /// end of the log.
    fn next_plain(&mut self) -> Option<SegmentInfo> {
        let segments = self.log.segments_from(self.next);
        for segment in segments.take_while(|segment| segment.end_index < self.due_end) {
            if !segment.is_compressed && !segment.is_archived {
                return Some(segment);
            }
            if self.plain_from == self.next {
                self.plain_from = segment.end_index;
            }
            self.next = segment.end_index;
        }
        None
    }

    fn write(
        &mut self,
        segment: &SegmentInfo,
        bytes: usize,
        give_way: &dyn Fn(),
    ) -> Result<(), RewriteError> {
        let rewrite = match self.rewrite.take() {
            Some(rewrite) => rewrite,
            None => self.log.rewrite(segment.first_index)?.compressed()?,
        };
        let records = rewrite.read_old(bytes).map_err(StoreError::from)?;
        let rewrite = rewrite.push(&records, give_way)?;
        if rewrite.has_all() {
            return Ok(rewrite.finish()?);
        }
        self.rewrite = Some(rewrite);
        Ok(())
    }
}
