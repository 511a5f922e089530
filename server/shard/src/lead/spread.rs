//! Spreads the leaders of several shards over the nodes. Each shard has a favourite among the voters, by its number.

use std::time::Duration;

use anabranch_core::ShardId;
use anabranch_raft::GroupStatus;
use tokio::time::{Instant, sleep};

use crate::Shard;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Time for which the favourite must have kept up. A node that stops is gone by then.
const STEADY_FOR: Duration = Duration::from_secs(3);
/// Longest such time. It doubles with each hand-over, because the favourite may be unfit, and give the lead back.
const STEADY_FOR_MAX: Duration = Duration::from_secs(600);
/// Entries by which a follower that keeps up may be behind.
const LAG_MAX: u64 = 16;
/// Entries by which a leader may be behind in another shard. Its appends wait for what their callers have seen there.
const BEHIND_MAX: u64 = 1_000;
const HAND_OVER_WITHIN: Duration = Duration::from_secs(3);

impl Shard {
    fn is_far_behind(&self) -> bool {
        !self.raft().is_in_touch()
            || self.raft().committed_by_quorum()
                > self.state().applied().borrow().index + BEHIND_MAX
    }

    /// Hands the lead to the favourite whenever that node is fit for it. Never returns.
    pub async fn spread_leaders(self, all: Vec<Shard>) {
        let mut patience = STEADY_FOR;
        let mut since = Instant::now();
        let mut handed_over = Instant::now();
        loop {
            sleep(LOOK_EVERY).await;
            if handed_over.elapsed() > 4 * patience {
                patience = STEADY_FOR.max(patience / 2);
            }
            let is_unfit = self.lack().is_some() || all.iter().any(Shard::is_far_behind);
            let Some(to) = successor(self.id(), &self.raft().status(), is_unfit) else {
                since = Instant::now();
                continue;
            };
            if since.elapsed() < patience {
                continue;
            }
            let shard = self.id();
            match self.raft().transfer_leadership(Some(to), HAND_OVER_WITHIN).await {
                Ok(to) => {
                    tracing::info!(%shard, to, "handed leadership over, to spread the leaders")
                }
                Err(error) => tracing::debug!(%shard, to, %error, "the leaders are not spread yet"),
            }
            patience = STEADY_FOR_MAX.min(2 * patience);
            (since, handed_over) = (Instant::now(), Instant::now());
        }
    }
}

/// Returns the node that should lead instead of this one, if this one leads. A leader that `is_unfit` takes any node. The
/// one before could not know that this node's disk is full, or that it is behind in another shard.
fn successor(shard: ShardId, group: &GroupStatus, is_unfit: bool) -> Option<u64> {
    let keeps_up = |id: &u64| {
        let follower = group.followers.get(id).filter(|follower| follower.lag <= LAG_MAX);
        follower.and_then(|follower| follower.silent).is_some_and(|silent| silent < LOOK_EVERY)
    };
    let favourite_first = group.voters.keys().copied().cycle().skip(shard.0.into());
    let candidates = if is_unfit { group.voters.len() } else { 1 };
    favourite_first.take(candidates).find(keeps_up).filter(|_| !group.changing)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use anabranch_raft::{FollowerStatus, Node, Role};

    use super::*;

    /// Returns the group as its leader, node 1, sees it. Node 3 is behind by `lag` entries.
    fn led_by_one(lag: u64) -> GroupStatus {
        let follower = |lag| FollowerStatus { matched: 1, lag, silent: Some(Duration::ZERO) };
        let node = Node { raft_address: String::new(), api_address: String::new() };
        GroupStatus {
            role: Role::Leader,
            term: 1,
            leader: Some(1),
            last_index: 1,
            committed: 1,
            applied: 1,
            voters: (1..=3).map(|id| (id, node.clone())).collect(),
            learners: BTreeMap::new(),
            changing: false,
            followers: BTreeMap::from([(2, follower(0)), (3, follower(lag))]),
            quorum_silent: None,
        }
    }

    #[test]
    fn a_fit_leader_hands_over_only_to_the_favourite_and_only_if_that_keeps_up() {
        let successors = |lag, is_unfit| {
            [0, 1, 2, 3].map(|shard| successor(ShardId(shard), &led_by_one(lag), is_unfit))
        };
        assert_eq!(successors(0, false), [None, Some(2), Some(3), None]);
        assert_eq!(successors(LAG_MAX + 1, false), [None, Some(2), None, None]);
        assert_eq!(successors(LAG_MAX + 1, true), [Some(2); 4]);
    }
}
