//! Addresses that clients are told, where they differ from those that nodes use among themselves.

use std::collections::BTreeMap;

use anabranch_raft::Node;

/// Addresses of one listener on the nodes of a region.
#[derive(Debug, Clone, Default)]
pub enum Addresses {
    /// None are set.
    #[default]
    Unset,
    /// `host:port`, in which `{node}` stands for the id.
    Pattern(String),
    /// `host:port` by id.
    Listed(BTreeMap<u64, String>),
}

impl Addresses {
    /// Returns the address of a node, if one is set.
    pub fn of(&self, node: u64) -> Option<String> {
        match self {
            Self::Unset => None,
            Self::Pattern(pattern) => Some(pattern.replace("{node}", &node.to_string())),
            Self::Listed(listed) => listed.get(&node).cloned(),
        }
    }
}

/// Addresses for each protocol that names nodes to its clients.
#[derive(Debug, Clone, Default)]
pub struct Advertised {
    /// For gRPC and KurrentDB.
    pub api: Addresses,
    /// For KurrentDB in the global order.
    pub global: Addresses,
    /// For Kafka.
    pub kafka: Addresses,
}

impl Advertised {
    /// Returns the address at which clients reach the API of a member.
    pub(crate) fn api_of(&self, id: u64, node: &Node) -> String {
        self.api.of(id).unwrap_or_else(|| node.api_address.clone())
    }
}
