//! Plan of all faults and their times. It is drawn from the seed before the run, so a run can be repeated
//! with fewer faults.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::fault::{Fault, Kind, What};
use super::scene;
use crate::cluster::{NodeAt, Shape};
use crate::feature::{Feature, Features};
use crate::world::{Conditions, seeds};

/// Time without faults at the beginning. The cluster forms, and the first appends are made.
const CALM_BEFORE: Duration = Duration::from_secs(4);

/// Probability of a fault that changes a region for the rest of the run.
const FOR_GOOD: f64 = 0.5;

/// Choice of the features of a run, and of the faults that its plan may contain.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Choice {
    /// Only kinds to use, without scenes. If empty, all kinds are used.
    pub only: Vec<Kind>,
    /// True if there should be no scenes.
    pub plain: bool,
    /// Only features to use. If empty, the seed draws them.
    pub features: Vec<Feature>,
    /// True for a run without features, operators and lies.
    pub bare: bool,
    /// True for a run in which a disaster strikes instead of faults, and an operator repairs it.
    pub drill: bool,
}

impl Choice {
    /// Returns the features of a seed.
    ///
    /// # Errors
    /// The chosen features cannot meet.
    pub fn features_of(&self, seed: u64) -> Result<Features, String> {
        match &self.features[..] {
            _ if self.bare => Ok(Features::bare()),
            [] => Ok(Features::draw(seed)),
            chosen => Features::of(chosen),
        }
    }

    /// Returns the arguments that make this choice.
    pub fn arguments(&self) -> Vec<String> {
        let only = self.only.iter().map(|kind| format!("--only={}", kind.slug()));
        let features = self.features.iter().map(|feature| format!("--feature={}", feature.name()));
        let switches = [("--plain", self.plain), ("--bare", self.bare), ("--drill", self.drill)];
        let switches =
            switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.into());
        only.chain(features).chain(switches).collect()
    }
}

/// Faults of a run.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// Kinds that the faults were drawn from.
    pub swarm: BTreeSet<Kind>,
    /// Faults, in the order of their beginnings.
    pub faults: Vec<Fault>,
    /// Numbers of the faults that are left out.
    pub left_out: BTreeSet<usize>,
}

impl Plan {
    /// Returns a plan without faults.
    pub fn calm() -> Self {
        Self { swarm: BTreeSet::new(), faults: Vec::new(), left_out: BTreeSet::new() }
    }

    /// Returns the faults that will happen, with their numbers.
    pub fn active(&self) -> impl Iterator<Item = (usize, &Fault)> {
        self.faults.iter().enumerate().filter(|(nth, _)| !self.left_out.contains(nth))
    }

    /// Returns the regions for which operators ask for this change.
    pub fn changed_by(&self, change: Kind) -> BTreeSet<usize> {
        self.operators().filter(|(kind, ..)| *kind == change).map(|(_, region, _)| region).collect()
    }

    /// Returns the regions that are lost for good, rebuilt, or restored from an old copy.
    pub fn lost(&self) -> BTreeSet<usize> {
        self.active().filter_map(|(_, fault)| fault.what.gives_up()).collect()
    }

    /// Returns the regions with which a cursor may be lost. A learner is emptied if it has taken events that a seal gives up.
    pub fn unsafe_for_cursors(&self) -> BTreeSet<usize> {
        let seals = !self.changed_by(Kind::SealedRegion).is_empty();
        let learners = self.changed_by(Kind::JoinedRegion).into_iter().filter(|_| seals);
        self.lost().into_iter().chain(learners).collect()
    }

    /// Returns the lost regions that may take acknowledged events with them.
    pub fn lossy(&self) -> BTreeSet<usize> {
        &self.lost() - &self.changed_by(Kind::LeftRegion)
    }

    /// Returns the lost regions that are neither removed nor renewed. They keep their homes.
    pub fn lost_with_homes(&self) -> BTreeSet<usize> {
        let kinds = [Kind::SealedRegion, Kind::LeftRegion, Kind::RenewedRegion];
        &self.lost() - &kinds.into_iter().flat_map(|kind| self.changed_by(kind)).collect()
    }

