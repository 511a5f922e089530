//! The plan: keys of the configuration for all regions, and a table for each region with its hosts and own keys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anabranch_core::RegionName;
use anabranch_gossip::dev_ca::is_host;
use anabranch_server::config::{Config, Member, Peer};
use anyhow::{Context, Result, bail, ensure};
use serde::de::DeserializeOwned;
use toml::{Table, Value, toml};

use crate::commands::certs;

/// A region with at least one node.
pub struct Region {
    pub name: RegionName,
    pub nodes: Vec<Node>,
    /// Hosts that its certificate names.
    pub names: BTreeSet<String>,
    /// Variables of its nodes.
    pub environment: BTreeMap<String, String>,
    /// Context of kubectl.
    pub context: Option<String>,
    /// Keys of the configuration that the plan sets, with `{host}` still in them.
    pub settings: Table,
}

pub struct Node {
    pub id: u64,
    pub host: String,
    /// Content of `node.toml`.
    pub file: Table,
    /// The same content, with all defaults.
    pub config: Config,
}

/// Returns at least one region, sorted by name.
pub fn parse(text: &str) -> Result<Vec<Region>> {
    let mut common = text.parse::<Table>().or_else(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        bail!("line {}: {}", before.filter(|byte| *byte == b'\n').count() + 1, error.message())
    })?;
    let tables: BTreeMap<String, Table> = take(&mut common, "regions")?;
    ensure!(!tables.is_empty(), "there is no region; add [regions.NAME] with hosts = [\"HOST\"]");
    resolve_aliases(&mut common);
    let mut regions = Vec::new();
    let mut peers = Vec::new();
    let mut taken = BTreeSet::new();
    for (name, mut own) in tables {
        resolve_aliases(&mut own);
        let region = Region::new(&name, merged(common.clone(), own));
        let region = region.with_context(|| format!("region {name}"))?;
        for Node { host, .. } in &region.nodes {
            ensure!(taken.insert(host.to_lowercase()), "the host {host} is listed twice");
        }
        let gossip = region.members()?.into_iter().map(|member| member.gossip).collect();
        peers.push(Peer { name, gossip });
        regions.push(region);
    }
    for region in &mut regions {
        region.connect(&peers).with_context(|| format!("region {}", region.name))?;
    }
    let shared = |region: &Region| (region.config().cluster.clone(), region.config().shards);
    let is_one = regions.windows(2).all(|pair| shared(&pair[0]) == shared(&pair[1]));
    ensure!(is_one, "cluster and shards must be the same in all regions");
    Ok(regions)
}

impl Region {
    /// Returns the configuration of its first node.
    pub fn config(&self) -> &Config {
        &self.nodes[0].config
    }

    fn new(name: &str, mut settings: Table) -> Result<Self> {
        replace(&mut settings, "{region}", name);
        let hosts: Vec<String> = take(&mut settings, "hosts")?;
        let names: BTreeSet<String> = take(&mut settings, "names")?;
        let context = take(&mut settings, "context")?;
        let environment = variables(take(&mut settings, "environment")?)?;
        for key in ["region", "node", "nodes", "regions", "tls.ca", "tls.cert", "tls.key"] {
            ensure!(!has(&settings, key), "a plan cannot set {key}, because init does");
        }
        for name in &names {
            check_host("names", name.strip_prefix("*.").unwrap_or(name))?;
        }
        // An empty host keeps the id of a removed node from passing to the next one.
        let hosts = (1..).zip(hosts).filter(|(_, host)| !host.is_empty());
        let nodes = hosts.map(|(id, host)| Node::new(name, id, host, settings.clone()));
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        ensure!(!nodes.is_empty(), "hosts must list at least one host");
        Ok(Self { name: RegionName::new(name)?, nodes, names, environment, context, settings })
    }

    fn members(&self) -> Result<Vec<Member>> {
        self.nodes.iter().map(Node::member).collect()
    }

    /// Gives each node the addresses of all others, and checks the result.
    fn connect(&mut self, peers: &[Peer]) -> Result<()> {
        let members = self.members()?;
        let others: Vec<_> = peers.iter().filter(|peer| peer.name != self.name.as_str()).collect();
        for node in &mut self.nodes {
            node.file.insert("nodes".into(), Value::try_from(&members)?);
            node.file.insert("regions".into(), Value::try_from(&others)?);
            node.config = typed(node.file.clone().into())?;
            node.config.clone().validate()?;
            self.names.insert(node.host.clone());
            for address in node.config.advertise.all(&members) {
                self.names.insert(certs::host(&address));
            }
        }
        Ok(())
    }
}

