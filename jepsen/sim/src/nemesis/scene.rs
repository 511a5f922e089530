//! Scenes: a few faults in a certain order and at certain distances, which chance rarely produces. Each scene
//! aims at a moment that a rule of the store protects.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::fault::{Fault, Kind, What};
use super::plan::pairs;
use crate::cluster::{NodeAt, Shape};

/// Time before the first scene.
const CALM_BEFORE: Duration = Duration::from_secs(5);
/// Part of the runs that have a scene.
const PART: f64 = 0.6;

/// Scene of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scene {
    /// One leader after the other disappears, and the nodes that vote lose power. The disks are slow. If a
    /// vote is not synced, a node votes twice.
    LeadersFall,
    /// A sync fails, and the power fails some time after the process has restarted. The store must not rely
    /// on data that was only in the cache.
    CacheRelied,
    /// A region is cut off, and its clock is set ahead. Its writes must not move the clocks of other regions.
    AloneAndAhead,
    /// A node loses its disk while another node of the region is behind.
    DiskLost,
}

/// Draws the faults of a scene, if this run has one. With `for_good`, the run already has a fault that cannot
/// be undone, so the scene gets none.
pub(super) fn draw(
    mut random: SmallRng,
    shape: &Shape,
    lasts: Duration,
    for_good: bool,
) -> Vec<Fault> {
    if !random.random_bool(PART) || lasts < CALM_BEFORE * 4 {
        return Vec::new();
    }
    let scenes = [Scene::LeadersFall, Scene::CacheRelied, Scene::AloneAndAhead, Scene::DiskLost];
    let large: Vec<usize> = (0..shape.regions()).filter(|at| shape.nodes[*at] >= 3).collect();
    let possible = |scene: &Scene| match scene {
        Scene::LeadersFall => !large.is_empty(),
        Scene::DiskLost => shape.spare().is_some() && !for_good,
        Scene::CacheRelied | Scene::AloneAndAhead => true,
    };
    // DiskLost is possible least often. AloneAndAhead has few runs in which it can show anything. So both are
    // chosen more often.
    let weight = |scene: &Scene| match scene {
        Scene::DiskLost | Scene::AloneAndAhead => 2,
        Scene::LeadersFall | Scene::CacheRelied => 1,
    };
    let possible: Vec<Scene> = scenes.into_iter().filter(possible).collect();
    let scene =
        *possible.choose_weighted(&mut random, weight).expect("some scenes are always possible");
    let region = match scene {
        Scene::LeadersFall => *large.choose(&mut random).expect("the scene is possible"),
        Scene::DiskLost => shape.spare().expect("the scene is possible"),
        Scene::CacheRelied | Scene::AloneAndAhead => random.random_range(0..shape.regions()),
    };
    let mut stage = Stage { random, shape, lasts, region, faults: Vec::new() };
    match scene {
        Scene::LeadersFall => stage.leaders_fall(),
        Scene::CacheRelied => stage.cache_relied(),
        Scene::AloneAndAhead => stage.alone_and_ahead(),
        Scene::DiskLost => stage.disk_lost(),
    }
    let over_in_time = |fault: &Fault| fault.at < lasts && fault.until <= lasts;
    stage.faults.retain(over_in_time);
    stage.faults
}

/// Draws what operators ask for about regions, if anything. `lost` is the fault that takes a region away for good.
pub(super) fn of_operators(
    mut random: SmallRng,
    shape: &Shape,
    lasts: Duration,
    lost: Option<Fault>,
) -> Vec<Fault> {
    if lasts < CALM_BEFORE * 4 {
        return Vec::new();
    }
    let is_usual = random.random_bool(PART);
    let runs_again = lost.as_ref().is_some_and(|fault| fault.what.kind() != Kind::LostRegion);
    let lost = lost.and_then(|fault| Some((fault.what.gives_up()?, fault.at)));
    let region = lost.map_or(random.random_range(0..shape.regions()), |(region, _)| region);
    let mut stage = Stage { random, shape, lasts, region, faults: Vec::new() };
    match (lost, stage.random.random_range(0..10)) {
        (Some((_, at)), _) if !is_usual && runs_again => stage.region_lost(Kind::RenewedRegion, at),
        (None, _) if !is_usual && shape.regions() == 5 => stage.two_sealed(),
        _ if !is_usual => {}
        (Some((_, at)), 0..3) => stage.region_lost(Kind::ParkedRegion, at),
        (Some((_, at)), _) => stage.region_lost(Kind::SealedRegion, at),
        (None, 0..2) => stage.region_parked(),
        (None, 2..3) => stage.sealed_alive(),
        (None, 3..6) => stage.at_any_time(Kind::JoinedRegion),
        (None, 6..8) => stage.at_any_time(Kind::StandbyRegion),
        (None, _) => stage.at_any_time(Kind::LeftRegion),
    }
    stage.another_joins();
    stage.learner_goes_with_it();
    stage.faults
}

