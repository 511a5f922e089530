//! Checks a configuration: each key by itself, and the keys against each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anabranch_core::region::REMEMBERED_BYTES;
use anabranch_core::shard::SHARDS_MAX;
use anabranch_core::{Limits, NodeId, RegionName};
use anabranch_gossip::{Compression, PeerRegion};
use anabranch_log::archive::Claim;

use super::ReplicationCompression;
use super::error::ConfigError;
use super::file::{Archive, Config, Log, Member, Raft, RequestLimits, Route, Tls};
use super::units::{Size, Span};
use crate::env::is_address;
use crate::gateway::{AccessSettings, Advertised};
use crate::identity::Owner;
use crate::keys::{self, Master, MasterSource};
use crate::raft::{Node, Timings};
use crate::traces::Collector;

/// A configuration that was checked. Only [`Config::validate`] creates one.
#[derive(Debug, Clone)]
pub struct ValidConfig {
    pub(crate) cluster: String,
    /// Value of the key `cluster`, without the number of shards.
    pub(crate) installation: String,
    pub(crate) region: RegionName,
    pub(crate) node: NodeId,
    pub(crate) data_dir: PathBuf,
    pub(crate) listen: Listening,
    pub(crate) api_address: String,
    pub(crate) advertised: Advertised,
    pub(crate) tls: Tls,
    pub(crate) master_key: Option<MasterSource>,
    pub(crate) disk_key: Option<MasterSource>,
    pub(crate) voters: BTreeMap<u64, Node>,
    /// Listed nodes that are not first members.
    pub(crate) later_nodes: BTreeMap<u64, Node>,
    /// Addresses of this node.
    pub(crate) addresses: Node,
    pub(crate) access: Option<AccessSettings>,
    pub(crate) join: bool,
    pub(crate) is_guest: bool,
    pub(crate) park_after: Option<Duration>,
    pub(crate) throttle_after: Option<Duration>,
    pub(crate) replication_compression: Option<ReplicationCompression>,
    pub(crate) membership_on_api: bool,
    pub(crate) kurrentdb_short_positions: bool,
    pub(crate) console_appends: bool,
    pub(crate) kafka_auto_partitions: u32,
    pub(crate) http_origins: Vec<String>,
    pub(crate) peers: Vec<PeerRegion>,
    pub(crate) routes: BTreeMap<String, String>,
    pub(crate) timings: Timings,
    pub(crate) drift_max: Duration,
    pub(crate) log: Log,
    pub(crate) archive: Option<Archive>,
    pub(crate) backup: Option<super::Backup>,
    pub(crate) limits: Limits,
    pub(super) memory: Option<Size>,
    pub(super) admission: Option<Size>,
    /// Number of shards of every region.
    pub(crate) shards: u16,
    /// Bytes of memory in which a shard remembers requests, to recognize their retries.
    pub(crate) remembered: usize,
    pub(crate) trusts_clock: bool,
    pub(crate) claim: Claim,
    pub(crate) key_sizes: keys::Sizes,
    pub(crate) log_level: tracing::Level,
    pub(crate) collector: Option<Collector>,
}

/// Addresses on which a node listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listening {
    /// Address for clients (gRPC).
    pub api: SocketAddr,
    /// Address for the other nodes of the region (Raft).
    pub raft: SocketAddr,
    /// Address for the other regions (QUIC).
    pub gossip: SocketAddr,
    /// Address for browsers, Prometheus and probes (HTTP), if they are served.
    pub console: Option<SocketAddr>,
    /// Address at which KurrentDB's clients read `$all` in the global order, if there is one.
    pub global: Option<SocketAddr>,
    /// Address for Kafka's clients, if there is one.
    pub kafka: Option<SocketAddr>,
    /// Address of the HTTP/JSON API, if there is one.
    pub http: Option<SocketAddr>,
}

