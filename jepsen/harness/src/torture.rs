//! Carries out the faults of a plan, each at its time.
//!
//! Each time line of the plan runs separately. A fault begins only when the previous fault on its line has
//! ended, however long that took. So a region with a wiped node has no other fault until the new node is a
//! voter. Faults that no longer fit into the time are left out and counted.

mod operator;

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_history::evidence::Expectations;
use anabranch_history::ledger::Ledger;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::{Cluster, NODES, Network, NodeAt, Region};
use crate::nemesis::{Change, Fault, Filling, Kind, Line, Loss, What};

/// Interval at which free space is taken again on a disk that should be full.
const FILL_AGAIN: Duration = Duration::from_millis(100);

/// Faults that really happened.
#[derive(Debug, Clone, Default)]
pub struct Done {
    /// Number of times that each kind of fault occurred.
    pub struck: BTreeMap<Kind, u32>,
    /// Number of faults for which there was no time left.
    pub left_out: u32,
    /// Number of nodes that came back under their old id without their data, and caught up.
    pub healed: u32,
    /// Number of nodes that replaced a wiped node and are voters now.
    pub replaced: u32,
    /// Number of times that each command of `anabranch regions` succeeded.
    pub commands: BTreeMap<&'static str, u32>,
    /// Regions that were parked or removed, for the checks.
    pub expectations: Expectations,
    /// Problems that must not happen.
    pub problems: Vec<String>,
}

/// Cluster where the faults happen, and their results.
struct Stage<'a> {
    /// Regions, by their numbers. A fault holds the lock of its region until the fault ends.
    regions: Vec<tokio::sync::Mutex<&'a mut Region>>,
    network: &'a Network,
    ledger: &'a Ledger,
    began: Instant,
    /// Time after which no fault begins.
    over: Instant,
    /// Longest time until a new node is a voter, or until a command succeeds once the faults are over.
    patience: Duration,
    done: Mutex<Done>,
}

/// Carries out `faults` and `changes`. Returns when all of them have ended and `lasts` has passed.
///
/// # Errors
/// An action on the cluster failed that should always be possible.
pub async fn torture(
    cluster: &mut Cluster,
    faults: &[Fault],
    changes: &[Change],
    lasts: Duration,
    patience: Duration,
    ledger: &Ledger,
) -> anyhow::Result<Done> {
    let (regions, network) = cluster.split();
    let began = Instant::now();
    let done = Mutex::default();
    let regions = regions.iter_mut().map(tokio::sync::Mutex::new).collect();
    let stage = Stage { regions, network, ledger, began, over: began + lasts, patience, done };
    let of = |line: Line| faults.iter().filter(move |fault| fault.what.line() == line);
    let in_regions =
        (0..stage.regions.len()).map(|number| stage.in_region(number, of(Line::Region(number))));
    tokio::try_join!(
        try_join_all(in_regions),
        stage.between(of(Line::Links)),
        stage.of_clocks(of(Line::Clocks)),
        stage.operate(changes).map(Ok),
    )?;
    sleep_until(stage.over).await;
    Ok(stage.done.into_inner())
}

