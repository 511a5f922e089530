//! Driver of gossip. A node has one QUIC endpoint. Each region that pulls from this node has a session
//! here. While this node leads a shard, it also has a session to each region that it pulls from.

mod answer;
pub mod ask;
mod congestion;
mod link;
pub mod links;
mod pull;
mod serve;
mod stream;
mod tap;
mod timing;
mod traffic;
mod transport;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anabranch_core::errors::causes;
use anabranch_core::opaque::Opaque;
use anabranch_core::{RegionName, ShardId};
use bytes::Bytes;
use quinn::{AsyncUdpSocket, ConnectionError, Endpoint, Runtime, TokioRuntime, VarInt};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::answer::Room;
use self::ask::{AskError, Lines};
use self::links::{Board, LinkStatus};
use crate::config::{GossipConfig, PeerRegion};
use crate::frame::{Hello, WIRE_VERSION};
use crate::resolver::SystemResolver;
use crate::session::SessionError;
use crate::tls::{Certified, LiveTls, TlsError, TlsIdentity};
use crate::traits::{Answer, Resolve, Served, Sink, Source, SourceError, WallClock};

/// Longest time that a shutdown waits for open answers, and again for peers to notice.
const DRAIN: Duration = Duration::from_millis(500);

/// Codes for closing a session, for the other side's log, and for ending the stream of a question.
mod code {
    use quinn::VarInt;

    pub(super) const SHUTDOWN: VarInt = VarInt::from_u32(1);
    pub(super) const NOT_READY: VarInt = VarInt::from_u32(2);
    pub(super) const REFUSED: VarInt = VarInt::from_u32(3);
    pub(super) const FAILED: VarInt = VarInt::from_u32(4);
    pub(super) const OUT_OF_TIME: VarInt = VarInt::from_u32(5);
}

/// Reason why gossip could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Certificates or keys are missing or not valid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The TLS configuration has no cipher that QUIC needs.
    #[error("set up QUIC")]
    Quic(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The certificate is for another region.
    #[error("the certificate is for region {certified}, but the configuration says {configured}")]
    WrongRegion {
        /// Region in the certificate.
        certified: RegionName,
        /// Region in the configuration.
        configured: RegionName,
    },
    /// A peer region has no address, is named twice, or is this region.
    #[error("peer region {region} {problem}")]
    Peer {
        /// Name of the peer region.
        region: RegionName,
        /// Problem with it.
        problem: &'static str,
    },
    /// The UDP socket could not be opened.
    #[error("open the gossip endpoint")]
    Socket(#[from] io::Error),
}

/// Reason why a session ended.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("resolve {address}")]
    Resolve { address: String, source: io::Error },
    #[error("{address} has no address")]
    NoAddress { address: String },
    #[error("connect to {address}")]
    Connect { address: SocketAddr, source: quinn::ConnectError },
    #[error("no connection to {address} within {waited:?}")]
    Timeout { address: String, waited: Duration },
    #[error("connection lost: {0}")]
    Lost(#[from] ConnectionError),
    #[error("the remote ended the connection")]
    Ended,
    #[error("the remote is silent, and another node of its region answers")]
    Replaced,
    #[error(transparent)]
    Session(Box<SessionError>),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Settings(#[from] StartError),
    #[error("region {region} is not configured as a peer")]
    UnknownRegion { region: RegionName },
    #[error("this node does not serve shard {shard}, or has no log for it yet")]
    NotReady { shard: ShardId },
    #[error("this node is not the leader of the shard")]
    NotLeader,
}

impl From<SessionError> for LinkError {
    fn from(error: SessionError) -> Self {
        Self::Session(error.into())
    }
}

impl LinkError {
    fn code(&self) -> VarInt {
        match self {
            Self::NotReady { .. } => code::NOT_READY,
            Self::UnknownRegion { .. } | Self::Tls(_) => code::REFUSED,
            _ => code::FAILED,
        }
    }

    /// Returns the message with its causes, for logs and for the other side.
    fn report(&self) -> String {
        causes(self)
    }
}

/// Connections to the outside world. They are passed in, so that a simulation can replace them.
pub struct Environment {
    /// Socket for packets.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// Timers and tasks for QUIC.
    pub runtime: Arc<dyn Runtime>,
    /// Resolver of node addresses.
    pub resolver: Arc<dyn Resolve>,
    /// Wall time in Unix milliseconds.
    pub clock: WallClock,
}

impl Environment {
    /// Returns the real world: a UDP socket bound to `address`. Call this within a tokio runtime.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn udp(address: SocketAddr, clock: WallClock) -> io::Result<Self> {
        let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime);
        let socket = runtime.wrap_udp_socket(transport::bind(address)?)?;
        Ok(Self { socket, runtime, resolver: Arc::new(SystemResolver), clock })
    }
}

