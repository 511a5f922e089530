//! Whole cluster in one thread: hosts, links, disks and clocks, and the faults that can be done to them.

mod copy;
mod cramped;
mod search;
mod seat;
mod shape;
mod sites;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use anabranch_history::checks::residency::marks::Sightings;
use anabranch_log::archive::MemoryArchive;
use anabranch_log::derived::states::MemoryStates;
use anabranch_log::disk::MemoryDisk;
use anabranch_server::config::{
    Access, Archive, Backup, Config, Listen, Log, Member, Peer, Size, Span,
};
use anyhow::Context;
use parking_lot::Mutex;
use turmoil::{Builder, Sim};

pub use seat::{Certificates, Order, Seat, keyring};
pub use shape::{NodeAt, Shape, region_name};
pub use sites::{SimSites, tls};

use crate::journal::Journal;
use crate::world::{Conditions, DiskPace, Gate, SimBackups, SimStorage, Weather, clock, seeds};
use seat::{SeatParts, master_keys};

/// Address of the backups.
pub const BACKUPS: &str = "/backups";
/// Address of the keys of subjects.
const SAVED_KEYS: &str = "s3://keys";
/// Time between two scrubs. A bit may flip while the node runs, and has to be repaired before the run ends.
const SCRUB_EVERY: Span = Span::millis(10_000);
/// Port where every node serves its clients.
pub const API_PORT: u16 = 4000;
const RAFT_PORT: u16 = 4001;
const GOSSIP_PORT: u16 = 4002;
/// Port for Kafka's clients, in the runs that have them.
pub const KAFKA_PORT: u16 = 4003;
/// Largest number of packets and segments in the sockets of a host. It is large enough that sockets never
/// fill up.
const SOCKET_ROOM: usize = 1 << 16;

/// Simulated cluster.
pub struct Cluster {
    sim: Sim<'static>,
    shape: Shape,
    seats: Vec<Vec<Arc<Seat>>>,
    clients: Vec<IpAddr>,
    /// Hosts that exist already. Delays of links to other hosts cannot be set yet.
    hosts: BTreeSet<IpAddr>,
    weather: Weather,
    journal: Journal,
    sightings: Arc<Mutex<Sightings>>,
}

impl Cluster {
    /// Creates the cluster of a seed. With `with_spare`, one region gets a spare node, if the shape allows
    /// it. Nothing has run yet when this function returns.
    ///
    /// # Errors
    /// A node refuses its configuration. That is a bug in the simulation.
    pub fn new(
        seed: u64,
        shape: Shape,
        with_spare: bool,
        journal: Journal,
    ) -> anyhow::Result<Self> {
        let sim = Builder::new()
            .rng_seed(seed)
            .epoch(UNIX_EPOCH + Duration::from_millis(clock::EPOCH_MS))
            .simulation_duration(Duration::from_secs(1_000_000))
            .tick_duration(shape.tick)
            .min_message_latency(shape.near)
            .max_message_latency(shape.near)
            .tcp_capacity(SOCKET_ROOM)
            .udp_capacity(SOCKET_ROOM)
            .build();
        let weather = Weather::new();
        let archive = Arc::default();
        let backups = SimBackups::default();
        let sightings = Arc::default();
        let mut seats = Vec::new();
        for (region, nodes) in shape.nodes.iter().enumerate() {
            let seat = |node| {
                let at = NodeAt(region, node);
                let ip = sim.lookup(at.to_string());
                let storage = storage(seed, at, shape.sync, Arc::clone(&archive), backups.clone());
                let weather = weather.clone();
                let journal = journal.clone();
                let Shape { encrypts, forgets, is_cramped, .. } = shape;
                Arc::new(Seat::new(SeatParts {
                    at,
                    ip,
                    storage,
                    seed,
                    weather,
                    journal,
                    encrypts,
                    forgets,
                    is_cramped,
                    purges: shape.purges_in(region),
                    sightings: shape.has_residency.then(|| Arc::clone(&sightings)),
                }))
            };
            let spare = usize::from(with_spare && shape.spare() == Some(region));
            let of_region: Vec<_> = (0..nodes + spare).map(seat).collect();
            of_region[*nodes..].iter().for_each(|spare| spare.sleep());
            seats.push(of_region);
        }
        let clients = (0..shape.regions()).map(|region| sim.lookup(client_name(region))).collect();
        let mut cluster = Self {
            sim,
            shape,
            seats,
            clients,
            hosts: BTreeSet::new(),
            weather,
            journal,
            sightings,
        };
        cluster.configure()?;
        cluster.start();
        Ok(cluster)
    }