/// With a smaller limit, ordinary time services would stop the node from time to time.
const DRIFT_LEAST: Span = Span::millis(50);
const DRIFT_MOST: Span = Span::millis(60_000);
/// With a larger limit, a dead leader would mean minutes without service in the region.
const ELECTION_MOST: Span = Span::millis(300_000);
const SEGMENT_LEAST: Size = Size(64 << 10);
const SEGMENT_MOST: Size = Size::mib(1023);
/// Enough for a few large appends.
const MEMORY_LEAST: Size = Size::mib(16);
/// More than any of our machines can spare, so a larger value must be a mistake.
const MEMORY_MOST: Size = Size::mib(64 << 10);
/// The reserve is written at the start, and nothing else can use its space.
const RESERVE_MOST: Size = Size::mib(1 << 10);

impl ValidConfig {
    /// Returns the compression between regions. Without access control, every caller may read all events anyway.
    pub(crate) fn compression(&self) -> Compression {
        match self.replication_compression {
            Some(ReplicationCompression::Shared) => Compression::Shared,
            Some(ReplicationCompression::Off) => Compression::Off,
            None if self.access.is_none() => Compression::Shared,
            None | Some(ReplicationCompression::PerProducer) => Compression::PerProducer,
        }
    }

    /// Returns the part of `log.cache-size` that one shard gets.
    pub(crate) fn cache_bytes_of_a_shard(&self) -> usize {
        (self.sizes().records.bytes() / usize::from(self.shards)).max(MEMORY_LEAST.bytes())
    }

    /// Returns the name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }
    /// Returns the region of this node.
    pub fn region(&self) -> &RegionName {
        &self.region
    }
    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }
    /// Returns the data directory.
    pub fn data_dir(&self) -> &std::path::Path {
        &self.data_dir
    }
    /// Returns this node, as its data folder names it.
    pub fn owner(&self) -> Owner {
        Owner { cluster: self.cluster.clone(), region: self.region.clone(), node: self.node }
    }
    /// Returns the addresses on which the node listens.
    pub fn listen(&self) -> Listening {
        self.listen
    }
    /// Returns the `host:port` at which clients reach the node.
    pub fn api_address(&self) -> &str {
        &self.api_address
    }
    /// Returns the lowest level of log lines.
    pub fn log_level(&self) -> tracing::Level {
        self.log_level
    }
    /// Changes the bytes of memory for retries, so that a simulation reaches the limit. It must be the same
    /// on every node of a region.
    pub fn remembering(self, remembered: usize) -> Self {
        Self { remembered, ..self }
    }
    /// Lets a node for development fire timers and delete by age without a witness for its clock.
    pub fn trusting_its_clock(self) -> Self {
        Self { trusts_clock: true, ..self }
    }
    /// Replaces the settings of the log without any check, so that a simulation can use tiny sizes.
    pub fn with_log(self, log: Log) -> Self {
        Self { log, ..self }
    }
    /// Sets the master key itself, because a simulation has no files and no commands.
    pub fn with_master_key(self, master: Option<Master>) -> Self {
        Self { master_key: master.map(|key| MasterSource::Given(vec![key])), ..self }
    }
    /// Sets the sizes for the keys of subjects, so that a simulation exceeds them.
    pub fn with_key_sizes(self, key_sizes: keys::Sizes) -> Self {
        Self { key_sizes, ..self }
    }
    /// Sets the disk keys themselves, newest first, for the same reason.
    pub fn with_disk_keys(self, keys: Vec<Master>) -> Self {
        Self { disk_key: (!keys.is_empty()).then_some(MasterSource::Given(keys)), ..self }
    }
    /// Returns the source of the disk key, if there is one.
    pub fn disk_key(&self) -> Option<&MasterSource> {
        self.disk_key.as_ref()
    }
    /// Returns the number of shards of every region.
    pub fn shards(&self) -> u16 {
        self.shards
    }
    /// Returns the limits on requests.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }
    /// Returns all member regions, including this one, sorted.
    pub fn members(&self) -> Vec<RegionName> {
        let others = self.peers.iter().map(|peer| peer.region.clone());
        let mut members: Vec<_> = others.chain([self.region.clone()]).collect();
        members.sort();
        members
    }
}

