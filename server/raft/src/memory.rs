//! Detects nodes that have forgotten what they acknowledged.
//!
//! Raft relies on memory: a node that acknowledged an entry has it, and a node that voted does not vote for
//! another node in the same term. A node can forget this if its disk was lost or replaced by an older copy.
//! It would then help to elect a leader that lacks acknowledged entries, or be counted as a holder of entries
//! that it lost. But it looks like a new node. Therefore:
//!
//! - A region is only created when all of its first members are there. The first leader writes the first
//!   command once every voter holds all entries before it ([`HELD_AT_BIRTH`]). A node that joins later only
//!   gets a vote when it holds as much. From then on, an empty log on a voter means a lost disk. The node
//!   learns from any candidate or leader that its region exists.
//! - A leader also tells every follower up to which entry that follower has acknowledged the log. If the
//!   follower holds less, its disk was set back.
//!
//! In both cases, the node [heals](super::healing).

use anabranch_core::planted::{self, Bug};
use anabranch_proto::internal::Frame;

use super::types::{AppendRequest, Vote, VoteRequest, index_of};

/// Number of entries that every voter holds before its region is created: the entry with the first members,
/// and the entry with which the first leader opened its term.
pub(super) const HELD_AT_BIRTH: u64 = 2;

/// Words of a node without a log, in a region that has one.
pub const LOG_LOST: &str = "the log of this node is empty: it is new, or its disk was lost. It waits for a leader with a \
    quorum of the other nodes (docs/runbooks/lost-disk.md). If most disks of the region are lost, run \
    `anabranch recover` on a node that has kept its disk (docs/runbooks/lost-majority.md)";

/// Reason why a node must not vote or accept entries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Forgotten {
    /// Its log is empty. It may be new, and its region may not be created yet.
    #[error("the log of this node is empty, so it does not vote for a node that has entries")]
    Empty,
    /// Its log is empty, but its region has one.
    #[error("{LOG_LOST}")]
    Lost,
    /// It has a debt.
    #[error("this node does not vote until it has caught up")]
    Healing,
    /// It could forget its debt.
    #[error("failed to store that this node is catching up: {reason}")]
    DebtNotStored {
        /// Error of the disk.
        reason: String,
    },
    /// Its log was longer before.
    #[error(
        "the log of this node ends with entry {held}, but it acknowledged entry {acknowledged} to node \
         {told_by}: its disk was rolled back to an older copy"
    )]
    SetBack {
        /// Node that reported it.
        told_by: u64,
        /// Last entry of its log.
        held: u64,
        /// Last entry that it acknowledged.
        acknowledged: u64,
    },
}

/// Checks that a node may accept an append of a leader. `held` is the last entry of the node's log, and
/// `vote` is its own vote, as stored on its disk. `nonce` is that of its pleas.
pub(super) fn check_append(
    frame: &Frame,
    request: &AppendRequest,
    held: u64,
    vote: Option<&Vote>,
    nonce: u64,
) -> Result<(), Forgotten> {
    let told_by = frame.from;
    // A process forgets nothing while it runs.
    if frame.forgiven == nonce || planted::is(Bug::LostDiskUnnoticed) {
        return Ok(());
    }
    if is_born(frame) && held < HELD_AT_BIRTH {
        return Err(Forgotten::Lost);
    }
    // A later leader may have removed entries that were acknowledged to this one.
    let is_late = vote.is_some_and(|vote| *vote > request.vote);
    let acknowledged = frame.acknowledged;
    if !is_late && held < acknowledged {
        Err(Forgotten::SetBack { told_by, held, acknowledged })
    } else {
        Ok(())
    }
}

/// Checks that a node may vote for the sender. `held` is the last entry of the node's log.
pub(super) fn check_vote(frame: &Frame, asked: &VoteRequest, held: u64) -> Result<(), Forgotten> {
    let theirs = asked.last_log_id.as_ref().map_or(0, index_of);
    if planted::is(Bug::LostDiskUnnoticed) || held >= HELD_AT_BIRTH {
        return Ok(());
    }
    match (is_born(frame), theirs < HELD_AT_BIRTH) {
        (true, _) => Err(Forgotten::Lost),
        (false, false) => Err(Forgotten::Empty),
        (false, true) => Ok(()),
    }
}

/// Returns true if the sender's region has been created.
fn is_born(frame: &Frame) -> bool {
    !frame.incarnation.is_empty()
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftVote;

    use super::*;
    use crate::types::{LeaderId, LogId};

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn frame(born: bool, voter: bool, acknowledged: u64) -> Frame {
        let incarnation = if born { vec![7; 16] } else { Vec::new() };
        Frame { from: 1, incarnation: incarnation.into(), voter, acknowledged, ..Frame::default() }
    }

    #[test]
    fn an_empty_log_has_no_vote_but_at_the_birth_of_its_region() {
        let asked = |entries: u64| {
            let last_log_id = entries.checked_sub(1).map(|index| LogId::new(leader(1), index));
            VoteRequest::new(Vote::new(2, 1), last_log_id)
        };
        let unborn = frame(false, false, 0);
        for held in [0, 1] {
            assert_eq!(check_vote(&unborn, &asked(1), held), Ok(()), "the first election");
            assert_eq!(check_vote(&unborn, &asked(2), held), Err(Forgotten::Empty));
            let lost = Err(Forgotten::Lost);
            assert_eq!(check_vote(&frame(true, false, 0), &asked(9), held), lost);
        }
        assert_eq!(check_vote(&frame(true, false, 0), &asked(9), 2), Ok(()));
    }

    #[test]
    fn who_holds_less_than_it_acknowledged_takes_nothing() {
        let of_term = |term| Vote::from_leader_id(leader(term), true);
        let check = |frame: &Frame, held, own: u64| {
            let entries = Vec::new();
            let vote = of_term(3);
            let request = AppendRequest { vote, prev_log_id: None, entries, leader_commit: None };
            check_append(frame, &request, held, Some(&of_term(own)), 77)
        };
        assert_eq!(check(&frame(false, true, 0), 0, 0), Ok(()), "the region is being born");
        for held in [0, 1] {
            let lost = Err(Forgotten::Lost);
            assert_eq!(check(&frame(true, true, 0), held, 0), lost);
            let answer = |forgiven| Frame { forgiven, ..frame(true, false, 0) };
            assert_eq!(check(&answer(76), held, 0), lost, "an earlier process was forgiven");
            assert_eq!(check(&answer(77), held, 0), Ok(()));
        }
        assert_eq!(check(&frame(true, true, 9), 9, 3), Ok(()));
        let set_back = Err(Forgotten::SetBack { told_by: 1, held: 8, acknowledged: 9 });
        assert_eq!(check(&frame(true, true, 9), 8, 3), set_back);
        assert_eq!(check(&frame(true, true, 9), 8, 2), set_back, "its vote was set back, too");
        assert_eq!(check(&frame(true, true, 9), 8, 4), Ok(()), "a later leader cut it off");
    }
}
