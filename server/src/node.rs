//! A node: the part of a region that runs in one process. This file starts and stops it.
//!
//! A node starts its parts from the inside out, so that each part is ready before anyone can use it: data
//! folder, log and applied state, Raft, gossip, API. Draining goes the other way. A node accesses the outside
//! world only through [`Environment`].

mod addresses;
mod after_restore;
mod backups;
mod certificates;
mod drain;
mod error;
mod recover;
mod restore;
mod rotation;
mod salvage;
mod stopped;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::signing::Scheme;
use anabranch_core::{Format, Incarnation, ShardId};
use anabranch_gossip::{
    Callers, Gossip, GossipConfig, LiveTls, ReadOn, Served, Source, Tuning, WallClock,
};
use anabranch_log::LogOptions;
use anabranch_log::archive::{ArchiveOptions, DiskKeys};
use anabranch_log::derived::{FileCheckpoints, Opened};
use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::config::ValidConfig;
use crate::console;
use crate::env::{
    CHECKPOINTS, Clock, Ed25519, Listener, Net, OsSeeds, RealStorage, Routed, Seeds, Storage,
    SystemClock, TokioNet, blocking,
};
use crate::gateway::topics;
use crate::gateway::{self, Gateway, WeakGateway, regions};
use crate::grpc;
use crate::identity::{DataFolder, FolderError};
use crate::kafka;
use crate::keys::Keys;
use crate::keys::at_rest::AtRest;
use crate::kurrentdb::{KurrentDb, Port};
use crate::raft::{self, Identity, RaftService};
use crate::shard::{ArchiveTimes, NodeTime, Shard, ShardConfig, ShardParts, Siblings};
use crate::telemetry::{ReadingParts, Readings};
use crate::traces::Traces;
use crate::views::states::SharedStates;

pub use after_restore::{AfterRestore, TimerChoice};
pub use certificates::Certificates;
pub use error::StartError;
pub use recover::{LogEnd, RecoverError, Survivor};
pub use restore::{Copied, Filled, Restore, RestoreError, Scope};
pub use salvage::Salvager;

/// Time that an earlier socket gets to release the gossip address, and the pause between two tries.
const LET_GO: Duration = Duration::from_secs(2);
const LET_GO_LOOK: Duration = Duration::from_millis(20);

/// Function that opens the gossip socket on an address.
pub type GossipSocket =
    Arc<dyn Fn(SocketAddr, WallClock) -> io::Result<anabranch_gossip::Environment> + Send + Sync>;

/// Function that gets what a shard has for other regions, and returns what they are told.
pub type Tell = Arc<dyn Fn(Arc<dyn Source>) -> Arc<dyn Source> + Send + Sync>;

/// The interfaces of a node to the outside world.
#[derive(Clone)]
pub struct Environment {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Connections between nodes, and from clients.
    pub net: Arc<dyn Net>,
    /// Randomness.
    pub seeds: Arc<dyn Seeds>,
    /// Place of log, identity and checkpoints.
    pub storage: Arc<dyn Storage>,
    /// Packets between regions.
    pub gossip: GossipSocket,
    /// Signatures between regions.
    pub scheme: Arc<dyn Scheme>,
    /// Words to other regions. Tests make a hostile region with it.
    pub tell: Tell,
    /// Newest format that the node reads. Tests make an older release with it.
    pub reads: Format,
}

impl Environment {
    /// Returns the interfaces to the operating system.
    pub fn system() -> Self {
        Self {
            clock: Arc::new(SystemClock::new()),
            net: Arc::new(TokioNet),
            seeds: Arc::new(OsSeeds),
            storage: Arc::new(RealStorage),
            gossip: Arc::new(anabranch_gossip::Environment::udp),
            scheme: Arc::new(Ed25519),
            tell: Arc::new(|source| source),
            reads: Format::NEWEST,
        }
    }
}

/// A running node. Clones share it.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    config: ValidConfig,
    folder: Arc<DataFolder>,
    shards: BTreeMap<ShardId, Shard>,
    gossip: Gossip,
    gateway: WeakGateway,
    tls: LiveTls,
    service: RaftService,
    failed: watch::Sender<Option<String>>,
    /// Ends the tasks that watch the node.
    ended: CancellationToken,
    api: Serving,
    raft: Serving,
    console: Option<Serving>,
    kafka: Option<Serving>,
    http: Option<Serving>,
    traces: Traces,
}

