use std::collections::BTreeMap;

use anabranch_gossip::{ClockAnswer, ClockTrust};
use anabranch_raft::{FollowerStatus, Node, Role};
use parking_lot::Mutex;

use super::*;
use crate::guard::trusted_clock::TrustedClock;

const BEGAN_MS: u64 = 1_767_225_600_000;
const HOUR: i64 = 3_600_000;
const DRIFT_MAX: Duration = Duration::from_millis(500);

/// Clock whose monotonic time is right. Its wall time is off by `off_ms`.
struct TestClock {
    now: Mutex<Duration>,
    off_ms: Mutex<i64>,
}

impl TestClock {
    fn right_ms(&self) -> u64 {
        BEGAN_MS + self.monotonic().as_millis() as u64
    }
}

impl Clock for TestClock {
    fn unix_ms(&self) -> u64 {
        self.right_ms().saturating_add_signed(*self.off_ms.lock())
    }
    fn monotonic(&self) -> Duration {
        *self.now.lock()
    }
}

fn name(region: &str) -> RegionName {
    RegionName::new(region).unwrap()
}

struct Case {
    clock: Arc<TestClock>,
    evidence: Arc<Evidence>,
    watch: Watch,
}

impl Case {
    /// Starts a process of `asia` with its clock off by `off_ms`. `europe` and `us` are members too.
    fn started(off_ms: i64) -> Self {
        let clock = Arc::new(TestClock { now: Mutex::default(), off_ms: Mutex::new(off_ms) });
        let evidence = Arc::new(Evidence::default());
        let members = ["asia", "europe", "us"].map(name);
        let shown: Arc<dyn Clock> = clock.clone();
        let watch = Watch::new(shown, Arc::clone(&evidence), name("asia"), &members, DRIFT_MAX);
        let mut case = Self { clock, evidence, watch };
        case.watch.begin(false);
        case
    }

    /// Hears from a region with a right clock what it holds and what time it is there.
    fn hears(&self, region: &str) {
        let unix_ms = self.clock.right_ms();
        let answer = ClockAnswer { unix_ms, round_trip: Duration::ZERO, proven: true };
        self.evidence.hear_for_test(&name(region), answer, self.clock.monotonic());
    }

    fn pass(&self, time: Duration) {
        *self.clock.now.lock() += time;
    }

    /// Returns how far the node trusts its clock now.
    fn trust(&self) -> ClockTrust {
        self.evidence.clock_trust(Reading::of(&*self.clock))
    }

    fn fitness(&mut self) -> Fitness {
        self.fitness_with(Stamp::ZERO)
    }

    fn fitness_with(&mut self, last: Stamp) -> Fitness {
        self.watch.judge(last).0
    }
}

#[test]
fn a_fresh_process_writes_once_all_regions_have_answered_or_after_a_moment() {
    let mut case = Case::started(0);
    assert_eq!(case.fitness(), Fitness::Waits);
    case.hears("europe");
    assert_eq!(case.fitness(), Fitness::Waits);
    case.hears("us");
    assert_eq!(case.fitness(), Fitness::Fit);
    // A process listens only once.
    case.watch.end();
    case.watch.begin(false);
    assert_eq!(case.fitness(), Fitness::Fit);

    let mut cut_off = Case::started(0);
    assert_eq!(cut_off.fitness(), Fitness::Waits);
    cut_off.pass(LISTEN - Duration::from_millis(1));
    assert_eq!(cut_off.fitness(), Fitness::Waits);
    cut_off.pass(Duration::from_millis(1));
    assert_eq!(cut_off.fitness(), Fitness::Fit, "a region that is cut off serves");
}

#[test]
fn the_only_member_asks_a_guest_for_the_time_if_its_clock_has_leapt() {
    let last = Stamp::from_unix_ms(BEGAN_MS + 1);
    let started = |off_ms: i64, has_guests: bool| {
        let mut case = Case::started(off_ms);
        case.watch.set_regions(&[name("asia")], has_guests);
        (case.fitness_with(last), case)
    };
    assert_eq!(started(HOUR, false).0, Fitness::Fit);
    assert_eq!(started(0, true).0, Fitness::Fit);

    let (fitness, mut heard) = started(HOUR, true);
    assert_eq!(fitness, Fitness::Waits);
    heard.hears("us");
    assert!(matches!(heard.fitness_with(last), Fitness::Doubted(_)));

    let (_, mut silent) = started(HOUR, true);
    silent.pass(LISTEN_AFTER_LEAP);
    assert_eq!(silent.fitness_with(last), Fitness::Fit);
    silent.watch.end();
    silent.watch.begin(false);
    silent.watch.set_regions(&[name("asia")], true);
    assert_eq!(silent.fitness_with(last), Fitness::Fit, "a process waits only once");
}

