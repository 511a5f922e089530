//! Producing: a batch, or each of its parts, is one append to the stream of its partition.
//!
//! A request is written in *waves* of batches while it arrives. So its size does not decide its memory.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::admission::Outcome;
use anabranch_core::atlas::access::Verb;
use anabranch_core::event::ProducerTag;
use anabranch_core::id::ProducerId;
use anabranch_core::kafka::Code;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, Refusal, Request};
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::batch::{Batch, FRAME_BYTES, too_large};
use super::by_topic::{self, ByTopic};
use super::checked::Checked;
use super::metadata::Partition;
use super::once::{Retry, Writer, Written, birth_of};
use super::record::{events_with_subjects, produced_ms, timed};
use super::residency::NOT_HELD;
use super::sequences::Numbered;
use super::{Fault, Session};
use crate::{AppendError, Call, outcome_of};

/// Memory of a wave: while its caller is short of memory, and otherwise.
const SMALL_WAVE_BYTES: usize = 1024 * 1024;
const WAVE_BYTES: usize = 16 * 1024 * 1024;
/// Largest number of batches in a wave.
const WAVE_BATCHES: usize = 256;
/// Times that an append may take, whatever the client asks for.
const WITHIN_MS: std::ops::RangeInclusive<i32> = 1_000..=30_000;
/// Pause before a part is appended again, unless its refusal names one.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Acknowledgement of a batch. -1 stands for a time or a first offset that is not told.
#[derive(Clone, Copy)]
pub struct Ack {
    /// Offset of its first record.
    pub offset: i64,
    /// Time of the append.
    pub append_time: i64,
    /// First offset of the partition.
    pub first: i64,
}

/// Batch of a request.
struct Sent {
    topic: String,
    partition: i32,
    numbered: Option<Numbered>,
    checked: Result<Checked, Fault>,
}

/// Decision of the caller's quotas about a request without idempotence. It holds for all batches: after one refusal,
/// some clients send the whole request again.
enum Verdict {
    Open,
    Admitted,
    Refused(Fault),
}

/// A request with batches, while it arrives.
pub struct Producing<'a> {
    session: &'a mut Session,
    transaction: Option<&'a str>,
    within: Duration,
    verdict: Verdict,
    /// Batches that are not written yet, and their memory.
    wave: Vec<Sent>,
    wave_bytes: usize,
    acks: Vec<Result<Ack, Fault>>,
}

impl<'a> Producing<'a> {
    /// Begins a request, whose client waits for so many milliseconds.
    pub fn begin(session: &'a mut Session, transaction: Option<&'a str>, within_ms: i32) -> Self {
        let within =
            Duration::from_millis(within_ms.clamp(*WITHIN_MS.start(), *WITHIN_MS.end()) as u64);
        let (wave, acks) = Default::default();
        Self { session, transaction, within, verdict: Verdict::Open, wave, wave_bytes: 0, acks }
    }

    /// Returns the size of the largest batch.
    pub fn batch_bytes_max(&self) -> usize {
        self.session.gateway().settings().limits.payload_bytes + FRAME_BYTES
    }

    /// Takes a batch, or the size of one that is too large.
    pub async fn add(&mut self, topic: &str, partition: i32, bytes: Result<Bytes, usize>) {
        let (session, limit) = (&*self.session, self.batch_bytes_max());
        // A batch that is refused may share its memory with the others.
        let sent_bytes = bytes.as_ref().map_or(limit, Bytes::len);
        let batch = bytes
            .map_err(|bytes| too_large("bytes of a batch", limit, bytes))
            .and_then(Batch::decode);
        let numbered =
            batch.as_ref().ok().and_then(|batch| session.numbered(topic, partition, batch));
        let checked = session.check(topic, partition, batch, self.transaction.is_some()).await;
        self.wave_bytes +=
            checked.as_ref().map_or(0, |checked| checked.held.bytes()).max(sent_bytes);
        self.wave.push(Sent { topic: topic.to_owned(), partition, numbered, checked });
        let room = if session.pass.account.has_plenty() { WAVE_BYTES } else { SMALL_WAVE_BYTES };
        if self.wave_bytes >= room || self.wave.len() >= WAVE_BATCHES {
            self.write_wave().await;
        }
    }

    async fn write_wave(&mut self) {
        let wave = std::mem::take(&mut self.wave);
        self.wave_bytes = 0;
        let written =
            self.session.write_wave(wave, self.transaction, self.within, &mut self.verdict);
        self.acks.extend(written.await);
    }

    /// Writes the last batches. Returns the outcomes for the partitions in the order of their batches.
    pub async fn finish(mut self, partitions: ByTopic<()>) -> ByTopic<Result<Ack, Fault>> {
        self.write_wave().await;
        let mut acks = self.acks.into_iter();
        by_topic::map(partitions, |topic, partition, ()| {
            let mut ack = acks.next().expect("each batch has its outcome");
            if let Err(fault) = &mut ack {
                self.session.give_up_if_cut_off(topic, partition, fault);
            }
            ack
        })
    }
}

