//! The identity of a node, and the checks that a message comes from the same region.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicIsize, Ordering};

use anabranch_core::{Format, Incarnation, NodeId, RegionName, ShardId};
use anabranch_log::archive::Claim;
use anabranch_proto::internal::Frame;
use bytes::Bytes;
use parking_lot::RwLock;
use tokio::time::Instant;

use super::formats::{Announced, region_and_format};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Names of this node and its region, and the incarnation of each shard's log. All shards share it.
#[derive(Debug)]
pub struct Identity {
    cluster: String,
    region: RegionName,
    node: NodeId,
    incarnations: RwLock<BTreeMap<ShardId, Incarnation>>,
    /// Incarnations according to the data folder. They count for a log that cannot tell its own.
    recorded: RwLock<BTreeMap<ShardId, Incarnation>>,
    reads: Format,
    claim: Claim,
    /// Releases of the other nodes of the region.
    announced: RwLock<BTreeMap<u64, Announced>>,
    /// Number of shards that want to restart this node for a repair.
    restarts: AtomicIsize,
}

impl Identity {
    /// Returns the identity of a node whose logs may still be empty, and then belong to no incarnation yet.
    pub fn new(region: RegionName, node: NodeId) -> Self {
        Self {
            cluster: String::new(),
            region,
            node,
            incarnations: RwLock::default(),
            recorded: RwLock::default(),
            reads: Format::NEWEST,
            claim: Claim::default(),
            announced: RwLock::default(),
            restarts: AtomicIsize::default(),
        }
    }
    /// Adds the name of the cluster.
    pub fn of_cluster(self, cluster: &str) -> Self {
        Self { cluster: cluster.to_owned(), ..self }
    }
    /// Adds the addresses by which the region differs from a copy of its disks.
    pub fn claiming(self, claim: Claim) -> Self {
        Self { claim, ..self }
    }
    /// Returns these addresses.
    pub fn claim(&self) -> &Claim {
        &self.claim
    }
    /// Sets the newest format that this node reads.
    pub fn reading(self, reads: Format) -> Self {
        Self { reads, ..self }
    }
    /// Returns the newest format that this node reads.
    pub fn reads(&self) -> Format {
        self.reads
    }
    /// Returns the release of a node of the region, if it was heard. A leader hears all nodes that run.
    pub fn announced(&self, node: u64) -> Option<Announced> {
        if node == self.node.0 {
            return Some(Announced {
                version: VERSION.into(),
                reads: self.reads,
                at: Instant::now(),
            });
        }
        self.announced.read().get(&node).cloned()
    }
    /// Notes the release of the node that has sent a frame.
    pub(super) fn hear(&self, frame: &Frame) {
        let reads = Format(u8::try_from(frame.reads).unwrap_or(u8::MAX));
        // A copy, so that the rest of the message is freed.
        let version = Bytes::copy_from_slice(&frame.version);
        self.announced.write().insert(frame.from, Announced { version, reads, at: Instant::now() });
    }
    /// Returns the name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }
    /// Returns the name of the region.
    pub fn region(&self) -> &RegionName {
        &self.region
    }
    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }
    /// Returns the incarnation of a shard's log, once it is known from the log.
    pub fn incarnation(&self, shard: ShardId) -> Option<Incarnation> {
        self.incarnations.read().get(&shard).copied()
    }
    /// Learns the incarnation of a shard from its log. May be called again with the same one.
    ///
    /// # Panics
    /// If the shard had another one before: a log belongs to one incarnation.
    pub fn learn(&self, shard: ShardId, incarnation: Incarnation) {
        let insert = || *self.incarnations.write().entry(shard).or_insert(incarnation);
        let known = self.incarnation(shard).unwrap_or_else(insert);
        assert_eq!(known, incarnation, "the log of shard {shard} belongs to one incarnation");
    }

    /// Notes the incarnation that the data folder has recorded for a shard.
    pub fn note_recorded(&self, shard: ShardId, incarnation: Incarnation) {
        self.recorded.write().insert(shard, incarnation);
    }
    /// Learns the recorded incarnation, if there is one.
    pub(super) fn learn_recorded(&self, shard: ShardId) {
        if let Some(recorded) = self.recorded.read().get(&shard) {
            self.learn(shard, *recorded);
        }
    }

    /// Adds the wish of one shard to restart this node, or takes it back.
    pub(super) fn wish_to_restart(&self, wishes: bool) {
        self.restarts.fetch_add(if wishes { 1 } else { -1 }, Ordering::SeqCst);
    }
    pub(super) fn wishes_to_restart(&self) -> bool {
        self.restarts.load(Ordering::SeqCst) > 0
    }

    /// Wraps a body in a frame for another node of the region.
    pub(super) fn frame(&self, shard: ShardId, to: u64, body: Bytes) -> Frame {
        let incarnation = self.incarnation(shard).map(|known| known.0.to_be_bytes().to_vec());
        Frame {
            cluster: self.cluster.clone(),
            region: self.region.as_str().to_owned(),
            incarnation: incarnation.unwrap_or_default().into(),
            shard: shard.0.into(),
            from: self.node.0,
            to,
            body,
            version: VERSION.into(),
            reads: self.reads.0.into(),
            ..Frame::default()
        }
    }

    /// Checks that a frame comes from a node of this region and incarnation, and is meant for this node.
    ///
    /// # Errors
    /// The first mismatch. Such a frame must not reach Raft: a node of another region or incarnation would
    /// vote and replicate a different history.
    pub(super) fn admit(&self, frame: &Frame) -> Result<ShardId, Misdirected> {
        if frame.reads < Format::FLOOR.0.into() {
            return Err(Misdirected::TooOld { node: frame.from });
        }
        if frame.cluster != self.cluster {
            let theirs = frame.cluster.clone();
            let ours = self.cluster.clone();
            return Err(Misdirected::Cluster { theirs, ours });
        }
        if region_and_format(frame).0 != self.region.as_str() {
            let theirs = frame.region.clone();
            let ours = self.region.clone();
            return Err(Misdirected::Region { theirs, ours });
        }
        if frame.to != self.node.0 {
            return Err(Misdirected::Node { meant: frame.to, ours: self.node });
        }
        let shard = u16::try_from(frame.shard).map(ShardId);
        let shard = shard.map_err(|_| Misdirected::Shard { shard: frame.shard })?;
        self.admit_incarnation(shard, &frame.incarnation)?;
        Ok(shard)
    }

    fn admit_incarnation(&self, shard: ShardId, bytes: &[u8]) -> Result<(), Misdirected> {
        if bytes.is_empty() {
            return Ok(());
        }
        let theirs = <[u8; 16]>::try_from(bytes)
            .map_err(|_| Misdirected::IncarnationLength { bytes: bytes.len() })?;
        let theirs = Incarnation(u128::from_be_bytes(theirs));
        match self.incarnation(shard) {
            Some(ours) if ours != theirs => Err(Misdirected::Incarnation { theirs, ours }),
            Some(_) | None => Ok(()),
        }
    }
}

