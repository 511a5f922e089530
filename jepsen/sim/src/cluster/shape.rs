//! Shape of a simulated cluster. It is drawn from the seed before anything runs.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anabranch_core::region::REMEMBERED_BYTES;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::world::seeds;

/// Largest number of nodes in a cluster. Larger clusters show nothing new and take long.
const NODES_MAX: usize = 12;
/// First seed of the lean clusters. They have the same regions and faults, but at most [`LEAN_NODES_MAX`] nodes.
/// The time of a run grows with regions times nodes, while a fault of nodes needs only one large region.
pub const LEAN_FROM: u64 = 100_000;
/// First seed of the runs in which events are deleted, and logs are compacted.
pub const DELETING_FROM: u64 = 1_000_000;
/// First seed of the runs with access control and a hostile client.
pub const GUARDED_FROM: u64 = 2_000_000;
/// First seed of the runs with Kafka's clients.
pub const KAFKA_FROM: u64 = 3_000_000;
/// First seed of the runs with one to four shards.
pub const SHARDED_FROM: u64 = 4_000_000;
/// First seed of the runs with five regions. All are cramped, and two in three have `throttle-after`.
pub const WIDE_FROM: u64 = 5_000_000;
/// First seed of the runs in which all regions but one purge. All are cramped, and one in four has Kafka's clients.
pub const PURGING_FROM: u64 = 6_000_000;
/// Nodes of the regions in these runs.
const PURGING_NODES: [&[usize]; 5] = [&[3, 1, 1], &[3, 1, 1], &[1, 1, 1], &[3, 1], &[1, 1]];
/// First seed of the runs with conditions. All are cramped and delete events, and one in four purges.
pub const CONDITIONS_FROM: u64 = 7_000_000;
/// First seed of the runs with residency rules. All are cramped and delete events, and the odd ones purge.
pub const RESIDENCY_FROM: u64 = 8_000_000;
/// Nodes of the regions in these runs.
const RESIDENCY_NODES: [&[usize]; 4] = [&[3, 1, 1], &[3, 1, 1], &[1, 1, 1], &[1, 1, 1, 1]];
/// Largest number of nodes in a lean cluster, unless that leaves no region with three.
const LEAN_NODES_MAX: usize = 6;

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
    /// True if clients delete events.
    pub deletes: bool,
    /// Number of the one region that never purges, in the runs in which the others do.
    pub reference: Option<usize>,
    /// True if old segments move to an archive.
    pub archives: bool,
    /// True if nodes have a master key, and clients forget subjects.
    pub forgets: bool,
    /// True if nodes encrypt their disks. Each start brings a new key.
    pub encrypts: bool,
    /// True if clients must log in.
    pub is_guarded: bool,
    /// True if nodes and clients speak Kafka's protocol.
    pub speaks_kafka: bool,
    /// True if clients race with conditions.
    pub has_conditions: bool,
    /// True if clients write marked payloads under residency rules.
    pub has_residency: bool,
    /// Number of shards, in the runs that are about shards.
    pub shards: Option<u16>,
    /// True if nodes have tiny segments and caches, which change at each start.
    pub is_cramped: bool,
    /// Lag of another region at which appends are slowed down.
    pub throttle_after: Option<Duration>,
}

impl Shape {
    /// Draws the shape of a seed's cluster.
    pub fn draw(seed: u64) -> Self {
        let mut random = seeds::rng(seed, "shape");
        let regions = *[2, 2, 2, 2, 3, 3, 3, 3, 4, 5].choose(&mut random).expect("not empty");
        let is_wide = (WIDE_FROM..PURGING_FROM).contains(&seed);
        let has_conditions = (CONDITIONS_FROM..RESIDENCY_FROM).contains(&seed);
        let has_residency = seed >= RESIDENCY_FROM;
        let purges = match seed {
            RESIDENCY_FROM.. => seed % 2 == 1,
            CONDITIONS_FROM..RESIDENCY_FROM => seed % 4 == 3,
            _ => seed >= PURGING_FROM,
        };
        let regions = if is_wide { 5 } else { regions };
        let mut nodes: Vec<usize> = (0..regions).map(|_| draw_nodes(&mut random)).collect();
        let most = if seed < LEAN_FROM { NODES_MAX } else { LEAN_NODES_MAX.max(regions + 2) };
        while nodes.iter().sum::<usize>() > most {
            let largest = (0..regions).max_by_key(|at| nodes[*at]).expect("there are regions");
            nodes[largest] = if nodes[largest] > 3 { 3 } else { 1 };
        }
        if has_residency {
            nodes = RESIDENCY_NODES.choose(&mut random).expect("not empty").to_vec();
        } else if purges {
            nodes = PURGING_NODES.choose(&mut random).expect("not empty").to_vec();
        }
        let regions = nodes.len();
        let millis =
            |random: &mut SmallRng, from, to| Duration::from_millis(random.random_range(from..=to));
        let tick = *[2, 5, 5, 5, 5, 10, 10].choose(&mut random).expect("not empty");
        let mut far = vec![vec![Duration::ZERO; regions]; regions];
        for (one, other) in (0..regions).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let way = millis(&mut random, 5, 120);
            (far[one][other], far[other][one]) = (way, way);
        }
        let speaks_kafka = (KAFKA_FROM..SHARDED_FROM).contains(&seed) || (purges && seed % 4 == 2);
        let deletes = (DELETING_FROM..GUARDED_FROM).contains(&seed)
            || (purges && !speaks_kafka)
            || has_conditions
            || has_residency;
        Self {
            nodes,
            guests: BTreeSet::new(),
            reference: purges.then_some(regions - 1),
            archives: deletes && !purges && seed.is_multiple_of(2),
            deletes,
            forgets: deletes && !has_conditions && seed % 2 == 1,
            // An encrypted disk cannot be searched.
            encrypts: seed >= LEAN_FROM && !has_residency && seed % 7 == 3,
            is_guarded: (GUARDED_FROM..KAFKA_FROM).contains(&seed),
            speaks_kafka,
            has_conditions,
            has_residency,
            shards: (SHARDED_FROM..WIDE_FROM).contains(&seed).then_some(1 + (seed % 4) as u16),
            is_cramped: is_wide
                || purges
                || has_conditions
                || has_residency
                || (seed >= LEAN_FROM && seeds::rng(seed, "cramped").random_bool(0.4)),
            throttle_after: [None, Some(0), Some(300)][(seed % 3) as usize]
                .filter(|_| is_wide)
                .map(Duration::from_millis),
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
        f.write_str(if self.is_cramped { ", cramped" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shapes_are_within_bounds_and_of_all_sizes() {
        let shapes: Vec<Shape> = (0..300).map(Shape::draw).collect();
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
        assert_eq!(Shape::draw(7), Shape::draw(7));
    }
}
