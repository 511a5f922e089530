//! Raft's part of a log that is restored from a backup. No group runs meanwhile.

use std::collections::BTreeMap;

use anabranch_core::DecodeError;
use anabranch_log::{HardState, Record, RecordId, RecordKind};
use bytes::Bytes;

use super::encoding::{committed_bytes, membership_bytes, membership_from, vote_bytes};
use super::storage::log_id;
use super::types::{Membership, Node, Vote};

/// Returns the ids of the voters and learners in a membership entry.
pub(crate) fn nodes_in(record: &Record) -> Result<Vec<u64>, DecodeError> {
    Ok(membership_from(record.payload.clone())?.nodes().map(|(id, _)| *id).collect())
}

/// Returns the entries after `last` with which a node makes itself the only voter, and then writes `command`.
pub(crate) fn take_over(last: RecordId, id: u64, node: Node, command: Bytes) -> Vec<Record> {
    let alone = Membership::new(vec![[id].into()], BTreeMap::from([(id, node)]));
    let alone = membership_bytes(&alone.expect("the only voter is a node"));
    let entries = [(RecordKind::Membership, alone), (RecordKind::Command, command)];
    let record =
        |(index, (kind, payload))| Record { index, term: last.term + 1, leader: id, kind, payload };
    (last.index + 1..).zip(entries).map(record).collect()
}

/// Returns the vote and the commit mark of a log that ends with `last`, and is committed up to there.
pub(crate) fn hard_state(last: RecordId) -> HardState {
    HardState {
        vote: vote_bytes(&Vote::new(last.term, last.leader)),
        committed: committed_bytes(&log_id(last)),
    }
}