/// The task of a listener, and the signal that ends it.
struct Serving {
    stop: CancellationToken,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Node {
    /// Starts a node. When this returns, it serves requests as far as possible: there may be no leader yet,
    /// and a node of a new region waits for all first members.
    ///
    /// Must be called within a tokio runtime.
    /// # Errors
    /// [`StartError`]; nothing keeps running then, and the data folder is free again.
    // A future is compiled in the crate that polls it. Without the box, each caller would compile most of the server again.
    #[inline(never)]
    pub fn start(
        config: ValidConfig,
        environment: Environment,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::put_together(config, environment))
    }

    async fn put_together(
        config: ValidConfig,
        mut environment: Environment,
    ) -> Result<Self, StartError> {
        environment.net = Routed::over(environment.net, &config.routes);
        let net = &*environment.net;
        let raft_listener = listen(net, "raft", config.listen.raft).await?;
        let api_listener = listen(net, "api", config.listen.api).await?;
        let console = match config.listen.console {
            Some(address) => Some(listen(net, "console", address).await?),
            None => None,
        };
        let global = match config.listen.global {
            Some(address) => Some((listen(net, "global", address).await?, address.port())),
            None => None,
        };
        let kafka = match config.listen.kafka {
            Some(address) => Some((listen(net, "kafka", address).await?, address.port())),
            None => None,
        };
        let http = match config.listen.http {
            Some(address) => Some(listen(net, "http", address).await?),
            None => None,
        };
        let folder = open_folder(&config, &environment).await?;
        let plain = environment.storage.disk(&config.data_dir);
        let at_rest = AtRest::of_node(
            plain.clone(),
            config.disk_key.as_ref(),
            Arc::clone(&environment.seeds),
        )
        .await?;
        let disk = at_rest.as_ref().map_or(plain, |at_rest| at_rest.disk());
        let after_restore = AfterRestore::read(&*disk).map_err(StartError::AfterRestore)?;
        let certificates = Certificates::read(&config)?;
        certificates.watch_their_end(&config)?;
        let tls = certificates.live();
        let gossip_world = open_gossip(&config, &environment).await?;
        let (publish, gossip_known) = watch::channel(None);
        let identity = Identity::new(config.region.clone(), config.node);
        let identity = identity.of_cluster(&config.cluster).claiming(config.claim.clone());
        let identity = Arc::new(identity.reading(environment.reads));
        let traces = match &config.collector {
            Some(to) => Traces::to(to, &environment.net, config.region.as_str(), config.node.0)?,
            None => Traces::default(),
        };
        let known = gossip_known.clone();
        let parts = parts(&config, &environment, &identity, &tls, at_rest.as_ref(), known).await?;
        let states = Arc::clone(&parts.states);
        let keyring = at_rest.as_ref().map(|at_rest| at_rest.keyring());
        let shards = open_shards(&config, &folder, parts, keyring.clone()).await?;
        let gateway = Gateway::new(gateway::Parts {
            identity: Arc::clone(&identity),
            shards: shards.clone(),
            gossip: gossip_known,
            net: Arc::clone(&environment.net),
            clock: Arc::clone(&environment.clock),
            tls: Some(api_tls(&config, &tls)),
            settings: api_settings(&config),
            seeds: Arc::clone(&environment.seeds),
            traces: traces.clone(),
        });
        let finishing = after_restore.map(|work| work.begin(gateway.clone(), &config.region, disk));
        let served = |(id, shard): (&ShardId, &Shard)| {
            (
                *id,
                Served {
                    source: (environment.tell)(shard.source()),
                    answer: Some(gateway.appends().answerer(gateway::elsewhere::answer_call)),
                },
            )
        };
        let served = shards.iter().map(served).collect();
        let gossip = start_gossip(&config, &folder, &environment, &tls, gossip_world, served);
        let gossip = match gossip {
            Ok(gossip) => gossip,
            Err(error) => {
                close_all(&shards).await;
                return Err(error);
            }
        };
        publish.send_replace(Some(gossip.clone()));

        let time = Arc::clone(shards[&ShardId(0)].node_time());
        let service = RaftService::new(Arc::clone(&identity)).telling_time(move || time.tell());
        shards.values().for_each(|shard| service.mount(shard.raft()));
        let failed = watch::Sender::new(None);
        let served = (service.clone(), grpc::operator(&gateway));
        let raft = serve_raft(raft_listener, served, tls.clone(), &failed);
        let ended = CancellationToken::new();
        let console = console.map(|listener| {
            let readings = Readings::new(ReadingParts {
                installation: config.installation.clone(),
                identity,
                gossip: gossip.clone(),
                gateway: gateway.clone(),
                shards: shards.values().cloned().collect(),
                clock: Arc::clone(&environment.clock),
                data_dir: config.data_dir.clone(),
                memory_bytes: config.sizes().total.0,
                tls: tls.clone(),
                stopping: ended.clone(),
            });
            let services = grpc::services(&gateway);
            serve_console(
                listener,
                console::Parts {
                    readings,
                    services,
                    gateway: gateway.clone(),
                    tls: tls.clone(),
                    takes_appends: config.console_appends,
                },
            )
        });
        let kafka = kafka.map(|(listener, port)| {
            let distance = i32::from(port) - i32::from(config.listen.api.port());
            serve_kafka(
                listener,
                topics::Parts {
                    gateway: gateway.clone(),
                    states,
                    cluster: config.cluster.clone(),
                    distance,
                    auto_partitions: config.kafka_auto_partitions,
                },
            )
        });
        let http = http.map(|listener| serve_http(listener, gateway.clone(), &config));
        let api = serve_api(api_listener, global, gateway.clone(), &failed);
        let inner = Inner {
            config,
            folder,
            shards,
            gossip,
            gateway: gateway.downgrade(),
            tls,
            service,
            failed,
            ended,
            api,
            raft,
            console,
            kafka,
            http,
            traces,
        };
        let node = Self { inner: Arc::new(inner) };
        node.watch_over();
        node.watch_addresses();
        tokio::spawn(node.inner.ended.clone().run_until_cancelled_owned(
            Arc::clone(gateway.coordinator()).keep_committing(gateway.clone()),
        ));
        for shard in node.inner.shards.values() {
            let firing = gateway.appends().fire_timers(shard.clone());
            tokio::spawn(node.inner.ended.clone().run_until_cancelled_owned(firing));
        }
        if let Some(finishing) = finishing {
            tokio::spawn(node.inner.ended.clone().run_until_cancelled_owned(finishing));
        }
        let recording = gateway.admin().record_graves();
        tokio::spawn(node.inner.ended.clone().run_until_cancelled_owned(recording));
        tokio::spawn(
            node.inner.ended.clone().run_until_cancelled_owned(gateway.access().keep_door()),
        );
        if let Some((at_rest, source)) = at_rest.zip(node.inner.config.disk_key.clone()) {
            let places = rotation::Places::of(&node, &environment, at_rest.keyring());
            let following = at_rest.follow(source, move || places.clone().link());
            tokio::spawn(node.inner.ended.clone().run_until_cancelled_owned(following));
        }
        node.bootstrap();
        node.schedule_backups(&environment, keyring);
        let region = node.inner.config.region();
        let id = node.inner.config.node();
        tracing::info!(%region, node = %id, "the node has started and accepts requests");
        Ok(node)
    }

