//! Finds out that the nodes of a region hold different histories.
//!
//! Raft assumes that a majority remembers. If a majority of the disks is rolled back, these nodes elect a leader that
//! lacks committed entries. They use terms and indexes again, so Raft cannot even tell their entries from the lost
//! ones. The leader would overwrite the last copy, or continue it with entries that do not belong to it.
//!
//! So two nodes exchange a [`Witness`] when one of them starts, and before a leader replicates over a new connection.
//!
//! - A node that lacks committed entries cannot win an election. The survivor then leads, and nothing is lost.
//! - If the histories have diverged already, both nodes *halt*: they refuse Raft's messages and their clients. Each
//!   side may hold acknowledged events, so only an operator can choose. The process stays up, to tell the other nodes.
//!
//! Source: docs/adr/0036-lost-majority.md.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anabranch_backup::Anchor;
use anabranch_core::DecodeError;
use anabranch_core::codec::{Put, Reader};
use anabranch_core::planted::{self, Bug};
use anabranch_log::{HardState, Log, Record, RecordKind};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::encoding::{
    committed_from, put_maybe_log_id, put_vote, take_maybe_log_id, take_vote, vote_from,
};
use super::group::RaftGroup;
use super::purge::{covered_index, last_entry};
use super::storage::log_id;
use super::types::{LogId, Vote, index_of};

/// Time after a start in which a node that is behind expects a leader to bring it up to date.
const LEADER_WITHIN: Duration = Duration::from_secs(3);

/// The end of the history that a node knows to be committed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Witness {
    /// Vote of the node. No later leader has committed its entries.
    pub(super) vote: Vote,
    committed: Option<LogId>,
    /// Last committed command. Raft's own entries can be equal in two histories.
    command: Anchor,
}

impl Witness {
    /// Returns the witness of a log. An unreadable hard state stops the shard elsewhere.
    pub(super) fn of(log: &Log) -> Self {
        let witness = Self::of_state(log.hard_state());
        let indexes = (1..=witness.committed_index()).rev();
        let mut records = indexes.map_while(|index| record(log, index));
        let command = records.find(|record| record.kind == RecordKind::Command);
        Self { command: command.as_ref().map(Anchor::of).unwrap_or_default(), ..witness }
    }

    /// Returns the witness of a log whose records cannot be read.
    pub(super) fn of_state(state: HardState) -> Self {
        let vote = vote_from(state.vote).ok().flatten().unwrap_or(Vote::new(0, 0));
        let committed = committed_from(state.committed).ok().flatten();
        Self { vote, committed, command: Anchor::default() }
    }

    /// Returns the last committed entry, from 1; 0 if there is none.
    pub(super) fn committed_index(&self) -> u64 {
        self.committed.map_or(0, |committed| committed.index.saturating_add(1))
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        put_vote(&mut out, &self.vote);
        put_maybe_log_id(&mut out, self.committed.as_ref());
        out.put_varint(self.command.index);
        out.put(&self.command.hash);
        out.into()
    }

    pub(super) fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let vote = take_vote(&mut reader)?;
        let committed = take_maybe_log_id(&mut reader)?;
        let command = Anchor::decode(&mut reader)?;
        reader.finish("a witness")?;
        Ok(Self { vote, committed, command })
    }
}

/// Error: another node of the region holds another history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the log of this node has diverged from that of node {from}, because disks were lost or rolled back. Both logs \
     are kept, and neither is served until you choose one (docs/runbooks/lost-majority.md)"
)]
pub struct Diverged {
    /// The other node.
    pub from: u64,
}

/// This node's history, and the results of comparing it with others. Clones share it.
#[derive(Clone)]
pub(super) struct History(Arc<Inner>);

struct Inner {
    log: Log,
    voters: watch::Receiver<BTreeSet<u64>>,
    /// Newest entry that another voter has called committed.
    committed_elsewhere: Mutex<Option<LogId>>,
    has_asked_all: AtomicBool,
    started: Instant,
    halted: OnceLock<Diverged>,
}

impl RaftGroup {
    /// Returns true if another voter has committed entries beyond this log, and no leader is there to send them.
    pub fn is_left_behind(&self) -> bool {
        let history = &self.peers().history.0;
        let Some(theirs) = *history.committed_elsewhere.lock() else { return false };
        last_entry(&history.log).is_none_or(|last| last.index < index_of(&theirs))
            && history.started.elapsed() > LEADER_WITHIN
            && !self.is_in_touch()
    }
}

impl History {
    pub(super) fn new(log: Log, voters: watch::Receiver<BTreeSet<u64>>) -> Self {
        Self(Arc::new(Inner {
            log,
            voters,
            committed_elsewhere: Mutex::default(),
            has_asked_all: AtomicBool::default(),
            started: Instant::now(),
            halted: OnceLock::new(),
        }))
    }

    pub(super) fn log(&self) -> &Log {
        &self.0.log
    }

    pub(super) fn witness(&self) -> Witness {
        Witness::of(&self.0.log)
    }

