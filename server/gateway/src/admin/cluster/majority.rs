//! Refuses a set of voters of which no majority answers. The change could be neither finished nor taken back.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_raft::{GroupStatus, Node, RaftGroup};
use tokio::time::{Instant, sleep};
use tonic::Status;

/// Time that the nodes have to answer a heartbeat.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Waits at the leader until a majority of `voters` has answered since the call, but at most until `deadline`.
pub(super) async fn await_majority(
    raft: &RaftGroup,
    voters: &BTreeMap<u64, Node>,
    deadline: Instant,
) -> Result<(), Status> {
    let began = Instant::now();
    let until = deadline.min(began + ANSWER_WITHIN);
    loop {
        let waited = began.elapsed();
        let silent = silent(&raft.status(), voters, waited);
        if silent.is_empty() || 2 * silent.len() < voters.len() {
            return Ok(());
        }
        if Instant::now() >= until {
            let ids = Vec::from_iter(voters.keys());
            return Err(Status::failed_precondition(format!(
                "the voters {ids:?} would have no majority, because nodes {silent:?} do not answer; \
                 start them, or leave them out. Nothing was changed"
            )));
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Returns those of `voters` that have not answered `within` the last time. Nodes without a log are left out, because
/// the change itself waits until they have caught up.
fn silent(status: &GroupStatus, voters: &BTreeMap<u64, Node>, within: Duration) -> Vec<u64> {
    let is_silent = |(id, node): &(&u64, &Node)| {
        let Some(follower) = status.followers.get(id) else { return false };
        let learner = status.learners.get(id).filter(|_| follower.matched > 0);
        status.voters.get(id).or(learner) == Some(node)
            && follower.silent.is_none_or(|silent| silent > within)
    };
    voters.iter().filter(is_silent).map(|(id, _)| *id).collect()
}
