//! The keys of one issuer, and the decision to fetch them again.
//!
//! Anyone can send a token with an unknown key. So there is one fetch at a time, and a pause between their starts.
//! A fetch has a task of its own. Otherwise a stranger could start every fetch and cancel it, and new keys would never
//! arrive. The task ends by its own time limit.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::fetch::{self, Source};
use crate::keys::{Keys, Signed};
use crate::{FetchError, Issuer, TokenError};

/// The age at which keys are fetched again. A key that its issuer has withdrawn is accepted for this long.
pub(crate) const FRESH_SECS: u64 = 300;
/// The least time between the starts of two fetches.
pub(crate) const PAUSE_SECS: u64 = 10;
/// The longest wait for new keys, if an old key fits.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(crate) struct Cache {
    issuer: Issuer,
    source: Source,
    state: watch::Sender<State>,
}

#[derive(Debug, Default, Clone)]
struct State {
    keys: Arc<Keys>,
    /// The start of the last fetch that succeeded.
    fetched_secs: Option<u64>,
    /// The start of the last fetch.
    tried_secs: Option<u64>,
    fetching: bool,
    /// The error of the last fetch that ended.
    failure: Option<FetchError>,
}

impl Cache {
    pub fn new(issuer: Issuer, source: Source) -> Self {
        Self { issuer, source, state: watch::Sender::default() }
    }

    /// Returns the keys that decide about `signed`. Old keys serve for as long as the issuer is down.
    pub async fn keys_for(
        &self,
        signed: &Signed<'_>,
        now_secs: u64,
    ) -> Result<Arc<Keys>, TokenError> {
        // The clock can also jump back.
        let within =
            |secs, then: Option<u64>| then.is_some_and(|then| then.abs_diff(now_secs) < secs);
        let before = self.state.borrow().clone();
        let known = before.keys.has_key_for(signed);
        if known && within(FRESH_SECS, before.fetched_secs) {
            return Ok(before.keys);
        }
        let due = self.state.send_if_modified(|state| {
            let due = !state.fetching && !within(PAUSE_SECS, state.tried_secs);
            if due {
                state.fetching = true;
                state.tried_secs = Some(now_secs);
            }
            due
        });
        if due {
            tokio::spawn(self.clone().refresh(now_secs));
        }
        let down = before.failure.is_some() && within(FRESH_SECS, before.tried_secs);
        if known && down {
            return Ok(before.keys);
        }
        let patience = if known { PATIENCE } else { fetch::TIME_MAX };
        let mut changes = self.state.subscribe();
        let late = tokio::time::timeout(patience, changes.wait_for(|state| !state.fetching))
            .await
            .is_err();
        let after = self.state.borrow().clone();
        match after.failure.or(late.then_some(FetchError::TimedOut)) {
            Some(reason) if !after.keys.has_key_for(signed) => {
                Err(TokenError::Unavailable { issuer: self.issuer.issuer.clone(), reason })
            }
            _ => Ok(after.keys),
        }
    }

    async fn refresh(self, now_secs: u64) {
        let fetched = self.source.fetch(&self.issuer).await;
        if let Err(error) = &fetched {
            tracing::warn!(issuer = self.issuer.issuer, %error, "cannot fetch the keys of an issuer of tokens");
        }
        self.state.send_modify(|state| {
            state.fetching = false;
            state.failure = fetched.as_ref().err().cloned();
            if let Ok(keys) = fetched {
                state.keys = Arc::new(keys);
                state.fetched_secs = Some(now_secs);
            }
        });
    }
}