    /// Returns the configuration of the node.
    pub fn config(&self) -> &ValidConfig {
        &self.inner.config
    }
    /// Returns the shards of the node.
    pub fn shards(&self) -> &BTreeMap<ShardId, Shard> {
        &self.inner.shards
    }
    /// Returns the gateway, unless the node has stopped.
    pub fn gateway(&self) -> Option<Gateway> {
        self.inner.gateway.upgrade()
    }
    /// Returns the sessions with other regions.
    pub fn gossip(&self) -> &Gossip {
        &self.inner.gossip
    }
    /// Waits until the node cannot continue, and returns the reason. Drain the node then. Everything that it
    /// acknowledged is on the disks of a quorum.
    pub async fn failed(&self) -> String {
        let mut failed = self.inner.failed.subscribe();
        let reason = failed.wait_for(Option::is_some).await.map(|reason| reason.clone());
        match reason {
            Ok(Some(reason)) => reason,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Gives a new region its members. The first member with the lowest id does this. All other nodes wait
    /// for a message from a leader.
    fn bootstrap(&self) {
        let config = &self.inner.config;
        let first = config.voters.first_key_value().map(|(id, _)| *id);
        if config.join || first != Some(config.node.0) {
            return;
        }
        for shard in self.inner.shards.values().filter(|shard| shard.last_index() == 0) {
            let raft = shard.raft().clone();
            let voters = config.voters.clone();
            let later = config.later_nodes.clone();
            let failed = self.inner.failed.clone();
            tokio::spawn(self.inner.ended.clone().run_until_cancelled_owned(async move {
                if let Err(error) = raft.found(voters, later).await {
                    let error = anyhow::Error::from(StartError::Bootstrap(error));
                    fail(&failed, format!("{error:#}"));
                }
            }));
        }
    }

    /// Starts the tasks that compare clocks, record the incarnation of each shard's log, report a shard that stops, enforce retention, and react to
    /// regions that are silent or behind.
    fn watch_over(&self) {
        let first = &self.inner.shards[&ShardId(0)];
        let comparing = Arc::clone(first.node_time()).keep(first.raft().clone());
        tokio::spawn(self.inner.ended.clone().run_until_cancelled_owned(comparing));
        if self.inner.shards.len() > 1 {
            let copying =
                crate::shard::converge_rules(self.inner.shards.values().cloned().collect());
            tokio::spawn(self.inner.ended.clone().run_until_cancelled_owned(copying));
        }
        for shard in self.inner.shards.values() {
            let born = record_birth(
                Arc::clone(&self.inner.folder),
                shard.clone(),
                self.inner.failed.clone(),
            );
            let fatal = report_fatal(shard.clone(), self.inner.failed.clone());
            let ended = self.inner.ended.clone();
            tokio::spawn(ended.clone().run_until_cancelled_owned(
                shard.clone().enforce_retention(self.inner.shards[&ShardId(0)].clone()),
            ));
            if self.inner.shards.len() > 1 {
                let all = self.inner.shards.values().cloned().collect();
                tokio::spawn(
                    ended.clone().run_until_cancelled_owned(shard.clone().spread_leaders(all)),
                );
            }
            if let Some(keys) = shard.state().keys().cloned() {
                let failed = self.inner.failed.clone();
                let upkeep = async move { fail(&failed, keys.keep_up().await.to_string()) };
                tokio::spawn(ended.clone().run_until_cancelled_owned(upkeep));
            }
            if let Some(after) = self.inner.config.throttle_after {
                let throttling =
                    regions::throttle_after(after, shard.clone(), self.inner.gossip.clone());
                tokio::spawn(ended.clone().run_until_cancelled_owned(throttling));
            }
            if let Some(after) = self.inner.config.park_after {
                let parking = regions::park_after(after, shard.clone(), self.inner.gossip.clone());
                tokio::spawn(ended.clone().run_until_cancelled_owned(parking));
            }
            tokio::spawn(async move {
                ended.run_until_cancelled(async { tokio::join!(born, fatal) }).await;
            });
        }
    }
}

async fn listen(
    net: &dyn Net,
    what: &'static str,
    address: SocketAddr,
) -> Result<Box<dyn Listener>, StartError> {
    let listening = net.listen(&address.to_string()).await;
    listening.map_err(|source| StartError::Listen { what, address, source })
}

/// Opens the gossip socket. After a node ends, QUIC closes its socket in the background, a moment later. So
/// an address in use is tried again for a while.
async fn open_gossip(
    config: &ValidConfig,
    environment: &Environment,
) -> Result<anabranch_gossip::Environment, StartError> {
    let address = config.listen.gossip;
    let until = Instant::now() + LET_GO;
    loop {
        let clock = Arc::clone(&environment.clock);
        match (environment.gossip)(address, Arc::new(move || clock.unix_ms())) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                sleep(LET_GO_LOOK).await;
            }
            opened => {
                let failed = |source| StartError::Listen { what: "gossip", address, source };
                return opened.map_err(failed);
            }
        }
    }
}

