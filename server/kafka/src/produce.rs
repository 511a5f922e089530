//! Producing: one batch is one append to the stream of its partition.
//!
//! An idempotent producer is one of our producers for each partition, so the region recognises its retries. The sequence of an
//! append is the number that follows the batch. So the first number of a batch names the batch before it, which must be there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::{self, Held};
use anabranch_base::env::blocking;
use anabranch_core::atlas::access::Verb;
use anabranch_core::event::ProducerTag;
use anabranch_core::id::ProducerId;
use anabranch_core::kafka::Code;
use anabranch_core::kafka::kind::log_partitions;
use anabranch_core::kafka::transaction::Sequences;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, Limits, Refusal, Request};
use anabranch_engine::gateway::{AppendError, Call, outcome_of};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::batch::Batch;
use super::connection::Session;
use super::once::{Retry, Writer, Written, birth_of};
use super::record::events_with_subjects;
use super::topics::Partition;
use super::wire::{self, Broken, Fault, In, Out, Read};

/// Largest number of producers and partitions that a connection remembers.
const OUTCOMES_MAX: usize = 1024;
/// Memory for the events of one request, beyond which its further batches must be sent again.
const PLAIN_BYTES: usize = 24 * 1024 * 1024;
/// Memory that an event takes besides its texts and its payload.
const EVENT_BYTES: usize = 512;
/// Times that an append may take, whatever the client asks for.
const WITHIN_MS: std::ops::RangeInclusive<i32> = 1_000..=30_000;

/// Outcome of the last batch that counts, for each producer and partition of a connection. The log may not show it here.
#[derive(Default)]
pub(super) struct Outcomes(BTreeMap<ProducerId, Outcome>);

#[derive(Debug, Clone, Copy)]
struct Outcome {
    epoch: u32,
    sequences: Sequences,
    is_written: bool,
    /// Time before which the batch was not written, if one is known. That holds for the next batch too.
    since: Option<Instant>,
}

/// Batch of an idempotent producer.
#[derive(Debug, Clone, Copy)]
struct Numbered {
    id: ProducerId,
    epoch: u32,
    sequences: Sequences,
}

impl Numbered {
    /// Returns the retry key of the batch that ends before a sequence. No key may have the sequence 0.
    fn tag(self, next: i32) -> ProducerTag {
        ProducerTag {
            id: self.id,
            epoch: self.epoch,
            sequence: if next == 0 { 1 << 31 } else { next as u64 },
        }
    }
}

impl Outcomes {
    fn of(&self, batch: Numbered) -> Option<&Outcome> {
        self.0.get(&batch.id).filter(|last| last.epoch == batch.epoch)
    }

    fn has_earlier_failure(&self, batch: Numbered) -> bool {
        self.of(batch)
            .is_some_and(|last| !last.is_written && last.sequences.is_before(batch.sequences.first))
    }

    /// Returns true if the batch before this one is written, or this one itself. `in_log` asks the region about a retry key.
    fn is_next(&self, batch: Numbered, in_log: impl Fn(ProducerTag) -> Option<bool>) -> bool {
        let Sequences { first, next } = batch.sequences;
        first == 0
            || self.of(batch).is_some_and(|last| last.is_written && last.sequences.next == first)
            || in_log(batch.tag(first)).unwrap_or(!self.has_earlier_failure(batch))
            || in_log(batch.tag(next)) == Some(true)
    }

    /// Returns a time before which a batch was not written.
    fn since(&self, batch: Numbered) -> Option<Instant> {
        self.of(batch).filter(|last| last.sequences.next == batch.sequences.first)?.since
    }

    fn note(&mut self, batch: Numbered, is_written: bool, since: Option<Instant>) {
        if is_written || !self.has_earlier_failure(batch) {
            if self.0.len() >= OUTCOMES_MAX && !self.0.contains_key(&batch.id) {
                self.0.pop_first();
            }
            self.0.insert(
                batch.id,
                Outcome { epoch: batch.epoch, sequences: batch.sequences, is_written, since },
            );
        }
    }
}

/// Batch that has passed its checks.
pub(super) struct Checked {
    pub(super) stream: String,
    pub(super) batch: Batch,
    pub(super) events: Vec<Event>,
}

