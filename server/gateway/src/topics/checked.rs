//! Checks of a batch before anything of it is written. A batch that is too large for one append is cut into parts.

use std::sync::Arc;

use anabranch_base::admission::Held;
use anabranch_base::env::blocking;
use anabranch_core::atlas::access::Verb;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::{Event, Limits, Refusal};

use super::batch::{Batch, at_most};
use super::configs::check_records;
use super::metadata::Partition;
use super::produce::submission;
use super::record::{events_with_subjects, timed};
use super::{Fault, Session};
use crate::AppendError;
use crate::appends::validate;

/// Memory that an event takes besides its texts and its payload.
const EVENT_BYTES: usize = 512;

/// Batch that has passed its checks.
pub(super) struct Checked {
    pub(super) stream: String,
    /// The batch itself, or its parts. Each is one append.
    pub(super) parts: Vec<Batch>,
    /// Events of a batch that is not cut. Those of many parts would take too much memory.
    pub(super) events: Option<Vec<Event>>,
    /// Memory of the events, or else of the parts.
    pub(super) held: Held,
}

/// Returns the bytes that count for the limit of an append.
fn bytes_of(event: &Event) -> usize {
    let metadata = event.metadata.iter().map(|(key, value)| key.len() + value.len());
    event.stream.len() + event.kind.len() + metadata.sum::<usize>() + event.payload.len()
}

impl Session {
    /// Returns the stream of a partition that the caller may write.
    async fn stream_of(&self, topic: &str, partition: i32) -> Result<String, Fault> {
        self.check_not_sealed(Code::TopicAuthorizationFailed)?;
        self.create_announced(topic).await?;
        let category = match self.kafka.partition(&self.pass, &[Verb::Append], topic, partition)? {
            Partition::Log(stream) => return Ok(stream),
            Partition::Category(category, _) => category,
        };
        let kafka = Arc::clone(&self.kafka);
        // The client may know of a log topic that this node has not heard of yet.
        let is_category = move || {
            matches!(kafka.offsets.partitions(&**kafka.state(), &category), Ok(Some(_)))
                && kafka.region(|region| log_partitions(region, &category)).is_none()
        };
        Err(if blocking(is_category).await {
            Fault::new(
                Code::InvalidTopic,
                format!("{topic} is a category topic, and only Anabranch's own API writes those"),
            )
        } else {
            Code::UnknownTopicOrPartition.into()
        })
    }

    pub(super) async fn check(
        &self,
        topic: &str,
        partition: i32,
        batch: Result<Batch, Fault>,
        is_transactional: bool,
    ) -> Result<Checked, Fault> {
        let stream = self.stream_of(topic, partition).await?;
        let settings = self.kafka.settings_of(&stream);
        self.kafka.check_regions(settings.regions)?;
        let mut batch = batch?;
        batch.has_append_time = settings.has_append_time;
        at_most("bytes of a batch", settings.batch_bytes as usize, batch.bytes())?;
        if batch.is_transactional != is_transactional {
            return Err(Fault::new(
                Code::InvalidRecord,
                "the batch and the request disagree on whether there is a transaction",
            ));
        }
        let account = &self.pass.account;
        let now_ms = self.gateway().clock().unix_ms();
        let events_of = move |stream: &str, part: &Batch| {
            let records = part.records()?;
            check_records(&settings, now_ms, &records)?;
            events_with_subjects(stream, records)
        };
        let takes_long = batch.is_compressed() || !batch.may_be_one_append();
        // The appends of the parts need room too.
        let plain_bytes = Limits::DEFAULT.append_bytes.max(account.share() / 4);
        let held = account.count(0);
        let read = move || Checked::of(stream, batch, plain_bytes, held, events_of);
        let mut checked =
            if takes_long { account.append_work(move |_| read()).await } else { read() }?;
        if is_transactional || checked.events.is_none() {
            let mut before = 0;
            for part in &checked.parts {
                let events = match checked.events.take() {
                    Some(events) => events,
                    None => {
                        tokio::task::yield_now().await;
                        let events = events_of(&checked.stream, part).map_err(|mut fault| {
                            fault.records.iter_mut().for_each(|nth| *nth += before);
                            fault
                        });
                        timed(part, events?)
                    }
                };
                before += part.count as i32;
                self.check_ahead(part, events).await?;
            }
        }
        Ok(checked)
    }

    /// Refuses now what could not be appended later. Neither a commit nor an earlier part can be taken back.
    async fn check_ahead(&self, part: &Batch, events: Vec<Event>) -> Result<(), Fault> {
        let gateway = self.gateway();
        let limits = &gateway.settings().limits;
        let has_subject = events.iter().any(|event| event.subject().is_some());
        if part.is_transactional {
            at_most("bytes of a transaction's batch", limits.payload_bytes, part.bytes())?;
            if has_subject {
                let why = "a record of a transaction may not have the header $subject: its staged copy could not be forgotten";
                return Err(Fault::new(Code::InvalidRecord, why));
            }
        } else if has_subject && self.kafka.state().keys().is_none() {
            return Err(Fault::new(Code::InvalidRecord, "the header $subject needs a master key"));
        }
        let as_append = async {
            let stream = &events[0].stream;
            self.kafka.check_residency(stream)?;
            if self.kafka.region(|region| region.retention().deleted().is_tombstoned(stream)) {
                return Err(Refusal::Tombstoned { stream: stream.clone() });
            }
            gateway
                .appends()
                .check_payloads(gateway.first_shard(), &self.pass.account, &events)
                .await?;
            self.pass.check_streams(gateway.shards(), gateway.first_shard(), &events).await?;
            validate::check(&submission(None, events).into(), limits)?;
            Ok(())
        };
        Ok(as_append.await.map_err(AppendError::from)?)
    }
}

impl Checked {
    /// Reads or cuts a batch. No setting decides between the two: a retry must have the same parts on every node.
    fn of(
        stream: String,
        batch: Batch,
        plain_bytes: usize,
        mut held: Held,
        events_of: impl Fn(&str, &Batch) -> Result<Vec<Event>, Fault>,
    ) -> Result<Self, Fault> {
        held.try_set(batch.bytes()).map_err(|full| Fault::new(Code::NotEnoughReplicas, full))?;
        let plain = batch.plain(plain_bytes)?;
        let exceeds_stage = batch.is_transactional && batch.bytes() > Limits::DEFAULT.payload_bytes;
        if plain.may_be_one_append() && !exceeds_stage {
            let events = events_of(&stream, &plain)?;
            let bytes: usize = events.iter().map(bytes_of).sum();
            if bytes <= Limits::DEFAULT.append_bytes {
                held.set(bytes + EVENT_BYTES * events.len());
                let events = Some(timed(&batch, events));
                let whole = if batch.is_transactional { batch } else { plain };
                return Ok(Self { stream, parts: vec![whole], events, held });
            }
        }
        held.set(plain.bytes());
        Ok(Self { stream, parts: plain.parts()?, events: None, held })
    }
}
