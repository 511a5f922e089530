//! Regions under load. Their nodes are separate processes, run in this process like those of the demo, or
//! were already running.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_cli::demo::cluster::{Cluster, Endpoints, Plan};
use anabranch_cli::demo::wan::Map;
use anabranch_client::Client;
use anabranch_core::RegionName;
use anyhow::{Context as _, bail, ensure};
use tokio::net::TcpSocket;
use tokio::time::Instant;
use tonic::transport::Uri;

use crate::cpu;
use crate::processes::{self, Launch, Place, Processes};

const REGIONS: [&str; 5] = ["eu", "us", "asia", "africa", "oceania"];
/// First port for nodes in this process. A demo may run at the same time.
const FIRST_PORT: u16 = 18_100;
/// Longest time until a started region accepts its first write.
const READY_WITHIN: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Regions to write to.
pub struct Target {
    nodes: Nodes,
    endpoints: Vec<Endpoints>,
}

enum Nodes {
    /// Nodes that run as separate processes.
    Apart(Processes),
    /// Nodes that run in this process.
    Here(Cluster),
    /// Nodes that were already running.
    Given,
}

/// Processor time used so far.
#[derive(Debug, Clone, Copy, Default)]
pub struct Used {
    /// Time of this process: the clients, and also the nodes if they run in this process.
    pub here: Duration,
    /// Time of the nodes' own processes, or zero if there are none that can be measured.
    pub nodes: Duration,
}

impl std::ops::Sub for Used {
    type Output = Self;
    fn sub(self, before: Self) -> Self {
        Self { here: self.here - before.here, nodes: self.nodes - before.nodes }
    }
}

impl Used {
    /// Divides the times by a number of events.
    pub fn each(self, events: u64) -> CpuUs {
        let us = |time: Duration| time.as_secs_f64() * 1e6 / events as f64;
        CpuUs { here: us(self.here), nodes: us(self.nodes) }
    }
}

/// Processor microseconds for each event, split like [`Used`].
#[derive(Debug, Clone, Copy)]
pub struct CpuUs {
    /// Microseconds of this process.
    pub here: f64,
    /// Microseconds of the nodes' own processes.
    pub nodes: f64,
}

impl std::fmt::Display for CpuUs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.1} + {:.1}", self.nodes, self.here)
    }
}

fn names(regions: usize) -> anyhow::Result<Vec<RegionName>> {
    let names = REGIONS.get(..regions).context("1 to 5 regions can be started")?;
    Ok(names.iter().map(|name| RegionName::new(name)).collect::<Result<_, _>>()?)
}

impl Target {
    /// Starts `regions` regions with `nodes` nodes each below `folder`. Each node is a process.
    ///
    /// # Errors
    /// The nodes do not start.
    pub fn start(regions: usize, nodes: u16, folder: &Path) -> anyhow::Result<Self> {
        Self::start_at(regions, nodes, folder, processes::FIRST_PORT)
    }

    /// Starts the nodes as separate processes, with ports from `first_port` on.
    ///
    /// # Errors
    /// The nodes do not start.
    pub fn start_at(
        regions: usize,
        nodes: u16,
        folder: &Path,
        first_port: u16,
    ) -> anyhow::Result<Self> {
        Self::launch(regions, nodes, folder, Launch { first_port, ..Launch::default() })
    }

    /// Does the same as [`start`](Self::start), with several shards.
    ///
    /// # Errors
    /// The nodes do not start.
    pub fn start_with_shards(
        regions: usize,
        nodes: u16,
        shards: u16,
        folder: &Path,
    ) -> anyhow::Result<Self> {
        let mut launch = Launch::default();
        launch.common.shards = shards;
        Self::launch(regions, nodes, folder, launch)
    }

    /// Does the same as [`start`](Self::start), with another binary or other settings.
    ///
    /// # Errors
    /// The nodes do not start.
    pub fn launch(
        regions: usize,
        nodes: u16,
        folder: &Path,
        launch: Launch,
    ) -> anyhow::Result<Self> {
        let processes = Processes::start(&names(regions)?, nodes, folder, launch)?;
        Ok(Self { endpoints: processes.endpoints().to_vec(), nodes: Nodes::Apart(processes) })
    }

