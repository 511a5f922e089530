//! Runs with residency rules. Each region has clients that write marked payloads, read them, and change rules and homes.

mod readers;
mod rules;
mod writers;

use std::sync::Arc;
use std::time::Duration;

use anabranch_client::Client;
use anabranch_history::checks::residency::Custody;
use anabranch_history::checks::residency::marks::Sightings;
use anabranch_workload::{Sites, Wanted};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::Run;
use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::{SimSites, region_name};
use crate::feature::Feature;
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
    has_shards: bool,
    has_default_home: bool,
    sites: SimSites,
    client: Client,
    random: SmallRng,
    sightings: Arc<Mutex<Sightings>>,
    shared: Shared,
    stages: watch::Receiver<Stage>,
}

/// Returns the program of the clients of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    let cast = Cast::new(cluster.shape(), plan);
    let has_subjects = cluster.shape().forgets;
    let has_shards = cluster.shape().shards.is_some();
    let has_default_home = setup.features.has(Feature::DefaultHome);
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
            has_shards,
            has_default_home,
            sites: sites.clone(),
            client: sites.client(Wanted { home, roams: false, seed: random.random() }),
            random,
            sightings: Arc::clone(&sightings),
            shared: shared.clone(),
            stages: stages.clone(),
        }
    };
    Box::pin(async move {
        spawn_local(actor("writer").write());
        spawn_local(actor("sink").transact());
        spawn_local(actor("operator").operate());
        spawn_local(actor("reader").tour());
        spawn_local(actor("consumer").consume(founds_group));
        Ok(())
    })
}

impl Actor {
    fn custody(&self) -> MappedMutexGuard<'_, Custody> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.custody)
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
}
