//! A limit on how often a task that follows the log begins a pass.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Lets at most one pass begin in every `gap`. On a busy log, one pass then handles many bundles; on a quiet
/// log, a pass begins at once.
#[derive(Debug)]
pub struct Pace {
    gap: Duration,
    next: Instant,
}

impl Pace {
    /// Creates a pace whose first pass may begin now.
    pub fn new(gap: Duration) -> Self {
        Self { gap, next: Instant::now() }
    }

    /// Waits until the next pass may begin.
    pub async fn turn(&mut self) {
        if Instant::now() < self.next {
            sleep_until(self.next).await;
        }
        self.next = Instant::now() + self.gap;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_first_begins_at_once_and_the_next_one_waits_its_turn() {
        let mut pace = Pace::new(Duration::from_secs(3600));
        assert!(pace.turn().now_or_never().is_some());
        assert!(pace.turn().now_or_never().is_none());
        let gap = Duration::from_millis(5);
        let begin = Instant::now();
        let mut pace = Pace::new(gap);
        pace.turn().await;
        pace.turn().await;
        assert!(begin.elapsed() >= gap);
    }
}
