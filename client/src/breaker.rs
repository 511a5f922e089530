//! Circuit breaker for appends that should fail fast. It spares a store in trouble, and the caller's time.

use std::time::Duration;

use anabranch_core::Refusal;
use tokio::time::Instant;

use crate::error::AppendError;

/// Number of failures in a row at which the breaker opens.
const FAILURES_MAX: u32 = 5;
/// Time between two appends that an open breaker lets through.
const PROBE_EVERY: Duration = Duration::from_millis(100);

/// Decides if an append is sent at all. Owns no clock.
#[derive(Debug, Default)]
pub(crate) struct Breaker {
    failures: u32,
    /// Time of the next probe, while the breaker is open.
    probe: Option<Instant>,
}

impl Breaker {
    /// Refuses while the breaker is open, unless a probe is due.
    pub(crate) fn admit(&mut self, now: Instant) -> Result<(), Refusal> {
        let Some(probe) = &mut self.probe else { return Ok(()) };
        if now < *probe {
            return Err(Refusal::too_many("failed appends in a row", *probe - now));
        }
        *probe = now + PROBE_EVERY;
        Ok(())
    }

    /// Takes the outcome of an append. Any answer of a store that works closes the breaker.
    pub(crate) fn handle(&mut self, now: Instant, error: Option<&AppendError>) {
        let is_trouble = error.is_some_and(|error| match error {
            AppendError::Refused(refusal) => refusal.retry_after().is_some(),
            other => matches!(other, AppendError::Unavailable { .. } | AppendError::Unknown { .. }),
        });
        self.failures = if is_trouble { self.failures.saturating_add(1) } else { 0 };
        self.probe =
            (self.failures >= FAILURES_MAX).then(|| self.probe.unwrap_or(now + PROBE_EVERY));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_breaker_lets_one_probe_through_and_any_answer_closes_it() {
        let now = Instant::now();
        let later = now + PROBE_EVERY;
        let mut breaker = Breaker::default();
        for _ in 0..FAILURES_MAX {
            assert_eq!(breaker.admit(now), Ok(()));
            breaker.handle(now, Some(&Refusal::DiskFull.into()));
        }
        assert_eq!([now, later, later].map(|at| breaker.admit(at).is_ok()), [false, true, false]);
        breaker.handle(later, Some(&Refusal::Fenced { epoch: 2 }.into()));
        assert_eq!(breaker.admit(later), Ok(()));
    }
}
