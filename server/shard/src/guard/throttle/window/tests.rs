//! Regions whose writers never rest, a link, and one receiver that imports for all of them.

use super::*;

const TICK_MS: u64 = 10;
/// Events that the writers of a region can append in a second.
const FULL_SPEED: u64 = 200_000;

struct Sender {
    windows: Windows,
    written: u64,
    held: u64,
    wrote_ms: u64,
}

/// Append on its way.
struct Sent {
    by: usize,
    at_ms: u64,
}

struct Model {
    began: Instant,
    ms: u64,
    batch: u32,
    rtt_ms: u64,
    /// Events a second that the receiver imports.
    capacity: u64,
    is_heard: bool,
    heard_ms: u64,
    senders: Vec<Sender>,
    link: VecDeque<Sent>,
    /// Events that the receiver has had time for.
    work: u64,
}

#[derive(Debug, Default)]
struct Seen {
    /// Events a second of each sender.
    rates: Vec<u64>,
    lag_ms: u64,
    /// Longest time in which a sender could not append.
    pause_ms: u64,
}

impl Model {
    fn new(senders: usize, lag_max_ms: u64) -> Self {
        let began = Instant::now();
        let sender = |_| {
            let windows = Windows::new(began, Duration::from_millis(lag_max_ms));
            Sender { windows, written: 0, held: 0, wrote_ms: 0 }
        };
        Self {
            began,
            ms: 0,
            batch: 1_000,
            rtt_ms: 2,
            capacity: 50_000,
            is_heard: true,
            heard_ms: 0,
            senders: (0..senders).map(sender).collect(),
            link: VecDeque::new(),
            work: 0,
        }
    }

    fn run(&mut self, seconds: u64) -> Seen {
        let mut seen = Seen { rates: vec![0; self.senders.len()], ..Seen::default() };
        for _ in 0..seconds * 1000 / TICK_MS {
            self.ms += TICK_MS;
            // Receipts come in lumps.
            if self.is_heard && self.ms.is_multiple_of(50) {
                self.import(self.capacity / 20);
            }
            let senders = self.senders.len();
            let first = (self.ms / 50) as usize;
            (first..first + senders).for_each(|by| self.write(by % senders, &mut seen));
            seen.lag_ms = seen.lag_ms.max(self.link.front().map_or(0, |sent| self.ms - sent.at_ms));
        }
        seen.rates.iter_mut().for_each(|events| *events /= seconds);
        seen
    }

    fn import(&mut self, events: u64) {
        let batch = u64::from(self.batch);
        self.heard_ms = self.ms;
        self.work = self.work.min(batch) + events;
        while self.work >= batch
            && let Some(sent) = self.link.pop_front_if(|sent| sent.at_ms + self.rtt_ms <= self.ms)
        {
            self.work -= batch;
            self.senders[sent.by].held += batch;
        }
    }

    fn write(&mut self, by: usize, seen: &mut Seen) {
        let now = self.began + Duration::from_millis(self.ms);
        let batch = u64::from(self.batch);
        let sender = &mut self.senders[by];
        let [rtt, silent] = [self.rtt_ms, self.ms - self.heard_ms].map(Duration::from_millis);
        let report = Report { region: "us".parse().unwrap(), held: sender.held, rtt, silent };
        let session = (silent < 3 * SECOND).then_some(report);
        sender.windows.look(now, sender.written, session.into_iter().collect());
        seen.pause_ms = seen.pause_ms.max(self.ms - sender.wrote_ms);
        for _ in 0..FULL_SPEED * TICK_MS / 1000 / batch {
            if !sender.windows.try_send(now, self.batch) {
                break;
            }
            sender.windows.land(self.batch);
            sender.written += batch;
            sender.wrote_ms = self.ms;
            seen.rates[by] += batch;
            self.link.push_back(Sent { by, at_ms: self.ms });
        }
    }
}

#[test]
fn the_lag_stays_below_the_limit_and_the_receiver_busy_from_the_start() {
    for senders in [1, 2, 4] {
        for (lag_max_ms, batch) in [(1_000, 1_000), (1_000, 50), (300, 1_000), (300, 50)] {
            let seen = Model { batch, ..Model::new(senders, lag_max_ms) }.run(20);
            assert!(seen.lag_ms <= lag_max_ms && seen.pause_ms <= 300, "{seen:?}");
            assert!(seen.rates.iter().sum::<u64>() >= 48_000, "{seen:?}");
            assert!(seen.rates.iter().all(|rate| rate * senders as u64 >= 35_000), "{seen:?}");
        }
    }
}

#[test]
fn a_long_round_trip_costs_no_throughput_whatever_the_limit() {
    for (rtt_ms, lag_max_ms) in [(300, 0), (300, 1_000), (800, 300)] {
        let mut model = Model { rtt_ms, ..Model::new(1, lag_max_ms) };
        model.run(15);
        let seen = model.run(10);
        assert!(seen.rates[0] >= 48_000 && seen.lag_ms <= 2 * rtt_ms + 100, "{seen:?}");
    }
}

#[test]
fn the_window_follows_a_receiver_that_changes_its_speed() {
    let mut model = Model { batch: 20, ..Model::new(1, 1_000) };
    for capacity in [400, 20_000, 2_000, 20_000] {
        model.capacity = capacity;
        assert!(model.run(15).pause_ms <= 200);
        let seen = model.run(5);
        assert!(seen.lag_ms <= 1_000 && seen.rates[0] >= capacity * 9 / 10, "{seen:?}");
    }
}

#[test]
fn a_high_limit_lets_a_burst_pass() {
    assert_eq!(Model::new(1, 30_000).run(5).rates, [FULL_SPEED]);
}

#[test]
fn a_region_that_is_silent_or_catches_up_slows_no_one() {
    let mut model = Model::new(1, 1_000);
    model.run(5);
    model.is_heard = false;
    model.run(1);
    assert_eq!(model.run(20).rates, [FULL_SPEED]);
    model.is_heard = true;
    // It begins with the events of other regions.
    for capacity in [0, FULL_SPEED * 3 / 2] {
        model.capacity = capacity;
        assert_eq!(model.run(20).rates, [FULL_SPEED]);
    }
}

#[test]
fn a_region_that_cannot_catch_up_leaves_the_writers_half_of_what_it_takes() {
    let mut model = Model { is_heard: false, ..Model::new(1, 1_000) };
    model.run(5);
    model.is_heard = true;
    model.run(2);
    let seen = model.run(20);
    assert!((24_000..30_000).contains(&seen.rates[0]) && seen.pause_ms <= 100, "{seen:?}");
    model.run(40);
    assert!(model.run(5).lag_ms <= 1_000);
}

#[test]
fn a_region_that_answers_but_takes_nothing_leaves_the_least_rate() {
    let mut model = Model { batch: 10, capacity: 0, ..Model::new(1, 1_000) };
    model.run(2);
    assert_eq!(model.run(60).rates, [100]);
    model.capacity = 1_000;
    assert!(model.run(2).rates[0] >= 450);
}
