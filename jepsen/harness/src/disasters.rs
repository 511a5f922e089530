//! Faults beyond the fault model. Each region in turn is cut off, loses a majority of its disks, and is rebuilt.
//!
//! The region may stop and say why. It never destroys a surviving copy, and no node that reaches the survivor goes on
//! serving a shorter history. Source: docs/adr/0036-lost-majority.md.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::{Client, event};
use anyhow::{Context, Result, bail, ensure};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::cluster::{
    ASK_AGAIN, Blueprint, Cast, Cluster, NODES, Network, NodeAt, REGIONS, Region, all_places,
};
use crate::run::{Settings, wait_for_start};

const STREAM: &str = "pay-1";
/// Longest time for one call. A node without a log waits for 3 s before it says so.
const CALL_WITHIN: Duration = Duration::from_secs(4);
/// Time in which a node writes its commit mark, on a busy machine too.
const MARKED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disaster {
    /// One disk survives, one is lost, and one is lost or rolled back.
    Lost,
    /// One disk survives, and the others are rolled back.
    RolledBack,
    /// Only a backup survives.
    Total,
}

/// Payloads of events. Each append has its own.
type Events = BTreeSet<String>;

struct Trial<'a> {
    regions: &'a mut [Region],
    network: &'a Network,
    settings: &'a Settings,
    random: SmallRng,
    /// Number of appends that were tried.
    sent: u64,
    acknowledged: Events,
}

/// Runs all disasters. Returns the first violation of the guarantee, or the step of a runbook that has failed.
///
/// # Errors
/// The cluster cannot be started.
pub async fn run(settings: &Settings) -> Result<Result<()>> {
    let blueprint = Blueprint { disk_mib: 0, ..settings.cluster.clone() };
    let mut cluster = Cluster::start(&blueprint, Cast::default()).await?;
    wait_for_start(&mut cluster, settings.patience).await?;
    let (regions, network) = cluster.split();
    let random = SmallRng::seed_from_u64(blueprint.seed);
    let mut trial =
        Trial { regions, network, settings, random, sent: 0, acknowledged: Events::new() };
    Ok(trial.run().await)
}