/// Draws a restart of all nodes of a region, in one run of five. Before it, clients send more and disks are slow.
/// So many appends are written and not yet answered. Their retries then reach nodes that have no leader.
pub(super) fn of_lost_answers(mut random: SmallRng, shape: &Shape, lasts: Duration) -> Vec<Fault> {
    if !random.random_bool(0.2) || lasts < CALM_BEFORE * 4 {
        return Vec::new();
    }
    let region = random.random_range(0..shape.regions());
    let mut stage = Stage { random, shape, lasts, region, faults: Vec::new() };
    let at = stage.begin();
    // The additional clients need some answers before they open lanes.
    let ends = at + Duration::from_secs(3);
    stage.put(at, ends - at, What::Overload);
    let nodes: Vec<NodeAt> = shape.nodes_of(region).collect();
    // The disks stay slow during the election. With slower ones, those clients would give up before the restart.
    let slow_from = ends - Duration::from_millis(500);
    for node in &nodes {
        let slow = What::SlowDisk(*node, Duration::from_millis(100));
        stage.put(slow_from, Duration::from_millis(1_500), slow);
    }
    let down = stage.millis(20, 100);
    stage.put(ends, down, What::Down { kind: Kind::Kill, nodes, power: false });
    stage.faults
}

/// Draws a time in which a region lies. Two other regions are cut apart then, so they need it as a relay.
///
/// `newcomer` is a region that begins a log, and the time of that. It is one of the two, and the lies begin then.
pub(super) fn of_a_liar(
    mut random: SmallRng,
    shape: &Shape,
    lasts: Duration,
    newcomer: Option<(usize, Duration)>,
) -> Vec<Fault> {
    if lasts < CALM_BEFORE * 4 {
        return Vec::new();
    }
    let mut regions: Vec<usize> = (0..shape.regions()).collect();
    regions.shuffle(&mut random);
    if let Some((newcomer, _)) = newcomer {
        regions.retain(|region| *region != newcomer);
        regions.insert(1, newcomer);
    }
    let [region, one, other, ..] = regions[..] else { return Vec::new() };
    let mut stage = Stage { random, shape, lasts, region, faults: Vec::new() };
    let at = newcomer.map_or_else(|| stage.begin(), |(_, at)| at);
    let lies = stage.millis(8_000, 12_000).min(lasts.saturating_sub(at));
    stage.put(at, lies, What::HostileRegion(region));
    let [one, other] = [one, other].map(|region| shape.nodes_of(region).collect::<Vec<_>>());
    stage.put(
        at,
        lies,
        What::Cut { kind: Kind::RegionCut, pairs: pairs(&one, &other, true, false) },
    );
    stage.faults
}