    /// Returns the regions that the others do not always wait for.
    pub fn parked(&self) -> BTreeSet<usize> {
        let kinds = [Kind::ParkedRegion, Kind::SealedRegion, Kind::LeftRegion, Kind::RenewedRegion];
        kinds.into_iter().flat_map(|kind| self.changed_by(kind)).collect()
    }

    /// Returns what operators ask for: the kind, the region, and the region where they ask.
    pub fn operators(&self) -> impl Iterator<Item = (Kind, usize, usize)> {
        self.active().filter_map(|(_, fault)| match fault.what {
            What::Operator { kind, region, by } => Some((kind, region, by)),
            _ => None,
        })
    }

    /// Returns the node that a spare node may replace.
    pub fn replaced(&self) -> Option<NodeAt> {
        self.active().find_map(|(_, fault)| match fault.what {
            What::EmptyNode(at) | What::RottenBit(at, _) | What::LostDisk(at) => Some(at),
            _ => None,
        })
    }

    /// Draws the faults of a seed for a cluster of `shape`. All faults end by `lasts`, except those that
    /// cannot be undone.
    pub fn draw(seed: u64, shape: &Shape, lasts: Duration, from: &Choice) -> Self {
        let mut random = seeds::rng(seed, "faults");
        let swarm = swarm(&mut random, shape, &from.only);
        let mut draw = Draw { shape, lasts, random, faults: Vec::new() };
        let kinds: Vec<Kind> = swarm.iter().copied().filter(|kind| !is_for_good(*kind)).collect();
        draw.fill(&kinds);
        for kind in swarm.iter().copied().filter(|kind| is_for_good(*kind)) {
            draw.for_good(kind);
        }
        let mut faults = draw.faults;
        if from.only.is_empty() && !from.plain {
            let for_good = swarm.iter().any(|kind| is_for_good(*kind));
            faults.extend(scene::draw(seeds::rng(seed, "scenes"), shape, lasts, for_good));
            if !from.bare {
                let lost = faults.iter().find(|fault| fault.what.gives_up().is_some()).cloned();
                faults.extend(scene::of_operators(
                    seeds::rng(seed, "operators"),
                    shape,
                    lasts,
                    lost,
                ));
                faults.extend(scene::of_lost_answers(seeds::rng(seed, "answers"), shape, lasts));
            }
            let newcomer = scene::of_a_newcomer(seeds::rng(seed, "newcomer"), shape, lasts);
            let restore = scene::of_a_restore(seeds::rng(seed, "restore"), shape, lasts);
            if let Some(scene) = [restore, newcomer].into_iter().find(|scene| !scene.is_empty()) {
                faults.retain(|fault| !is_for_good(fault.what.kind()));
                faults.extend(scene);
            }
            let lost = faults.iter().find(|fault| fault.what.gives_up().is_some()).map(|it| it.at);
            faults.extend(scene::of_relays(seeds::rng(seed, "relays"), shape, lasts, lost));
        }
        // Lies are told between regions that stay, and to regions that begin a log.
        let changes: Vec<_> =
            faults.iter().filter(|fault| is_for_good(fault.what.kind())).collect();
        let only = |kinds: &[Kind]| changes.iter().all(|fault| kinds.contains(&fault.what.kind()));
        let stay = only(&[Kind::JoinedRegion]) || only(&[Kind::RebuiltRegion, Kind::RenewedRegion]);
        let newcomer = changes.first().and_then(|fault| match fault.what {
            What::Operator { region, .. } => Some((region, fault.at)),
            _ => Some((fault.what.gives_up()?, fault.at)),
        });
        let is_wanted =
            (from.only.is_empty() && !from.plain) || from.only.contains(&Kind::HostileRegion);
        if stay && is_wanted && !from.bare {
            faults.extend(scene::of_a_liar(seeds::rng(seed, "liar"), shape, lasts, newcomer));
        }
        faults.sort_by_key(|fault| (fault.at, fault.until));
        Self { swarm, faults, left_out: BTreeSet::new() }
    }
}

impl Kind {
    /// Returns true if the kind cannot be drawn by itself.
    pub fn needs_scene(self) -> bool {
        is_for_good(self) && !Self::SWARM.contains(&self)
    }
}

