//! The claim: a file that names the nodes which may write for one incarnation of a region (ADR 0057).
//!
//! The archive, the backup and the saved keys each have one. A copy of the disks has all that the original has, but it
//! runs at other addresses.

use std::collections::BTreeSet;

use anabranch_core::Incarnation;
use anabranch_core::planted::{self, Bug};
use bytes::Bytes;

/// The nodes of a region, as the configuration of one of them lists them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claim {
    cluster: String,
    /// The Raft address and the API address of each node.
    nodes: BTreeSet<String>,
}

/// Error for a place that other nodes have claimed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "it belongs to the nodes at {0}, so this region is a copy of their disks, and needs places of its own. Only if all \
     those nodes have moved here, run `anabranch backup take-over`"
)]
pub struct Claimed(String);

impl Claim {
    /// Beginning of the name of each such file.
    pub const PREFIX: &str = "claim-";

    /// Returns the claim of the nodes with these Raft and API addresses.
    pub fn new<'a>(cluster: &str, nodes: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let nodes = nodes.into_iter().map(|(raft, api)| format!("{raft} {api}")).collect();
        Self { cluster: cluster.to_owned(), nodes }
    }

    /// Returns the name of the file, within the folder of the region.
    pub fn file(life: Incarnation) -> String {
        format!("{}{life}", Self::PREFIX)
    }

    /// Returns the incarnation in the name of such a file.
    pub fn life_of(file: &str) -> Option<Incarnation> {
        u128::from_str_radix(file.strip_prefix(Self::PREFIX)?, 16).ok().map(Incarnation)
    }

    /// Returns the content of the file: the cluster, and then one line for each node.
    pub fn encode(&self) -> Bytes {
        let lines = [&self.cluster].into_iter().chain(&self.nodes);
        String::from_iter(lines.flat_map(|line| [line.as_str(), "\n"])).into()
    }

    fn decode(file: &[u8]) -> Self {
        let text = String::from_utf8_lossy(file);
        let mut lines = text.lines().map(str::to_owned);
        Self { cluster: lines.next().unwrap_or_default(), nodes: lines.collect() }
    }

    /// Returns true if a file is the claim of a region of this cluster.
    pub fn has_cluster_of(&self, file: &[u8]) -> bool {
        Self::decode(file).cluster == self.cluster
    }

    /// Compares the file that was `found`. Returns true if it has to be written, because it is missing or outdated.
    ///
    /// # Errors
    /// It names none of these nodes.
    pub fn check(&self, found: Option<&[u8]>) -> Result<bool, Claimed> {
        let Some(found) = found.map(Self::decode) else { return Ok(true) };
        if found.nodes.is_disjoint(&self.nodes) && found != *self && !planted::is(Bug::ClaimIgnored)
        {
            let addresses = found.nodes.iter().filter_map(|node| node.split(' ').next_back());
            return Err(Claimed(Vec::from_iter(addresses).join(", ")));
        }
        Ok(found != *self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_follows_nodes_that_are_replaced_one_by_one_but_not_all_at_once() {
        let of = |hosts: &[&'static str]| Claim::new("shop", hosts.iter().map(|it| (*it, *it)));
        let file = of(&["a", "b"]).encode();
        assert_eq!(of(&["a"]).check(None), Ok(true));
        assert_eq!(of(&["b", "a"]).check(Some(&file)), Ok(false));
        assert_eq!(of(&["b", "c"]).check(Some(&file)), Ok(true));
        assert_eq!(of(&["c", "d"]).check(Some(&file)), Err(Claimed("a, b".to_owned())));
    }
}
