//! Operators who change the regions. They ask again and again, at whichever node leads their region.

use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::atlas::members::{Members, Status};
use anabranch_core::import::Held;
use anabranch_server::gateway::regions::{Deciders, Goal, Terms};
use anabranch_server::shard::Shard;

use super::{Fault, Kind, Nemesis, What, leader_of};
use crate::cluster::{Cluster, NodeAt, Order, region_name};

/// Time after the end of all faults for which an operator lets a region try to heal itself.
const HEALS_WITHIN: Duration = Duration::from_secs(10);
/// Time after the end of all faults for which an operator lets a region find signed events by itself.
const VOUCHES_AFTER: Duration = Duration::from_secs(3);

/// Makes an operator in the region `by` ask for a change.
pub(super) fn begin(cluster: &Cluster, kind: Kind, region: usize, by: usize) {
    want(cluster, by, region, &first_goal(cluster, kind, region));
}

fn first_goal(cluster: &Cluster, kind: Kind, region: usize) -> Goal {
    let is_alone = cluster.shape().regions() == 2;
    let deciders =
        if is_alone { Deciders::Alone("it is gone".to_owned()) } else { Deciders::Majority };
    let terms = Terms {
        deciders,
        why: "a fault".to_owned(),
        take_rights: true,
        lose_payloads: true,
        has_chosen_timers: true,
    };
    match kind {
        Kind::RenewedRegion => Goal::Rebuild(terms),
        Kind::JoinedRegion => Goal::Join(cluster.gossip_of(region)),
        Kind::SealedRegion => Goal::Remove(terms),
        Kind::StandbyRegion => Goal::SwitchOver,
        Kind::LeftRegion => {
            Goal::Leave(Terms { lose_payloads: true, has_chosen_timers: true, ..Terms::default() })
        }
        _ => Goal::Suspend(terms),
    }
}

impl Nemesis {
    /// Makes an operator ask for what the region is to be in the end.
    pub(super) fn end_operator(
        &mut self,
        cluster: &mut Cluster,
        kind: Kind,
        region: usize,
        by: usize,
    ) {
        let goal = self.last_goal(cluster, kind, region);
        // A region that answers is not given up. The operator is told to stop it.
        if matches!(
            goal,
            Goal::Remove(_) | Goal::Suspend(Terms { deciders: Deciders::Alone(_), .. })
        ) && !is_so(cluster, by, region, &goal)
        {
            self.switch_off(cluster, region);
        }
        if kind == Kind::RenewedRegion {
            self.renewal = Some((cluster.elapsed() + HEALS_WITHIN, region, by));
        }
        want(cluster, by, region, &goal);
    }

    /// Helps a region that could not heal itself, as the runbook says.
    pub(super) fn help_renewal(&mut self, cluster: &mut Cluster) {
        // Later, the run restarts all nodes. A renewal that no leader can confirm then must not look unfinished.
        if self.renewal.is_some() && self.operators_are_done(cluster) {
            self.renewal = None;
        }
        let Some((_, region, by)) = self.renewal.take_if(|(at, ..)| *at <= cluster.elapsed())
        else {
            return;
        };
        if is_so(cluster, by, region, &first_goal(cluster, Kind::RenewedRegion, region)) {
            return;
        }
        if cluster.seat(NodeAt(region, 0)).restored().is_none() {
            let name = region_name(region);
            cluster.journal().note(format!("the data folders of {name} are emptied"));
            self.rebuild(cluster, region);
        }
    }