async fn open_folder(
    config: &ValidConfig,
    environment: &Environment,
) -> Result<Arc<DataFolder>, StartError> {
    let owner = config.owner();
    let path = config.data_dir.clone();
    let seeds = Arc::clone(&environment.seeds);
    let disk = environment.storage.disk(&path);
    let opened = blocking(move || DataFolder::open(&path, disk, &owner, &*seeds)).await;
    Ok(Arc::new(opened?))
}

async fn parts(
    config: &ValidConfig,
    environment: &Environment,
    identity: &Arc<Identity>,
    tls: &LiveTls,
    at_rest: Option<&Arc<AtRest>>,
    gossip: watch::Receiver<Option<Gossip>>,
) -> Result<ShardParts, StartError> {
    let disk = environment.storage.disk(&config.data_dir);
    let seeds = Arc::clone(&environment.seeds);
    let keys =
        Keys::of_node(Arc::clone(&disk), config.master_key.as_ref(), seeds, config.key_sizes)
            .await?;
    let data_dir = config.data_dir.clone();
    let storage = Arc::clone(&environment.storage);
    let (checkpoints, opened) = blocking(move || storage.checkpoints(&data_dir)).await?;
    if let Opened::Removed { reason } = opened {
        tracing::warn!(reason, "the store of states was damaged; states are rebuilt from the log");
    }
    let files_of_states = checkpoints.beside();
    let (disk, checkpoints) = match at_rest {
        Some(at_rest) => {
            let states = at_rest.states(checkpoints.beside());
            (
                at_rest.disk(),
                Arc::new(FileCheckpoints::new(at_rest.disk(), CHECKPOINTS, states)) as _,
            )
        }
        None => (disk, checkpoints),
    };
    let (folder, clock, drift) = (disk.clone(), environment.clock.clone(), config.drift_max);
    let time = if config.trusts_clock {
        NodeTime::default()
    } else {
        blocking(move || NodeTime::open(folder, clock, drift)).await
    };
    Ok(ShardParts {
        time: Arc::new(time),
        siblings: Siblings::new(config.shards),
        identity: Arc::clone(identity),
        disk,
        keys,
        states: Arc::new(
            SharedStates::over(checkpoints.beside()).caching(config.sizes().views.bytes()),
        ),
        files_of_states,
        checkpoints,
        storage: Arc::clone(&environment.storage),
        net: Arc::clone(&environment.net),
        tls: Some(tls.clone()),
        clock: Arc::clone(&environment.clock),
        seeds: Arc::clone(&environment.seeds),
        scheme: Arc::clone(&environment.scheme),
        gossip,
    })
}

