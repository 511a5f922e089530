//! Settings and surroundings of a shard.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Clock, Net, Seeds, Storage};
use anabranch_base::keys::Keys;
use anabranch_core::region::Region;
use anabranch_core::signing::Scheme;
use anabranch_core::{RegionName, ShardId};
use anabranch_gossip::{Gossip, LiveTls};
use anabranch_log::LogOptions;
use anabranch_log::derived::{Checkpoints, States};
use anabranch_log::disk::Disk;
use anabranch_raft::{Identity, Node, Timings};
use anabranch_views::states::SharedStates;
use tokio::sync::watch;

use crate::{NodeTime, ShardMemory, Siblings};

/// Settings of a shard.
#[derive(Debug, Clone)]
pub struct ShardConfig {
    /// Number of the shard.
    pub shard: ShardId,
    /// Folder of the shard on the disk.
    pub dir: PathBuf,
    /// Data folder of the node, which is the root of that disk.
    pub data_dir: PathBuf,
    /// Nodes of the region that the configuration names.
    pub nodes: BTreeMap<u64, Node>,
    /// Regions that the configuration names, this one included. A new log is born with these as members.
    pub members: Vec<RegionName>,
    /// True if a new log joins an installation that exists, instead.
    pub is_guest: bool,
    /// True if the log is compared with a backup, and appends wait for [`Shard::set_backup_check`](crate::Shard::set_backup_check).
    pub has_backup: bool,
    /// True if the node encrypts its disk. Copies of its log must then be encrypted too.
    pub has_disk_key: bool,
    /// Number of shards of the region.
    pub shards: u16,
    /// Timing of heartbeats and elections.
    pub timings: Timings,
    /// Largest difference allowed between two clocks.
    pub drift_max: Duration,
    /// Bytes of memory for requests that may be retried.
    pub remembered: usize,
    /// Pause between two rounds of compaction.
    pub compact_every: Duration,
    /// Time from the beginning of one scrub to that of the next.
    pub scrub_every: Duration,
    /// Times for the archive, if the log has one.
    pub archive: Option<ArchiveTimes>,
    /// Age from which entries may be purged; `None` if they never are.
    pub purge_after: Option<Duration>,
    /// Sizes of caches and queues.
    pub memory: ShardMemory,
    /// Settings of the log.
    pub log: LogOptions,
}

/// Times for the archive of a shard.
#[derive(Debug, Clone, Copy)]
pub struct ArchiveTimes {
    /// Age at which segments move there.
    pub after: Duration,
    /// Time for which replaced objects stay. Up to that age, entries also stay for a node or a backup that lacks them.
    pub grace: Duration,
}

impl ShardConfig {
    /// Gives a region the limits of its memory.
    pub(crate) fn limit(&self, region: &mut Region) {
        region.remember_at_most(self.remembered);
        region.limit_head_table(self.memory.head_table());
    }
}

/// Parts of the node that a shard works with.
#[derive(Clone)]
pub struct ShardParts {
    /// Identity of this node.
    pub identity: Arc<Identity>,
    /// Disk that holds the log.
    pub disk: Arc<dyn Disk>,
    /// Keys of subjects, if the node has a master key.
    pub keys: Option<Arc<Keys>>,
    /// Store for checkpoints.
    pub checkpoints: Arc<dyn Checkpoints>,
    /// States of aggregates and conflicts, which all shards of the node share.
    pub states: Arc<SharedStates>,
    /// The same states as they are stored, below any encryption.
    pub files_of_states: Arc<dyn States>,
    /// Storage that runs the log's writer.
    pub storage: Arc<dyn Storage>,
    /// Network between the nodes.
    pub net: Arc<dyn Net>,
    /// Certificates for connections between the nodes.
    pub tls: Option<LiveTls>,
    /// Source of time.
    pub clock: Arc<dyn Clock>,
    /// Judgement of its wall clock.
    pub time: Arc<NodeTime>,
    /// Source of randomness.
    pub seeds: Arc<dyn Seeds>,
    /// Algorithm of signatures between regions.
    pub scheme: Arc<dyn Scheme>,
    /// The other shards of the node.
    pub siblings: Siblings,
    /// Gossip of the node, once it runs. It starts after the shards.
    pub gossip: watch::Receiver<Option<Gossip>>,
}