#[test]
fn a_node_that_followed_a_leader_that_had_listened_writes_at_once_if_their_clocks_agree() {
    let ends = |told_whole: bool, off_ms: i64| {
        let mut case = Case::started(off_ms);
        for passed_ms in [0, 500] {
            // The leader stamps with the right time.
            case.watch.look(Stamp::from_unix_ms(BEGAN_MS + passed_ms));
            case.pass(Duration::from_millis(500));
        }
        case.watch.begin(told_whole);
        case.fitness_with(Stamp::from_unix_ms(BEGAN_MS + 500))
    };
    assert_eq!(ends(true, 0), Fitness::Fit);
    assert_eq!(
        ends(false, 0),
        Fitness::Waits,
        "the last leader had not listened, or its log had forgotten events"
    );
    assert_eq!(ends(true, HOUR), Fitness::Waits, "nothing speaks for this clock");

    let mut idle = Case::started(0);
    idle.watch.begin(true);
    assert_eq!(idle.fitness(), Fitness::Waits, "nothing was stamped while it followed");
}

#[test]
fn a_leadership_that_ends_while_it_listens_has_not_listened() {
    let mut case = Case::started(0);
    assert_eq!(case.fitness(), Fitness::Waits);
    case.watch.end();
    case.pass(LISTEN);
    case.watch.begin(false);
    assert_eq!(case.fitness(), Fitness::Waits);
}

#[test]
fn a_clock_far_ahead_of_the_log_is_given_longer_to_be_set_right() {
    let mut case = Case::started(HOUR);
    let last = Stamp::from_unix_ms(BEGAN_MS);
    assert_eq!(case.fitness_with(last), Fitness::Waits);
    case.pass(LISTEN);
    assert_eq!(case.fitness_with(last), Fitness::Waits);
    *case.clock.off_ms.lock() = 0;
    assert_eq!(case.fitness_with(last), Fitness::Fit);

    let mut down_for_long = Case::started(HOUR);
    assert_eq!(down_for_long.fitness_with(last), Fitness::Waits);
    down_for_long.pass(LISTEN_AFTER_LEAP);
    assert_eq!(down_for_long.fitness_with(last), Fitness::Fit, "no region disagrees");
}

#[test]
fn a_wrong_clock_is_doubted_and_reported_and_trusted_again_when_set_right() {
    let mut case = Case::started(HOUR);
    case.hears("europe");
    case.hears("us");
    let Fitness::Doubted(ClockDoubted::Contradicted { by, .. }) = case.fitness() else {
        panic!("two regions disagree");
    };
    assert_eq!(by.len(), 2);
    let trouble = case.evidence.trouble().expect("it is shown");
    assert!(trouble.contains("3600s ahead of europe's"), "{trouble}");
    *case.clock.off_ms.lock() = 0;
    assert_eq!(case.fitness(), Fitness::Fit);
    assert_eq!(case.evidence.trouble(), None);
}

#[test]
fn a_jump_while_another_node_leads_is_noticed() {
    let mut case = Case::started(0);
    case.pass(LISTEN);
    assert_eq!(case.fitness(), Fitness::Waits);
    case.pass(LISTEN);
    assert_eq!(case.fitness(), Fitness::Fit);
    case.watch.end();
    case.watch.look(Stamp::ZERO);
    *case.clock.off_ms.lock() = HOUR;
    assert_eq!(case.trust(), ClockTrust::Doubted, "it jumped since the last check");
    case.watch.look(Stamp::ZERO);
    assert_eq!(case.trust(), ClockTrust::Unproven, "nothing speaks for it any more");
    case.watch.begin(false);
    assert!(matches!(case.fitness(), Fitness::Doubted(ClockDoubted::Jumped { .. })));
}

#[test]
fn nothing_is_removed_by_a_clock_that_is_unchecked_or_has_jumped() {
    let mut case = Case::started(0);
    let clock = TrustedClock { clock: case.clock.clone(), evidence: Arc::clone(&case.evidence) };
    assert_eq!((case.fitness(), clock.unix_ms()), (Fitness::Waits, None));
    case.pass(LISTEN);
    assert_eq!([case.fitness(), case.fitness()], [Fitness::Fit, Fitness::Fit]);
    assert_eq!(clock.unix_ms(), Some(case.clock.right_ms()));
    case.watch.end();
    *case.clock.off_ms.lock() = HOUR;
    assert_eq!(clock.unix_ms(), None, "it jumped since the last check");
    case.watch.look(Stamp::ZERO);
    assert_eq!(clock.unix_ms(), None, "a follower doubts it too");
    *case.clock.off_ms.lock() = 0;
    case.watch.look(Stamp::ZERO);
    assert_eq!(clock.unix_ms(), Some(case.clock.right_ms()));
}

