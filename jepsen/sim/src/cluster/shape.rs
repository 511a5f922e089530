//! Shape of a simulated cluster. It is drawn from the seed before anything runs.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anabranch_core::region::REMEMBERED_BYTES;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::feature::{Feature, Features};
use crate::world::seeds;

/// Largest number of nodes in a cluster. Larger clusters show nothing new and take long.
const NODES_MAX: usize = 12;
/// Largest number of nodes without [`Feature::LargeRegions`], unless that leaves no region with three. The time of a
/// run grows with regions times nodes, while a fault of nodes needs only one large region.
const LEAN_NODES_MAX: usize = 6;
/// Features that need the upkeep of the log to run often.
const COMPACTING: [Feature; 6] = [
    Feature::KurrentDb,
    Feature::Deletion,
    Feature::Archive,
    Feature::Residency,
    Feature::Conditions,
    Feature::Definitions,
];

/// Regions, nodes, delays and speeds of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shape {
    /// Number of nodes in each region.
    pub nodes: Vec<usize>,
    /// Numbers of the regions that are not founders.
    pub guests: BTreeSet<usize>,
    /// Step of simulated time. Messages arrive at steps.
    pub tick: Duration,
    /// One-way delay between nodes of one region.
    pub near: Duration,
    /// One-way delays between regions, by their numbers.
    pub far: Vec<Vec<Duration>>,
    /// Average time that a healthy disk takes to sync.
    pub sync: Duration,
    /// Size of the log's segments. They are small, so that some are sealed during a run.
    pub segment_bytes: u64,
    /// Bytes that a region may use to remember requests. In some runs there are so few that the region
    /// forgets some requests.
    pub remembered: usize,
    /// True if logs are compacted within a second.
    pub deletes: bool,
    /// Number of the one region that never purges, in the runs in which the others do.
    pub reference: Option<usize>,
    /// True if old segments move to an archive.
    pub archives: bool,
    /// True if nodes back up on a schedule.
    pub backs_up: bool,
    /// True if nodes have a master key, and clients forget subjects.
    pub forgets: bool,
    /// True if nodes encrypt their disks. Each start rotates the key.
    pub encrypts: bool,
    /// True if clients must log in.
    pub is_guarded: bool,
    /// True if nodes and clients speak Kafka's protocol.
    pub speaks_kafka: bool,
    /// True if clients write marked payloads under residency rules.
    pub has_residency: bool,
    /// Number of shards, if there are several.
    pub shards: Option<u16>,
    /// True if nodes have tiny segments and caches, which change at each start.
    pub is_cramped: bool,
    /// Lag of another region at which appends are slowed down.
    pub throttle_after: Option<Duration>,
}

