//! Knowledge of whether the nodes recognise the retry of `Operate`. Those before 0.4.0 ignore its producer, and would
//! write again.

use std::sync::atomic::{AtomicBool, Ordering};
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
    is_known: AtomicBool,
    asked: Mutex<Option<Instant>>,
}

impl Support {
    pub(super) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Relaxed)
    }

    /// Asks a node, and returns true if all nodes recognise retries. A failure only means that nothing is learned.
    pub(super) async fn ask(&self, client: &Client) -> bool {
        let format = client.status().await.map_or(0, |status| status.format);
        let knows = Format(format.try_into().unwrap_or(u8::MAX)).allows(Feature::AGGREGATES);
        self.is_known.fetch_or(knows, Ordering::Relaxed);
        knows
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
