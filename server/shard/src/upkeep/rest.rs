//! Pauses between the steps of background work, so that appends hardly notice that work.

use std::time::Duration;

use tokio::time::Instant;

/// Longest pause. A step that would earn a longer one has been waiting, not working.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Pause as a multiple of the step before it: the shortest, the usual and the longest.
const SHORTEST: u32 = 3;
const USUAL: u32 = 9;
const LONGEST: u32 = 39;
/// Growth of the log for which one step of compaction is due. A step reads four times as much, because a segment
/// may be read more than once.
const GROWTH_FOR_A_STEP: u32 = 32 * 1024;
/// Time over which the growth is measured.
const WINDOW: Duration = Duration::from_secs(1);
/// Time without growth after which there are no appends to disturb.
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// Returns the pause after a step that took `work`, for work that should take a tenth of a core.
pub(crate) fn usual(work: Duration) -> Duration {
    PAUSE_MAX.min(work * USUAL)
}

/// Pace of compaction. It takes a fortieth of a core beside few appends. It takes up to a quarter if there are no
/// appends to disturb, or so many that it would fall behind.
pub(crate) struct Rest {
    /// Beginning of the window, and the bytes that were applied until then. A window lasts until the log grows.
    window: (Instant, u64),
    /// Time in which the log grew enough for a step, in the last window. Zero while the log is idle.
    step_every: Duration,
}

impl Rest {
    pub(crate) fn new(now: Instant, applied_bytes: u64) -> Self {
        Self { window: (now, applied_bytes), step_every: PAUSE_MAX }
    }

    /// Returns the time in which the log grows by `bytes`, unless it is idle.
    pub(crate) fn time_to_grow(&self, bytes: u32) -> Option<Duration> {
        let time = self.step_every.saturating_mul(bytes) / GROWTH_FOR_A_STEP;
        (!time.is_zero()).then_some(time)
    }

    /// Returns the pause after a step that took `work`.
    pub(crate) fn after(&mut self, work: Duration, now: Instant, applied_bytes: u64) -> Duration {
        let (began, before) = self.window;
        let grown = u32::try_from(applied_bytes - before).unwrap_or(u32::MAX);
        if grown > 0 && now >= began + WINDOW {
            self.step_every = (now - began).saturating_mul(GROWTH_FOR_A_STEP) / grown;
            self.window = (now, applied_bytes);
        } else if grown == 0 && now >= began + IDLE_AFTER {
            self.step_every = Duration::ZERO;
        }
        let keeping_up = self.step_every.saturating_sub(work);
        keeping_up.clamp(work * SHORTEST, work * LONGEST).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_rests_long_beside_few_appends_and_keeps_up_with_many() {
        let millis = Duration::from_millis;
        let mut now = Instant::now();
        let mut applied = 5_000_000;
        let mut rest = Rest::new(now, applied);
        assert_eq!(rest.after(millis(1), now, applied), millis(39), "nothing is known yet");
        for (seconds, grown, work, pause) in [
            (1, 100, 1, 39),
            (9, 0, 1, 39),
            (1, 0, 1, 3),
            (1, 100, 1, 39),
            (1, 100 * GROWTH_FOR_A_STEP, 1, 9),
            (1, 10_000 * GROWTH_FOR_A_STEP, 1, 3),
            (1, 100, 500, 200),
        ] {
            now += Duration::from_secs(seconds);
            applied += u64::from(grown);
            assert_eq!(rest.after(millis(work), now, applied), millis(pause), "{grown} bytes");
        }
    }
}