pub(super) async fn produce(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let transaction = from.since(3, In::optional_text)?.flatten();
    let acks = from.i16()?;
    let within =
        Duration::from_millis(from.i32()?.clamp(*WITHIN_MS.start(), *WITHIN_MS.end()) as u64);
    let mut sent = Vec::new();
    let topics = wire::map(from.by_topic(In::bytes)?, |topic, partition, bytes| {
        sent.push((
            topic.to_owned(),
            partition,
            Batch::decode(bytes, &session.gateway().settings().limits),
        ));
    });
    let numbered: Vec<_> = sent
        .iter()
        .map(|(topic, partition, batch)| session.numbered(topic, *partition, batch.as_ref().ok()?))
        .collect();
    let mut held = session.pass.account.count(0);
    let mut batches = Vec::new();
    for (topic, partition, batch) in sent {
        batches
            .push(session.check(&topic, partition, batch, transaction.is_some(), &mut held).await);
    }
    let first_of = |batch: &Result<Checked, Fault>| {
        session.kafka.first_at_hand(&Partition::Log(batch.as_ref().ok()?.stream.clone()))
    };
    let firsts: Vec<_> = batches.iter().map(first_of).collect();
    let offsets = match transaction {
        Some(id) => session.stage(&id, batches).await,
        None => {
            // From here on, the gateway counts the events.
            drop(held);
            let shared = &*session;
            let began = Instant::now();
            let written =
                join_all(batches.into_iter().zip(&numbered).map(|(batch, numbered)| async {
                    shared.append(batch?, *numbered, within).await
                }))
                .await;
            for (numbered, written) in numbered.into_iter().zip(&written) {
                let since = written.as_ref().is_ok_and(|written| written.is_new).then_some(began);
                if let Some(batch) = numbered {
                    session.outcomes.note(batch, written.is_ok(), since);
                }
            }
            written.into_iter().map(|written| Ok(written?.offset.cast_signed())).collect()
        }
    };
    let worst = offsets.iter().filter_map(|offset| Some(offset.as_ref().err()?.2)).max();
    if acks == 0 {
        return worst.map_or(Ok(false), |outcome| Err(Broken::NotWritten(outcome)));
    }
    let mut offsets = offsets.into_iter().zip(firsts);
    out.by_topic(topics, |out, ()| {
        let (offset, first) = offsets.next().expect("each batch has its outcome");
        let fault = offset.as_ref().err();
        out.code(fault.map(|fault| fault.0)).i64(*offset.as_ref().unwrap_or(&-1));
        // No time of the broker, the first offset of the log if it is known, and no errors for single records.
        out.since(2, |out| out.i64(-1)).since(5, |out| out.i64(first.map_or(-1, u64::cast_signed)));
        out.since(8, |out| out.length(0).optional_text(fault.map(|fault| &*fault.1)))
    });
    out.throttle(1);
    // The codes cannot tell a quota from an outage.
    out.outcome = worst.unwrap_or(admission::Outcome::Ok);
    Ok(true)
}

/// Returns the append of events that expects nothing.
pub(super) fn submission(producer: Option<ProducerTag>, events: Vec<Event>) -> Submission {
    Submission { request: Request { producer, events }, expectations: Vec::new(), first_sent: None }
}

/// Returns the id under which a producer writes one stream.
pub(super) fn producer_id(producer: &str, stream: &str) -> ProducerId {
    let hash = blake3::derive_key(
        "anabranch producer of a Kafka partition",
        format!("{stream} {producer}").as_bytes(),
    );
    ProducerId(*hash.first_chunk().expect("a hash has 32 bytes"))
}

impl Session {
    fn numbered(&self, topic: &str, partition: i32, batch: &Batch) -> Option<Numbered> {
        let (producer, sequences) = batch.producer?;
        let id = producer_id(
            &format!("{} {}", producer.id, self.pass.name()),
            &format!("{topic}-{partition}"),
        );
        Some(Numbered { id, epoch: producer.epoch.cast_unsigned().into(), sequences })
    }

