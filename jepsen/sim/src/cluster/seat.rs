//! Seat of a node: everything that outlives its processes, and the process that runs now.

mod operator;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anabranch_core::retention::Deleted;
use anabranch_core::signing::Insecure;
use anabranch_core::{Format, RegionName};
use anabranch_history::checks::residency::marks::{Medium, Sightings};
use anabranch_log::archive::DiskKeys;
use anabranch_procedures::restore::{self, SavedKeys};
use anabranch_server::config::ValidConfig;
use anabranch_server::env::{Ed25519, Storage};
use anabranch_server::gateway::regions::Goal;
use anabranch_server::keys::at_rest::Keyring;
use anabranch_server::keys::{FILE, Master, Sizes};
use anabranch_server::node::{Environment, Node, Scope, Survivor, TimerChoice};
use anabranch_server::shard::Shard;
use anabranch_workload::liar::Liar;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::shape::{NodeAt, region_name};
use super::{BACKUPS, SAVED_KEYS, SimSites, cramped};
use crate::journal::Journal;
use crate::world::{Gate, SimClock, SimNet, SimSeeds, SimStorage, Weather, seeds, udp};

pub use operator::Order;

/// One seed in so many has real signatures. They cost time, and no simulated region attacks the algorithm.
const REAL_SIGNATURES_EVERY: u64 = 16;

/// One node with all its lives. Each process that runs on the node is a life.
pub struct Seat {
    /// Region and number of the node.
    pub at: NodeAt,
    /// Address of the node.
    pub ip: IpAddr,
    /// Disk of the node.
    pub storage: SimStorage,
    /// Clocks of the node.
    pub clock: SimClock,
    /// Gate that is closed while the node is paused.
    pub gate: Gate,
    /// True while the node lies to other regions.
    pub is_hostile: Arc<AtomicBool>,
    /// Newest format that the node reads, from its next start on.
    pub reads: Mutex<Format>,
    /// Goals that an operator at this node has for other regions. Nothing is asked for while it is empty.
    pub regions: watch::Sender<BTreeMap<RegionName, Goal>>,
    /// Goals that this node has last reported as reached.
    pub reached: Mutex<BTreeMap<RegionName, Goal>>,
    /// Learners that this node has refused to admit, because they hold events that the members gave up.
    pub to_empty: Mutex<BTreeSet<RegionName>>,
    /// Addresses for the operator's client.
    pub(super) sites: OnceLock<SimSites>,
    seed: u64,
    weather: Weather,
    journal: Journal,
    encrypts: bool,
    forgets: bool,
    is_cramped: bool,
    purges: bool,
    sightings: Option<Arc<Mutex<Sightings>>>,
    sitting: Mutex<Sitting>,
}

#[derive(Default)]
struct Sitting {
    config: Option<ValidConfig>,
    /// True for a spare node that was not woken yet. Nothing runs there.
    dormant: bool,
    lives: u32,
    node: Option<Node>,
    orders: Option<mpsc::UnboundedSender<Order>>,
    /// Restore that has to succeed before a node starts.
    restores: Option<Scope>,
    /// Restore from which the disk stems.
    restored: Option<Scope>,
    /// Reason why the last process exited by itself.
    ended: Option<String>,
    /// Reasons of all processes that exited by themselves.
    deaths: Vec<String>,
    /// Events that each process had deleted at its end, by shard.
    deleted: Vec<Deleted>,
}

/// Everything that a new seat needs.
pub struct SeatParts {
    /// Region and number of the node.
    pub at: NodeAt,
    /// Address of the node.
    pub ip: IpAddr,
    /// Disk of the node.
    pub storage: SimStorage,
    /// Seed of the run.
    pub seed: u64,
    /// Conditions between the regions.
    pub weather: Weather,
    /// Journal of the run.
    pub journal: Journal,
    /// True if the node encrypts its disk.
    pub encrypts: bool,
    /// True if the node has a master key.
    pub forgets: bool,
    /// True if the node has tiny segments and caches.
    pub is_cramped: bool,
    /// True if the node, which must be cramped, purges its log within seconds.
    pub purges: bool,
    /// Place for the marks that come from other regions, if frames are searched.
    pub sightings: Option<Arc<Mutex<Sightings>>>,
}