impl Stage<'_> {
    /// Waits until it is time for a fault. Returns false, and counts the fault as left out, if there is not
    /// enough time left.
    async fn is_due(&self, fault: &Fault) -> bool {
        sleep_until(self.began + fault.at).await;
        let due = Instant::now() + fault.lasts <= self.over;
        if !due {
            self.done.lock().left_out += 1;
        }
        due
    }

    /// Counts a fault that begins now, and prints it.
    fn begins(&self, what: &What, whom: &str) {
        *self.done.lock().struck.entry(what.kind()).or_default() += 1;
        let whom = if whom.is_empty() { String::new() } else { format!(" ({whom})") };
        self.say(&format!("{what}{whom}"));
    }

    /// Records and prints a problem that must not happen.
    fn fails(&self, words: String) {
        self.say(&words);
        self.done.lock().problems.push(words);
    }

    fn say(&self, words: &str) {
        let at = self.began.elapsed().as_secs_f32();
        let acknowledged = self.ledger.acknowledged();
        println!("{at:6.1?} s  {words}, {acknowledged} appends acknowledged");
    }

    async fn in_region(
        &self,
        number: usize,
        faults: impl Iterator<Item = &Fault>,
    ) -> anyhow::Result<()> {
        for fault in faults {
            if !self.is_due(fault).await {
                continue;
            }
            let region = &mut **self.regions[number].lock().await;
            if region.is_gone() {
                break;
            }
            let what = &fault.what;
            let lasts = fault.lasts;
            match what {
                What::Kill { victim, .. } => {
                    let (_, node) = self.network.sight.find(region.number(), *victim).await;
                    region.kill(node).await?;
                    self.begins(what, region.name(node));
                    sleep(lasts).await;
                    region.restart(node)?;
                }
                What::Pause { victim, .. } => {
                    let (_, node) = self.network.sight.find(region.number(), *victim).await;
                    region.pause(node)?;
                    self.begins(what, region.name(node));
                    sleep(lasts).await;
                    region.resume(node)?;
                }
                What::PowerOff { .. } => {
                    for node in 0..NODES {
                        region.kill(node).await?;
                    }
                    self.begins(what, "");
                    sleep(lasts).await;
                    (0..NODES).try_for_each(|node| region.restart(node))?;
                }
                What::Hostile { .. } => {
                    for node in 0..NODES {
                        region.kill(node).await?;
                        region.restart_hostile(node)?;
                    }
                    self.begins(what, "");
                    sleep(lasts).await;
                    for node in 0..NODES {
                        region.kill(node).await?;
                        region.restart(node)?;
                    }
                }
                What::Attack { victim, .. } => {
                    let at = self.network.sight.find(region.number(), *victim).await;
                    self.begins(what, region.name(at.1));
                    for attack in self.network.attack(at, lasts).await? {
                        self.fails(format!(
                            "a hostile client could {attack} at {}",
                            region.name(at.1)
                        ));
                    }
                }
                What::Wipe { victim, returns, .. } => {
                    let (_, node) = self.network.sight.find(region.number(), *victim).await;
                    if !self.replace(region, node, fault, *returns).await? {
                        // Another fault could cost the region its quorum.
                        return Ok(());
                    }
                }
                What::FullDisk { victim, filling, .. } => {
                    let (_, node) = self.network.sight.find(region.number(), *victim).await;
                    let Some(node) = region.fillable(node) else { continue };
                    self.fill(region, node, fault, *filling).await?;
                }
                What::NodeCut { victim, others, loss, .. } => {
                    let victim = self.network.sight.find(region.number(), *victim).await;
                    let ways = ways(victim, *others, *loss);
                    ways.iter().for_each(|way| self.network.wires.set_cut(*way, true));
                    self.begins(what, region.name(victim.1));
                    sleep(lasts).await;
                    ways.iter().for_each(|way| self.network.wires.set_cut(*way, false));
                }
                What::NodeDelay { by, .. } => {
                    self.network.wires.set_delay(region.number(), *by);
                    self.begins(what, "");
                    sleep(lasts).await;
                    self.network.wires.set_delay(region.number(), Duration::ZERO);
                }
                What::Cut { .. } | What::Delay { .. } | What::Jump { .. } | What::Skew { .. } => {
                    unreachable!("'{what}' belongs to another time line")
                }
            }
        }
        Ok(())
    }

    /// Wipes a node and replaces it after a while. With `returns`, it heals under its old id instead.
    /// Returns false if the node does not become a voter.
    async fn replace(
        &self,
        region: &mut Region,
        node: usize,
        fault: &Fault,
        returns: bool,
    ) -> anyhow::Result<bool> {
        region.wipe(node).await?;
        self.begins(&fault.what, region.name(node));
        sleep(fault.lasts).await;
        let patience = self.patience;
        if returns {
            let has_healed = region.rejoin(node, patience).await?;
            let name = region.name(node);
            if has_healed {
                self.done.lock().healed += 1;
                self.say(&format!("{name} has healed"));
            } else {
                self.fails(format!(
                    "{name} came back without its data and has not healed after {patience:?}"
                ));
            }
            return Ok(has_healed);
        }
        let votes = region.replace(node, patience).await?;
        let id = self.network.sight.id((region.number(), node));
        let name = region.name(node);
        if votes {
            self.done.lock().replaced += 1;
            self.say(&format!("node {id} has replaced {name} and is a voter"));
        } else {
            self.fails(format!(
                "node {id} should replace {name}, but is not a voter after {patience:?}"
            ));
        }
        Ok(votes)
    }

    /// Keeps a node's disk full for a while.
    async fn fill(
        &self,
        region: &mut Region,
        node: usize,
        fault: &Fault,
        filling: Filling,
    ) -> anyhow::Result<()> {
        region.fill(node, filling.left).await?;
        self.begins(&fault.what, region.name(node));
        let began = Instant::now();
        let half = fault.lasts / 2;
        let mut restarts = filling.restart;
        while began.elapsed() < fault.lasts {
            let left = fault.lasts.saturating_sub(began.elapsed());
            sleep(FILL_AGAIN.min(left)).await;
            if filling.greedy {
                region.fill(node, 0).await?;
            }
            if restarts && began.elapsed() >= half {
                restarts = false;
                region.kill(node).await?;
                region.restart(node)?;
            }
        }
        region.empty(node).await
    }

    async fn between(&self, faults: impl Iterator<Item = &Fault>) -> anyhow::Result<()> {
        let links = &self.network.links;
        for fault in faults {
            if !self.is_due(fault).await {
                continue;
            }
            match &fault.what {
                What::Cut { links: cut } => {
                    cut.iter().for_each(|link| links.set_cut(*link, true));
                    self.begins(&fault.what, "");
                    sleep(fault.lasts).await;
                    cut.iter().for_each(|link| links.set_cut(*link, false));
                }
                What::Delay { between, by } => {
                    links.set_delay(*between, *by);
                    self.begins(&fault.what, "");
                    sleep(fault.lasts).await;
                    links.set_delay(*between, Duration::ZERO);
                }
                what => unreachable!("'{what}' belongs to another time line"),
            }
        }
        Ok(())
    }

    async fn of_clocks(&self, faults: impl Iterator<Item = &Fault>) -> anyhow::Result<()> {
        let Network { clocks, sight, .. } = self.network;
        for fault in faults {
            if !self.is_due(fault).await {
                continue;
            }
            let (nodes, by_ms) = match &fault.what {
                What::Jump { region, victim, by_ms } => {
                    (vec![sight.find(*region, *victim).await], *by_ms)
                }
                What::Skew { region, by_ms } => {
                    ((0..NODES).map(|node| (*region, node)).collect(), *by_ms)
                }
                what => unreachable!("'{what}' belongs to another time line"),
            };
            nodes.iter().try_for_each(|at| clocks.set(*at, by_ms))?;
            self.begins(&fault.what, "");
            sleep(fault.lasts).await;
            nodes.iter().try_for_each(|at| clocks.set(*at, 0))?;
        }
        Ok(())
    }
}

/// Returns the paths that are cut between a node and `others` of its region.
fn ways(victim: NodeAt, others: usize, loss: Loss) -> Vec<(NodeAt, NodeAt)> {
    let (region, node) = victim;
    let others = (1..=others).map(|step| (region, (node + step) % NODES));
    others
        .flat_map(|other| match loss {
            Loss::Both => vec![(victim, other), (other, victim)],
            Loss::To => vec![(other, victim)],
            Loss::From => vec![(victim, other)],
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_covers_the_right_nodes_and_directions() {
        assert_eq!(ways((1, 2), 1, Loss::To), [((1, 0), (1, 2))]);
        assert_eq!(ways((1, 0), 2, Loss::From), [((1, 0), (1, 1)), ((1, 0), (1, 2))]);
        let both = ways((0, 1), 2, Loss::Both);
        assert_eq!(both.len(), 4);
        assert!(both.contains(&((0, 0), (0, 1))) && both.contains(&((0, 1), (0, 2))));
    }
}
