//! Several regions with several nodes each, in this process. Sockets, folders and certificates are real.
//!
//! Each node starts in the same way as with `anabranch serve`. Only the UDP socket differs: it can delay
//! and drop packets between regions.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{Builder, Client};
use anabranch_core::RegionName;
use anabranch_gossip::{Cut, LinkRules, ShapedUdp, SystemResolver, WallClock};
use anabranch_local::Running;
use anyhow::{Context as _, anyhow, ensure};

use super::login::{MASTER_KEY, secret};
use super::wan::Map;
use anabranch_server::config::{Access, Config, Raft, Span, Tls};
use anabranch_server::node::Environment;

/// Distance between the first ports of two regions.
const REGION_PORTS: u16 = 100;
/// Distance between the first ports of two nodes of a region.
const NODE_PORTS: u16 = 10;
/// End of the ports that are searched. From here on, systems assign ports to outgoing connections.
const PORT_END: u16 = 32_000;
/// Time that a single node has to answer before it counts as silent.
const NODE_ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// Folder of the certificates and their authority, within the folder of the cluster.
const AUTHORITY: &str = "certs";
const LOCALHOST: [u8; 4] = [127, 0, 0, 1];

/// Settings for a cluster.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Regions and the delays between them.
    pub map: Map,
    /// Number of nodes in each region, at most 9.
    pub nodes: u16,
    /// Number of shards of each region.
    pub shards: u16,
    /// Folder for all data of the nodes.
    pub folder: PathBuf,
    /// First port of the cluster.
    pub port: u16,
    /// True to serve Kafka's clients too.
    pub has_kafka: bool,
    /// True to give the nodes a master key.
    pub has_master_key: bool,
    /// True to turn TLS and access control on.
    pub has_login: bool,
}

/// gRPC addresses of a region's nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    /// Name of the region.
    pub region: RegionName,
    /// Address `http://host:port` of each node, sorted by node number. With access control, it has `https`.
    pub nodes: Vec<String>,
    /// Files with which the region itself logs in, if access control is on.
    pub login: Option<Tls>,
}

impl Endpoints {
    /// Returns a client of the region.
    ///
    /// # Errors
    /// If an address is not valid.
    pub fn client(&self) -> anyhow::Result<Client> {
        Ok(self.builder(&self.nodes)?.build()?)
    }
    /// Returns one client for each node, sorted by node number. Each client asks only its own node.
    ///
    /// These clients give up early, since a question to a node is cheap and is repeated anyway.
    ///
    /// # Errors
    /// If an address is not valid.
    pub fn clients_of_nodes(&self) -> anyhow::Result<Vec<Client>> {
        let client = |node| Ok(self.builder(node)?.timeout(NODE_ANSWERS_WITHIN).build()?);
        self.nodes.chunks(1).map(client).collect()
    }

    fn builder(&self, nodes: &[String]) -> anyhow::Result<Builder> {
        let builder = Client::builder().region(self.region.as_str(), nodes);
        let Some(Tls { ca, cert, key, .. }) = &self.login else { return Ok(builder) };
        let read = crate::input::read;
        Ok(builder.ca_pem(read(ca)?).identity_pem(read(cert)?, read(key)?))
    }
}

/// Place for a node, which may be running or not.
struct Seat {
    config: Config,
    gossip: SocketAddr,
    rules: LinkRules,
    node: Option<Running>,
}

struct Site {
    region: RegionName,
    seats: Vec<Seat>,
}

/// Running regions.
pub struct Cluster {
    sites: Vec<Site>,
    /// Sockets that keep other demos away from the ports, including those of nodes that are down.
    claims: Vec<TcpListener>,
    folder: PathBuf,
}

impl Cluster {
    /// Starts every node of every region, in an empty folder. Takes the first range of free ports from the
    /// plan's port on.
    ///
    /// # Errors
    /// If the folder is in use, no ports are free, or a node does not start.
    pub async fn start(plan: &Plan) -> anyhow::Result<Self> {
        ensure_empty(&plan.folder)?;
        Self::start_at(plan, Ports::find(plan)?).await
    }