impl Node {
    fn new(region: &str, id: u32, host: String, mut settings: Table) -> Result<Self> {
        check_host("hosts", &host)?;
        replace(&mut settings, "{host}", &bracketed(&host));
        let any = if host.contains(':') { "[::]" } else { "0.0.0.0" };
        let [api, raft, gossip] = [7101, 7102, 7103].map(|port| format!("{any}:{port}"));
        let defaults = toml! {
            region = region
            node = id
            data-dir = "/var/lib/anabranch"
            access = { enabled = true }
            listen = { api = api, raft = raft, gossip = gossip, console = "127.0.0.1:7104" }
            tls = { ca = "ca.crt", cert = "tls.crt", key = "tls.key", revoked = "withdrawn.pem" }
        };
        let keys = key_files(&settings, "");
        let file = merged(merged(defaults, keys), settings);
        Ok(Self { id: id.into(), host, config: typed(file.clone().into())?, file })
    }

    /// Returns the addresses at which others reach the node.
    pub fn member(&self) -> Result<Member> {
        let address = |key: &str, given: &Option<String>| -> Result<String> {
            let given = given.as_deref().unwrap_or_default();
            let Ok(bound) = given.parse::<SocketAddr>() else {
                bail!("listen.{key} = {given:?}: must be ip:port");
            };
            Ok(format!("{}:{}", bracketed(&self.host), bound.port()))
        };
        let listen = &self.config.listen;
        Ok(Member {
            id: self.id,
            api: address("api", &listen.api)?,
            raft: address("raft", &listen.raft)?,
            gossip: address("gossip", &listen.gossip)?,
        })
    }
}

/// Returns the settings for the generated keys that a region uses. It uses none for which the plan names a source.
pub fn key_files(settings: &Table, folder: &str) -> Table {
    let has_shards = settings.get("shards").and_then(Value::as_integer) > Some(1);
    let kinds = if has_shards { &["disk"][..] } else { &["disk", "master"] };
    let is_set = |kind: &str| settings.keys().any(|key| key.starts_with(&format!("{kind}-key-")));
    let unset = kinds.iter().filter(|kind| !is_set(kind));
    unset.map(|kind| (format!("{kind}-key-file"), format!("{folder}{kind}.key").into())).collect()
}

fn check_host(key: &str, host: &str) -> Result<()> {
    ensure!(is_host(host), "{key}: {host:?} must be a DNS name or an IP address, without a port");
    Ok(())
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn variables(given: Table) -> Result<BTreeMap<String, String>> {
    let variable = |(name, value): (String, Value)| {
        let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        ensure!(is_name, "environment: {name:?} is not the name of a variable");
        match value {
            Value::String(text) => Ok((name, text)),
            Value::Boolean(_) | Value::Integer(_) => Ok((name, value.to_string())),
            _ => bail!("environment.{name} must be a text"),
        }
    };
    given.into_iter().map(variable).collect()
}

/// Returns true if the table has a key such as `tls.ca`.
fn has(table: &Table, key: &str) -> bool {
    match key.split_once('.') {
        Some((outer, inner)) => table.get(outer).is_some_and(|table| table.get(inner).is_some()),
        None => table.contains_key(key),
    }
}

fn typed<T: DeserializeOwned>(value: Value) -> Result<T> {
    value.try_into().or_else(|error| bail!("{}", error.to_string().trim().replace('\n', " ")))
}

fn take<T: DeserializeOwned + Default>(table: &mut Table, key: &'static str) -> Result<T> {
    table.remove(key).map_or_else(|| Ok(T::default()), |value| typed(value).context(key))
}

/// Replaces the aliases of keys, so that tables can be merged. A key under both names stays, and is refused later.
fn resolve_aliases(keys: &mut Table) {
    let resolve = |table: &mut Table, alias: &str, name: &str| {
        if !table.contains_key(name)
            && let Some(value) = table.remove(alias)
        {
            table.insert(name.to_owned(), value);
        }
    };
    resolve(keys, "guest", "learner");
    resolve(keys, "park-after", "suspend-after");
    if let Some(Value::Table(tls)) = keys.get_mut("tls") {
        resolve(tls, "withdrawn", "revoked");
    }
}

/// Merges tables at all depths. Values of `over` win.
fn merged(mut base: Table, over: Table) -> Table {
    for (key, value) in over {
        let value = match (base.remove(&key), value) {
            (Some(Value::Table(base)), Value::Table(over)) => merged(base, over).into(),
            (_, value) => value,
        };
        base.insert(key, value);
    }
    base
}

/// Replaces a placeholder in all texts.
fn replace(table: &mut Table, from: &str, to: &str) {
    let mut open: Vec<_> = table.iter_mut().map(|(_, value)| value).collect();
    while let Some(value) = open.pop() {
        match value {
            Value::String(text) => *text = text.replace(from, to),
            Value::Array(items) => open.extend(items),
            Value::Table(table) => replace(table, from, to),
            _ => {}
        }
    }
}