/// Returns true for kinds that change a region for the rest of the run. A run has at most one of them.
fn is_for_good(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::LostRegion
            | Kind::RebuiltRegion
            | Kind::RestoredRegion
            | Kind::EmptyNode
            | Kind::RottenBit
            | Kind::LostDisk
            | Kind::ParkedRegion
            | Kind::JoinedRegion
            | Kind::SealedRegion
            | Kind::StandbyRegion
            | Kind::RenewedRegion
            | Kind::LeftRegion
    )
}

/// Returns true if this kind is possible in a cluster of this shape.
fn is_possible(kind: Kind, shape: &Shape) -> bool {
    match kind {
        Kind::EmptyNode | Kind::RottenBit | Kind::LostDisk => shape.spare().is_some(),
        Kind::Membership | Kind::LeaderCut => shape.nodes.iter().any(|nodes| *nodes >= 3),
        Kind::NodeCut | Kind::OneWayNodeCut => shape.nodes.iter().any(|nodes| *nodes >= 2),
        _ => true,
    }
}

fn swarm(random: &mut SmallRng, shape: &Shape, only: &[Kind]) -> BTreeSet<Kind> {
    let given = if only.is_empty() { &Kind::SWARM[..] } else { only };
    let possible = given.iter().copied().filter(|kind| is_possible(*kind, shape));
    let (for_good, mut kinds): (Vec<Kind>, Vec<Kind>) = possible.partition(|k| is_for_good(*k));
    kinds.shuffle(random);
    let alone = random.random_bool(0.15);
    kinds.truncate(if alone { 1 } else { random.random_range(3..=8) });
    let mut swarm: BTreeSet<Kind> = kinds.into_iter().collect();
    if swarm.is_empty() || random.random_bool(FOR_GOOD) {
        swarm.extend(for_good.choose(random));
    }
    swarm
}

struct Draw<'a> {
    shape: &'a Shape,
    lasts: Duration,
    random: SmallRng,
    faults: Vec<Fault>,
}

