use super::Verdict::*;
use super::*;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const START: u64 = 1_800_000_000_000;

struct Node {
    keeper: Keeper,
    region: usize,
    /// Error of the wall clock, and time that the monotonic clock has missed.
    ahead_ms: i64,
    paused: u64,
    is_up: bool,
}

/// Nodes that were all stopped five days ago, and start together.
struct World {
    nodes: Vec<Node>,
    seconds: u64,
    /// Nodes that hear only each other.
    apart: Vec<usize>,
}

impl World {
    /// Takes the errors of the wall clocks of each region.
    fn new(regions: &[&[i64]]) -> Self {
        let mut world = Self { nodes: Vec::new(), seconds: 0, apart: Vec::new() };
        let past = Past { steady_ms: START - 5 * DAY as u64, leapt_to_ms: None };
        for (region, clocks) in regions.iter().enumerate() {
            for ahead_ms in clocks.iter().copied() {
                let unix_ms = START.saturating_add_signed(ahead_ms);
                let now = Reading { unix_ms, monotonic: Duration::ZERO };
                let keeper = Keeper::new(Some(past), now, Duration::from_millis(1_500));
                world.nodes.push(Node { keeper, region, ahead_ms, paused: 0, is_up: true });
            }
        }
        world
    }

    /// Returns regions with so many nodes, which have run with right clocks for a minute.
    fn running(nodes: &[usize]) -> Self {
        let mut world = Self::new(&Vec::from_iter(nodes.iter().map(|count| &[0; 3][..*count])));
        assert!(world.pass(60).iter().all(|verdict| *verdict == Trusted));
        world
    }

    fn now(&self, nth: usize) -> Reading {
        let Node { ahead_ms, paused, .. } = self.nodes[nth];
        let unix_ms = (START + self.seconds * 1_000).saturating_add_signed(ahead_ms);
        Reading { unix_ms, monotonic: Duration::from_secs(self.seconds - paused) }
    }

    fn set(&mut self, ahead_ms: &[i64]) {
        self.nodes.iter_mut().zip(ahead_ms).for_each(|(node, ms)| node.ahead_ms = *ms);
    }

    fn restart(&mut self, nth: usize, ahead_ms: i64) {
        self.nodes[nth].ahead_ms = ahead_ms;
        let past = Past::decode(self.nodes[nth].keeper.past().encode().try_into().unwrap());
        self.nodes[nth].keeper = Keeper::new(past, self.now(nth), Duration::from_millis(1_500));
    }

    fn confirm(&mut self, nth: usize) {
        let now = self.now(nth);
        self.nodes[nth].keeper.confirm(now);
    }

    /// Lets all nodes ask each other once a second. Returns the verdicts at the end.
    fn pass(&mut self, seconds: u64) -> Vec<Verdict> {
        let all = 0..self.nodes.len();
        for _ in 0..seconds {
            self.seconds += 1;
            let told = Vec::from_iter(all.clone().map(|nth| {
                let now = self.now(nth);
                self.nodes[nth].keeper.tell(now).encode()
            }));
            for to in all.clone() {
                self.ask(to, &told);
            }
        }
        Vec::from_iter(all.map(|nth| {
            let now = self.now(nth);
            self.nodes[nth].keeper.check(now)
        }))
    }

    fn ask(&mut self, to: usize, told: &[bytes::Bytes]) {
        let mut voters = Vec::new();
        for from in (0..told.len()).filter(|from| *from != to) {
            let Node { region, is_up, .. } = self.nodes[from];
            let teller = if region == self.nodes[to].region {
                voters.push(from as u64);
                Teller::Node(from as u64)
            } else {
                Teller::Region(RegionName::new(&format!("r{region}")).unwrap())
            };
            if is_up && self.apart.contains(&from) == self.apart.contains(&to) {
                let at = self.now(to).monotonic;
                self.nodes[to].keeper.hear(teller, Told::decode(&told[from]), at);
            }
        }
        self.nodes[to].keeper.set_others(Some(voters));
    }

    /// Returns the error of each node's count.
    fn errors(&self) -> Vec<i64> {
        let true_ms = (START + self.seconds * 1_000).cast_signed();
        let error = |nth: usize| self.nodes[nth].keeper.counted_ms(self.now(nth)).unwrap();
        Vec::from_iter((0..self.nodes.len()).map(|nth| error(nth).cast_signed() - true_ms))
    }