/// Returns the append of events that expects nothing.
pub(super) fn submission(producer: Option<ProducerTag>, events: Vec<Event>) -> Submission {
    Request { producer, events }.into()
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

    /// Acknowledges a batch. Clients count on from its offset, so an unknown one is negative up to the last record.
    pub(super) fn ack(&self, batch: &Checked, offset: Option<u64>) -> Ack {
        let records: usize = batch.parts.iter().map(|part| part.count).sum();
        let partition = Partition::Log(batch.stream.clone());
        let (first, jumps) = (self.kafka.first_at_hand(&partition), self.kafka.jumps(&partition));
        Ack {
            offset: offset.map_or(-(records as i64), |offset| jumps.offset(offset).cast_signed()),
            append_time: -1,
            first: first.map_or(-1, |first| jumps.end(first).cast_signed()),
        }
    }

    async fn write_wave(
        &mut self,
        mut wave: Vec<Sent>,
        transaction: Option<&str>,
        within: Duration,
        verdict: &mut Verdict,
    ) -> Vec<Result<Ack, Fault>> {
        if let Some(id) = transaction {
            return self.stage(id, wave.into_iter().map(|sent| sent.checked).collect()).await;
        }
        // From here on, the gateway counts the events.
        for whole in wave
            .iter_mut()
            .flat_map(|sent| &mut sent.checked)
            .filter(|batch| batch.events.is_some())
        {
            whole.held.set(0);
        }
        let numbered: Vec<_> = wave.iter().map(|sent| sent.numbered).collect();
        let mut wave = wave.into_iter().peekable();
        let mut written = Vec::new();
        if matches!(verdict, Verdict::Open)
            && self.pass.limits_appends()
            && let Some(first) = wave.next_if(|sent| sent.numbered.is_none())
        {
            let first = self.write_batch(first, within, verdict).await;
            *verdict = match &first {
                Ok(_) => Verdict::Admitted,
                Err(
                    quota @ Fault {
                        code: Code::NotEnoughReplicas, outcome: Outcome::Refused, ..
                    },
                ) => Verdict::Refused(quota.clone()),
                Err(_) => Verdict::Open,
            };
            written.push(first);
        }
        written.extend(join_all(wave.map(|sent| self.write_batch(sent, within, verdict))).await);
        for (numbered, written) in numbered.into_iter().zip(&written) {
            if let Some(batch) = numbered {
                let since = written.as_ref().ok().and_then(|(_, since)| *since);
                self.outcomes.note(batch, written.is_ok(), since);
            }
        }
        written.into_iter().map(|written| Ok(written?.0)).collect()
    }

    /// Appends the parts of a batch that are not there. Also returns a time before which the last one was not written.
    async fn write_batch(
        &self,
        sent: Sent,
        within: Duration,
        verdict: &Verdict,
    ) -> Result<(Ack, Option<Instant>), Fault> {
        let mut batch = sent.checked?;
        if let Verdict::Refused(fault) = verdict {
            return Err(fault.clone());
        }
        let mut since = sent.numbered.and_then(|batch| self.outcomes.since(batch));
        let mut offset = None;
        let mut append_time = -1;
        let mut records = 0;
        for part in &batch.parts {
            let began = Instant::now();
            let attempt = Attempt {
                stream: &batch.stream,
                part,
                numbered: sent.numbered,
                since,
                is_first: records == 0,
                is_continuation: records > 0 || matches!(verdict, Verdict::Admitted),
                within,
            };
            let written = self.write_part(attempt, batch.events.take()).await.map_err(|fault| {
                let partition =
                    self.kafka.partition(&self.pass, &[Verb::Append], &sent.topic, sent.partition);
                if fault.code == Code::InvalidRecord
                    && partition != Ok(Partition::Log(batch.stream.clone()))
                {
                    return Fault::new(Code::UnknownTopicOrPartition, "the topic is deleted");
                }
                after_records(fault, records)
            })?;
            since = written.is_new.then_some(began);
            // Another producer may have written between two parts.
            offset = if records == 0 {
                Some(written.offset)
            } else {
                offset.filter(|first| first + records == written.offset)
            };
            if part.has_append_time {
                append_time = written.stamp.unix_ms().cast_signed();
            }
            records += part.count as u64;
        }
        Ok((Ack { append_time, ..self.ack(&batch, offset) }, since))
    }

    /// Appends a part, unless it is there. Waits for a full queue, because some clients would send their whole request again.
    /// A later part waits out every passing refusal: without idempotence, a retry would repeat the earlier parts.
    async fn write_part(
        &self,
        attempt: Attempt<'_>,
        mut events: Option<Vec<Event>>,
    ) -> Result<Written, Fault> {
        let Attempt { stream, part, since, is_first, is_continuation, within, .. } = attempt;
        let writer = Writer {
            gateway: self.gateway(),
            searches: &self.kafka.searches,
            call: Call { is_continuation, ..Call::new(Arc::clone(&self.pass), Some(within)) },
            deadline: Instant::now() + within,
        };
        loop {
            let events = match events.take() {
                Some(events) => events,
                None => timed(part, events_with_subjects(stream, part.records()?)?),
            };
            let written = if let Some((batch, (producer, sequences))) =
                attempt.numbered.zip(part.producer)
            {
                let numbered = Numbered { sequences, ..batch };
                let retry = Retry {
                    tag: numbered.tag(sequences.next),
                    previous: Some(numbered.tag(sequences.first)),
                    floor: birth_of(producer.id, self.kafka.region(|region| region.newest_stamp())),
                    since,
                    made_ms: Some(produced_ms(&events[0])),
                };
                if is_first
                    && let Some(written) =
                        self.check_order(&writer, numbered, retry, &events).await?
                {
                    return Ok(written);
                }
                writer.append_once(retry, submission(None, events)).await
            } else {
                writer.append(submission(None, events).into()).await
            };
            let Err(AppendError::Refused(refusal)) = &written else { return Ok(written?) };
            let waits = if is_first { refusal.is_queue_full() } else { refusal.retryable() };
            let pause = refusal.retry_after().unwrap_or(RETRY_AFTER);
            if !waits || Instant::now() + pause + within / 2 >= writer.deadline {
                return Ok(written?);
            }
            let _held = self.pass.account.count(part.bytes());
            sleep(pause).await;
        }
    }

    /// Refuses a batch that would leave a gap in the sequences. Returns its place if it turns out to be written.
    async fn check_order(
        &self,
        writer: &Writer<'_>,
        batch: Numbered,
        retry: Retry,
        events: &[Event],
    ) -> Result<Option<Written>, Fault> {
        let is_next = || {
            self.outcomes.is_next(batch, |tag| self.kafka.region(|region| region.has_written(tag)))
        };
        if is_next() {
            return Ok(None);
        }
        // After a gap, producers send the batch again in a new epoch. So this node must not be behind the home.
        let is_sure = !self.outcomes.awaits_retry(batch)
            && self.kafka.await_written(&Partition::Log(events[0].stream.clone())).await;
        if is_next() {
            return Ok(None);
        }
        // The region may remember only later batches of the producer.
        let found = writer.find(retry, &submission(None, events.to_vec()).into()).await?;
        let code = if is_sure { Code::OutOfOrderSequenceNumber } else { Code::NotEnoughReplicas };
        let why = "the batch before this one is not written";
        found.map(Some).map_err(|_| Fault { outcome: Outcome::Refused, ..Fault::new(code, why) })
    }
}