    fn configure(&self) -> anyhow::Result<()> {
        for seat in self.seats.iter().flatten() {
            self.reconfigure(seat.at, self.config(seat.at))?;
            seat.sites.get_or_init(|| self.sites(&BTreeSet::new()));
        }
        Ok(())
    }

    /// Sets the configuration for the next start of a node.
    ///
    /// # Errors
    /// It is not valid.
    pub fn reconfigure(&self, at: NodeAt, config: Config) -> anyhow::Result<()> {
        self.seat(at).configure(self.validate(at, config)?);
        Ok(())
    }

    fn validate(
        &self,
        at: NodeAt,
        config: Config,
    ) -> anyhow::Result<anabranch_server::config::ValidConfig> {
        let config = config.validate().with_context(|| format!("configure {at}"))?;
        let config = config.with_master_key(self.shape.forgets.then(|| master_keys(1)));
        Ok(config.remembering(self.shape.remembered))
    }

    /// Returns the configuration with which a node begins.
    pub fn config(&self, NodeAt(region, node): NodeAt) -> Config {
        let name = region_name(region);
        let members = self.seats[region].iter().map(|seat| member(seat)).collect();
        // Only the log tells where a guest is.
        let founders = (0..self.shape.regions()).filter(|other| !self.shape.guests.contains(other));
        let others = founders.filter(|other| *other != region);
        let peer = |other: usize| Peer { name: region_name(other), gossip: self.gossip_of(other) };
        Config {
            cluster: "simulation".into(),
            shards: self.shape.shards.unwrap_or(1),
            region: name.clone(),
            node: node as u64 + 1,
            data_dir: PathBuf::from(format!("/simulated/{}", NodeAt(region, node))),
            tls: Certificates::new().of(&name),
            log: Log {
                segment_size: Size(self.shape.segment_bytes),
                reserve_size: Size(64 * 1024),
                scrub_every: SCRUB_EVERY,
                compact_every: if self.shape.deletes {
                    Span::millis(500)
                } else {
                    Log::default().compact_every
                },
                ..Log::default()
            },
            archive: self.shape.archives.then(|| Archive {
                to: "/archive".into(),
                after: Span::millis(2_000),
                cache_size: Size(256 * 1024),
            }),
            backup: self.shape.backs_up.then(|| Backup {
                to: BACKUPS.into(),
                keys_to: self.shape.forgets.then(|| SAVED_KEYS.into()),
                every: Span::millis(1_500),
                keep: Span::millis(15_000),
            }),
            // Nothing runs it: the key itself takes its place.
            master_key_command: Vec::from_iter(self.shape.forgets.then(|| "key".into())),
            listen: Listen {
                kafka: self
                    .shape
                    .speaks_kafka
                    .then(|| address(self.seats[region][node].ip, KAFKA_PORT)),
                ..Listen::default()
            },
            throttle_after: self.shape.throttle_after.map(Span),
            nodes: members,
            guest: self.shape.guests.contains(&region),
            join: node >= self.shape.nodes[region],
            bootstrap: (1..=self.shape.nodes[region] as u64).collect(),
            regions: others.map(peer).collect(),
            access: Access { enabled: self.shape.is_guarded, ..Access::default() },
            ..Config::default()
        }
    }

