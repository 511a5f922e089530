//! Proposes a command, and says what is known if that fails.

use std::future::{Future, IntoFuture};
use std::time::Duration;

use anabranch_core::region::Outcome;
use bytes::Bytes;
use futures_util::FutureExt;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;

use super::group::RaftGroup;
use super::types::{LeaderId, Node, Proposal, TypeConfig, index_of};

/// A command that is committed, applied on this node, and on the disks of a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// Its place in the log, from 1.
    pub index: u64,
    /// Term of the leader that wrote it.
    pub term: u64,
    /// Result of applying it.
    pub outcome: Outcome,
}

/// Reason why a command is not known to be committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Refused: this node is not the leader, or no longer in the requested term. Nothing was written.
    #[error("this node is not the leader of the shard; {}", known(.leader))]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<(u64, Node)>,
    },
    /// Refused: this node is the leader, but has not heard from a quorum recently. Nothing was written.
    #[error("the leader has not heard from a quorum of the region's nodes recently")]
    NoQuorum,
    /// Refused: too many proposals are waiting. Nothing was written.
    #[error("too many commands are waiting to be written; try again later")]
    Busy,
    /// Refused: the shard is stopped on this node. Nothing was written.
    #[error("the shard is stopped on this node: {reason}")]
    Stopped {
        /// The reason.
        reason: String,
    },
    /// The command may have been written, and this leader or the next one may still commit it.
    #[error("the command may or may not be written: {reason}")]
    Unknown {
        /// The event that made it unknown.
        reason: String,
    },
}

fn known(leader: &Option<(u64, Node)>) -> String {
    match leader {
        Some((id, _)) => format!("the leader is node {id}"),
        None => "the leader is not known".to_owned(),
    }
}

impl ProposeError {
    /// Returns true if it is certain that nothing was written.
    pub fn refused(&self) -> bool {
        !matches!(self, Self::Unknown { .. })
    }
}

impl RaftGroup {
    /// Proposes an encoded command.
    ///
    /// The command gets its place in the queue during this call, before the future is polled. So the order of
    /// calls is the order in the log. If the future is dropped, the proposal continues. There is no deadline:
    /// a leader that was cut off answers when it is connected again. A caller that stops waiting knows as
    /// much as after [`ProposeError::Unknown`].
    ///
    /// # Errors
    /// [`ProposeError`]; only after [`ProposeError::Unknown`] may the command be written.
    pub fn propose(
        &self,
        payload: Bytes,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        self.submit(payload, None)
    }

    /// Does the same as [`propose`](Self::propose), but only while this node is the leader of `term`. So a
    /// command that was computed from the state of one term cannot be written in a later one.
    pub fn propose_in(
        &self,
        term: u64,
        payload: Bytes,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let node_id = self.identity().node().0;
        self.submit(payload, Some(LeaderId { term, node_id }))
    }

    fn submit(
        &self,
        payload: Bytes,
        leader: Option<LeaderId>,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> + Send + use<> {
        let (responder, reply) = Responder::complete_only();
        let mut write = self.raft().write(Proposal(payload)).responder(responder);
        if let Some(leader) = leader {
            write = write.with_leader(leader);
        }
        // Enqueues at once or not at all. Unconstrained, because tokio would make a task wait that has used
        // up its share of polls, although there is room. Once Raft has stopped, nothing is enqueued: its
        // queue may stay open for a moment, and commands in it would have an unknown outcome.
        let stopped = self.stop_reason().is_some();
        let enqueue = || tokio::task::unconstrained(write.into_future()).now_or_never();
        let enqueued = if stopped { None } else { enqueue() };
        let group = self.clone();
        async move {
            match enqueued {
                Some(Ok(())) => {}
                Some(Err(fatal)) => return Err(group.stopped(&fatal.to_string())),
                None => return Err(group.not_enqueued()),
            }
            match reply.await {
                Ok(Ok(written)) => Ok(Proposed {
                    index: index_of(&written.log_id),
                    term: written.log_id.leader_id.term,
                    outcome: written.data,
                }),
                Ok(Err(error)) => Err(classify(error)),
                // Raft stopped while it was handling the proposal.
                Err(_) => {
                    let reason = group.stop_reason().unwrap_or_else(|| "Raft stopped".to_owned());
                    Err(ProposeError::Unknown { reason })
                }
            }
        }
    }

    fn not_enqueued(&self) -> ProposeError {
        match self.stop_reason() {
            Some(reason) => ProposeError::Stopped { reason },
            None => ProposeError::Busy,
        }
    }
    fn stopped(&self, fallback: &str) -> ProposeError {
        let reason = self.stop_reason().unwrap_or_else(|| fallback.to_owned());
        ProposeError::Stopped { reason }
    }
}

type Responder = ProgressResponder<TypeConfig, ClientWriteResult<TypeConfig>>;

/// Converts an error of openraft, which says exactly if an entry was appended to the log.
fn classify(error: ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => refused(forward),
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown {
            reason: "on this node its log entry was replaced by one of another leader".to_owned(),
        },
        // A command never causes these errors. They are treated as the case that promises nothing.
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            ProposeError::Unknown { reason: error.to_string() }
        }
    }
}

/// Converts openraft's refusal of a write.
pub(super) fn refused(forward: ForwardToLeader<TypeConfig>) -> ProposeError {
    match forward.reason {
        ForwardReason::LeaseExpired => ProposeError::NoQuorum,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            ProposeError::NotLeader { leader: forward.leader_id.zip(forward.leader_node) }
        }
    }
}

/// Reason why a read is not guaranteed to see every write that was acknowledged before it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// This node is not the leader. Ask the leader instead.
    #[error("this node is not the leader of the shard; {}", known(.leader))]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<(u64, Node)>,
    },
    /// No quorum confirmed in time that this node is still the leader.
    #[error(
        "no quorum of the region's nodes confirmed within {deadline:?} that this node is still \
         the leader"
    )]
    NoQuorum {
        /// Time that this node waited.
        deadline: Duration,
    },
    /// The shard is stopped on this node.
    #[error("the shard is stopped on this node: {reason}")]
    Stopped {
        /// The reason.
        reason: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forward(reason: ForwardReason) -> ForwardToLeader<TypeConfig> {
        let node = Node { raft_address: "a:1".into(), api_address: "b:1".into() };
        ForwardToLeader::new(3, node).with_reason(reason)
    }

    #[test]
    fn only_an_entry_that_was_appended_is_unknown() {
        let cases = [
            (ClientWriteError::ForwardToLeader(forward(ForwardReason::NotLeader)), true),
            (ClientWriteError::ForwardToLeader(forward(ForwardReason::LeadershipTransfer)), true),
            (ClientWriteError::ForwardToLeader(forward(ForwardReason::LeaseExpired)), true),
            (ClientWriteError::LogEntryDiscarded(forward(ForwardReason::NotLeader)), false),
        ];
        for (error, expected) in cases {
            let text = error.to_string();
            assert_eq!(classify(error).refused(), expected, "{text}");
        }
        let expired = ClientWriteError::ForwardToLeader(forward(ForwardReason::LeaseExpired));
        assert_eq!(classify(expired), ProposeError::NoQuorum);
    }
}