/// State that all tasks of a node's gossip share.
struct Shared {
    config: GossipConfig,
    endpoint: Endpoint,
    tls: LiveTls,
    resolver: Arc<dyn Resolve>,
    clock: WallClock,
    shards: BTreeMap<ShardId, Shard>,
    /// Room for the questions of other regions.
    room: Room,
    tap: tap::Tap,
    traffic: traffic::Traffic,
}

/// State of one shard.
struct Shard {
    source: Arc<dyn Source>,
    answer: Option<Arc<dyn Answer>>,
    board: Arc<Board>,
    lines: Lines,
    sink: watch::Sender<Option<Arc<dyn Sink>>>,
}

impl Shared {
    /// Returns the other regions: those of the configuration, and those that the shard's log has invited.
    fn peers(&self, shard: &Shard) -> Vec<PeerRegion> {
        let GossipConfig { peers, region: own, .. } = &self.config;
        let mut invited = shard.source.invited();
        invited
            .retain(|new| new.region != *own && peers.iter().all(|peer| peer.region != new.region));
        peers.iter().cloned().chain(invited).collect()
    }

    /// Runs a session with the region that the other side's certificate names, until it ends or the certificate is withdrawn.
    async fn while_trusted<F>(
        &self,
        connection: &quinn::Connection,
        session: impl FnOnce(RegionName) -> F,
    ) -> LinkError
    where
        F: Future<Output = LinkError>,
    {
        let chain = connection.peer_identity().and_then(|chain| chain.downcast().ok());
        match self.tls.admit(*chain.unwrap_or_default()) {
            Ok((Certified::Region(region), until_refused)) => {
                let _counted = self.traffic.count(&region, connection);
                tokio::select! {
                    biased;
                    error = until_refused => error.into(),
                    error = session(region) => error,
                }
            }
            Ok(_) => TlsError::Refused { problem: "it must name one region".to_owned() }.into(),
            Err(error) => error.into(),
        }
    }

    /// Returns the hello with which this node starts a session about `shard`.
    fn hello(&self, shard: ShardId, source: &dyn Source) -> Hello {
        Hello {
            version: WIRE_VERSION,
            cluster: self.config.cluster.clone(),
            region: self.config.region.clone(),
            node: self.config.node,
            shard,
            origin: source.origin(),
        }
    }
}

/// Handle of a node's gossip.
///
/// Gossip serves the sessions of other regions as long as it runs. It pulls only while the node leads
/// the shard; see [`pull`](Self::pull). Dropping the last handle ends it at once. Prefer
/// [`shutdown`](Self::shutdown).
#[derive(Clone)]
pub struct Gossip {
    shared: Opaque<Shared>,
    tasks: Arc<Mutex<JoinSet<()>>>,
}

impl Gossip {
    /// Opens the endpoint and serves `shards`. Call this within a tokio runtime.
    ///
    /// # Errors
    /// [`StartError`]. Nothing runs then.
    pub fn start(
        config: GossipConfig,
        tls: &LiveTls,
        environment: Environment,
        shards: BTreeMap<ShardId, Served>,
    ) -> Result<Self, StartError> {
        let mut identities = tls.subscribe();
        let identity = identities.borrow_and_update().clone();
        check(&config, &identity)?;
        let Environment { socket, runtime, resolver, clock } = environment;
        let server = transport::server_config(&identity, clock.clone(), &config.tuning)?;
        let endpoint_config = transport::endpoint_config(&config);
        let endpoint =
            Endpoint::new_with_abstract_socket(endpoint_config, Some(server), socket, runtime)?;
        let shards = shards.into_iter().map(|(id, Served { source, answer })| {
            let board = Arc::new(Board::new(&config));
            let lines = Lines::default();
            (id, Shard { source, answer, board, lines, sink: watch::Sender::new(None) })
        });
        let shards = shards.collect();
        let room = Room::new(config.tuning.questions_bytes_max);
        let tls = tls.clone();
        let (tap, traffic) = Default::default();
        let shared = Shared { config, endpoint, tls, resolver, clock, shards, room, tap, traffic };
        let shared = Arc::new(shared);
        let mut tasks = JoinSet::new();
        tasks.spawn(serve::accept(shared.clone()));
        tasks.spawn(show_newest(shared.clone(), identities));
        for id in shared.shards.keys() {
            tasks.spawn(pull::run(shared.clone(), *id));
        }
        Ok(Self { shared: shared.into(), tasks: Arc::new(Mutex::new(tasks)) })
    }

