//! A connection to one other node. It is opened when needed, and dropped when it no longer works.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Net, dial_node};
use anabranch_gossip::LiveTls;
use anabranch_proto::internal::raft_client::RaftClient;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

/// Largest message that a node accepts, in bytes. Messages are smaller than 16 MiB. The rest allows for
/// larger limits during a rolling upgrade.
pub(super) const MESSAGE_BYTES: usize = 64 * 1024 * 1024;
/// Size of the HTTP/2 windows, in bytes. It lets several replication messages travel over one connection at
/// once.
pub(super) const WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// Opens connections to other nodes.
#[derive(Clone)]
pub(super) struct Dialer {
    net: Arc<dyn Net>,
    tls: Option<LiveTls>,
    connect_timeout: Duration,
}

impl Dialer {
    pub(super) fn new(net: Arc<dyn Net>, tls: Option<LiveTls>, connect_timeout: Duration) -> Self {
        Self { net, tls, connect_timeout }
    }

    /// Returns a channel to `address`. It connects when it is first used.
    ///
    /// # Errors
    /// The address is not a valid `host:port`.
    fn dial(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(self.connect_timeout)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        Ok(dial_node(&endpoint, &self.net, address, self.tls.clone()))
    }
}

/// One connection, and the time of its last sign of life.
pub(super) struct Link {
    dialer: Dialer,
    address: String,
    /// Longest silence before a connection is considered dead.
    patience: Duration,
    client: Option<RaftClient<Channel>>,
    heard: Instant,
    /// True once the [histories](super::history) of both ends were compared over this connection.
    pub(super) is_compared: bool,
}

impl Link {
    pub(super) fn new(dialer: Dialer, address: String, patience: Duration) -> Self {
        Self { dialer, address, patience, client: None, heard: Instant::now(), is_compared: false }
    }

    /// Returns the connection, and creates it if there is none. It connects when it is first used.
    pub(super) fn client(&mut self) -> Result<RaftClient<Channel>, tonic::transport::Error> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let client = RaftClient::new(self.dialer.dial(&self.address)?)
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
        self.heard = Instant::now();
        self.client = Some(client.clone());
        Ok(client)
    }

    /// Notes that the other end answered.
    pub(super) fn on_heard(&mut self) {
        self.heard = Instant::now();
    }

    /// Notes that an answer did not come in time. If the connection was silent for too long, drops it: it may
    /// be half open, and TCP would keep it for minutes.
    pub(super) fn on_silence(&mut self) {
        if self.heard.elapsed() >= self.patience {
            self.on_broken();
        }
    }

    /// Drops a broken connection.
    pub(super) fn on_broken(&mut self) {
        self.client = None;
        self.is_compared = false;
    }
}
