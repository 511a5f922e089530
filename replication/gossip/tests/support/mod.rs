//! Regions in one process, with real QUIC over real sockets and with logs in memory.

#![allow(dead_code, reason = "every test file uses a part of it")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anabranch_core::{Bundle, Context, Digest, NodeId, Origin, RegionName, Seq, ShardId, Stamp};
use anabranch_gossip::{
    Answer, BoxFuture, ClockAnswer, ClockTrust, DevCa, Environment, Gossip, GossipConfig,
    LinkRules, LinkStatus, OfferError, PeerRegion, Served, ShapedUdp, Sink, Source, SourceError,
    SystemResolver, Tuning,
};
use tokio::sync::watch;
use tokio::time::Instant;

#[path = "../../src/session/testing.rs"]
#[allow(dead_code)]
pub mod history;
pub use history::{bundle_after, origin};

pub mod noise;
mod oracle;
pub use oracle::*;

pub const SHARD: ShardId = ShardId(0);

pub fn region(name: &str) -> RegionName {
    RegionName::new(name).unwrap()
}

/// Log of a region in memory. It is both source and sink, and fails the test if gossip breaks the
/// contract.
pub struct Log {
    own: Origin,
    held: Mutex<BTreeMap<Origin, Vec<Bundle>>>,
    heard: Mutex<BTreeMap<Origin, Digest>>,
    changed: watch::Sender<u64>,
    /// Trust of the node in its own clock.
    pub trust: Mutex<ClockTrust>,
    /// Times that the nodes of other regions answered.
    pub clocks: Mutex<BTreeMap<RegionName, Vec<ClockAnswer>>>,
    /// While true, the sink takes no bundles.
    pub stalled: watch::Sender<bool>,
    /// Bytes of bundles that were read for sending.
    pub bytes_read: AtomicUsize,
    /// Number of offers that were taken.
    pub offers: AtomicUsize,
    /// Number of an event. The bundle that holds it is changed when it is read, in every origin.
    pub alter: Mutex<Option<Seq>>,
    /// Origin that the importer holds back.
    pub holds: Mutex<Option<Origin>>,
    /// Answers to questions.
    pub oracle: Arc<Oracle>,
}

impl Log {
    pub fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            own: origin(name),
            held: Default::default(),
            heard: Default::default(),
            changed: watch::Sender::new(0),
            trust: Mutex::new(ClockTrust::Unproven),
            clocks: Default::default(),
            stalled: watch::Sender::new(false),
            bytes_read: AtomicUsize::new(0),
            offers: AtomicUsize::new(0),
            alter: Mutex::new(None),
            holds: Mutex::new(None),
            oracle: Oracle::new(),
        })
    }

    /// Appends events of this region.
    pub fn append(&self, bundles: usize, events: u32) {
        for _ in 0..bundles {
            let mut held = self.held.lock().unwrap();
            let own = held.entry(self.own.clone()).or_default();
            own.push(bundle_after(&self.own, own.last(), events));
        }
        self.changed.send_modify(|version| *version += 1);
    }

    pub fn append_bundles(&self, bundles: Vec<Bundle>) {
        self.held.lock().unwrap().entry(self.own.clone()).or_default().extend(bundles);
        self.changed.send_modify(|version| *version += 1);
    }

    /// Forgets an origin, as the importer does with its queue when a region is parked.
    pub fn forget(&self, origin: &Origin) {
        self.held.lock().unwrap().remove(origin);
    }

    pub fn bundles(&self, origin: &Origin) -> Vec<Bundle> {
        self.held.lock().unwrap().get(origin).cloned().unwrap_or_default()
    }

    pub fn seq(&self, origin: &Origin) -> u64 {
        let held = self.held.lock().unwrap();
        held.get(origin).and_then(|bundles| bundles.last()).map_or(0, |bundle| bundle.last().0)
    }

    fn frontier(&self) -> Context {
        let held = self.held.lock().unwrap();
        held.iter().filter_map(|(o, bundles)| Some((o.clone(), bundles.last()?.last()))).collect()
    }
}