impl Seat {
    /// Creates a seat without a process.
    pub fn new(parts: SeatParts) -> Self {
        let SeatParts {
            at,
            ip,
            storage,
            seed,
            weather,
            journal,
            encrypts,
            forgets,
            is_cramped,
            purges,
            sightings,
        } = parts;
        let gate = storage.gate.clone();
        let clock = SimClock::new();
        let sitting = Mutex::default();
        let regions = watch::Sender::default();
        Self {
            at,
            ip,
            storage,
            clock,
            gate,
            is_hostile: Arc::default(),
            reads: Mutex::new(Format::NEWEST),
            regions,
            reached: Mutex::default(),
            to_empty: Mutex::default(),
            sites: OnceLock::new(),
            seed,
            weather,
            journal,
            encrypts,
            forgets,
            is_cramped,
            purges,
            sightings,
            sitting,
        }
    }

    /// Returns a seat elsewhere, with the keys of this one, and the disk that it would have after a loss of power.
    pub(super) fn copy(&self, at: NodeAt, ip: IpAddr, storage: SimStorage) -> Self {
        let disk = self.storage.disk.fork(0);
        disk.crash();
        storage.set_back(&disk);
        let Self { seed, encrypts, forgets, is_cramped, purges, .. } = *self;
        let (weather, journal, sightings) = (self.weather.clone(), self.journal.clone(), None);
        let copy = Self::new(SeatParts {
            at,
            ip,
            storage,
            seed,
            weather,
            journal,
            encrypts,
            forgets,
            is_cramped,
            purges,
            sightings,
        });
        copy.sitting.lock().lives = self.lives();
        copy
    }

    /// Sets the configuration for the next start.
    pub fn configure(&self, config: ValidConfig) {
        self.sitting.lock().config = Some(config);
    }
    /// Keeps the seat empty until it is [woken](Self::wake).
    pub fn sleep(&self) {
        self.sitting.lock().dormant = true;
    }
    /// Lets a process run here from the next start on.
    pub fn wake(&self) {
        self.sitting.lock().dormant = false;
    }
    /// Makes the next start empty the disk, and restore it if the region has a backup.
    pub fn restore_first(&self, scope: Scope) {
        self.sitting.lock().restores = Some(scope);
    }
    /// Returns the restore that has filled the disk, if one has.
    pub fn restored(&self) -> Option<Scope> {
        self.sitting.lock().restored
    }
    /// Returns true if this is a spare node that was not woken.
    pub fn is_dormant(&self) -> bool {
        self.sitting.lock().dormant
    }
    /// Calls `look` with the running node. Do not keep a clone of the node: it would keep the node alive.
    pub fn with<T>(&self, look: impl FnOnce(&Node) -> T) -> Option<T> {
        self.sitting.lock().node.as_ref().map(look)
    }
    /// Does what `anabranch confirm-clock` does, if the node runs, and its status asks for that.
    pub fn confirm_clock(&self) {
        self.with(|node| {
            let time = node.shards().values().next().map(|shard| shard.node_time());
            time.filter(|time| time.problem().is_some()).map(|time| time.confirm())
        });
    }
    /// Returns true if a node serves here.
    pub fn serves(&self) -> bool {
        self.sitting.lock().node.is_some()
    }
    /// Returns the reason if the last process exited by itself.
    pub fn ended(&self) -> Option<String> {
        self.sitting.lock().ended.clone()
    }
    /// Returns the reasons of all processes that exited by themselves.
    pub fn deaths(&self) -> Vec<String> {
        self.sitting.lock().deaths.clone()
    }
    /// Returns the events that the ended processes had deleted.
    pub fn deleted(&self) -> Vec<Deleted> {
        self.sitting.lock().deleted.clone()
    }
    /// Returns the number of processes so far.
    pub fn lives(&self) -> u32 {
        self.sitting.lock().lives
    }
    /// Sends an order to the process. Does nothing if there is no process.
    pub fn order(&self, order: Order) {
        if let Some(orders) = &self.sitting.lock().orders {
            // A process that is already ending receives no orders.
            let _ = orders.send(order);
        }
    }
    /// Drops the node that runs here. Must be called before its host is crashed.
    pub fn vacate(&self) {
        let node = {
            let mut sitting = self.sitting.lock();
            sitting.orders = None;
            sitting.node.take()
        };
        if let Some(node) = &node {
            let of = |shard: &Shard| shard.state().region(|it| it.retention().deleted().clone());
            self.sitting.lock().deleted.extend(node.shards().values().map(of));
            self.journal.change(self.at, false);
        }
        drop(node);
    }

