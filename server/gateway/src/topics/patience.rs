//! Repeats a step that needs other regions, for as long as the client waits for the answer.

use std::time::Duration;

use anabranch_core::kafka::Code;
use tokio::time::{Instant, sleep};

use super::Fault;

/// Longest wait, whatever the request allows. The node does not notice a client that has left.
const WAIT_MAX: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(100);

/// Time by which a request must have its result.
#[derive(Debug, Clone, Copy)]
pub struct Patience(Instant);

impl Patience {
    /// Reads the `timeout_ms` of a request. The client gives up then, so a tenth is left for the answer.
    pub fn of_request(timeout_ms: i32) -> Self {
        let allowed = Duration::from_millis(timeout_ms.try_into().unwrap_or(0));
        Self(Instant::now() + (allowed - allowed / 10).min(WAIT_MAX))
    }

    /// Returns the patience for a single attempt.
    pub fn none() -> Self {
        Self(Instant::now())
    }

    /// Repeats an attempt that has timed out, if another one of the same length ends in time. Cancels none.
    pub async fn repeat<T, F>(self, attempt: impl Fn() -> F) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        loop {
            let began = Instant::now();
            let result = attempt().await;
            let is_in_time = Instant::now() + PAUSE + began.elapsed() < self.0;
            if !(is_in_time && result.as_ref().is_err_and(|it| it.code == Code::RequestTimedOut)) {
                return result;
            }
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result and its time in milliseconds. Attempts take `takes_ms`, and fail until `linked_ms`.
    async fn run(timeout_ms: i32, takes_ms: u64, linked_ms: u128, code: Code) -> (bool, u128) {
        let began = Instant::now();
        let attempt = || async move {
            sleep(Duration::from_millis(takes_ms)).await;
            if began.elapsed().as_millis() < linked_ms { Err(code.into()) } else { Ok(()) }
        };
        let result = Patience::of_request(timeout_ms).repeat(attempt).await;
        (result.is_ok(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_regions_and_is_answered_before_its_client_gives_up() {
        let late = Code::RequestTimedOut;
        assert_eq!(run(5_000, 0, 1_600, late).await, (true, 1_600));
        assert_eq!(run(5_000, 0, u128::MAX, late).await, (false, 4_400));
        assert_eq!(run(30_000, 12_000, u128::MAX, late).await, (false, 24_100));
        assert_eq!(run(i32::MAX, 0, u128::MAX, late).await, (false, 299_900));
    }

    #[tokio::test(start_paused = true)]
    async fn other_faults_and_requests_without_a_time_get_one_attempt() {
        assert_eq!(run(5_000, 10, 1_600, Code::TopicAuthorizationFailed).await, (false, 10));
        for timeout_ms in [0, -1] {
            assert_eq!(run(timeout_ms, 10, 1_600, Code::RequestTimedOut).await, (false, 10));
            assert_eq!(run(timeout_ms, 10, 0, Code::RequestTimedOut).await, (true, 10));
        }
    }
}
