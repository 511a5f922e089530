//! The call that changes a setting of a category: its definition, its policy or its home.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use tonic::{Response, Status};

use crate::client::Client;
use crate::error::ReadError;
use crate::failure::is_in_doubt;
use crate::login::Channel;

/// Answer to a change of a setting.
pub(crate) trait Changed {
    type Error;
    /// Error for a change that wrote nothing.
    const REFUSED: fn(ReadError) -> Self::Error;
    /// Error for a change that may have been written.
    const UNKNOWN: fn(ReadError) -> Self::Error;

    fn session_token(&self) -> &Bytes;
}

impl Client {
    /// Asks nodes until one answers, and adds the change to the session. After an unanswered attempt, no failure
    /// counts as a refusal.
    pub(crate) async fn change_setting<T: Changed, F>(
        &self,
        ask: impl Fn(Channel) -> F,
    ) -> Result<T, T::Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let unanswered = AtomicU32::new(0);
        let counted = |channel| {
            let asked = ask(channel);
            let unanswered = &unanswered;
            async move {
                // If the time limit ends the call here, the attempt stays counted as unanswered.
                unanswered.fetch_add(1, Ordering::Relaxed);
                let answer = asked.await;
                if answer.as_ref().err().is_some_and(|status| !is_in_doubt(status)) {
                    unanswered.fetch_sub(1, Ordering::Relaxed);
                }
                answer
            }
        };
        let answer = self.ask(self.asking(false), counted).await;
        let wire = answer.map_err(|error| match unanswered.load(Ordering::Relaxed) {
            0 => T::REFUSED(error),
            _ => T::UNKNOWN(error),
        })?;
        let merged = self.session().merge_answer(wire.session_token());
        merged.map_err(|error| T::UNKNOWN(error.into()))?;
        Ok(wire)
    }
}
