//! The format of `node.toml`: every key, its type and its default. docs/reference/configuration.md explains them.

use std::path::PathBuf;

use anabranch_core::Limits;
use serde::{Deserialize, Serialize};

use super::access::Access;
use super::advertise::Advertise;
use super::units::{Size, Span};

/// A configuration as written in the file, not checked yet; see [`validate`](Self::validate).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Config {
    /// Name of the cluster; the same on all nodes of all regions.
    pub cluster: String,
    /// Region of this node.
    pub region: String,
    /// Id of this node. It must be unique in its region, and never be used again.
    pub node: u64,
    /// Folder for all data of this node.
    pub data_dir: PathBuf,
    /// Number of shards of every region.
    pub shards: u16,
    /// Memory of this node, which its caches and queues share. Without it, all that the system grants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Size>,
    /// True if this node joins a region that already exists.
    pub join: bool,
    /// True if this node's region joins an installation that already exists.
    // Users add this key to the files that `dev` has written, and a key must not occur twice.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "learner", alias = "guest")]
    pub guest: bool,
    /// Time after which a silent region is parked without an operator. Without it, none is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "suspend-after", alias = "park-after")]
    pub park_after: Option<Span>,
    /// Limit on the lag of other regions, for which appends are slowed down. Without it, they never are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub throttle_after: Option<Span>,
    /// Events that are compressed together on their way to other regions. The default depends on access control.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_compression: Option<ReplicationCompression>,
    /// True if users with `operate` may change nodes and regions through the API.
    pub membership_on_api: bool,
    /// True if KurrentDB's clients get positions below 2^53, also in an installation that release 0.2 or 0.1 has founded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub kurrentdb_short_positions: bool,
    /// True if users may append events in the console.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub console_appends: bool,
    /// Number of partitions of a Kafka topic that is created on first use. Without it, none is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka_auto_partitions: Option<u32>,
    /// Origins whose pages may use the HTTP API in a browser (CORS).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub http_origins: Vec<String>,
    /// Ids of the first members of the region; all of `nodes` if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bootstrap: Vec<u64>,
    /// Lowest level of log lines: `error`, `warn`, `info`, `debug` or `trace`.
    pub log_level: String,
    /// Form of log lines.
    pub log_format: LogFormat,
    /// Collector that takes spans over OTLP (gRPC), `http://host:port`. Without it, no spans are made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traces_to: Option<String>,
    /// File with the master key, which wraps the keys of subjects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub master_key_file: Option<PathBuf>,
    /// Program that prints the master key, and its arguments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub master_key_command: Vec<String>,
    /// File with the disk key, which encrypts the data folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_key_file: Option<PathBuf>,
    /// Program that prints the disk key, and its arguments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disk_key_command: Vec<String>,
    /// Addresses to listen on, if they differ from this node's own addresses in `nodes`.
    pub listen: Listen,
    /// Addresses that clients are told, if they differ from those in `nodes`.
    pub advertise: Advertise,
    /// Certificates.
    pub tls: Tls,
    /// Access control.
    pub access: Access,
    /// Timings of Raft's heartbeats and elections.
    pub raft: Raft,
    /// Protection against wrong clocks.
    pub clock: Clock,
    /// Sizes of the event log.
    pub log: Log,
    /// Object store for old segments. Without it, they stay on the disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<Archive>,
    /// Schedule of backups. Without it, the node makes none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<super::Backup>,
    /// Limits on requests. They can only be lowered.
    pub limits: RequestLimits,
    /// Limits on the memory that callers can use.
    pub admission: Admission,
    /// All nodes of this region, this one included.
    pub nodes: Vec<Member>,
    /// The other regions.
    pub regions: Vec<Peer>,
    /// Other addresses for nodes of this region that cannot be reached directly.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
}

/// Events that are compressed together on their way to other regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicationCompression {
    /// All of them.
    Shared,
    /// Those of one producer, or else those of one append.
    PerProducer,
    /// None.
    Off,
}

/// Form of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// Text for people
    #[serde(alias = "TEXT")]
    Text,
    /// One JSON object on each line
    #[serde(alias = "JSON")]
    Json,
}

