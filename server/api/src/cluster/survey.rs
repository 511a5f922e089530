//! Sums up what the leaders of all regions and shards know about the releases of their nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::{Format, RegionName};
use anabranch_proto::v1::upgrade_response::Node;
use anabranch_proto::v1::{NodeStatus, StatusResponse, UpgradeResponse};
use tonic::Status;

/// Status of one shard of a region.
pub(super) type Answer = (RegionName, Result<StatusResponse, Status>);

/// Returns the state of an upgrade, as the node `own` sees it. Only nodes that were heard `within` that time count.
pub(super) fn sum_up(answers: &[Answer], own: &Node, within: Duration) -> UpgradeResponse {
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
            if other.part != "sealed"
                && !answers.iter().any(|(name, _)| name.as_str() == other.region)
            {
                obstacles.insert(format!("region {} is not known here yet", other.region));
            }
        }
        for node in &status.nodes {
            // An older leader does not hear the releases of its followers.
            let is_own = status.region == own.region && node.node == own.node;
            let node = if is_own { own.clone() } else { release_of(node, status, within) };
            let known = nodes.entry((region, node.node)).or_insert_with(|| node.clone());
            if node.reads > known.reads {
                *known = node;
            }
        }
    }
    let nodes: Vec<Node> = nodes.into_values().collect();
    let newest = nodes.iter().map(|node| node.reads).fold(own.reads, u32::max);
    for Node { region, node, version, reads } in nodes.iter().filter(|node| node.reads < newest) {
        if *reads > 0 {
            obstacles.insert(format!("node {node} of {region} is too old ({version})"));
        } else if !planted::is(Bug::UnheardNodeIgnored) {
            obstacles.insert(format!("node {node} of {region} has not reported its release"));
        }
    }
    let formats = answers.iter().filter_map(|(_, answer)| Some(answer.as_ref().ok()?.format));
    let format = formats.min().unwrap_or_default().max(Format::BASE.0.into());
    UpgradeResponse { format, newest, nodes, obstacles: obstacles.into_iter().collect() }
}

fn release_of(node: &NodeStatus, status: &StatusResponse, within: Duration) -> Node {
    let is_heard = node.silent_ms.is_some_and(|ms| Duration::from_millis(ms) < within);
    let (version, reads) = match node.release() {
        _ if node.node == status.node && status.is_of_first_release() => (status.release(), 1),
        _ if node.node == status.node => (status.release(), node.reads.max(Format::BASE.0.into())),
        Some(version) if is_heard => (version, node.reads),
        _ => ("", 0),
    };
    Node { region: status.region.clone(), node: node.node, version: version.to_owned(), reads }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_knows_its_own_release_although_its_older_leader_does_not() {
        let answers = ["eu", "us"].map(|region| {
            let nodes = [1, 2].map(|node| NodeStatus { node, ..Default::default() }).into();
            let status = StatusResponse {
                region: region.into(),
                node: 1,
                leader: 1,
                nodes,
                ..Default::default()
            };
            (RegionName::new(region).unwrap(), Ok(status))
        });
        let own = Node { region: "eu".into(), node: 2, version: "0.3.0".into(), reads: 3 };
        let UpgradeResponse { nodes, mut obstacles, .. } = sum_up(&answers, &own, Duration::ZERO);
        assert_eq!(nodes[1], own);
        obstacles.retain(|obstacle| obstacle.starts_with("node 2"));
        assert_eq!(obstacles, ["node 2 of us has not reported its release"]);
    }
}
