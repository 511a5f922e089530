//! Transactional producers, and ids for idempotent ones.

use anabranch_core::atlas::access::{Streams, Verb};
use anabranch_core::kafka::transaction::{Answer, Producer, Request};
use anabranch_core::kafka::{Code, is_id};
use bytes::Bytes;

use super::batch::Batch;
use super::by_topic::{self, ByTopic};
use super::checked::Checked;
use super::coordinator::ask_transaction;
use super::once::new_producer;
use super::produce::Ack;
use super::{Fault, Session};

/// Bytes of the batches that are staged at once. They share an append with the state of their transaction.
const STAGE_BYTES: usize = 2 * 1024 * 1024;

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
        self.check_not_sealed(Code::TransactionalIdAuthorizationFailed)
            .map_err(|fault| fault.code)?;
        ask_transaction(self.gateway(), &self.pass.on_behalf(), id, request, batches).await
    }

    /// Returns the id and the epoch of a new producer, which may have a transactional id.
    pub async fn begin_producer(
        &self,
        id: Option<&str>,
        timeout_ms: u32,
        known: Option<Producer>,
    ) -> Result<Producer, Code> {
        let nonce = self.kafka.random();
        let Some(id) = id else {
            self.pass
                .check_some(&Verb::Append.on(Streams::ALL))
                .map_err(|_| Code::ClusterAuthorizationFailed)?;
            let newest = self.kafka.region(|region| region.newest_stamp());
            return Ok(Producer { id: new_producer(newest, nonce), epoch: 0 });
        };
        let init = Request::Init { user: self.pass.name().to_owned(), nonce, timeout_ms, known };
        match self.ask_transaction(id, init, Vec::new()).await? {
            Answer::Producer(producer) => Ok(producer),
            _ => Err(Code::InvalidTxnState),
        }
    }

    /// Opens a transaction, if it is not open. Returns the outcome for each partition that it is to write.
    pub async fn add_partitions(
        &self,
        id: &str,
        producer: Producer,
        topics: ByTopic<()>,
    ) -> ByTopic<Option<Code>> {
        let mut checked = Vec::new();
        for topic in topics {
            // Producers ask again after this code.
            let created = self.create_announced(&topic.0).await.map_err(|fault| match fault.code {
                Code::RequestTimedOut | Code::NotEnoughReplicas => Code::UnknownTopicOrPartition,
                code => code,
            });
            checked.extend(by_topic::map(vec![topic], |topic, partition, ()| {
                created.and_then(|()| {
                    self.kafka.partition(&self.pass, &[Verb::Append], topic, partition)
                })
            }));
        }
        // The coordinator learns of a partition with its first batch.
        let added = self.ask_transaction(id, Request::Add(producer, None), Vec::new()).await.err();
        by_topic::map(checked, |_, _, checked| checked.err().or(added))
    }

    /// Commits or aborts the open transaction.
    pub async fn end_transaction(
        &self,
        id: &str,
        producer: Producer,
        commits: bool,
    ) -> Result<(), Code> {
        let request = if commits { Request::Commit(producer) } else { Request::Abort(producer) };
        self.ask_transaction(id, request, Vec::new()).await.map(drop)
    }

    /// Lets the open transaction commit offsets of a group, and returns its ticket.
    pub async fn add_group(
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
        mut batches: Vec<Result<Checked, Fault>>,
    ) -> Vec<Result<Ack, Fault>> {
        let mut sender = None;
        let mut parts = Vec::new();
        for batch in &mut batches {
            let Ok(checked) = batch else { continue };
            match checked.parts[0].producer {
                None => {
                    *batch = Err(Fault::new(
                        Code::InvalidRecord,
                        "a batch of a transaction must name its producer",
                    ))
                }
                Some((producer, _)) if *sender.get_or_insert(producer) != producer => {
                    *batch = Err(Code::InvalidProducerEpoch.into())
                }
                Some(_) => {
                    checked.held.set(checked.parts.iter().map(Batch::bytes).sum());
                    parts.extend(
                        checked.parts.iter().map(|part| (checked.stream.clone(), part.clone())),
                    );
                }
            }
        }
        let mut placed = Vec::new();
        while let Some(sender) = sender.filter(|_| placed.len() < parts.len()) {
            let mut bytes = 0;
            let rest = &parts[placed.len()..];
            let some = rest
                .iter()
                .take_while(|(_, part)| {
                    bytes += part.bytes();
                    bytes <= STAGE_BYTES
                })
                .count();
            match self.stage_parts(id, sender, &rest[..some]).await {
                Ok(each) if each.len() == some => placed.extend(each),
                failed => {
                    placed.resize(parts.len(), Err(failed.err().unwrap_or(Code::InvalidTxnState)))
                }
            }
        }
        let mut placed = placed.into_iter();
        let ack = |batch: Result<Checked, Fault>| {
            let batch = batch?;
            let offset = placed
                .by_ref()
                .take(batch.parts.len())
                .reduce(|first, later| first.and(later).and(first));
            Ok(self.ack(&batch, offset.expect("each part has its outcome")?))
        };
        batches.into_iter().map(ack).collect()
    }

    /// Returns the offset of each part, if the coordinator tells it.
    async fn stage_parts(
        &self,
        id: &str,
        sender: Producer,
        parts: &[(String, Batch)],
    ) -> Result<Vec<Result<Option<u64>, Code>>, Code> {
        let heads = parts
            .iter()
            .filter_map(|(stream, part)| Some((stream.clone(), part.producer?.1)))
            .collect();
        let bodies = parts.iter().map(|(_, part)| part.to_stage()).collect();
        let request = Request::Place(sender, heads);
        match self.ask_transaction(id, request, bodies).await {
            Ok(Answer::Placed(each)) => Ok(each),
            Ok(Answer::Staged(each)) => Ok(each.into_iter().map(|one| one.map(|_| None)).collect()),
            Ok(_) => Err(Code::InvalidTxnState),
            // Producers do not expect these codes from a partition.
            Err(Code::CoordinatorNotAvailable | Code::ConcurrentTransactions) => {
                Err(Code::RequestTimedOut)
            }
            Err(code) => Err(code),
        }
    }
}