fn open_archive(
    config: &ValidConfig,
    storage: &dyn Storage,
    keys: Option<Arc<dyn DiskKeys>>,
) -> std::io::Result<Option<ArchiveOptions>> {
    let Some(archive) = &config.archive else { return Ok(None) };
    let store = storage.archive(&archive.to)?;
    Ok(Some(ArchiveOptions { store, cache_bytes: archive.cache_size.0, keys }))
}

async fn open_shards(
    config: &ValidConfig,
    folder: &DataFolder,
    parts: ShardParts,
    keyring: Option<Arc<dyn DiskKeys>>,
) -> Result<BTreeMap<ShardId, Shard>, StartError> {
    let archive = open_archive(config, &*parts.storage, keyring).map_err(StartError::Archive)?;
    let mut shards = BTreeMap::new();
    for id in (0..config.shards).map(ShardId) {
        // `check_life` reports a record that cannot be read.
        if let Ok(Some(recorded)) = folder.incarnation(id) {
            parts.identity.note_recorded(id, recorded);
        }
        let mut config = shard_config(config, id);
        config.log.archive.clone_from(&archive);
        let opened = Shard::open(config, parts.clone()).await;
        let checked = match opened {
            Ok(shard) => {
                let checked = check_life(folder, &shard, &parts.identity);
                shards.insert(id, shard);
                checked.map_err(StartError::from)
            }
            Err(error) => Err(error.into()),
        };
        if let Err(error) = checked {
            close_all(&shards).await;
            return Err(error);
        }
    }
    Ok(shards)
}

/// Compares the incarnation in the log, if it is known already, with the one in the folder.
fn check_life(folder: &DataFolder, shard: &Shard, identity: &Identity) -> Result<(), FolderError> {
    // A node that catches up may record the incarnation before its first entries are synced.
    if !shard.raft().is_healing() {
        folder.check_not_lost(shard.id(), shard.last_index())?;
    }
    // An incarnation that is not recorded yet is written later, so that the start does not wait for it.
    match (incarnation(shard), folder.incarnation(shard.id())?) {
        (Some(found), Some(recorded)) if found != recorded => {
            return Err(FolderError::Incarnation { shard: shard.id(), found, recorded });
        }
        // The log may not be applied that far until a leader sends a message. But messages before that must
        // already say that the region has been created (`raft::memory`).
        (None, Some(recorded)) => identity.learn(shard.id(), recorded),
        _ => {}
    }
    Ok(())
}

