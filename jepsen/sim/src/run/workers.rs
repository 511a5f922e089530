//! Runs with groups that have no options. Each region has a writer, a group, and two consumers, whose handlers are down once.
//! The writer uses a type before the group has it, and also acts as the operator.

use std::ops::Range;
use std::time::Duration;

use anabranch_client::{Client, Delivery, Filter, Group, Outcome, Passed, event};
use anabranch_history::checks::workers::{TASKS, Task, Worker};
use anabranch_workload::{Sites, Wanted};
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::region_name;
use crate::world::seeds;

const OLD: &str = "Task";
const NEW: &str = "TaskV2";
/// Average pause between two appends.
const PAUSE: Duration = Duration::from_millis(400);
/// Longest wait for a region while faults happen.
const PATIENCE: Duration = Duration::from_millis(1_500);
/// Delay that a failing handler asks for. A short outage so has as many attempts as a long one.
const RETRY_AFTER: Duration = Duration::from_millis(150);
/// Time that the group has for what waits, once the faults are over. It outlasts the longest pause of a retry.
pub(super) const DRAINS_WITHIN: Duration = Duration::from_secs(90);

/// The handlers of one region.
#[derive(Clone)]
struct Site {
    region: String,
    shared: Shared,
    outage: Range<Instant>,
}

impl Site {
    fn worker(&self) -> MappedMutexGuard<'_, Worker> {
        MutexGuard::map(self.shared.lock(), |shared| {
            shared.reports.workers.of.entry(self.region.clone()).or_default()
        })
    }

    fn handle(&self, delivery: &Delivery) -> Outcome {
        let Delivery { event, attempt, .. } = delivery;
        let mut worker = self.worker();
        worker.attempts = worker.attempts.max(*attempt);
        if self.outage.contains(&Instant::now()) {
            return delivery.retry_after(RETRY_AFTER, "its database is down");
        }
        let number = event.json().expect("the payload is a number");
        worker.handled.push(Task {
            stream: event.stream.clone(),
            number,
            is_new: event.kind == NEW,
        });
        Outcome::Done
    }

    /// Consumes, and starts again whenever that ends, as a supervisor does.
    async fn keep_consuming(&self, client: &Client, name: &str) {
        loop {
            let group = client.with_session(Default::default()).group(name);
            let consume = group.consume(async |delivery| self.handle(&delivery)).at_once(2);
            drop(consume.until(std::future::pending::<()>()).await);
            sleep(PAUSE).await;
        }
    }
}

/// Returns the program of the clients of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, lasts, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    let survives = !plan.lost().contains(&home);
    Box::pin(async move {
        let region = region_name(home);
        let mut random = seeds::rng(seed, &format!("worker-of-{region}"));
        let [client, one, other] =
            [(); 3].map(|()| sites.client(Wanted { home, roams: false, seed: random.random() }));
        let mut within = |parts| lasts.mul_f64(random.random_range(parts));
        let down = Instant::now() + within(0.0..0.6);
        let outage = down..down + within(0.1..0.3);
        let widens_at = Instant::now() + within(0.2..0.9);
        let name = format!("tasks-of-{region}");
        shared.lock().reports.workers.busy.insert(region.clone());
        let site = Site { region, shared, outage };
        let group = client.group(&name);
        let writer = Writer { site: site.clone(), client, group, random, widens_at, appends: 0 };
        spawn_local(async move {
            tokio::select! {
                biased;
                () = writer.run(stages, survives) => {}
                never = site.keep_consuming(&one, &name) => never,
                never = site.keep_consuming(&other, &name) => never,
            }
            site.shared.lock().reports.workers.busy.remove(&site.region);
        });
        Ok(())
    })
}

struct Writer {
    site: Site,
    client: Client,
    group: Group,
    random: SmallRng,
    widens_at: Instant,
    appends: u64,
}

/// Returns true if a call succeeds in time.
async fn succeeds<T, E>(call: impl IntoFuture<Output = Result<T, E>>) -> bool {
    timeout(PATIENCE, call).await.is_ok_and(|answer| answer.is_ok())
}

impl Writer {
    async fn run(mut self, stages: watch::Receiver<Stage>, survives: bool) {
        let (mut has_group, mut may_be_paused) = (false, false);
        while *stages.borrow() == Stage::Work {
            has_group = has_group || self.create().await;
            self.append().await;
            if may_be_paused {
                may_be_paused = !succeeds(self.group.update().paused(false)).await;
            } else if self.random.random_bool(0.05) {
                may_be_paused = true;
                succeeds(self.group.update().paused(true)).await;
            }
            self.widen().await;
            sleep(PAUSE.mul_f64(self.random.random_range(0.0..2.0))).await;
        }
        if survives && has_group {
            self.site.worker().is_judged = true;
            drop(timeout(DRAINS_WITHIN, self.drain()).await);
        }
    }

    async fn create(&self) -> bool {
        let own = Filter::new().stream_prefixes([format!("{TASKS}-{}.", self.site.region)]);
        let create = self.group.create().filter(own.types([OLD])).home(&self.site.region);
        succeeds(create.timeout(2 * PATIENCE)).await
    }

    async fn append(&mut self) {
        self.appends += 1;
        let stream = format!("{TASKS}-{}.{}", self.site.region, self.random.random_range(0..3));
        let task = Task { stream, number: self.appends, is_new: self.random.random_bool(0.3) };
        let new = event(if task.is_new { NEW } else { OLD }).payload(task.number.to_string());
        if self.client.append(&task.stream, new).timeout(PATIENCE).await.is_ok() {
            self.site.worker().written.insert(task);
        }
    }

    async fn widen(&self) {
        let is_due = Instant::now() >= self.widens_at && self.site.worker().widened_after.is_none();
        if is_due && succeeds(self.group.update().add_type(NEW).passed(Passed::Deliver)).await {
            self.site.worker().widened_after = Some(self.appends);
        }
    }

    /// Waits until every event is handled.
    async fn drain(&self) {
        loop {
            // A pause whose outcome was unknown may have been written late.
            succeeds(self.group.update().paused(false)).await;
            self.widen().await;
            if let Ok(described) = self.group.describe(None).await {
                let mut worker = self.site.worker();
                worker.parked = described.parked.len() as u64;
                if worker.missing().is_empty() {
                    return;
                }
            }
            sleep(2 * PAUSE).await;
        }
    }
}