    /// Starts every node at exactly the plan's ports. Continues with the events of an earlier start in the
    /// same folder.
    ///
    /// # Errors
    /// If a port is in use, the folder holds something else, or a node does not start.
    pub async fn open(plan: &Plan) -> anyhow::Result<Self> {
        if !plan.folder.join(AUTHORITY).exists() {
            ensure_empty(&plan.folder)?;
        }
        Ports::span(plan)?;
        let ports = Ports::claim(plan.port, plan).map_err(|port| {
            anyhow!(
                "port {port} is in use; stop what runs there, or choose other ports with --port"
            )
        })?;
        Self::start_at(plan, ports).await
    }

    async fn start_at(plan: &Plan, ports: Ports) -> anyhow::Result<Self> {
        ensure!((1..=9).contains(&plan.nodes), "a region has 1 to 9 nodes, not {}", plan.nodes);
        let folder = std::path::absolute(&plan.folder)?;
        let sites = sites(plan, &folder, &ports)?;
        let mut cluster = Self { sites, claims: ports.claims, folder };
        cluster.lengthen_cables(&plan.map);
        for region in 0..cluster.sites.len() {
            cluster.start_region(region).await?;
        }
        Ok(cluster)
    }

    /// Returns the addresses of each region.
    pub fn endpoints(&self) -> Vec<Endpoints> {
        let scheme = self.scheme();
        let of = |site: &Site| Endpoints {
            region: site.region.clone(),
            nodes: site.seats.iter().map(|seat| format!("{scheme}://{}", seat.api())).collect(),
            login: self.has_login().then(|| site.seats[0].config.tls.clone()),
        };
        self.sites.iter().map(of).collect()
    }

    /// Returns true if access control is on.
    pub fn has_login(&self) -> bool {
        self.sites[0].seats[0].config.access.enabled
    }

