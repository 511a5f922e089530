//! Configuration of gossip.

use std::time::Duration;

use anabranch_core::{NodeId, RegionName};

/// Place where blocking reads of the log run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOn {
    /// The runtime's pool for blocking work.
    BlockingPool,
    /// The task of the session. For simulations, which have no other threads.
    Session,
}

/// Events that are compressed together on their way to another region (ADR 0053).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// All of them.
    Shared,
    /// Those of one producer, or else those of one append.
    PerProducer,
    /// None.
    Off,
}

/// Region to pull from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerRegion {
    /// Name of the region, as in its certificates.
    pub region: RegionName,
    /// Addresses of its nodes, as `host:port`. At least one. They are tried in turn.
    pub addresses: Vec<String>,
}

/// Identity of this node, and the regions that it talks to.
#[derive(Debug, Clone)]
pub struct GossipConfig {
    /// Name of the installation. Both ends must have the same.
    pub cluster: String,
    /// Region of this node.
    pub region: RegionName,
    /// Id of this node.
    pub node: NodeId,
    /// Other regions. Sessions of any region that is not listed are refused.
    pub peers: Vec<PeerRegion>,
    /// Seed for the random part of retry delays, and for QUIC's packet numbers. Random in production.
    pub seed: [u8; 32],
    /// Key that lets peers notice a restart of this node at once. Random when first made, then kept
    /// across restarts.
    pub reset_key: [u8; 32],
    /// Times and limits.
    pub tuning: Tuning,
}

/// Times and limits. The defaults suit regions that are 1 to 300 ms apart.
#[derive(Debug, Clone)]
pub struct Tuning {
    /// Shortest time between two digests on a session.
    pub digest_gap: Duration,
    /// Longest time between two digests on a session: the heartbeat.
    pub heartbeat: Duration,
    /// Time without any message after which a session is closed and opened again. Several heartbeats. If
    /// another node of the region answers, it takes over long before.
    pub silence: Duration,
    /// Time that an origin's own region may be out of reach before a neighbour is asked for the origin.
    pub relay_after: Duration,
    /// Time for which an origin is not pulled after the importer held it back.
    pub hold: Duration,
    /// Time limit for name look-up, QUIC handshake and the exchange of hellos.
    pub connect_timeout: Duration,
    /// Shortest and longest wait between two attempts to connect.
    pub backoff: (Duration, Duration),
    /// Number of events that a puller may be behind before history is sent as blocks.
    pub catch_up_events: u64,
    /// Bytes that may be read without reaching the end of the log before history is sent as blocks.
    pub catch_up_bytes: usize,
    /// Bytes of bundles in one read, while a puller is close to the end of the log.
    pub live_bytes: usize,
    /// Bytes of bundles in one block.
    pub block_bytes: usize,
    /// Number of sessions that a node serves at once. More are refused.
    pub sessions_max: usize,
    /// Number of questions that may be open at once on one session, in each direction.
    pub questions_max: usize,
    /// Most bytes of a question, and of an answer.
    pub question_bytes: usize,
    /// Bytes of the questions that a node answers at once, over all sessions. More are refused.
    pub questions_bytes_max: usize,
    /// Place where reads of the log run.
    pub read_on: ReadOn,
    /// Compression of the events that this node sends.
    pub compression: Compression,
}

impl Tuning {
    /// Defaults of a node.
    pub const DEFAULT: Self = Self {
        digest_gap: Duration::from_millis(10),
        heartbeat: Duration::from_millis(500),
        silence: Duration::from_millis(2_500),
        relay_after: Duration::from_secs(1),
        hold: Duration::from_secs(1),
        connect_timeout: Duration::from_secs(3),
        backoff: (Duration::from_millis(100), Duration::from_secs(1)),
        catch_up_events: 10_000,
        catch_up_bytes: 4 * 1024 * 1024,
        live_bytes: 256 * 1024,
        block_bytes: 1024 * 1024,
        sessions_max: 256,
        questions_max: 1_024,
        question_bytes: 10 * 1024 * 1024,
        questions_bytes_max: 64 * 1024 * 1024,
        read_on: ReadOn::BlockingPool,
        compression: Compression::PerProducer,
    };
}

impl Default for Tuning {
    fn default() -> Self {
        Self::DEFAULT
    }
}
