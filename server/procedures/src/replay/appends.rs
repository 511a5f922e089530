//! Puts lost events together into their appends.

use std::collections::BTreeMap;

use anabranch_client::{Dot, Event, EventId, ProducerTag};
use anabranch_core::{Seq, ShardId};

/// Events that were appended together, without the deleted ones.
pub(crate) struct LostAppend {
    /// Dot of its first event, which may be deleted.
    pub first: Dot,
    pub producer: Option<ProducerTag>,
    pub events: Vec<Event>,
}

impl LostAppend {
    /// Returns true if an application's append had a retry key, which its source has not told.
    /// A retry finds events with ids without it.
    pub fn lacks_retry_key(&self) -> bool {
        let follows_from_key = |event: &Event| {
            let identity = event.source.as_ref().map(|source| source.identity);
            event.own_id.is_none() && identity.is_some_and(|id| id != EventId::of_dot(&event.dot))
        };
        let mut events = self.events.iter().filter(|event| !event.stream.starts_with('$'));
        self.producer.is_none() && events.any(follows_from_key)
    }
}

/// Last append of each shard. More of its events may follow those of other shards.
#[derive(Default)]
pub(crate) struct Appends(BTreeMap<ShardId, LostAppend>);

impl Appends {
    /// Takes an event that has `index` others before it in its append. Returns the append that has ended with that.
    pub fn push(
        &mut self,
        event: Event,
        index: u64,
        producer: Option<ProducerTag>,
    ) -> Option<LostAppend> {
        let origin = event.dot.origin.clone();
        let shard = origin.shard;
        let first = Dot { origin, seq: Seq(event.dot.seq.0.saturating_sub(index)) };
        if let Some(open) = self.0.get_mut(&shard).filter(|open| open.first == first) {
            open.events.push(event);
            return None;
        }
        self.0.insert(shard, LostAppend { first, producer, events: vec![event] })
    }

    /// Returns one of the remaining appends, after the last event.
    pub fn pop(&mut self) -> Option<LostAppend> {
        self.0.pop_first().map(|(_, last)| last)
    }
}