impl Draw<'_> {
    fn millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.random.random_range(from..=to))
    }
    fn region(&mut self) -> usize {
        self.random.random_range(0..self.shape.regions())
    }
    fn two_regions(&mut self) -> (usize, usize) {
        let one = self.region();
        let step = self.random.random_range(1..self.shape.regions());
        (one, (one + step) % self.shape.regions())
    }
    fn node(&mut self) -> NodeAt {
        let region = self.region();
        self.node_of(region)
    }
    fn node_of(&mut self, region: usize) -> NodeAt {
        NodeAt(region, self.random.random_range(0..self.shape.nodes[region]))
    }
    fn region_with(&mut self, least: usize) -> usize {
        let fit: Vec<usize> =
            (0..self.shape.regions()).filter(|at| self.shape.nodes[*at] >= least).collect();
        *fit.choose(&mut self.random).expect("the kind is possible")
    }

    /// Draws faults one after the other. Some of them overlap.
    fn fill(&mut self, kinds: &[Kind]) {
        if kinds.is_empty() {
            return;
        }
        let gap = *[500, 1_500, 4_000].choose(&mut self.random).expect("not empty");
        let mut at = CALM_BEFORE;
        loop {
            at += self.millis(100, 2 * gap);
            let kind = *kinds.choose(&mut self.random).expect("not empty");
            let (what, lasts) = self.fault(kind);
            let until = at + lasts;
            if at + Duration::from_secs(1) >= self.lasts {
                return;
            }
            let until = until.min(self.lasts);
            self.faults.push(Fault { at, until, what });
        }
    }

    fn fault(&mut self, kind: Kind) -> (What, Duration) {
        match kind {
            Kind::Kill | Kind::PowerLoss => {
                let down = What::Down { kind, nodes: vec![self.node()], power: kind != Kind::Kill };
                (down, self.millis(50, 6_000))
            }
            Kind::RegionPowerLoss => {
                let region = self.region();
                let nodes = self.shape.nodes_of(region).collect();
                (What::Down { kind, nodes, power: true }, self.millis(100, 4_000))
            }
            Kind::TotalPowerLoss => {
                let nodes = self.shape.all_nodes().collect();
                (What::Down { kind, nodes, power: true }, self.millis(100, 2_000))
            }
            Kind::Drain => (What::Drain(self.node()), self.millis(500, 4_000)),
            Kind::FailedSync => (What::FailedSync(self.node()), self.millis(1_000, 4_000)),
            Kind::FullDisk => {
                let room = self.random.random_range(0..32_768);
                (What::FullDisk(self.node(), room), self.millis(1_000, 8_000))
            }
            Kind::SlowDisk => {
                let pace = self.millis(20, 1_500);
                (What::SlowDisk(self.node(), pace), self.millis(1_000, 8_000))
            }
            Kind::LostCheckpoints => (What::LostCheckpoints(self.node()), self.millis(100, 3_000)),
            Kind::Pause => (What::Pause(self.node()), self.millis(200, 8_000)),
            Kind::NodeCut | Kind::OneWayNodeCut => {
                let region = self.region_with(2);
                let node = self.node_of(region);
                let others: Vec<NodeAt> =
                    self.shape.nodes_of(region).filter(|other| *other != node).collect();
                let some = self.random.random_range(1..=others.len());
                let chosen: Vec<NodeAt> =
                    others.choose_multiple(&mut self.random, some).copied().collect();
                let inward = self.random.random_bool(0.5);
                let pairs = pairs(&[node], &chosen, kind == Kind::NodeCut, inward);
                (What::Cut { kind, pairs }, self.millis(300, 8_000))
            }
            Kind::RegionCut | Kind::OneWayRegionCut => {
                let (one, other) = self.two_regions();
                let both = kind == Kind::RegionCut;
                let pairs = self.between(one, &[other], both);
                (What::Cut { kind, pairs }, self.millis(500, 10_000))
            }
            Kind::LongCut => {
                // This is longer than QUIC's idle timeout, and longer than sessions are kept.
                let one = self.region();
                let others: Vec<usize> =
                    (0..self.shape.regions()).filter(|other| *other != one).collect();
                let pairs = self.between(one, &others, true);
                (What::Cut { kind, pairs }, self.millis(12_000, 20_000))
            }
            Kind::PacketLoss | Kind::Duplication | Kind::Reordering => {
                let regions = self.two_regions();
                let conditions = self.conditions(kind);
                (What::Weather { kind, regions, conditions }, self.millis(2_000, 12_000))
            }
            Kind::Delay => {
                let (one, other) = if self.random.random_bool(0.3) {
                    let one = self.region();
                    (one, one)
                } else {
                    self.two_regions()
                };
                (What::Delay(one, other, self.millis(20, 500)), self.millis(1_000, 10_000))
            }
            Kind::ClockJump => {
                let hour = 3_600_000_i64;
                let by_ms = match self.random.random_range(0..4) {
                    0 => hour,
                    1 => -hour,
                    _ => self.random.random_range(-2_000..=2_000),
                };
                (What::Jump { kind, nodes: vec![self.node()], by_ms }, self.millis(500, 10_000))
            }
            Kind::ClockSkew => {
                let region = self.region();
                let nodes = self.shape.nodes_of(region).collect();
                let by_ms = self.random.random_range(-1_500..=1_500);
                (What::Jump { kind, nodes, by_ms }, self.millis(2_000, 15_000))
            }
            Kind::ClockDrift => {
                let ppm = self.random.random_range(-50_000..=50_000);
                (What::Drift(self.node(), ppm), self.millis(3_000, 15_000))
            }
            Kind::Membership => {
                let region = self.region_with(3);
                (What::Membership(self.node_of(region)), self.millis(1_000, 6_000))
            }
            Kind::Overload => (What::Overload, self.millis(1_000, 4_000)),
            Kind::LeaderPause => {
                (What::Leader { kind, region: self.region() }, self.millis(300, 8_000))
            }
            Kind::LeaderCut => {
                let region = self.region_with(3);
                (What::Leader { kind, region }, self.millis(500, 6_000))
            }
            Kind::ParkedRegion
            | Kind::JoinedRegion
            | Kind::SealedRegion
            | Kind::StandbyRegion
            | Kind::RenewedRegion
            | Kind::LeftRegion => {
                let (by, region) = self.two_regions();
                (What::Operator { kind, region, by }, self.millis(2_000, 12_000))
            }
            Kind::HostileRegion => (What::HostileRegion(self.region()), self.millis(2_000, 12_000)),
            Kind::LostRegion
            | Kind::RebuiltRegion
            | Kind::RestoredRegion
            | Kind::EmptyNode
            | Kind::LostDisk
            | Kind::RottenBit => unreachable!("faults that last for good are drawn in `for_good`"),
        }
    }

    /// Draws a fault that is never undone, in the second half of the run.
    fn for_good(&mut self, kind: Kind) {
        let lasts = self.lasts;
        let half = self.lasts / 2;
        let late = lasts.saturating_sub(Duration::from_secs(5)).max(half);
        let at = self.millis(half.as_millis() as u64, late.as_millis() as u64);
        let region = self.region();
        let what = match kind {
            Kind::LostRegion => What::LostRegion(region),
            Kind::RebuiltRegion => What::RebuiltRegion(region),
            Kind::RestoredRegion => What::RestoredRegion(region),
            Kind::EmptyNode | Kind::RottenBit | Kind::LostDisk => {
                let region = self.shape.spare().expect("the kind is possible");
                let node = self.node_of(region);
                match kind {
                    Kind::RottenBit => What::RottenBit(node, self.random.random()),
                    Kind::LostDisk => What::LostDisk(node),
                    _ => What::EmptyNode(node),
                }
            }
            _ => unreachable!("all other kinds of faults end again"),
        };
        self.faults.push(Fault { at, until: lasts, what });
    }

    fn conditions(&mut self, kind: Kind) -> Conditions {
        let part = self.random.random_range(0.01..0.3);
        let jitter = self.millis(5, 60);
        match kind {
            Kind::PacketLoss => Conditions { loss: part, ..Conditions::default() },
            Kind::Duplication => Conditions { duplicate: part, jitter, ..Conditions::default() },
            _ => Conditions { reorder: part, jitter, ..Conditions::default() },
        }
    }

    fn between(&self, one: usize, others: &[usize], both: bool) -> Vec<(NodeAt, NodeAt)> {
        let these: Vec<NodeAt> = self.shape.nodes_of(one).collect();
        let those: Vec<NodeAt> =
            others.iter().flat_map(|other| self.shape.nodes_of(*other)).collect();
        pairs(&these, &those, both, false)
    }
}

