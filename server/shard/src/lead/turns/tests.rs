use anabranch_core::{Incarnation, Origin, RegionName, Seq, ShardId};

use super::*;
use crate::guard::clock_guard::ClockDoubted;
use crate::guard::fitness::Forgetful;

const SMALL: usize = 100;
const LARGE: usize = WORTH_A_SYNC;
const UNIX_MS: u64 = 1_767_225_600_000;

/// A region whose events are not final yet, with room on its disk.
const FLOWING: Look = Look {
    position: 1,
    room: Room::Ok,
    unfinal: true,
    is_behind: false,
    has_others: true,
    importing: false,
};

struct Case {
    turns: Turns,
    began: Instant,
    now: Instant,
}

impl Case {
    fn new() -> Self {
        let now = Instant::now();
        Self { turns: Turns::new(now, 1), began: now, now }
    }
    fn next(&self) -> &'static [Turn] {
        self.turns.next(self.now, &Fitness::Fit)
    }
    /// Takes a turn that finds enough for a command of `bytes`.
    fn take(&mut self, turn: Turn, bytes: usize) {
        self.turns.handle(self.now, Fact::Took(turn));
        self.turns.handle(self.now, Fact::Proposed { bytes });
    }
    fn land(&mut self) {
        self.turns.handle(self.now, Fact::Landed);
    }
    /// Jumps from deadline to deadline for `ms`. Returns the times at which a promise was due.
    fn closes_within(&mut self, ms: u64, look: Look) -> Vec<u64> {
        let end = self.now + Duration::from_millis(ms);
        let mut closes = Vec::new();
        loop {
            let deadline =
                self.turns.deadline(self.now, &Fitness::Fit, || look.unfinal || look.is_behind);
            self.now = deadline.expect("nothing is on its way");
            if self.now >= end {
                return closes;
            }
            if self.turns.close_is_due(self.now, look) {
                closes.push((self.now - self.began).as_millis() as u64);
            }
        }
    }
}

fn doubted() -> Fitness {
    let ahead = Duration::from_secs(60);
    Fitness::Doubted(ClockDoubted::Jumped { ahead, allowed: Duration::from_millis(500) })
}

fn forgetful() -> Fitness {
    let region = RegionName::new("asia").unwrap();
    let knows = RegionName::new("europe").unwrap();
    let origin = Origin { region, incarnation: Incarnation(1), shard: ShardId(0) };
    Fitness::Forgetful(Box::new(Forgetful { origin, knows, theirs: Seq(9), ours: Seq(5) }))
}

#[test]
fn an_append_alone_goes_at_once_and_the_next_ones_gather_behind_it() {
    let mut case = Case::new();
    assert_eq!(case.next(), [Turn::Import, Turn::Append]);
    case.take(Turn::Append, SMALL);
    assert_eq!(case.next(), []);
    let gathered = case.turns.gathers_until(case.now).expect("a small command is on its way");
    assert_eq!(gathered - case.began, GATHER);
    case.now = gathered - Duration::from_nanos(1);
    assert_eq!(case.next(), []);
    case.now = gathered;
    assert_eq!(case.next(), [Turn::Import, Turn::Append], "no longer than that");
    assert_eq!(case.turns.gathers_until(case.now), None);

    let mut case = Case::new();
    case.take(Turn::Append, SMALL);
    case.land();
    assert_eq!(case.next(), [Turn::Import, Turn::Append], "nothing is left to wait behind");
}

#[test]
fn appends_gather_for_longer_among_several_shards() {
    let mut case = Case::new();
    case.turns = Turns::new(case.now, 4);
    case.take(Turn::Append, SMALL);
    assert_eq!(case.turns.gathers_until(case.now), Some(case.now + 4 * GATHER));
}

#[test]
fn nothing_waits_behind_a_large_command() {
    for (bytes, waits) in [(LARGE - 1, true), (LARGE, false)] {
        let mut case = Case::new();
        case.take(Turn::Append, bytes);
        assert_eq!(case.next().is_empty(), waits, "{bytes} bytes");
    }
}

