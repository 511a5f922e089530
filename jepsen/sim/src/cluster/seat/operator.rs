//! Requests of an operator to the process that runs on a seat.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::HandOver;
use anabranch_core::RegionName;
use anabranch_core::class::is_pattern;
use anabranch_core::event::category;
use anabranch_server::gateway::regions::{self, ChangeError, Goal};
use anabranch_server::node::Node;
use anabranch_server::raft::Node as Member;
use anabranch_server::shard::Shard;
use anabranch_workload::{Sites, Wanted};
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::Seat;

/// Longest wait for a change of members. After that the change is requested again.
const CHANGE_WAIT: Duration = Duration::from_secs(3);
/// Longest wait for a change of the regions.
const REGIONS_WAIT: Duration = Duration::from_secs(6);
/// Pause before an operator asks again for the wanted status of regions.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Order to the process from outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Stop in an orderly way.
    Drain,
    /// If this node is the leader, make these nodes the voters of the region.
    Voters(BTreeMap<u64, Member>),
    /// If this node is the leader, take events without their signatures.
    Vouch {
        /// Region that wrote them.
        region: RegionName,
        /// Region that relays them.
        via: RegionName,
    },
}

impl Seat {
    /// Follows orders, and returns when the order is to stop.
    pub(super) async fn obey(&self, node: &Node, told: &mut mpsc::UnboundedReceiver<Order>) {
        while let Some(order) = told.recv().await {
            match order {
                Order::Drain => return,
                Order::Voters(voters) => self.change_voters(node, &voters).await,
                Order::Vouch { region, via } => {
                    self.change_region(node, &region, &Goal::Lift(Some(via))).await;
                }
            }
        }
        std::future::pending().await
    }

    async fn change_voters(&self, node: &Node, voters: &BTreeMap<u64, Member>) {
        for shard in node.shards().values().filter(|shard| shard.raft().leadership().borrow().ready)
        {
            let changed = shard.raft().change_membership(voters.clone(), CHANGE_WAIT).await;
            let ids: Vec<u64> = voters.keys().copied().collect();
            let said = changed.map_or_else(|error| error.to_string(), |()| "done".into());
            self.journal.note(format!("{} changes voters to {ids:?}: {said}", self.at));
        }
    }

    /// Asks for the status of regions that the operator wants, while this node is the leader. Never returns.
    pub(super) async fn operate(&self, node: &Node) {
        let mut wanted = self.regions.subscribe();
        loop {
            let regions = wanted.borrow_and_update().clone();
            for (region, to) in &regions {
                // The runbook says to remove a lost holder first, because the votes on a join wait for its payloads.
                if matches!(to, Goal::Join(_)) && awaits_lost_holder(node, &regions) {
                    continue;
                }
                self.change_region(node, region, to).await;
            }
            if regions.is_empty() {
                // The sender lives as long as the seat, so this is always a change.
                let _ = wanted.changed().await;
            } else {
                // Either the operator wants something else, or it is time to ask again.
                let _ = timeout(ASK_EVERY, wanted.changed()).await;
            }
        }
    }

    /// Asks in all shards that this node leads at the same time, as the command does.
    async fn change_region(&self, node: &Node, region: &RegionName, goal: &Goal) {
        let led = node.shards().values().filter(|shard| shard.raft().leadership().borrow().ready);
        let change = async |shard| {
            if self.change_in(node, shard, region, goal).await {
                self.change_in(node, shard, region, goal).await;
            }
        };
        join_all(led.map(&change)).await;
    }

    /// Returns true if the change was refused, and the operator has followed the remedy.
    async fn change_in(
        &self,
        node: &Node,
        shard: &Shard,
        region: &RegionName,
        goal: &Goal,
    ) -> bool {
        let until = Instant::now() + REGIONS_WAIT;
        let changed = regions::change(shard, node.gossip(), region, goal, until).await;
        // A voucher must not replace the goal that was reached for the same region.
        let is_old = changed.is_ok()
            && !matches!(goal, Goal::Lift(_))
            && self.reached.lock().insert(region.clone(), goal.clone()).as_ref() == Some(goal);
        if !is_old {
            let said =
                changed.as_ref().map_or_else(ToString::to_string, |done| format!("{done:?}"));
            self.journal.note(format!("{} asks for {goal:?} of {region}: {said}", self.at));
        }
        match changed {
            Err(ChangeError::HomedElsewhere { homed, heir, .. }) => {
                self.fetch_home(&homed, &heir).await;
                return true;
            }
            Err(ChangeError::Revives { region, .. }) => drop(self.to_empty.lock().insert(region)),
            _ => {}
        }
        false
    }

    /// Moves a home to the heir of a region, or else ends it.
    async fn fetch_home(&self, homed: &str, heir: &RegionName) {
        let sites = self.sites.get().expect("the cluster has set them");
        let wanted = Wanted { home: self.at.0, roams: false, seed: self.seed };
        let homes = sites.client(wanted).homes();
        let hand_over = if is_pattern(homed) {
            HandOver::category(homed, heir.as_str())
        } else {
            HandOver::stream(homed, heir.as_str())
        };
        let changed = match homes.hand_over(hand_over).await {
            Err(_) => homes.end(category(homed), None).await.map(|_| "ended"),
            Ok(_) => Ok("moved"),
        };
        let said = changed.map_or_else(|error| error.to_string(), str::to_owned);
        self.journal.note(format!("{} moves or ends the home of {homed}: {said}", self.at));
    }
}

/// Returns true if the node's imports wait for payloads of a region that the operator wants to force-remove.
fn awaits_lost_holder(node: &Node, goals: &BTreeMap<RegionName, Goal>) -> bool {
    let mut awaited = node.shards().values().flat_map(Shard::awaited_holders);
    awaited.any(|holder| matches!(goals.get(&holder), Some(Goal::Remove(_))))
}