impl Config {
    /// Returns the claim of this region's nodes to its archive, its backups and its saved keys.
    pub fn claim(&self) -> Claim {
        Claim::new(&self.cluster, self.nodes.iter().map(|node| (&*node.raft, &*node.api)))
    }

    /// Returns the source of the master key, if there is one.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] if there are two.
    pub fn master_key(&self) -> Result<Option<MasterSource>, ConfigError> {
        key_source("master-key", self.master_key_file.as_ref(), &self.master_key_command)
    }

    /// Returns the source of the disk key, if there is one.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] if there are two.
    pub fn disk_key(&self) -> Result<Option<MasterSource>, ConfigError> {
        key_source("disk-key", self.disk_key_file.as_ref(), &self.disk_key_command)
    }

    /// Checks every key, and the keys against each other.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] for the first bad value, with the key, the value and what is allowed.
    pub fn validate(mut self) -> Result<ValidConfig, ConfigError> {
        self.tls.api |= self.access.enabled;
        let cluster = cluster(&self.cluster, self.shards)?;
        let region = region_name("region", &self.region)?;
        if self.node == 0 {
            let allowed =
                "must be set: the id of this node, 1 or more, never used for another node";
            return Err(ConfigError::invalid("node", self.node, allowed));
        }
        check_shards(&self)?;
        if self.data_dir.as_os_str().is_empty() {
            return Err(ConfigError::invalid("data-dir", "\"\"", "must name a directory"));
        }
        if self.guest && self.regions.is_empty() {
            return Err(ConfigError::invalid(
                "learner",
                true,
                "needs regions: list those of the installation that this region joins",
            ));
        }
        check_nodes(&self.nodes)?;
        let own = own_node(&self)?;
        let listen = listening(&self, own)?;
        let api_address = own.api.clone();
        let origins = self.http_origins.iter().map(|text| super::origins::origin(text));
        Ok(ValidConfig {
            cluster,
            installation: self.cluster.clone(),
            shards: self.shards,
            node: NodeId(self.node),
            listen,
            api_address,
            advertised: self.advertise.validate(&self.nodes)?,
            tls: tls_files(&self)?,
            master_key: self.master_key()?,
            disk_key: self.disk_key()?,
            voters: voters(&self)?,
            later_nodes: later_nodes(&self),
            addresses: addresses(own),
            access: self.access.validate()?,
            join: self.join,
            is_guest: self.guest,
            throttle_after: self.throttle_after.map(|span| span.0),
            replication_compression: self.replication_compression,
            park_after: self.park_after.map(|span| span.0),
            membership_on_api: self.membership_on_api,
            kurrentdb_short_positions: self.kurrentdb_short_positions,
            console_appends: self.console_appends,
            kafka_auto_partitions: auto_partitions(self.kafka_auto_partitions.unwrap_or(0))?,
            http_origins: origins.collect::<Result<_, _>>()?,
            peers: peers(&self, &region)?,
            routes: routes(&self.routes)?,
            timings: timings(&self.raft)?,
            drift_max: drift(self.clock.max_drift)?,
            limits: limits(&self.limits)?,
            memory: super::memory::checked(&self)?,
            admission: admission(&self)?,
            remembered: REMEMBERED_BYTES,
            trusts_clock: false,
            claim: self.claim(),
            key_sizes: keys::Sizes::default(),
            log_level: log_level(&self.log_level)?,
            collector: self.traces_to.as_deref().map(collector).transpose()?,
            backup: super::backup::checked(&self)?,
            log: log(self.log)?,
            archive: self.archive.map(archive).transpose()?,
            data_dir: self.data_dir,
            region,
        })
    }
}

fn key_source(
    name: &str,
    file: Option<&PathBuf>,
    command: &[String],
) -> Result<Option<MasterSource>, ConfigError> {
    match (file, command.split_first()) {
        (file, None) => Ok(file.cloned().map(MasterSource::File)),
        (None, Some((program, arguments))) => {
            Ok(Some(MasterSource::Command(program.clone(), arguments.to_vec())))
        }
        (Some(file), Some(_)) => Err(ConfigError::invalid(
            format!("{name}-file"),
            file.display(),
            format!("cannot be set together with {name}-command"),
        )),
    }
}