#[test]
fn imports_and_appends_take_turns_while_both_wait() {
    let mut case = Case::new();
    let took = [(); 4].map(|()| {
        let turn = case.next()[0];
        case.take(turn, SMALL);
        case.land();
        turn
    });
    assert_eq!(took, [Turn::Import, Turn::Append, Turn::Import, Turn::Append]);
}

/// Returns the turns of appends among 100, and the backlog then. For each of these, other regions send `sent` bytes.
fn saturated(appended: usize, sent: usize) -> (usize, usize) {
    let Case { mut turns, now, .. } = Case::new();
    let mut appends = 0;
    let mut backlog = 0;
    for _ in 0..100 {
        let turn = turns.next(now, &Fitness::Fit)[0];
        turns.handle(now, Fact::Took(turn));
        if turn == Turn::Append {
            appends += 1;
            backlog += sent;
            turns.handle(now, Fact::Sequenced { appends: 1, bytes: appended });
        } else {
            let bytes = IMPORT_BYTES.min(backlog);
            backlog -= bytes;
            turns.handle(now, Fact::Imported { bytes, backlog });
        }
    }
    (appends, backlog)
}

#[test]
fn imports_keep_up_with_eight_busy_regions_and_appends_keep_a_share() {
    for others in 1..=8 {
        assert!(saturated(1 << 20, others << 20).1 <= others << 20, "{others} regions");
    }
    assert_eq!(saturated(1 << 20, 1 << 30).0, 20);
    assert_eq!(saturated(SMALL, 1 << 30).0, 50);
}

#[test]
fn a_region_that_catches_up_takes_its_own_appends_first_after_every_import() {
    let mut case = Case::new();
    for _ in 0..3 {
        case.take(Turn::Import, LARGE);
        assert_eq!(case.next(), [Turn::Append, Turn::Import]);
    }
    // All of them were refused, so no command set out.
    case.turns.handle(case.now, Fact::Took(Turn::Append));
    assert_eq!(case.next(), [Turn::Import, Turn::Append], "that was their turn");
}

#[test]
fn four_commands_are_on_their_way_at_most() {
    let mut case = Case::new();
    for _ in 0..4 {
        assert_ne!(case.next(), []);
        case.take(Turn::Append, LARGE);
    }
    assert_eq!(case.next(), []);
    assert_eq!(case.turns.gathers_until(case.now), None, "time does not help");
    assert_eq!(case.turns.deadline(case.now, &Fitness::Fit, || true), None);
    case.land();
    assert_ne!(case.next(), []);
}

#[test]
fn statements_go_alone_every_ten_milliseconds_and_only_if_someone_waits_for_them() {
    let mut case = Case::new();
    assert!(case.turns.takes_statements(case.now, || true));
    assert!(!case.turns.takes_statements(case.now, || false));
    case.take(Turn::Import, SMALL);
    case.land();
    assert!(!case.turns.takes_statements(case.now, || panic!("asked too early")));
    let next =
        case.turns.deadline(case.now, &Fitness::Fit, || true).expect("nothing is on its way");
    assert_eq!(next - case.now, Duration::from_millis(10));
    assert!(case.turns.takes_statements(next, || true));
}

#[test]
fn promises_are_due_every_fifty_milliseconds_until_events_no_longer_flow() {
    let mut case = Case::new();
    let every_50_ms = |from: u64| (from..from + 1_500).step_by(50).collect::<Vec<_>>();
    assert_eq!(case.closes_within(5_000, FLOWING), every_50_ms(0));
    let more = Look { position: 2, ..FLOWING };
    assert_eq!(case.closes_within(5_000, more), every_50_ms(5_000));
    let all_final = Look { position: 3, unfinal: false, ..FLOWING };
    assert!(case.closes_within(5_000, all_final).is_empty(), "no one waits for a promise");
}

