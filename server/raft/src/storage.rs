//! Connects openraft to the shard's log: entries, vote and commit mark.
//!
//! openraft counts entries from 0 and the log from 1. [`index_of`] and its reverse convert between them.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_log::{Done, Log, LogError, ReadError, Record, RecordId, RecordKind};
use bytes::Bytes;
use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::encoding::{
    committed_bytes, committed_from, membership_bytes, membership_from, vote_bytes, vote_from,
};
use super::fatal::Fatal;
use super::formats::{format_of, note_format};
use super::passage::Passages;
use super::purge::{covered_index, last_entry, purge_through};
use super::restore::committed_index;
use super::snapshot::Snapshots;
use super::types::{Entry, LeaderId, LogId, Payload, Proposal, TypeConfig, Vote, index_of};

/// Bytes of entries in one message to a follower, and in one read of the log. A single entry may be larger.
/// Even with the largest entry, a message stays below 16 MiB.
pub(super) const READ_BYTES: usize = 4 * 1024 * 1024;
/// Pause after the archive has failed.
const ARCHIVE_AGAIN: Duration = Duration::from_secs(1);

/// Pause before a read is tried again that failed because too many files were open.
const OPEN_AGAIN: Duration = Duration::from_millis(500);

/// Longest wait for the repair of a damaged record, and the pause between two looks at it.
const REPAIR_WITHIN: Duration = Duration::from_secs(10);
const REPAIR_LOOK: Duration = Duration::from_millis(100);

/// Most records that one damaged block of a compressed segment has.
const DAMAGED_MAX: usize = 512;

/// The log of one shard, as openraft writes it.
pub(super) struct Storage {
    reader: Reader,
    passages: Passages,
    snapshots: Option<Arc<dyn Snapshots>>,
}

/// Reader of that log for openraft. Clones are cheap.
#[derive(Clone)]
pub(super) struct Reader {
    log: Log,
    fatal: Fatal,
}

impl Storage {
    pub(super) fn new(log: Log, fatal: Fatal, passages: Passages) -> Self {
        Self { reader: Reader { log, fatal }, passages, snapshots: None }
    }

    pub(super) fn with_snapshots(self, snapshots: Option<Arc<dyn Snapshots>>) -> Self {
        Self { snapshots, ..self }
    }
}

impl Reader {
    /// Returns a callback for the log's writer, and the receiver of its result.
    fn done(&self) -> (Done, oneshot::Receiver<Result<(), LogError>>) {
        let (sender, receiver) = oneshot::channel();
        // If the receiver is gone, openraft was shut down and no one waits for the result.
        (Box::new(move |result| drop(sender.send(result))), receiver)
    }

    /// Waits until the log's queue has room. Without this, the log itself would block a thread for as long as
    /// the disk is full. openraft makes one append at a time.
    async fn space(&self, records: &[Record]) {
        let (ready, come) = oneshot::channel();
        // Dropping the sender is enough as a signal to check the log again.
        self.log.on_space(records, Box::new(move || drop::<oneshot::Sender<()>>(ready)));
        let _ = come.await;
    }