impl Trial<'_> {
    async fn run(&mut self) -> Result<()> {
        let mut disasters = [Disaster::Lost, Disaster::RolledBack, Disaster::Total];
        disasters.shuffle(&mut self.random);
        for (region, disaster) in disasters.into_iter().enumerate() {
            let mut nodes: [usize; NODES] = std::array::from_fn(|node| node);
            nodes.shuffle(&mut self.random);
            println!("{}: {disaster:?}", REGIONS[region]);
            self.append_some((region, nodes[0])).await?;
            self.await_whole(all_places()).await?;
            if disaster == Disaster::Total {
                self.restore(region, nodes).await?;
            } else {
                self.strike(region, nodes, disaster).await?;
                self.recover(region, nodes, disaster).await?;
            }
            self.renew(region, nodes).await?;
        }
        let mut deaths = self.regions.iter_mut().flat_map(Region::deaths);
        if let Some(panic) = deaths.find(|death| death.why.contains("panicked")) {
            bail!("{}: {}", panic.node, panic.why);
        }
        Ok(())
    }

    /// Leaves the first node with the only copy of some events. All nodes are down then.
    async fn strike(
        &mut self,
        region: usize,
        nodes: [usize; NODES],
        disaster: Disaster,
    ) -> Result<()> {
        let [survivor, one, other] = nodes;
        self.regions[region].snapshot(one).await?;
        self.regions[region].snapshot(other).await?;
        self.network.links.set_isolated(region, true);
        self.append_some((region, survivor)).await?;
        self.await_whole([(region, survivor)]).await?;
        self.stop(region).await?;
        for node in [one, other] {
            if disaster == Disaster::Lost && (node == one || self.random.random()) {
                self.regions[region].wipe(node).await?;
            } else {
                self.regions[region].roll_back(node).await?;
            }
        }
        Ok(())
    }

    /// Starts the nodes in any order, checks the guarantee, and continues from the survivor.
    async fn recover(
        &mut self,
        region: usize,
        [survivor, one, other]: [usize; NODES],
        disaster: Disaster,
    ) -> Result<()> {
        let saved = self.acknowledged.clone();
        let mut order = vec![one, other, one];
        // Older disks do the most harm if they elect a leader before the survivor starts.
        let earliest = if disaster == Disaster::RolledBack { 2 } else { 0 };
        order.insert(self.random.random_range(earliest..=order.len()), survivor);
        for (nth, node) in order.into_iter().enumerate() {
            self.regions[region].kill(node).await?;
            self.regions[region].restart(node)?;
            let accepts = nth > 0 && self.append((region, node)).await.is_ok();
            println!(
                "  start {}; it accepts an append: {accepts}",
                self.regions[region].name(node)
            );
        }
        for node in [survivor, one, other] {
            self.until(async |trial| trial.check_whole_or_stopped((region, node)).await).await?;
        }
        self.stop(region).await?;
        self.regions[region].command(survivor, &["recover", "--as", "region"]).await?;
        self.regions[region].restart(survivor)?;
        // Events that only the older disks have accepted are left to the operator.
        self.acknowledged = saved;
        self.await_whole([(region, survivor)]).await.context("the last copy is destroyed")?;
        for node in [one, other] {
            self.regions[region].wipe(node).await?;
        }
        Ok(())
    }

    /// Loses all disks, and restores the first node. Some events are only in the backup, or only in other regions.
    async fn restore(&mut self, region: usize, nodes: [usize; NODES]) -> Result<()> {
        let first = nodes[0];
        let place = self.settings.cluster.folder.join("backup").display().to_string();
        let is_last_copy = self.random.random();
        if is_last_copy {
            self.network.links.set_isolated(region, true);
        }
        self.append_some((region, first)).await?;
        let create = ["backup", "create", "--new", &place];
        self.until(async |trial| trial.regions[region].command(first, &create).await).await?;
        if !is_last_copy {
            self.append_some((region, first)).await?;
            self.await_whole(all_places()).await?;
            self.network.links.set_isolated(region, true);
        }
        let region = &mut self.regions[region];
        for node in nodes {
            region.wipe(node).await?;
            region.renumber(node)?;
        }
        region.command(first, &["restore", &place, "--as", "region"]).await?;
        region.restart(first)
    }

    /// Gives the region its empty nodes, and has it admitted. All nodes of all regions must then show all events.
    async fn renew(&mut self, region: usize, [first, one, other]: [usize; NODES]) -> Result<()> {
        self.network.links.set_isolated(region, false);
        self.regions[region].restart(one)?;
        let replaced = self.regions[region].enlist(other, self.settings.patience).await?;
        ensure!(replaced, "the new nodes do not become voters, see operator.log");
        self.await_whole(all_places()).await?;
        let by = (region + 1) % REGIONS.len();
        let renew = ["regions", "rebuild", REGIONS[region], "--within", "20"];
        self.until(async |trial| trial.regions[by].command(0, &renew).await).await?;
        self.append_some((region, first)).await?;
        self.await_whole(all_places()).await?;
        println!("  renewed; all nodes show all {} events", self.acknowledged.len());
        Ok(())
    }

    async fn stop(&mut self, region: usize) -> Result<()> {
        sleep(MARKED_WITHIN).await;
        for node in 0..NODES {
            self.regions[region].kill(node).await?;
        }
        Ok(())
    }

    /// Repeats a step until it succeeds, or until the patience of the run is over.
    async fn until(&mut self, step: impl AsyncFn(&mut Self) -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + self.settings.patience;
        loop {
            match step(self).await {
                Err(_) if Instant::now() < deadline => sleep(ASK_AGAIN).await,
                done => return done,
            }
        }
    }

    /// Returns a new client. A session would hide a shorter history.
    fn client(&self, at: NodeAt) -> Result<Client> {
        let builder = self.network.operator_client(at);
        Ok(builder.timeout(CALL_WITHIN).attempt_timeout(CALL_WITHIN).build()?)
    }

    async fn append(&mut self, at: NodeAt) -> Result<()> {
        self.sent += 1;
        let payload = self.sent.to_string();
        self.client(at)?.append(STREAM, event("Paid").payload(payload.clone())).await?;
        self.acknowledged.insert(payload);
        Ok(())
    }

    async fn append_some(&mut self, at: NodeAt) -> Result<()> {
        for _ in 0..self.random.random_range(2..10) {
            self.until(async |trial| trial.append(at).await).await?;
        }
        Ok(())
    }

    async fn check_whole(&self, at: NodeAt) -> Result<()> {
        let name = self.regions[at.0].name(at.1);
        let events = self.client(at)?.read_stream(STREAM).collect().await;
        let events = events.with_context(|| format!("{name} refuses"))?;
        let shown: Events =
            events.iter().map(|one| String::from_utf8_lossy(&one.payload).into()).collect();
        let missing = &self.acknowledged - &shown;
        ensure!(missing.is_empty(), "{name} serves a history without the events {missing:?}");
        ensure!(shown.len() == events.len(), "{name} shows an event twice");
        Ok(())
    }

    async fn await_whole(&mut self, places: impl IntoIterator<Item = NodeAt>) -> Result<()> {
        for at in places {
            self.until(async |trial| trial.check_whole(at).await).await?;
        }
        Ok(())
    }

    /// Checks that a node shows all events, or exits, or refuses with the name of a runbook.
    async fn check_whole_or_stopped(&mut self, at: NodeAt) -> Result<()> {
        if self.regions[at.0].has_given_up(at.1).await? {
            println!("  {} has stopped", self.regions[at.0].name(at.1));
        } else if let Err(error) = self.check_whole(at).await {
            let said = format!("{error:#}");
            ensure!(said.contains("docs/runbooks/"), "{said}");
            println!("  {said}");
        }
        Ok(())
    }
}
