//! The interface of the state machine that applies committed commands, and its connection to openraft.

use std::error::Error;
use std::io;
use std::sync::Arc;

use anabranch_base::env::blocking;
use anabranch_base::keys::Keys;
use anabranch_core::errors::causes;
use anabranch_core::region::Outcome;
use anabranch_core::{Command, DecodeError};
use anabranch_log::RecordId;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, TryStreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, SnapshotMeta};
use openraft::type_config::alias::SnapshotMetaOf;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::encoding::{resume_bytes, resume_from};
use super::fatal::Fatal;
use super::passage::Passages;
use super::snapshot::{Snapshots, Staged};
use super::storage::record_id;
use super::types::{Entry, LogId, Payload, Snapshot, StoredMembership, TypeConfig, index_of};

/// Largest number of entries that the machine gets at once.
const BATCH_ENTRIES: usize = 512;
/// Largest size of the commands that the machine gets at once, in bytes. A single larger command is still
/// allowed.
const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Applies the committed commands of one shard, in order, each exactly once after its checkpoint.
///
/// A machine with a checkpoint stores with it the [`Resume`] of the last batch that the checkpoint contains.
/// It returns this value when it is opened again, and replay starts at the next entry. A machine without a
/// checkpoint returns `None`, and gets the whole log.
pub trait Machine: Send + 'static {
    /// Returns the bytes of the [`Resume`] that was stored with the loaded checkpoint.
    fn resume(&self) -> Option<Bytes>;

    /// Returns the keys of subjects, if the node has any. They travel with the entries that need them.
    fn keys(&self) -> Option<Arc<Keys>> {
        None
    }

    /// Returns the machine's snapshots. Without them, its log must never be purged.
    fn snapshots(&self) -> Option<Arc<dyn Snapshots>> {
        None
    }

    /// Notes that a snapshot of another node has replaced the state.
    fn on_installed(&mut self) {}

    /// Notes that the next commands come from a newly elected leader.
    fn on_new_term(&mut self) {}

    /// Applies a command that carries a part of another region's snapshot. That may wait for the disk.
    ///
    /// # Errors
    /// As for [`apply`](Self::apply).
    fn adopt(
        &mut self,
        command: Bytes,
        resume: Resume,
    ) -> BoxFuture<'_, Result<Outcome, MachineFailed>> {
        Box::pin(async move { Ok(self.apply(vec![(resume.index, command)], &resume)?.remove(0)) })
    }

    /// Applies committed commands, given as (log index, encoded command) in rising order. The list is empty
    /// if the batch only held entries of Raft itself.
    ///
    /// Shape: one outcome for each command, in order. Afterwards everything up to `resume.index` is applied.
    /// # Errors
    /// [`MachineFailed`]: the machine cannot continue. The node stops serving the shard for good.
    fn apply(
        &mut self,
        commands: Vec<(u64, Bytes)>,
        resume: &Resume,
    ) -> Result<Vec<Outcome>, MachineFailed>;
}

/// The position of a machine in the log after a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resume {
    /// Index of the last applied entry; the log counts from 1.
    pub index: u64,
    /// Bytes to store with a checkpoint of exactly this state. Opaque.
    pub bytes: Bytes,
}

impl Resume {
    /// Returns the id of the last applied entry.
    pub fn entry(&self) -> Result<RecordId, DecodeError> {
        let (last, _) = resume_from(self.bytes.clone())?;
        if last.index.checked_add(1) != Some(self.index) {
            return Err(DecodeError::Invalid { what: "entry of a resume mark", value: last.index });
        }
        Ok(record_id(&last))
    }

    /// Returns the ids of the voters and learners after that entry.
    pub fn nodes(&self) -> Result<Vec<u64>, DecodeError> {
        Ok(resume_from(self.bytes.clone())?.1.nodes().map(|(id, _)| *id).collect())
    }
}

/// Error of a machine that cannot continue.
#[derive(Debug, thiserror::Error)]
#[error("failed to apply the log: {reason}")]
pub struct MachineFailed {
    /// The problem, for the operator.
    pub reason: String,
    /// The underlying error.
    #[source]
    pub source: Option<Box<dyn Error + Send + Sync>>,
}

/// Adapter from a [`Machine`] to openraft's interface.
pub struct StateMachine {
    /// In a mutex because openraft requires `Sync`. No two threads ever compete for it.
    machine: Mutex<Box<dyn Machine>>,
    applied: Option<LogId>,
    membership: StoredMembership,
    fatal: Fatal,
    passages: Passages,
    /// Wakes the task that purges the log.
    pub(super) purge_due: Arc<Notify>,
}

impl StateMachine {
    /// Opens the adapter at the machine's checkpoint.
    ///
    /// # Errors
    /// `InvalidData` if the machine's resume mark cannot be read.
    pub(super) fn open(
        machine: Box<dyn Machine>,
        fatal: Fatal,
        passages: Passages,
    ) -> io::Result<Self> {
        let resumed = machine.resume().map(resume_from).transpose();
        let resumed = resumed.map_err(|error| {
            let reason = format!("the resume mark of the checkpoint cannot be read: {error}");
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })?;
        let (applied, membership) = match resumed {
            Some((applied, membership)) => (Some(applied), membership),
            None => (None, StoredMembership::default()),
        };
        Ok(Self {
            machine: Mutex::new(machine),
            applied,
            membership,
            fatal,
            passages,
            purge_due: Arc::default(),
        })
    }