    async fn wait(
        &self,
        what: &str,
        receiver: oneshot::Receiver<Result<(), LogError>>,
    ) -> io::Result<()> {
        match receiver.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(self.stop(what, &error)),
            Err(_) => Err(self.stop(what, &"the log's writer has ended")),
        }
    }

    /// Stores the reason where the node looks for it, because openraft stops at the first storage error.
    fn stop(&self, what: &str, error: &dyn std::fmt::Display) -> io::Error {
        let reason = format!("failed to {what}: {error}");
        self.fatal.raise(&reason);
        io::Error::other(reason)
    }

    /// Reads the entries of a range in openraft's numbers, which must lie within the log. If too many files
    /// are open, the archive fails or a record is being repaired, it waits. openraft would stop at the first error.
    async fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let mut repaired_by = None;
        let records = loop {
            let wanted = range.start + 1..range.end + 1;
            let read = if self.log.is_archived(wanted.start) {
                let log = self.log.clone();
                blocking(move || log.read(wanted, max_bytes)).await
            } else {
                self.log.read(wanted, max_bytes)
            };
            match read {
                Err(error @ ReadError::Archive { .. }) => {
                    tracing::warn!(%error, "a node that catches up or replays its log waits for the archive");
                    tokio::time::sleep(ARCHIVE_AGAIN).await;
                }
                Ok(records) => break records,
                // The log was cut back after the range was determined. openraft accepts an early end.
                Err(ReadError::BeyondEnd { .. }) => return Ok(Vec::new()),
                // A task that replicates may outlive its leadership, and so miss a purge.
                Err(ReadError::BeforeFirst { .. }) => return Ok(Vec::new()),
                Err(error) if error.is_out_of_files() => {
                    tracing::warn!(%error, "failed to read the log; trying again until it works");
                    tokio::time::sleep(OPEN_AGAIN).await;
                }
                Err(error @ ReadError::Corrupt { .. }) => {
                    let until = *repaired_by.get_or_insert(Instant::now() + REPAIR_WITHIN);
                    loop {
                        if Instant::now() >= until {
                            return Err(self.stop("read the log", &error));
                        }
                        tokio::time::sleep(REPAIR_LOOK).await;
                        if self.log.damage().is_none() {
                            break;
                        }
                    }
                }
                Err(error) => return Err(self.stop("read the log", &error)),
            }
        };
        records.into_iter().map(|record| self.entry(record)).collect()
    }

    fn entry(&self, record: Record) -> io::Result<Entry> {
        let log_id = log_id(record.id());
        let payload = match record.kind {
            RecordKind::Blank => Payload::Blank,
            RecordKind::Command => Payload::Normal(Proposal(record.payload)),
            RecordKind::Membership => {
                let membership = membership_from(record.payload)
                    .map_err(|error| self.stop("read a membership entry", &error))?;
                Payload::Membership(membership)
            }
        };
        Ok(Entry { log_id, payload })
    }

    /// Converts a range of openraft, and limits it to the entries in the log.
    fn clamp(&self, range: impl RangeBounds<u64>) -> Range<u64> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let held = self.log.last().map_or(0, |last| last.index);
        start..end.min(held)
    }
}

pub(super) fn log_id(RecordId { index, term, leader }: RecordId) -> LogId {
    LogId::new(LeaderId { term, node_id: leader }, index - 1)
}

pub(super) fn record_id(id: &LogId) -> RecordId {
    RecordId { index: index_of(id), term: id.leader_id.term, leader: id.leader_id.node_id }
}

fn record(entry: Entry) -> Record {
    let (kind, payload) = match entry.payload {
        Payload::Blank => (RecordKind::Blank, Bytes::new()),
        Payload::Normal(command) => (RecordKind::Command, command.0),
        Payload::Membership(members) => (RecordKind::Membership, membership_bytes(&members)),
    };
    let LeaderId { term, node_id } = entry.log_id.leader_id;
    Record { index: index_of(&entry.log_id), term, leader: node_id, kind, payload }
}

impl RaftLogReader<TypeConfig> for Reader {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // Only `get_log_id` asks like this, at a start, for the entry after the snapshot. That must work without the archive.
        let first = Bound::Included(covered_index(&self.log));
        if (range.start_bound().cloned(), range.end_bound().cloned()) == (first, first) {
            return Ids(self.clone()).try_get_log_entries(range).await;
        }
        let mut wanted = self.clamp(range);
        let mut entries = Vec::new();
        while !wanted.is_empty() {
            let read = self.read(wanted.clone(), READ_BYTES).await?;
            // The log was cut back in the meantime. openraft accepts an early end, but not a gap.
            let Some(last) = read.last() else { break };
            wanted.start = last.log_id.index + 1;
            entries.extend(read);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let wanted = self.clamp(start..end);
        self.read(wanted, READ_BYTES).await
    }

    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let reader = self.clone();
        let start = (reader.clamp(range), Vec::new().into_iter());
        // Read piece by piece, because the range can be the whole log when a node catches up.
        let entries = stream::try_unfold(start, move |(mut wanted, mut held)| {
            let reader = reader.clone();
            async move {
                if held.len() == 0 && !wanted.is_empty() {
                    held = reader.read(wanted.clone(), READ_BYTES).await?.into_iter();
                }
                let next: Option<Entry> = held.next();
                Ok(next.map(|entry| {
                    wanted.start = entry.log_id.index + 1;
                    (entry, (wanted, held))
                }))
            }
        });
        Box::pin(entries)
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        Ids(self.clone()).get_key_log_ids(range).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        vote_from(self.log.hard_state().vote).map_err(|error| self.stop("read the vote", &error))
    }
}

