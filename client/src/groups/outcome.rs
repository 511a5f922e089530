//! The ways in which a member ends an attempt.

use std::time::Duration;

use anabranch_core::groups::{DELAY_MAX, POSTPONED_MAX, REASON_BYTES};
use anabranch_proto::v1;
use anabranch_proto::v1::fetch_request::Postponed;
use anabranch_proto::v1::settlement::Outcome as Wire;
use bytes::Bytes;

/// End of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The event is handled, or need not be.
    Done,
    /// The event comes again after a pause, and its stream waits. After the last attempt it is parked. The text
    /// is the reason.
    Retry(String),
    /// The same as [`Retry`](Self::Retry), with a delay in place of the group's pause.
    RetryAfter {
        /// Time before which the event does not come again, at most 7 days. With a longer one, this is a plain retry
        /// whose reason says so.
        delay: Duration,
        /// The reason.
        reason: String,
    },
    /// The event is put aside, and its stream continues. The text is the reason.
    Park(String),
    /// The member's next fetch gives the event back, and no attempt is used up. The event comes again after this
    /// time, at most 60 s, and its stream waits. A new leader forgets the time.
    Postpone(Duration),
}

impl Outcome {
    /// Returns the part of a `Settle` call that tells this outcome. Returns `None` if a fetch tells it.
    pub(super) fn settlement(&self, receipt: &Bytes) -> Option<v1::Settlement> {
        let (outcome, reason, delay_ms) = match self {
            Self::Done => (Wire::Done, "", 0),
            Self::Retry(reason) => (Wire::Retry, &**reason, 0),
            Self::RetryAfter { delay, .. } if *delay > DELAY_MAX => {
                let reason = format!("a delay of {delay:?} is longer than 7 days");
                return Self::Retry(reason).settlement(receipt);
            }
            // On the wire, zero stands for the group's own pause.
            Self::RetryAfter { delay, reason } => (Wire::Retry, &**reason, ms(*delay).max(1)),
            Self::Park(reason) => (Wire::Park, &**reason, 0),
            Self::Postpone(_) => return None,
        };
        let reason = reason.chars().take(REASON_BYTES).collect();
        Some(v1::Settlement { receipt: receipt.clone(), outcome: outcome.into(), reason, delay_ms })
    }

    /// Returns the part of a fetch that tells this outcome. Returns `None` if a `Settle` call tells it.
    pub(super) fn postponed(&self, receipt: &Bytes) -> Option<Postponed> {
        let Self::Postpone(delay) = self else { return None };
        Some(Postponed { receipt: receipt.clone(), delay_ms: ms(POSTPONED_MAX.min(*delay)) })
    }
}

/// Rounds up, so that no event comes early.
fn ms(delay: Duration) -> u32 {
    delay.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outcome_is_told_in_one_way() {
        let receipt = Bytes::from_static(b"r");
        let after = |delay| Outcome::RetryAfter { delay, reason: "later".into() };
        let too_long = "a delay of 604801s is longer than 7 days";
        for (outcome, wanted) in [
            (Outcome::Done, (Wire::Done, "", 0)),
            (Outcome::Retry("later".into()), (Wire::Retry, "later", 0)),
            (after(Duration::ZERO), (Wire::Retry, "later", 1)),
            (after(Duration::from_micros(1_001)), (Wire::Retry, "later", 2)),
            (after(DELAY_MAX), (Wire::Retry, "later", 604_800_000)),
            (after(DELAY_MAX + Duration::from_secs(1)), (Wire::Retry, too_long, 0)),
            (Outcome::Park("bad".into()), (Wire::Park, "bad", 0)),
        ] {
            let sent = outcome.settlement(&receipt).unwrap();
            assert_eq!((sent.outcome(), &*sent.reason, sent.delay_ms), wanted);
            assert_eq!(outcome.postponed(&receipt), None);
        }
        for (delay, delay_ms) in [(Duration::ZERO, 0), (Duration::MAX, 60_000)] {
            let outcome = Outcome::Postpone(delay);
            assert_eq!(outcome.settlement(&receipt), None);
            assert_eq!(outcome.postponed(&receipt).unwrap().delay_ms, delay_ms);
        }
    }
}