    /// Starts the nodes in this process.
    ///
    /// # Errors
    /// The nodes do not start.
    pub async fn here(regions: usize, nodes: u16, folder: PathBuf) -> anyhow::Result<Self> {
        Self::here_at(regions, nodes, folder, FIRST_PORT).await
    }

    /// Starts the nodes in this process, with ports from `port` on.
    ///
    /// # Errors
    /// The nodes do not start.
    pub async fn here_at(
        regions: usize,
        nodes: u16,
        folder: PathBuf,
        port: u16,
    ) -> anyhow::Result<Self> {
        let map = Map::of_regions(names(regions)?, None)?;
        let cluster = Cluster::start(&Plan {
            map,
            nodes,
            shards: 1,
            folder,
            port,
            has_kafka: false,
            has_master_key: false,
            has_login: false,
        })
        .await?;
        let endpoints = cluster.endpoints();
        Ok(Self { nodes: Nodes::Here(cluster), endpoints })
    }

    /// Uses regions that are already running. `addresses` has one node of each. Asks each node for the name
    /// of its region.
    ///
    /// # Errors
    /// A node does not answer, or two nodes belong to the same region.
    pub async fn given(addresses: &[String]) -> anyhow::Result<Self> {
        let mut endpoints: Vec<Endpoints> = Vec::new();
        for address in addresses {
            let client = Client::builder().region("given", [address.clone()]).build()?;
            let status = client.status().await.with_context(|| format!("ask {address}"))?;
            let region = RegionName::new(&status.region)?;
            ensure!(
                endpoints.iter().all(|known| known.region != region),
                "{address} is in region {region} like another endpoint; give one for each region"
            );
            endpoints.push(Endpoints { region, nodes: vec![address.clone()], login: None });
        }
        Ok(Self { nodes: Nodes::Given, endpoints })
    }

    /// Returns true if nothing else writes to these regions.
    pub fn is_own(&self) -> bool {
        !matches!(self.nodes, Nodes::Given)
    }
    /// Returns the processor time so far.
    ///
    /// # Errors
    /// A node has ended.
    pub fn used(&self) -> anyhow::Result<Used> {
        let nodes = match &self.nodes {
            Nodes::Apart(processes) => processes.cpu()?,
            Nodes::Here(_) | Nodes::Given => Duration::ZERO,
        };
        Ok(Used { here: cpu::used()?, nodes })
    }
    /// Returns the number of bytes that the nodes hold in memory. If the nodes run in this process, this is
    /// the memory of the whole process.
    ///
    /// # Errors
    /// A node has ended.
    pub fn resident(&self) -> anyhow::Result<u64> {
        match &self.nodes {
            Nodes::Apart(processes) => processes.resident(),
            Nodes::Here(_) | Nodes::Given => cpu::resident("self"),
        }
    }

    /// Returns the nodes as processes, for example to kill one.
    ///
    /// # Errors
    /// The nodes are not separate processes.
    pub fn processes(&mut self) -> anyhow::Result<&mut Processes> {
        match &mut self.nodes {
            Nodes::Apart(processes) => Ok(processes),
            Nodes::Here(_) | Nodes::Given => {
                bail!("the nodes are not separate processes that were started here")
            }
        }
    }

    /// Returns the id of the first node's process, if it runs as a separate one.
    pub fn first_pid(&self) -> Option<u32> {
        match &self.nodes {
            Nodes::Apart(processes) => processes.first_pid(),
            Nodes::Here(_) | Nodes::Given => None,
        }
    }

    /// Returns the ids of the nodes' processes, or none if the nodes are not separate processes.
    ///
    /// # Errors
    /// A node has ended.
    pub fn pids(&self) -> anyhow::Result<Vec<u32>> {
        match &self.nodes {
            Nodes::Apart(processes) => processes.pids(),
            Nodes::Here(_) | Nodes::Given => Ok(Vec::new()),
        }
    }