/// Addresses to listen on, `ip:port`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Listen {
    /// Address for clients (gRPC).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// Address for the other nodes of the region (Raft).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft: Option<String>,
    /// Address for the other regions (QUIC).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gossip: Option<String>,
    /// Address for browsers, Prometheus and probes (HTTP). Without it, they are not served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console: Option<String>,
    /// Second address for clients, at which those of KurrentDB read `$all` in the global order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub global: Option<String>,
    /// Address for Kafka's clients. Without it, they are not served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka: Option<String>,
    /// Address of the HTTP/JSON API. Without it, that is not served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
}

/// Certificates, in PEM files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Tls {
    /// Certificates of the authorities that may sign the certificates of nodes.
    pub ca: PathBuf,
    /// This node's certificate chain. The certificate names the node's region.
    pub cert: PathBuf,
    /// Private key of that certificate.
    pub key: PathBuf,
    /// Second certificate chain, for clients that ask for one of its names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_cert: Option<PathBuf>,
    /// Private key of that certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_key: Option<PathBuf>,
    /// Certificates of the authorities that may sign the certificates of users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ca: Option<PathBuf>,
    /// Certificates that are refused, and revocation lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "revoked", alias = "withdrawn")]
    pub withdrawn: Option<PathBuf>,
    /// True if clients must use TLS. Otherwise each client chooses.
    pub api: bool,
    /// True if clients must show a certificate.
    pub client_certificates: bool,
}

/// Raft's timings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Raft {
    /// Pause between heartbeats.
    pub heartbeat: Span,
    /// Shortest silence of the leader before an election.
    pub election_min: Span,
    /// Longest silence of the leader before an election.
    pub election_max: Span,
}

/// Protection against wrong clocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Clock {
    /// Largest allowed difference between clocks.
    pub max_drift: Span,
}

/// Settings of the event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Log {
    /// Size of a segment file.
    pub segment_size: Size,
    /// Size of the newest records that stay in memory. This and the next three sizes follow `memory` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_size: Option<Size>,
    /// Size of the records that may wait for the disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_size: Option<Size>,
    /// Memory for the heads of streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heads_cache_size: Option<Size>,
    /// Memory for blocks of the index.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index_cache_size: Option<Size>,
    /// True if sealed segments are compressed.
    pub compress: bool,
    /// Space on the disk that is reserved for when the disk is full.
    pub reserve_size: Size,
    /// Pause between two searches for deleted events on the disk.
    pub compact_every: Span,
    /// True if deleted history is removed wholly.
    pub purge: bool,
    /// Age below which entries are not purged.
    pub purge_after: Span,
    /// Time between two passes that read all stored data, to find damage.
    pub scrub_every: Span,
}

/// Object store for old segments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Archive {
    /// Absolute path of a folder, or `s3://`, `gs://` or `az://` with a bucket and a prefix.
    pub to: String,
    /// Age at which a segment moves there.
    pub after: Span,
    /// Space on the disk for parts that were read lately.
    pub cache_size: Size,
}

impl Default for Archive {
    fn default() -> Self {
        Self { to: String::new(), after: Span::millis(7 * 86_400_000), cache_size: Size::mib(1024) }
    }
}

/// Limits on requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct RequestLimits {
    /// Size of the payload of one event.
    pub payload_size: Size,
    /// Length of a stream name or an event type.
    pub name_size: Size,
    /// Size of the metadata of one event.
    pub metadata_size: Size,
    /// Number of metadata entries of one event.
    pub metadata_entries: u64,
    /// Number of events in one append.
    pub append_events: u64,
    /// Size of all events in one append together.
    pub append_size: Size,
    /// Number of streams that one append may check or write.
    pub append_streams: u64,
}

/// Limits on the memory that callers can use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Admission {
    /// Size of all appends without an answer. Further appends are refused, with a hint when to retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<Size>,
}

/// A node of this region, with the addresses at which others reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// `host:port` for clients (gRPC).
    pub api: String,
    /// `host:port` for Raft.
    pub raft: String,
    /// `host:port` for other regions (gossip).
    pub gossip: String,
}

/// Another region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// `host:port` for gossip of its nodes, tried in turn.
    pub gossip: Vec<String>,
}

