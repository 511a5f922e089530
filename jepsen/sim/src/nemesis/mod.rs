//! Starts and ends the planned faults, each at its time. Also does what an operator's tools would do during
//! this time: restarts processes that exited, and requests changes of membership until they are done.

mod fault;
mod operators;
mod plan;
mod scene;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_core::ShardId;
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_server::node::Scope;
use anabranch_server::shard::Shard;
use tokio::sync::watch;

pub use fault::{Fault, Kind, What};
pub use plan::{Choice, Plan};

use crate::cluster::{Cluster, NodeAt, Order};

/// Interval at which exited processes are restarted and missing changes of membership are requested.
const TEND_EVERY: Duration = Duration::from_millis(1_000);
/// Folder of a node's log, below its data folder.
const LOG_FOLDER: &str = "shard-0/log";

/// Plan of faults in progress.
pub struct Nemesis {
    plan: Plan,
    /// Beginnings and ends of faults, by time: the time, true for an end, and the number of the fault.
    turns: Vec<(Duration, bool, usize)>,
    next: usize,
    struck: BTreeMap<Kind, u32>,
    /// Faults that currently keep a node down.
    down: BTreeMap<NodeAt, BTreeSet<usize>>,
    /// Nodes that never come back.
    gone: BTreeSet<NodeAt>,
    /// Faults that currently pause a node.
    paused: BTreeMap<NodeAt, BTreeSet<usize>>,
    /// Faults that currently cut a connection.
    cuts: BTreeMap<(NodeAt, NodeAt), BTreeSet<usize>>,
    /// Nodes that were hit by faults of leaders, by the number of the fault.
    leaders: BTreeMap<usize, NodeAt>,
    /// Faults that currently cause overload.
    pressing: BTreeSet<usize>,
    overload: watch::Sender<bool>,
    /// Nodes that were replaced by another node.
    replaced: BTreeSet<NodeAt>,
    /// Node that has lost its disk, until it is healthy again.
    healing: Option<NodeAt>,
    /// Node with a flipped bit, until it has repaired that.
    rotten: Option<NodeAt>,
    /// Voters that a region should have, for regions where a fault changed them.
    voters: BTreeMap<usize, BTreeSet<NodeAt>>,
    /// Copies of the disks of a region, from the time when the copy was made.
    copies: BTreeMap<usize, Vec<MemoryDisk>>,
    /// Region whose disks were reset to such copies.
    rolled_back: Option<usize>,
    /// Time by which a region should be renewed, the region, and the one where the operator asks.
    renewal: Option<(Duration, usize, usize)>,
    /// Time at which the faults ended.
    healed: Option<Duration>,
    tended: Duration,
}

impl Nemesis {
    /// Creates a nemesis that has not started any fault yet. It tells clients through `overload` when to send
    /// more.
    pub fn new(plan: Plan, overload: watch::Sender<bool>) -> Self {
        let mut turns = Vec::new();
        for (nth, fault) in plan.active() {
            turns.extend([(fault.at, false, nth), (fault.until, true, nth)]);
        }
        turns.sort();
        Self {
            plan,
            turns,
            next: 0,
            struck: BTreeMap::new(),
            down: BTreeMap::new(),
            gone: BTreeSet::new(),
            paused: BTreeMap::new(),
            cuts: BTreeMap::new(),
            leaders: BTreeMap::new(),
            pressing: BTreeSet::new(),
            overload,
            replaced: BTreeSet::new(),
            healing: None,
            rotten: None,
            voters: BTreeMap::new(),
            copies: BTreeMap::new(),
            rolled_back: None,
            renewal: None,
            healed: None,
            tended: Duration::ZERO,
        }
    }

    /// Returns the plan.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }
    /// Returns the number of times that each kind of fault really occurred.
    pub fn struck(&self) -> &BTreeMap<Kind, u32> {
        &self.struck
    }
    /// Returns the region whose disks were reset to older copies, if any.
    pub fn rolled_back(&self) -> Option<usize> {
        self.rolled_back
    }
    /// Returns the nodes that never come back.
    pub fn gone(&self) -> &BTreeSet<NodeAt> {
        &self.gone
    }

