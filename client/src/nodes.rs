//! Nodes of each region, and the choice of the next one to ask.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anabranch_core::shard::shard_of;
use anabranch_proto::convert::shard_count;
use anabranch_proto::lane::{Call, REQUEST_BYTES_MAX, Wire};
use http::Uri;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::codegen::Service;
use tonic::transport::Endpoint;
use tonic::{Response, Status};

use crate::client::MESSAGE_BYTES_MAX;
use crate::connect::{Connection, Connector, host_of};
use crate::lane::Lane;
use crate::learned::Trust;
use crate::login::{Channel, Login};
use crate::tls::Tls;
use crate::watchdog::Watchdog;

/// Most addresses of leaders that a region remembers in addition to its configured nodes. The oldest is
/// forgotten first.
const LEARNED_MAX: usize = 16;

/// Number of calls that a node answers by gRPC before a lane is opened. A program that ends soon needs none.
const LANE_AFTER: u32 = 4;

/// Largest frame that a node may send. Each frame costs the node a write to the socket, and the default is 16 KiB.
const FRAME_BYTES: u32 = 256 * 1024;
/// Bytes that a call receives ahead of its reader.
const CALL_WINDOW_BYTES: u32 = 2_000 * 1024;
/// Room for all calls that a node allows on one connection. So readers that stall never hold up the other calls.
const CONNECTION_WINDOW_BYTES: u32 = 1024 * CALL_WINDOW_BYTES;

/// Factory for channels and lanes to nodes.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) connector: Connector,
    pub(crate) tls: Option<Tls>,
    pub(crate) login: Login,
    pub(crate) keep_alive: Duration,
    /// False if only the addresses that the client was given may be dialled.
    pub(crate) discovers: bool,
}

impl Dialer {
    /// Returns a channel that connects on first use.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let mut endpoint = Endpoint::from_shared(self.with_scheme(address))?
            .http2_keep_alive_interval(self.keep_alive)
            .keep_alive_timeout(self.keep_alive)
            .keep_alive_while_idle(false)
            .max_frame_size(FRAME_BYTES)
            .initial_stream_window_size(CALL_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        if let Some(tls) = &self.tls {
            endpoint = endpoint.tls_config(tls.for_grpc())?;
        }
        Ok(Channel::new(
            endpoint.connect_with_connector_lazy(self.connector.clone()),
            self.login.clone(),
        ))
    }

    async fn lane(mut self, address: String) -> io::Result<Wire<Box<dyn Connection>>> {
        let uri = Uri::try_from(address).map_err(io::Error::other)?;
        let mut connection = self.connector.call(uri.clone()).await?.into_inner();
        if let Some(tls) = self.tls.filter(|_| uri.scheme_str() == Some("https")) {
            connection = tls.secure(host_of(&uri)?, connection).await?;
        }
        let authorization = self.login.authorization().unwrap_or_default();
        Wire::open(connection, &authorization, MESSAGE_BYTES_MAX).await
    }

    /// Adds the scheme that an address lacks. Nodes announce their addresses as plain `host:port`.
    pub(crate) fn with_scheme(&self, address: &str) -> String {
        format!("{}{address}", self.scheme_for(address))
    }

    fn scheme_for(&self, address: &str) -> &'static str {
        match (address.contains("://"), self.tls.is_some()) {
            (true, _) => "",
            (false, true) => "https://",
            (false, false) => "http://",
        }
    }
}

/// Node with its connection.
pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) trust: Mutex<Trust>,
    way: Mutex<Way>,
}

/// Connection to a node.
struct Way {
    channel: Channel,
    lane: Option<Arc<Lane>>,
    /// Number of answers by gRPC since the last lane has ended.
    answers: u32,
}

impl Way {
    fn over(channel: Channel) -> Self {
        Self { channel, lane: None, answers: 0 }
    }
}

impl Node {
    pub(crate) fn new(address: &str, dialer: &Dialer) -> Result<Self, tonic::transport::Error> {
        let address = dialer.with_scheme(address).trim_end_matches('/').to_owned();
        let way = Mutex::new(Way::over(dialer.channel(&address)?));
        Ok(Self { address, trust: Mutex::new(Trust::Given), way })
    }
    pub(crate) fn channel(&self) -> Channel {
        self.way.lock().channel.clone()
    }
    /// Makes a call on the lane if it can, or else `by_grpc`.
    pub(crate) async fn call<Q: Call, F: Future<Output = Result<Response<Q::Answer>, Status>>>(
        &self,
        dialer: &Dialer,
        request: &Q,
        within: Option<Duration>,
        by_grpc: impl FnOnce(Channel) -> F,
    ) -> Result<Response<Q::Answer>, Status> {
        let lane = self.way.lock().lane.clone();
        if let Some(lane) = lane
            && let Some(answer) = lane.call(request, within).await
        {
            return answer.map(Response::new);
        }
        let answer = Box::pin(by_grpc(self.channel())).await?;
        let mut way = self.way.lock();
        way.lane.take_if(|lane| lane.has_ended());
        if way.lane.is_none() && request.encoded_len() <= REQUEST_BYTES_MAX {
            way.answers = (way.answers + 1) % LANE_AFTER;
            let open = || Lane::open(dialer.clone().lane(self.address.clone()), dialer.keep_alive);
            way.lane = (way.answers == 0).then(open).map(Arc::new);
        }
        Ok(answer)
    }
    /// Takes a failed call. If the connection was refused, the next one shows the newest certificate.
    pub(crate) fn failed(&self, dialer: &Dialer, status: &Status) {
        let is_of_transport = std::error::Error::source(status).is_some();
        if is_of_transport && dialer.tls.as_ref().is_some_and(|tls| tls.is_renewed) {
            self.renew(dialer);
        }
    }
    /// Replaces a connection that may hang. Calls that already use the old one may still finish.
    pub(crate) fn renew(&self, dialer: &Dialer) {
        if let Ok(channel) = dialer.channel(&self.address) {
            *self.way.lock() = Way::over(channel);
        }
    }
}

