//! Sums up what the leaders of all regions and shards know about the releases of their nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::{Format, RegionName};
use anabranch_proto::convert::Role;
use anabranch_proto::v1::upgrade_response::Node;
use anabranch_proto::v1::{NodeStatus, StatusResponse, UpgradeResponse};
use tonic::Status;

/// Status of one shard of a region.
pub(super) type Answer = (RegionName, Result<StatusResponse, Status>);

/// Returns the state of an upgrade, as a node that reads `own` sees it. Only nodes that were heard `within` that time count.
pub(super) fn sum_up(answers: &[Answer], own: Format, within: Duration) -> UpgradeResponse {
    let mut obstacles = BTreeSet::new();
    let mut nodes = BTreeMap::new();
    for (region, answer) in answers {
        let status = match answer {
            Ok(status) => status,
            Err(error) => {
                obstacles.insert(format!("region {region} does not answer ({})", error.message()));
                continue;
            }
        };
        if status.leader != status.node {
            obstacles.insert(format!("no leader of region {region} answers"));
        }
        // This region may not know yet that another one was invited.
        for other in status.regions.iter().chain(&status.outside) {
            if !other.is(Role::Removed)
                && !answers.iter().any(|(name, _)| name.as_str() == other.region)
            {
                obstacles.insert(format!("region {} is not known here yet", other.region));
            }
        }
        for node in &status.nodes {
            let node = release_of(node, status, within);
            let known = nodes.entry((region, node.node)).or_insert_with(|| node.clone());
            if node.reads > known.reads {
                *known = node;
            }
        }
    }
    let nodes: Vec<Node> = nodes.into_values().collect();
    let newest = nodes.iter().map(|node| node.reads).fold(own.0.into(), u32::max);
    for Node { region, node, version, reads } in nodes.iter().filter(|node| node.reads < newest) {
        if *reads > 0 {
            obstacles.insert(format!("node {node} of {region} is too old ({version})"));
        } else if !planted::is(Bug::UnheardNodeIgnored) {
            obstacles.insert(format!("node {node} of {region} has not reported its release"));
        }
    }
    let formats = answers.iter().filter_map(|(_, answer)| Some(answer.as_ref().ok()?.format));
    let format = formats.min().unwrap_or_default();
    UpgradeResponse { format, newest, nodes, obstacles: obstacles.into_iter().collect() }
}

fn release_of(node: &NodeStatus, status: &StatusResponse, within: Duration) -> Node {
    let is_heard = node.silent_ms.is_some_and(|ms| Duration::from_millis(ms) < within);
    let (version, reads) = match node.release() {
        Some(version) if is_heard || node.node == status.node => (version, node.reads),
        _ => ("", 0),
    };
    Node { region: status.region.clone(), node: node.node, version: version.to_owned(), reads }
}