/// Append of one part of a batch.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    stream: &'a str,
    part: &'a Batch,
    /// The whole batch, if its producer is idempotent.
    numbered: Option<Numbered>,
    /// Time before which the part was not written, if one is known.
    since: Option<Instant>,
    is_first: bool,
    /// True if the quotas have admitted its batch or its request.
    is_continuation: bool,
    within: Duration,
}

/// Returns the fault for a batch whose first records are written.
fn after_records(fault: Fault, records: u64) -> Fault {
    if records == 0 {
        return fault;
    }
    let Fault { code, why, outcome, .. } = fault;
    // These codes would say that nothing is written.
    let is_passing = matches!(code, Code::NotEnoughReplicas | Code::NotLeaderOrFollower);
    let code = if is_passing { Code::RequestTimedOut } else { code };
    let why = format!("the first {records} records are written; then: {why}");
    Fault { outcome, ..Fault::new(code, why) }
}

impl From<AppendError> for Fault {
    fn from(error: AppendError) -> Self {
        let code = match &error {
            AppendError::Refused(refusal) => match refusal {
                Refusal::Withheld(_) => NOT_HELD,
                Refusal::NotNow(why) if why.field == "home" => NOT_HELD,
                Refusal::Invalid(why) if why.field == "regions" => Code::NotEnoughReplicas,
                Refusal::Invalid(invalid) if invalid.actual > invalid.limit => {
                    Code::MessageTooLarge
                }
                Refusal::Invalid(_)
                | Refusal::NotNow(_)
                | Refusal::TimerState { .. }
                | Refusal::Tombstoned { .. } => Code::InvalidRecord,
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
            AppendError::RegionsShort { .. }
            | AppendError::Unconfirmed { .. }
            | AppendError::Unknown { .. } => Code::RequestTimedOut,
        };
        let fault = Self::new(code, &error);
        Self { outcome: outcome_of(&error.into()), ..fault }
    }
}