    /// Returns the gossip addresses of a region.
    pub fn gossip_of(&self, region: usize) -> Vec<String> {
        self.seats[region].iter().map(|seat| address(seat.ip, GOSSIP_PORT)).collect()
    }

    fn start(&mut self) {
        for seat in self.seats.iter().flatten() {
            let seat = Arc::clone(seat);
            self.hosts.insert(seat.ip);
            self.sim.host(seat.at.to_string(), move || Arc::clone(&seat).live());
        }
        self.set_distances();
    }

    /// Sets the usual delay on every link.
    pub fn set_distances(&self) {
        for one in 0..self.shape.regions() {
            for other in 0..self.shape.regions() {
                let way = if one == other { self.shape.near } else { self.shape.far[one][other] };
                self.set_delay(one, other, way);
            }
        }
    }

    /// Sets the one-way delay between the nodes and clients of two regions, in both directions.
    pub fn set_delay(&self, one: usize, other: usize, way: Duration) {
        for from in self.places(one) {
            for to in self.places(other).into_iter().filter(|to| *to != from) {
                self.sim.set_link_latency(from, to, way);
            }
        }
    }

    /// Returns the addresses of a region's nodes and of the host with its clients.
    fn places(&self, region: usize) -> Vec<IpAddr> {
        let nodes = self.seats[region].iter().map(|seat| seat.ip);
        let places = nodes.chain([self.clients[region]]);
        places.filter(|place| self.hosts.contains(place)).collect()
    }