/// Reader of entries without their payloads. At a start, openraft searches the whole log for changes of the leader. That
/// must work without the archive, and despite a damaged record.
struct Ids(Reader);

/// Returns the identity of a record that is damaged, if the nearest whole ones on both sides are of one leader.
fn id_of_damaged(log: &Log, index: u64) -> Option<RecordId> {
    let read = |index: u64| log.read(index..index + 1, 0);
    let was_known = log.damage().is_some();
    let Err(ReadError::Corrupt { segment, .. }) = read(index) else { return None };
    let whole = |index| log.archived_id(index).or_else(|| Some(read(index).ok()?.pop()?.id()));
    let before = (log.range().start..index).rev().take(DAMAGED_MAX).find_map(whole)?;
    let after = (index + 1..log.range().end).take(DAMAGED_MAX).find_map(whole)?;
    ((before.term, before.leader) == (after.term, after.leader)).then(|| {
        // No reader has failed. The scrub will find it.
        if !was_known {
            log.forget_damage(segment);
        }
        RecordId { index, ..before }
    })
}

impl RaftLogReader<TypeConfig> for Ids {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut entries = Vec::new();
        for index in self.0.clamp(range) {
            let log = &self.0.log;
            match log.archived_id(index + 1).or_else(|| id_of_damaged(log, index + 1)) {
                Some(id) => entries.push(Entry { log_id: log_id(id), payload: Payload::Blank }),
                None => entries.extend(self.0.read(index..index + 1, 0).await?),
            }
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.0.read_vote().await
    }
}

impl RaftLogStorage<TypeConfig> for Storage {
    type LogReader = Reader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = &self.reader.log;
        let last_log_id = last_entry(log).map(log_id);
        Ok(LogState { last_purged_log_id: log.before().map(log_id), last_log_id })
    }

    async fn get_log_reader(&mut self) -> Reader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, saved) = self.reader.done();
        self.reader.log.save_vote(vote_bytes(vote, format_of(&self.reader.log)), done);
        self.reader.wait("save the vote", saved).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let saved =
            self.reader.log.save_committed(index_of(&committed), committed_bytes(&committed));
        saved.map_err(|error| self.reader.stop("save the commit mark", &error))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let committed = committed_from(self.reader.log.hard_state().committed);
        committed.map_err(|error| self.reader.stop("read the commit mark", &error))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: Vec<Record> = entries.into_iter().map(record).collect();
        let last = records.last().map_or(0, |record| record.index);
        self.passages.written.note(last);
        let noted = note_format(&self.reader.log, &records).await;
        noted.map_err(|error| self.reader.stop("save the format", &error))?;
        self.reader.space(&records).await;
        let synced = self.passages.synced.clone();
        let reader = self.reader.clone();
        let done = move |result: Result<(), LogError>| {
            synced.note(last);
            flushed.io_completed(result.map_err(|error| reader.stop("append to the log", &error)));
        };
        self.reader.log.append(records, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let committed = committed_index(&self.reader.log);
        if last.as_ref().map_or(0, index_of) < committed {
            let why = format!(
                "the leader lacks entry {committed}, which is committed; this node keeps its log \
                 (docs/runbooks/lost-majority.md)"
            );
            return Err(self.reader.stop("follow the leader", &why));
        }
        if let Some(last) = &last {
            // The log reads this entry too, and would refuse the cut if it could not open the segment.
            self.reader.read(last.index..last.index + 1, 0).await?;
        }
        let (done, cut) = self.reader.done();
        self.reader.log.truncate_after(last.as_ref().map(index_of), done);
        self.reader.wait("cut the log back", cut).await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        let log = &self.reader.log;
        let is_covered = index_of(&last) <= covered_index(log);
        let Some(snapshots) = self.snapshots.as_ref().filter(|_| is_covered) else {
            let why = format!("no snapshot covers entry {}", index_of(&last));
            return Err(self.reader.stop("purge the log", &why));
        };
        let purged = purge_through(log, record_id(&last), snapshots.format()).await;
        purged.map_err(|error| self.reader.stop("purge the log", &error))
    }
}

#[cfg(test)]
mod tests;