/// Draws a node or a region that needs history which the others have purged, in most of the runs that purge.
pub(super) fn of_a_newcomer(mut random: SmallRng, shape: &Shape, lasts: Duration) -> Vec<Fault> {
    if shape.reference.is_none() || !random.random_bool(0.7) || lasts < CALM_BEFORE * 4 {
        return Vec::new();
    }
    let late = lasts.mul_f64(random.random_range(0.5..0.8));
    let mut stage = Stage { random, shape, lasts, region: 0, faults: Vec::new() };
    // Of two regions, the one that stays has all history.
    let of_nodes =
        shape.spare().is_some() && (shape.regions() == 2 || stage.random.random_bool(0.4));
    let node = stage.node();
    if !of_nodes {
        stage.region = stage.random.random_range(0..shape.regions() - 1);
    }
    let away = late - CALM_BEFORE;
    match stage.random.random_range(0..4) {
        0 if of_nodes => {
            let down = What::Down { kind: Kind::PowerLoss, nodes: vec![node], power: true };
            stage.put(CALM_BEFORE, away, down);
        }
        1 if of_nodes => {
            let bit = stage.random.random();
            stage.put(late, lasts - late, What::RottenBit(node, bit));
        }
        _ if of_nodes => stage.put(late, lasts - late, What::EmptyNode(node)),
        _ if shape.regions() == 2 => {}
        0 if !shape.speaks_kafka => {
            stage.put(late, lasts - late, What::RebuiltRegion(stage.region));
            stage.ask(Kind::RenewedRegion, late, lasts);
        }
        1 if !shape.speaks_kafka => {
            stage.put(CALM_BEFORE, away, What::RestoredRegion(stage.region));
            stage.ask(Kind::RenewedRegion, late, lasts);
        }
        _ => stage.ask(Kind::JoinedRegion, late, lasts),
    }
    stage.faults
}

/// Draws the loss of a node or a region, in most of the runs that have backups to restore them from.
pub(super) fn of_a_restore(mut random: SmallRng, shape: &Shape, lasts: Duration) -> Vec<Fault> {
    if !shape.backs_up || !random.random_bool(0.6) || lasts < CALM_BEFORE * 4 {
        return Vec::new();
    }
    let late = lasts.mul_f64(random.random_range(0.4..0.8));
    let of_node = random.random_bool(0.3);
    let region = match shape.spare() {
        Some(region) if of_node => region,
        None if of_node => return Vec::new(),
        _ => random.random_range(0..shape.regions() - 1),
    };
    let mut stage = Stage { random, shape, lasts, region, faults: Vec::new() };
    if of_node {
        let node = stage.node();
        stage.put(late, lasts - late, What::EmptyNode(node));
    } else {
        stage.put(late, lasts - late, What::RebuiltRegion(region));
        stage.ask(Kind::RenewedRegion, late, lasts);
    }
    stage.faults
}

/// Cuts the first region from the second and from the third, in runs with residency rules. So a holder needs an excluded
/// relay, and the other way round. If a region is `lost` at some time, the first cut begins shortly before.
pub(super) fn of_relays(
    random: SmallRng,
    shape: &Shape,
    lasts: Duration,
    mut lost: Option<Duration>,
) -> Vec<Fault> {
    if !shape.has_residency || lasts < CALM_BEFORE * 4 {
        return Vec::new();
    }
    let mut stage = Stage { random, shape, lasts, region: 0, faults: Vec::new() };
    for other in [1, 2] {
        let cut = stage.millis(3_000, 7_000);
        let drawn = stage.millis(5_000, (lasts - cut).as_millis() as u64);
        let at = lost.take().map_or(drawn, |lost| (lost - cut / 2).max(CALM_BEFORE));
        let [one, other] = [0, other].map(|region| shape.nodes_of(region).collect::<Vec<_>>());
        let pairs = pairs(&one, &other, true, false);
        stage.put(at, cut.min(lasts - at), What::Cut { kind: Kind::RegionCut, pairs });
    }
    stage.faults
}

struct Stage<'a> {
    random: SmallRng,
    shape: &'a Shape,
    lasts: Duration,
    region: usize,
    faults: Vec<Fault>,
}

