//! Compares a retry with its first attempt, in the parts that the content hash leaves out: tags, encrypted payloads,
//! and all payloads of a request with a resident event.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_core::event::ProducerTag;
use anabranch_core::happened::RECOVERED_KEY;
use anabranch_core::refusal::Withheld;
use anabranch_core::region::Receipt;
use anabranch_core::sequencer::Submission;
use anabranch_core::subject::SUBJECT;
use anabranch_core::{Dot, Event, EventId, EventView, Refusal, Request};
use anabranch_log::store::StoreError;
use anabranch_shard::{AppendError, Appended, Shard, ShardState};
use anabranch_views::read::groups::by_dots;

use crate::reads::reading::has_other_payload;

/// The parts of a request that the sequencer cannot compare.
pub(crate) struct Sent {
    /// Hash of the tags of each event. Empty if no event has any.
    tags: Vec<u64>,
    /// The request before its encryption, if its payloads may have to be compared.
    plain: Option<Request>,
    /// True if its payloads come from a stored copy, so that they cannot differ.
    is_commit: bool,
    id: Option<EventId>,
    producer: Option<ProducerTag>,
}

impl Sent {
    pub(crate) fn of(shard: &Shard, submission: &Submission, plain: Option<Request>) -> Self {
        let request = &submission.request;
        let events = &request.events;
        let has_tags = events.iter().any(|event| event.tags().next().is_some());
        let has_rules = shard.region(|region| !region.residency().is_empty());
        Self {
            tags: events.iter().take_while(|_| has_tags).map(|event| hash(event.tags())).collect(),
            plain: plain.or_else(|| has_rules.then(|| request.clone())),
            is_commit: has_rules && submission.is_commit(),
            id: events.iter().find_map(|event| event.id),
            producer: request.producer,
        }
    }

    /// Refuses a request that the sequencer took for a retry, if it differs from the first attempt, or if only another
    /// region can tell. Payloads that are forgotten, compacted, purged or lost by now count as equal.
    pub(crate) async fn check(
        self,
        shard: &Shard,
        account: &Account,
        first: &Appended,
    ) -> Result<(), AppendError> {
        let dots = dots_of(&first.receipt);
        let state = Arc::clone(shard.state());
        account.append_work(move |_| self.compare(&state, &dots)).await
    }

    fn compare(&self, state: &ShardState, dots: &[Dot]) -> Result<(), AppendError> {
        let stored = by_dots(state.store(), dots.to_vec(), |one| one.event).map_err(unreadable)?;
        for (nth, dot) in dots.iter().enumerate() {
            stored.get(dot).map_or(Ok(()), |stored| self.compare_one(state, nth, stored, None))?;
        }
        Ok(())
    }

    /// Compares one event with the stored one. `submitted` is that event, unless the sequencer has compared its content.
    pub(crate) fn compare_one(
        &self,
        state: &ShardState,
        nth: usize,
        stored: &EventView,
        submitted: Option<&Event>,
    ) -> Result<(), AppendError> {
        if stored.is_compacted() {
            return Ok(());
        }
        let reused = || match submitted.and_then(|event| event.id) {
            Some(id) => Refusal::IdReused { id }.into(),
            None => self.reused(state),
        };
        let tags = self.tags.get(nth).copied().unwrap_or_else(|| hash(std::iter::empty()));
        if hash(stored.tags()) != tags || submitted.is_some_and(|event| *event.kind != *stored.kind)
        {
            return Err(reused());
        }
        let plain = self.plain.as_ref().and_then(|plain| plain.events.get(nth));
        if let Some(holders) = stored.withheld() {
            let own = state.region(|region| region.origin().map(|own| own.region.clone()));
            if !self.is_commit && own.is_none_or(|own| !holders.contains(&own)) {
                let stream = stored.stream.to_string();
                return Err(Refusal::from(Withheld { stream, holders }).into());
            }
        } else if let Some(sent) = plain.or(submitted) {
            if differs(state, stored, sent).map_err(unreadable)? {
                return Err(reused());
            }
        } else if stored.is_resident() {
            let reason = "the first attempt has just arrived; send the append again".to_owned();
            return Err(AppendError::Unknown { reason });
        }
        Ok(())
    }

    /// Keeps only some events, here and in the request. Its sequence stands for all of them, so the ids must do without it.
    pub(crate) fn keep(&mut self, request: &mut Request, is_kept: &[bool]) {
        fn retain<T>(all: &mut Vec<T>, is_kept: &[bool]) {
            let mut is_kept = is_kept.iter();
            all.retain(|_| is_kept.next() == Some(&true));
        }
        retain(&mut request.events, is_kept);
        retain(&mut self.tags, is_kept);
        self.plain.iter_mut().for_each(|plain| retain(&mut plain.events, is_kept));
        self.id = request.events.iter().find_map(|event| event.id);
        (self.producer, request.producer) = (None, None);
    }

    /// Names the key by which the sequencer has recognised the request. It tries the producer's sequence first.
    pub(crate) fn reused(&self, state: &ShardState) -> AppendError {
        let is_known = |tag| state.region(|region| region.receipt_of(tag).is_some());
        AppendError::Refused(match self.id.filter(|_| !self.producer.is_some_and(is_known)) {
            Some(id) => Refusal::IdReused { id },
            None => {
                Refusal::SequenceReused { sequence: self.producer.map_or(0, |tag| tag.sequence) }
            }
        })
    }
}

/// Makes a retry equal to its first attempt, if that was lost and recovered. The recovery gives each event an id.
pub(crate) async fn take_recovered_ids(
    shard: &Shard,
    account: &Account,
    request: &mut Request,
) -> Result<(), StoreError> {
    let first = |tag| shard.region(|region| region.receipt_of(tag));
    let first = request.producer.and_then(first);
    let Some(first) = first.filter(|first| first.content != request.content_hash()) else {
        return Ok(());
    };
    let state = Arc::clone(shard.state());
    let reading = account.append_work(move |_| {
        by_dots(state.store(), dots_of(&first), |one| {
            let is_recovered = one.event.metadata().iter().any(|(key, _)| **key == *RECOVERED_KEY);
            one.event.id.filter(|_| is_recovered)
        })
    });
    let ids = Box::pin(reading).await?;
    for (event, id) in request.events.iter_mut().zip(ids.into_values()) {
        event.id = event.id.or(id);
    }
    Ok(())
}

fn dots_of(receipt: &Receipt) -> Vec<Dot> {
    let dot =
        |nth: u32| Dot { origin: receipt.origin.clone(), seq: receipt.first.plus(nth.into()) };
    (0..receipt.events).map(dot).collect()
}

/// Returns true if the events have different subjects or payloads.
fn differs(state: &ShardState, stored: &EventView, sent: &Event) -> Result<bool, StoreError> {
    let metadata = stored.metadata();
    match metadata.iter().find(|(key, _)| key.as_str() == SUBJECT) {
        Some((_, subject)) if Some(subject.as_str()) == sent.subject() => {
            has_other_payload(state, stored, sent)
        }
        _ => Ok(stored.payload != sent.payload),
    }
}

pub(crate) fn unreadable(error: StoreError) -> AppendError {
    AppendError::Unknown { reason: format!("the first attempt cannot be read: {error}") }
}

fn hash<'a>(tags: impl Iterator<Item = &'a str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    tags.for_each(|tag| tag.hash(&mut hasher));
    hasher.finish()
}
