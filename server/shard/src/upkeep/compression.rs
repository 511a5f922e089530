//! Compression's turn in a round of upkeep. A large backlog takes many turns, so that compaction still gets its own.

use std::time::Duration;

use anabranch_log::compressed::Compressor;
use anabranch_log::store::RewriteError;
use tokio::time::Instant;

use super::rest::Rest;

/// Bytes of a step.
const STEP_BYTES: usize = 128 * 1024;
/// Bytes of a step after a turn was too short. Timers allow only one step in a millisecond.
const HURRIED_STEP_BYTES: u32 = 1024 * 1024;

pub(super) struct Compression {
    compressor: Compressor,
    /// Beginning of the present turn, or end of the last one.
    since: Instant,
    /// Time after which the present turn begins no further segment.
    turn: Duration,
    is_behind: bool,
}

impl Compression {
    pub(super) fn new(compressor: Compressor, now: Instant) -> Self {
        Self { compressor, since: now, turn: Duration::ZERO, is_behind: false }
    }

    /// Begins a turn. It may last as long as the wait for it, and at least for `shortest`.
    pub(super) fn begin(&mut self, committed_end: u64, shortest: Duration, now: Instant) {
        self.compressor.begin(committed_end);
        self.turn = shortest.max(now - self.since);
        self.since = now;
    }

    pub(super) fn step(&mut self, give_way: &dyn Fn()) -> Result<(), RewriteError> {
        let bytes = if self.is_behind { HURRIED_STEP_BYTES as usize } else { STEP_BYTES };
        self.compressor.step(bytes, give_way)
    }

    /// Ends the turn if it is done or its time is up. Returns true then.
    pub(super) fn try_end(&mut self, now: Instant) -> bool {
        let is_late = self.compressor.is_between_segments() && now - self.since >= self.turn;
        let ends = is_late || self.compressor.is_done();
        if ends {
            self.since = now;
            self.is_behind = !self.compressor.is_done();
        }
        ends
    }

    /// Returns true if the last turn has left segments over.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Returns the longest pause after a step that took `work`. Turns have half of the time or more, so three
    /// bytes for each new one catch up.
    pub(super) fn pause_max(&self, rest: &Rest, work: Duration) -> Duration {
        let due = rest.time_to_grow(HURRIED_STEP_BYTES / 3).filter(|_| self.is_behind);
        due.map_or(Duration::MAX, |due| due.saturating_sub(work))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use anabranch_log::disk::MemoryDisk;
    use anabranch_log::{Log, LogOptions, Record, RecordKind};

    use super::*;

    #[test]
    fn a_turn_ends_between_segments_and_the_next_one_outruns_the_log() {
        let options =
            LogOptions { segment_bytes: 250_000, reserve_bytes: 0, ..LogOptions::new([1; 16]) };
        let (log, mut writer, _) =
            Log::open(Arc::new(MemoryDisk::new(1)), "log".as_ref(), options).unwrap();
        for index in 1..=7 {
            let payload = vec![0; 100_000].into();
            let record = Record { index, term: 1, leader: 1, kind: RecordKind::Command, payload };
            log.append(vec![record], Box::new(|done| done.unwrap()));
            while writer.step() {}
        }
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let work = Duration::from_millis(5);
        let mut rest = Rest::new(start, 0);
        rest.after(work, start + second, 100 << 20);
        let mut compression = Compression::new(Compressor::new(log.clone()), start);
        for (began, compressed, pause_max) in
            [(start, 1, Duration::ZERO), (start + second, 3, Duration::MAX)]
        {
            compression.begin(8, second, began);
            compression.step(&|| ()).unwrap();
            while !compression.try_end(start + second) {
                compression.step(&|| ()).unwrap();
            }
            assert_eq!(log.segments_from(0).filter(|it| it.is_compressed).count(), compressed);
            assert_eq!(compression.pause_max(&rest, work), pause_max);
        }
    }
}
