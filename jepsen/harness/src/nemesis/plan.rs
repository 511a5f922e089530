//! Draws the faults of a seed.
//!
//! Each region has its own time line, where only one fault happens at a time. So at most one of its nodes is
//! down, cut off or without its data. With `power`, and when a region turns hostile, all its nodes may be down at once. The links
//! between regions have a time line too, and so have the clocks. So the clocks of two regions are never wrong
//! at the same time.
//!
//! Kinds of faults are dealt like cards: every kind comes once before any kind comes again.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use super::{Fault, Filling, Kind, Line, Loss, Victim, What};

/// Time without faults at the beginning. The cluster forms, and the first appends are made.
pub(super) const CALM_BEFORE: Duration = Duration::from_secs(3);
/// Largest error of the clocks of a whole region. A larger error would make the other regions object.
const SKEW_MS_MAX: i64 = 1_400;
const STEP_MS: std::ops::RangeInclusive<i64> = 200..=2_000;
/// Time for which a clock is wrong. A node that starts with a clock far ahead, and hears no other node,
/// listens for 10 s before it writes with this clock. By then the clock is right again.
const CLOCK_MILLIS: std::ops::Range<u64> = 500..8_000;

/// Faults of the nodes of a region. A kind that appears twice happens twice as often.
const OF_REGION: [Kind; 11] = [
    Kind::Kill,
    Kind::Kill,
    Kind::Pause,
    Kind::Wipe,
    Kind::FullDisk,
    Kind::NodeCut,
    Kind::OneWayNodeCut,
    Kind::NodeDelay,
    Kind::Pause,
    Kind::HostileRegion,
    Kind::HostileClient,
];

/// Faults of the links between regions.
const OF_LINKS: [Kind; 3] = [Kind::RegionCut, Kind::RegionDelay, Kind::OneWayRegionCut];

/// Faults of the clocks.
const OF_CLOCKS: [Kind; 4] = [Kind::ClockJump, Kind::ClockStep, Kind::ClockJump, Kind::ClockSkew];

/// Size of the cluster and of the plan.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// Number of regions, at least two.
    pub regions: usize,
    /// Number of nodes in each region, at least three.
    pub nodes: usize,
    /// Length of the plan.
    pub lasts: Duration,
    /// True if whole regions are killed too.
    pub power: bool,
    /// True if disks can be filled.
    pub disks: bool,
}