    /// Returns the lost regions that are not renewed. The other regions continue without them.
    pub fn given_up(&self) -> BTreeSet<usize> {
        &self.plan.lost() - &self.plan.changed_by(Kind::RenewedRegion)
    }

    /// Switches off the regions that the others continue without.
    ///
    /// A region that came back with older data may still have events that no other region has. These events
    /// must not arrive while the other regions are compared.
    pub fn leave_behind(&mut self, cluster: &mut Cluster) {
        self.given_up().into_iter().for_each(|region| self.switch_off(cluster, region));
    }

    fn switch_off(&mut self, cluster: &mut Cluster, region: usize) {
        for at in cluster.region_nodes(region) {
            if self.gone.insert(at) {
                cluster.power_off(at);
            }
        }
    }

    /// Starts and ends the faults that are due. Must be called between steps.
    pub fn turn(&mut self, cluster: &mut Cluster) {
        while let Some((at, ends, nth)) = self.turns.get(self.next).copied() {
            if at > cluster.elapsed() {
                break;
            }
            self.next += 1;
            let Fault { what, .. } = self.plan.faults[nth].clone();
            if ends {
                self.end(cluster, nth, &what);
            } else if self.begin(cluster, nth, &what) {
                cluster.journal().note(format!("fault {nth}: {}", self.plan.faults[nth]));
                *self.struck.entry(what.kind()).or_default() += 1;
            }
        }
        if cluster.elapsed() >= self.tended + TEND_EVERY {
            self.tended = cluster.elapsed();
            self.tend(cluster);
        }
    }

    /// Ends all faults that can be undone.
    pub fn heal(&mut self, cluster: &mut Cluster) {
        while let Some((_, ends, nth)) = self.turns.get(self.next).copied() {
            self.next += 1;
            if ends {
                self.end(cluster, nth, &self.plan.faults[nth].what.clone());
            }
        }
        self.healed = Some(cluster.elapsed());
        cluster.weather().calm();
        cluster.set_distances();
        let seats: Vec<_> = cluster.seats().cloned().collect();
        for seat in seats {
            seat.clock.set_right();
            seat.storage.pace.heal();
            seat.storage.disk.set_capacity(None);
        }
        self.tend(cluster);
    }

    /// Returns true if the regions have the voters that they should have.
    pub fn is_settled(&self, cluster: &Cluster) -> bool {
        let left_to = self.given_up();
        let mut touched = self.voters.iter().filter(|(region, _)| !left_to.contains(region));
        let mut replaced = self.replaced.iter().filter(|at| !left_to.contains(&at.0));
        touched.all(|(region, wanted)| &voters_of(cluster, *region) == wanted)
            && replaced.all(|at| self.gone.contains(at))
            && self.healing.is_none()
            && self.unrepaired().is_none()
            && self.operators_are_done(cluster)
    }

    /// Returns the node that still has a flipped bit, unless its region was given up.
    pub fn unrepaired(&self) -> Option<NodeAt> {
        self.rotten.filter(|at| !self.given_up().contains(&at.0))
    }

    /// Returns true if all nodes of the region are voters. Only then may one of them be lost for good or
    /// leave.
    pub fn is_whole(&self, cluster: &Cluster, region: usize) -> bool {
        let voters = voters_of(cluster, region);
        voters.len() == cluster.shape().nodes[region]
            && voters == self.wanted(cluster, region)
            && self.healing.iter().chain(&self.rotten).all(|at| at.0 != region)
    }

    fn is_up(&self, cluster: &Cluster, at: NodeAt) -> bool {
        cluster.seat(at).serves() && !self.gone.contains(&at)
    }