    /// Runs one life of the process: starts the node, and serves until the node is stopped or fails.
    pub async fn live(self: Arc<Self>) -> turmoil::Result {
        if let Err(error) = self.restore().await {
            self.journal.note(format!("{} was not restored: {error:#}", self.at));
            return Ok(());
        }
        let Some((config, life)) = self.begin() else { return Ok(()) };
        let node = match Node::start(config, self.environment(life)).await {
            Ok(node) => node,
            Err(error) => {
                self.end(format!("the node did not start: {:#}", anyhow::Error::from(error)));
                return Ok(());
            }
        };
        if let Some(sightings) = self.sightings.clone() {
            let region = region_name(self.at.0);
            node.gossip().tap(move |bytes| sightings.lock().search(&region, Medium::Frames, bytes));
        }
        let (orders, mut told) = mpsc::unbounded_channel();
        {
            let mut sitting = self.sitting.lock();
            (sitting.node, sitting.orders) = (Some(node.clone()), Some(orders));
        }
        self.journal.note(format!("{} serves, life {life}", self.at));
        self.journal.change(self.at, true);
        tokio::select! {
            biased;
            reason = node.failed() => {
                self.journal.note(format!("{} failed: {reason}", self.at));
                node.drain().await;
                self.end(reason);
            }
            () = self.obey(&node, &mut told) => {
                node.drain().await;
                self.journal.note(format!("{} drained", self.at));
            }
            () = self.operate(&node) => {}
        }
        self.vacate();
        Ok(())
    }

    async fn restore(&self) -> anyhow::Result<()> {
        let Some(scope) = self.sitting.lock().restores else { return Ok(()) };
        let Some((config, life)) = self.begin() else { return Ok(()) };
        self.storage.lose();
        let place = self.storage.backups(&format!("{BACKUPS}/{}", config.region()))?;
        if !place.restorable().await?.is_empty() {
            let order = self.order_to_restore(scope, life).await?;
            restore::run(config, &order, self.environment(life), &|_| {}).await?;
            self.journal.note(format!("{} is restored as {scope:?}", self.at));
            self.sitting.lock().restored = Some(scope);
        }
        self.sitting.lock().restores = None;
        Ok(())
    }

    /// Returns the order to restore the region's scheduled backup, with the keys that are saved.
    pub async fn order_to_restore(
        &self,
        scope: Scope,
        life: u32,
    ) -> anyhow::Result<restore::Order> {
        let region = region_name(self.at.0);
        let saved = format!("{SAVED_KEYS}/{region}");
        let has_keys = self.storage.backups(&saved)?.version(FILE).await?.is_some();
        let file = PathBuf::from(format!("{saved}/{FILE}"));
        let keys = has_keys
            .then(|| SavedKeys::at(&file, master_keys(life), Sizes::TINY, self.environment(life)));
        Ok(restore::Order {
            scope,
            address: format!("{BACKUPS}/{region}"),
            until_ms: None,
            lose_payloads: true,
            timers: Some(TimerChoice::Fire),
            keys: keys.transpose()?,
            running: None,
        })
    }

    /// Does what `anabranch recover` does. No process may run here.
    pub async fn recover(self: Arc<Self>, scope: Scope) -> anyhow::Result<()> {
        let (config, life) = self.begin().expect("the node is configured");
        let survivor = Survivor::open(config, &self.environment(life)).await?;
        Ok(survivor.recover(scope, Some(TimerChoice::Fire)).await?)
    }