/// Such a topic may become a category topic, and must not lose partitions then.
fn auto_partitions(count: u32) -> Result<u32, ConfigError> {
    let most = anabranch_views::offsets::PARTITIONS as u32;
    if count > most {
        let allowed = format!("must be 0 to {most}");
        return Err(ConfigError::invalid("kafka-auto-partitions", count, allowed));
    }
    Ok(count)
}

fn check_shards(config: &Config) -> Result<(), ConfigError> {
    let refuse = |allowed| Err(ConfigError::invalid("shards", config.shards, allowed));
    if !(1..=SHARDS_MAX).contains(&config.shards) {
        return refuse(format!("must be 1 to {SHARDS_MAX}, the same on every node"));
    }
    let of_one_shard = [
        ("listen.kafka", config.listen.kafka.is_some()),
        ("listen.global", config.listen.global.is_some()),
        ("master-key-file", config.master_key_file.is_some()),
        ("master-key-command", !config.master_key_command.is_empty()),
    ];
    match of_one_shard.into_iter().find(|(_, is_set)| *is_set && config.shards > 1) {
        Some((key, _)) => refuse(format!("must be 1 if {key} is set (docs/deploy/shards.md)")),
        None => Ok(()),
    }
}

/// Returns the name by which nodes, data folders and backups know their cluster. It includes the number of shards,
/// so none of them is accepted by a node that would look for a stream in another shard.
fn cluster(name: &str, shards: u16) -> Result<String, ConfigError> {
    if (1..=63).contains(&name.len()) && name.chars().all(|c| c.is_ascii_graphic()) {
        return Ok(if shards == 1 {
            name.to_owned()
        } else {
            format!("{name} with {shards} shards")
        });
    }
    let allowed = "must be 1 to 63 visible ASCII characters, the same on every node";
    Err(ConfigError::invalid("cluster", format!("{name:?}"), allowed))
}

fn region_name(key: impl Into<String>, name: &str) -> Result<RegionName, ConfigError> {
    let allowed = "must be 1 to 63 characters from a-z, 0-9 and -, and not start or end with -";
    RegionName::new(name).map_err(|_| ConfigError::invalid(key, format!("{name:?}"), allowed))
}

fn check_nodes(nodes: &[Member]) -> Result<(), ConfigError> {
    for (nth, node) in nodes.iter().enumerate() {
        let key = |field: &str| format!("nodes[{nth}].{field}");
        if node.id == 0 {
            return Err(ConfigError::invalid(key("id"), 0, "must be 1 or more"));
        }
        if nodes[..nth].iter().any(|other| other.id == node.id) {
            return Err(ConfigError::invalid(
                key("id"),
                node.id,
                "is already used by another node",
            ));
        }
        for (field, address) in [("api", &node.api), ("raft", &node.raft), ("gossip", &node.gossip)]
        {
            check_address(key(field), address)?;
        }
        let others = nodes[..nth].iter();
        for (field, address, taken) in [
            ("api", &node.api, others.clone().any(|other| other.api == node.api)),
            ("raft", &node.raft, others.clone().any(|other| other.raft == node.raft)),
            ("gossip", &node.gossip, others.clone().any(|other| other.gossip == node.gossip)),
        ] {
            if taken {
                return Err(ConfigError::invalid(
                    key(field),
                    address,
                    "is already used by another node",
                ));
            }
        }
    }
    Ok(())
}

fn check_address(key: String, address: &str) -> Result<(), ConfigError> {
    if is_address(address) {
        return Ok(());
    }
    let allowed = "must be host:port, reachable from the other nodes, with a port from 1 to 65535";
    Err(ConfigError::invalid(key, format!("{address:?}"), allowed))
}

fn own_node(config: &Config) -> Result<&Member, ConfigError> {
    let own = config.nodes.iter().find(|member| member.id == config.node);
    own.ok_or_else(|| {
        let ids: Vec<_> = config.nodes.iter().map(|member| member.id).collect();
        let allowed = format!("must be the id of a node listed in nodes: {ids:?}");
        ConfigError::invalid("node", config.node, allowed)
    })
}