pub(super) fn pairs(
    these: &[NodeAt],
    those: &[NodeAt],
    both: bool,
    inward: bool,
) -> Vec<(NodeAt, NodeAt)> {
    let mut pairs = Vec::new();
    for one in these {
        for other in those {
            if both || !inward {
                pairs.push((*one, *other));
            }
            if both || inward {
                pairs.push((*other, *one));
            }
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    const LASTS: Duration = Duration::from_secs(40);

    fn plan(seed: u64) -> Plan {
        Plan::draw(seed, &Shape::draw(seed, &Features::draw(seed)), LASTS, &Choice::default())
    }

    #[test]
    fn a_seed_always_gives_the_same_plan() {
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));
    }

    #[test]
    fn every_kind_occurs_and_all_faults_end_in_time() {
        let mut seen = BTreeSet::new();
        for seed in 0..600 {
            let plan = plan(seed);
            assert!((1..=9).contains(&plan.swarm.len()), "seed {seed}");
            for fault in &plan.faults {
                assert!(fault.at <= fault.until && fault.until <= LASTS, "seed {seed}: {fault}");
                assert!(fault.at >= CALM_BEFORE, "seed {seed}: {fault}");
                seen.insert(fault.what.kind());
            }
            let drawn =
                plan.faults.iter().filter(|fault| !matches!(fault.what, What::Operator { .. }));
            let for_good = drawn.filter(|fault| is_for_good(fault.what.kind()));
            assert!(for_good.count() <= 1, "seed {seed}");
        }
        assert_eq!(seen, Kind::all().collect());
    }

    #[test]
    fn only_the_chosen_kinds_of_faults_occur() {
        for seed in 0..20 {
            let only = Choice { only: vec![Kind::Pause], ..Choice::default() };
            let plan = Plan::draw(seed, &Shape::draw(seed, &Features::draw(seed)), LASTS, &only);
            assert!(plan.faults.iter().all(|fault| fault.what.kind() == Kind::Pause));
            assert!(!plan.faults.is_empty());
        }
    }
}
