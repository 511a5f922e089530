//! The section `advertise`: addresses at which clients reach the nodes (docs/deploy/load-balancers-and-nat.md).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::error::ConfigError;
use super::file::Member;
use crate::env::is_address;
use crate::gateway::{Addresses, Advertised};

/// Addresses that clients are told, if they differ from those in `nodes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Advertise {
    /// Addresses that lead to `listen.api`.
    pub api: Option<PerNode>,
    /// Addresses that lead to `listen.global`.
    pub global: Option<PerNode>,
    /// Addresses that lead to `listen.kafka`.
    pub kafka: Option<PerNode>,
}

/// An address for each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "must be \"host:port\", or a table with one for each node id")]
pub enum PerNode {
    /// `host:port`, in which `{node}` stands for the id.
    Pattern(String),
    /// `host:port` by id.
    Listed(BTreeMap<String, String>),
}

impl Advertise {
    pub(super) const DEFAULT: Self = Self { api: None, global: None, kafka: None };

    /// Returns all addresses of these nodes, or none if the section is not valid.
    pub fn all(&self, nodes: &[Member]) -> Vec<String> {
        let Advertised { api, global, kafka } = self.validate(nodes).unwrap_or_default();
        let of_node = |node: &Member| [&api, &global, &kafka].map(|one| one.of(node.id));
        nodes.iter().flat_map(of_node).flatten().collect()
    }

    pub(super) fn validate(&self, nodes: &[Member]) -> Result<Advertised, ConfigError> {
        let kafka = addresses("advertise.kafka", self.kafka.as_ref(), nodes)?;
        let mut seen = BTreeSet::new();
        for address in nodes.iter().filter_map(|node| kafka.of(node.id)) {
            if let Some(shared) = seen.replace(address) {
                let allowed = "must differ for each node, because Kafka's clients choose the node; use {node}";
                return Err(ConfigError::invalid("advertise.kafka", shared, allowed));
            }
        }
        Ok(Advertised {
            api: addresses("advertise.api", self.api.as_ref(), nodes)?,
            global: addresses("advertise.global", self.global.as_ref(), nodes)?,
            kafka,
        })
    }
}

fn addresses(
    key: &str,
    given: Option<&PerNode>,
    nodes: &[Member],
) -> Result<Addresses, ConfigError> {
    let entry = |(id, address): (&String, &String)| match id.parse() {
        Ok(id) => Ok((id, address.clone())),
        Err(_) => {
            Err(ConfigError::invalid(format!("{key}.{id}"), address, "needs a node id as its key"))
        }
    };
    let addresses = match given {
        None => return Ok(Addresses::Unset),
        Some(PerNode::Pattern(pattern)) => Addresses::Pattern(pattern.clone()),
        Some(PerNode::Listed(listed)) => {
            Addresses::Listed(listed.iter().map(entry).collect::<Result<_, _>>()?)
        }
    };
    for Member { id, .. } in nodes {
        let address = addresses.of(*id).unwrap_or_default();
        if !can_be_dialled(&address) {
            let allowed = format!(
                "must be the host:port at which clients reach node {id}; {{node}} stands for the id"
            );
            return Err(ConfigError::invalid(key, format!("{address:?}"), allowed));
        }
    }
    Ok(addresses)
}

fn can_be_dialled(address: &str) -> bool {
    let is_of_a_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    is_address(address)
        && match address.parse::<SocketAddr>() {
            Ok(address) => !address.ip().is_unspecified(),
            Err(_) => address.replacen(':', "", 1).chars().all(is_of_a_name),
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::good;

    #[test]
    fn each_node_gets_an_address_that_clients_can_dial() {
        let nodes = good().nodes;
        let read = |text| toml::from_str::<Advertise>(text).unwrap();
        let both = read("api = 'n{node}:71{node}1'\nkafka = {1 = '[::1]:5', 2 = 'b:6'}");
        assert_eq!(both.all(&nodes), ["n1:7111", "[::1]:5", "n2:7121", "b:6"]);
        assert_eq!(toml::from_str(&toml::to_string(&both).unwrap()), Ok(both));
        for (text, says) in [
            ("kafka = 'a:1'", "must differ for each node"),
            ("api = {1 = 'a:1'}", "reach node 2"),
            ("api = {one = 'a:1'}", "needs a node id"),
            ("api = 'a-{id}:1'", "{node} stands for"),
            ("api = 'https://a:1'", "host:port"),
            ("global = '0.0.0.0:1'", "advertise.global"),
            ("api = 'a:7000{node}'", "a:70001"),
        ] {
            let error = read(text).validate(&nodes).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
