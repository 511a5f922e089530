//! The coordinator of one transactional id.
//!
//! ```text
//!   Idle, Committed, Aborted ──Add──► Open ──End──► Committing ──all copied──► Committed
//!                                      └──End, Init, time-out──► Aborted
//! ```
//!
//! The batches of an open transaction are *staged*: stored in a stream that no client reads. A commit is first recorded, and
//! then carried out by copying them to their partitions. An abort has nothing to undo.
//!
//! The caller must store the state after each request, before it passes the answer on. It must finish a commit before it
//! makes another request.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Code;
use crate::planted::{self, Bug};

/// Producer in one epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
    /// Its id.
    pub id: i64,
    /// Its epoch.
    pub epoch: i16,
}

/// Numbers of the records of a batch, as its producer counts them in one partition. They wrap around after `i32::MAX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sequences {
    /// Number of the first record.
    pub first: i32,
    /// Number of the first record of the next batch.
    pub next: i32,
}

impl Sequences {
    /// Numbers `records` records from `first` on.
    pub fn of(first: i32, records: i32) -> Self {
        Self { first, next: first.wrapping_add(records) & i32::MAX }
    }

    /// Returns true if the batch begins before the record with the number `other`.
    pub fn is_before(self, other: i32) -> bool {
        (1..i32::MAX / 2).contains(&(other.wrapping_sub(self.first) & i32::MAX))
    }
}

/// Request to the coordinator of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Begins an epoch, which aborts the open transaction and fences its producer.
    Init {
        /// Name of the user.
        user: String,
        /// Random number of this request. It becomes the producer's id if there is none.
        nonce: i64,
        /// Time after which an open transaction is aborted.
        timeout_ms: u32,
        /// Producer that asks, if it had an epoch before.
        known: Option<Producer>,
    },
    /// Opens a transaction unless one is open. It may commit offsets of the named group.
    Add(Producer, Option<String>),
    /// Stages one batch for each of these streams.
    Stage(Producer, Vec<(String, Sequences)>),
    /// Does the same, and asks for their offsets.
    Place(Producer, Vec<(String, Sequences)>),
    /// Commits.
    Commit(Producer),
    /// Aborts.
    Abort(Producer),
    /// Aborts the transaction with this ticket if it has timed out.
    Expire(String),
}

/// Answer of the coordinator of a transactional id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The producer of the new epoch.
    Producer(Producer),
    /// The transaction with this ticket is open.
    Open(String),
    /// Outcome for each batch: true if it must be stored now, false if it was stored before.
    Staged(Vec<Result<bool, Code>>),
    /// Outcome for each batch: the offset that it gets, unless others write its stream before the commit.
    Placed(Vec<Result<Option<u64>, Code>>),
    /// The transaction is decided.
    Over,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Status {
    #[default]
    Idle,
    Open,
    Committing,
    Committed,
    Aborted,
}

/// State of a transactional id. The JSON of this type is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Transaction {
    /// Region in which the id was first used. It names the stream with the staged batches.
    pub born_in: String,
    user: String,
    producer: Option<Producer>,
    /// Producer that may begin the next epoch although it is fenced: it has timed out, or has missed an answer.
    former: Option<Producer>,
    nonce: i64,
    timeout_ms: u32,
    /// Number of transactions that were opened.
    number: u64,
    status: Status,
    /// Time of the request that has last begun or ended a transaction or an epoch. Older requests were overtaken on their way.
    changed_ms: u64,
    /// Next sequence for each stream, in this epoch.
    sequences: BTreeMap<String, i32>,
    /// First sequence for each stream, in the last transaction that was opened.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    firsts: BTreeMap<String, i32>,
    groups: BTreeSet<String>,
    /// True if an earlier transaction has committed offsets of a group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_processor: bool,
    /// Revisions of the staged batches that are not copied yet.
    staged: Range<u64>,
    /// Streams that have their part of the first page of these batches.
    served: BTreeSet<String>,
}

/// Work that is left of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Revisions of the batches to copy.
    pub staged: Range<u64>,
    /// Streams that have their part of the first page already.
    pub served: BTreeSet<String>,
    /// Groups that keep offsets under the ticket.
    pub groups: BTreeSet<String>,
    /// Name of the transaction, which no other one has.
    pub ticket: String,
}

