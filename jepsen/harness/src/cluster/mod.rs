//! Three regions of three real processes on this machine, and the network between them.

mod attack;
mod binary;
mod clocks;
mod config;
mod credentials;
mod disk;
mod logs;
mod mishaps;
mod operator;
mod process;
mod rebuild;
mod region;
mod sight;
mod sites;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::Builder;
use anabranch_history::evidence::Death;
use anyhow::{Context, ensure};
use parking_lot::Mutex;

use crate::proxy::{Links, Traffic, Wires};

pub use binary::find_or_build;
pub use clocks::Clocks;
pub(crate) use config::SCRUB_EVERY;
use config::{Layout, Papers, Role, node_id, others};
use disk::SmallDisk;
pub use disk::mib_for;
pub use operator::ASK_AGAIN;
use operator::Operator;
pub(crate) use operator::Outcome;
use process::Process;
pub use process::command;
use region::Node;
pub use region::Region;
pub use sight::Sight;
pub use sites::Addresses;

/// Names of the regions.
pub const REGIONS: [&str; 3] = ["asia", "eu", "us"];
/// Number of nodes in each region.
pub const NODES: usize = 3;

/// Place of a node: the number of its region, and the number of the place within the region.
pub type NodeAt = (usize, usize);

/// Number of finished lives of the node in each place, by the name of the region and the number of the place.
#[derive(Debug, Clone, Default)]
pub struct Lives {
    ended: Arc<Mutex<BTreeMap<(String, usize), u32>>>,
}

impl Lives {
    /// Returns the number of lives of a node that are over.
    pub fn of(&self, region: &str, node: usize) -> u32 {
        self.ended.lock().get(&(region.to_owned(), node)).copied().unwrap_or_default()
    }
    fn end(&self, (region, node): NodeAt) {
        *self.ended.lock().entry((REGIONS[region].to_owned(), node)).or_default() += 1;
    }
}

/// Settings of a cluster.
#[derive(Debug, Clone)]
pub struct Blueprint {
    /// Folder for all files of the run.
    pub folder: PathBuf,
    /// Binary of the server.
    pub binary: PathBuf,
    /// Additional one-way delay of packets between regions.
    pub delay: Duration,
    /// Size of the disks that can be filled, in MiB. 0 means that there are none.
    pub disk_mib: u64,
    /// Seed that determines which nodes have such disks.
    pub seed: u64,
}

/// Regions that differ from the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cast {
    /// Region that waits for an invitation. The configurations of the other regions do not name it.
    pub guest: Option<usize>,
    /// Region that never purges, while the others do so within seconds. Without it, no region purges.
    pub reference: Option<usize>,
}

/// Processes and the network between them. Dropping it kills the processes.
pub struct Cluster {
    regions: Vec<Region>,
    network: Network,
    lives: Lives,
    no_disks: Option<String>,
}

/// Parts of the cluster that do not belong to a single region. They can be used from anywhere.
pub struct Network {
    /// Connections between regions.
    pub links: Links,
    /// Connections between the nodes of a region.
    pub wires: Wires,
    /// Wall clocks of the nodes.
    pub clocks: Clocks,
    /// View of the status of all nodes.
    pub sight: Sight,
    papers: Arc<Papers>,
    operator: Operator,
}

impl Network {
    /// Begins a client of one node, which logs in with the certificate of the node's region.
    pub fn operator_client(&self, at: NodeAt) -> Builder {
        self.papers.credentials[at.0].operator().region(REGIONS[at.0], [self.sight.url(at)])
    }

    /// Begins a client of all nodes of a region, which logs in likewise.
    pub(crate) fn region_client(&self, region: usize) -> Builder {
        let urls = (0..NODES).map(|node| self.sight.url((region, node)));
        self.papers.credentials[region].operator().region(REGIONS[region], urls)
    }

    /// Runs `anabranch regions` once, with the configuration of a node. Returns true if the command succeeds.
    ///
    /// # Errors
    /// The command cannot be run.
    pub async fn change_regions(&self, at: NodeAt, words: &[&str]) -> anyhow::Result<bool> {
        self.operator.change_regions(&self.papers.file(at), words).await
    }
}

impl Cluster {
    /// Writes configurations and certificates, and starts all nodes.
    ///
    /// # Errors
    /// A file, a socket or a process cannot be created.
    pub async fn start(blueprint: &Blueprint, cast: Cast) -> anyhow::Result<Self> {
        let Blueprint { folder, binary, delay, disk_mib, seed } = blueprint;
        let layout = Layout::choose();
        let mut links = Links::new(*delay);
        let mut wires = Wires::default();
        for from in 0..REGIONS.len() {
            for to in others(from) {
                links.add(from, to, &layout.gossip(to)).await.context("bind a proxy")?;
            }
            wires.add(&layout.inside(from)).await.context("bind a proxy")?;
        }
        for to in all_places().filter(|at| Some(at.0) == cast.guest) {
            let senders = all_places().filter(|at| at.0 != to.0);
            let senders = senders.map(|at| (at.0, layout.node(at).gossip));
            links.add_junction(to, senders).await.context("bind a proxy")?;
        }
        let clocks = Clocks::new(folder, all_places())?;
        let first = |at: NodeAt| node_id(at.0, at.1 as u64);
        let papers = Arc::new(Papers::new(folder, layout, &links, &wires, cast)?);
        let urls = all_places().map(|at| (at, papers.layout.node(at).api_url(), first(at)));
        let sight = Sight::new(urls, &papers.credentials)?;
        let (mut disks, no_disks) = match disks(folder, *disk_mib, *seed) {
            Ok(disks) => (disks, None),
            Err(error) => (BTreeMap::new(), Some(format!("{error:#}"))),
        };
        let operator = Operator::new(binary, folder);
        let lives = Lives::default();
        let mut regions = Vec::new();
        for number in 0..REGIONS.len() {
            let mut nodes = Vec::new();
            for at in (0..NODES).map(|node| (number, node)) {
                let name = node_name(at);
                let disk = disks.remove(&at).map(Arc::new);
                let data = disk.as_ref().map_or_else(|| folder.join(&name), |disk| disk.data());
                let role = Role { id: first(at), data, joined: false };
                let log = folder.join(format!("{name}.log"));
                let process = Process::new(binary, &papers.file(at), clocks.file(at), &log);
                nodes.push(Node { name, role, process, disk, was_full: false });
            }
            let papers = papers.clone();
            let sight = sight.clone();
            let lives = lives.clone();
            let operator = operator.clone();
            let ever = NODES as u64;
            let mut region =
                Region { number, nodes, ever, papers, operator, sight, lives, is_gone: false };
            region.write_papers()?;
            (0..NODES).try_for_each(|node| region.restart(node))?;
            regions.push(region);
        }
        let network = Network { links, wires, clocks, sight, papers, operator };
        Ok(Self { regions, network, lives, no_disks })
    }