fn listening(config: &Config, own: &Member) -> Result<Listening, ConfigError> {
    let listen = &config.listen;
    let address = |field: &str, given: &Option<String>, advertised: &str| {
        let key = format!("listen.{field}");
        let text = given.as_deref().unwrap_or(advertised);
        text.parse::<SocketAddr>().map_err(|_| match given {
            Some(_) => ConfigError::invalid(&key, format!("{text:?}"), "must be ip:port"),
            None => {
                let allowed = format!(
                    "must be set to ip:port, because this node's {field} address has a name instead \
                     of an IP address"
                );
                ConfigError::invalid(&key, format!("{text:?}"), allowed)
            }
        })
    };
    let api = address("api", &listen.api, &own.api)?;
    let raft = address("raft", &listen.raft, &own.raft)?;
    if api == raft {
        let allowed = "must differ from listen.api";
        return Err(ConfigError::invalid("listen.raft", raft, allowed));
    }
    let gossip = address("gossip", &listen.gossip, &own.gossip)?;
    let mut taken = vec![("api", api), ("raft", raft)];
    let mut optional = |field, given: &Option<String>| {
        let Some(at) = given.as_ref().map(|_| address(field, given, "")).transpose()? else {
            return Ok(None);
        };
        if let Some((other, _)) = taken.iter().find(|(_, known)| *known == at) {
            return Err(ConfigError::invalid(
                format!("listen.{field}"),
                at,
                format!("must differ from listen.{other}"),
            ));
        }
        taken.push((field, at));
        Ok(Some(at))
    };
    let console = optional("console", &listen.console)?;
    let global = optional("global", &listen.global)?;
    let kafka = optional("kafka", &listen.kafka)?;
    let http = optional("http", &listen.http)?;
    Ok(Listening { api, raft, gossip, console, global, kafka, http })
}

fn tls_files(config: &Config) -> Result<Tls, ConfigError> {
    let tls = &config.tls;
    for (key, file) in [("tls.ca", &tls.ca), ("tls.cert", &tls.cert), ("tls.key", &tls.key)] {
        if file.as_os_str().is_empty() {
            let allowed = "must name a PEM file: nodes and regions only talk over mutual TLS; \
                           `anabranch certs init` creates certificates for development";
            return Err(ConfigError::invalid(key, "\"\"", allowed));
        }
    }
    if tls.api_cert.is_some() != tls.api_key.is_some() {
        let missing = if tls.api_key.is_none() { "tls.api-key" } else { "tls.api-cert" };
        let allowed = "must name a PEM file: tls.api-cert and tls.api-key need each other";
        return Err(ConfigError::invalid(missing, "\"\"", allowed));
    }
    if tls.client_certificates && !tls.api {
        let allowed = "needs tls.api = true: clients can only show certificates over TLS";
        return Err(ConfigError::invalid("tls.client-certificates", true, allowed));
    }
    Ok(tls.clone())
}

fn voters(config: &Config) -> Result<BTreeMap<u64, Node>, ConfigError> {
    for id in &config.bootstrap {
        if !config.nodes.iter().any(|member| member.id == *id) {
            return Err(ConfigError::invalid(
                "bootstrap",
                id,
                "must be the id of a node listed in nodes",
            ));
        }
    }
    let named = |id: u64| config.bootstrap.is_empty() || config.bootstrap.contains(&id);
    if !config.join && !named(config.node) {
        let allowed = format!(
            "must contain this node, {}; if the node joins an existing region, set join = true \
             instead",
            config.node
        );
        return Err(ConfigError::invalid("bootstrap", format!("{:?}", config.bootstrap), allowed));
    }
    let voters = config.nodes.iter().filter(|member| named(member.id));
    Ok(voters.map(|member| (member.id, addresses(member))).collect())
}

fn later_nodes(config: &Config) -> BTreeMap<u64, Node> {
    let is_later = |id: &u64| !config.bootstrap.is_empty() && !config.bootstrap.contains(id);
    let later = config.nodes.iter().filter(|member| is_later(&member.id));
    later.map(|member| (member.id, addresses(member))).collect()
}

