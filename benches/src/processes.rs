//! Nodes that run as separate processes, so that their cost can be measured separately.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anabranch_cli::demo::cluster::Endpoints;
use anabranch_core::RegionName;
use anabranch_gossip::DevCa;
use anabranch_harness::cluster::{command, find_or_build};
use anabranch_harness::proxy::Links;
use anyhow::{Context as _, ensure};
use tokio::process::Child;

use crate::cpu;

/// Default for the first port of the API. The ports of Raft and gossip are 100 and 200 higher.
pub const FIRST_PORT: u16 = 17_100;
/// Distance between the ports of two regions.
const REGION_PORTS: u16 = 10;

/// Running nodes. Dropping the value kills them.
pub struct Processes {
    binary: PathBuf,
    /// Nodes, in the order of the regions and then of their numbers.
    nodes: Vec<Node>,
    endpoints: Vec<Endpoints>,
    folder: PathBuf,
    first_port: u16,
    shards: u16,
}

struct Node {
    child: Child,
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
    /// Starts `nodes` nodes in each region below `folder`. Runs the binary beside this program, and builds it
    /// if necessary.
    ///
    /// # Errors
    /// A file or process cannot be created.
    pub fn start(
        regions: &[RegionName],
        nodes: u16,
        shards: u16,
        folder: &Path,
        first_port: u16,
    ) -> anyhow::Result<Self> {
        let binary = find_or_build(None)?;
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        let mut all = Self {
            binary,
            nodes: Vec::new(),
            endpoints: Vec::new(),
            folder: folder.to_owned(),
            first_port,
            shards,
        };
        for at in (0..).take(regions.len()) {
            all.start_region(&Papers {
                regions,
                at,
                nodes,
                shards,
                folder,
                first_port,
                is_guest: false,
            })?;
        }
        Ok(all)
    }

    /// Starts one more region, which waits for an invitation. Returns its gossip addresses.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_guest(&mut self, name: RegionName) -> anyhow::Result<Vec<String>> {
        let regions: Vec<_> =
            self.endpoints.iter().map(|site| site.region.clone()).chain([name]).collect();
        let papers = Papers {
            regions: &regions,
            at: self.endpoints.len() as u16,
            nodes: self.endpoints[0].nodes.len() as u16,
            folder: &self.folder.clone(),
            first_port: self.first_port,
            shards: self.shards,
            is_guest: true,
        };
        self.start_region(&papers)?;
        Ok((1..=papers.nodes).map(|node| papers.address(papers.at, node, 2)).collect())
    }

    fn start_region(&mut self, papers: &Papers<'_>) -> anyhow::Result<()> {
        let region = papers.region();
        let ca = DevCa::load_or_generate(&papers.folder.join("ca"))?;
        ca.issue(region, &[])?.write(&papers.pem("cert"), &papers.pem("key"))?;
        for node in 1..=papers.nodes {
            let data = papers.write(node)?;
            self.nodes.push(Node { child: start(&self.binary, &data)?, data });
        }
        let nodes =
            (1..=papers.nodes).map(|node| format!("http://{}", papers.address(papers.at, node, 0)));
        self.endpoints.push(Endpoints { region: region.clone(), nodes: nodes.collect() });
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
        self.ids().map(|id| cpu::used_by(&id?)).sum()
    }
    /// Returns the number of bytes that all nodes hold in memory.
    ///
    /// # Errors
    /// A node has ended.
    pub fn resident(&self) -> anyhow::Result<u64> {
        self.ids().map(|id| cpu::resident(&id?)).sum()
    }

    /// Returns the number of bytes in memory that are the nodes' own, without the kernel's cache of files.
    ///
    /// # Errors
    /// A node has ended.
    pub fn anonymous(&self) -> anyhow::Result<u64> {
        self.ids().map(|id| cpu::anonymous(&id?)).sum()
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
        let child = &mut self.nodes[at].child;
        ensure!(child.try_wait()?.is_none(), "the node at {place:?} had ended by itself");
        child.kill().await.with_context(|| format!("kill the node at {place:?}"))
    }
    /// Starts a killed node with the data on its disk.
    ///
    /// # Errors
    /// There is no such node, or no process can be started.
    pub fn start_again(&mut self, place: Place) -> anyhow::Result<()> {
        let at = self.at(place)?;
        let node = &mut self.nodes[at];
        ensure!(node.child.id().is_none(), "the node at {place:?} is still running");
        node.child = start(&self.binary, &node.data)?;
        Ok(())
    }

    /// Waits until a node ends by itself, and returns its log.
    ///
    /// # Errors
    /// There is no such node, or its log cannot be read.
    pub async fn ended(&mut self, place: Place) -> anyhow::Result<String> {
        let at = self.at(place)?;
        self.nodes[at].child.wait().await?;
        Ok(fs::read_to_string(self.nodes[at].data.with_extension("log"))?)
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

    /// Puts proxies between two regions, and restarts both. The proxies work until the result is dropped.
    ///
    /// # Errors
    /// A socket, file or process cannot be created.
    pub async fn insert_proxies(&mut self, one: usize, other: usize) -> anyhow::Result<Links> {
        let mut links = Links::new(Duration::ZERO);
        for (from, to) in [(one, other), (other, one)] {
            let gossip = |at: &Place| address(self.first_port, to as u16, at.node as u16 + 1, 2);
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
        self.nodes.iter().map(|node| node.child.id().context("a node has ended")).collect()
    }

    fn ids(&self) -> impl Iterator<Item = anyhow::Result<String>> + '_ {
        let id = |node: &Node| Ok(node.child.id().context("a node has ended")?.to_string());
        self.nodes.iter().map(id)
    }
}