    fn begin(&mut self, cluster: &mut Cluster, nth: usize, what: &What) -> bool {
        match what {
            What::Down { nodes, power, .. } => {
                let up: Vec<NodeAt> =
                    nodes.iter().copied().filter(|at| self.is_up(cluster, *at)).collect();
                up.iter().for_each(|at| self.take_down(cluster, nth, *at, *power));
                !up.is_empty()
            }
            What::Drain(at) => {
                self.is_up(cluster, *at) && {
                    self.down.entry(*at).or_default().insert(nth);
                    cluster.seat(*at).order(Order::Drain);
                    true
                }
            }
            What::FailedSync(at) => {
                self.is_up(cluster, *at) && {
                    cluster.seat(*at).storage.disk.fail_sync(1);
                    true
                }
            }
            What::FullDisk(at, room) => {
                self.is_up(cluster, *at) && {
                    let disk = &cluster.seat(*at).storage.disk;
                    disk.set_capacity(Some(disk.used() + room));
                    true
                }
            }
            What::SlowDisk(at, pace) => {
                self.is_up(cluster, *at) && {
                    cluster.seat(*at).storage.pace.slow(*pace);
                    true
                }
            }
            What::LostCheckpoints(at) => {
                self.is_up(cluster, *at) && {
                    self.take_down(cluster, nth, *at, false);
                    cluster.seat(*at).storage.lose_checkpoints();
                    true
                }
            }
            What::RottenBit(at, bit) => self.rot(cluster, nth, *at, *bit),
            What::Pause(at) => self.is_up(cluster, *at) && self.pause(cluster, nth, *at),
            What::Cut { pairs, .. } => self.cut(cluster, nth, pairs),
            What::Leader { kind, region } => {
                let Some(leader) = leader_of(cluster, *region) else { return false };
                self.leaders.insert(nth, leader);
                match kind {
                    Kind::LeaderPause => self.pause(cluster, nth, leader),
                    _ => self.cut(cluster, nth, &around(cluster, leader)),
                }
            }
            What::LostDisk(at) => self.lose_disk(cluster, nth, *at),
            What::Weather { regions: (one, other), conditions, .. } => {
                cluster.set_weather(*one, *other, *conditions);
                true
            }
            What::Delay(one, other, way) => {
                cluster.set_delay(*one, *other, *way);
                true
            }
            What::Jump { nodes, by_ms, .. } => {
                nodes.iter().for_each(|at| cluster.seat(*at).clock.jump(*by_ms));
                true
            }
            What::Drift(at, ppm) => {
                cluster.seat(*at).clock.drift(*ppm, cluster.elapsed());
                true
            }
            What::Membership(at) => {
                let mut wanted = self.wanted(cluster, at.0);
                self.is_whole(cluster, at.0) && wanted.remove(at) && {
                    self.voters.insert(at.0, wanted);
                    true
                }
            }
            What::EmptyNode(at) => {
                self.is_up(cluster, *at) && self.is_whole(cluster, at.0) && {
                    self.replace(cluster, *at);
                    true
                }
            }
            What::HostileRegion(region) => {
                cluster.set_hostile(*region, true);
                true
            }
            What::Overload => {
                self.pressing.insert(nth);
                self.overload.send_replace(true);
                true
            }
            What::LostRegion(region) => {
                for at in cluster.region_nodes(*region) {
                    self.gone.insert(at);
                    cluster.power_off(at);
                }
                true
            }
            What::RebuiltRegion(region) => {
                self.rebuild(cluster, *region);
                true
            }
            What::RestoredRegion(region) => {
                let copy = |at| {
                    let copy = cluster.seat(at).storage.disk.fork(0);
                    copy.crash();
                    copy
                };
                let copies = cluster.region_nodes(*region).into_iter().map(copy).collect();
                self.copies.insert(*region, copies);
                true
            }
            What::Operator { kind, region, by } => {
                operators::begin(cluster, *kind, *region, *by);
                true
            }
        }
    }