    /// Returns the scheme of the addresses that clients use.
    pub fn scheme(&self) -> &'static str {
        if self.has_login() { "https" } else { "http" }
    }

    /// Returns the folder with all data.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the nodes that run.
    pub fn running(&self) -> impl Iterator<Item = &Running> {
        self.sites.iter().flat_map(|site| &site.seats).flat_map(|seat| &seat.node)
    }

    /// Returns the address of the first node's console, if it has one.
    pub fn console(&self) -> Option<&str> {
        self.sites[0].seats[0].config.listen.console.as_deref()
    }

    /// Returns the address of the HTTP API in each region.
    pub fn http(&self) -> impl Iterator<Item = (&RegionName, &str)> {
        self.sites
            .iter()
            .filter_map(|site| Some((&site.region, site.seats[0].config.listen.http.as_deref()?)))
    }

    /// Returns the address for Kafka's clients in each region that serves them.
    pub fn brokers(&self) -> impl Iterator<Item = (&RegionName, &str)> {
        self.sites
            .iter()
            .filter_map(|site| Some((&site.region, site.seats[0].config.listen.kafka.as_deref()?)))
    }

    /// Returns the configuration file of a region's first node.
    pub fn config_file(&self, region: usize) -> PathBuf {
        self.folder.join(format!("{}-1.toml", self.sites[region].region))
    }

    /// Returns the socket on the first port of the cluster, which no node uses.
    pub fn own_port(&self) -> &TcpListener {
        &self.claims[0]
    }

    /// Waits until every running node serves clients.
    pub async fn serves(&self) {
        while !self.running().all(Running::is_healthy) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Starts a node that is down, with the data in its folder.
    ///
    /// # Errors
    /// If the node does not start.
    ///
    /// # Panics
    /// If the node is running.
    pub async fn start_node(&mut self, region: usize, place: usize) -> anyhow::Result<()> {
        let site = &mut self.sites[region];
        let seat = &mut site.seats[place];
        assert!(seat.node.is_none(), "node {} of {} is already running", place + 1, site.region);
        let config = seat.config.clone().validate()?;
        let node = Running::start(config, environment(seat.rules.clone())).await;
        let started = node.with_context(|| format!("start node {} of {}", place + 1, site.region));
        seat.node = Some(started?);
        Ok(())
    }

    /// Stops a node as if its process had been killed. It does not hand over or flush anything.
    ///
    /// # Panics
    /// If the node is not running.
    pub async fn kill_node(&mut self, region: usize, place: usize) {
        let node = self.sites[region].seats[place].node.take().expect("the node is running");
        node.kill().await;
    }

    /// Starts the nodes of a region that are down.
    ///
    /// # Errors
    /// If a node does not start.
    pub async fn start_region(&mut self, region: usize) -> anyhow::Result<()> {
        for place in 0..self.sites[region].seats.len() {
            if self.sites[region].seats[place].node.is_none() {
                self.start_node(region, place).await?;
            }
        }
        Ok(())
    }

    /// Kills a region, deletes its data, and starts it as a learner.
    ///
    /// # Errors
    /// If the data cannot be deleted, or a node does not start.
    pub async fn start_region_empty(&mut self, region: usize) -> anyhow::Result<()> {
        self.kill_region(region).await;
        for Seat { config, .. } in &mut self.sites[region].seats {
            let data = &config.data_dir;
            std::fs::remove_dir_all(data).with_context(|| format!("delete {}", data.display()))?;
            config.guest = true;
        }
        self.start_region(region).await
    }

    /// Kills the running nodes of a region, all at once.
    pub async fn kill_region(&mut self, region: usize) {
        let nodes = self.sites[region].seats.iter_mut().filter_map(|seat| seat.node.take());
        futures_util::future::join_all(nodes.map(Running::kill)).await;
    }

    /// Returns true if a node of the region runs.
    pub fn runs(&self, region: usize) -> bool {
        self.sites[region].seats.iter().any(|seat| seat.node.is_some())
    }

    /// Cuts all links between a region and the others, in both directions.
    pub fn cut_off(&self, region: usize) {
        (0..self.sites.len()).for_each(|other| self.cut(region, other));
    }

    /// Cuts the link between two regions, in both directions.
    pub fn cut(&self, region: usize, other: usize) {
        self.for_each_cable(region, other, |rules, remote| rules.cut(remote, Cut::Both));
    }

    /// Restores all links of a region.
    pub fn heal(&self, region: usize) {
        (0..self.sites.len()).for_each(|other| self.for_each_cable(region, other, LinkRules::heal));
    }

    /// Stops every node in an orderly way.
    pub async fn drain(mut self) {
        let seats = self.sites.iter_mut().flat_map(|site| &mut site.seats);
        let nodes = seats.filter_map(|seat| seat.node.take());
        futures_util::future::join_all(nodes.map(Running::drain)).await;
    }

    /// Kills every node.
    pub async fn kill(mut self) {
        let seats = self.sites.iter_mut().flat_map(|site| &mut site.seats);
        let nodes = seats.filter_map(|seat| seat.node.take());
        futures_util::future::join_all(nodes.map(Running::kill)).await;
    }

    /// Calls `act` for both ends of each cable between two regions, with the rules of one end
    /// and the address of the other.
    fn for_each_cable(&self, region: usize, other: usize, act: impl Fn(&LinkRules, SocketAddr)) {
        if region == other {
            return;
        }
        for far in &self.sites[other].seats {
            for near in &self.sites[region].seats {
                act(&near.rules, far.gossip);
                act(&far.rules, near.gossip);
            }
        }
    }

    fn lengthen_cables(&self, map: &Map) {
        for (a, site) in self.sites.iter().enumerate() {
            for (b, other) in self.sites.iter().enumerate().filter(|(b, _)| *b != a) {
                for near in &site.seats {
                    for far in &other.seats {
                        near.rules.delay(far.gossip, map.one_way(a, b));
                    }
                }
            }
        }
    }
}

