//! The machine against a small group, in which each stream has one event.

use anabranch_core::{Incarnation, Origin, RegionName, Seq, ShardId};

use super::*;

const BUSY: Cause = Cause::Busy { retry_after: Duration::ZERO };
const CAUSES: [Cause; 3] = [Cause::Unreachable, BUSY, Cause::Unclear];

fn dot(seq: u64) -> Dot {
    let region = RegionName::new("eu").unwrap();
    Dot { origin: Origin { region, incarnation: Incarnation(1), shard: ShardId(0) }, seq: Seq(seq) }
}

struct Group {
    backoff: Backoff,
    now: Duration,
    /// Attempt and due time of each waiting event.
    waiting: BTreeMap<u64, (u32, Duration)>,
    parked: Vec<u64>,
    posts: usize,
}

impl Group {
    fn new(attempts: u32, events: impl Iterator<Item = u64>) -> Self {
        let waiting = events.map(|seq| (seq, (1, Duration::ZERO))).collect();
        let backoff = Backoff::new(attempts, 16);
        Self { backoff, now: Duration::ZERO, waiting, parked: Vec::new(), posts: 0 }
    }

    fn append(&mut self, seq: u64) {
        self.waiting.insert(seq, (1, self.now));
    }

    fn run(&mut self, seconds: u32, target: impl Fn(u64) -> Result<(), Cause>) {
        for _ in 0..seconds * 10 {
            self.now += Duration::from_millis(100);
            let now = self.now;
            for (seq, (attempt, _)) in self.waiting.clone().into_iter().filter(|it| it.1.1 <= now) {
                let verdict = self.backoff.admit(now, &dot(seq), attempt).map(|post| {
                    self.posts += 1;
                    self.backoff.judge(now, post, target(seq))
                });
                self.waiting.remove(&seq);
                let next = match verdict.unwrap_or_else(Verdict::Postpone) {
                    Verdict::Done => continue,
                    Verdict::Park => {
                        assert_eq!(attempt, self.backoff.attempts);
                        self.parked.push(seq);
                        continue;
                    }
                    Verdict::Retry(delay) => {
                        assert!(attempt < self.backoff.attempts, "the group would park it");
                        (attempt + 1, now + delay.unwrap_or(PAUSE_FIRST))
                    }
                    Verdict::Postpone(delay) => (attempt, now + delay),
                };
                self.waiting.insert(seq, next);
            }
        }
    }
}

#[test]
fn failing_streams_hold_up_no_other_whatever_they_get() {
    let an_hour = Cause::Busy { retry_after: Duration::MAX };
    for cause in CAUSES.into_iter().chain([an_hour]) {
        for bad in [1, 200] {
            let mut group = Group::new(10, 0..bad);
            for good in 1_000..1_005 {
                group.append(good);
                group.run(1, |seq| if seq < bad { Err(cause) } else { Ok(()) });
                assert!(!group.waiting.contains_key(&good), "{cause:?}, {bad}");
                group.run(15, |seq| if seq < bad { Err(cause) } else { Ok(()) });
            }
            assert!(cause != an_hour || group.posts == bad as usize + 5, "Retry-After holds");
            assert!(cause == Cause::Unclear || group.parked.is_empty(), "{cause:?}");
        }
    }
}

#[test]
fn an_outage_parks_nothing_gets_few_posts_and_ends_soon() {
    for cause in CAUSES {
        for (attempts, events) in [(1, 1), (1, 100), (3, 4), (3, 100)] {
            let mut group = Group::new(attempts, 0..events);
            group.run(600, |_| Err(cause));
            assert!(group.posts <= events as usize + 4 * 70, "{cause:?}: {}", group.posts);
            group.run(25, |_| Ok(()));
            assert_eq!((group.waiting.len(), group.parked), (0, Vec::new()), "{cause:?}");
        }
    }
}

#[test]
fn a_limit_on_all_posts_parks_no_event() {
    let mut group = Group::new(2, 0..50);
    for second in 0..200 {
        group.run(1, |seq| if seq % 50 == second % 50 { Ok(()) } else { Err(BUSY) });
    }
    group.run(25, |_| Ok(()));
    assert_eq!((group.waiting.len(), group.parked), (0, Vec::new()));
}

#[test]
fn old_bad_events_do_not_hide_the_end_of_an_outage() {
    let mut group = Group::new(10, 0..20);
    group.run(600, |_| Err(BUSY));
    group.append(99);
    group.run(1, |_| Err(BUSY));
    group.run(25, |seq| if seq < 20 { Err(BUSY) } else { Ok(()) });
    assert!(!group.waiting.contains_key(&99));
}

#[test]
fn an_event_is_parked_only_after_the_target_has_accepted_a_later_post() {
    let target = |seq| if seq == 1 { Err(Cause::Unclear) } else { Ok(()) };
    let mut group = Group::new(3, 0..2);
    group.run(600, target);
    assert!(group.parked.is_empty());
    group.append(2);
    group.run(11, target);
    assert_eq!(group.parked, [1]);
}

#[test]
fn failed_events_get_half_of_the_posts_until_they_hang() {
    let mut backoff = Backoff::new(10, 4);
    let mut admits = |now, seq, attempt| backoff.admit(now, &dot(seq), attempt).is_ok();
    let at_once =
        [(1, 2), (2, 2), (3, 2), (4, 1)].map(|(seq, attempt)| admits(Duration::ZERO, seq, attempt));
    assert_eq!(at_once, [true, true, false, true]);
    assert!(admits(HANGS_AFTER, 3, 2));
    assert_eq!(backoff.hanging(HANGS_AFTER), Some(&dot(1)));
}

#[test]
fn a_target_is_gone_only_if_it_refuses_several_streams_and_accepts_none() {
    for (streams, has_other, is_gone) in [(1, false, false), (9, true, false), (9, false, true)] {
        let target = |seq| if seq < streams { Err(Cause::Gone) } else { Ok(()) };
        let mut group = Group::new(u32::MAX, 0..streams);
        group.run(5, target);
        if has_other {
            group.append(99);
        }
        group.run(600, target);
        assert_eq!(group.backoff.is_gone(group.now), is_gone, "{streams}");
        assert_eq!((group.waiting.len() as u64, group.parked), (streams, Vec::new()));
    }
}