/// Nodes of a region: the configured ones, followed by learned ones.
pub(crate) struct Region {
    pub(crate) name: String,
    configured: usize,
    nodes: Mutex<Vec<Arc<Node>>>,
    /// Leader of each shard. There is one place until an answer tells the number of shards.
    leaders: Mutex<Vec<Option<Arc<Node>>>>,
    turn: AtomicUsize,
    pub(crate) watchdog: Watchdog,
}

impl Region {
    /// Creates a region. `first` is the node to start with, so that many clients spread their reads over
    /// the nodes.
    pub(crate) fn new(name: String, nodes: Vec<Arc<Node>>, first: usize) -> Self {
        let configured = nodes.len();
        let turn = AtomicUsize::new(first);
        let nodes = Mutex::new(nodes);
        let leaders = Mutex::new(vec![None]);
        Self { name, configured, nodes, leaders, turn, watchdog: Watchdog::default() }
    }
    /// Returns the number of configured nodes, which is at least 1.
    pub(crate) fn size(&self) -> usize {
        self.configured
    }
    /// Returns the number of the node to start with: the last one that has answered.
    pub(crate) fn turn(&self) -> usize {
        self.turn.load(Ordering::Relaxed)
    }
    /// Returns node number `at`. The count starts again after the last configured node.
    pub(crate) fn node(&self, at: usize) -> Arc<Node> {
        self.nodes.lock()[at % self.configured].clone()
    }
    /// Notes that node number `at` has answered, so that other calls start there.
    pub(crate) fn answered(&self, at: usize) {
        self.turn.store(at, Ordering::Relaxed);
    }
    /// Returns the leader of a stream's shard, if it is known.
    pub(crate) fn leader(&self, stream: &str) -> Option<Arc<Node>> {
        self.leader_of(stream).clone()
    }
    /// Forgets the leader of a stream's shard if it is `node`.
    pub(crate) fn not_leader(&self, stream: &str, node: &Node) {
        self.leader_of(stream).take_if(|known| known.address == node.address);
    }
    /// Remembers the leader of a stream's shard, which `witness` has named. Ignores an address that is not proven.
    pub(crate) fn learn_leader(
        &self,
        stream: &str,
        address: &str,
        witness: &Node,
        dialer: &Dialer,
    ) -> Option<Arc<Node>> {
        let (scheme, rest) = (dialer.scheme_for(address), address.trim_end_matches('/'));
        let is_it = |node: &Arc<Node>| node.address.strip_prefix(scheme) == Some(rest);
        if let Some(known) = self.leader(stream).filter(is_it) {
            return Some(known);
        }
        let node = self.find_or_add(&dialer.with_scheme(rest), dialer)?;
        if !node.check_trust(witness, dialer) {
            return None;
        }
        *self.leader_of(stream) = Some(node.clone());
        Some(node)
    }
    /// Remembers the number of shards.
    pub(crate) fn learn_shards(&self, shards: u32) {
        self.leaders.lock().resize(shard_count(shards).into(), None);
    }

    fn leader_of(&self, stream: &str) -> MappedMutexGuard<'_, Option<Arc<Node>>> {
        MutexGuard::map(self.leaders.lock(), |leaders| {
            let shard = shard_of(stream, leaders.len() as u16);
            &mut leaders[usize::from(shard.0)]
        })
    }

    /// Returns `None` for a new address. So a program that appends once probes nothing.
    fn find_or_add(&self, address: &str, dialer: &Dialer) -> Option<Arc<Node>> {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.iter().find(|node| node.address == address) {
            return Some(node.clone());
        }
        if !dialer.discovers {
            return None;
        }
        let trust = Mutex::new(Trust::Unproven(Instant::now()));
        let node = Arc::new(Node { trust, ..Node::new(address, dialer).ok()? });
        if nodes.len() == self.configured + LEARNED_MAX {
            nodes.remove(self.configured);
        }
        nodes.push(node);
        None
    }
}