    /// Begins a life, and returns its configuration and its number. `None` if nothing may run here.
    pub fn begin(&self) -> Option<(ValidConfig, u32)> {
        let mut sitting = self.sitting.lock();
        let mut config = sitting.config.clone().filter(|_| !sitting.dormant)?;
        sitting.lives += 1;
        sitting.ended = None;
        if self.is_cramped {
            let purpose = format!("sizes of {}, life {}", self.at, sitting.lives);
            config = config.with_log(cramped::draw(seeds::rng(self.seed, &purpose), self.purges));
        }
        if self.forgets {
            config = config.with_master_key(Some(master_keys(sitting.lives)));
            // With the usual sizes, the few keys of a run stay in memory, and in one part.
            let is_tiny = self.is_cramped || self.seed.is_multiple_of(2);
            config = config.with_key_sizes(if is_tiny { Sizes::TINY } else { Sizes::default() });
        }
        let keys = if self.encrypts { disk_keys(sitting.lives) } else { Vec::new() };
        Some((config.with_disk_keys(keys), sitting.lives))
    }

    fn end(&self, reason: String) {
        self.journal.note(format!("{} exited: {reason}", self.at));
        let mut sitting = self.sitting.lock();
        sitting.deaths.push(reason.clone());
        sitting.ended = Some(reason);
    }

    /// Returns everything that a process of this life is given.
    pub fn environment(&self, life: u32) -> Environment {
        let host = self.at.to_string();
        let seed = self.seed;
        let weather = self.weather.clone();
        let gate = self.gate.clone();
        let packets = format!("packets of {host}, life {life}");
        let is_hostile = Arc::clone(&self.is_hostile);
        Environment {
            scheme: if seed.is_multiple_of(REAL_SIGNATURES_EVERY) {
                Arc::new(Ed25519)
            } else {
                Arc::new(Insecure)
            },
            tell: Arc::new(move |honest| {
                let is_hostile = Arc::clone(&is_hostile);
                Liar::over(honest, seed + u64::from(life), move || {
                    is_hostile.load(Ordering::Relaxed)
                })
            }),
            reads: *self.reads.lock(),
            clock: Arc::new(self.clock.clone()),
            net: Arc::new(SimNet::new(gate.clone())),
            seeds: Arc::new(SimSeeds::new(seed, &host, life)),
            storage: Arc::new(self.storage.clone()),
            gossip: Arc::new(move |address, clock| {
                let random = seeds::rng(seed, &packets);
                udp::open(address, clock, weather.clone(), gate.clone(), random)
            }),
        }
    }
}

/// Returns the master keys of a node's life. Each life rotates to the other one.
pub(super) fn master_keys(life: u32) -> Master {
    let [first, second] = if life % 2 == 1 { [7, 8] } else { [8, 7] };
    Master::from([first; 32]).or([second; 32].into())
}

/// Returns the disk keys of a node's life. Each life rotates to the next one. All nodes have all keys, for their backups.
fn disk_keys(life: u32) -> Vec<Master> {
    (life..life + 3).map(|nth| [1 + (nth % 3) as u8; 32].into()).collect()
}

/// Returns the keys that open every backup.
pub fn keyring() -> Arc<dyn DiskKeys> {
    Arc::new(Keyring::new(&disk_keys(0)))
}

/// Files with the nodes' certificates. They are the same in every run, so that every run sends the same
/// bytes.
#[derive(Debug, Clone)]
pub struct Certificates {
    folder: PathBuf,
}

impl Certificates {
    /// Returns the certificates in the repository.
    pub fn new() -> Self {
        Self { folder: PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/certs")) }
    }
    /// Returns the file of the CA.
    pub fn ca(&self) -> PathBuf {
        self.folder.join("ca.pem")
    }
    /// Returns the files for a node of `region`.
    pub fn of(&self, region: &str) -> anabranch_server::config::Tls {
        anabranch_server::config::Tls {
            ca: self.ca(),
            cert: self.folder.join(format!("{region}.pem")),
            key: self.folder.join(format!("{region}-key.pem")),
            ..Default::default()
        }
    }
}

impl Default for Certificates {
    fn default() -> Self {
        Self::new()
    }
}