    /// Lets some seconds pass, and returns which nodes may then delete and fire.
    fn acting(&mut self) -> Vec<bool> {
        Vec::from_iter(self.pass(8).iter().map(|verdict| matches!(verdict, Trusted | Stepped)))
    }
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_takes_the_time_of_the_others() {
    for wrong in [2 * DAY, -2 * DAY, 40 * DAY, -40 * DAY, 5_000] {
        let mut world = World::new(&[&[wrong, 0, 0]]);
        assert_eq!(world.pass(3), [Outvoted(vec![(1, wrong), (2, wrong)]), Trusted, Trusted]);
        world.nodes[2].is_up = false;
        assert_eq!(world.acting()[..2], [false, true], "{wrong}");
        world.set(&[0]);
        assert_eq!(world.pass(1)[..2], [Trusted, Trusted]);
    }
}

#[test]
fn of_two_clocks_that_start_together_the_one_behind_counts() {
    let mut world = World::new(&[&[DAY, 0, 0]]);
    world.nodes[2].is_up = false;
    assert_eq!(world.acting()[..2], [false, true]);
}

#[test]
fn no_subset_of_running_clocks_moves_the_time() {
    for leap in [2 * DAY, -2 * DAY] {
        for subset in 0..32 {
            let clocks = [0, 1, 2, 3, 4].map(|nth| (subset >> nth & 1) * leap);
            let mut world = World::running(&[3, 1, 1]);
            world.set(&clocks);
            assert_eq!(world.acting(), clocks.map(|ms| ms == 0));
            assert_eq!(world.errors(), [0; 5]);
            world.set(&[0; 5]);
            assert_eq!(world.acting(), [true; 5]);
        }
    }
}

#[test]
fn a_rolling_restart_with_wrong_clocks_does_not_pass_for_downtime() {
    for shape in [&[3][..], &[1, 1, 1]] {
        let mut world = World::running(shape);
        for nth in 0..3 {
            world.restart(nth, 2 * DAY);
            assert_eq!(world.acting(), [0, 1, 2].map(|other| other > nth));
        }
        assert_eq!(world.errors(), [0; 3]);
    }
}

#[test]
fn a_majority_that_has_restarted_apart_yields_to_the_one_that_kept_running() {
    for shape in [&[3][..], &[1, 1, 1]] {
        let mut world = World::running(shape);
        world.apart = vec![2];
        world.pass(8);
        [0, 1].into_iter().for_each(|nth| world.restart(nth, 2 * DAY));
        world.set(&[2 * DAY; 3]);
        world.pass(8);
        world.apart.clear();
        assert_eq!(world.acting(), [false; 3]);
        assert_eq!(world.errors(), [0; 3]);
    }
}

#[test]
fn an_operator_overrules_the_count_in_all_regions() {
    let mut world = World::running(&[3, 1]);
    world.set(&[DAY; 4]);
    assert_eq!(world.acting(), [false; 4]);
    world.confirm(1);
    assert_eq!(world.acting(), [true; 4]);
}

#[test]
fn a_paused_machine_catches_up_once_its_wall_clock_is_corrected() {
    let mut world = World::running(&[3]);
    world.seconds += 300;
    (world.nodes[0].paused, world.nodes[0].ahead_ms) = (300, -300_000);
    assert_eq!(world.acting(), [false, true, true]);
    world.set(&[0]);
    assert_eq!(world.acting(), [true; 3]);
}

#[test]
fn the_first_region_does_not_force_its_wrong_clock_on_the_second() {
    let mut world = World::new(&[&[HOUR], &[0]]);
    world.pass(60);
    assert_eq!(world.errors(), [HOUR, 0]);
    world.set(&[0]);
    assert_eq!((world.acting(), world.errors()), (vec![true; 2], vec![0; 2]));
}

#[test]
fn a_lone_leap_outlives_a_restart_and_ends_with_its_correction() {
    for leap in [2 * DAY, -2 * DAY] {
        let mut world = World::running(&[1]);
        world.set(&[leap]);
        let verdict = world.pass(1);
        assert!(matches!(verdict[..], [Leapt(_) | WentBack]));
        world.restart(0, leap);
        assert_eq!(world.pass(900), verdict);
        world.set(&[0]);
        assert_eq!(world.pass(1), [Trusted]);
        assert_eq!(world.nodes[0].keeper.past().leapt_to_ms, None);
    }
}

#[test]
fn a_small_step_is_followed_slowly() {
    let mut world = World::running(&[1]);
    world.set(&[5_000]);
    assert_eq!((world.pass(1_000), world.errors()), (vec![Stepped], vec![1_000]));
    assert_eq!((world.pass(5_000), world.errors()), (vec![Trusted], vec![5_000]));
}

#[test]
fn a_lone_node_needs_no_operator_after_an_ordinary_downtime() {
    assert_eq!(World::new(&[&[24 * DAY]]).acting(), [true]);
    assert_eq!(World::new(&[&[26 * DAY]]).acting(), [false]);
    // The time service corrects these clocks soon after the start.
    for wrong in [2 * HOUR, 1_000 * DAY] {
        let mut world = World::new(&[&[wrong]]);
        world.pass(5);
        world.set(&[0]);
        assert_eq!((world.acting(), world.errors()), (vec![true], vec![0]));
    }
}

#[test]
fn nodes_of_the_last_release_do_not_stop_the_work() {
    let mut world = World::new(&[&[0, 0, 0]]);
    let now = world.now(0);
    let keeper = &mut world.nodes[0].keeper;
    keeper.set_others(Some(vec![1, 2]));
    assert_eq!(keeper.check(now), Unheard);
    let answer = [&START.to_be_bytes()[..], &[1, 1]].concat().into();
    keeper.hear(Teller::Node(1), Told::decode(&answer), Duration::ZERO);
    assert_eq!(keeper.check(now), Trusted);
}
