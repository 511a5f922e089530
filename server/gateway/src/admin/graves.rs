//! Records the subjects that this node knows to be forgotten only from their graves (ADR 0026).
//!
//! A grave travels in place of its key, so it can arrive before the event that made it. If that event is then lost with
//! its region, only some nodes have destroyed their keys. These nodes write the event again, so that all others follow.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::sequencer::{Expectation, Expected, Submission};
use anabranch_core::subject::{EVENT_TYPE, STREAM_PREFIX};
use anabranch_core::{Event, Region, Request};
use bytes::Bytes;
use tokio::time::sleep;

use crate::{Admin, Call};

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Most subjects that wait at a time.
const WAITING_MAX: usize = 1_000;
/// Longest time for one append.
const APPEND_WITHIN: Duration = Duration::from_secs(5);

impl Admin {
    /// Runs until the keys cannot be read. Returns at once on a node without keys.
    #[anabranch_base::boxed]
    pub async fn record_graves(self) {
        let state = self.gateway.first_shard().state();
        let Some(keys) = state.keys() else { return };
        loop {
            let asked = Arc::clone(keys);
            let Ok(waiting) = blocking(move || asked.unrecorded(WAITING_MAX)).await else { return };
            self.await_imports().await;
            for subject in waiting {
                if let Err(error) = self.record(&subject).await {
                    tracing::debug!(%subject, error, "a forgotten subject is recorded later");
                    break;
                }
            }
        }
    }

    /// Waits while the region catches up, because the events are most likely on their way then.
    async fn await_imports(&self) {
        let watermark = || self.gateway.region(Region::watermark);
        let since_ms = self.gateway.clock().unix_ms();
        loop {
            let before = watermark();
            sleep(LOOK_EVERY).await;
            if watermark() == before || watermark().unix_ms() >= since_ms {
                return;
            }
        }
    }

    async fn record(&self, subject: &str) -> Result<(), String> {
        let stream = [STREAM_PREFIX, subject].concat();
        let state = self.gateway.first_shard().state();
        if state.region(|region| region.inactive().is_some() || region.stream(&stream).is_some()) {
            return Ok(());
        }
        let event = Event::bare(stream.clone(), EVENT_TYPE, Bytes::new());
        // Several nodes may have the grave.
        let expectations = vec![Expectation { stream, expected: Expected::NoStream }];
        let request = Request { producer: None, events: vec![event] };
        let submission = Submission { expectations, ..request.into() };
        let call = Call::new(self.gateway.access().own_pass(), Some(APPEND_WITHIN)).checked();
        self.gateway
            .appends()
            .submit(call, submission.into())
            .await
            .map_err(|failed| failed.error.to_string())?;
        tracing::info!(subject, "recorded a forgotten subject whose event has not arrived");
        Ok(())
    }
}