    /// Returns the number of regions.
    pub fn regions(&self) -> usize {
        self.endpoints.len()
    }

    /// Returns a client of a region, with its own connection.
    ///
    /// # Errors
    /// The address is not valid.
    pub fn client(&self, region: usize) -> anyhow::Result<Client> {
        self.endpoints[region].client()
    }

    /// Returns a client of the first region that connects from 127.0.0.`host`. Nodes count each address as
    /// one caller. The nodes must be on this machine.
    ///
    /// # Errors
    /// The address of a node is not valid.
    pub fn client_from(&self, host: u8) -> anyhow::Result<Client> {
        let dial = move |node: Uri| async move {
            let socket = TcpSocket::new_v4()?;
            socket.set_nodelay(true)?;
            socket.bind(([127, 0, 0, host], 0).into())?;
            socket.connect((Ipv4Addr::LOCALHOST, node.port_u16().unwrap_or(80)).into()).await
        };
        let Endpoints { region, nodes, .. } = &self.endpoints[0];
        Ok(Client::builder().region(region.as_str(), nodes).connector(dial).build()?)
    }

    /// Returns a client that asks only this node, with its own connection.
    ///
    /// # Errors
    /// There is no such node.
    pub fn client_of(&self, place: Place) -> anyhow::Result<Client> {
        let site = self.endpoints.get(place.region).with_context(|| format!("{place:?}"))?;
        let node = site.nodes.get(place.node).with_context(|| format!("{place:?}"))?;
        Ok(Client::builder().region(site.region.as_str(), [node.clone()]).build()?)
    }

    /// Waits until every region accepts a write, and all of these writes are everywhere. Returns the number
    /// of events.
    ///
    /// # Errors
    /// A region does not accept a write in time.
    pub async fn ready(&self) -> anyhow::Result<u64> {
        for region in 0..self.regions() {
            let append = self.client(region)?.append("ready-1", anabranch_client::event("Ready"));
            let name = &self.endpoints[region].region;
            append.timeout(READY_WITHIN).await.with_context(|| format!("first write in {name}"))?;
        }
        self.settled(0, READY_WITHIN).await
    }

    /// Waits until all nodes hold the same events, at least `least` of them, and all are final. Returns the
    /// number of events. Every node is asked, because a follower may be behind its leader.
    ///
    /// # Errors
    /// The nodes do not agree in time.
    pub async fn settled(&self, least: u64, within: Duration) -> anyhow::Result<u64> {
        let give_up = Instant::now() + within;
        let node_of = |region: &str, node: &String| -> anyhow::Result<Client> {
            Ok(Client::builder().region(region, [node.clone()]).build()?)
        };
        let each = |site: &Endpoints| -> Vec<anyhow::Result<Client>> {
            site.nodes.iter().map(|node| node_of(site.region.as_str(), node)).collect()
        };
        let nodes = self.endpoints.iter().flat_map(each).collect::<anyhow::Result<Vec<_>>>()?;
        loop {
            let mut seen = Vec::new();
            for node in &nodes {
                let status = node.status().await?;
                seen.push((status.position, status.global_position));
            }
            let (position, _) = seen[0];
            if position >= least && seen.iter().all(|at| *at == (position, position)) {
                return Ok(position);
            }
            if Instant::now() > give_up {
                bail!("after {within:?} the nodes are at (regional, global) {seen:?}");
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Stops the nodes that were started here.
    pub async fn end(self) {
        if let Nodes::Here(cluster) = self.nodes {
            cluster.drain().await;
        }
    }
}

/// Creates a new folder for the nodes' data below `parent`. It is removed when the value is dropped.
///
/// # Errors
/// The folder cannot be created.
pub fn scratch(parent: Option<&Path>) -> anyhow::Result<tempfile::TempDir> {
    let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
    let made = tempfile::Builder::new().prefix("anabranch-bench-").tempdir_in(&parent);
    made.with_context(|| format!("make a folder in {}", parent.display()))
}