/// Draws the faults of a seed, in the order of their beginnings. All faults end before the end of the plan.
pub fn plan(seed: u64, shape: &Shape) -> Vec<Fault> {
    // Each time line has its own random generator, so a change to one does not change the others.
    let rng =
        |line: u64| SmallRng::seed_from_u64(seed ^ (line + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut faults = line(&mut rng(1_000), shape, (1_000, 5_000), links(shape));
    faults.extend(line(&mut rng(3_000), shape, (1_500, 6_000), clocks(shape)));
    let mut first: Vec<Kind> = OF_REGION.into_iter().filter(|kind| can(shape, *kind)).collect();
    first.shuffle(&mut rng(4_000));
    for region in 0..shape.regions {
        // The regions start at different places of the same deck. So all kinds soon occur in one region or
        // another.
        let mut cards = first.clone();
        cards.rotate_left(region * first.len() / shape.regions);
        let draw = nodes(shape, region, Deck::beginning_with(cards));
        faults.extend(line(&mut rng(region as u64), shape, (500, 4_000), draw));
    }
    if shape.power {
        power(&mut rng(2_000), shape, &mut faults);
    }
    faults.sort_by_key(|fault| fault.at);
    faults
}

/// Returns true if this kind of fault is possible in a cluster of this shape.
fn can(shape: &Shape, kind: Kind) -> bool {
    match kind {
        Kind::FullDisk => shape.disks,
        Kind::PowerOff => shape.power,
        _ => true,
    }
}

/// Deck of cards. When all cards were dealt, they are shuffled and dealt again.
struct Deck {
    cards: Vec<Kind>,
    dealt: usize,
}

impl Deck {
    fn beginning_with(cards: Vec<Kind>) -> Self {
        Self { cards, dealt: 0 }
    }
    fn shuffled(cards: &[Kind]) -> Self {
        Self { cards: cards.to_vec(), dealt: cards.len() }
    }
    fn deal(&mut self, rng: &mut SmallRng) -> Kind {
        if self.dealt == self.cards.len() {
            self.cards.shuffle(rng);
            self.dealt = 0;
        }
        self.dealt += 1;
        self.cards[self.dealt - 1]
    }
}

pub(super) fn millis(rng: &mut SmallRng, from: u64, to: u64) -> Duration {
    Duration::from_millis(rng.random_range(from..to))
}

/// Fills a time line with pauses and faults in turn.
fn line(
    rng: &mut SmallRng,
    shape: &Shape,
    gap: (u64, u64),
    mut draw: impl FnMut(&mut SmallRng) -> (What, Duration),
) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut at = CALM_BEFORE + millis(rng, 0, gap.1);
    loop {
        let (what, lasts) = draw(rng);
        let fault = Fault { at, lasts, what };
        at = fault.end() + millis(rng, gap.0, gap.1);
        if fault.end() >= shape.lasts {
            return faults;
        }
        faults.push(fault);
    }
}

fn nodes(
    shape: &Shape,
    region: usize,
    mut deck: Deck,
) -> impl FnMut(&mut SmallRng) -> (What, Duration) {
    let shape = *shape;
    // The two variants alternate, and regions start with different ones. So every minute has both.
    let mut returns = region.is_multiple_of(2);
    move |rng| {
        let kind = deck.deal(rng);
        let victim = victim(rng, &shape, 0.5);
        match kind {
            Kind::Kill => (What::Kill { region, victim }, millis(rng, 200, 5_000)),
            Kind::Pause => (What::Pause { region, victim }, millis(rng, 300, 6_000)),
            Kind::HostileRegion => (What::Hostile { region }, millis(rng, 3_000, 6_000)),
            Kind::HostileClient => (What::Attack { region, victim }, millis(rng, 1_000, 3_000)),
            Kind::Wipe => {
                returns = !returns;
                (What::Wipe { region, victim, returns }, millis(rng, 200, 3_000))
            }
            Kind::FullDisk => {
                let left = rng.random_range(0..32_768);
                let greedy = rng.random_bool(0.5);
                let restart = rng.random_bool(0.3);
                let filling = Filling { left, greedy, restart };
                (What::FullDisk { region, victim, filling }, millis(rng, 2_000, 8_000))
            }
            Kind::NodeCut | Kind::OneWayNodeCut => {
                let others = rng.random_range(1..shape.nodes);
                let loss = match (kind, rng.random_bool(0.5)) {
                    (Kind::NodeCut, _) => Loss::Both,
                    (_, true) => Loss::To,
                    (_, false) => Loss::From,
                };
                (What::NodeCut { region, victim, others, loss }, millis(rng, 300, 8_000))
            }
            _ => (What::NodeDelay { region, by: millis(rng, 5, 400) }, millis(rng, 1_000, 8_000)),
        }
    }
}

fn victim(rng: &mut SmallRng, shape: &Shape, leads: f64) -> Victim {
    let leader = rng.random_bool(leads);
    let node = rng.random_range(0..shape.nodes);
    if leader { Victim::Leader } else { Victim::Node(node) }
}

fn links(shape: &Shape) -> impl FnMut(&mut SmallRng) -> (What, Duration) {
    let all: Vec<usize> = (0..shape.regions).collect();
    let mut deck = Deck::shuffled(&OF_LINKS);
    move |rng| {
        let pair: Vec<usize> = all.choose_multiple(rng, 2).copied().collect();
        let one = pair[0];
        let other = pair[1];
        let isolated = rng.random_bool(0.4);
        let links = match deck.deal(rng) {
            Kind::RegionDelay => {
                let by = millis(rng, 20, 500);
                return (What::Delay { between: (one, other), by }, millis(rng, 1_000, 9_000));
            }
            Kind::OneWayRegionCut => vec![(one, other)],
            _ if isolated => {
                all.iter().filter(|r| **r != one).flat_map(|r| [(one, *r), (*r, one)]).collect()
            }
            _ => vec![(one, other), (other, one)],
        };
        (What::Cut { links }, millis(rng, 500, 9_000))
    }
}

fn clocks(shape: &Shape) -> impl FnMut(&mut SmallRng) -> (What, Duration) {
    let shape = *shape;
    let mut deck = Deck::shuffled(&OF_CLOCKS);
    let mut hour_ms = super::HOUR_MS as i64;
    move |rng| {
        let region = rng.random_range(0..shape.regions);
        // The clock of a follower matters little, so the leader is hit more often.
        let victim = victim(rng, &shape, 0.7);
        let sign = if rng.random_bool(0.5) { 1 } else { -1 };
        let what = match deck.deal(rng) {
            Kind::ClockSkew => {
                What::Skew { region, by_ms: sign * rng.random_range(100..=SKEW_MS_MAX) }
            }
            Kind::ClockStep => {
                What::Jump { region, victim, by_ms: sign * rng.random_range(STEP_MS) }
            }
            _ => {
                // The sign alternates for the same reason.
                hour_ms = -hour_ms;
                What::Jump { region, victim, by_ms: hour_ms }
            }
        };
        (what, millis(rng, CLOCK_MILLIS.start, CLOCK_MILLIS.end))
    }
}

/// Adds the times when a whole region is killed. Removes the region's other faults during these times,
/// because they could start its nodes too early.
fn power(rng: &mut SmallRng, shape: &Shape, faults: &mut Vec<Fault>) {
    let mut at = CALM_BEFORE + millis(rng, 0, 4_000);
    loop {
        let region = rng.random_range(0..shape.regions);
        let fault = Fault { at, lasts: millis(rng, 500, 4_000), what: What::PowerOff { region } };
        at = fault.end() + millis(rng, 6_000, 15_000);
        if fault.end() >= shape.lasts {
            return;
        }
        let elsewhere = |other: &Fault| other.end() < fault.at || fault.end() < other.at;
        faults.retain(|other| other.what.line() != Line::Region(region) || elsewhere(other));
        faults.push(fault);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn shape(power: bool) -> Shape {
        let lasts = Duration::from_secs(60);
        Shape { regions: 3, nodes: 3, lasts, power, disks: true }
    }

    fn of_line(faults: &[Fault], line: Line) -> Vec<&Fault> {
        let mut of_line: Vec<_> = faults.iter().filter(|f| f.what.line() == line).collect();
        of_line.sort_by_key(|fault| fault.at);
        of_line
    }

    #[test]
    fn a_seed_always_gives_the_same_plan_and_other_seeds_give_others() {
        assert_eq!(plan(7, &shape(true)), plan(7, &shape(true)));
        assert_ne!(plan(7, &shape(true)), plan(8, &shape(true)));
    }

    #[test]
    fn faults_of_one_line_never_overlap_and_all_end_in_time() {
        let lines = [0, 1, 2].map(Line::Region).into_iter().chain([Line::Links, Line::Clocks]);
        for seed in 0..200 {
            let faults = plan(seed, &shape(seed % 2 == 0));
            for line in lines.clone() {
                for pair in of_line(&faults, line).windows(2) {
                    let one = pair[0];
                    let next = pair[1];
                    assert!(one.end() < next.at, "seed {seed}: {one} then {next}");
                }
            }
            let last = faults.iter().map(Fault::end).max().expect("every minute has faults");
            assert!(last < Duration::from_secs(60), "seed {seed}");
        }
    }

    #[test]
    fn every_minute_has_every_kind_of_fault() {
        let kinds = |seed, power| -> BTreeSet<Kind> {
            plan(seed, &shape(power)).iter().map(|fault| fault.what.kind()).collect()
        };
        for seed in 0..200 {
            let mut all: BTreeSet<Kind> = Kind::ALL.into_iter().collect();
            assert!(
                kinds(seed, true).contains(&Kind::PowerOff),
                "region kills replace other faults"
            );
            all.remove(&Kind::PowerOff);
            assert_eq!(kinds(seed, false), all, "seed {seed}");
        }
    }

    #[test]
    fn a_few_minutes_have_every_variant_of_each_fault() {
        let faults: Vec<Fault> = (0..10).flat_map(|seed| plan(seed, &shape(true))).collect();
        let any = |kind: &dyn Fn(&What) -> bool| faults.iter().any(|fault| kind(&fault.what));
        assert!(any(&|what| matches!(what, What::Kill { victim: Victim::Leader, .. })));
        assert!(any(&|what| matches!(what, What::Kill { victim: Victim::Node(_), .. })));
        for count in [1, 2, 4] {
            assert!(any(&|what| matches!(what, What::Cut { links } if links.len() == count)));
        }
        for wanted in [Loss::Both, Loss::To, Loss::From] {
            assert!(any(&|what| matches!(what, What::NodeCut { loss, .. } if *loss == wanted)));
        }
        for count in [1, 2] {
            let cut =
                |what: &What| matches!(what, What::NodeCut { others, .. } if *others == count);
            assert!(any(&cut));
        }
        for wanted in [true, false] {
            assert!(any(&|what| matches!(what, What::Wipe { returns, .. } if *returns == wanted)));
        }
        let filled = |wanted: &dyn Fn(Filling) -> bool| {
            any(&|what| matches!(what, What::FullDisk { filling, .. } if wanted(*filling)))
        };
        assert!(filled(&|filling| filling.greedy) && filled(&|filling| !filling.greedy));
        assert!(filled(&|filling| filling.restart) && filled(&|filling| !filling.restart));
        for sign in [1, -1] {
            let hour = sign * 3_600_000;
            assert!(any(&|what| matches!(what, What::Jump { by_ms, .. } if *by_ms == hour)));
            let step = |ms: i64| (200..=2_000).contains(&(ms * sign));
            assert!(any(&|what| matches!(what, What::Jump { by_ms, .. } if step(*by_ms))));
            let skew = |ms: i64| ms.signum() == sign;
            assert!(any(&|what| matches!(what, What::Skew { by_ms, .. } if skew(*by_ms))));
        }
    }

    #[test]
    fn impossible_faults_are_not_planned() {
        let calm = Shape { disks: false, ..shape(false) };
        for seed in 0..20 {
            let kinds = |kind| plan(seed, &calm).iter().any(|fault| fault.what.kind() == kind);
            assert!(!kinds(Kind::FullDisk) && !kinds(Kind::PowerOff) && kinds(Kind::Wipe));
        }
    }

    #[test]
    fn every_clock_is_right_again_before_an_isolated_node_writes_with_it() {
        for seed in 0..50 {
            for fault in of_line(&plan(seed, &shape(true)), Line::Clocks) {
                assert!(fault.lasts < Duration::from_secs(9), "seed {seed}: {fault}");
            }
        }
    }
}