    fn end(&mut self, cluster: &mut Cluster, nth: usize, what: &What) {
        match what {
            What::Down { nodes, .. } => {
                nodes.iter().for_each(|at| self.bring_up(cluster, nth, *at));
            }
            What::Drain(at) | What::LostCheckpoints(at) => self.bring_up(cluster, nth, *at),
            What::FullDisk(at, _) => cluster.seat(*at).storage.disk.set_capacity(None),
            What::SlowDisk(at, _) => cluster.seat(*at).storage.pace.heal(),
            What::Pause(at) => self.unpause(cluster, nth, *at),
            What::Cut { pairs, .. } => self.uncut(cluster, nth, pairs),
            What::Leader { kind, .. } => match (self.leaders.remove(&nth), kind) {
                (Some(leader), Kind::LeaderPause) => self.unpause(cluster, nth, leader),
                (Some(leader), _) => self.uncut(cluster, nth, &around(cluster, leader)),
                (None, _) => {}
            },
            What::Weather { regions: (one, other), .. } => {
                cluster.set_weather(*one, *other, Default::default());
            }
            What::Delay(..) => cluster.set_distances(),
            What::Jump { nodes, .. } => {
                nodes.iter().for_each(|at| cluster.seat(*at).clock.set_right());
            }
            What::Drift(at, _) => cluster.seat(*at).clock.set_right(),
            What::Membership(at) => {
                let replaced = self.replaced.contains(at);
                if let Some(wanted) = self.voters.get_mut(&at.0).filter(|_| !replaced) {
                    wanted.insert(*at);
                }
            }
            What::HostileRegion(region) => cluster.set_hostile(*region, false),
            What::Overload => {
                self.pressing.remove(&nth);
                self.overload.send_replace(!self.pressing.is_empty());
            }
            What::RestoredRegion(region) => {
                let Some(copies) = self.copies.remove(region) else { return };
                cluster.journal().note("the disks are reset to the old copy");
                self.rolled_back = Some(*region);
                // The runbook asks for this if the disks are older than `log.purge-after`.
                let archive = &cluster.seat(NodeAt(*region, 0)).storage.archive;
                archive.undelete(&format!("{}/", crate::cluster::region_name(*region)));
                for (at, copy) in cluster.region_nodes(*region).into_iter().zip(copies) {
                    cluster.power_off(at);
                    cluster.seat(at).storage.set_back(&copy);
                }
                let nodes = cluster.region_nodes(*region).into_iter();
                nodes.filter(|at| !self.gone.contains(at)).for_each(|at| cluster.restart(at));
            }
            What::RottenBit(at, _) => {
                self.bring_up(cluster, nth, *at);
            }
            What::Operator { kind, region, by } => self.end_operator(cluster, *kind, *region, *by),
            What::FailedSync(_)
            | What::LostDisk(_)
            | What::EmptyNode(_)
            | What::LostRegion(_)
            | What::RebuiltRegion(_) => {}
        }
    }

    /// Starts all nodes of a region again, with empty disks. If the region has a backup, its first node is restored.
    fn rebuild(&mut self, cluster: &mut Cluster, region: usize) {
        if cluster.shape().backs_up {
            cluster.seat(NodeAt(region, 0)).restore_first(Scope::Region);
            // A restored node is the only voter at first.
            self.voters.insert(region, self.wanted(cluster, region));
        }
        for at in cluster.region_nodes(region) {
            cluster.power_off(at);
            cluster.seat(at).storage.lose();
        }
        cluster.region_nodes(region).into_iter().for_each(|at| cluster.restart(at));
    }

    fn pause(&mut self, cluster: &mut Cluster, nth: usize, at: NodeAt) -> bool {
        self.paused.entry(at).or_default().insert(nth);
        cluster.seat(at).gate.close();
        true
    }

    fn unpause(&mut self, cluster: &mut Cluster, nth: usize, at: NodeAt) {
        if let Some(faults) = self.paused.get_mut(&at) {
            faults.remove(&nth);
            if faults.is_empty() {
                cluster.seat(at).gate.open();
            }
        }
    }

    fn cut(&mut self, cluster: &mut Cluster, nth: usize, pairs: &[(NodeAt, NodeAt)]) -> bool {
        for (from, to) in pairs {
            self.cuts.entry((*from, *to)).or_default().insert(nth);
            cluster.cut(*from, *to);
        }
        true
    }

    fn uncut(&mut self, cluster: &mut Cluster, nth: usize, pairs: &[(NodeAt, NodeAt)]) {
        for (from, to) in pairs {
            let faults = self.cuts.entry((*from, *to)).or_default();
            if faults.remove(&nth) && faults.is_empty() {
                cluster.heal(*from, *to);
            }
        }
    }

