//! Addresses, certificates and configuration files of the nodes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use anabranch_core::RegionName;
use anabranch_gossip::DevCa;
use anyhow::{Context, bail};

use super::{NODES, NodeAt, REGIONS, all_places, node_name};
use crate::proxy::{Addresses, Links, Wires};

/// Ports for the nodes. They are below the ports that the system gives to outgoing connections. Otherwise
/// such a connection could occupy a node's port while the node is down.
const PORTS: std::ops::Range<u16> = 17_000..32_000;

/// Addresses where a node listens.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeAddresses {
    pub(super) inside: Addresses,
    pub(super) gossip: SocketAddr,
}

impl NodeAddresses {
    pub(super) fn api_url(&self) -> String {
        format!("http://{}", self.inside.api)
    }
}

/// Addresses of all nodes.
#[derive(Debug)]
pub(super) struct Layout {
    nodes: BTreeMap<NodeAt, NodeAddresses>,
}

impl Layout {
    /// Finds free ports for every node. The search starts at a port that depends on the process id, so that
    /// two runs at the same time find different ports.
    pub(super) fn choose() -> anyhow::Result<Self> {
        let room = u32::from(PORTS.end - PORTS.start);
        let begin = PORTS.start + (std::process::id().wrapping_mul(97) % room) as u16;
        let mut ports = (begin..PORTS.end).chain(PORTS.start..begin).filter(|port| is_free(*port));
        let mut next = || match ports.next() {
            Some(port) => Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
            None => bail!("there are not enough free ports in {PORTS:?}"),
        };
        let mut nodes = BTreeMap::new();
        for at in all_places() {
            let inside = Addresses { api: next()?, raft: next()? };
            nodes.insert(at, NodeAddresses { inside, gossip: next()? });
        }
        Ok(Self { nodes })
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

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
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
    folder: PathBuf,
    pub(super) layout: Layout,
    /// Connections of the node in each place: the address that it wants to reach, and the proxy that it must
    /// use.
    routes: BTreeMap<NodeAt, Vec<(SocketAddr, SocketAddr)>>,
    /// Gossip addresses of the nodes of one region, as another region sees them.
    gossip: BTreeMap<(usize, usize), Vec<SocketAddr>>,
    /// Region that joins later. The configurations of the other regions do not name it.
    guest: Option<usize>,
}

impl Papers {
    /// Creates a certificate for every place.
    pub(super) fn new(
        folder: &Path,
        layout: Layout,
        links: &Links,
        wires: &Wires,
        guest: Option<usize>,
    ) -> anyhow::Result<Self> {
        let ca = DevCa::generate()?;
        let authority = folder.join("ca.pem");
        fs::write(&authority, ca.cert_pem()).context("write the authority's certificate")?;
        for at in all_places() {
            let name = node_name(at);
            let cert = folder.join(format!("{name}.pem"));
            let key = folder.join(format!("{name}-key.pem"));
            ca.issue(&RegionName::new(REGIONS[at.0])?, &[])?.write(&cert, &key)?;
        }
        let routes = all_places().map(|at| (at, wires.routes(at).collect())).collect();
        let pairs = (0..REGIONS.len())
            .flat_map(|from| others(from).map(move |to| (from, to)))
            .map(|(from, to)| ((from, to), links.addresses(from, to)));
        Ok(Self { folder: folder.to_owned(), layout, routes, gossip: pairs.collect(), guest })
    }

    /// Returns the configuration file of a place.
    pub(super) fn file(&self, at: NodeAt) -> PathBuf {
        self.folder.join(format!("{}.toml", node_name(at)))
    }

    /// Writes the configurations of the nodes that a region has now, in the order of their places.
    pub(super) fn write(&self, region: usize, roles: &[Role]) -> anyhow::Result<()> {
        for node in 0..NODES {
            let at = (region, node);
            fs::write(self.file(at), self.toml(at, roles)).context("write a configuration")?;
        }
        Ok(())
    }

    /// Returns the configuration of a node. Segments are small, so that even a short run fills more than one.
    fn toml(&self, at: NodeAt, roles: &[Role]) -> String {
        let name = node_name(at);
        let region = REGIONS[at.0];
        let Role { id, data, joined } = &roles[at.1];
        let folder = self.folder.display();
        let data = data.display();
        let guest = self.guest == Some(at.0);
        let mut toml = format!(
            "cluster = \"harness\"\nregion = \"{region}\"\nnode = {id}\njoin = {joined}\n\
             guest = {guest}\ndata-dir = \"{data}\"\n\n\
             [access]\nenabled = false\n[tls]\nca = \"{folder}/ca.pem\"\ncert = \"{folder}/{name}.pem\"\nkey = \"{folder}/{name}-key.pem\"\n\n\
             [log]\nsegment-size = \"1MiB\"\ncache-size = \"16MiB\"\n"
        );
        for (node, Role { id, .. }) in roles.iter().enumerate() {
            let NodeAddresses { inside: Addresses { api, raft }, gossip } =
                self.layout.node((at.0, node));
            let _ = write!(
                toml,
                "\n[[nodes]]\nid = {id}\napi = \"{api}\"\nraft = \"{raft}\"\ngossip = \"{gossip}\"\n"
            );
        }
        for (to, via) in &self.routes[&at] {
            let _ = write!(toml, "\n[[routes]]\nto = \"{to}\"\nvia = \"{via}\"\n");
        }
        for other in others(at.0).filter(|other| Some(*other) != self.guest) {
            let gossip: Vec<String> =
                self.gossip[&(at.0, other)].iter().map(|at| format!("\"{at}\"")).collect();
            let gossip = gossip.join(", ");
            let name = REGIONS[other];
            let _ = write!(toml, "\n[[regions]]\nname = \"{name}\"\ngossip = [{gossip}]\n");
        }
        toml
    }
}

/// Returns the numbers of the other regions.
pub(super) fn others(region: usize) -> impl Iterator<Item = usize> {
    (0..REGIONS.len()).filter(move |other| *other != region)
}