    /// Compares the witness of `node` with this log. `leading` is this node's vote, if it asks as the leader.
    ///
    /// # Errors
    /// [`Diverged`] if the log must hold the other node's history, and does not.
    pub(super) fn compare(
        &self,
        node: u64,
        theirs: &Witness,
        leading: Option<&Vote>,
    ) -> Result<(), Diverged> {
        if planted::is(Bug::HistoriesNotCompared) {
            return Ok(());
        }
        let Some(committed) = theirs.committed else { return Ok(()) };
        let ours = committed_from(self.0.log.hard_state().committed).ok().flatten();
        // Release 0.3.0 keeps its old vote when it fetches a snapshot at a start.
        let latest = theirs.vote.leader_id.max(committed.leader_id);
        let must_hold = ours.is_some_and(|ours| ours.index >= committed.index)
            || leading.is_some_and(|vote| vote.leader_id >= latest);
        // A log that has stopped no longer shows the entries that it failed to sync. That can happen during the comparison.
        if must_hold
            && self.contradicts(committed, theirs.command)
            && self.0.log.stopped().is_none()
        {
            return Err(self.on_diverged(node));
        }
        if self.is_voter(node) {
            let mut known = self.0.committed_elsewhere.lock();
            *known = theirs.committed.max(*known);
        }
        Ok(())
    }

    /// Returns true if this log has the entries that another node knows to be committed.
    pub(super) fn holds(&self, theirs: &Witness) -> bool {
        theirs.committed.is_some_and(|committed| !self.contradicts(committed, theirs.command))
    }

    /// Halts if `node` is a voter. A learner or a former member must not stop the region.
    pub(super) fn on_diverged(&self, node: u64) -> Diverged {
        if self.is_voter(node) {
            self.halt(node);
        }
        Diverged { from: node }
    }

    /// Halts this node until its next start.
    pub(super) fn halt(&self, from: u64) {
        let diverged = Diverged { from };
        if self.0.halted.set(diverged).is_ok() {
            tracing::error!(reason = %diverged, "this node serves no clients");
        }
    }

    /// Fails once this node has halted.
    pub(super) fn check(&self) -> Result<(), Diverged> {
        self.0.halted.get().copied().map_or(Ok(()), Err)
    }

    /// Notes that each other voter has answered since the start, or cannot be reached.
    pub(super) fn on_all_asked(&self) {
        self.0.has_asked_all.store(true, Ordering::Release);
    }

    /// Returns false if a log that ends with `last` may lack entries that a node in reach knows to be committed.
    pub(super) fn may_lead(&self, last: Option<LogId>) -> bool {
        self.0.has_asked_all.load(Ordering::Acquire) && last >= *self.0.committed_elsewhere.lock()
    }

    fn is_voter(&self, node: u64) -> bool {
        self.0.voters.borrow().contains(&node)
    }

    /// Returns true if this log provably lacks the entry or the command. A record that cannot be read proves nothing.
    fn contradicts(&self, entry: LogId, command: Anchor) -> bool {
        let log = &self.0.log;
        let index = entry.index.saturating_add(1);
        if let Some(before) = log.before().filter(|before| index <= before.index) {
            // Of the purged entries, only the last one is known. No earlier one has a later leader.
            return entry > log_id(before) || (index == before.index && entry != log_id(before));
        }
        let id = || log.archived_id(index).or_else(|| Some(record(log, index)?.id()));
        // The other log has only Raft's own entries after its command. A leader writes those at any time, so they may
        // have the ids of commands in this log.
        let is_command = |at| record(log, at).is_some_and(|it| it.kind == RecordKind::Command);
        !log.range().contains(&index)
            || (command.index > 0 && (command.index..=index).skip(1).any(is_command))
            || id().is_some_and(|id| log_id(id) != entry)
            || record(log, command.index).is_some_and(|record| Anchor::of(&record) != command)
    }
}

/// Reads a record from the local disk. An election must not wait for the archive.
fn record(log: &Log, index: u64) -> Option<Record> {
    if index <= covered_index(log) || !log.range().contains(&index) || log.is_archived(index) {
        return None;
    }
    log.read(index..index + 1, 0).ok()?.pop()
}

#[cfg(test)]
mod tests {
    use anabranch_log::LogOptions;
    use anabranch_log::disk::MemoryDisk;

    use super::*;
    use crate::types::LeaderId;

    #[test]
    fn a_deposed_leader_need_not_hold_the_entries_of_a_later_one() {
        let disk = Arc::new(MemoryDisk::new(0));
        let (log, ..) = Log::open(disk, "log".as_ref(), LogOptions::new([7; 16])).unwrap();
        let history = History::new(log, watch::channel([1, 3].into()).1);
        let committed = Some(LogId::new(LeaderId { term: 3, node_id: 5 }, 9));
        let theirs = Witness { vote: Vote::new(2, 3), committed, command: Anchor::default() };
        assert_eq!(history.compare(1, &theirs, Some(&Vote::new(2, 3))), Ok(()));
        assert_eq!(history.compare(1, &theirs, Some(&Vote::new(4, 3))), Err(Diverged { from: 1 }));
    }
}
