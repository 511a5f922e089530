//! Runs with residency rules. Each region has clients that write marked payloads, read them, and change rules and homes.

mod readers;
mod rules;
mod writers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::Client;
use anabranch_history::checks::Verdict;
use anabranch_history::checks::deletion::Stored;
use anabranch_history::checks::purging::Readings;
use anabranch_history::checks::residency::marks::Sightings;
use anabranch_history::checks::residency::{self, Custody};
use anabranch_history::evidence::Evidence;
use anabranch_workload::{Sites, Wanted};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::Run;
use super::hosts::{Clients, Shared, Stage};
use crate::cluster::{Cluster, SimSites, region_name};
use crate::nemesis::Plan;
use crate::world::seeds;
use rules::Cast;

/// Average pause between the appends of a writer.
const PAUSE: Duration = Duration::from_millis(200);
/// Seconds between two searches of the files.
const SEARCH_EVERY_SECS: u64 = 4;

/// One client of one region.
struct Actor {
    name: String,
    home: usize,
    cast: Cast,
    has_subjects: bool,
    sites: SimSites,
    client: Client,
    random: SmallRng,
    sightings: Arc<Mutex<Sightings>>,
    shared: Shared,
    stages: watch::Receiver<Stage>,
}

/// Returns a function that starts the clients of a region, on their host.
pub(super) fn clients(
    cluster: &Cluster,
    plan: &Plan,
    beside: &Clients,
    stages: watch::Receiver<Stage>,
) -> impl FnOnce() + use<> {
    let home = beside.home;
    let seed = beside.work.seed;
    let shared = beside.shared.clone();
    let sites = cluster.sites(&Default::default());
    let cast = Cast::new(cluster.shape(), plan);
    let has_subjects = cluster.shape().forgets;
    let founds_group = seeds::rng(seed, "group").random_range(0..sites.regions().len()) == home;
    let sightings = Arc::clone(cluster.sightings());
    let actor = move |role: &str| {
        let name = format!("{role} of {}", region_name(home));
        let mut random = seeds::rng(seed, &name);
        Actor {
            name,
            home,
            cast: cast.clone(),
            has_subjects,
            sites: sites.clone(),
            client: sites.client(Wanted { home, roams: false, seed: random.random() }),
            random,
            sightings: Arc::clone(&sightings),
            shared: shared.clone(),
            stages: stages.clone(),
        }
    };
    move || {
        spawn_local(actor("writer").write());
        spawn_local(actor("sink").transact());
        spawn_local(actor("operator").operate());
        spawn_local(actor("reader").tour());
        spawn_local(actor("consumer").consume(founds_group));
    }
}

impl Actor {
    fn custody(&self) -> MappedMutexGuard<'_, Custody> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.custody)
    }

    /// Returns a client with a new session.
    fn connect(&mut self, home: usize) -> Client {
        self.sites.client(Wanted { home, roams: false, seed: self.random.random() })
    }

    fn stage(&self) -> Stage {
        *self.stages.borrow()
    }

    fn stays(&self) -> bool {
        !self.cast.lost.contains(&self.home)
    }

    fn regions(&self) -> usize {
        self.sites.regions().len()
    }

    fn any_region(&mut self) -> usize {
        let regions = self.regions();
        self.random.random_range(0..regions)
    }

    async fn pause(&mut self, average: Duration) {
        sleep(average.mul_f64(self.random.random_range(0.0..2.0))).await;
    }
}

impl Run {
    pub(super) fn search_if_due(&self) {
        if self.cluster.shape().has_residency
            && self.observed.as_secs().is_multiple_of(SEARCH_EVERY_SECS)
        {
            self.cluster.search_files();
        }
    }

    /// Waits until the writers have succeeded after the faults, and no client writes any more.
    pub(super) fn await_writers(&mut self) -> anyhow::Result<()> {
        self.stage.send_replace(Stage::Rest);
        self.wait_for(self.settings.patience, |run| run.shared.lock().custody.busy.is_empty())
    }

    pub(super) fn check_residency(
        &self,
        evidence: &Evidence,
        logs: BTreeMap<String, Vec<Stored>>,
        readings: &Readings,
        custody: &Custody,
    ) -> Vec<Verdict> {
        self.cluster.search_files();
        self.cluster.search_backups();
        let sightings = self.cluster.sightings().lock();
        // The hash makes two runs of a seed comparable.
        let hash = blake3::hash(format!("{custody:?} {sightings:?}").as_bytes()).to_hex();
        self.cluster.journal().note(format!("{} payloads; history {hash:.16}", custody.sent.len()));
        let reference = self.cluster.shape().reference.map(region_name);
        let mut verdicts = residency::others(evidence, &logs, readings, reference.as_deref());
        let log = logs.into_values().next().unwrap_or_default();
        verdicts.push(residency::check(
            &evidence.expectations,
            &log,
            readings,
            custody,
            &sightings,
        ));
        verdicts
    }
}