    /// Returns the regions, so that each can be used separately, and the parts that they share.
    pub fn split(&mut self) -> (&mut [Region], &Network) {
        (&mut self.regions, &self.network)
    }
    /// Returns the parts that do not belong to a single region.
    pub fn network(&self) -> &Network {
        &self.network
    }
    /// Returns the reason if no disk can be filled.
    pub fn no_disks(&self) -> Option<&str> {
        self.no_disks.as_deref()
    }
    /// Returns the gRPC addresses of a region's nodes.
    pub fn api(&self, region: usize) -> Vec<String> {
        (0..NODES).map(|node| self.network.sight.url((region, node)).to_owned()).collect()
    }
    /// Returns the addresses for clients. They never change, even while nodes are down.
    pub fn sites(&self) -> Addresses {
        let nodes = (0..REGIONS.len()).map(|region| self.api(region)).collect();
        Addresses::new(nodes, self.network.papers.credentials[0].clone())
    }
    /// Returns the number of nodes whose log is purged.
    pub fn purged(&self) -> usize {
        self.regions.iter().map(Region::purged).sum()
    }

    /// Returns the numbers of the regions that were not given up.
    pub fn remaining(&self) -> Vec<usize> {
        self.regions.iter().filter(|region| !region.is_gone()).map(Region::number).collect()
    }

    /// Ends all faults and starts every node that is down, except in a region that was given up.
    ///
    /// # Errors
    /// A process cannot be started or resumed, or a clock cannot be set right.
    pub async fn heal(&mut self) -> anyhow::Result<()> {
        self.network.links.heal();
        self.network.wires.heal();
        self.network.clocks.set_right()?;
        for region in self.regions.iter_mut().filter(|region| !region.is_gone()) {
            region.heal().await?;
        }
        Ok(())
    }
    /// Returns the number of packets between regions, and of bytes within them.
    pub fn traffic(&self) -> (Traffic, Traffic) {
        (self.network.links.traffic(), self.network.wires.traffic())
    }
    /// Returns the nodes that exited by themselves, and the panics in the logs.
    pub fn deaths(&mut self) -> Vec<Death> {
        self.regions.iter_mut().flat_map(Region::deaths).collect()
    }
    /// Returns the number of starts of each node.
    pub fn lives(&self) -> Lives {
        self.lives.clone()
    }
    /// Stops all nodes and keeps their data after the run.
    ///
    /// # Errors
    /// A node cannot be killed, or its data cannot be copied.
    pub async fn keep_data(&mut self) -> anyhow::Result<()> {
        for region in &mut self.regions {
            region.keep_data().await?;
        }
        Ok(())
    }
}

/// Creates small disks for all nodes except one in each region. That node stays on the ordinary disk, where a
/// sync takes real time.
fn disks(folder: &Path, mib: u64, seed: u64) -> anyhow::Result<BTreeMap<NodeAt, SmallDisk>> {
    ensure!(mib > 0, "the size of the disks is set to 0");
    let spared = |region: usize| (seed as usize).wrapping_add(region) % NODES;
    let places: Vec<NodeAt> = all_places().filter(|at| spared(at.0) != at.1).collect();
    disk::check_memory(mib * places.len() as u64)?;
    let mount = |at: NodeAt| {
        let disk = SmallDisk::mount(&folder.join(format!("{}.disk", node_name(at))), mib)?;
        Ok((at, disk))
    };
    places.into_iter().map(mount).collect()
}

/// Returns all places of nodes.
pub fn all_places() -> impl Iterator<Item = NodeAt> {
    (0..REGIONS.len()).flat_map(|region| (0..NODES).map(move |node| (region, node)))
}

/// Creates a new, empty folder for a run.
///
/// # Errors
/// The folder exists already or cannot be created.
pub fn new_folder(parent: &Path, seed: u64) -> anyhow::Result<PathBuf> {
    let folder = parent.join(format!("anabranch-harness-{}-{seed}", std::process::id()));
    ensure!(!folder.exists(), "{} exists already", folder.display());
    fs::create_dir_all(&folder).with_context(|| format!("make {}", folder.display()))?;
    Ok(folder)
}

fn node_name((region, node): NodeAt) -> String {
    format!("{}-{}", REGIONS[region], node + 1)
}