    /// Adds the host for the clients of a region.
    pub fn client_host<F>(&mut self, region: usize, program: F)
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        self.sim.client(client_name(region), program);
        self.hosts.insert(self.clients[region]);
        self.set_distances();
    }

    /// Adds a host that is close to all regions, such as the one that reads everything at the end.
    pub fn near_host<F>(&mut self, name: &str, program: F)
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        self.sim.client(name, program);
    }

    /// Simulates one step. Returns true once all clients and the judge have ended.
    ///
    /// # Errors
    /// A client or the judge failed or panicked.
    pub fn step(&mut self) -> anyhow::Result<bool> {
        let ended = self.sim.step().map_err(|error| anyhow::anyhow!("{error}"));
        self.journal.tick(self.sim.elapsed());
        ended
    }

    /// Returns the simulated time since the beginning.
    pub fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }
    /// Returns the shape of the cluster.
    pub fn shape(&self) -> &Shape {
        &self.shape
    }
    /// Returns the seat of a node.
    pub fn seat(&self, NodeAt(region, node): NodeAt) -> &Arc<Seat> {
        &self.seats[region][node]
    }
    /// Returns all seats.
    pub fn seats(&self) -> impl Iterator<Item = &Arc<Seat>> {
        self.seats.iter().flatten()
    }
    /// Returns all nodes of a region, except a spare node that was not needed yet.
    pub fn region_nodes(&self, region: usize) -> Vec<NodeAt> {
        let awake = self.seats[region].iter().filter(|seat| !seat.is_dormant());
        awake.map(|seat| seat.at).collect()
    }
    /// Returns the spare node of a region.
    ///
    /// # Panics
    /// If the cluster was created without one.
    pub fn spare_of(&self, region: usize) -> NodeAt {
        let spare = NodeAt(region, self.shape.nodes[region]);
        assert!(self.seats[region].len() > spare.1, "the cluster has no spare node {spare}");
        spare
    }
    /// Returns these nodes as members of their Raft group.
    pub fn members(&self, nodes: &BTreeSet<NodeAt>) -> BTreeMap<u64, anabranch_server::raft::Node> {
        let member = |at: &NodeAt| {
            let Member { id, api, raft, .. } = member(self.seat(*at));
            (id, anabranch_server::raft::Node { raft_address: raft, api_address: api })
        };
        nodes.iter().map(member).collect()
    }
    /// Sets the conditions for packets between the nodes of two regions, in both directions.
    pub fn set_weather(&self, one: usize, other: usize, conditions: Conditions) {
        for from in &self.seats[one] {
            for to in &self.seats[other] {
                self.weather.set(from.ip, to.ip, conditions);
                self.weather.set(to.ip, from.ip, conditions);
            }
        }
    }
    /// Makes the nodes of a region lie to other regions, or stop that.
    pub fn set_hostile(&self, region: usize, is_hostile: bool) {
        self.seats[region]
            .iter()
            .for_each(|seat| seat.is_hostile.store(is_hostile, Ordering::Relaxed));
    }
    /// Returns the conditions between the regions.
    pub fn weather(&self) -> &Weather {
        &self.weather
    }
    /// Returns the journal.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }
    /// Returns the cluster as clients see it. Leaves out the nodes in `gone`, and regions where no other node
    /// is left.
    pub fn sites(&self, gone: &BTreeSet<NodeAt>) -> SimSites {
        let mut sites = SimSites::new(self.shape.is_guarded);
        let scheme = if self.shape.is_guarded { "https" } else { "http" };
        for (region, seats) in self.seats.iter().enumerate() {
            let there = seats.iter().filter(|seat| !seat.is_dormant() && !gone.contains(&seat.at));
            let nodes: Vec<_> = there
                .map(|seat| {
                    (seat.at.to_string(), format!("{scheme}://{}", address(seat.ip, API_PORT)))
                })
                .collect();
            if !nodes.is_empty() {
                sites.add(region_name(region), nodes);
            }
        }
        sites
    }

    /// Kills the process of a node. Data that it wrote but did not sync stays in the operating system's
    /// cache.
    pub fn kill(&mut self, at: NodeAt) {
        let seat = Arc::clone(self.seat(at));
        seat.vacate();
        self.sim.crash(seat.ip);
        seat.storage.disk.kill();
        seat.gate.open();
    }
    /// Cuts the power of a node. Data that was not synced is lost or torn.
    pub fn power_off(&mut self, at: NodeAt) {
        self.kill(at);
        self.seat(at).storage.disk.crash();
    }
    /// Starts the node's process again.
    pub fn restart(&mut self, at: NodeAt) {
        let ip = self.seat(at).ip;
        self.seat(at).wake();
        self.sim.bounce(ip);
    }
    /// Returns true if a process runs on the node.
    pub fn runs(&mut self, at: NodeAt) -> bool {
        let ip = self.seat(at).ip;
        self.sim.is_host_running(ip)
    }
    /// Stops all traffic from one node to the other.
    pub fn cut(&self, from: NodeAt, to: NodeAt) {
        self.sim.partition_oneway(self.seat(from).ip, self.seat(to).ip);
    }
    /// Ends a cut.
    pub fn heal(&self, from: NodeAt, to: NodeAt) {
        self.sim.repair_oneway(self.seat(from).ip, self.seat(to).ip);
    }
}

fn member(seat: &Seat) -> Member {
    let [api, raft, gossip] = [API_PORT, RAFT_PORT, GOSSIP_PORT].map(|port| address(seat.ip, port));
    Member { id: seat.at.1 as u64 + 1, api, raft, gossip }
}

fn address(ip: IpAddr, port: u16) -> String {
    SocketAddr::from((ip, port)).to_string()
}

fn client_name(region: usize) -> String {
    format!("c{}", region + 1)
}

fn storage(
    seed: u64,
    at: NodeAt,
    sync: Duration,
    archive: Arc<MemoryArchive>,
    backups: SimBackups,
) -> SimStorage {
    use rand::RngCore;
    let disk_seed = seeds::rng(seed, &format!("disk of {at}")).next_u64();
    SimStorage {
        archive,
        backups,
        disk: MemoryDisk::new(disk_seed),
        states: MemoryStates::new(),
        pace: DiskPace::new(sync, seeds::rng(seed, &format!("pace of {at}"))),
        gate: Gate::new(),
        tripwire: Default::default(),
    }
}
