//! Runs with webhooks. Each region has a writer, a group, and a webhook. Its target limits some customers, fails for
//! some events, and is down once.

use std::ops::Range;
use std::time::Duration;

use anabranch_client::{Client, Delivery, Filter, Group, event};
use anabranch_history::checks::webhooks::{ANSWERED, BAD, GOOD, HOOKED, Hook, LIMITED};
use anabranch_procedures::webhook::{Cause, Failure, Target, Webhook};
use anabranch_workload::{Sites, Wanted};
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::region_name;
use crate::world::seeds;

/// Average pause between two appends.
const PAUSE: Duration = Duration::from_millis(400);
/// Longest wait for a region while faults happen.
const PATIENCE: Duration = Duration::from_millis(1_500);
/// Time that the webhook has to post what waits, once the faults are over.
const DRAINS_WITHIN: Duration = Duration::from_secs(45);
/// Attempts of the group. A run is long enough to use them up.
const ATTEMPTS: u32 = 4;
const BUSY: Cause = Cause::Busy { retry_after: Duration::ZERO };

/// The target of one region's webhook.
#[derive(Clone)]
struct Site {
    region: String,
    shared: Shared,
    outage: Range<Instant>,
    cause: Cause,
}

impl Site {
    fn hook(&self) -> MappedMutexGuard<'_, Hook> {
        MutexGuard::map(self.shared.lock(), |shared| {
            shared.reports.hooks.of.entry(self.region.clone()).or_default()
        })
    }
}

impl Target for Site {
    async fn post(&self, Delivery { event, .. }: &Delivery, _: Duration) -> Result<(), Failure> {
        sleep(Duration::from_millis(20)).await;
        let cause = match &*event.kind {
            _ if self.outage.contains(&Instant::now()) => {
                self.hook().in_outage += 1;
                self.cause
            }
            LIMITED => BUSY,
            BAD => Cause::Unclear,
            _ => {
                let number = event.json().expect("the payload is a number");
                self.hook().accepted.push((event.stream.clone(), number));
                return Ok(());
            }
        };
        Err(Failure { cause, reason: ANSWERED.to_owned() })
    }
}

/// The writer of one region.
struct Writer {
    site: Site,
    client: Client,
    group: Group,
    random: SmallRng,
    appends: u64,
}

/// Returns the program of the clients of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, lasts, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    let survives = !plan.lost().contains(&home);
    Box::pin(async move {
        let region = region_name(home);
        let mut random = seeds::rng(seed, &format!("webhook-of-{region}"));
        let mut client = || sites.client(Wanted { home, roams: false, seed: random.random() });
        let (client, poster) = (client(), client());
        let down = Instant::now() + lasts.mul_f64(random.random_range(0.0..0.6));
        let outage = down..down + lasts.mul_f64(random.random_range(0.0..0.4));
        let causes = [Cause::Unreachable, BUSY, Cause::Unclear];
        let cause = *causes.choose(&mut random).expect("not empty");
        let name = format!("hooks-of-{region}");
        shared.lock().reports.hooks.busy.insert(region.clone());
        let site = Site { region, shared, outage, cause };
        let writer = Writer { group: client.group(&name), site, client, random, appends: 0 };
        spawn_local(async move {
            let site = writer.site.clone();
            tokio::select! {
                biased;
                () = writer.run(stages, survives) => {}
                never = keep_posting(&poster, &name, &site) => never,
            }
            site.shared.lock().reports.hooks.busy.remove(&site.region);
        });
        Ok(())
    })
}

/// Runs the webhook, and starts it again whenever it ends, as a supervisor does.
async fn keep_posting(client: &Client, name: &str, site: &Site) {
    loop {
        let client = client.with_session(Default::default());
        if let Ok(webhook) = Webhook::new(client.clone(), client.group(name), site.clone(), 4).await
        {
            drop(webhook.run(std::future::pending::<()>(), |_| {}).await);
        }
        sleep(PAUSE).await;
    }
}

impl Writer {
    async fn run(mut self, stages: watch::Receiver<Stage>, survives: bool) {
        let mut has_group = false;
        while *stages.borrow() == Stage::Work {
            has_group = has_group || self.create().await;
            let (customer, kind) = match self.random.random_range(0..10) {
                0 => (format!("limited{}", self.random.random_range(0..3)), LIMITED),
                1 => (format!("good{}", self.random.random_range(0..2)), BAD),
                _ => (format!("good{}", self.random.random_range(0..8)), GOOD),
            };
            self.append(&customer, kind).await;
            sleep(PAUSE.mul_f64(self.random.random_range(0.0..2.0))).await;
        }
        if survives && has_group {
            self.site.hook().is_judged = true;
            if timeout(DRAINS_WITHIN, self.drain()).await.is_ok() {
                self.overtake().await;
            }
        }
    }

    async fn create(&self) -> bool {
        let own = Filter::new().stream_prefixes([format!("{HOOKED}-{}.", self.site.region)]);
        let create = self.group.create().filter(own).home(&self.site.region).attempts(ATTEMPTS);
        timeout(PATIENCE, create.timeout(2 * PATIENCE).into_future())
            .await
            .is_ok_and(|it| it.is_ok())
    }

    /// Returns true if the event is acknowledged.
    async fn append(&mut self, customer: &str, kind: &str) -> bool {
        self.appends += 1;
        let stream = format!("{HOOKED}-{}.{customer}", self.site.region);
        let new = event(kind).payload(self.appends.to_string());
        let is_written = self.client.append(&stream, new).timeout(PATIENCE).await.is_ok();
        if is_written && kind == GOOD {
            self.site.hook().written.insert((stream, self.appends));
        }
        is_written
    }

    /// Waits until the target has all good events. A bad event is parked only after another one has passed.
    async fn drain(&mut self) {
        loop {
            if self.note_parked().await && self.site.hook().missing().next().is_none() {
                return;
            }
            self.append("steady", GOOD).await;
            sleep(2 * PAUSE).await;
        }
    }

    /// Measures how long a good event waits behind many limited ones.
    async fn overtake(&mut self) {
        for customer in 10..22 {
            self.append(&format!("limited{customer}"), LIMITED).await;
        }
        if self.append("steady", GOOD).await {
            let began = Instant::now();
            while self.site.hook().missing().next().is_some() && began.elapsed() < DRAINS_WITHIN {
                sleep(PAUSE / 4).await;
            }
            self.site.hook().waited = Some(began.elapsed());
        }
        self.note_parked().await;
    }

    async fn note_parked(&self) -> bool {
        let Ok(described) = self.group.describe(None).await else { return false };
        let parked = described.parked.into_iter().map(|one| (one.stream, one.r#type, one.reason));
        self.site.hook().parked = parked.collect();
        true
    }
}
