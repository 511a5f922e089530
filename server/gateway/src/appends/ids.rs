//! Writes an event with an id once, however long ago it was first sent, and in whichever batch.
//!
//! The sequencer recognises whole requests that the region remembers. For all others, the caller's task looks for the ids in the
//! log, and leaves the stored events out.
//!
//! Source: docs/adr/0014-what-was-forgotten.md.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::conflict::Standing;
use anabranch_core::event::RetryKey;
use anabranch_core::planted::{self, Bug};
use anabranch_core::refusal::Invalid;
use anabranch_core::region::{Known, Receipt, RequestKey};
use anabranch_core::sequencer::{Expected, Submission};
use anabranch_core::{Dot, Refusal, Region, Request, Stamp};
use anabranch_log::store::{PlacedEvent, StoreError};
use anabranch_shard::{AppendError, Appended, Shard, ShardState};
use anabranch_views::read::Delivered;
use anabranch_views::read::groups::by_dots;
use tokio::time::Instant;

use super::admit::streams_of;
use super::retry::{Sent, unreadable};
use crate::reads::outcomes::outcomes;
use crate::{Appends, Call};

/// An append whose stored events are being left out.
struct Rest {
    submission: Submission,
    sent: Sent,
    /// Events that were left out, as they are stored.
    stored: Vec<PlacedEvent>,
}

impl Appends {
    /// Appends those events that are not stored yet. The result has a revision for each of `streams`.
    pub(crate) async fn append_once(
        &self,
        shard: &Shard,
        call: &Call,
        deadline: Instant,
        submission: Submission,
        sent: Sent,
        streams: &[String],
    ) -> Result<Appended, AppendError> {
        let account = &call.pass.account;
        let began = Instant::now();
        let read_up_to = submission.expectations.iter().find_map(|on| match on.expected {
            Expected::Revision(revision) if streams.first() == Some(&on.stream) => Some(revision),
            _ => None,
        });
        let mut rest = Rest { submission, sent, stored: Vec::new() };
        let mut searches = rest.may_be_stored(shard.state(), began);
        loop {
            if searches {
                let state = Arc::clone(shard.state());
                rest = Box::pin(account.append_work(move |_| rest.without_stored(&state, began)))
                    .await?;
            }
            let Rest { submission, sent, stored } = rest;
            if submission.request.events.is_empty() {
                let appended = shard.acknowledge(Arc::new(repeated(&stored, streams)), true);
                self.check_not_lost(shard, &appended.receipt, read_up_to, deadline).await?;
                return Ok(appended);
            }
            let written = (!stored.is_empty()).then(|| streams_of(&submission.request.events));
            let appended = if submission.condition.is_some() {
                Box::pin(self.append_on_condition(shard, call, deadline, submission)).await
            } else {
                shard.append_searched(Some(deadline), submission, None).await
            };
            let mut appended = match appended {
                Err(AppendError::Overlaps(again)) if Instant::now() < deadline => {
                    (rest, searches) = (Rest { submission: *again, sent, stored }, true);
                    continue;
                }
                appended => appended?,
            };
            if appended.repeated {
                Box::pin(sent.check(shard, account, &appended)).await?;
                self.check_not_lost(shard, &appended.receipt, read_up_to, deadline).await?;
            }
            if let Some(written) = &written {
                let receipt = Arc::make_mut(&mut appended.receipt);
                let new =
                    written.iter().map(String::as_str).zip(receipt.last_revisions.iter().copied());
                receipt.last_revisions = last_revisions(streams, &stored, new);
            }
            return Ok(appended);
        }
    }

    /// Refuses to repeat the success of an event that has lost a conflict, if the caller has read beyond it. That is no
    /// retry, but a new decision on a history without the event.
    #[anabranch_base::boxed]
    async fn check_not_lost(
        &self,
        shard: &Shard,
        first: &Receipt,
        read_up_to: Option<u64>,
        deadline: Instant,
    ) -> Result<(), AppendError> {
        if read_up_to.is_none_or(|read| first.last_revisions.first().is_none_or(|at| read < *at)) {
            return Ok(());
        }
        let state = Arc::clone(shard.state());
        let dots = vec![Dot { origin: first.origin.clone(), seq: first.first }];
        let deliver = |event| Delivered { event, global_position: None };
        let stored = blocking(move || by_dots(state.store(), dots, deliver)).await;
        let stored = Vec::from_iter(stored.map_err(unreadable)?.into_values());
        let found = outcomes(self.gateway.shards(), &stored, deadline).await;
        let found = found.map_err(|error| AppendError::Unknown { reason: error.to_string() })?;
        if found.iter().flatten().all(|one| one.standing != Standing::Lost) {
            return Ok(());
        }
        let problem =
            "belongs to an event that has lost a conflict; give the new decision a new id";
        Err(Refusal::Invalid(Invalid::of("events.id", problem)).into())
    }
}

impl Rest {
    /// Returns false if the sequencer can decide alone. Never waits for the disk.
    fn may_be_stored(&mut self, state: &ShardState, began: Instant) -> bool {
        let mut ids = self.submission.request.ids().peekable();
        if ids.peek().is_none() || planted::is(Bug::StoredIdNotSearched) {
            return false;
        }
        let (end, may_forget) = state.region(|region| (region.position(), region.may_forget()));
        self.submission.searched_to = Some(if may_forget { end } else { 0 });
        if !may_forget {
            return false;
        }
        let keys = Vec::from_iter(ids.map(|(stream, id)| RetryKey::of_id(stream, id)));
        if !state.store().lacks_keys(&keys) {
            return true;
        }
        self.date_from(state, began);
        false
    }

