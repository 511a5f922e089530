//! Regions of one node each, and the faults that a test causes in them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anabranch_core::sequencer::Submission;
use anabranch_core::{Event, NodeId, RegionName, Request, ShardId};
use anabranch_gossip::{
    Answer, Cut, DevCa, Environment, Gossip, GossipConfig, LinkRules, NotReady, PeerRegion, Served,
    ShapedUdp, SystemResolver, Tuning,
};
use anabranch_log::LogOptions;
use anabranch_log::derived::FileCheckpoints;
use anabranch_log::derived::states::MemoryStates;
use anabranch_log::disk::{Disk, MemoryDisk};
use anabranch_proto::carried::{self, Carried};
use anabranch_server::env::{CHECKPOINTS, Clock, OsSeeds, RealStorage, SystemClock, TokioNet};
use anabranch_server::raft::{Identity, Node, Timings};
use anabranch_server::shard::{COMPARE_HEADS, Heads, Shard, ShardConfig, ShardParts};
use anabranch_server::views::states::SharedStates;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::ports::free_address;

const SHARD: ShardId = ShardId(0);

pub struct World {
    ca: DevCa,
    names: Vec<RegionName>,
    addresses: Vec<SocketAddr>,
    regions: Vec<Region>,
}

/// Data that is deleted before a region starts again.
#[derive(Debug, Clone, Copy)]
pub enum Derived {
    Nothing,
    Checkpoints,
    Index,
    Everything,
}

/// The system's clocks, with a wall clock that may be wrong.
#[derive(Clone)]
struct WrongClock {
    right: SystemClock,
    off_ms: Arc<AtomicI64>,
}

impl Clock for WrongClock {
    fn unix_ms(&self) -> u64 {
        self.right.unix_ms().saturating_add_signed(self.off_ms.load(Ordering::Relaxed))
    }
    fn monotonic(&self) -> Duration {
        self.right.monotonic()
    }
}

struct Region {
    /// Offset of the region's wall clock. It stays the same over restarts.
    clock_off_ms: Arc<AtomicI64>,
    disk: MemoryDisk,
    states: MemoryStates,
    rules: LinkRules,
    shard: Shard,
    gossip: Gossip,
}

pub fn event(stream: &str, payload: &str) -> Event {
    Event {
        stream: stream.into(),
        id: None,
        kind: "Happened".into(),
        metadata: BTreeMap::new(),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
    }
}

pub fn submission(stream: &str, payload: &str) -> Submission {
    let events = vec![event(stream, payload)];
    Submission::from(Request { producer: None, events })
}

impl World {
    pub async fn start(names: &[&str]) -> Self {
        let names: Vec<_> = names.iter().map(|name| RegionName::new(name).unwrap()).collect();
        let addresses = names.iter().map(|_| free_address()).collect();
        let ca = DevCa::generate().unwrap();
        let mut world = Self { ca, names, addresses, regions: Vec::new() };
        for nth in 0..world.names.len() {
            let disk = MemoryDisk::new(nth as u64);
            let states = MemoryStates::new();
            let clock = Arc::default();
            let region = world.open(nth, clock, disk, states, LinkRules::new()).await;
            world.regions.push(region);
        }
        for region in &world.regions {
            ready(&region.shard).await;
        }
        world
    }

