//! Runs with KurrentDB's clients. Each region has writers that race for revisions, subscribers that resume at their
//! positions, and an operator who moves the home.

mod subscribers;
mod writers;

use std::time::Duration;

use anabranch_client::{Channel, HandOver};
use anabranch_history::checks::kurrentdb::{HOMED, Sessions};
use anabranch_proto::kurrentdb::streams_client::StreamsClient;
use anabranch_workload::{Sites, Wanted};
use futures_util::future::join_all;
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::{SimSites, region_name};
use crate::world::seeds;

/// Average pause between the operations of a client.
const PAUSE: Duration = Duration::from_millis(400);
/// Beginning of the names of streams without a home.
const MEMO: &str = "memo-";
/// Beginning of the names of streams that are deleted now and then.
const DELETED: &str = "cut-k";

/// Connection to one node.
type Node = StreamsClient<Channel>;

/// One client of one region.
struct Actor {
    name: String,
    home: usize,
    sites: SimSites,
    random: SmallRng,
    shared: Shared,
    stages: watch::Receiver<Stage>,
}

/// Returns the program of the clients of a region. It ends after their last reads.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    let lost = plan.lost();
    let founders = (0..cluster.shape().regions()).filter(|at| !cluster.shape().guests.contains(at));
    // Positions end with the incarnation of a lost region, and with that of a learner that takes a snapshot.
    let safe = Vec::from_iter(founders.filter(|at| !lost.contains(at)));
    let actor = move |role: &str| {
        let name = format!("KurrentDB's {role} of {}", region_name(home));
        let random = seeds::rng(seed, &name);
        Actor {
            name,
            home,
            sites: sites.clone(),
            random,
            shared: shared.clone(),
            stages: stages.clone(),
        }
    };
    Box::pin(async move {
        spawn_local(actor("operator").move_home(safe.first() == Some(&home)));
        // A lost region can take the home with it, so that no append succeeds any more.
        spawn_local(actor("writer").write(lost.is_empty()));
        if safe.contains(&home) {
            let subscribers = [("subscriber", vec![home]), ("traveller", safe)];
            join_all(subscribers.map(|(role, regions)| actor(role).subscribe(regions))).await;
        }
        Ok(())
    })
}

impl Actor {
    fn sessions(&self) -> MappedMutexGuard<'_, Sessions> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.sessions)
    }

    fn stage(&self) -> Stage {
        *self.stages.borrow()
    }

    /// Returns a new connection to any node of a region.
    fn connect(&mut self, region: usize) -> Node {
        let channels = self.sites.channels(region);
        Node::new(channels.choose(&mut self.random).expect("a region has nodes").clone())
    }

    async fn pause(&mut self, average: Duration) {
        sleep(average.mul_f64(self.random.random_range(0.0..2.0))).await;
    }

    /// Declares the home if it `is_first`, and fetches it into this region now and then.
    async fn move_home(mut self, is_first: bool) {
        let wanted = Wanted { home: self.home, roams: false, seed: self.random.random() };
        let homes = self.sites.client(wanted).homes();
        let here = region_name(self.home);
        self.sessions().busy.insert(self.name.clone());
        while self.stage() == Stage::Work {
            if self.sessions().is_homed {
                self.pause(8 * PAUSE).await;
                if self.random.random_ratio(1, 3) {
                    let _ = homes.hand_over(HandOver::category(HOMED, &here)).await;
                }
                continue;
            }
            if is_first && homes.declare(HOMED, &here).await.is_ok() {
                let missing = homes.await_all(HOMED, PAUSE).await;
                self.sessions().is_homed = missing.is_ok_and(|missing| missing.is_empty());
            }
            self.pause(PAUSE).await;
        }
        self.sessions().busy.remove(&self.name);
    }
}
