//! Raft's part of a log that is restored from a backup, or recovered. No group runs meanwhile.

use std::collections::BTreeMap;

use anabranch_core::DecodeError;
use anabranch_log::{Log, LogError, Record, RecordId, RecordKind};
use bytes::Bytes;

use super::commit_mark::outcome;
pub use super::debt::cancel_debt;
use super::encoding::{
    committed_bytes, committed_from, membership_bytes, membership_from, vote_bytes, vote_from,
};
use super::formats::format_of;
pub use super::formats::note_format;
pub use super::purge::{last_entry, purge_through};
use super::storage::log_id;
use super::types::{Membership, Node, Vote, index_of};

/// Returns the ids of the voters and learners in a membership entry.
pub fn nodes_in(record: &Record) -> Result<Vec<u64>, DecodeError> {
    Ok(membership_from(record.payload.clone())?.nodes().map(|(id, _)| *id).collect())
}

/// A node that writes a command, and makes itself the only voter.
pub struct TakeOver {
    pub id: u64,
    pub node: Node,
    pub command: Bytes,
}

/// Returns the last entry that is known to be committed, from 1; 0 if there is none.
pub fn committed_index(log: &Log) -> u64 {
    committed_from(log.hard_state().committed).ok().flatten().as_ref().map_or(0, index_of)
}

/// Removes the entries after `last`, which a snapshot of a later leader has overruled.
pub async fn truncate_after(log: &Log, last: u64) -> Result<(), LogError> {
    if log.last().is_none_or(|held| held.index <= last) {
        return Ok(());
    }
    outcome(|done| log.truncate_after(Some(last), done)).await
}

/// Marks a whole log as committed, after the entries of `take_over`. All is durable when this returns.
///
/// # Panics
/// If the log is empty.
pub async fn commit_all(log: &Log, take_over: Option<TakeOver>) -> Result<(), LogError> {
    commit_through(log, last_entry(log).expect("the log has its first command"), take_over).await
}

/// Does the same as [`commit_all`] for a log that ends with `last`, which may be purged.
pub async fn commit_through(
    log: &Log,
    last: RecordId,
    take_over: Option<TakeOver>,
) -> Result<(), LogError> {
    let mut vote = Vote::new(last.term, last.leader);
    let mut records = Vec::new();
    if let Some(TakeOver { id, node, command }) = take_over {
        let voted = vote_from(log.hard_state().vote).ok().flatten().unwrap_or(vote);
        let term = voted.leader_id.term.max(last.term) + 1;
        vote = Vote::new(term, id);
        let alone = Membership::new(vec![[id].into()], BTreeMap::from([(id, node)]));
        let alone = membership_bytes(&alone.expect("the only voter is a node"));
        // In this order, a torn write cannot leave a node that leads without the command.
        let entries = [(RecordKind::Command, command), (RecordKind::Membership, alone)];
        let record = |(index, (kind, payload))| Record { index, term, leader: id, kind, payload };
        records.extend((last.index + 1..).zip(entries).map(record));
    }
    let last = records.last().map_or(last, Record::id);
    outcome(|done| log.save_vote(vote_bytes(&vote, format_of(log)), done)).await?;
    log.save_committed(last.index, committed_bytes(&log_id(last)))?;
    outcome(|done| log.append(records, done)).await?;
    outcome(|done| log.sync_hard_state(done)).await
}