/// Another address for a node's Raft or gRPC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Route {
    /// `host:port` as the members of the region know it.
    pub to: String,
    /// `host:port` to connect to instead.
    pub via: String,
}

impl Config {
    /// Values of the keys that are not written. Cluster, region, node, nodes and certificates have no
    /// default: they are refused if they are empty.
    pub const DEFAULT: Self = Self {
        cluster: String::new(),
        region: String::new(),
        node: 0,
        data_dir: PathBuf::new(),
        shards: 1,
        memory: None,
        join: false,
        guest: false,
        park_after: None,
        throttle_after: None,
        replication_compression: None,
        membership_on_api: false,
        kurrentdb_short_positions: false,
        console_appends: false,
        kafka_auto_partitions: None,
        http_origins: Vec::new(),
        bootstrap: Vec::new(),
        log_level: String::new(),
        log_format: LogFormat::Text,
        traces_to: None,
        master_key_file: None,
        master_key_command: Vec::new(),
        disk_key_file: None,
        disk_key_command: Vec::new(),
        listen: Listen {
            api: None,
            raft: None,
            gossip: None,
            console: None,
            global: None,
            kafka: None,
            http: None,
        },
        advertise: Advertise::DEFAULT,
        tls: Tls {
            ca: PathBuf::new(),
            cert: PathBuf::new(),
            key: PathBuf::new(),
            api_cert: None,
            api_key: None,
            client_ca: None,
            withdrawn: None,
            api: false,
            client_certificates: false,
        },
        raft: Raft {
            heartbeat: Span::millis(100),
            election_min: Span::millis(300),
            election_max: Span::millis(600),
        },
        access: Access::DEFAULT,
        clock: Clock { max_drift: Span::millis(500) },
        log: Log {
            segment_size: Size::mib(64),
            cache_size: None,
            queue_size: None,
            heads_cache_size: None,
            index_cache_size: None,
            compress: true,
            reserve_size: Size::mib(8),
            compact_every: Span::millis(600_000),
            purge: true,
            purge_after: Span::millis(2 * 86_400_000),
            scrub_every: Span::millis(7 * 86_400_000),
        },
        archive: None,
        backup: None,
        limits: RequestLimits {
            payload_size: Size(Limits::DEFAULT.payload_bytes as u64),
            name_size: Size(Limits::DEFAULT.name_bytes as u64),
            metadata_size: Size(Limits::DEFAULT.metadata_bytes as u64),
            metadata_entries: Limits::DEFAULT.metadata_entries as u64,
            append_events: Limits::DEFAULT.append_events as u64,
            append_size: Size(Limits::DEFAULT.append_bytes as u64),
            append_streams: Limits::DEFAULT.append_streams as u64,
        },
        admission: Admission { bytes: None },
        nodes: Vec::new(),
        regions: Vec::new(),
        routes: Vec::new(),
    };

    /// Returns the configuration as TOML, with the value of every key.
    ///
    /// # Panics
    /// Never: every value can be written as TOML.
    pub fn to_toml(&self) -> String {
        toml::to_string_pretty(self).expect("a configuration has a TOML form")
    }

    /// Returns the configuration without the arguments of commands, which may be secrets.
    pub fn for_showing(mut self) -> Self {
        for command in [&mut self.master_key_command, &mut self.disk_key_command] {
            command.iter_mut().skip(1).for_each(|argument| *argument = "…".to_owned());
        }
        self
    }
}

impl Default for Config {
    fn default() -> Self {
        let log_level = DEFAULT_LOG_LEVEL.to_owned();
        let data_dir = DEFAULT_DATA_DIR.into();
        Self { log_level, data_dir, ..Self::DEFAULT }
    }
}

/// The two defaults that are texts. They cannot be in `Config::DEFAULT`, because it owns its texts.
const DEFAULT_LOG_LEVEL: &str = "info";
const DEFAULT_DATA_DIR: &str = "anabranch-data";

macro_rules! default_of {
    ($($section:ty => $field:ident),*) => {
        $(impl Default for $section {
            fn default() -> Self {
                Config::DEFAULT.$field.clone()
            }
        })*
    };
}
default_of!(Raft => raft, Clock => clock, Log => log, RequestLimits => limits, Admission => admission);
