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
//!   learns that it is a voter from the others: a candidate asks for its vote, and a leader marks its
//!   messages to voters.
//! - A leader also tells every follower up to which entry that follower has acknowledged the log. If the
//!   follower holds less, its disk was set back.
//!
//! A node without its disk stops, and tells the operator what to do: remove it from the region, and let it
//! join again under a new id. A node that was set back [heals](super::healing).

use anabranch_core::planted::{self, Bug};
use anabranch_proto::internal::Frame;

use super::types::{AppendRequest, Vote, VoteRequest, index_of};

/// Number of entries that every voter holds before its region is created: the entry with the first members,
/// and the entry with which the first leader opened its term.
pub(super) const HELD_AT_BIRTH: u64 = 2;

/// Reason why a node must not vote or accept entries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Forgotten {
    /// Its log is empty. It may be new, and its region may not be created yet.
    #[error("the log of this node is empty, so it does not vote for a node that has entries")]
    Empty,
    /// Its log is empty, but it was not empty before.
    #[error(
        "the log of this node is empty, but node {told_by} knows it as a voter: its disk was lost. \
         The node has forgotten what it acknowledged, so it must not vote. Stop it, and let it join \
         with an empty data folder under a new node id (docs/runbooks/lost-disk.md). If most nodes of the region \
         say this, see docs/runbooks/lost-majority.md"
    )]
    Lost {
        /// Node that reported it.
        told_by: u64,
    },
    /// Its log was longer before, and is catching up.
    #[error("the disk of this node was set back, so it does not vote until it has caught up")]
    Healing,
    /// Its log was longer before.
    #[error(
        "the log of this node ends with entry {held}, but it acknowledged entry {acknowledged} to node \
         {told_by}: its disk was set back to an older copy"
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
/// `vote` is its own vote, as stored on its disk.
pub(super) fn check_append(
    frame: &Frame,
    request: &AppendRequest,
    held: u64,
    vote: Option<&Vote>,
) -> Result<(), Forgotten> {
    let told_by = frame.from;
    if planted::is(Bug::LostDiskUnnoticed) {
        return Ok(());
    }
    if frame.voter && is_born(frame) && held < HELD_AT_BIRTH {
        return Err(Forgotten::Lost { told_by });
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
        (true, _) => Err(Forgotten::Lost { told_by: frame.from }),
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
            VoteRequest { vote: Vote::new(2, 1), last_log_id, leadership_transfer: false }
        };
        let unborn = frame(false, false, 0);
        for held in [0, 1] {
            assert_eq!(check_vote(&unborn, &asked(1), held), Ok(()), "the first election");
            assert_eq!(check_vote(&unborn, &asked(2), held), Err(Forgotten::Empty));
            let lost = Err(Forgotten::Lost { told_by: 1 });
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
            check_append(frame, &request, held, Some(&of_term(own)))
        };
        assert_eq!(check(&frame(false, true, 0), 0, 0), Ok(()), "the region is being born");
        assert_eq!(check(&frame(true, false, 0), 0, 0), Ok(()), "it joins");
        for held in [0, 1] {
            let lost = Err(Forgotten::Lost { told_by: 1 });
            assert_eq!(check(&frame(true, true, 0), held, 0), lost);
        }
        assert_eq!(check(&frame(true, true, 9), 9, 3), Ok(()));
        let set_back = Err(Forgotten::SetBack { told_by: 1, held: 8, acknowledged: 9 });
        assert_eq!(check(&frame(true, true, 9), 8, 3), set_back);
        assert_eq!(check(&frame(true, true, 9), 8, 2), set_back, "its vote was set back, too");
        assert_eq!(check(&frame(true, true, 9), 8, 4), Ok(()), "a later leader cut it off");
    }
}
