//! Timers in appends: the form of their records, and the reason for a refusal. [`anabranch_core::timer`] has the idea.

mod fire;

use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_core::refusal::{Invalid, TimerState};
use anabranch_core::sequencer::Expected;
use anabranch_core::system::is_marker;
use anabranch_core::timer::{
    self, ANY, CANCEL_KEY, CANCELLED, DUE_MS_MAX, FIRED, PREFIX, SCHEDULED,
};
use anabranch_core::{Event, Limits, Refusal, Stamp};
use anabranch_shard::Shard;

use super::schemas::was_stored;
use super::validate::check_group;
use crate::AppendError;

/// Checks the `nth` event of an append, which is in the stream of a timer. Returns the event that it schedules.
pub(crate) fn check(nth: usize, record: &Event, limits: &Limits) -> Result<Option<Event>, Invalid> {
    let wrong =
        |field: &str, problem: &str| Err(Invalid::of(format!("events[{nth}].{field}"), problem));
    let Some((stream, id)) = timer::parts(&record.stream) else {
        return wrong("stream", "begins with '$', so it can have no timer");
    };
    let id = match record.metadata.get(CANCEL_KEY) {
        Some(named) if id == ANY && record.kind == CANCELLED => named,
        _ => id,
    };
    if id != ANY || record.kind != CANCELLED {
        check_group(&format!("events[{nth}].timer"), id)?;
    }
    let room = limits.name_bytes.saturating_sub(PREFIX.len() + 1);
    if stream.len() + id.len() > room {
        return wrong("timer", &format!("may have at most {room} bytes together with its stream"));
    }
    if record.kind == CANCELLED && !record.payload.is_empty() {
        return wrong("payload", "must be empty to cancel a timer");
    }
    if record.kind != SCHEDULED {
        return Ok(None);
    }
    if record.due_ms(Stamp::ZERO).is_none() {
        return wrong("timer", &format!("needs a time or a delay from 0 to {DUE_MS_MAX} ms"));
    }
    match record.scheduled() {
        Some(event) if event.is_of_the_store() => {
            wrong("type", "begins with '$', so the event cannot be scheduled")
        }
        scheduled => Ok(scheduled),
    }
}

/// Lets each deletion among the events cancel the timers of its stream. An imported one brings its cancellations along.
pub(crate) async fn cancel_with_deletions(shard: &Shard, account: &Account, events: &mut [Event]) {
    for marker in events.iter_mut().filter(|event| is_marker(&event.kind)) {
        marker.metadata.remove(CANCEL_KEY);
        let stream = marker.stream.clone();
        let listing = shard.region(|region| {
            (region.fires_timers_of(&stream) && !was_stored(marker)).then(|| region.listing())
        });
        // The key reserves room for the cancellations, so it is set only if there are some.
        if let Some(listing) = listing
            && Box::pin(account.append_work(move |_| listing.has_waiting_timer(&stream))).await
        {
            marker.metadata.insert(CANCEL_KEY.to_owned(), ANY.to_owned());
        }
    }
}

/// Returns true if the events fire timers. The records come last.
pub(crate) fn is_firing(events: &[Event]) -> bool {
    events.last().is_some_and(|last| last.kind == FIRED && last.stream.starts_with(PREFIX))
}

/// Replaces a wrong revision of a timer by its state.
pub(crate) async fn explain(shard: &Shard, account: &Account, error: AppendError) -> AppendError {
    let AppendError::Refused(Refusal::WrongRevision { found, .. }) = &error else { return error };
    let Some(wrong) = found.iter().find(|one| timer::parts(&one.expectation.stream).is_some())
    else {
        return error;
    };
    let stream = wrong.expectation.stream.clone();
    let is_new = wrong.expectation.expected == Expected::NoStream;
    let mut refusal = match wrong.actual {
        None => TimerState::Unknown.refusal(&stream),
        Some(0) => TimerState::Waiting.refusal(&stream),
        Some(_) => {
            let state = Arc::clone(shard.state());
            let reading =
                account.append_work(move |_| match state.store().read_revision(&stream, 1) {
                    Ok(Some(ending)) => TimerState::after(&ending.event.kind).refusal(&stream),
                    Ok(None) => Refusal::no_leader("the timer is just ending"),
                    Err(error) => Refusal::no_leader(format!("the timer cannot be read: {error}")),
                });
            Box::pin(reading).await
        }
    };
    if is_new && let Refusal::TimerState { why, .. } = &mut refusal {
        *why += "; a new timer needs a new id";
    }
    refusal.into()
}
