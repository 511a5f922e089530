//! Runs with conditions. Each region has clients that decide by queries, subscribe to them, delete events and move homes.

mod draw;
mod readers;
mod writers;

use std::time::Duration;

use anabranch_client::{Client, Context, Order};
use anabranch_core::SessionToken;
use anabranch_history::checks::conditions::Decisions;
use anabranch_workload::{Sites, Wanted};
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::region_name;
use crate::feature::Feature;
use crate::world::seeds;

/// Average pause between the operations of a client.
const PAUSE: Duration = Duration::from_millis(300);

/// One client of one region.
struct Actor {
    name: String,
    home: usize,
    /// Category or pattern that gets a home in this run.
    homed: &'static str,
    has_shards: bool,
    /// Clients of all regions. They share no session, so only a cursor tells one region what was read in another.
    clients: Vec<Client>,
    random: SmallRng,
    shared: Shared,
    stages: watch::Receiver<Stage>,
}

/// Returns the program of the clients of a region. It ends after their last reads.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, lasts, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let homed = if setup.features.has(Feature::DefaultHome) { "*" } else { draw::SEATS };
    let sites = cluster.sites(&Default::default());
    let has_shards = setup.features.has(Feature::Shards);
    let lost = plan.lost();
    let subscribes = !plan.unsafe_for_cursors().contains(&home);
    let actor = move |role: &str| {
        let name = format!("{role} of {}", region_name(home));
        let mut random = seeds::rng(seed, &name);
        let client = |home| sites.client(Wanted { home, roams: false, seed: random.random() });
        let clients = (0..sites.regions().len()).map(client).collect();
        Actor {
            name,
            home,
            homed,
            has_shards,
            clients,
            random,
            shared: shared.clone(),
            stages: stages.clone(),
        }
    };
    Box::pin(async move {
        // A lost region can take a home with it, so that no append succeeds any more.
        spawn_local(actor("first decider").decide(lost.is_empty()));
        spawn_local(actor("second decider").decide(lost.is_empty()));
        spawn_local(actor("operator").move_homes(lasts));
        if subscribes {
            let global = spawn_local(actor("global subscriber").subscribe(Order::Global));
            actor("regional subscriber").subscribe(Order::Regional).await;
            global.await?;
        }
        Ok(())
    })
}

fn session(client: &Client) -> Context {
    SessionToken::decode(client.session().token()).unwrap_or_default().context
}

impl Actor {
    fn decisions(&self) -> MappedMutexGuard<'_, Decisions> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.decisions)
    }

    fn client(&self) -> &Client {
        &self.clients[self.home]
    }

    fn stage(&self) -> Stage {
        *self.stages.borrow()
    }

    fn any_region(&mut self) -> usize {
        self.random.random_range(0..self.clients.len())
    }

    async fn pause(&mut self, average: Duration) {
        sleep(average.mul_f64(self.random.random_range(0.0..2.0))).await;
    }
}