impl Seat {
    fn api(&self) -> &str {
        let own = self.config.nodes.iter().find(|member| member.id == self.config.node);
        &own.expect("a configuration lists its own node").api
    }
}

fn ensure_empty(folder: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let mut held =
        std::fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))?;
    // A node of an earlier demo would be called at an address that it no longer has.
    ensure!(held.next().is_none(), "{} is not empty; name a new directory", folder.display());
    Ok(())
}

/// Range of free ports, ordered by region, node and kind. The first node of each region has the same ports as
/// in the Compose demo.
struct Ports {
    base: u16,
    /// Sockets on the first port of each region, which no node uses. The owner of this port owns all
    /// ports of the region.
    claims: Vec<TcpListener>,
}

#[derive(Clone, Copy)]
enum Kind {
    Api = 0,
    Raft = 1,
    Gossip = 2,
    Console = 3,
    Kafka = 4,
    Http = 5,
}

impl Ports {
    /// Returns the number of ports that the plan needs, if there are so many from its port on.
    fn span(plan: &Plan) -> anyhow::Result<u16> {
        let span = REGION_PORTS * u16::try_from(plan.map.regions.len())?;
        let last = u16::MAX - span;
        ensure!(
            (1..=last).contains(&plan.port),
            "port {}: the demo needs {span} ports from there on, so the port must be between 1 \
             and {last}",
            plan.port
        );
        Ok(span)
    }

    /// Finds the first range, starting at the plan's port, in which all ports are free.
    fn find(plan: &Plan) -> anyhow::Result<Self> {
        let span = Self::span(plan)?;
        let end = PORT_END.saturating_sub(span);
        let mut bases = (plan.port..=end.max(plan.port)).step_by(usize::from(span));
        let free = bases.find_map(|base| Self::claim(base, plan).ok());
        free.with_context(|| format!("no free ports were found from {} on", plan.port))
    }

    /// Claims the range from `base` on. Fails with the first port that is in use.
    fn claim(base: u16, plan: &Plan) -> Result<Self, u16> {
        let bind = |at: SocketAddr| TcpListener::bind(at).map_err(|_| at.port());
        let firsts = (base..).step_by(usize::from(REGION_PORTS)).take(plan.map.regions.len());
        let claims = firsts.map(|first| bind(SocketAddr::from((LOCALHOST, first))));
        let ports = Self { base, claims: claims.collect::<Result<_, _>>()? };
        for region in 0..plan.map.regions.len() {
            for place in 0..plan.nodes {
                for kind in [Kind::Api, Kind::Raft, Kind::Console, Kind::Http]
                    .into_iter()
                    .chain(plan.has_kafka.then_some(Kind::Kafka))
                {
                    bind(ports.at(region, kind, place))?;
                }
                let gossip = ports.at(region, Kind::Gossip, place);
                UdpSocket::bind(gossip).map_err(|_| gossip.port())?;
            }
        }
        Ok(ports)
    }

    fn at(&self, region: usize, kind: Kind, place: u16) -> SocketAddr {
        let region = u16::try_from(region).expect("few regions") * REGION_PORTS;
        let port = self.base + region + NODE_PORTS * place + kind as u16 + 1;
        SocketAddr::from((LOCALHOST, port))
    }
}