impl Transaction {
    /// Takes a request, which a node got from its client at `asked_ms` since 1970.
    ///
    /// # Errors
    /// The code for the client. Nothing has changed, unless the transaction has timed out.
    pub fn handle(&mut self, asked_ms: u64, request: Request) -> Result<Answer, Code> {
        assert_ne!(self.status, Status::Committing, "a commit is finished before the next request");
        self.expire(asked_ms);
        match request {
            Request::Init { user, nonce, timeout_ms, known } => {
                self.init(asked_ms, user, nonce, timeout_ms, known).map(Answer::Producer)
            }
            Request::Add(by, group) => {
                self.check(by, asked_ms)?;
                if self.status != Status::Open {
                    self.status = Status::Open;
                    self.number += 1;
                    self.firsts.clear();
                    self.changed_ms = asked_ms;
                }
                self.groups.extend(group);
                Ok(Answer::Open(self.ticket()))
            }
            Request::Place(by, batches) => {
                let next = |(stream, _): &(String, Sequences)| {
                    (stream.clone(), self.sequences.get(stream).copied().unwrap_or_default())
                };
                let nexts: Vec<_> = batches.iter().map(next).collect();
                let answer = self.handle(asked_ms, Request::Stage(by, batches))?;
                for (stream, next) in nexts {
                    self.firsts.entry(stream).or_insert(next);
                }
                Ok(answer)
            }
            Request::Stage(by, batches) => {
                self.check(by, asked_ms)?;
                if self.status != Status::Open {
                    return Err(Code::InvalidTxnState);
                }
                Ok(Answer::Staged(
                    batches.into_iter().map(|(stream, batch)| self.stage(stream, batch)).collect(),
                ))
            }
            Request::Commit(by) => {
                self.end(by, asked_ms, Status::Aborted, |open| open.status = Status::Committing)
            }
            Request::Abort(by) => self.end(by, asked_ms, Status::Committed, Self::abort),
            Request::Expire(_) if self.producer.is_none() => Err(Code::InvalidProducerIdMapping),
            Request::Expire(ticket) if self.status == Status::Open && ticket == self.ticket() => {
                Ok(Answer::Open(ticket))
            }
            Request::Expire(_) => Ok(Answer::Over),
        }
    }

    /// Returns the number of records that the open transaction has for a stream before a batch, if it has that batch.
    pub fn records_before(&self, stream: &str, batch: Sequences) -> Option<u64> {
        let first = *self.firsts.get(stream).filter(|first| !batch.is_before(**first))?;
        Some((batch.first.wrapping_sub(first) & i32::MAX).cast_unsigned().into())
    }

    /// Returns the number of records for a stream that may still commit. While a commit is under way, it may have copied some.
    pub fn unwritten(&self, stream: &str) -> u64 {
        // Before format 3, nothing tells the records of a transaction from the earlier ones of its epoch.
        let first = self.firsts.get(stream).or(self.firsts.is_empty().then_some(&0));
        let ends = first.zip(self.sequences.get(stream)).filter(|_| !self.staged.is_empty());
        ends.map_or(0, |(first, next)| {
            (next.wrapping_sub(*first) & i32::MAX).cast_unsigned().into()
        })
    }

    /// Returns the streams that the last transaction has staged batches for, from format 3 on.
    pub fn streams(&self) -> impl Iterator<Item = &str> {
        self.firsts.keys().map(String::as_str)
    }

    /// Returns true if the id has committed offsets of a group.
    pub fn is_processor(&self) -> bool {
        self.is_processor
    }