    /// Rebuilds a learner that has taken events which the members gave up, as its refusal says. The plan then has that
    /// in place of the join.
    pub(super) fn rebuild_learner(&mut self, cluster: &mut Cluster) {
        let is_refused =
            |region| cluster.seats().any(|seat| seat.to_empty.lock().contains(&name_of(region)));
        let refused = self.plan.active().find_map(|(nth, fault)| match fault.what {
            What::Operator { kind: Kind::JoinedRegion, region, by } if is_refused(region) => {
                Some((nth, region, by))
            }
            _ => None,
        });
        let Some((join, region, by)) = refused.filter(|_| self.healed.is_some()) else { return };
        let kind = Kind::RenewedRegion;
        let now = cluster.elapsed();
        self.plan.faults[join].what = What::Operator { kind, region, by };
        self.plan.faults.push(Fault { at: now, until: now, what: What::RebuiltRegion(region) });
        cluster.journal().note(format!("the data folders of {} are emptied", region_name(region)));
        self.leave_behind(cluster);
        self.rebuild(cluster, region);
        begin(cluster, kind, region, by);
    }

    /// Vouches for a relay where a region holds back what it offers of a lost region, as the runbook says.
    pub(super) fn vouch(&self, cluster: &Cluster) {
        if self.healed.is_none_or(|healed| cluster.elapsed() < healed + VOUCHES_AFTER) {
            return;
        }
        let lost = Vec::from_iter(self.plan.lost().into_iter().map(name_of));
        for seat in cluster.seats() {
            let holds =
                seat.with(|node| Vec::from_iter(node.shards().values().flat_map(Shard::holds)));
            for (_, held) in holds.into_iter().flatten() {
                if let Held::Unsigned { origin, via } | Held::KeyUnconfirmed { origin, via } = held
                    && lost.contains(&origin.region)
                {
                    seat.order(Order::Vouch { region: origin.region, via });
                }
            }
        }
    }

    fn last_goal(&self, cluster: &Cluster, kind: Kind, region: usize) -> Goal {
        match kind {
            Kind::ParkedRegion if !self.given_up().contains(&region) => Goal::Resume,
            Kind::StandbyRegion => Goal::Promote,
            _ => first_goal(cluster, kind, region),
        }
    }

    /// Returns true if every operator was told that the last goal is reached, and it still is.
    pub fn operators_are_done(&self, cluster: &Cluster) -> bool {
        self.plan.operators().all(|(kind, region, by)| {
            let goal = self.last_goal(cluster, kind, region);
            let mut seats = cluster.seats().filter(|seat| seat.at.0 == by);
            seats.any(|seat| seat.reached.lock().get(&name_of(region)) == Some(&goal))
                && is_so(cluster, by, region, &goal)
        })
    }
}

fn want(cluster: &Cluster, by: usize, region: usize, goal: &Goal) {
    // The spare node may become the leader, too.
    for seat in cluster.seats().filter(|seat| seat.at.0 == by) {
        seat.regions.send_modify(|wanted| drop(wanted.insert(name_of(region), goal.clone())));
    }
}

/// Returns true if the region has the part that the goal names, according to the leader of the region `by`.
fn is_so(cluster: &Cluster, by: usize, region: usize, goal: &Goal) -> bool {
    let was_learner = cluster.shape().guests.contains(&region);
    let region = name_of(region);
    let has_part = |members: &Members| match goal {
        Goal::Suspend(_) => members.status(&region) == Some(Status::Parked),
        Goal::Remove(_) | Goal::Leave(_) => members.status(&region) == Some(Status::Sealed),
        Goal::Rebuild(_) => (was_learner || members.was_renewed(&region)) && members.has(&region),
        Goal::StandBy | Goal::SwitchOver => members.is_standby(&region),
        Goal::Resume | Goal::Join(_) | Goal::Promote => members.is_active(&region),
        Goal::Sign | Goal::Lift(_) => unreachable!("no fault asks for {goal:?}"),
    };
    let Some(leader) = leader_of(cluster, by) else { return false };
    let said = cluster.seat(leader).with(|node| {
        node.shards().values().all(|shard| {
            shard
                .state()
                .region(|state| has_part(state.membership()) && !state.membership().is_proposed())
        })
    });
    said == Some(true)
}

fn name_of(region: usize) -> RegionName {
    RegionName::new(&region_name(region)).expect("names of simulated regions are valid")
}