    fn take_down(&mut self, cluster: &mut Cluster, nth: usize, at: NodeAt, power: bool) {
        self.down.entry(at).or_default().insert(nth);
        if power { cluster.power_off(at) } else { cluster.kill(at) }
    }

    fn bring_up(&mut self, cluster: &mut Cluster, nth: usize, at: NodeAt) {
        let Some(faults) = self.down.get_mut(&at) else { return };
        let mine = faults.remove(&nth);
        if mine && faults.is_empty() && !self.gone.contains(&at) && !cluster.runs(at) {
            cluster.kill(at);
            cluster.restart(at);
        }
    }

    /// Flips a bit in a sealed segment or the snapshot. The node may be killed and started, so that nothing in memory hides
    /// the damage. It must repair that, unless a spare node takes its place.
    fn rot(&mut self, cluster: &mut Cluster, nth: usize, at: NodeAt, bit: u64) -> bool {
        if !self.is_up(cluster, at) || !self.is_whole(cluster, at.0) {
            return false;
        }
        let disk = cluster.seat(at).storage.disk.clone();
        let names = disk.list(Path::new(LOG_FOLDER)).unwrap_or_default();
        let segments: Vec<&String> = names.iter().filter(|name| name.ends_with(".seg")).collect();
        let [sealed @ .., _active] = &segments[..] else { return false };
        let mut files = cluster.seat(at).storage.snapshot_files();
        files.retain(|file| disk.content(file).is_some_and(|content| !content.is_empty()));
        files.extend(sealed.iter().map(|name| Path::new(LOG_FOLDER).join(name)));
        if files.is_empty() {
            return false;
        }
        let file: PathBuf = files.swap_remove(bit as usize % files.len());
        let bits = disk.content(&file).map_or(0, |content| content.len() as u64 * 8);
        let draw = bit >> 32;
        if draw.is_multiple_of(2) {
            self.take_down(cluster, nth, at, false);
        }
        disk.flip_bit(&file, bit % bits);
        self.bring_up(cluster, nth, at);
        self.rotten = Some(at);
        if draw.is_multiple_of(3) {
            self.replace(cluster, at);
        }
        true
    }

    /// Deletes a node's disk and starts the node again under its old id, as an orchestrator does when it
    /// gives the node a new volume.
    fn lose_disk(&mut self, cluster: &mut Cluster, nth: usize, at: NodeAt) -> bool {
        if !self.is_whole(cluster, at.0) {
            return false;
        }
        self.take_down(cluster, nth, at, true);
        cluster.seat(at).storage.lose();
        self.bring_up(cluster, nth, at);
        self.healing = Some(at);
        if nth.is_multiple_of(3) {
            self.replace(cluster, at);
        }
        true
    }

    /// Starts the region's spare node in the place of `out`, from a backup or with an empty disk.
    fn replace(&mut self, cluster: &mut Cluster, out: NodeAt) {
        let spare = cluster.spare_of(out.0);
        if cluster.shape().backs_up {
            cluster.seat(spare).restore_first(Scope::Node);
        }
        cluster.restart(spare);
        self.replaced.insert(out);
        let mut wanted = self.wanted(cluster, out.0);
        wanted.remove(&out);
        wanted.insert(spare);
        self.voters.insert(out.0, wanted);
    }

    fn wanted(&self, cluster: &Cluster, region: usize) -> BTreeSet<NodeAt> {
        let all = || cluster.shape().nodes_of(region).collect();
        self.voters.get(&region).cloned().unwrap_or_else(all)
    }