    /// Returns true if a transaction is open beyond its time-out.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.status == Status::Open && now_ms >= self.changed_ms + u64::from(self.timeout_ms)
    }

    /// Aborts a transaction that is overdue, and fences its producer. That producer may begin a new epoch.
    pub fn expire(&mut self, now_ms: u64) {
        if self.is_overdue(now_ms) {
            self.former = self.producer;
            self.fence();
        }
    }

    /// Forgets a time that is still to come. A clock that was wrong has given it, and all requests would look overtaken.
    pub fn correct_time(&mut self, now_ms: u64) {
        self.changed_ms = self.changed_ms.min(now_ms);
    }

    /// Fences all producers so far, because the newest changes of this state may be lost. A commit that is under way goes on.
    pub fn fence_all(&mut self) {
        if self.status == Status::Open {
            self.abort();
        }
        // Any later epoch may have been in use. After the last one comes a new id.
        self.producer = self.producer.map(|old| Producer { epoch: i16::MAX, ..old });
        self.former = None;
    }

    /// Returns the work that is left, if a commit is under way.
    pub fn commit(&self) -> Option<Commit> {
        (self.status == Status::Committing).then(|| Commit {
            staged: self.staged.clone(),
            served: self.served.clone(),
            groups: self.groups.clone(),
            ticket: self.ticket(),
        })
    }

    /// Notes that the batches before this revision are in their partitions.
    pub fn copied(&mut self, end: u64) {
        assert!(
            self.staged.contains(&(end - 1)),
            "{end} is beyond the staged batches {:?}",
            self.staged
        );
        self.staged.start = end;
        self.served.clear();
    }

    /// Notes that a stream has its part of the first page.
    pub fn serve(&mut self, stream: String) {
        self.served.insert(stream);
    }

    /// Ends a commit whose batches are all copied, and whose groups have their offsets.
    pub fn finish(&mut self) {
        assert!(self.staged.is_empty(), "the batches {:?} are not copied", self.staged);
        self.is_processor |= !self.groups.is_empty();
        self.groups.clear();
        self.status = Status::Committed;
    }

    /// Returns the name of the last transaction that was opened.
    pub fn ticket(&self) -> String {
        format!("{:x}.{}", self.nonce, self.number)
    }

    fn init(
        &mut self,
        asked_ms: u64,
        user: String,
        nonce: i64,
        timeout_ms: u32,
        known: Option<Producer>,
    ) -> Result<Producer, Code> {
        if let Some(producer) = self.producer {
            if user != self.user {
                return Err(Code::TransactionalIdAuthorizationFailed);
            }
            if nonce == self.nonce {
                return Ok(producer);
            }
            if asked_ms < self.changed_ms {
                return Err(Code::ConcurrentTransactions);
            }
            if known.is_some() && known != self.producer && known != self.former {
                return Err(Code::InvalidProducerEpoch);
            }
        }
        self.changed_ms = asked_ms;
        self.user = user;
        self.nonce = nonce;
        self.timeout_ms = timeout_ms;
        let producer = self.fence();
        self.former = known;
        self.status = Status::Idle;
        Ok(producer)
    }

    /// Aborts what is open, and begins an epoch.
    fn fence(&mut self) -> Producer {
        self.abort();
        self.sequences.clear();
        let next = self
            .producer
            .and_then(|old| Some(Producer { epoch: old.epoch.checked_add(1)?, ..old }));
        *self.producer.insert(next.unwrap_or(Producer { id: self.nonce, epoch: 0 }))
    }

    /// Gives up the batches that are not copied yet, and the offsets.
    pub fn abort(&mut self) {
        if !planted::is(Bug::KafkaAbortedIsCopied) {
            self.staged.start = self.staged.end;
        }
        self.groups.clear();
        self.status = Status::Aborted;
    }

    fn check(&self, by: Producer, asked_ms: u64) -> Result<(), Code> {
        match self.producer {
            Some(producer) if producer == by && asked_ms < self.changed_ms => {
                Err(Code::ConcurrentTransactions)
            }
            Some(producer) if producer == by => Ok(()),
            Some(producer) if producer.id == by.id => Err(Code::InvalidProducerEpoch),
            _ => Err(Code::InvalidProducerIdMapping),
        }
    }

    fn stage(&mut self, stream: String, batch: Sequences) -> Result<bool, Code> {
        let next = self.sequences.get(&stream).copied().unwrap_or_default();
        if batch.first != next {
            return if batch.is_before(next) {
                Ok(false)
            } else {
                Err(Code::OutOfOrderSequenceNumber)
            };
        }
        self.sequences.insert(stream, batch.next);
        self.staged.end += 1;
        Ok(true)
    }

    fn end(
        &mut self,
        by: Producer,
        asked_ms: u64,
        opposite: Status,
        decide: impl FnOnce(&mut Self),
    ) -> Result<Answer, Code> {
        self.check(by, asked_ms)?;
        if self.status == opposite {
            return Err(Code::InvalidTxnState);
        }
        if self.status == Status::Open {
            self.changed_ms = asked_ms;
            decide(self);
        }
        Ok(Answer::Over)
    }
}