fn addresses(member: &Member) -> Node {
    Node { raft_address: member.raft.clone(), api_address: member.api.clone() }
}

fn peers(config: &Config, own: &RegionName) -> Result<Vec<PeerRegion>, ConfigError> {
    let mut peers: Vec<PeerRegion> = Vec::new();
    for (nth, peer) in config.regions.iter().enumerate() {
        let key = |field: &str| format!("regions[{nth}].{field}");
        let region = region_name(key("name"), &peer.name)?;
        if region == *own {
            let allowed = "is this node's own region; list only the others";
            return Err(ConfigError::invalid(key("name"), region, allowed));
        }
        if peers.iter().any(|other| other.region == region) {
            return Err(ConfigError::invalid(key("name"), region, "is listed twice"));
        }
        if peer.gossip.is_empty() {
            let allowed = "must contain at least one host:port";
            return Err(ConfigError::invalid(key("gossip"), "[]", allowed));
        }
        for address in &peer.gossip {
            check_address(key("gossip"), address)?;
        }
        peers.push(PeerRegion { region, addresses: peer.gossip.clone() });
    }
    Ok(peers)
}

fn routes(given: &[Route]) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut routes = BTreeMap::new();
    for (nth, Route { to, via }) in given.iter().enumerate() {
        let key = |field: &str| format!("routes[{nth}].{field}");
        check_address(key("to"), to)?;
        check_address(key("via"), via)?;
        if routes.insert(to.clone(), via.clone()).is_some() {
            return Err(ConfigError::invalid(key("to"), to, "already has another route"));
        }
    }
    Ok(routes)
}

fn timings(raft: &Raft) -> Result<Timings, ConfigError> {
    let Raft { heartbeat, election_min, election_max } = *raft;
    if heartbeat < Span::millis(10) {
        return Err(ConfigError::invalid("raft.heartbeat", heartbeat, "must be at least 10ms"));
    }
    if election_min.0 < heartbeat.0 * 2 {
        let allowed = format!(
            "must be at least twice raft.heartbeat, {heartbeat}: one late heartbeat must not cause \
             an election"
        );
        return Err(ConfigError::invalid("raft.election-min", election_min, allowed));
    }
    if election_max <= election_min {
        let allowed = format!("must be greater than raft.election-min, {election_min}");
        return Err(ConfigError::invalid("raft.election-max", election_max, allowed));
    }
    if election_max > ELECTION_MOST {
        let allowed = format!("must be at most {ELECTION_MOST}");
        return Err(ConfigError::invalid("raft.election-max", election_max, allowed));
    }
    Ok(Timings {
        heartbeat: heartbeat.0,
        election_min: election_min.0,
        election_max: election_max.0,
    })
}

fn drift(max_drift: Span) -> Result<Duration, ConfigError> {
    if (DRIFT_LEAST..=DRIFT_MOST).contains(&max_drift) {
        return Ok(max_drift.0);
    }
    let allowed = format!(
        "must be {DRIFT_LEAST} to {DRIFT_MOST}; the protection against wrong clocks cannot be \
         switched off"
    );
    Err(ConfigError::invalid("clock.max-drift", max_drift, allowed))
}

