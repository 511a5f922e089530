//! Addresses, certificates and configuration files of the nodes.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anabranch_local::ports::free_address;
use anabranch_local::{Plan, short_toml};
use anabranch_server::config::{Access, Config, Log, Peer, Route, Size, Span};
use anyhow::Context;

use super::credentials::Credentials;
use super::{Cast, NODES, NodeAt, REGIONS, all_places, node_name};
use crate::proxy::{Addresses, Links, Wires};

/// Time between two scrubs. They run while faults strike, and must take nothing else for damage.
pub(crate) const SCRUB_EVERY: Span = Span::millis(5_000);

/// Addresses where a node listens.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeAddresses {
    pub(super) inside: Addresses,
    pub(super) gossip: SocketAddr,
}

impl NodeAddresses {
    pub(super) fn api_url(&self) -> String {
        format!("https://{}", self.inside.api)
    }
}

/// Addresses of all nodes.
#[derive(Debug)]
pub(super) struct Layout {
    nodes: BTreeMap<NodeAt, NodeAddresses>,
}

impl Layout {
    /// Finds free ports for every node.
    pub(super) fn choose() -> Self {
        let node = || NodeAddresses {
            inside: Addresses { api: free_address(), raft: free_address() },
            gossip: free_address(),
        };
        Self { nodes: all_places().map(|at| (at, node())).collect() }
    }
    pub(super) fn node(&self, at: NodeAt) -> NodeAddresses {
        self.nodes[&at]
    }
    pub(super) fn gossip(&self, region: usize) -> Vec<SocketAddr> {
        (0..NODES).map(|node| self.node((region, node)).gossip).collect()
    }
    pub(super) fn inside(&self, region: usize) -> [(NodeAt, Addresses); NODES] {
        std::array::from_fn(|node| ((region, node), self.node((region, node)).inside))
    }
}

/// Returns the id of the region's node number `nth`, counted from 0 over all nodes that the region has ever
/// had.
pub(super) fn node_id(region: usize, nth: u64) -> u64 {
    (region as u64 + 1) * 100 + nth + 1
}

/// Identity of a node, as in its configuration.
#[derive(Debug, Clone)]
pub(super) struct Role {
    /// Id of the node.
    pub(super) id: u64,
    /// Data folder of the node.
    pub(super) data: PathBuf,
    /// True if the node joined a region that was already running.
    pub(super) joined: bool,
}

/// Writer of the nodes' configurations and certificates.
#[derive(Debug)]
pub(super) struct Papers {
    plan: Plan,
    pub(super) layout: Layout,
    /// Connections of the node in each place: the address that it wants to reach, and the proxy that it must
    /// use.
    routes: BTreeMap<NodeAt, Vec<(SocketAddr, SocketAddr)>>,
    /// Gossip addresses of the nodes of one region, as another region sees them.
    gossip: BTreeMap<(usize, usize), Vec<SocketAddr>>,
    /// Credentials of each region.
    pub(super) credentials: Vec<Credentials>,
    cast: Cast,
}

impl Papers {
    /// Creates a certificate for every place.
    pub(super) fn new(
        folder: &Path,
        layout: Layout,
        links: &Links,
        wires: &Wires,
        cast: Cast,
    ) -> anyhow::Result<Self> {
        let mut plan = Plan::new("harness", folder);
        plan.common.access = Access::default();
        // Only sealed segments are purged. They are small, so that one fills about every second.
        plan.common.log.segment_size = Size(128 << 10);
        plan.common.log.purge_after = Span::millis(1_000);
        plan.common.log.cache_size = Some(Size::mib(16));
        // Segments are compacted and compressed, and heads go to the disk, while faults strike.
        plan.common.log.compact_every = Span::millis(500);
        plan.common.log.scrub_every = SCRUB_EVERY;
        plan.common.log.heads_cache_size = Some(Size(64 << 10));
        for (region, name) in REGIONS.iter().enumerate() {
            let nodes = (0..NODES).map(|node| layout.node((region, node)));
            plan.add(name, nodes.map(|node| [node.inside.api, node.inside.raft, node.gossip]));
        }
        all_places().try_for_each(|at| plan.certify(at.0, &node_name(at)))?;
        let read = |region| Credentials::read(folder, &plan.tls(&node_name((region, 0))));
        let credentials = (0..REGIONS.len()).map(read).collect::<Result<_, _>>()?;
        let routes = all_places().map(|at| (at, wires.routes(at).collect())).collect();
        let pairs = (0..REGIONS.len())
            .flat_map(|from| others(from).map(move |to| (from, to)))
            .map(|(from, to)| ((from, to), links.addresses(from, to)));
        Ok(Self { plan, layout, routes, gossip: pairs.collect(), credentials, cast })
    }

    /// Returns the configuration file of a place.
    pub(super) fn file(&self, at: NodeAt) -> PathBuf {
        self.plan.file(at.0, at.1)
    }

    /// Writes the configurations of the nodes that a region has now, in the order of their places.
    pub(super) fn write(&self, region: usize, roles: &[Role]) -> anyhow::Result<()> {
        for node in 0..NODES {
            let at = (region, node);
            // A node that is just starting must never read half a file.
            let new = self.file(at).with_extension("new");
            fs::write(&new, short_toml(&self.config(at, roles))?)
                .and_then(|()| fs::rename(&new, self.file(at)))
                .context("write a configuration")?;
        }
        Ok(())
    }

    /// Returns the configuration of a node, which reaches all others through proxies.
    fn config(&self, at: NodeAt, roles: &[Role]) -> Config {
        let mut planned = self.plan.config(at.0, at.1);
        planned.nodes.iter_mut().zip(roles).for_each(|(node, role)| node.id = role.id);
        let routes = self.routes[&at]
            .iter()
            .map(|(to, via)| Route { to: to.to_string(), via: via.to_string() });
        let Cast { guest, reference } = self.cast;
        let purge = reference.is_some_and(|reference| reference != at.0);
        let peers = others(at.0).filter(|other| Some(*other) != guest).map(|other| Peer {
            name: REGIONS[other].to_owned(),
            gossip: self.gossip[&(at.0, other)].iter().map(SocketAddr::to_string).collect(),
        });
        let role = &roles[at.1];
        Config {
            node: role.id,
            join: role.joined,
            guest: guest == Some(at.0),
            data_dir: role.data.clone(),
            tls: self.plan.tls(&node_name(at)),
            log: Log { purge, ..planned.log },
            routes: routes.collect(),
            regions: peers.collect(),
            ..planned
        }
    }
}

/// Returns the numbers of the other regions.
pub(super) fn others(region: usize) -> impl Iterator<Item = usize> {
    (0..REGIONS.len()).filter(move |other| *other != region)
}
