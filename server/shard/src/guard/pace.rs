//! The last stamps of the log over time, by which the age of a retry is turned into a stamp (ADR 0014).
//!
//! Stamps stand still while a leader's clock is behind, and leap when it is set right. So a stamp minus an age can be
//! later than the stamp that the first attempt has got. But no attempt is stamped before the log's end at its time.
//!
//! Before the oldest sample, a gap between two stamps may be a pause or a leap. So only the seconds count in which
//! remembered requests are stamped.

use std::collections::VecDeque;
use std::time::Duration;

use anabranch_core::Stamp;
use anabranch_core::sequencer::UNDER_WAY;

/// Shortest time between two samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Largest number of samples.
const SAMPLES_MAX: usize = 3600;
/// Seconds that may be counted too much. Of the one before a leap and the one after it, only a part has passed.
const CUT_SECONDS: u64 = 2;

/// Samples of the log's last stamp, as this process has seen it.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Monotonic times and stamps. Both rise.
    samples: VecDeque<(Duration, Stamp)>,
    /// Stamp of the oldest sample, and the busy seconds before it. They are looked up only if a retry needs them.
    earlier: Option<(Stamp, Vec<u64>)>,
}

impl Pace {
    /// Notes the log's last stamp at the monotonic time `now`.
    pub(crate) fn note(&mut self, now: Duration, last: Stamp) {
        // The commands of a leader may be lost with its leadership.
        while self.samples.back().is_some_and(|(_, stamp)| *stamp > last) {
            self.samples.pop_back();
        }
        if self.samples.back().is_none_or(|(at, stamp)| *stamp < last && *at + SAMPLE_EVERY <= now)
        {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back((now, last));
        }
    }

    /// Returns the distance in stamps from a request that was first sent `ago` to the stamp `now_ms`. It is at least `ago`.
    pub(crate) fn age(
        &mut self,
        now: Duration,
        now_ms: u64,
        ago: Duration,
        busy_seconds: impl FnOnce() -> Vec<u64>,
    ) -> Duration {
        let reach = ago.saturating_add(UNDER_WAY);
        let after = self.samples.partition_point(|(at, _)| *at <= now.saturating_sub(reach));
        let Some(&(at, then)) = self.samples.get(after.saturating_sub(1)) else { return ago };
        let before = reach.saturating_sub(now.saturating_sub(at));
        let then_ms = match before {
            Duration::ZERO => then.unix_ms(),
            // It is older than every stamp.
            _ if ago.as_millis() > now_ms.into() => return ago,
            _ => self.reach_back(then, before, busy_seconds),
        };
        // The sequencer adds this time again.
        ago.max(Duration::from_millis(now_ms.saturating_sub(then_ms)).saturating_sub(UNDER_WAY))
    }

    /// Returns a time in milliseconds that the stamps had reached at least `before` the oldest sample.
    fn reach_back(
        &mut self,
        oldest: Stamp,
        before: Duration,
        busy_seconds: impl FnOnce() -> Vec<u64>,
    ) -> u64 {
        self.earlier.take_if(|(known, _)| *known != oldest);
        let (_, seconds) = self.earlier.get_or_insert_with(|| (oldest, busy_seconds()));
        let earlier = seconds.partition_point(|second| *second < oldest.unix_ms() / 1_000) as u64;
        let nth = earlier.checked_sub(before.as_secs() + CUT_SECONDS);
        nth.map_or(0, |nth| seconds[nth as usize] * 1_000)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const HOUR: u64 = 3600;

    fn unix_ms(second: u64) -> u64 {
        Stamp::ZERO.unix_ms() + second * 1000
    }

    /// Returns a pace that has seen these seconds as stamps, one in each second from 0 on.
    fn seen(stamps: impl IntoIterator<Item = u64>) -> Pace {
        let mut pace = Pace::default();
        for (now, stamp) in (0..).zip(stamps) {
            pace.note(Duration::from_secs(now), Stamp::from_unix_ms(unix_ms(stamp)));
        }
        pace
    }

    /// Returns the second at which the sequencer dates a retry. Requests were stamped in the seconds `busy`.
    fn dated(pace: &mut Pace, now: u64, stamp: u64, ago: u64, busy: &[Range<u64>]) -> Option<u64> {
        let seconds = || busy.iter().cloned().flatten().map(|at| unix_ms(at) / 1000).collect();
        let [now, ago] = [now, ago].map(Duration::from_secs);
        stamp.checked_sub((pace.age(now, unix_ms(stamp), ago, seconds) + UNDER_WAY).as_secs())
    }

    #[test]
    fn an_age_stays_as_it_is_while_the_stamps_keep_pace() {
        let mut pace = seen(HOUR..=3 * HOUR);
        assert_eq!(pace.samples.len(), SAMPLES_MAX);
        let busy = [0..HOUR, HOUR..3 * HOUR];
        for (ago, more) in [(0, 0), (1, 0), (30, 0), (HOUR, CUT_SECONDS), (2 * HOUR, CUT_SECONDS)] {
            let wanted = 3 * HOUR - ago - UNDER_WAY.as_secs() - more;
            assert_eq!(dated(&mut pace, 2 * HOUR, 3 * HOUR, ago, &busy), Some(wanted));
        }
        assert_eq!(pace.age(Duration::ZERO, 0, Duration::MAX, || unreachable!()), Duration::MAX);
    }

    #[test]
    fn an_age_reaches_back_to_the_stamps_before_a_leap() {
        // The stamps stand at 110 from second 10 to second 39.
        let mut pace = seen((100..110).chain([110; 30]).chain(140..=150));
        assert_eq!(dated(&mut pace, 50, 150, 12, &[]), Some(110));
        assert_eq!(dated(&mut pace, 50, 150, 5, &[]), Some(141));
    }

    #[test]
    fn a_request_from_before_the_start_is_that_much_older_than_the_log_was_then() {
        let mut pace = seen([110, HOUR]);
        assert_eq!(dated(&mut pace, 1, HOUR, 10, &[0..111, HOUR..HOUR + 1]), Some(95));
    }

    #[test]
    fn a_request_from_before_the_start_reaches_back_over_a_leap_before_it() {
        // The request got the stamp 95. Five seconds later the clock was set right, and ten more later the node restarted.
        let busy = [0..100, HOUR..HOUR + 10];
        let mut pace = seen([HOUR + 10, HOUR + 11]);
        assert_eq!(dated(&mut pace, 1, HOUR + 11, 16, &busy), Some(89));
        assert_eq!(
            dated(&mut pace, 1, HOUR + 11, 200, &busy),
            None,
            "older than all that is known"
        );
    }

    #[test]
    fn the_stamp_of_a_lost_command_does_not_count() {
        assert_eq!(dated(&mut seen([100, 200, 101]), 10, 300, 1, &[]), Some(101));
    }
}