    /// Makes a retry as young as a search that has not found its ids, unless the archive or a purge may have taken its events.
    fn date_from(&mut self, state: &ShardState, search: Instant) {
        let store = state.store();
        if let Some(ago) = &mut self.submission.first_sent
            && store.archived_end() == 0
            && store.purged().is_empty()
        {
            *ago = search.elapsed().min(*ago);
        }
    }

    /// Leaves out the stored events. Refuses if one differs from the event that has its id. Waits for the disk.
    fn without_stored(mut self, state: &ShardState, began: Instant) -> Result<Self, AppendError> {
        self.submission.searched_to = Some(state.region(Region::position));
        let request = &self.submission.request;
        match state.region(|region| known(region, request)) {
            Known::Fenced { epoch } => return Err(Refusal::Fenced { epoch }.into()),
            Known::SequenceReused { sequence } => {
                return Err(Refusal::SequenceReused { sequence }.into());
            }
            Known::Done(_) => {
                // If the region forgets it just now, the sequencer must not take it for new.
                self.submission.first_sent = Some(Duration::MAX);
                return Ok(self);
            }
            Known::New | Known::Forgotten { .. } | Known::IdReused { .. } => {}
        }
        let Found { events: found, is_purged } = find(state, request).map_err(unreadable)?;
        let count = found.iter().flatten().count();
        if is_purged || (0 < count && count < found.len() && !request.is_divisible()) {
            return Err(self.sent.reused(state));
        }
        for (nth, (stored, event)) in found.iter().zip(&request.events).enumerate() {
            if let Some(stored) = stored {
                self.sent.compare_one(state, nth, &stored.event, Some(event))?;
            }
        }
        if count > 0 {
            let is_new = Vec::from_iter(found.iter().map(Option::is_none));
            self.sent.keep(&mut self.submission.request, &is_new);
            self.stored.extend(found.into_iter().flatten());
        }
        self.date_from(state, began);
        Ok(self)
    }
}

/// Looks a request up in the memory of the region, with and without its payloads.
fn known(region: &Region, request: &Request) -> Known {
    let ids = Vec::from_iter(request.ids());
    let [plain, blind] = [request.content_hash(), request.blind_hash()].map(|content| {
        region.known(&RequestKey {
            producer: request.producer,
            ids: &ids,
            content,
            first_sent: Stamp::MAX,
        })
    });
    if matches!(blind, Known::Done(_)) { blind } else { plain }
}

/// Result of the search for a request.
struct Found {
    /// The stored event for each of its events.
    events: Vec<Option<PlacedEvent>>,
    /// True if the region remembers one of its ids, but that event is purged.
    is_purged: bool,
}

/// Searches the log. An event without an id is found only in a stored request that has the same streams and ids.
fn find(state: &ShardState, request: &Request) -> Result<Found, StoreError> {
    let store = state.store();
    let mut wanted = HashMap::new();
    let mut remembered = Vec::new();
    let mut places = Vec::new();
    for (nth, event) in request.events.iter().enumerate() {
        let Some(id) = event.id else { continue };
        wanted.insert((event.stream.as_str(), id), nth);
        if let Some(receipt) = state.region(|region| region.receipt_of_event(&event.stream, id)) {
            remembered.push(nth);
            places.push(receipt.position..receipt.position + u64::from(receipt.events));
        }
    }
    let (end, may_forget) = state.region(|region| (region.position(), region.may_forget()));
    for (stream, id) in request.ids().filter(|_| may_forget) {
        let on_disk = store.archived_end()..end;
        places.extend(store.places_of_key(stream, RetryKey::of_id(stream, id), on_disk)?);
    }
    let mut events = vec![None; request.events.len()];
    store.visit_bundles(places, |slice| {
        for stored in slice.bundle().look() {
            let sent = request.events.iter().map(|event| (event.stream.as_str(), event.id));
            let is_whole = stored.events.iter().map(|event| (event.stream, event.id)).eq(sent);
            for (at, event) in stored.events.iter().enumerate() {
                let by_id = event.id.and_then(|id| wanted.get(&(event.stream, id)).copied());
                if let Some(nth) = by_id.or(is_whole.then_some(at)) {
                    events[nth].get_or_insert_with(|| slice.source.keep(event));
                }
            }
        }
    })?;
    let is_purged = remembered.into_iter().any(|nth| events[nth].is_none());
    Ok(Found { events, is_purged })
}

/// Returns the result of an append whose events are all stored. It names the newest of them that were written together.
fn repeated(stored: &[PlacedEvent], streams: &[String]) -> Receipt {
    let mut in_order = Vec::from_iter(stored);
    in_order.sort_unstable_by_key(|one| one.position);
    let are_neighbours = |one: &&PlacedEvent, next: &&PlacedEvent| {
        one.position + 1 == next.position && one.source.position == next.source.position
    };
    let together = in_order.chunk_by(are_neighbours).next_back().expect("an append has events");
    let first = together[0];
    Receipt {
        origin: first.origin().clone(),
        first: first.seq(),
        events: together.len() as u32,
        content: anabranch_core::event::ContentHash(0),
        position: first.position,
        stamp: first.stamp(),
        last_revisions: last_revisions(streams, stored, std::iter::empty()),
    }
}

/// Returns the highest revision in each of `streams`, among the stored events and the `new` ones.
fn last_revisions<'a>(
    streams: &[String],
    stored: &'a [PlacedEvent],
    new: impl Iterator<Item = (&'a str, u64)>,
) -> Box<[u64]> {
    let mut last = HashMap::<&str, u64>::new();
    for (stream, revision) in stored.iter().map(|one| (&*one.event.stream, one.revision)).chain(new)
    {
        let known = last.entry(stream).or_default();
        *known = revision.max(*known);
    }
    streams.iter().map(|stream| last[stream.as_str()]).collect()
}