    fn tend(&mut self, cluster: &mut Cluster) {
        self.help_renewal(cluster);
        self.rebuild_learner(cluster);
        self.vouch(cluster);
        self.healing.take_if(|at| self.gone.contains(at) || is_healthy(cluster, *at));
        self.rotten.take_if(|at| self.gone.contains(at) || is_intact(cluster, *at));
        let seats: Vec<_> = cluster.seats().cloned().collect();
        for seat in &seats {
            let held = self.down.get(&seat.at).is_some_and(|faults| !faults.is_empty());
            let wanted = !held && !seat.is_dormant() && !self.gone.contains(&seat.at);
            if wanted && !cluster.runs(seat.at) {
                cluster.kill(seat.at);
                if seat.ended().is_some() {
                    // A process that exited because of its disk leaves the disk as a power loss would.
                    seat.storage.disk.crash();
                }
                cluster.restart(seat.at);
            }
        }
        for (region, wanted) in self.voters.clone() {
            if voters_of(cluster, region) != wanted {
                let members = cluster.members(&wanted);
                for at in cluster.region_nodes(region) {
                    cluster.seat(at).order(Order::Voters(members.clone()));
                }
            } else {
                self.retire(cluster, region, &wanted);
            }
        }
    }

    /// Switches off replaced nodes once they have no vote any more.
    fn retire(&mut self, cluster: &mut Cluster, region: usize, voters: &BTreeSet<NodeAt>) {
        for at in self.replaced.iter().copied().filter(|at| at.0 == region) {
            if !voters.contains(&at) && self.gone.insert(at) {
                cluster.journal().note(format!("{at} was replaced and is switched off"));
                cluster.power_off(at);
            }
        }
    }
}

fn is_healthy(cluster: &Cluster, at: NodeAt) -> bool {
    let said = cluster
        .seat(at)
        .with(|node| node.shards().values().all(|shard| shard.why_not_healthy().is_none()));
    said == Some(true)
}

/// Returns true if a node runs, and all of its log and snapshot can be read from its disk.
fn is_intact(cluster: &Cluster, at: NodeAt) -> bool {
    let is_whole = |shard: &Shard| {
        let end = shard.state().applied().borrow().index + 1;
        let mut pass = shard.state().store().scrubber(end, false);
        std::iter::from_fn(|| (!pass.is_done()).then(|| pass.step())).all(|step| step.is_ok())
    };
    is_healthy(cluster, at)
        && cluster.seat(at).with(|node| node.shards().values().all(is_whole)) == Some(true)
}

/// Returns the leader of the region. If several nodes think that they are the leader, returns the one with
/// the latest term.
fn leader_of(cluster: &Cluster, region: usize) -> Option<NodeAt> {
    let term = |at: &NodeAt| {
        cluster.seat(*at).with(|node| {
            let shard = node.shards().values().next()?;
            let seen = shard.raft().leadership().borrow().clone();
            seen.mine.then_some(seen.term)
        })?
    };
    let leads = cluster.region_nodes(region).into_iter().filter_map(|at| Some((term(&at)?, at)));
    leads.max().map(|(_, at)| at)
}

/// Returns all connections between a node and the others of its region, in both directions.
fn around(cluster: &Cluster, at: NodeAt) -> Vec<(NodeAt, NodeAt)> {
    let others = cluster.region_nodes(at.0).into_iter().filter(|other| *other != at);
    others.flat_map(|other| [(at, other), (other, at)]).collect()
}

/// Returns the region's voters, according to its leader. Returns none if there is no leader or the voters are
/// changing, in any shard. During a change a quorum can be lost in more ways than the number of voters suggests.
fn voters_of(cluster: &Cluster, region: usize) -> BTreeSet<NodeAt> {
    let of_shard = |shard: u16| -> BTreeSet<NodeAt> {
        let told = |at: NodeAt| {
            cluster.seat(at).with(|node| {
                let shard = &node.shards()[&ShardId(shard)];
                let leads = shard.raft().leadership().borrow().ready;
                let status = shard.raft().status();
                let voters = status.voters.into_keys();
                (leads && !status.changing)
                    .then(|| voters.map(|id| NodeAt(region, id as usize - 1)).collect())
            })?
        };
        cluster.region_nodes(region).into_iter().find_map(told).unwrap_or_default()
    };
    let first = of_shard(0);
    if (1..cluster.shape().shards.unwrap_or(1)).all(|shard| of_shard(shard) == first) {
        first
    } else {
        BTreeSet::new()
    }
}
