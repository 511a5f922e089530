//! Nodes that run as separate processes, so that their cost can be measured separately.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_cli::demo::cluster::Endpoints;
use anabranch_core::RegionName;
use anabranch_harness::cluster::find_or_build;
use anabranch_harness::proxy::Links;
use anabranch_local::process::{Signal, logged};
use anabranch_local::{Plan, Process, short_toml};
use anabranch_server::config::{Config, Member};
use anyhow::{Context as _, ensure};

use crate::cpu;

/// Default for the first port of the API. The ports of Raft and gossip are 100 and 200 higher.
pub const FIRST_PORT: u16 = 17_100;
/// Distance between the ports of two regions.
const REGION_PORTS: u16 = 10;

/// Binary, settings and ports of the nodes.
#[derive(Debug, Clone)]
pub struct Launch {
    /// Binary to run. The default is the one beside this program, which is built if necessary.
    pub binary: Option<PathBuf>,
    /// Settings that all nodes share. Access control is always off.
    pub common: Config,
    /// First port of the API.
    pub first_port: u16,
}

impl Default for Launch {
    fn default() -> Self {
        Self { binary: None, common: Config::default(), first_port: FIRST_PORT }
    }
}

/// Running nodes. Dropping the value kills them.
pub struct Processes {
    binary: PathBuf,
    /// Nodes, in the order of the regions and then of their numbers.
    nodes: Vec<Node>,
    endpoints: Vec<Endpoints>,
    plan: Box<Plan>,
    first_port: u16,
}

struct Node {
    process: Option<Process>,
    /// Data folder. The configuration and the log are beside it, under the same name.
    data: PathBuf,
}

/// Place of a node. Both numbers count from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// Number of the region.
    pub region: usize,
    /// Number of the node within its region.
    pub node: usize,
}

impl Processes {
    /// Starts `nodes` nodes in each region below `folder`.
    ///
    /// # Errors
    /// A file or process cannot be created.
    pub fn start(
        regions: &[RegionName],
        nodes: u16,
        folder: &Path,
        Launch { binary, common, first_port }: Launch,
    ) -> anyhow::Result<Self> {
        let binary = find_or_build(binary.as_deref())?;
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        let mut plan = Box::new(Plan::new("bench", folder));
        plan.common = Config { cluster: plan.common.cluster, access: plan.common.access, ..common };
        for (at, name) in regions.iter().enumerate() {
            plan.add(name.as_str(), (0..nodes.into()).map(|node| addresses(first_port, at, node)));
        }
        let mut all = Self { binary, nodes: Vec::new(), endpoints: Vec::new(), plan, first_port };
        regions.iter().try_for_each(|name| all.start_region(name.clone()))?;
        Ok(all)
    }

