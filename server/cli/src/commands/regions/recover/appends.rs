//! Reads the lost appends from a sealed region. The client library tells neither their bounds nor their retry keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::{Cursor, Dot, Event, EventId, Origin, ProducerTag};
use anabranch_core::{Seq, ShardId};
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::read_response::Frame;
use anabranch_proto::v1::{self, read_request};
use anyhow::Result;
use tonic::Streaming;

use crate::commands::connect::Connect;

/// Longest wait until the sealed region begins to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Events that were appended together, without the deleted ones.
pub(super) struct LostAppend {
    first: Dot,
    pub(super) producer: Option<ProducerTag>,
    pub(super) events: Vec<Event>,
}

impl LostAppend {
    /// Returns true if an application's append had a retry key, which the sealed region has not told.
    /// A retry finds events with ids without it.
    fn lacks_retry_key(&self) -> bool {
        let follows_from_key = |event: &Event| {
            let identity = event.source.as_ref().map(|source| source.identity);
            event.own_id.is_none() && identity.is_some_and(|id| id != EventId::of_dot(&event.dot))
        };
        let mut events = self.events.iter().filter(|event| !event.stream.starts_with('$'));
        self.producer.is_none() && events.any(follows_from_key)
    }
}

pub(super) struct LostAppends {
    origins: BTreeSet<Origin>,
    frames: Streaming<v1::ReadResponse>,
    batch: std::vec::IntoIter<v1::RecordedEvent>,
    /// Last append of each shard. More of its events may follow those of other shards.
    open: BTreeMap<ShardId, LostAppend>,
}

impl LostAppends {
    /// Begins to read the appends of `origins` after a cursor.
    pub(super) async fn read(
        (connect, sealed): (&Connect, &str),
        after: &Cursor,
        origins: BTreeSet<Origin>,
    ) -> Result<Self> {
        let request = v1::ReadRequest {
            target: Some(read_request::Target::All(read_request::All {})),
            from: Some(read_request::From::Cursor(after.encode())),
            with_sources: true,
            ..Default::default()
        };
        let events = EventsClient::new(connect.channel(sealed, ANSWER_WITHIN).await?);
        let frames = events.max_decoding_message_size(usize::MAX).read(request).await?.into_inner();
        Ok(Self { origins, frames, batch: Vec::new().into_iter(), open: BTreeMap::new() })
    }

    /// Returns true if the sealed region keeps the retry keys of these appends to itself.
    pub(super) async fn lack_retry_keys(mut self) -> Result<bool> {
        while let Some(lost) = self.next().await? {
            // It tells all of them, or none.
            if lost.producer.is_some() || lost.lacks_retry_key() {
                return Ok(lost.producer.is_none());
            }
        }
        Ok(false)
    }

    /// Returns the next append. Those of one shard come in their order.
    pub(super) async fn next(&mut self) -> Result<Option<LostAppend>> {
        while let Some(mut recorded) = self.next_event().await? {
            let index = recorded.source.as_ref().map_or(0, |source| source.index);
            let producer = recorded.source.as_mut().and_then(|source| source.producer.take());
            let event = Event::try_from(recorded)?;
            let origin = event.dot.origin.clone();
            if !self.origins.contains(&origin) {
                continue;
            }
            let shard = origin.shard;
            let first = Dot { origin, seq: Seq(event.dot.seq.0.saturating_sub(index)) };
            if let Some(open) = self.open.get_mut(&shard).filter(|open| open.first == first) {
                open.events.push(event);
                continue;
            }
            let producer = producer.map(ProducerTag::try_from).transpose()?;
            let begun = LostAppend { first, producer, events: vec![event] };
            if let Some(ended) = self.open.insert(shard, begun) {
                return Ok(Some(ended));
            }
        }
        Ok(self.open.pop_first().map(|(_, last)| last))
    }

    async fn next_event(&mut self) -> Result<Option<v1::RecordedEvent>> {
        while self.batch.len() == 0
            && let Some(response) = self.frames.message().await?
        {
            if let Some(Frame::Batch(batch)) = response.frame {
                self.batch = batch.events.into_iter();
            }
        }
        Ok(self.batch.next())
    }
}