#[test]
fn a_log_ahead_of_the_time_continues_after_its_last_stamp_and_reports_it() {
    let mut case = Case::started(0);
    case.hears("europe");
    case.hears("us");
    let ahead = Stamp::from_unix_ms(BEGAN_MS + HOUR as u64);
    assert_eq!(case.fitness_with(ahead), Fitness::Fit);
    assert!(case.evidence.trouble().is_some_and(|text| text.contains("timestamps in the future")));
    assert_eq!(case.watch.stamping_ms(BEGAN_MS, ahead), ahead.unix_ms());
    let near = Stamp::from_unix_ms(BEGAN_MS + 500);
    assert_eq!(case.watch.stamping_ms(BEGAN_MS, near), BEGAN_MS, "the stamps allow for so little");
    // Billions of stamps in one millisecond borrow from the next; they never run out.
    let mut last = Stamp(ahead.0 + (1 << 22) - 2);
    let clock = anabranch_core::stamp::StampClock::new(DRIFT_MAX);
    for _ in 0..5 {
        let next = clock.propose(case.watch.stamping_ms(BEGAN_MS, last), last).unwrap();
        assert_eq!(next, last.next());
        last = next;
    }
}

#[test]
fn a_clock_is_proven_by_other_regions_or_by_a_log_that_moves_with_the_time() {
    let mut case = Case::started(HOUR);
    let trust = |case: &mut Case, last_ms| {
        case.watch.look(Stamp::from_unix_ms(last_ms));
        case.trust()
    };
    let ahead_ms = BEGAN_MS + HOUR as u64;
    assert_eq!(trust(&mut case, ahead_ms), ClockTrust::Unproven, "it may be from long ago");
    assert_eq!(trust(&mut case, ahead_ms), ClockTrust::Unproven, "nothing new");
    assert_eq!(trust(&mut case, ahead_ms + 50), ClockTrust::Proven);
    *case.clock.off_ms.lock() = 2 * HOUR;
    assert_eq!(trust(&mut case, ahead_ms + 100), ClockTrust::Unproven, "it jumped");
    case.hears("us");
    assert_eq!(trust(&mut case, ahead_ms + 100), ClockTrust::Doubted, "another region disagrees");
    *case.clock.off_ms.lock() = 0;
    case.hears("us");
    assert_eq!(trust(&mut case, ahead_ms + 100), ClockTrust::Proven);
}

fn group(silent_ms: [Option<u64>; 4]) -> GroupStatus {
    let node = || Node { raft_address: "a:1".into(), api_address: "b:1".into() };
    let follower = |silent: Option<u64>| FollowerStatus {
        matched: 1,
        lag: 0,
        silent: silent.map(Duration::from_millis),
    };
    let followers: BTreeMap<_, _> = (1..).zip(silent_ms).map(|(id, s)| (id, follower(s))).collect();
    GroupStatus {
        role: Role::Leader,
        term: 1,
        leader: Some(1),
        last_index: 1,
        committed: 1,
        applied: 1,
        voters: (1..=4).map(|id| (id, node())).collect(),
        learners: BTreeMap::new(),
        changing: false,
        followers,
        quorum_silent: None,
    }
}

#[test]
fn leadership_goes_round_among_the_nodes_that_answer_with_longer_and_longer_pauses() {
    let mut case = Case::started(HOUR);
    case.hears("europe");
    case.hears("us");
    let all_there = || group([Some(0); 4]);
    let two_is_gone = || group([Some(0), Some(9_000), Some(0), None]);
    assert!(matches!(case.fitness(), Fitness::Doubted(_)));
    case.watch.want_successor(true);
    assert_eq!(case.watch.successor(1, all_there), None, "not at once");
    case.pass(DOUBT);
    assert_eq!(case.watch.successor(1, two_is_gone), Some(3));
    assert_eq!(case.watch.successor(1, all_there), None, "it pauses");
    let mut pauses = Vec::new();
    let mut asked = Vec::new();
    for _ in 0..4 {
        let began = case.clock.monotonic();
        let to = loop {
            case.pass(Duration::from_secs(1));
            case.hears("europe");
            case.hears("us");
            assert!(matches!(case.fitness(), Fitness::Doubted(_)));
            if let Some(to) = case.watch.successor(1, all_there) {
                break to;
            }
        };
        pauses.push((case.clock.monotonic() - began).as_secs());
        asked.push(to);
    }
    assert_eq!(asked, [4, 2, 3, 4], "every node with a right clock has its turn");
    assert_eq!(pauses, [2, 4, 8, 16]);
    // Alone in its region, the node can only wait.
    case.pass(HAND_OVER_PAUSE.1);
    assert_eq!(case.watch.successor(1, || group([Some(0), None, None, None])), None);
}