impl Source for Log {
    fn origin(&self) -> Option<Origin> {
        Some(self.own.clone())
    }
    fn digests(&self) -> Vec<Digest> {
        let frontier = self.frontier();
        let stamp = Stamp(frontier.events());
        let mut digests = vec![Digest { origin: self.own.clone(), stamp, frontier, proof: None }];
        digests.extend(self.heard.lock().unwrap().values().cloned());
        digests
    }
    fn read_origin(
        &self,
        origin: &Origin,
        from: Seq,
        max_bytes: usize,
    ) -> Result<Vec<Bundle>, SourceError> {
        let held = self.held.lock().unwrap();
        let Some(bundles) = held.get(origin) else { return Ok(Vec::new()) };
        let start = bundles.partition_point(|bundle| bundle.last() < from);
        let mut bytes = 0;
        let fits = |bundle: &&Bundle| {
            bytes += bundle.encoded().len();
            bytes <= max_bytes || bytes == bundle.encoded().len()
        };
        let mut read: Vec<Bundle> = bundles[start..].iter().take_while(fits).cloned().collect();
        let sum: usize = read.iter().map(|bundle| bundle.encoded().len()).sum();
        self.bytes_read.fetch_add(sum, Ordering::Relaxed);
        if let Some(seq) = *self.alter.lock().unwrap() {
            let holds = |bundle: &&mut Bundle| bundle.first() <= seq && seq <= bundle.last();
            read.iter_mut().filter(holds).for_each(alter);
        }
        Ok(read)
    }
    fn clock_trust(&self, _unix_ms: u64) -> ClockTrust {
        *self.trust.lock().unwrap()
    }
    fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

/// Flips a bit in the payload of the last event, as a bad disk or a forger would.
fn alter(bundle: &mut Bundle) {
    let mut bytes = bundle.encoded().to_vec();
    let at = bytes.len() - 20;
    bytes[at] ^= 1;
    *bundle = Bundle::decode_trusted(bytes.into()).unwrap();
}

impl Sink for Log {
    fn next_wanted(&self, origin: &Origin) -> Seq {
        Seq(self.seq(origin) + 1)
    }
    fn offer(
        &self,
        via: &RegionName,
        bundles: Vec<Bundle>,
    ) -> BoxFuture<'_, Result<(), OfferError>> {
        let via = via.clone();
        Box::pin(async move {
            self.stalled.subscribe().wait_for(|stalled| !stalled).await.unwrap();
            let origin = bundles[0].origin().clone();
            if self.holds.lock().unwrap().as_ref() == Some(&origin) {
                return Err(OfferError::Held { origin, reason: "a test says so".into() });
            }
            let mut held = self.held.lock().unwrap();
            let log = held.entry(origin.clone()).or_default();
            for bundle in bundles {
                let next = log.last().map_or(Seq(1), |last| last.last().next());
                assert_eq!((bundle.first(), bundle.origin()), (next, &origin), "offered by {via}");
                log.push(bundle);
            }
            drop(held);
            self.offers.fetch_add(1, Ordering::Relaxed);
            self.changed.send_modify(|version| *version += 1);
            Ok(())
        })
    }
    fn offer_digest(&self, _: &RegionName, digest: Digest) -> bool {
        let is_other = digest.origin != self.own;
        if is_other {
            self.heard.lock().unwrap().insert(digest.origin.clone(), digest);
        }
        is_other
    }
    fn hear_clock(&self, via: &RegionName, answer: ClockAnswer) {
        self.clocks.lock().unwrap().entry(via.clone()).or_default().push(answer);
    }
}

/// Region with one node.
pub struct Region {
    pub log: Arc<Log>,
    pub gossip: Gossip,
    pub rules: LinkRules,
    pub address: SocketAddr,
}

impl Region {
    pub fn link(&self, name: &str) -> LinkStatus {
        let links = self.gossip.links(SHARD);
        links.into_iter().find(|link| link.region.as_str() == name).unwrap()
    }

    /// Cuts the connection to another region in both directions.
    pub fn cut(&self, other: &Region) {
        self.rules.cut(other.address, anabranch_gossip::Cut::Both);
        other.rules.cut(self.address, anabranch_gossip::Cut::Both);
    }

    pub fn heal(&self, other: &Region) {
        self.rules.heal(other.address);
        other.rules.heal(self.address);
    }

