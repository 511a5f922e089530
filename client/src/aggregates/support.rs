//! Knowledge of how the nodes serve `Operate`. Those before 0.4.0 ignore its producer, and would write a retry again.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use anabranch_core::format::{Feature, Format};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::client::Client;

/// Least time between two questions that only save a call.
const ASK_EVERY: Duration = Duration::from_secs(60);
/// Longest time that such a question holds an operation up.
const ASK_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Support {
    /// Newest format that a node has named.
    format: AtomicU8,
    asked: Mutex<Option<Instant>>,
}

impl Support {
    /// Returns true if all nodes are known to recognise retries.
    pub(super) fn is_known(&self) -> bool {
        self.allows(Feature::AGGREGATES)
    }

    pub(super) fn allows(&self, feature: Feature) -> bool {
        Format(self.format.load(Ordering::Relaxed)).allows(feature)
    }

    /// Asks a node, and returns true if all nodes recognise retries. A failure only means that nothing is learned.
    pub(super) async fn ask(&self, client: &Client) -> bool {
        let format = client.status().await.map_or(0, |status| status.format);
        let format = Format(format.try_into().unwrap_or(u8::MAX));
        self.format.fetch_max(format.0, Ordering::Relaxed);
        format.allows(Feature::AGGREGATES)
    }

    /// Does the same for a moment, unless a node was asked a short time ago.
    pub(super) async fn ask_now_and_then(&self, client: &Client) {
        {
            let mut asked = self.asked.lock();
            if asked.is_some_and(|asked| asked.elapsed() < ASK_EVERY) {
                return;
            }
            *asked = Some(Instant::now());
        }
        let _ = timeout(ASK_WITHIN, self.ask(client)).await;
    }
}