    /// Starts one more region, which waits for an invitation. Returns its gossip addresses.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_guest(&mut self, name: RegionName) -> anyhow::Result<Vec<String>> {
        let at = self.endpoints.len();
        let nodes = 0..self.plan.members(0).len();
        self.plan.add(name.as_str(), nodes.map(|node| addresses(self.first_port, at, node)));
        self.plan.common.guest = true;
        self.start_region(name)?;
        Ok(self.plan.members(at).iter().map(|node| node.gossip.clone()).collect())
    }

    /// Starts one more node for the first region, and names it in the configuration of the first node. It waits for
    /// `anabranch members`. Returns its process and the address of its API.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_joiner(&self) -> anyhow::Result<(Process, String)> {
        let mut config = Config::read(&self.plan.file(0, 0))?;
        let place = config.nodes.len();
        let [api, raft, gossip] = addresses(self.first_port, 0, place).map(|it| it.to_string());
        let address = format!("http://{api}");
        let id = place as u64 + 1;
        config.nodes.push(Member { id, api, raft, gossip });
        fs::write(self.plan.file(0, 0), short_toml(&config)?)?;
        let file = self.plan.file(0, place);
        let config = Config { node: id, join: true, data_dir: file.with_extension(""), ..config };
        fs::write(file, short_toml(&config)?)?;
        Ok((start(&self.binary, &config.data_dir)?, address))
    }

    /// Starts the next region of the plan.
    fn start_region(&mut self, region: RegionName) -> anyhow::Result<()> {
        let at = self.endpoints.len();
        for config in self.plan.install(at)? {
            let data = config.data_dir;
            self.nodes.push(Node { process: Some(start(&self.binary, &data)?), data });
        }
        let nodes = self.plan.members(at).iter().map(|node| format!("http://{}", node.api));
        self.endpoints.push(Endpoints { region, nodes: nodes.collect(), login: None });
        Ok(())
    }

    /// Returns the path of the nodes' binary.
    pub fn binary(&self) -> &Path {
        &self.binary
    }
    /// Returns the addresses of each region.
    pub fn endpoints(&self) -> &[Endpoints] {
        &self.endpoints
    }

    /// Returns the processor time of all nodes so far.
    ///
    /// # Errors
    /// A node has ended.
    pub fn cpu(&self) -> anyhow::Result<Duration> {
        self.pids()?.iter().map(|id| cpu::used_by(&id.to_string())).sum()
    }
    /// Returns the number of bytes that all nodes hold in memory.
    ///
    /// # Errors
    /// A node has ended.
    pub fn resident(&self) -> anyhow::Result<u64> {
        self.pids()?.iter().map(|id| cpu::resident(&id.to_string())).sum()
    }

    /// Returns the number of bytes in memory that are the nodes' own, without the kernel's cache of files.
    ///
    /// # Errors
    /// A node has ended.
    pub fn anonymous(&self) -> anyhow::Result<u64> {
        self.pids()?.iter().map(|id| cpu::anonymous(&id.to_string())).sum()
    }

    /// Returns the data folder of a node.
    ///
    /// # Errors
    /// There is no such node.
    pub fn data(&self, place: Place) -> anyhow::Result<&Path> {
        Ok(&self.nodes[self.at(place)?].data)
    }
    /// Kills a node with SIGKILL, and waits until it has ended. This is like a power cut, except that the
    /// disk keeps its cache.
    ///
    /// # Errors
    /// There is no such node, or it had already ended.
    pub async fn kill(&mut self, place: Place) -> anyhow::Result<()> {
        let at = self.at(place)?;
        let mut process = self.nodes[at].process.take().context("the node has ended")?;
        ensure!(process.0.try_wait()?.is_none(), "the node at {place:?} had ended by itself");
        process.kill().await.with_context(|| format!("kill the node at {place:?}"))
    }
    /// Stops a node in an orderly way, and waits until it has ended.
    ///
    /// # Errors
    /// There is no such node, or it fails.
    pub async fn stop(&mut self, place: Place) -> anyhow::Result<()> {
        let at = self.at(place)?;
        let mut process = self.nodes[at].process.take().context("the node has ended")?;
        process.signal(Signal::TERM)?;
        let status = process.ended().await?;
        ensure!(status.success(), "the node at {place:?} ended with {status}");
        Ok(())
    }
    /// Starts a killed node with the data on its disk.
    ///
    /// # Errors
    /// There is no such node, or no process can be started.
    pub fn start_again(&mut self, place: Place) -> anyhow::Result<()> {
        let at = self.at(place)?;
        let node = &mut self.nodes[at];
        ensure!(node.process.is_none(), "the node at {place:?} is still running");
        node.process = Some(start(&self.binary, &node.data)?);
        Ok(())
    }

    /// Returns the places of a region's nodes.
    pub fn places(&self, region: usize) -> Vec<Place> {
        (0..self.endpoints[region].nodes.len()).map(|node| Place { region, node }).collect()
    }

    /// Replaces a text in the configurations of a region. Each node reads it at its next start.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn reconfigure(&self, region: usize, old: &str, new: &str) -> anyhow::Result<()> {
        for place in self.places(region) {
            let config = self.data(place)?.with_extension("toml");
            fs::write(&config, fs::read_to_string(&config)?.replace(old, new))?;
        }
        Ok(())
    }

    /// Changes the configuration of a node. It reads that at its next start.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn edit(&self, place: Place, edit: impl FnOnce(&mut Config)) -> anyhow::Result<()> {
        let file = self.data(place)?.with_extension("toml");
        let mut config = Config::read(&file)?;
        edit(&mut config);
        Ok(fs::write(file, short_toml(&config)?)?)
    }

    /// Puts proxies between two regions, and restarts both. The proxies work until the result is dropped.
    ///
    /// # Errors
    /// A socket, file or process cannot be created.
    pub async fn insert_proxies(&mut self, one: usize, other: usize) -> anyhow::Result<Links> {
        let mut links = Links::new(Duration::ZERO);
        for (from, to) in [(one, other), (other, one)] {
            let gossip = |at: &Place| addresses(self.first_port, to, at.node)[2];
            let direct: Vec<_> = self.places(to).iter().map(gossip).collect();
            links.add(from, to, &direct).await?;
            for (old, new) in direct.iter().zip(links.addresses(from, to)) {
                self.reconfigure(from, &old.to_string(), &new.to_string())?;
            }
            for place in self.places(from) {
                self.kill(place).await?;
                self.start_again(place)?;
            }
        }
        Ok(links)
    }

    fn at(&self, place: Place) -> anyhow::Result<usize> {
        let Place { region, node } = place;
        let each = self.nodes.len() / self.endpoints.len().max(1);
        let there = region < self.endpoints.len() && node < each;
        ensure!(
            there,
            "there is no node at {place:?}, only {} regions of {each} nodes",
            self.endpoints.len()
        );
        Ok(region * each + node)
    }

    /// Returns the ids of the nodes' processes, in the order of the nodes.
    ///
    /// # Errors
    /// A node has already ended and was waited for.
    pub fn pids(&self) -> anyhow::Result<Vec<u32>> {
        let id = |node: &Node| Ok(node.process.as_ref().context("a node has ended")?.0.id());
        self.nodes.iter().map(id).collect()
    }

    /// Returns the id of the first node's process, unless it has ended. Other nodes may be down.
    pub fn first_pid(&self) -> Option<u32> {
        Some(self.nodes.first()?.process.as_ref()?.0.id())
    }
}

/// Returns the addresses of a node for the API, Raft and gossip.
fn addresses(first_port: u16, region: usize, node: usize) -> [SocketAddr; 3] {
    let api = first_port + region as u16 * REGION_PORTS + node as u16 + 1;
    [api, api + 100, api + 200].map(|port| (Ipv4Addr::LOCALHOST, port).into())
}

/// Starts the node with this data folder, which may not exist yet.
fn start(binary: &Path, data: &Path) -> anyhow::Result<Process> {
    let mut command = logged(binary, &data.with_extension("log"))?;
    Process::serve(command.env("ANABRANCH_LOG_LEVEL", "warn"), &data.with_extension("toml"), None)
}