impl Stage<'_> {
    fn millis(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.random.random_range(from..=to))
    }
    fn node(&mut self) -> NodeAt {
        NodeAt(self.region, self.random.random_range(0..self.shape.nodes[self.region]))
    }
    fn put(&mut self, at: Duration, for_: Duration, what: What) {
        self.faults.push(Fault { at, until: at + for_, what });
    }
    fn begin(&mut self) -> Duration {
        let late = self.lasts.saturating_sub(Duration::from_secs(12)).max(CALM_BEFORE);
        self.millis(CALM_BEFORE.as_millis() as u64, late.as_millis() as u64)
    }

    fn leaders_fall(&mut self) {
        let mut at = self.begin();
        let region = self.region;
        let slow = self.millis(50, 400);
        for node in self.shape.nodes_of(region).collect::<Vec<_>>() {
            self.put(at, Duration::from_secs(9), What::SlowDisk(node, slow));
        }
        for _ in 0..self.random.random_range(2..=4) {
            let kind = *[Kind::LeaderCut, Kind::LeaderCut, Kind::LeaderPause]
                .choose(&mut self.random)
                .expect("not empty");
            let gone = self.millis(900, 2_200);
            self.put(at, gone, What::Leader { kind, region });
            // At about this time, the next election is in progress.
            let elects = at + self.millis(500, 1_600);
            let nodes = vec![self.node()];
            let down = self.millis(20, 150);
            self.put(elects, down, What::Down { kind: Kind::PowerLoss, nodes, power: true });
            at = elects + self.millis(50, 700);
        }
    }

    fn cache_relied(&mut self) {
        let mut at = self.begin();
        for _ in 0..self.random.random_range(1..=3) {
            let node = self.node();
            let failed = self.millis(500, 1_500);
            self.put(at, failed, What::FailedSync(node));
            let lost = at + failed + self.millis(1_200, 3_000);
            let down = self.millis(50, 500);
            let power = What::Down { kind: Kind::PowerLoss, nodes: vec![node], power: true };
            self.put(lost, down, power);
            at = lost + self.millis(500, 2_000);
        }
    }

    /// Cuts the scene's region off from all others.
    fn cut_off(&mut self, at: Duration, for_: Duration) {
        let region = self.region;
        let these = self.shape.nodes_of(region);
        let others = || self.shape.all_nodes().filter(|at| at.0 != region);
        let pairs =
            these.flat_map(|this| others().flat_map(move |other| [(this, other), (other, this)]));
        let pairs = pairs.collect();
        self.put(at, for_, What::Cut { kind: Kind::RegionCut, pairs });
    }

    fn alone_and_ahead(&mut self) {
        let at = self.begin();
        let cut = self.millis(5_500, 9_000);
        self.cut_off(at, cut);
        let these: Vec<NodeAt> = self.shape.nodes_of(self.region).collect();
        // The cut lasts longer than the clock is ahead. So the region accepts the new time while it hears no
        // other region.
        let by_ms = self.random.random_range(600..=3_000);
        let jump = What::Jump { kind: Kind::ClockSkew, nodes: these, by_ms };
        let lasts = cut + self.millis(0, 2_000);
        let ahead = at + self.millis(100, 600);
        self.put(ahead, lasts, jump);
    }

    /// Sometimes the operator asks while the region still works.
    fn region_lost(&mut self, kind: Kind, at: Duration) {
        let at = (at + self.millis(0, 5_000)).saturating_sub(Duration::from_secs(2));
        self.ask(kind, at, self.lasts);
    }

    /// The region is only cut off. It acknowledges appends while it is sealed, and then it is connected again.
    fn sealed_alive(&mut self) {
        let at = self.begin();
        let cut = self.millis(6_000, 11_000);
        self.cut_off(at, cut);
        self.ask(Kind::SealedRegion, at, self.lasts);
    }

    /// Two of five regions are cut off. Two operators seal them at the same moment.
    fn two_sealed(&mut self) {
        let at = self.begin();
        for region in [self.region, (self.region + 1) % 5] {
            self.region = region;
            let cut = self.millis(6_000, 11_000);
            self.cut_off(at, cut);
            self.put(
                at,
                self.lasts - at,
                What::Operator { kind: Kind::SealedRegion, region, by: (region + 2) % 5 },
            );
        }
    }

    fn at_any_time(&mut self, kind: Kind) {
        let at = self.begin();
        let until = at + self.millis(3_000, 12_000);
        self.ask(kind, at, until);
    }

    /// Lets a region join while the other changes are made, if three founders are left to decide those.
    fn another_joins(&mut self) {
        let asked = self.faults.iter().filter_map(|fault| match fault.what {
            What::Operator { region, by, .. } => Some([region, by]),
            _ => None,
        });
        let asked: Vec<_> = asked.collect();
        let free = (0..self.shape.regions()).find(|other| !asked.as_flattened().contains(other));
        if let (Some(region), [[_, by]], 4..) = (free, &*asked, self.shape.regions()) {
            let at = self.begin();
            self.put(
                at,
                Duration::ZERO,
                What::Operator { kind: Kind::JoinedRegion, region, by: *by },
            );
        }
    }

    /// Sometimes cuts a learner off together with a region that is sealed alive. So it takes events that the members give up.
    fn learner_goes_with_it(&mut self) {
        let [cut, seal, join] = &mut self.faults[..] else { return };
        let (What::Cut { pairs: cut_pairs, .. }, &What::Operator { region: learner, by, .. }) =
            (&mut cut.what, &join.what)
        else {
            return;
        };
        let kinds = [seal.what.kind(), join.what.kind()];
        if kinds != [Kind::SealedRegion, Kind::JoinedRegion] || self.random.random() {
            return;
        }
        let (apart, members): (Vec<NodeAt>, Vec<NodeAt>) =
            self.shape.all_nodes().partition(|at| [self.region, learner].contains(&at.0));
        *cut_pairs = pairs(&apart, &members, true, false);
        // It is invited before that, by another operator, whose region cannot reach it.
        let by = members.iter().find(|at| at.0 != by).expect("three founders are left").0;
        let (at, until) = (CALM_BEFORE - Duration::from_secs(1), cut.until);
        let what = What::Operator { kind: Kind::JoinedRegion, region: learner, by };
        *join = Fault { at, until: at, what };
        let [one, other] = [learner, by].map(|region| Vec::from_iter(self.shape.nodes_of(region)));
        let pairs = pairs(&one, &other, true, false);
        self.put(at, until - at, What::Cut { kind: Kind::RegionCut, pairs });
    }

    /// The region is cut off, writes on, and returns with events that nobody has seen. Sometimes a second
    /// operator wants something else.
    fn region_parked(&mut self) {
        let at = self.begin();
        let cut = self.millis(3_000, 10_000);
        self.cut_off(at, cut);
        let parked = at + self.millis(500, 3_000);
        // The return is asked for during the cut, or after it.
        let returns = (parked + self.millis(2_000, 12_000)).min(self.lasts);
        self.ask(Kind::ParkedRegion, parked, returns);
        if self.shape.regions() > 2 && self.random.random_bool(0.5) {
            let parked = parked + self.millis(0, 2_000);
            let returns = (parked + self.millis(1_000, 8_000)).min(self.lasts);
            // This may be the same region, or the one where the first operator is.
            self.region = self.random.random_range(0..self.shape.regions());
            self.ask(Kind::ParkedRegion, parked, returns);
        }
    }

    /// Makes an operator in some other region ask for a change of the scene's region.
    fn ask(&mut self, kind: Kind, at: Duration, until: Duration) {
        let region = self.region;
        let step = self.random.random_range(1..self.shape.regions());
        let by = (region + step) % self.shape.regions();
        let at = at.min(self.lasts - Duration::from_secs(1));
        self.put(at, until.min(self.lasts).saturating_sub(at), What::Operator { kind, region, by });
    }

    fn disk_lost(&mut self) {
        let at = self.begin();
        let loses = self.node();
        let others: Vec<NodeAt> =
            self.shape.nodes_of(self.region).filter(|other| *other != loses).collect();
        let lags = *others.choose(&mut self.random).expect("there are three nodes");
        // One node is behind while another one acknowledges. Then the second node loses its disk, and the
        // leader may be paused just when the first node is back.
        let behind = self.millis(500, 2_500);
        let region = self.region;
        let power = What::Down { kind: Kind::PowerLoss, nodes: vec![lags], power: true };
        self.put(at, behind, power);
        let lost = at + behind.saturating_sub(self.millis(0, 400));
        self.put(lost, self.lasts.saturating_sub(lost), What::LostDisk(loses));
        let gone = self.millis(1_000, 4_000);
        self.put(lost, gone, What::Leader { kind: Kind::LeaderPause, region });
    }
}