    fn meta(&self) -> SnapshotMetaOf<TypeConfig> {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    async fn adopt(&mut self, entry: LogId, command: Bytes) -> io::Result<Outcome> {
        self.applied = Some(entry);
        let bytes = resume_bytes(&entry, &self.membership);
        let resume = Resume { index: index_of(&entry), bytes };
        let outcome = self.machine.get_mut().adopt(command, resume).await;
        self.purge_due.notify_one();
        outcome.map_err(|error| self.stop(&error))
    }

    fn apply_batch(&mut self, batch: &mut Batch) -> io::Result<()> {
        let Some(last) = batch.last.take() else { return Ok(()) };
        if let Some(membership) = batch.membership.take() {
            self.membership = membership;
        }
        self.applied = Some(last);
        let bytes = resume_bytes(&last, &self.membership);
        let resume = Resume { index: index_of(&last), bytes };
        let commands = std::mem::take(&mut batch.commands);
        let count = commands.len();
        self.passages.committed.note(resume.index);
        let outcomes = self.machine.get_mut().apply(commands, &resume);
        self.passages.applied.note(resume.index);
        let outcomes = outcomes.map_err(|error| self.stop(&error))?;
        assert_eq!(outcomes.len(), count, "a machine answers every command");
        batch.answer(outcomes);
        Ok(())
    }

    fn stop(&self, error: &MachineFailed) -> io::Error {
        let reason = match &error.source {
            Some(source) => format!("{error}: {}", causes(&**source)),
            None => error.to_string(),
        };
        self.fatal.raise(&reason);
        io::Error::other(reason)
    }
}

/// Entries on their way into the machine.
#[derive(Default)]
struct Batch {
    commands: Vec<(u64, Bytes)>,
    bytes: usize,
    last: Option<LogId>,
    membership: Option<StoredMembership>,
    /// For each entry, the caller that waits for it, and true if the entry is a command.
    waiting: Vec<(Option<ApplyResponder<TypeConfig>>, bool)>,
}

impl Batch {
    fn push(&mut self, entry: Entry, responder: Option<ApplyResponder<TypeConfig>>) {
        let is_command = matches!(entry.payload, Payload::Normal(_));
        self.waiting.push((responder, is_command));
        self.last = Some(entry.log_id);
        match entry.payload {
            Payload::Blank => {}
            Payload::Normal(command) => {
                self.bytes += command.0.len();
                self.commands.push((index_of(&entry.log_id), command.0));
            }
            Payload::Membership(membership) => {
                self.membership = Some(StoredMembership::new(Some(entry.log_id), membership));
            }
        }
    }
    fn is_full(&self) -> bool {
        self.waiting.len() >= BATCH_ENTRIES || self.bytes >= BATCH_BYTES
    }
    fn answer(&mut self, outcomes: Vec<Outcome>) {
        self.bytes = 0;
        let mut outcomes = outcomes.into_iter();
        for (responder, is_command) in self.waiting.drain(..) {
            // Raft's own entries always take effect, and this outcome is never read.
            let outcome = if is_command { outcomes.next() } else { Some(Outcome::Accepted) };
            if let (Some(responder), Some(outcome)) = (responder, outcome) {
                responder.send(outcome);
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Option<Staged>;
    type SnapshotBuilder = Present;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut batch = Batch::default();
        while let Some((entry, responder)) = entries.try_next().await? {
            if let Payload::Normal(command) = &entry.payload
                && Command::is_adopt(&command.0)
            {
                self.apply_batch(&mut batch)?;
                let outcome = self.adopt(entry.log_id, command.0.clone()).await?;
                if let Some(responder) = responder {
                    responder.send(outcome);
                }
                continue;
            }
            if matches!(entry.payload, Payload::Blank) {
                self.apply_batch(&mut batch)?;
                self.machine.get_mut().on_new_term();
            }
            batch.push(entry, responder);
            if batch.is_full() {
                self.apply_batch(&mut batch)?;
            }
        }
        self.apply_batch(&mut batch)
    }

    async fn get_snapshot_builder(&mut self) -> Present {
        Present(self.meta())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        staged: Option<Staged>,
    ) -> io::Result<()> {
        let staged = staged.expect("only a fetched snapshot is ahead of the machine");
        if let Err(error) = blocking(staged.install).await {
            let reason = format!("a snapshot cannot be installed: {}", causes(&*error));
            return Err(self.stop(&MachineFailed { reason, source: None }));
        }
        self.machine.get_mut().on_installed();
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.applied.map(|_| Snapshot { meta: self.meta(), snapshot: None }))
    }
}

/// Names the applied state as a snapshot. Its content is only read when a node fetches it.
pub struct Present(SnapshotMetaOf<TypeConfig>);

impl RaftSnapshotBuilder<TypeConfig> for Present {
    type SnapshotData = Option<Staged>;
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(Snapshot { meta: self.0.clone(), snapshot: None })
    }
}