    pub fn lead(&self) {
        self.gossip.pull(SHARD, Some(self.log.clone()));
    }
}

/// Description of a region to start.
pub struct Plan<'a> {
    pub ca: &'a DevCa,
    pub name: &'a str,
    /// Name and address of each peer. A region that is named twice has two addresses.
    pub peers: Vec<(&'a str, SocketAddr)>,
    pub clock_ahead_ms: u64,
}

pub fn socket(rules: &LinkRules, address: SocketAddr) -> Arc<ShapedUdp> {
    Arc::new(ShapedUdp::bind(address, rules.clone()).unwrap())
}

pub fn anywhere() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

/// Returns the times and limits of the tests.
pub fn tuning() -> Tuning {
    Tuning { silence: Duration::from_millis(1_500), ..Tuning::DEFAULT }
}

pub fn start(plan: Plan<'_>, log: Arc<Log>, rules: LinkRules, socket: Arc<ShapedUdp>) -> Region {
    start_with(plan, log, rules, socket, tuning(), Instant::now())
}

/// Starts a region whose clock counts from `began`.
fn start_with(
    plan: Plan<'_>,
    log: Arc<Log>,
    rules: LinkRules,
    socket: Arc<ShapedUdp>,
    tuning: Tuning,
    began: Instant,
) -> Region {
    let name = region(plan.name);
    let mut peers: Vec<PeerRegion> = Vec::new();
    for (name, address) in &plan.peers {
        match peers.iter_mut().find(|peer| peer.region.as_str() == *name) {
            Some(peer) => peer.addresses.push(address.to_string()),
            None => {
                let addresses = vec![address.to_string()];
                peers.push(PeerRegion { region: region(name), addresses });
            }
        }
    }
    let config = GossipConfig {
        cluster: "test".into(),
        region: name.clone(),
        node: NodeId(1),
        peers,
        seed: [7; 32],
        reset_key: [8; 32],
        tuning,
    };
    let tls = plan.ca.identity(&name, &[]).unwrap();
    let ahead = plan.clock_ahead_ms;
    let address = quinn::AsyncUdpSocket::local_addr(&*socket).unwrap();
    let environment = Environment {
        socket,
        runtime: Arc::new(quinn::TokioRuntime),
        resolver: Arc::new(SystemResolver),
        clock: Arc::new(move || 1_800_000_000_000 + ahead + began.elapsed().as_millis() as u64),
    };
    let source: Arc<dyn Source> = log.clone();
    let answer: Arc<dyn Answer> = log.oracle.clone();
    let shards = BTreeMap::from([(SHARD, Served { source, answer: Some(answer) })]);
    let gossip = Gossip::start(config, &tls.into(), environment, shards).unwrap();
    Region { log, gossip, rules, address }
}

/// Starts regions that all know each other.
pub fn regions(names: &[&str]) -> Vec<Region> {
    regions_with(names, |_| tuning())
}

/// Starts regions that all know each other, each with its own times and limits.
pub fn regions_with(names: &[&str], tuning: impl Fn(&str) -> Tuning) -> Vec<Region> {
    let ca = DevCa::generate().unwrap();
    let bound: Vec<_> = names
        .iter()
        .map(|name| {
            let rules = LinkRules::new();
            let socket = socket(&rules, anywhere());
            (*name, rules, quinn::AsyncUdpSocket::local_addr(&*socket).unwrap(), socket)
        })
        .collect();
    let addresses: Vec<_> = bound.iter().map(|(name, _, address, _)| (*name, *address)).collect();
    let began = Instant::now();
    bound
        .into_iter()
        .enumerate()
        .map(|(nth, (name, rules, _, socket))| {
            let peers = addresses.iter().copied().filter(|(peer, _)| *peer != name).collect();
            let plan = Plan { ca: &ca, name, peers, clock_ahead_ms: 250 * nth as u64 };
            start_with(plan, Log::new(name), rules, socket, tuning(name), began)
        })
        .collect()
}

/// Waits until `condition` holds, and returns how long that took. Fails the test after `limit`.
pub async fn eventually(
    limit: Duration,
    what: &str,
    mut condition: impl FnMut() -> bool,
) -> Duration {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < limit, "not within {limit:?}: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    began.elapsed()
}
