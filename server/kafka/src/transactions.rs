//! Requests of transactional producers, and ids for idempotent ones.

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::kafka::transaction::{Answer, Producer, Request};
use anabranch_core::kafka::{Code, is_id};
use anabranch_core::{Event, Refusal};
use anabranch_engine::gateway::AppendError;
use anabranch_engine::gateway::validate::check;
use bytes::Bytes;

use super::connection::Session;
use super::coordinator::ask_transaction;
use super::once::new_producer;
use super::produce::{Checked, submission};
use super::wire::{self, Fault, In, Out, Read};

pub(super) fn read_producer(from: &mut In) -> Read<Producer> {
    Ok(Producer { id: from.i64()?, epoch: from.i16()? })
}

impl Session {
    /// Asks the coordinator of a transactional id, for a caller who may append something.
    async fn ask_transaction(
        &self,
        id: &str,
        request: Request,
        batches: Vec<Bytes>,
    ) -> Result<Answer, Code> {
        self.pass
            .check_some(&Verb::Append.on(Streams::ALL))
            .map_err(|_| Code::TransactionalIdAuthorizationFailed)?;
        ask_transaction(self.gateway(), &self.pass.on_behalf(), id, request, batches).await
    }

    /// Lets the open transaction commit offsets of a group, and returns its ticket.
    pub(super) async fn add_group(
        &self,
        id: &str,
        producer: Producer,
        group: &str,
    ) -> Result<String, Code> {
        if !is_id(group) {
            return Err(Code::InvalidGroupId);
        }
        self.check_group(group).await?;
        match self
            .ask_transaction(id, Request::Add(producer, Some(group.to_owned())), Vec::new())
            .await?
        {
            Answer::Open(ticket) => Ok(ticket),
            _ => Err(Code::InvalidTxnState),
        }
    }

    /// Stores batches aside, and returns the outcome for each one.
    pub(super) async fn stage(
        &self,
        id: &str,
        batches: Vec<Result<Checked, Fault>>,
    ) -> Vec<Result<i64, Fault>> {
        let mut outcomes = Vec::new();
        let mut sender = None;
        let mut heads = Vec::new();
        let mut bodies = Vec::new();
        for batch in batches {
            let checked = async {
                let Checked { stream, batch, events } = batch?;
                if events.iter().any(|event| event.subject().is_some()) {
                    let why = "a record of a transaction may not have the header $subject: its staged copy could not be forgotten";
                    return Err(Fault::new(Code::InvalidRecord, why));
                }
                self.check_as_commit(events).await.map_err(AppendError::from)?;
                let (producer, sequences) = batch.producer.ok_or_else(|| {
                    Fault::new(
                        Code::InvalidRecord,
                        "a batch of a transaction must name its producer",
                    )
                })?;
                if *sender.get_or_insert(producer) != producer {
                    return Err(Code::InvalidProducerEpoch.into());
                }
                heads.push((stream, sequences));
                bodies.push(batch.bytes);
                Ok(-1)
            };
            outcomes.push(checked.await);
        }
        let Some(sender) = sender else { return outcomes };
        let staged = self.ask_transaction(id, Request::Stage(sender, heads), bodies).await;
        for (nth, outcome) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).enumerate() {
            let code = match &staged {
                Ok(Answer::Staged(each)) => {
                    each.get(nth).map_or(Some(Code::InvalidTxnState), |one| one.err())
                }
                Ok(_) => Some(Code::InvalidTxnState),
                // Producers do not expect these codes from a partition.
                Err(Code::CoordinatorNotAvailable | Code::ConcurrentTransactions) => {
                    Some(Code::RequestTimedOut)
                }
                Err(code) => Some(*code),
            };
            *outcome = code.map_or(Ok(-1), |code| Err(code.into()));
        }
        outcomes
    }

    /// Refuses now what could not be appended at the commit, because a commit cannot be taken back.
    async fn check_as_commit(&self, events: Vec<Event>) -> Result<(), Refusal> {
        let gateway = self.gateway();
        let stream = &events[0].stream;
        if self.kafka.state().region(|region| region.retention().deleted().is_tombstoned(stream)) {
            return Err(Refusal::Tombstoned { stream: stream.clone() });
        }
        gateway.check_payloads(gateway.shard_of_access(), &self.pass.account, &events).await?;
        self.pass.check_streams(gateway.shards(), gateway.shard_of_access(), &events).await?;
        check(&submission(None, events).into(), &gateway.settings().limits)?;
        Ok(())
    }
}

pub(super) async fn init(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let id = from.optional_text()?;
    let timeout_ms = from.i32()?.max(0).cast_unsigned();
    let known = from.since(3, read_producer)?.filter(|known| known.id >= 0);
    let nonce = session.kafka.random();
    let newest = session.kafka.state().region(|region| region.newest_stamp());
    let begun = match id {
        Some(id) => {
            session
                .ask_transaction(
                    &id,
                    Request::Init {
                        user: session.pass.name().to_owned(),
                        nonce,
                        timeout_ms,
                        known,
                    },
                    Vec::new(),
                )
                .await
        }
        None => session
            .pass
            .check_some(&Verb::Append.on(Streams::ALL))
            .map(|()| Answer::Producer(Producer { id: new_producer(newest, nonce), epoch: 0 }))
            .map_err(|_| Code::ClusterAuthorizationFailed),
    };
    let producer = if let Ok(Answer::Producer(producer)) = begun {
        producer
    } else {
        Producer { id: -1, epoch: -1 }
    };
    out.throttle(0).code(begun.err()).i64(producer.id).i16(producer.epoch);
    Ok(true)
}

pub(super) async fn add_partitions(
    session: &mut Session,
    mut from: In,
    out: &mut Out,
) -> Read<bool> {
    let id = from.text()?;
    let producer = read_producer(&mut from)?;
    let topics = from.by_topic(|_| Ok(()))?;
    let checked = wire::map(topics, |topic, partition, ()| {
        session.kafka.partition(&session.pass, &[Verb::Append], topic, partition)
    });
    // The coordinator learns of a partition with its first batch.
    let added = session.ask_transaction(&id, Request::Add(producer, None), Vec::new()).await.err();
    out.throttle(0).by_topic(checked, |out, checked| out.code(checked.err().or(added)));
    Ok(true)
}

pub(super) async fn add_offsets(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let id = from.text()?;
    let producer = read_producer(&mut from)?;
    let added = session.add_group(&id, producer, &from.text()?).await;
    out.throttle(0).code(added.err());
    Ok(true)
}

pub(super) async fn end(session: &mut Session, mut from: In, out: &mut Out) -> Read<bool> {
    let id = from.text()?;
    let producer = read_producer(&mut from)?;
    let request = if from.bool()? { Request::Commit(producer) } else { Request::Abort(producer) };
    let ended = session.ask_transaction(&id, request, Vec::new()).await;
    out.throttle(0).code(ended.err());
    Ok(true)
}
