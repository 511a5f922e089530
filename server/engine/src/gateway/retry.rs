//! Compares a retry with its first attempt, in the parts that the content hash leaves out: tags and encrypted payloads.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use anabranch_base::admission::Account;
use anabranch_core::{Dot, EventId, Refusal, Request};
use anabranch_log::store::StoreError;
use anabranch_views::read::groups::by_dots;

use super::read::has_other_payload;
use crate::shard::{AppendError, Appended, Shard};

/// The parts of a request that the sequencer cannot compare.
pub(super) struct Sent {
    /// Hash of the tags of each event.
    tags: Vec<u64>,
    /// The request before its encryption.
    plain: Option<Request>,
    id: Option<EventId>,
    sequence: u64,
}

impl Sent {
    /// Returns `None` if the request has no such parts.
    pub(super) fn of(request: &Request, plain: Option<Request>) -> Option<Self> {
        let events = &request.events;
        let has_tags = events.iter().any(|event| event.tags().next().is_some());
        (has_tags || plain.is_some()).then(|| Self {
            tags: events.iter().map(|event| hash(event.tags())).collect(),
            plain,
            id: events.iter().find_map(|event| event.id),
            sequence: request.producer.map_or(0, |tag| tag.sequence),
        })
    }

    /// Refuses a request that the sequencer took for a retry, if it differs from the first attempt. Events that are
    /// forgotten, compacted or purged by now count as equal.
    pub(super) async fn check(
        self,
        shard: &Shard,
        account: &Account,
        first: &Appended,
    ) -> Result<(), AppendError> {
        let Self { tags, plain, id, sequence } = self;
        let receipt = &first.receipt;
        let dot =
            |nth: u32| Dot { origin: receipt.origin.clone(), seq: receipt.first.plus(nth.into()) };
        let dots: Vec<_> = (0..receipt.events).map(dot).collect();
        let state = Arc::clone(shard.state());
        let differs = account.append_work(move |_| -> Result<bool, StoreError> {
            let stored = by_dots(state.store(), dots.clone(), |one| one.event)?;
            for (nth, (dot, tags)) in dots.iter().zip(tags).enumerate() {
                let Some(stored) = stored.get(dot) else { continue };
                if !stored.is_stub() && hash(stored.tags()) != tags {
                    return Ok(true);
                }
                if let Some(plain) = &plain
                    && has_other_payload(&state, stored, &plain.events[nth])?
                {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        match (differs.await, id) {
            (Ok(false), _) => Ok(()),
            (Ok(true), Some(id)) => Err(Refusal::IdReused { id }.into()),
            (Ok(true), None) => Err(Refusal::SequenceReused { sequence }.into()),
            (Err(error), _) => Err(AppendError::Unknown {
                reason: format!("the first attempt cannot be read: {error}"),
            }),
        }
    }
}

fn hash<'a>(tags: impl Iterator<Item = &'a str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    tags.for_each(|tag| tag.hash(&mut hasher));
    hasher.finish()
}
