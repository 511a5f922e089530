//! Lets the node read the appends that have already arrived, so that they share one command.

use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::Instant;

/// Number of passes in a row without a new append that end the collecting. One pass finds a readable
/// connection, and only the next one may read it.
const EMPTY_PASSES: u32 = 2;

/// Lets all other tasks run for as long as that makes `queue` longer, but at most `until` then.
pub(super) async fn collect<T>(queue: &mpsc::Receiver<T>, until: Option<Instant>) {
    let mut empty_passes = 0;
    while empty_passes < EMPTY_PASSES && until.is_some_and(|until| Instant::now() < until) {
        let before = queue.len();
        yield_now().await;
        empty_passes = if queue.len() > before { 0 } else { empty_passes + 1 };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns how many of 100 appends were collected `within` a time, if each takes `each` to read.
    async fn collected(within: Option<Duration>, each: Duration) -> usize {
        let (sender, queue) = mpsc::channel(100);
        tokio::spawn(async move {
            while sender.try_send(()).is_ok() {
                tokio::time::advance(each).await;
            }
        });
        collect(&queue, within.map(|within| Instant::now() + within)).await;
        queue.len()
    }

    #[tokio::test(start_paused = true)]
    async fn collecting_ends_when_no_more_appends_come_or_the_time_is_over() {
        assert_eq!(collected(Some(4 * MS), Duration::ZERO).await, 100);
        assert!((4..=5).contains(&collected(Some(4 * MS), MS).await));
        assert_eq!(collected(None, Duration::ZERO).await, 0);
    }
}