fn incarnation(shard: &Shard) -> Option<Incarnation> {
    shard.state().region(|region| region.born())
}

async fn close_all(shards: &BTreeMap<ShardId, Shard>) {
    for shard in shards.values() {
        shard.shutdown().await;
    }
}

fn shard_config(config: &ValidConfig, shard: ShardId) -> ShardConfig {
    let log = LogOptions {
        segment_bytes: config.log.segment_size.0,
        cache_bytes: config.cache_bytes_of_a_shard(),
        queue_bytes: config.queue_bytes_of_a_shard(),
        compress: config.log.compress,
        reserve_bytes: config.log.reserve_size.0,
        // Encrypted zeroes would show the key stream of the records that overwrite them.
        zeroes_ahead: config.disk_key.is_none(),
        ..LogOptions::new(log_id(config, shard))
    };
    ShardConfig {
        shard,
        dir: format!("shard-{shard}").into(),
        members: config.members(),
        is_guest: config.is_guest,
        has_backup: config.backup.is_some(),
        has_disk_key: config.disk_key.is_some(),
        shards: config.shards,
        timings: config.timings,
        drift_max: config.drift_max,
        remembered: config.remembered,
        memory: config.memory_of_a_shard(),
        archive: config.archive.as_ref().map(|archive| ArchiveTimes {
            after: archive.after.0,
            grace: config.log.purge_after.0,
        }),
        compact_every: config.log.compact_every.0,
        scrub_every: config.log.scrub_every.0,
        purge_after: config.log.purge.then_some(config.log.purge_after.0),
        data_dir: config.data_dir.clone(),
        nodes: config.voters.clone(),
        log,
    }
}

/// Returns the id of a shard's log on this node. It is the same at every start, and different on every other
/// node, so that a file of another node is never accepted.
fn log_id(config: &ValidConfig, shard: ShardId) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new_derive_key("anabranch log of one shard on one node");
    for part in [config.cluster.as_bytes(), config.region.as_str().as_bytes()] {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    hasher.update(&config.node.0.to_le_bytes()).update(&shard.0.to_le_bytes());
    let hash = hasher.finalize();
    hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes")
}

fn start_gossip(
    config: &ValidConfig,
    folder: &DataFolder,
    environment: &Environment,
    tls: &LiveTls,
    world: anabranch_gossip::Environment,
    served: BTreeMap<ShardId, Served>,
) -> Result<Gossip, StartError> {
    let mut seed = [0; 32];
    seed[..16].copy_from_slice(&environment.seeds.next_u128().to_le_bytes());
    seed[16..].copy_from_slice(&environment.seeds.next_u128().to_le_bytes());
    let gossip = GossipConfig {
        cluster: config.cluster.clone(),
        region: config.region.clone(),
        node: config.node,
        peers: config.peers.clone(),
        seed,
        reset_key: folder.reset_key(),
        tuning: Tuning { read_on: read_on(), compression: config.compression(), ..Tuning::DEFAULT },
    };
    Ok(Gossip::start(gossip, tls, world, served)?)
}

/// A single-threaded runtime means a simulation, in which everything happens in one order.
fn read_on() -> ReadOn {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => ReadOn::Session,
        _ => ReadOn::BlockingPool,
    }
}

fn serve_raft(
    listener: Box<dyn Listener>,
    (service, operator): (RaftService, Routes),
    tls: LiveTls,
    failed: &watch::Sender<Option<String>>,
) -> Serving {
    let stop = CancellationToken::new();
    let failed = failed.clone();
    let stopped = stop.clone().cancelled_owned();
    let task = tokio::spawn(async move {
        let serving = raft::serve_beside(listener, service, operator, Some(&tls), stopped);
        if let Err(error) = serving.await {
            fail(&failed, format!("the Raft listener failed: {error}"));
        }
    });
    Serving { stop, task: Mutex::new(Some(task)) }
}

