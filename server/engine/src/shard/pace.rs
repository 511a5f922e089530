//! The last stamps of the log over time, by which the age of a retry is turned into a stamp (ADR 0014).
//!
//! Stamps stand still while a leader's clock is behind, and leap when it is set right. So a stamp minus an age can be
//! later than the stamp that the first attempt has got. But no attempt is stamped before the log's end at its time.

use std::collections::VecDeque;
use std::time::Duration;

use anabranch_core::Stamp;
use anabranch_core::sequencer::UNDER_WAY;

/// Shortest time between two samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Largest number of samples. Before the oldest one, the stamps are taken to have kept pace.
const SAMPLES_MAX: usize = 3600;

/// Samples of the log's last stamp, as this process has seen it.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Monotonic times and stamps. Both rise.
    samples: VecDeque<(Duration, Stamp)>,
}

impl Pace {
    /// Notes the log's last stamp at the monotonic time `now`.
    pub(super) fn note(&mut self, now: Duration, last: Stamp) {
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
    pub(super) fn age(&self, now: Duration, now_ms: u64, ago: Duration) -> Duration {
        let sent = now.saturating_sub(ago.saturating_add(UNDER_WAY));
        let after = self.samples.partition_point(|(at, _)| *at <= sent);
        let Some((at, then)) = self.samples.get(after.saturating_sub(1)) else { return ago };
        let since = Duration::from_millis(now_ms.saturating_sub(then.unix_ms()));
        // The stamps rose before the oldest sample too.
        let before = ago.saturating_add(UNDER_WAY).saturating_sub(now.saturating_sub(*at));
        // The sequencer adds this time again.
        ago.max(since.saturating_add(before).saturating_sub(UNDER_WAY))
    }
}

#[cfg(test)]
mod tests {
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

    fn age(pace: &Pace, now: u64, stamp: u64, ago: u64) -> u64 {
        pace.age(Duration::from_secs(now), unix_ms(stamp), Duration::from_secs(ago)).as_secs()
    }

    #[test]
    fn an_age_stays_as_it_is_while_the_stamps_keep_pace() {
        let pace = seen(HOUR..=3 * HOUR);
        assert_eq!(pace.samples.len(), SAMPLES_MAX);
        for ago in [0, 1, 30, HOUR, 5 * HOUR] {
            assert_eq!(age(&pace, 2 * HOUR, 3 * HOUR, ago), ago);
        }
        assert_eq!(pace.age(Duration::ZERO, 0, Duration::MAX), Duration::MAX);
    }

    #[test]
    fn an_age_reaches_back_to_the_stamps_before_a_leap() {
        // The stamps stand at 110 from second 10 to second 39.
        let pace = seen((100..110).chain([110; 30]).chain(140..=150));
        assert_eq!(150 - age(&pace, 50, 150, 12) - UNDER_WAY.as_secs(), 110);
        assert_eq!(age(&pace, 50, 150, 5), 5);
    }

    #[test]
    fn a_request_from_before_the_start_is_that_much_older_than_the_log_was_then() {
        let pace = seen([110, HOUR]);
        assert_eq!(HOUR - age(&pace, 1, HOUR, 10), 101);
    }

    #[test]
    fn the_stamp_of_a_lost_command_does_not_count() {
        let pace = seen([100, 200, 101]);
        assert_eq!(300 - age(&pace, 10, 300, 1) - UNDER_WAY.as_secs(), 101);
    }
}