    async fn open(
        &self,
        nth: usize,
        clock_off_ms: Arc<AtomicI64>,
        disk: MemoryDisk,
        states: MemoryStates,
        rules: LinkRules,
    ) -> Region {
        let name = self.names[nth].clone();
        let off_ms = Arc::clone(&clock_off_ms);
        let clock: Arc<dyn Clock> = Arc::new(WrongClock { right: SystemClock::new(), off_ms });
        let (publish, gossip) = watch::channel(None);
        let config = ShardConfig {
            is_guest: false,
            has_backup: false,
            has_disk_key: false,
            shard: SHARD,
            dir: PathBuf::from("shard-0"),
            members: self.names.clone(),
            shards: 1,
            timings: Timings::default(),
            drift_max: Duration::from_millis(500),
            archive: None,
            compact_every: Duration::from_secs(600),
            purge_after: None,
            scrub_every: Duration::from_secs(3_600),
            data_dir: Default::default(),
            nodes: Default::default(),
            memory: Default::default(),
            remembered: anabranch_core::region::REMEMBERED_BYTES,
            // Small, so that a test has sealed segments and index files.
            log: LogOptions { segment_bytes: 64 * 1024, ..LogOptions::new([nth as u8; 16]) },
        };
        let on_disk = Arc::new(disk.clone());
        let beside = Arc::new(states.clone());
        let parts = ShardParts {
            files_of_states: Arc::new(anabranch_log::derived::states::MemoryStates::new()),
            time: Default::default(),
            siblings: Default::default(),
            scheme: Arc::new(anabranch_server::env::Ed25519),
            keys: None,
            identity: Arc::new(Identity::new(name.clone(), NodeId(1))),
            disk: on_disk.clone(),
            states: Arc::new(SharedStates::over(beside.clone())),
            checkpoints: Arc::new(FileCheckpoints::new(on_disk, CHECKPOINTS, beside)),
            storage: Arc::new(RealStorage),
            net: Arc::new(TokioNet),
            tls: None,
            clock: Arc::clone(&clock),
            seeds: Arc::new(OsSeeds),
            gossip,
        };
        let shard = Shard::open(config, parts).await.expect("it opens");
        let address = || "127.0.0.1:1".to_owned();
        let node = Node { raft_address: address(), api_address: address() };
        shard.raft().initialize(BTreeMap::from([(1, node)])).await.expect("it is alone");
        let socket = bind(self.addresses[nth], &rules).await;
        let gossip = self.gossip(nth, &shard, socket, clock);
        publish.send_replace(Some(gossip.clone()));
        Region { clock_off_ms, disk, states, rules, shard, gossip }
    }

    fn gossip(
        &self,
        nth: usize,
        shard: &Shard,
        socket: ShapedUdp,
        clock: Arc<dyn Clock>,
    ) -> Gossip {
        let others = (0..self.names.len()).filter(|other| *other != nth);
        let peers = others.map(|other| PeerRegion {
            region: self.names[other].clone(),
            addresses: vec![self.addresses[other].to_string()],
        });
        let config = GossipConfig {
            cluster: "test".into(),
            region: self.names[nth].clone(),
            node: NodeId(1),
            peers: peers.collect(),
            seed: [nth as u8; 32],
            reset_key: [nth as u8; 32],
            tuning: Tuning::DEFAULT,
        };
        let tls = self.ca.identity(&self.names[nth], &[]).unwrap();
        let environment = Environment {
            socket: Arc::new(socket),
            runtime: Arc::new(quinn::TokioRuntime),
            resolver: Arc::new(SystemResolver),
            clock: Arc::new(move || clock.unix_ms()),
        };
        let answers = Answers { founders: self.names.clone(), shard: shard.clone() };
        let served = Served { source: shard.source(), answer: Some(Arc::new(answers)) };
        let shards = BTreeMap::from([(SHARD, served)]);
        Gossip::start(config, &tls.into(), environment, shards).expect("it starts")
    }

    pub fn shard(&self, region: usize) -> Shard {
        self.regions[region].shard.clone()
    }

    pub fn name(&self, region: usize) -> RegionName {
        self.names[region].clone()
    }

    pub fn gossip_of(&self, nth: usize) -> &Gossip {
        &self.regions[nth].gossip
    }