/// Returns an address of a node. `kind` is 0 for the API, 1 for Raft, and 2 for gossip.
fn address(first_port: u16, region: u16, node: u16, kind: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, first_port + kind * 100 + region * REGION_PORTS + node).into()
}

/// Starts the node with this data folder, which may not exist yet.
fn start(binary: &Path, data: &Path) -> anyhow::Result<Child> {
    let config = data.with_extension("toml");
    let log = data.with_extension("log");
    let mut command = command(binary, &log)?;
    command.args(["serve", "--log-level", "warn", "--config"]).arg(config);
    command.spawn().with_context(|| format!("start {}", binary.display()))
}

/// Kills the nodes and waits until they have ended, so that their ports are free for the next nodes.
impl Drop for Processes {
    fn drop(&mut self) {
        const WITHIN: Duration = Duration::from_secs(5);
        let give_up = Instant::now() + WITHIN;
        for node in &mut self.nodes {
            let _ = node.child.start_kill();
        }
        for node in &mut self.nodes {
            while matches!(node.child.try_wait(), Ok(None)) && Instant::now() < give_up {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }
}

/// Writer of the configurations for the nodes of a region.
struct Papers<'a> {
    regions: &'a [RegionName],
    at: u16,
    nodes: u16,
    shards: u16,
    folder: &'a Path,
    first_port: u16,
    is_guest: bool,
}

impl Papers<'_> {
    fn region(&self) -> &RegionName {
        &self.regions[usize::from(self.at)]
    }
    fn address(&self, region: u16, node: u16, kind: u16) -> String {
        address(self.first_port, region, node, kind).to_string()
    }
    fn pem(&self, what: &str) -> PathBuf {
        self.folder.join(format!("{}-{what}.pem", self.region()))
    }

    /// Writes the configuration of a node, and returns its data folder.
    fn write(&self, node: u16) -> anyhow::Result<PathBuf> {
        let data = self.folder.join(format!("{}-{node}", self.region()));
        let config = data.with_extension("toml");
        fs::write(config, self.toml(node, &data)).context("write a configuration")?;
        Ok(data)
    }

    fn toml(&self, node: u16, data: &Path) -> String {
        let region = self.region();
        let data = data.display();
        let [cert, key] = ["cert", "key"].map(|what| self.pem(what).display().to_string());
        let ca = self.folder.join("ca/ca.pem").display().to_string();
        let mut toml = format!(
            "cluster = \"bench\"\nregion = \"{region}\"\nnode = {node}\ndata-dir = \"{data}\"\n\n\
             [access]\nenabled = false\n[tls]\nca = \"{ca}\"\ncert = \"{cert}\"\nkey = \"{key}\"\n"
        );
        toml.insert_str(0, &format!("shards = {}\n", self.shards));
        if self.is_guest {
            toml.insert_str(0, "guest = true\n");
        }
        for id in 1..=self.nodes {
            let [api, raft, gossip] = [0, 1, 2].map(|kind| self.address(self.at, id, kind));
            let _ = write!(
                toml,
                "\n[[nodes]]\nid = {id}\napi = \"{api}\"\nraft = \"{raft}\"\ngossip = \"{gossip}\"\n"
            );
        }
        for (other, name) in (0..).zip(self.regions).filter(|(other, _)| *other != self.at) {
            let gossip = (1..=self.nodes).map(|id| format!("\"{}\"", self.address(other, id, 2)));
            let gossip = gossip.collect::<Vec<_>>().join(", ");
            let _ = write!(toml, "\n[[regions]]\nname = \"{name}\"\ngossip = [{gossip}]\n");
        }
        toml
    }
}
