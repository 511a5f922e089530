//! Scheduled events: docs/develop/timers.md.

use std::time::{Duration, SystemTime};

use anabranch_core::Refusal;
use anabranch_core::refusal::TimerState;
use anabranch_core::timer::{AFTER_KEY, ANY, AT_KEY, CANCEL_KEY, ID_KEY, TYPE_KEY};
use anabranch_proto::v1;
use anabranch_proto::v1::timers_client::TimersClient;

use crate::client::Client;
use crate::error::{AppendError, ReadError};
use crate::event::{NewEvent, event};

impl NewEvent {
    /// Schedules the event: the store appends it `delay` after this append. The stream needs a home.
    ///
    /// `timer` is the id by which you can [cancel](cancel_timer) it. A stream can use each id only once.
    pub fn schedule_after(self, timer: impl Into<String>, delay: Duration) -> Self {
        self.schedule(timer.into(), AFTER_KEY, delay)
    }

    /// Does as [`schedule_after`](Self::schedule_after), for a time. If that has passed, the timer fires at once.
    pub fn schedule_at(self, timer: impl Into<String>, time: SystemTime) -> Self {
        let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.schedule(timer.into(), AT_KEY, since_1970)
    }

    fn schedule(mut self, timer: String, key: &str, time: Duration) -> Self {
        let kind = std::mem::take(&mut self.kind);
        let ms = time.as_nanos().div_ceil(1_000_000);
        self.metadata(ID_KEY, timer).metadata(TYPE_KEY, kind).metadata(key, ms.to_string())
    }
}

/// Returns the cancellation of a timer. Append it to the timer's stream, alone or with events.
///
/// If the timer no longer waits, the whole append is refused, and [`AppendError::timer_state`] tells why.
pub fn cancel_timer(timer: impl Into<String>) -> NewEvent {
    event("").metadata(ID_KEY, timer).metadata(CANCEL_KEY, "")
}

/// Does as [`cancel_timer`], but the append is also written if the timer has ended, or was never scheduled.
pub fn cancel_timer_if_waiting(timer: impl Into<String>) -> NewEvent {
    event("").metadata(ID_KEY, ANY).metadata(CANCEL_KEY, timer)
}

/// Returns the cancellation of all timers of a stream that wait, at most 1,000. Timers that the same append schedules stay.
pub fn cancel_timers() -> NewEvent {
    cancel_timer_if_waiting(ANY)
}

impl AppendError {
    /// Returns the state of a timer, if the append could not schedule or cancel it in that state.
    pub fn timer_state(&self) -> Option<TimerState> {
        self.refusal().and_then(Refusal::timer_state)
    }
}

impl Client {
    /// Returns a page of the timers that have not fired yet: those of `stream` by id, or all by due time.
    ///
    /// `after` is empty for the first page, and then the `next` of the page before.
    pub async fn timers(
        &self,
        stream: Option<&str>,
        after: &str,
    ) -> Result<v1::ListTimersResponse, ReadError> {
        let request = &v1::ListTimersRequest {
            stream: stream.unwrap_or_default().to_owned(),
            after: after.to_owned(),
            limit: 1_000,
            session_token: self.session().to_send(),
        };
        self.ask(self.asking(true), |channel| async {
            TimersClient::new(channel).list(request.clone()).await
        })
        .await
    }
}
