//! Decides if a failed post is the fault of its event or of the target. Owns no clock.
//!
//! The same answer, such as 500, can mean either. So an event is parked only if it fails its last attempt twice, and
//! the target has accepted another event in between.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::Dot;
use anabranch_core::groups::PARKED_MAX;

use super::target::{Cause, Failure};

/// Number of first attempts that fail in a row before the breaker opens.
const FAILURES_MAX: u32 = 5;
/// Pause before the first probe. It doubles with each failed one.
const PAUSE_FIRST: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Longest pause that a target can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    /// Events are posted.
    #[default]
    Closed,
    /// Only one event is posted, after the pause. `is_down` is true if the last failure was not about its event.
    Open { pause: Duration, is_down: bool },
    /// The target wants no more events.
    Gone,
}

pub struct Attempt {
    pub event: Dot,
    pub is_first: bool,
    /// True if a failure would park the event.
    pub is_last: bool,
    /// True if it began while the breaker was open.
    pub is_probe: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Done,
    /// The event uses up an attempt.
    Retry,
    /// The event keeps its attempt.
    GiveBack,
}

#[derive(Default)]
pub struct Breaker {
    state: State,
    failures: u32,
    /// Events that have failed their last attempt once.
    spared: BTreeSet<Dot>,
}

impl Breaker {
    pub fn state(&self) -> State {
        self.state
    }

    /// Takes the answer to a post.
    pub fn judge(&mut self, attempt: Attempt, answer: &Result<(), Failure>) -> Verdict {
        match answer.as_ref().map_err(|failure| failure.cause) {
            Ok(()) => {
                self.failures = 0;
                self.spared.remove(&attempt.event);
                // Any other post may have been accepted just before the outage.
                if attempt.is_probe {
                    self.state = State::Closed;
                }
                Verdict::Done
            }
            Err(Cause::Gone) => {
                self.state = State::Gone;
                Verdict::GiveBack
            }
            Err(Cause::Down { retry_after }) => {
                self.open(&attempt, true, retry_after.min(RETRY_AFTER_MAX));
                Verdict::GiveBack
            }
            Err(Cause::Unclear) if attempt.is_last => self.judge_last(attempt),
            Err(Cause::Unclear) => {
                // An event that has failed before says little about the target.
                self.failures = self.failures.saturating_add(attempt.is_first.into());
                if self.failures >= FAILURES_MAX || attempt.is_probe {
                    self.open(&attempt, false, Duration::ZERO);
                }
                Verdict::Retry
            }
        }
    }

    fn judge_last(&mut self, attempt: Attempt) -> Verdict {
        if self.state == State::Closed && self.spared.remove(&attempt.event) {
            return Verdict::Retry;
        }
        self.open(&attempt, false, Duration::ZERO);
        // Other consumers may have settled them.
        if self.spared.len() >= PARKED_MAX {
            self.spared.clear();
        }
        self.spared.insert(attempt.event);
        Verdict::GiveBack
    }

    fn open(&mut self, attempt: &Attempt, is_down: bool, at_least: Duration) {
        let pause = match self.state {
            State::Closed => PAUSE_FIRST,
            State::Open { pause, .. } if attempt.is_probe => (pause * 2).min(PAUSE_MAX),
            State::Open { pause, .. } => pause,
            State::Gone => return,
        };
        self.state = State::Open { pause: pause.max(at_least), is_down };
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Incarnation, Origin, RegionName, Seq, ShardId};

    use super::*;

    const DOWN: Option<Cause> = Some(Cause::Down { retry_after: Duration::ZERO });
    const UNCLEAR: Option<Cause> = Some(Cause::Unclear);

    /// Returns an attempt in a group that allows three.
    fn attempt(breaker: &Breaker, seq: u64, number: u32) -> Attempt {
        let region = RegionName::new("eu").unwrap();
        let origin = Origin { region, incarnation: Incarnation(1), shard: ShardId(0) };
        let is_probe = breaker.state() != State::Closed;
        Attempt {
            event: Dot { origin, seq: Seq(seq) },
            is_first: number == 1,
            is_last: number == 3,
            is_probe,
        }
    }

    fn post(breaker: &mut Breaker, seq: u64, number: u32, cause: Option<Cause>) -> Verdict {
        let answer = cause.map_or(Ok(()), |cause| Err(Failure { cause, reason: String::new() }));
        breaker.judge(attempt(breaker, seq, number), &answer)
    }

    #[test]
    fn a_target_that_is_down_uses_up_no_attempt_and_is_probed_ever_more_rarely() {
        let breaker = &mut Breaker::default();
        for millis in [500, 1_000, 2_000, 4_000, 8_000, 10_000, 10_000] {
            assert_eq!(post(breaker, 1, 3, DOWN), Verdict::GiveBack);
            assert_eq!(
                breaker.state(),
                State::Open { pause: Duration::from_millis(millis), is_down: true }
            );
        }
        post(breaker, 1, 3, Some(Cause::Down { retry_after: Duration::MAX }));
        assert_eq!(breaker.state(), State::Open { pause: RETRY_AFTER_MAX, is_down: true });
        assert_eq!(post(breaker, 1, 3, None), Verdict::Done);
        assert_eq!(breaker.state(), State::Closed);
    }

    #[test]
    fn only_failures_of_new_events_in_a_row_open_the_breaker() {
        let breaker = &mut Breaker::default();
        for seq in 0..20 {
            post(breaker, seq, 1, UNCLEAR.filter(|_| seq % 5 > 0));
            assert_eq!(post(breaker, 99, 2, UNCLEAR), Verdict::Retry);
            assert_eq!(breaker.state(), State::Closed);
        }
        post(breaker, 20, 1, UNCLEAR);
        assert_ne!(breaker.state(), State::Closed);
    }

    #[test]
    fn an_event_is_parked_only_after_the_target_has_accepted_a_later_post() {
        let breaker = &mut Breaker::default();
        let earlier = attempt(breaker, 2, 1);
        assert_eq!(post(breaker, 1, 3, UNCLEAR), Verdict::GiveBack);
        assert_eq!(breaker.judge(earlier, &Ok(())), Verdict::Done);
        for _ in 0..100 {
            assert_eq!(post(breaker, 1, 3, UNCLEAR), Verdict::GiveBack);
        }
        post(breaker, 3, 1, None);
        assert_eq!(post(breaker, 1, 3, UNCLEAR), Verdict::Retry);
        assert_eq!(breaker.state(), State::Closed);
    }
}