fn sites(plan: &Plan, folder: &Path, ports: &Ports) -> anyhow::Result<Vec<Site>> {
    let mut local = anabranch_local::Plan::new("demo", folder);
    local.certs = AUTHORITY.into();
    local.common.shards = plan.shards;
    local.common.raft = patient();
    for (at, region) in plan.map.regions.iter().enumerate() {
        let node =
            |place| [Kind::Api, Kind::Raft, Kind::Gossip].map(|kind| ports.at(at, kind, place));
        local.add(region.as_str(), (0..plan.nodes).map(node));
        local.certify(at, region.as_str())?;
    }
    if plan.has_master_key {
        secret(&folder.join(MASTER_KEY))?;
    }
    let mut sites = Vec::new();
    for (at, region) in plan.map.regions.iter().enumerate() {
        let mut seats = Vec::new();
        for place in 0..plan.nodes {
            let mut planned = local.config(at, place.into());
            planned.listen.console = Some(ports.at(at, Kind::Console, place).to_string());
            planned.access.enabled = plan.has_login;
            // Also without the flag, because the nodes cannot start without the key of an earlier start.
            planned.master_key_file = folder.join(MASTER_KEY).exists().then(|| MASTER_KEY.into());
            let mut config = keep(&local.file(at, place.into()), &planned)?;
            // These stay out of the file, so that `anabranch serve` opens no way to write unasked.
            config.listen.http.get_or_insert(ports.at(at, Kind::Http, place).to_string());
            config.console_appends = true;
            config.access.enabled = plan.has_login;
            if plan.has_kafka {
                config.kafka_auto_partitions = Some(1);
                config.listen.kafka = Some(ports.at(at, Kind::Kafka, place).to_string());
            }
            let gossip = ports.at(at, Kind::Gossip, place);
            seats.push(Seat { config, gossip, rules: LinkRules::new(), node: None });
        }
        sites.push(Site { region: region.clone(), seats });
    }
    Ok(sites)
}

/// Writes the configuration to a file that `anabranch serve` can use, and returns what the file says. A file of
/// an earlier start keeps the changes that its user has made. It only gains access control and the master key.
fn keep(file: &Path, planned: &Config) -> anyhow::Result<Config> {
    if !file.exists() {
        std::fs::write(file, planned.to_toml())
            .with_context(|| format!("write {}", file.display()))?;
    }
    let kept = Config::read(file)?;
    ensure!(
        kept.nodes == planned.nodes && kept.shards == planned.shards,
        "{} lists other nodes or shards; give the same --regions, --shards and --port as at the first start, or \
         name a new directory. A restored node starts with `anabranch serve`",
        file.display()
    );
    ensure!(
        !kept.access.enabled || planned.access.enabled,
        "{} turns access control on; add --login, set access.enabled = false, or start such a node with \
         `anabranch serve`",
        file.display()
    );
    let has_key = kept.master_key_file.is_some() || !kept.master_key_command.is_empty();
    let gains_key = !has_key && planned.master_key_file.is_some();
    if gains_key || kept.access.enabled != planned.access.enabled {
        let mut keys: toml::Table = crate::input::read(file)?.parse()?;
        if gains_key {
            keys.insert("master-key-file".into(), MASTER_KEY.into());
        }
        // Access control is on unless this table turns it off.
        if let Some(toml::Value::Table(access)) = keys.get_mut("access") {
            access.insert("enabled".into(), planned.access.enabled.into());
        }
        std::fs::write(file, keys.to_string())
            .with_context(|| format!("write {}", file.display()))?;
    }
    Ok(Config { access: Access::off(), ..Config::read(file)? })
}

/// Returns Raft timeouts for many nodes on few cores. A leader that is only busy must not count as dead.
fn patient() -> Raft {
    Raft {
        heartbeat: Span::millis(150),
        election_min: Span::millis(900),
        election_max: Span::millis(1_800),
    }
}

/// Returns the real clock, disk, network and randomness, with simulated links between regions.
fn environment(rules: LinkRules) -> Environment {
    let bind = move |address: SocketAddr, clock: WallClock| {
        Ok(anabranch_gossip::Environment {
            socket: Arc::new(ShapedUdp::bind(address, rules.clone())?),
            runtime: Arc::new(quinn::TokioRuntime),
            resolver: Arc::new(SystemResolver),
            clock,
        })
    };
    Environment { gossip: Arc::new(bind), ..Environment::system() }
}
