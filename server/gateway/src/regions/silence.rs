//! Finds out if a region is silent, before a change that gives it up.
//!
//! One sign of life does not show that a region answers. A neighbour relays the region's last word whenever it is news to
//! this node: after an election, or after a broken session. That word may be minutes old. A region that answers goes on speaking.

use std::time::Duration;

use tokio::time::Instant;

use super::{ALIVE_WITHIN, ASK_EVERY, ChangeError, Procedure};

/// Time over which the last words of a region may arrive through neighbours, which relay them with their heartbeats.
const RELAYED_WITHIN: Duration = Duration::from_millis(1_500);

impl Procedure<'_> {
    /// Listens for the region, and then runs a step that refuses if the region answers. If the region had been silent
    /// until then, the step may have met an old word, so both are repeated.
    pub(super) async fn unless_alive<F: Future<Output = Result<(), ChangeError>>>(
        &self,
        step: impl Fn() -> F,
    ) -> Result<(), ChangeError> {
        loop {
            let was_silent = self.falls_silent().await?;
            match step().await {
                Err(ChangeError::Answers { .. }) if was_silent => {}
                done => return done,
            }
        }
    }

    /// Returns true once the region has been silent for long enough, and false if it goes on speaking. Earlier silence does
    /// not count, because a leader that was just elected has not heard any region yet.
    async fn falls_silent(&self) -> Result<bool, ChangeError> {
        let began = Instant::now();
        let mut first = None;
        loop {
            let silent =
                self.look(|state, links| Some(links.to_member(state, self.region)?.silent));
            let now = Instant::now();
            let heard = silent.and_then(|silent| now.checked_sub(silent)).filter(|at| *at > began);
            if heard.is_some_and(|at| at > *first.get_or_insert(at) + RELAYED_WITHIN) {
                return Ok(false);
            }
            let left = (heard.unwrap_or(began) + ALIVE_WITHIN).saturating_duration_since(now);
            if left.is_zero() {
                return Ok(true);
            }
            let problem = format!("it takes {ALIVE_WITHIN:?} to see if {} is silent", self.region);
            self.pause(left.min(ASK_EVERY), problem).await?;
        }
    }
}