/// Serves the API with KurrentDB's protocol beside it, and both again at the global address if there is one.
fn serve_api(
    listener: Box<dyn Listener>,
    global: Option<(Box<dyn Listener>, u16)>,
    gateway: Gateway,
    failed: &watch::Sender<Option<String>>,
) -> Serving {
    let stop = CancellationToken::new();
    let failed = failed.clone();
    let global = global.map(|(listener, port)| (listener, Port::Global(port)));
    let serve = |(listener, port)| {
        grpc::serve(
            listener,
            gateway.clone(),
            KurrentDb::beside(&gateway, port),
            stop.clone().cancelled_owned(),
        )
    };
    let serving = try_join_all([(listener, Port::Api)].into_iter().chain(global).map(serve));
    let task = tokio::spawn(async move {
        if let Err(error) = serving.await {
            fail(&failed, format!("the API failed: {error}"));
        }
    });
    Serving { stop, task: Mutex::new(Some(task)) }
}

fn serve_kafka(listener: Box<dyn Listener>, parts: topics::Parts) -> Serving {
    let stop = CancellationToken::new();
    let task = tokio::spawn(kafka::serve(listener, parts, stop.clone().cancelled_owned()));
    Serving { stop, task: Mutex::new(Some(task)) }
}

fn serve_http(listener: Box<dyn Listener>, gateway: Gateway, config: &ValidConfig) -> Serving {
    let stop = CancellationToken::new();
    let serving =
        anabranch_http::serve(listener, gateway, config.http_origins.clone(), stop.clone());
    Serving { stop, task: Mutex::new(Some(tokio::spawn(serving))) }
}

/// Serves the console. If it fails, the node continues: events matter more than figures.
fn serve_console(listener: Box<dyn Listener>, parts: console::Parts) -> Serving {
    let stop = CancellationToken::new();
    let stopped = stop.clone().cancelled_owned();
    let task = tokio::spawn(async move {
        if let Err(error) = console::serve(listener, parts, stopped).await {
            tracing::error!(%error, "the console and the metrics are no longer served");
        }
    });
    Serving { stop, task: Mutex::new(Some(task)) }
}

fn api_settings(config: &ValidConfig) -> gateway::Settings {
    gateway::Settings {
        access: config.access.clone(),
        nodes: config
            .voters
            .clone()
            .into_iter()
            .chain([(config.node.0, config.addresses.clone())])
            .collect(),
        advertised: config.advertised.clone(),
        limits: config.limits.clone(),
        held_bytes_max: config.sizes().admission.bytes(),
        membership_on_api: config.membership_on_api,
        kurrentdb_short_positions: config.kurrentdb_short_positions,
        ..gateway::Settings::default()
    }
}

fn api_tls(config: &ValidConfig, tls: &LiveTls) -> gateway::Tls {
    let callers = if config.tls.client_certificates {
        Callers::WithCertificate
    } else if config.access.is_some() {
        Callers::WithOrWithoutCertificate
    } else {
        Callers::Anonymous
    };
    gateway::Tls { certificates: tls.clone(), callers, is_required: config.tls.api }
}

/// Stores the reason of a failure. Only the first reason counts.
fn fail(failed: &watch::Sender<Option<String>>, reason: String) {
    failed.send_if_modified(|held| {
        let first = held.is_none();
        held.get_or_insert(reason);
        first
    });
}

/// Pause before the incarnation is recorded again, after a try that found no room.
const RECORD_AGAIN: Duration = Duration::from_secs(1);

/// Records the incarnation of the region to which the log belongs, once the log contains it.
async fn record_birth(
    folder: Arc<DataFolder>,
    shard: Shard,
    failed: watch::Sender<Option<String>>,
) {
    let mut applied = shard.state().applied();
    let incarnation = loop {
        applied.borrow_and_update();
        if let Some(found) = incarnation(&shard) {
            break found;
        }
        if applied.changed().await.is_err() {
            return;
        }
    };
    loop {
        let folder = Arc::clone(&folder);
        let id = shard.id();
        match blocking(move || folder.record(id, incarnation)).await {
            Ok(()) => return,
            // Until then the log itself has it.
            Err(error) if error.may_pass() => tokio::time::sleep(RECORD_AGAIN).await,
            Err(error) => return fail(&failed, format!("{:#}", anyhow::Error::from(error))),
        }
    }
}

async fn report_fatal(shard: Shard, failed: watch::Sender<Option<String>>) {
    let mut fatal = shard.raft().fatal();
    let reason = fatal.wait_for(Option::is_some).await.map(|reason| reason.clone());
    if let Ok(Some(reason)) = reason {
        fail(&failed, format!("shard {} has stopped: {reason}", shard.id()));
    }
}