fn limits(given: &RequestLimits) -> Result<Limits, ConfigError> {
    let most = Limits::DEFAULT;
    let number = |field: &str, given: u64, most: usize, shown: &dyn Fn(u64) -> String| {
        let key = format!("limits.{field}");
        match usize::try_from(given) {
            Ok(given) if (1..=most).contains(&given) => Ok(given),
            _ => {
                let allowed = format!("must be {} to {}", shown(1), shown(most as u64));
                Err(ConfigError::invalid(key, shown(given), allowed))
            }
        }
    };
    let size = |field, given: Size, most| number(field, given.0, most, &|n| Size(n).to_string());
    let count = |field, given, most| number(field, given, most, &|n: u64| n.to_string());
    let limits = Limits {
        payload_bytes: size("payload-size", given.payload_size, most.payload_bytes)?,
        name_bytes: size("name-size", given.name_size, most.name_bytes)?,
        metadata_bytes: size("metadata-size", given.metadata_size, most.metadata_bytes)?,
        metadata_entries: count("metadata-entries", given.metadata_entries, most.metadata_entries)?,
        append_events: count("append-events", given.append_events, most.append_events)?,
        append_bytes: size("append-size", given.append_size, most.append_bytes)?,
        append_streams: count("append-streams", given.append_streams, most.append_streams)?,
    };
    if limits.append_bytes < limits.payload_bytes {
        let allowed = format!(
            "must be at least limits.payload-size, {}, so that the largest event can be appended",
            given.payload_size
        );
        return Err(ConfigError::invalid("limits.append-size", given.append_size, allowed));
    }
    Ok(limits)
}

fn admission(config: &Config) -> Result<Option<Size>, ConfigError> {
    let Some(bytes) = config.admission.bytes else { return Ok(None) };
    let append = config.limits.append_size;
    if bytes < append {
        let allowed = format!("must be at least limits.append-size, {append}");
        return Err(ConfigError::invalid("admission.bytes", bytes, allowed));
    }
    if bytes > MEMORY_MOST {
        let allowed = format!("must be at most {MEMORY_MOST}");
        return Err(ConfigError::invalid("admission.bytes", bytes, allowed));
    }
    Ok(Some(bytes))
}

fn archive(archive: Archive) -> Result<Archive, ConfigError> {
    super::backup::check_address("archive.to", &archive.to)?;
    Ok(archive)
}

fn log(log: Log) -> Result<Log, ConfigError> {
    if !(SEGMENT_LEAST..=SEGMENT_MOST).contains(&log.segment_size) {
        let allowed = format!("must be {SEGMENT_LEAST} to {SEGMENT_MOST}");
        return Err(ConfigError::invalid("log.segment-size", log.segment_size, allowed));
    }
    for (key, size, least) in [
        ("log.cache-size", log.cache_size, MEMORY_LEAST),
        ("log.queue-size", log.queue_size, MEMORY_LEAST),
        ("log.heads-cache-size", log.heads_cache_size, Size(1)),
        ("log.index-cache-size", log.index_cache_size, Size(1)),
    ] {
        if let Some(size) = size.filter(|size| !(least..=MEMORY_MOST).contains(size)) {
            let allowed = format!("must be {least} to {MEMORY_MOST} of memory");
            return Err(ConfigError::invalid(key, size, allowed));
        }
    }
    if log.compact_every < Span::millis(100) {
        return Err(ConfigError::invalid(
            "log.compact-every",
            log.compact_every,
            "must be at least 100ms",
        ));
    }
    if !(Span::millis(1_000)..=Span::millis(3_650 * 86_400_000)).contains(&log.scrub_every) {
        return Err(ConfigError::invalid(
            "log.scrub-every",
            log.scrub_every,
            "must be from 1s to 3650d",
        ));
    }
    if log.reserve_size > RESERVE_MOST {
        let allowed =
            format!("must be at most {RESERVE_MOST}: this space on the disk is always in use");
        return Err(ConfigError::invalid("log.reserve-size", log.reserve_size, allowed));
    }
    Ok(log)
}

fn collector(address: &str) -> Result<Collector, ConfigError> {
    let allowed =
        "must be http://host:port of a collector that takes OTLP over gRPC, usually at port 4317";
    Collector::parse(address)
        .ok_or_else(|| ConfigError::invalid("traces-to", format!("{address:?}"), allowed))
}

fn log_level(level: &str) -> Result<tracing::Level, ConfigError> {
    let named = ["error", "warn", "info", "debug", "trace"];
    let word = level.trim().to_lowercase().replace("warning", "warn");
    let known = named.contains(&&*word).then(|| word.parse().ok()).flatten();
    let allowed = || format!("must be one of {}", named.join(", "));
    known.ok_or_else(|| ConfigError::invalid("log-level", format!("{level:?}"), allowed()))
}