    /// Waits until these regions hold the same events, all final, in the same order. Returns the number of
    /// events.
    pub async fn settled(&self, regions: &[usize], within: Duration) -> u64 {
        let deadline = Instant::now() + within;
        loop {
            let views = regions.iter().map(|nth| {
                let state = self.regions[*nth].shard.state();
                let frontier = state.region(|region| region.frontier().clone());
                (state.order(), frontier)
            });
            let views: Vec<_> = views.collect();
            let is_final = views.iter().all(|(order, held)| order.position == held.events());
            if is_final && views.iter().all(|view| *view == views[0]) {
                return views[0].0.position;
            }
            assert!(Instant::now() < deadline, "not settled: {:#?}", self.explain());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn append(&self, region: usize, stream: &str, payload: &str) {
        let within = Duration::from_secs(5);
        self.shard(region).append(submission(stream, payload), 1, within).await.expect("it leads");
    }

    pub fn cut_off(&self, region: usize) {
        for (nth, other) in self.regions.iter().enumerate().filter(|(nth, _)| *nth != region) {
            self.regions[region].rules.cut(self.addresses[nth], Cut::Both);
            other.rules.cut(self.addresses[region], Cut::Both);
        }
    }

    pub fn heal(&self, region: usize) {
        for (nth, other) in self.regions.iter().enumerate().filter(|(nth, _)| *nth != region) {
            self.regions[region].rules.heal(self.addresses[nth]);
            other.rules.heal(self.addresses[region]);
        }
    }

    /// Cuts the link between two regions.
    pub fn cut_between(&self, one: usize, other: usize) {
        self.regions[one].rules.cut(self.addresses[other], Cut::Both);
        self.regions[other].rules.cut(self.addresses[one], Cut::Both);
    }

    pub fn heal_between(&self, one: usize, other: usize) {
        self.regions[one].rules.heal(self.addresses[other]);
        self.regions[other].rules.heal(self.addresses[one]);
    }

    /// Stops a region cleanly, and opens it again from its disk.
    pub async fn restart(&mut self, nth: usize) {
        self.restart_without(nth, Derived::Nothing).await;
    }

    /// Does the same as [`restart`](Self::restart), but deletes derived data in between.
    pub async fn restart_without(&mut self, nth: usize, deleted: Derived) {
        self.restart_after(nth, |disk, states| forget(deleted, disk, states)).await;
    }

    /// Returns a copy of a region's disk as it would be after a power failure now.
    pub fn copy(&self, nth: usize) -> MemoryDisk {
        let copy = self.regions[nth].disk.fork(nth as u64);
        copy.crash();
        copy
    }

    /// Stops a region, replaces its disk by an older copy, and opens it again.
    pub async fn set_back(&mut self, nth: usize, copy: &MemoryDisk) {
        self.restart_after(nth, |disk, states| {
            disk.restore(copy);
            states.clear();
        })
        .await;
    }

    /// Sets the offset of a region's wall clock.
    pub fn set_clock(&self, nth: usize, off_ms: i64) {
        self.regions[nth].clock_off_ms.store(off_ms, Ordering::Relaxed);
    }

    /// Returns the number of sessions that one region has opened with another so far.
    pub fn sessions(&self, one: usize, other: usize) -> u64 {
        let links = self.regions[one].gossip.links(SHARD);
        links.iter().find(|link| link.region == self.names[other]).expect("a member").sessions
    }

    /// Waits until one region has a session with another, or has none.
    pub async fn until_hears(&self, one: usize, other: usize, hears: bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        let is_heard = || {
            let links = self.regions[one].gossip.links(SHARD);
            links.iter().any(|link| link.connected && link.region == self.names[other])
        };
        while is_heard() != hears {
            assert!(Instant::now() < deadline, "region {one} hears {other}: still not {hears}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn restart_after(&mut self, nth: usize, change: impl FnOnce(&MemoryDisk, &MemoryStates)) {
        let region = self.regions.remove(nth);
        region.gossip.shutdown().await;
        region.shard.shutdown().await;
        let Region { clock_off_ms, disk, states, rules, shard, gossip } = region;
        drop((shard, gossip));
        change(&disk, &states);
        let region = self.open(nth, clock_off_ms, disk, states, rules).await;
        ready(&region.shard).await;
        self.regions.insert(nth, region);
    }

    /// Waits until one region holds `events`.
    pub async fn holds(&self, region: usize, events: u64, within: Duration) {
        let deadline = Instant::now() + within;
        let state = self.shard(region).state().clone();
        let mut applied = state.applied();
        while applied.borrow_and_update().position < events {
            let moved = tokio::time::timeout_at(deadline, applied.changed()).await;
            assert!(moved.is_ok(), "held {} of {events}", state.applied().borrow().position);
        }
    }

    /// Waits until every region holds `events`, all final, and checks that all have the same history.
    pub async fn converged(&self, events: u64, within: Duration) {
        let deadline = Instant::now() + within;
        for region in &self.regions {
            let mut moved = region.shard.state().order_moved();
            let reached = moved.wait_for(|position| *position >= events);
            if tokio::time::timeout_at(deadline, reached).await.is_err() {
                panic!("not converged: {:#?}", self.explain());
            }
        }
        let views: Vec<_> = self.regions.iter().map(|r| r.shard.state().order()).collect();
        let states: Vec<_> = self.regions.iter().map(|r| r.shard.state()).collect();
        for (view, state) in views.iter().zip(&states) {
            assert_eq!(view.position, events, "exactly as many events as were written");
            assert_eq!(view, &views[0], "the same global order");
            state.region(|region| {
                states[0].region(|first| {
                    assert_eq!(region.frontier(), first.frontier());
                    assert_eq!(region.buckets(), first.buckets(), "the same streams");
                });
            });
        }
    }

    fn explain(&self) -> Vec<String> {
        let explain = |region: &Region| {
            let state = region.shard.state();
            let frontier = state.region(|r| r.frontier().clone());
            let finality = state.finality();
            let links = region.gossip.links(SHARD);
            format!(
                "holds {frontier:?}, order at {}, waits for {:?}, heard {:?}, links {links:?}, \
                 held {:?}",
                state.order().position,
                finality.blocked_by,
                region.shard.heard(),
                region.shard.held(),
            )
        };
        self.regions.iter().map(explain).collect()
    }

    pub async fn stop(self) {
        for region in &self.regions {
            region.gossip.shutdown().await;
            region.shard.shutdown().await;
        }
    }
}

/// Deletes derived data.
fn forget(deleted: Derived, disk: &MemoryDisk, states: &MemoryStates) {
    if matches!(deleted, Derived::Checkpoints | Derived::Everything) {
        remove_files(disk, CHECKPOINTS);
        states.clear();
    }
    if matches!(deleted, Derived::Index | Derived::Everything) {
        remove_files(disk, "shard-0/index");
    }
}

fn remove_files(disk: &MemoryDisk, folder: &str) {
    let folder = Path::new(folder);
    let files = disk.list(folder).unwrap();
    assert!(!files.is_empty(), "there are files in {} to delete", folder.display());
    files.iter().for_each(|file| disk.remove(&folder.join(file)).unwrap());
}

/// Opens a socket. Tries again while the port is in use, because QUIC releases it some time after an endpoint
/// was closed. With a handshake under way, that takes three seconds or more.
async fn bind(address: SocketAddr, rules: &LinkRules) -> ShapedUdp {
    for _ in 0..1_500 {
        if let Ok(socket) = ShapedUdp::bind(address, rules.clone()) {
            return socket;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("{address} stays in use")
}

/// Waits until a shard is the leader and its log has begun.
pub async fn ready(shard: &Shard) {
    let mut applied = shard.state().applied();
    let born = async {
        while shard.state().region(|region| region.origin().is_none())
            || !shard.raft().leadership().borrow().ready
        {
            let _ = tokio::time::timeout(Duration::from_millis(50), applied.changed()).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), born).await.expect("a lone node leads soon");
}

/// Stand-in for the gateway. It answers questions about payloads and heads, and takes any other for the question for the founders.
struct Answers {
    founders: Vec<RegionName>,
    shard: Shard,
}

impl Answer for Answers {
    fn answer<'a>(
        &'a self,
        from: &'a RegionName,
        _: ShardId,
        question: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, NotReady>> {
        Box::pin(async move {
            match Carried::decode(question) {
                Ok(Carried::Payloads(asked)) => {
                    return Ok(carried::answered(self.shard.give_payloads(from, asked).await));
                }
                Ok(Carried::Call(call)) if call.method == COMPARE_HEADS => {
                    let heads = Heads::decode(call.message).unwrap();
                    return Ok(carried::answered(Ok(self.shard.compare_heads(heads).await)));
                }
                _ => {}
            }
            let mut names: Vec<_> = self.founders.iter().map(RegionName::as_str).collect();
            names.sort_unstable();
            Ok(carried::answered(Ok(names.join(",").into())))
        })
    }
}
