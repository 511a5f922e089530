//! Runs with timers. Each region has a client that schedules them, and races with their firing to cancel them. An operator
//! declares, moves and ends their home.

use std::time::Duration;

use anabranch_client::{
    AppendError, Client, HandOver, Refusal, TimerState, cancel_timer, cancel_timer_if_waiting,
    cancel_timers, event,
};
use anabranch_history::checks::timers::{ALARMS, Alarms, RANG, SET, STOPPED, SWEPT};
use anabranch_workload::{Sites, Wanted};
use futures_util::future::join_all;
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::region_name;
use crate::world::{EPOCH_MS, seeds};

/// Average pause between the operations of a client.
const PAUSE: Duration = Duration::from_millis(400);
/// Longest delay of a timer. It outlasts most faults.
const DELAY_MS_MAX: u64 = 6_000;
/// Time without any firing after which a client stops waiting for the timers of a lost region.
const STUCK_AFTER: Duration = Duration::from_secs(12);

/// One client of one region.
struct Actor {
    name: String,
    region: String,
    client: Client,
    random: SmallRng,
    shared: Shared,
    stages: watch::Receiver<Stage>,
}

/// Returns the program of the clients of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    let lost = plan.lost();
    shared.lock().reports.alarms.has_lost_home = !plan.lost_with_homes().is_empty();
    let actor = move |role: &str| {
        let region = region_name(home);
        let name = format!("{role}-of-{region}");
        let mut random = seeds::rng(seed, &name);
        let client = sites.client(Wanted { home, roams: false, seed: random.random() });
        Actor { name, region, client, random, shared: shared.clone(), stages: stages.clone() }
    };
    Box::pin(async move {
        spawn_local(actor("mover").move_home());
        spawn_local(actor("waker").set_alarms(!lost.contains(&home)));
        Ok(())
    })
}

impl Actor {
    fn alarms(&self) -> MappedMutexGuard<'_, Alarms> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.alarms)
    }

    fn works(&self) -> bool {
        *self.stages.borrow() == Stage::Work
    }

    async fn pause(&mut self, average: Duration) {
        sleep(average.mul_f64(self.random.random_range(0.0..2.0))).await;
    }

    fn any_stream(&mut self) -> String {
        format!("{ALARMS}-{}", self.random.random_range(0..4))
    }

    async fn move_home(mut self) {
        let homes = self.client.homes();
        self.alarms().busy.insert(self.name.clone());
        while self.works() {
            match self.random.random_range(0..12) {
                0 => drop(homes.end(ALARMS, None).await),
                1 | 2 => drop(homes.hand_over(HandOver::category(ALARMS, &self.region)).await),
                3 => {
                    let stream = self.any_stream();
                    let _ = homes.hand_over(HandOver::stream(stream, &self.region)).await;
                }
                _ => drop(homes.declare(ALARMS, &self.region).await),
            }
            self.pause(4 * PAUSE).await;
        }
        self.alarms().busy.remove(&self.name);
    }

    /// Sets alarms until the faults are over. If its region `survives`, it then waits until they have rung.
    async fn set_alarms(mut self, survives: bool) {
        self.alarms().busy.insert(self.name.clone());
        let mut tasks = Vec::new();
        while self.works() {
            let delay_ms = self.random.random_range(0..DELAY_MS_MAX);
            // Half of the cancellations come just as the timer fires.
            let stop_ms = match self.random.random_range(0..4) {
                0 => Some(self.random.random_range(0..=delay_ms)),
                1 => Some((delay_ms + self.random.random_range(0..300)).saturating_sub(200)),
                _ => None,
            };
            let mut alarm = Alarm {
                stream: self.any_stream(),
                id: format!("{}-{}", self.name, tasks.len()),
                delay_ms,
                stop_ms,
            };
            if tasks.len() % 3 == 2 {
                // A stream of its own keeps the other timers from being swept too.
                alarm.stream = format!("{ALARMS}-{}", alarm.id);
                let after_ms = alarm.stop_ms.take().unwrap_or(0);
                tasks.push(spawn_local(alarm.clone().sweep(self.client.clone(), after_ms)));
            }
            tasks.push(spawn_local(alarm.run(self.client.clone(), self.shared.clone())));
            self.pause(PAUSE).await;
        }
        join_all(tasks).await;
        let mut last = (None, Instant::now());
        while survives && last.0 != Some(0) && last.1.elapsed() < STUCK_AFTER {
            sleep(PAUSE).await;
            let waiting = self.client.timers(None, "").await.ok().map(|page| page.timers.len());
            if waiting != last.0 {
                last = (waiting, Instant::now());
            }
        }
        self.alarms().busy.remove(&self.name);
    }
}

/// One timer, and the time after which its client cancels it.
#[derive(Clone)]
struct Alarm {
    stream: String,
    id: String,
    delay_ms: u64,
    stop_ms: Option<u64>,
}

impl Alarm {
    /// Cancels the timer if it waits, without knowing whether it is scheduled yet.
    async fn sweep(self, client: Client, after_ms: u64) {
        sleep(Duration::from_millis(after_ms.max(1))).await;
        let swept = event(SWEPT).payload(format!("{} {}", self.id, self.delay_ms));
        let by_id = self.delay_ms.is_multiple_of(3);
        let cancellation = if by_id { cancel_timer_if_waiting(self.id) } else { cancel_timers() };
        let _ = client.append(self.stream, [swept, cancellation]).timeout(5 * PAUSE).await;
    }

    async fn run(self, client: Client, shared: Shared) {
        let payload = format!("{} {}", self.id, self.delay_ms);
        let new = |kind: &str| event(kind).payload(payload.clone());
        let fail = |error: AppendError| {
            let is_explained = !error.is_refused()
                || error.retryable()
                || matches!(
                    error.refusal(),
                    Some(Refusal::WriteLost(_) | Refusal::NotLoggedIn(_) | Refusal::Forgetful { .. })
                )
                // The category has no home.
                || matches!(error.refusal(), Some(Refusal::NotNow(_) | Refusal::Withheld(_)))
                || error.timer_state().is_some_and(|state| state != TimerState::Waiting);
            if !is_explained {
                shared.lock().reports.alarms.errors.push(format!("{}: {error}", self.id));
            }
        };
        let now_ms = EPOCH_MS + turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64;
        shared.lock().reports.alarms.sent_ms.insert(payload.clone(), now_ms);
        let rings = new(RANG).schedule_after(&self.id, Duration::from_millis(self.delay_ms));
        let set = match client.append(&self.stream, [new(SET), rings]).timeout(5 * PAUSE).await {
            Ok(appended) => appended.first,
            Err(error) => return fail(error),
        };
        let Some(stop_ms) = self.stop_ms else { return };
        sleep(Duration::from_millis(stop_ms)).await;
        let stop = client.append(&self.stream, [new(STOPPED), cancel_timer(&self.id)]);
        if let Err(error) = stop.timeout(5 * PAUSE).await {
            match error.timer_state() {
                Some(state) => {
                    shared.lock().reports.alarms.told.push((payload.clone(), set, state))
                }
                None => fail(error),
            }
        }
    }
}
