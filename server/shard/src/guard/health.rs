//! The health of a shard, for everyone who asks: the API's health service, the console and the metrics.

use anabranch_core::planted::{self, Bug};
use anabranch_core::refusal::Inactive;

use crate::Shard;

impl Shard {
    /// Returns true once the log has its first command.
    pub fn is_born(&self) -> bool {
        self.region(|region| region.origin().is_some())
    }

    /// Waits until the log has its first command.
    pub async fn born(&self) {
        let mut applied = self.state().applied();
        while !self.is_born() && applied.changed().await.is_ok() {}
    }

    /// Returns the reason if this node knows that its history is not the whole one. It serves no clients then.
    pub fn why_withheld(&self) -> Option<&'static str> {
        if self.raft().diverged().is_some() && !planted::is(Bug::DivergedLogServed) {
            return Some(
                "the logs of this region's nodes have diverged, because disks were lost or rolled back \
                 (docs/runbooks/lost-majority.md)",
            );
        }
        if self.raft().needs_snapshot() {
            return Some(
                "this node is far behind, and is fetching a snapshot (docs/manage-data/purging.md)",
            );
        }
        if self.raft().lacks_log() {
            return Some(anabranch_raft::LOG_LOST);
        }
        if self.raft().is_catching_up() {
            return Some(
                "this node began with an empty or an older disk, and has not caught up (docs/runbooks/lost-disk.md). If \
                 most disks of the region are lost, run `anabranch recover` (docs/runbooks/lost-majority.md)",
            );
        }
        self.raft().is_left_behind().then_some(
            "another node holds a longer history, and no leader is there to send it (docs/runbooks/lost-majority.md)",
        )
    }

    /// Returns true if this leader's log has all that the region has decided, as far as other regions know. A log that was
    /// rolled back lacks some: while its leader still listens to the others, and as a guest afterwards.
    pub fn speaks_for_region(&self) -> bool {
        self.raft().tells_whole()
            && self.region(|region| region.inactive()) != Some(Inactive::Guest)
    }

    /// Returns why appends cannot succeed on this node, or why reads show the past. `None` if the node is
    /// healthy. A cut between regions changes nothing: each region serves by itself.
    pub fn why_not_healthy(&self) -> Option<&'static str> {
        if let Some(why) = self.why_withheld() {
            return Some(why);
        }
        if !self.is_born() {
            return Some("the region is not born yet; it waits until all of its first nodes run");
        }
        if self.raft().has_left() {
            return Some("this node is not a member of its region, and shows the past");
        }
        if !self.raft().is_in_touch() {
            return Some(
                "no leader, or no quorum, has been heard for a while: this node may be cut off, or no \
                 longer a member",
            );
        }
        let unreadable = self.state().unreadable();
        unreadable.map(|_| "events of its log cannot be read")
    }
}