    /// Pulls into `sink` from now on, or stops pulling if it is `None`. A new sink starts all sessions
    /// again.
    ///
    /// # Panics
    /// If [`start`](Self::start) was not given this shard.
    pub fn pull(&self, shard: ShardId, sink: Option<Arc<dyn Sink>>) {
        self.shard(shard).sink.send_replace(sink);
    }

    /// Asks a node of `region` and waits for the answer, at most for the time `within`.
    ///
    /// The question uses the session through which this node pulls, so only the leader of the shard can
    /// ask. If the future is dropped half-way, the other side may or may not have begun.
    /// # Errors
    /// [`AskError`], which says whether the other side may have begun.
    /// # Panics
    /// As [`pull`](Self::pull).
    pub async fn ask(
        &self,
        region: &RegionName,
        shard: ShardId,
        question: Bytes,
        within: Duration,
    ) -> Result<Bytes, AskError> {
        let lines = &self.shard(shard).lines;
        let answer = lines.ask(region, question, within, &self.shared.config.tuning).await;
        answer.inspect(|answer| self.shared.tap.bytes(answer))
    }

    /// Returns the state of the links to all peer regions, in the order of their names.
    ///
    /// # Panics
    /// As [`pull`](Self::pull).
    pub fn links(&self, shard: ShardId) -> Vec<LinkStatus> {
        self.shard(shard).board.statuses()
    }

    /// Returns the bytes that this node has sent to each region since its start, with the headers of IP and UDP.
    pub fn bytes_sent(&self) -> Vec<(RegionName, u64)> {
        self.shared.traffic.sent()
    }

    /// Returns the address of the endpoint.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.endpoint.local_addr()
    }

    /// Stops gossip. Refuses new questions and gives open ones a moment to be answered. Then ends all
    /// sessions and waits a moment until the peers know.
    pub async fn shutdown(&self) {
        for shard in self.shared.shards.values() {
            shard.sink.send_replace(None);
        }
        // For a question that is not answered by then, the asking node reports that the result is
        // unknown.
        let _ = tokio::time::timeout(DRAIN, self.shared.room.emptied()).await;
        self.shared.endpoint.close(code::SHUTDOWN, b"the node shuts down");
        let idle = self.shared.endpoint.wait_idle();
        // A peer that is out of reach does not hear this. It notices by its silence timeout.
        let _ = tokio::time::timeout(DRAIN, idle).await;
        let mut tasks =
            std::mem::take(&mut *self.tasks.lock().expect("nothing panics under this lock"));
        tasks.shutdown().await;
    }

    fn shard(&self, shard: ShardId) -> &Shard {
        self.shared
            .shards
            .get(&shard)
            .unwrap_or_else(|| panic!("gossip was not started for shard {shard}"))
    }
}

/// Shows each new certificate to those who connect from then on.
async fn show_newest(shared: Arc<Shared>, mut identities: watch::Receiver<Arc<TlsIdentity>>) {
    while identities.changed().await.is_ok() {
        let identity = identities.borrow_and_update().clone();
        match transport::server_config(&identity, shared.clock.clone(), &shared.config.tuning) {
            Ok(config) => shared.endpoint.set_server_config(Some(config)),
            Err(error) => {
                tracing::error!(%error, "other regions still get the earlier certificate")
            }
        }
    }
}

fn check(config: &GossipConfig, tls: &TlsIdentity) -> Result<(), StartError> {
    let certified = tls.region()?;
    if certified != config.region {
        return Err(StartError::WrongRegion { certified, configured: config.region.clone() });
    }
    let mut seen = vec![&config.region];
    for peer in &config.peers {
        let region = peer.region.clone();
        if seen.contains(&&peer.region) {
            return Err(StartError::Peer { region, problem: "is named twice, or is this region" });
        }
        if peer.addresses.is_empty() {
            return Err(StartError::Peer { region, problem: "has no address" });
        }
        seen.push(&peer.region);
    }
    Ok(())
}

/// Waits until `deadline`, or for ever if there is none.
async fn until(deadline: Option<std::time::Instant>) {
    match deadline {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}

/// Returns the time of the runtime, which is virtual in a simulation.
fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}