/// Reason why a frame was not accepted by this node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Misdirected {
    /// The sender does not read the oldest format in which this release writes.
    #[error(
        "node {node} runs a release before 0.5.0; stop all nodes, and start them with this release \
         (docs/deploy/upgrading.md)"
    )]
    TooOld {
        /// The sender.
        node: u64,
    },
    /// The sender belongs to another cluster.
    #[error("the sender belongs to cluster {theirs}, but this node belongs to cluster {ours}")]
    Cluster {
        /// Cluster of the sender.
        theirs: String,
        /// Cluster of this node.
        ours: String,
    },
    /// The sender belongs to another region.
    #[error("the sender belongs to region {theirs}, but this node belongs to region {ours}")]
    Region {
        /// Region of the sender.
        theirs: String,
        /// Region of this node.
        ours: RegionName,
    },
    /// The sender belongs to another incarnation of the region.
    #[error(
        "the sender belongs to incarnation {theirs} of the region, but this node belongs to \
         incarnation {ours}"
    )]
    Incarnation {
        /// Incarnation of the sender.
        theirs: Incarnation,
        /// Incarnation of this node.
        ours: Incarnation,
    },
    /// The incarnation does not have 16 bytes.
    #[error("the incarnation of the sender has {bytes} bytes instead of 16")]
    IncarnationLength {
        /// Its length.
        bytes: usize,
    },
    /// The frame was meant for another node: the configured addresses are mixed up.
    #[error("a message for node {meant} arrived at node {ours}")]
    Node {
        /// Node for which it was meant.
        meant: u64,
        /// This node.
        ours: NodeId,
    },
    /// The shard is not open on this node, or its number is not valid.
    #[error("shard {shard} is not open on this node")]
    Shard {
        /// Number of the shard.
        shard: u32,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn node(region: &str, node: u64) -> Identity {
        Identity::new(RegionName::new(region).unwrap(), NodeId(node))
    }

    #[test]
    fn frames_of_the_same_region_and_life_are_admitted() {
        let sender = node("eu", 1);
        let receiver = node("eu", 2);
        let frame = |sender: &Identity| sender.frame(SHARD, 2, Bytes::new());
        assert_eq!(receiver.admit(&frame(&sender)), Ok(SHARD), "both empty");
        receiver.learn(SHARD, Incarnation(7));
        assert_eq!(receiver.admit(&frame(&sender)), Ok(SHARD), "an empty node votes, too");
        sender.learn(SHARD, Incarnation(7));
        assert_eq!(receiver.admit(&frame(&sender)), Ok(SHARD));
    }

    #[test]
    fn a_node_that_does_not_read_the_floor_is_refused() {
        let admit = |reads| {
            node("eu", 2).admit(&node("eu", 1).reading(Format(reads)).frame(SHARD, 2, Bytes::new()))
        };
        assert_eq!(admit(0), Err(Misdirected::TooOld { node: 1 }));
        assert_eq!(admit(4), Err(Misdirected::TooOld { node: 1 }));
        assert_eq!(admit(5), Ok(SHARD));
    }

    #[test]
    fn every_shard_has_an_incarnation_of_its_own() {
        let node = node("eu", 1);
        node.learn(SHARD, Incarnation(7));
        node.learn(ShardId(4), Incarnation(8));
        assert_eq!(node.incarnation(SHARD), Some(Incarnation(7)));
        assert_eq!(node.incarnation(ShardId(4)), Some(Incarnation(8)));
        let frame = node.frame(ShardId(4), 1, Bytes::new());
        assert_eq!(node.admit(&frame), Ok(ShardId(4)));
    }

    #[test]
    fn frames_of_others_are_refused_with_the_first_mismatch() {
        let receiver = node("eu", 2).of_cluster("prod");
        receiver.learn(SHARD, Incarnation(7));
        let on_trial = node("eu", 1).of_cluster("test").frame(SHARD, 2, Bytes::new());
        assert!(matches!(receiver.admit(&on_trial), Err(Misdirected::Cluster { .. })));
        let elsewhere = node("us", 1).of_cluster("prod").frame(SHARD, 2, Bytes::new());
        assert!(matches!(receiver.admit(&elsewhere), Err(Misdirected::Region { .. })));
        let earlier = node("eu", 1).of_cluster("prod");
        earlier.learn(SHARD, Incarnation(6));
        let earlier = earlier.frame(SHARD, 2, Bytes::new());
        let refused = Misdirected::Incarnation { theirs: Incarnation(6), ours: Incarnation(7) };
        assert_eq!(receiver.admit(&earlier), Err(refused));
        let misrouted = node("eu", 1).of_cluster("prod").frame(SHARD, 3, Bytes::new());
        assert!(matches!(receiver.admit(&misrouted), Err(Misdirected::Node { meant: 3, .. })));
        let mut absurd = node("eu", 1).of_cluster("prod").frame(SHARD, 2, Bytes::new());
        absurd.shard = 1 << 20;
        assert!(matches!(receiver.admit(&absurd), Err(Misdirected::Shard { .. })));
    }
}