    /// Returns the stream of a partition that the caller may write.
    async fn stream_of(&self, topic: &str, partition: i32) -> Result<String, Fault> {
        let category = match self.kafka.partition(&self.pass, &[Verb::Append], topic, partition)? {
            Partition::Log(stream) => return Ok(stream),
            Partition::Category(category, _) => category,
        };
        let kafka = Arc::clone(&self.kafka);
        // The client may know of a log topic that this node has not heard of yet.
        let is_category = move || {
            matches!(kafka.offsets.partitions(&**kafka.state(), &category), Ok(Some(_)))
                && kafka.state().region(|region| log_partitions(region, &category)).is_none()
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

    /// Reads the records of a batch, and adds their memory to `held`.
    async fn check(
        &self,
        topic: &str,
        partition: i32,
        batch: Result<Batch, Fault>,
        is_transactional: bool,
        held: &mut Held,
    ) -> Result<Checked, Fault> {
        let stream = self.stream_of(topic, partition).await?;
        let batch = batch?;
        if batch.is_transactional != is_transactional {
            return Err(Fault::new(
                Code::InvalidRecord,
                "the batch and the request disagree on whether there is a transaction",
            ));
        }
        if held.bytes() > PLAIN_BYTES || self.pass.account.check().is_err() {
            return Err(Fault::new(
                Code::NotEnoughReplicas,
                "too many records are on their way; send this batch again",
            ));
        }
        let is_compressed = batch.is_compressed();
        let limits = self.gateway().settings().limits.clone();
        let read = move || {
            Ok::<_, Fault>(Checked {
                events: events_with_subjects(&stream, batch.records(&limits)?)?,
                stream,
                batch,
            })
        };
        let checked = if is_compressed {
            self.pass.account.append_work(move |_| read()).await
        } else {
            read()
        };
        // A batch that is refused has cost time too.
        let bytes = checked.as_ref().map_or(Limits::DEFAULT.append_bytes, |checked| {
            checked.events.iter().map(|event| EVENT_BYTES + event.encoded_len()).sum()
        });
        held.set(held.bytes() + bytes);
        checked
    }

    /// Appends a batch, unless it is there.
    async fn append(
        &self,
        Checked { events, batch, .. }: Checked,
        numbered: Option<Numbered>,
        within: Duration,
    ) -> Result<Written, Fault> {
        let writer = Writer {
            gateway: self.gateway(),
            searches: &self.kafka.searches,
            call: Call::new(Arc::clone(&self.pass), Some(within)),
            deadline: Instant::now() + within,
        };
        let Some((numbered, (producer, sequences))) = numbered.zip(batch.producer) else {
            return Ok(writer.append(submission(None, events).into()).await?);
        };
        let state = self.kafka.state();
        let retry = Retry {
            tag: numbered.tag(sequences.next),
            previous: Some(numbered.tag(sequences.first)),
            floor: birth_of(producer.id, state.region(|region| region.newest_stamp())),
            since: self.outcomes.since(numbered),
            made_ms: Some(batch.first_time.try_into().unwrap_or(0)),
        };
        if self.outcomes.is_next(numbered, |tag| state.region(|region| region.has_written(tag))) {
            return Ok(writer.append_once(retry, events).await?);
        }
        // The region may remember only later batches of the producer.
        writer.find(retry, &submission(None, events).into()).await?.map_err(|_| {
            let why = "the batch before this one is not written yet";
            Fault(Code::NotEnoughReplicas, why.to_owned(), admission::Outcome::Refused)
        })
    }
}

impl From<AppendError> for Fault {
    fn from(error: AppendError) -> Self {
        let code = match &error {
            AppendError::Refused(refusal) => match refusal {
                Refusal::Invalid(invalid) if invalid.actual > invalid.limit => {
                    Code::MessageTooLarge
                }
                Refusal::Invalid(_) | Refusal::NotNow(_) | Refusal::Tombstoned { .. } => {
                    Code::InvalidRecord
                }
                Refusal::Denied(_) | Refusal::NotLoggedIn(_) => Code::TopicAuthorizationFailed,
                Refusal::Fenced { .. } => Code::InvalidProducerEpoch,
                Refusal::SequenceReused { .. } => Code::OutOfOrderSequenceNumber,
                Refusal::NotLeader { .. }
                | Refusal::NoLeader { .. }
                | Refusal::NotMember { .. } => Code::NotLeaderOrFollower,
                // Nothing was written, and the client tries again.
                _ => Code::NotEnoughReplicas,
            },
            AppendError::Forgotten { .. } => Code::UnknownProducerId,
            AppendError::RegionsShort { .. } | AppendError::Unknown { .. } => Code::RequestTimedOut,
        };
        Self(code, error.to_string(), outcome_of(&error.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(first: i32) -> Numbered {
        Numbered { id: ProducerId([1; 16]), epoch: 0, sequences: Sequences::of(first, 10) }
    }

    #[test]
    fn no_batch_overtakes_one_that_failed_even_if_the_log_has_forgotten_the_producer() {
        let mut outcomes = Outcomes::default();
        assert!(
            outcomes.is_next(batch(50), |_| None) && !outcomes.is_next(batch(50), |_| Some(false))
        );
        outcomes.note(batch(50), false, None);
        outcomes.note(batch(60), false, None);
        assert!(!outcomes.is_next(batch(60), |_| None) && !outcomes.is_next(batch(70), |_| None));
        assert!(
            outcomes.is_next(batch(60), |_| Some(true)),
            "the retry has gone through another node"
        );
        assert!(
            outcomes.is_next(Numbered { epoch: 1, ..batch(60) }, |_| None)
                && outcomes.is_next(batch(50), |_| None)
        );
        outcomes.note(batch(50), true, None);
        assert!(
            outcomes.is_next(batch(60), |_| Some(false))
                && !outcomes.is_next(batch(70), |_| Some(false))
        );
    }

    #[test]
    fn a_retry_goes_through_although_the_batch_before_it_is_forgotten() {
        let only_50_to_60 = |tag: ProducerTag| Some(tag.sequence == 60);
        assert!(Outcomes::default().is_next(batch(50), only_50_to_60));
        assert!(!Outcomes::default().is_next(batch(70), only_50_to_60));
    }
}
