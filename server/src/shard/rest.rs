//! Pauses between the steps of background work, so that appends hardly notice that work.

use std::time::Duration;

use tokio::time::Instant;

/// Longest pause. A step that would earn a longer one has been waiting, not working.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Pause as a multiple of the step before it: the shortest, the usual and the longest.
const SHORTEST: u32 = 3;
const USUAL: u32 = 9;
const LONGEST: u32 = 39;
/// Growth of the log for which one step of compaction is due. A step reads twice as much.
const GROWTH_FOR_A_STEP: u64 = 64 * 1024;
/// Time over which the growth is measured.
const WINDOW: Duration = Duration::from_secs(1);

/// Returns the pause after a step that took `work`, for work that should take a tenth of a core.
pub(super) fn usual(work: Duration) -> Duration {
    PAUSE_MAX.min(work * USUAL)
}

/// Pace of compaction. It takes a fortieth of a core beside few appends. It takes up to a quarter if there are no
/// appends to disturb, or so many that it would fall behind.
pub(super) struct Rest {
    /// Beginning of the window, and the bytes that were applied until then.
    window: (Instant, u64),
    /// Time in which the log grew enough for a step, in the last window. Zero if it did not grow.
    step_every: Duration,
}

impl Rest {
    pub(super) fn new(now: Instant, applied_bytes: u64) -> Self {
        Self { window: (now, applied_bytes), step_every: PAUSE_MAX }
    }

    /// Returns the pause after a step that took `work`.
    pub(super) fn after(&mut self, work: Duration, now: Instant, applied_bytes: u64) -> Duration {
        let (began, before) = self.window;
        if now >= began + WINDOW {
            let nanos = (now - began).as_nanos() * u128::from(GROWTH_FOR_A_STEP);
            let nanos = nanos.checked_div((applied_bytes - before).into()).unwrap_or(0);
            self.step_every = Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX));
            self.window = (now, applied_bytes);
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
        for (grown, work, pause) in [
            (0, 1, 3),
            (100, 1, 39),
            (100 * GROWTH_FOR_A_STEP, 1, 9),
            (10_000 * GROWTH_FOR_A_STEP, 1, 3),
            (0, 500, 200),
        ] {
            now += WINDOW;
            applied += grown;
            assert_eq!(rest.after(millis(work), now, applied), millis(pause), "{grown} bytes");
        }
    }
}