impl Shape {
    /// Draws the shape of a seed's cluster.
    pub fn draw(seed: u64, features: &Features) -> Self {
        let mut random = seeds::rng(seed, "shape");
        let mut regions = *[2, 2, 2, 2, 3, 3, 3, 3, 4, 5].choose(&mut random).expect("not empty");
        if features.has(Feature::FiveRegions) {
            regions = 5;
        } else if features.has(Feature::Residency) {
            // One region is excluded, and relays between two holders.
            regions = regions.clamp(3, 4);
        } else if *features != Features::bare() {
            regions = regions.min(4);
        }
        let mut nodes: Vec<usize> = (0..regions).map(|_| draw_nodes(&mut random)).collect();
        let most = if features.has(Feature::LargeRegions) {
            NODES_MAX
        } else {
            LEAN_NODES_MAX.max(regions + 2)
        };
        while nodes.iter().sum::<usize>() > most {
            let largest = (0..regions).max_by_key(|at| nodes[*at]).expect("there are regions");
            nodes[largest] = if nodes[largest] > 3 { 3 } else { 1 };
        }
        if features.has(Feature::Purging) {
            // The last region does not purge. Nodes of a large region can fetch each other's snapshots.
            nodes.sort_by(|one, other| other.cmp(one));
        }
        let millis =
            |random: &mut SmallRng, from, to| Duration::from_millis(random.random_range(from..=to));
        let tick = *[2, 5, 5, 5, 5, 10, 10].choose(&mut random).expect("not empty");
        let mut far = vec![vec![Duration::ZERO; regions]; regions];
        for (one, other) in (0..regions).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let way = millis(&mut random, 5, 120);
            (far[one][other], far[other][one]) = (way, way);
        }
        let mut amounts = seeds::rng(seed, "amounts");
        let shards: u16 = amounts.random_range(2..=4);
        let lag = Duration::from_millis(if amounts.random() { 0 } else { 300 });
        Self {
            nodes,
            guests: BTreeSet::new(),
            reference: features.has(Feature::Purging).then_some(regions - 1),
            archives: features.has(Feature::Archive),
            backs_up: features.has(Feature::Backups),
            deletes: features.has_any(&COMPACTING),
            forgets: features.has(Feature::Forgetting),
            encrypts: features.has(Feature::Encryption),
            is_guarded: features.has(Feature::Access),
            speaks_kafka: features.has(Feature::Kafka),
            has_residency: features.has(Feature::Residency),
            shards: features.has(Feature::Shards).then_some(shards),
            is_cramped: features.has(Feature::SmallCaches),
            throttle_after: features.has(Feature::Throttling).then_some(lag),
            tick: Duration::from_millis(tick),
            near: Duration::from_millis(1),
            far,
            sync: millis(&mut random, 0, 4),
            segment_bytes: *[64, 64, 64, 128].choose(&mut random).expect("not empty") * 1024,
            remembered: *[24 * 1024, REMEMBERED_BYTES, REMEMBERED_BYTES]
                .choose(&mut random)
                .expect("not empty"),
        }
    }

    /// Returns the number of regions.
    pub fn regions(&self) -> usize {
        self.nodes.len()
    }
    /// Returns true if the nodes of this region purge their logs.
    pub fn purges_in(&self, region: usize) -> bool {
        self.reference.is_some_and(|reference| reference != region)
    }
    /// Returns the number of nodes in all regions.
    pub fn size(&self) -> usize {
        self.nodes.iter().sum()
    }
    /// Returns the nodes of a region.
    pub fn nodes_of(&self, region: usize) -> impl Iterator<Item = NodeAt> + use<> {
        (0..self.nodes[region]).map(move |node| NodeAt(region, node))
    }
    /// Returns all nodes.
    pub fn all_nodes(&self) -> impl Iterator<Item = NodeAt> + '_ {
        (0..self.regions()).flat_map(|region| self.nodes_of(region))
    }
    /// Returns the region where a spare node can replace another node. That region has a quorum without the
    /// replaced node.
    pub fn spare(&self) -> Option<usize> {
        self.nodes.iter().position(|nodes| *nodes >= 3)
    }
}

fn draw_nodes(random: &mut SmallRng) -> usize {
    *[1, 1, 1, 2, 3, 3, 3, 3, 3, 4, 5].choose(random).expect("not empty")
}

/// Returns the name of a region, given its number.
pub fn region_name(region: usize) -> String {
    format!("r{}", region + 1)
}

/// Node, as the number of its region and its number within the region. Both count from 0, while node ids
/// count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeAt(pub usize, pub usize);

impl fmt::Display for NodeAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}n{}", self.0 + 1, self.1 + 1)
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        let nodes = nodes.join("+");
        let regions = self.regions();
        let tick = self.tick;
        let sync = self.sync;
        let shards = self.shards.map(|shards| format!(" and {shards} shards")).unwrap_or_default();
        write!(f, "{regions} regions of {nodes} nodes{shards}, steps of {tick:?}, sync {sync:?}")?;
        if let Some(lag) = self.throttle_after {
            write!(f, ", throttled after {lag:?}")?;
        }
        if let Some(reference) = self.reference {
            write!(f, ", all but {} purge", region_name(reference))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(seed: u64) -> Shape {
        Shape::draw(seed, &Features::draw(seed))
    }

    #[test]
    fn shapes_are_within_bounds_and_of_all_sizes() {
        let shapes: Vec<Shape> = (0..300).map(draw).collect();
        for shape in &shapes {
            assert!((2..=5).contains(&shape.regions()), "{shape}");
            assert!(shape.nodes.iter().all(|nodes| (1..=5).contains(nodes)), "{shape}");
            assert!(shape.size() <= NODES_MAX, "{shape}");
        }
        for regions in 2..=5 {
            assert!(shapes.iter().any(|shape| shape.regions() == regions), "{regions} regions");
        }
        for nodes in 1..=5 {
            assert!(shapes.iter().any(|shape| shape.nodes.contains(&nodes)), "{nodes} nodes");
        }
        assert_eq!(draw(7), draw(7));
    }
}