#[test]
fn while_events_follow_each_other_a_region_promises_before_the_next_one_comes() {
    for has_others in [true, false] {
        let mut case = Case::new();
        let all_final = |position| Look { position, unfinal: false, has_others, ..FLOWING };
        assert!(!case.turns.close_is_due(case.now, all_final(1)), "one event may stay alone");
        let closes = case.closes_within(60_000, all_final(2));
        assert_eq!(closes.len(), if has_others { 30 } else { 0 }, "then the log rests");
    }
}

#[test]
fn a_look_that_comes_early_promises_nothing_and_without_need_it_comes_late() {
    let mut case = Case::new();
    assert!(case.turns.close_is_due(case.now, FLOWING));
    assert!(!case.turns.close_is_due(case.now + CLOSE_EVERY / 2, FLOWING));
    let needless = case.turns.deadline(case.now, &Fitness::Fit, || false);
    assert_eq!(needless, Some(case.now + LOOK_IDLE));
}

#[test]
fn an_idle_shard_promises_for_as_long_as_it_is_behind_another() {
    let behind = Look { position: 0, unfinal: false, is_behind: true, ..FLOWING };
    assert_eq!(Case::new().closes_within(2_000, behind).len(), 40);
    assert!(Case::new().closes_within(2_000, Look { is_behind: false, ..behind }).is_empty());
}

#[test]
fn on_a_low_disk_promises_are_due_every_second_while_other_regions_send_events() {
    let low = Look { room: Room::Low, importing: true, ..FLOWING };
    assert_eq!(Case::new().closes_within(5_000, low), [0, 1_000, 2_000, 3_000, 4_000]);
    assert!(Case::new().closes_within(5_000, Look { importing: false, ..low }).is_empty());
    assert!(Case::new().closes_within(5_000, Look { room: Room::None, ..low }).is_empty());
}

#[test]
fn a_clock_that_is_behind_the_log_or_just_ahead_of_it_promises_nothing() {
    let last = Stamp::from_unix_ms(UNIX_MS);
    for (ahead_ms, promises) in [(-1_000, false), (0, false), (49, false), (50, true)] {
        let unix_ms = UNIX_MS.saturating_add_signed(ahead_ms);
        assert_eq!(may_promise(&Fitness::Fit, unix_ms, last), promises, "{ahead_ms} ms ahead");
    }
}

#[test]
fn a_doubted_leader_only_imports_and_a_forgetful_one_writes_nothing() {
    let case = Case::new();
    // Both take up appends, but only to refuse them.
    for (fitness, turns) in [
        (Fitness::Fit, &[Turn::Import, Turn::Append][..]),
        (doubted(), &[Turn::Import, Turn::Append]),
        (forgetful(), &[Turn::Append]),
        (Fitness::Waits, &[]),
    ] {
        assert_eq!(case.turns.next(case.now, &fitness), turns, "{fitness:?}");
        let is_fit = fitness == Fitness::Fit;
        assert_eq!(may_promise(&fitness, UNIX_MS, Stamp::ZERO), is_fit, "{fitness:?}");
        let next = case.turns.deadline(case.now, &fitness, || true).expect("nothing is on its way");
        let looks_after = if is_fit { Duration::ZERO } else { LOOK_UNFIT };
        assert_eq!(next - case.now, looks_after, "{fitness:?}");
    }
}

#[test]
fn only_a_crowd_of_small_appends_is_collected_and_only_with_nothing_on_its_way() {
    let mut case = Case::new();
    for (appends, bytes, collects) in [(2, SMALL, true), (1, SMALL, false), (2, LARGE, false)] {
        case.turns.handle(case.now, Fact::Sequenced { appends, bytes });
        case.take(Turn::Append, bytes);
        assert_eq!(case.turns.collects_until(case.now), None);
        case.land();
        assert_eq!(case.turns.collects_until(case.now), collects.then_some(case.now + COLLECT));
    }
}
