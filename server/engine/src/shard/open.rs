//! Opens a shard: log, checkpoint, store, Raft and tasks, in this order.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Clock, Net, Seeds, Storage};
use anabranch_base::keys::Keys;
use anabranch_core::region::Region;
use anabranch_core::signing::Scheme;
use anabranch_core::{RegionName, ShardId};
use anabranch_gossip::Gossip;
use anabranch_gossip::LiveTls;
use anabranch_log::derived::Checkpoints;
use anabranch_log::derived::heads::{HeadFiles, HeadOptions};
use anabranch_log::disk::Disk;
use anabranch_log::store::{Store, StoreError, StoreOptions};
use anabranch_log::{Log, LogOptions, ReadError};
use anabranch_raft::{GroupConfig, Identity, RaftGroup, StartError, Timings};
use anabranch_views::aggregates::Aggregates;
use anabranch_views::conflicts::Conflicts;
use anabranch_views::states::SharedStates;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fitness::Watch;
use super::inlet::Inlet;
use super::lead::Lead;
use super::machine::{Checkpointer, Loaded, RegionMachine, load};
use super::siblings::Siblings;
use super::state::ShardState;
use super::upkeep::{Fellows, Upkeep};
use super::wishes::Wishes;
use super::{Inner, Shard, absent, order, room};

/// Number of appends that may wait for the sequencer.
const JOBS_WAITING: usize = 4096;
/// Bytes of the appends that may wait for the sequencer.
const JOBS_BYTES: usize = 64 * 1024 * 1024;
/// Largest table of stream heads, however much memory there is. A start loads up to one table.
const HEAD_TABLE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Longest time that a start waits for the archive, and the pause between its attempts.
const ARCHIVE_WITHIN: Duration = Duration::from_secs(60);
const ARCHIVE_PAUSE: Duration = Duration::from_secs(1);

/// Settings of a shard.
#[derive(Debug, Clone)]
pub struct ShardConfig {
    /// Number of the shard.
    pub shard: ShardId,
    /// Folder of the shard on the disk.
    pub dir: PathBuf,
    /// Regions that the configuration names, this one included. A new log is born with these as members.
    pub members: Vec<RegionName>,
    /// True if a new log joins an installation that exists, instead.
    pub is_guest: bool,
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
    /// Age at which segments move to the archive, if the log has one.
    pub archive_after: Option<Duration>,
    /// Sizes of caches and queues.
    pub memory: super::ShardMemory,
    /// Settings of the log.
    pub log: LogOptions,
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
    /// Storage that runs the log's writer.
    pub storage: Arc<dyn Storage>,
    /// Network between the nodes.
    pub net: Arc<dyn Net>,
    /// Certificates for connections between the nodes.
    pub tls: Option<LiveTls>,
    /// Source of time.
    pub clock: Arc<dyn Clock>,
    /// Source of randomness.
    pub seeds: Arc<dyn Seeds>,
    /// Algorithm of signatures between regions.
    pub scheme: Arc<dyn Scheme>,
    /// The other shards of the node.
    pub siblings: Siblings,
    /// Gossip of the node, once it runs. It starts after the shards.
    pub gossip: watch::Receiver<Option<Gossip>>,
}

/// Reason why a shard did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log did not open.
    #[error("open the log of shard {shard}")]
    Log {
        /// Number of the shard.
        shard: ShardId,
        /// Error of the log.
        source: anabranch_log::OpenError,
    },
    /// The log's writer did not start.
    #[error("start the writer of the log of shard {shard}")]
    Writer {
        /// Number of the shard.
        shard: ShardId,
        /// Error of the system.
        source: std::io::Error,
    },
    /// The index did not open, or the log below it cannot be read.
    #[error("open the events of shard {shard}")]
    Store {
        /// Number of the shard.
        shard: ShardId,
        /// Error of the store.
        source: StoreError,
    },
    /// The region was born with another number of shards.
    #[error(
        "the log of shard {shard} belongs to a region with {born} shard(s), but this node has {configured}; the \
         number of shards cannot be changed"
    )]
    Shards {
        /// Number of the shard.
        shard: ShardId,
        /// Number of shards in the log.
        born: u16,
        /// Number of shards of this node.
        configured: u16,
    },
    /// The log belongs to another region.
    #[error(
        "the log of shard {shard} belongs to region {born}, but this node is in region {configured}"
    )]
    Region {
        /// Number of the shard.
        shard: ShardId,
        /// Region in the log.
        born: RegionName,
        /// Region in the configuration.
        configured: RegionName,
    },
    /// Raft did not start.
    #[error("start shard {shard}")]
    Raft {
        /// Number of the shard.
        shard: ShardId,
        /// Error of Raft.
        source: StartError,
    },
}

impl Shard {
    /// Opens the shard and starts its tasks. First applies the committed commands that the checkpoint does
    /// not have.
    ///
    /// # Errors
    /// [`OpenError`]. No task runs then.
    #[anabranch_base::boxed]
    pub async fn open(config: ShardConfig, parts: ShardParts) -> Result<Self, OpenError> {
        let shard = config.shard;
        let log_dir = config.dir.join("log");
        let (log, writer, opened) =
            Log::open(Arc::clone(&parts.disk), &log_dir, config.log.clone())
                .map_err(|source| OpenError::Log { shard, source })?;
        if let Some(torn) = &opened.torn {
            let bytes = torn.bytes;
            tracing::info!(%shard, bytes, "removed an unacknowledged end of the log, left by a crash");
        }
        let drive = parts.storage.drive(writer);
        drive.map_err(|source| OpenError::Writer { shard, source })?;
        let (state, head_files, resume) = await_state(&config, &parts, &log, opened.range.end)
            .await
            .map_err(|source| OpenError::Store { shard, source })?;
        let state =
            Arc::new(state.with_keys(parts.keys.clone()).with_siblings(parts.siblings.clone()));
        let checkpoints = Arc::clone(&parts.checkpoints);
        let machine =
            Arc::new(Checkpointer::new(shard, Arc::clone(&state), checkpoints, head_files));
        let group = GroupConfig {
            identity: Arc::clone(&parts.identity),
            shard,
            timings: config.timings,
            seed: parts.seeds.next_u64(),
        };
        let region_machine = RegionMachine::new(
            Arc::clone(&state),
            Arc::clone(&parts.identity),
            Arc::clone(&machine),
            resume,
        );
        let net = Arc::clone(&parts.net);
        let tls = parts.tls.clone();
        let raft = RaftGroup::start(group, log.clone(), Box::new(region_machine), net, tls)
            .await
            .map_err(|source| OpenError::Raft { shard, source })?;
        let inner = Self::assemble(&config, parts, state, raft, log, machine);
        if let Err(error) = inner.check_members(&config) {
            inner.shutdown().await;
            return Err(error);
        }
        Ok(inner)
    }

    fn assemble(
        config: &ShardConfig,
        parts: ShardParts,
        state: Arc<ShardState>,
        raft: RaftGroup,
        log: Log,
        machine: Arc<Checkpointer>,
    ) -> Self {
        let (jobs, queue) = mpsc::channel(JOBS_WAITING);
        let jobs_room = Arc::new(Semaphore::new(JOBS_BYTES));
        let stop = watch::Sender::new(false);
        let inlet = Arc::new(Inlet::new().queueing(config.memory.imports));
        let wishes = Arc::new(Wishes::default());
        let watch = Watch::new(
            Arc::clone(&parts.clock),
            Arc::clone(&inlet),
            parts.identity.region().clone(),
            &config.members,
            config.drift_max,
        );
        let lead = Lead {
            watch,
            region: parts.identity.region().clone(),
            members: config.members.clone(),
            is_guest: config.is_guest,
            shards: config.shards,
            state: Arc::clone(&state),
            raft: raft.clone(),
            log: log.clone(),
            inlet: Arc::clone(&inlet),
            wishes: Arc::clone(&wishes),
            gossip: Arc::new(parts.gossip),
            clock: Arc::clone(&parts.clock),
            seeds: parts.seeds,
            scheme: Arc::clone(&parts.scheme),
            drift_max: config.drift_max,
            jobs: queue,
            stop: stop.subscribe(),
        };
        let states = parts.states;
        let (aggregates, folding) = Aggregates::open(
            Arc::clone(&state),
            config.shard,
            states.share(),
            states.budget(),
            stop.subscribe(),
        );
        let (conflicts, finding) =
            Conflicts::open(Arc::clone(&state), config.shard, &states, &stop.subscribe());
        let mut tasks = JoinSet::new();
        tasks.spawn(finding);
        tasks.spawn(folding);
        tasks.spawn(lead.run());
        tasks.spawn(order::follow(Arc::clone(&state), stop.subscribe()));
        tasks.spawn(Arc::clone(&machine.heads).keep(raft.clone(), stop.subscribe()));
        tasks.spawn(room::keep(log.clone(), stop.subscribe()));
        let region = parts.identity.region().clone();
        tasks.spawn(absent::keep(region, raft.clone(), stop.subscribe()));
        let upkeep = Upkeep {
            shard: config.shard,
            state: Arc::clone(&state),
            checkpoints: parts.checkpoints,
            checkpointer: Arc::clone(&machine),
            clock: Arc::clone(&parts.clock),
            every: config.compact_every,
            archive_after: config.archive_after,
            fellows: Fellows { raft: raft.clone(), net: parts.net, tls: parts.tls },
        };
        tasks.spawn(upkeep.run(stop.subscribe()));
        let tasks = Mutex::new(tasks);
        let inner = Inner {
            id: config.shard,
            state,
            raft,
            log,
            machine,
            inlet,
            wishes,
            clock: parts.clock,
            scheme: parts.scheme,
            jobs,
            room: jobs_room,
            throttle: Default::default(),
            stop,
            tasks,
            aggregates,
            conflicts,
        };
        Self { inner: Arc::new(inner) }
    }

    fn check_members(&self, config: &ShardConfig) -> Result<(), OpenError> {
        let shard = config.shard;
        let configured_region = self.inner.raft.identity().region().clone();
        let (born_region, strangers) = self.inner.state.region(|region| {
            let strangers =
                config.members.iter().filter(|name| region.membership().status(name).is_none());
            (region.origin().map(|origin| origin.region.clone()), strangers.collect::<Vec<_>>())
        });
        let Some(born_region) = born_region else { return Ok(()) };
        if born_region != configured_region {
            let born = born_region;
            let configured = configured_region;
            return Err(OpenError::Region { shard, born, configured });
        }
        let born_shards = self.inner.state.region(Region::shards).unwrap_or(config.shards);
        if born_shards != config.shards {
            let configured = config.shards;
            return Err(OpenError::Shards { shard, born: born_shards, configured });
        }
        if !strangers.is_empty() && !config.is_guest {
            tracing::warn!(
                ?strangers,
                "the configuration names regions that this node's log does not know; their events are not \
                 taken before they join (docs/regions.md)"
            );
        }
        Ok(())
    }
}

/// Does as [`open_state`]. Waits for the archive, if an index file must be rebuilt from it.
async fn await_state(
    config: &ShardConfig,
    parts: &ShardParts,
    log: &Log,
    log_end: u64,
) -> Result<(ShardState, Arc<HeadFiles>, Option<bytes::Bytes>), StoreError> {
    let deadline = Instant::now() + ARCHIVE_WITHIN;
    loop {
        let loaded =
            load(config.shard, &*parts.checkpoints).filter(|loaded| loaded.index < log_end);
        match open_state(config, parts, log, loaded) {
            Err(StoreError::Log(error @ ReadError::Archive { .. }))
                if Instant::now() < deadline =>
            {
                tracing::warn!(%error, "the start waits for the archive");
            }
            result => return result,
        }
        sleep(ARCHIVE_PAUSE).await;
    }
}

/// Opens the store, and returns the state at the checkpoint. Starts from the beginning of the log if there is
/// no checkpoint, or if it does not fit the store.
fn open_state(
    config: &ShardConfig,
    parts: &ShardParts,
    log: &Log,
    loaded: Option<Loaded>,
) -> Result<(ShardState, Arc<HeadFiles>, Option<bytes::Bytes>), StoreError> {
    let dir = config.dir.join("index");
    let mut options = StoreOptions::new(config.log.log_id);
    // A decoded command keeps its record in memory.
    options.command_cache_bytes = config.memory.commands.min(config.log.cache_bytes);
    options.index_cache_bytes = config.memory.index;
    let open = |applied: Option<u64>, dir: &Path| {
        Store::open(Arc::clone(&parts.disk), dir, log.clone(), &options, applied)
    };
    // One table fills while another is written.
    let table_bytes = (config.memory.heads / 8 * 3).min(HEAD_TABLE_BYTES_MAX);
    let head_options = HeadOptions {
        dir: config.dir.join("heads"),
        log_id: config.log.log_id,
        cache_bytes: config.memory.heads - 2 * table_bytes,
    };
    let state_of = |mut region: Region, index, store: Store, marks, resume| {
        let files =
            Arc::new(HeadFiles::new(Arc::clone(&parts.disk), store.clone(), head_options.clone()));
        files.resume(region.heads_dropped_until())?;
        region.remember_at_most(config.remembered);
        region.limit_head_table(table_bytes);
        let state = ShardState::new(region, index, store, marks).with_head_files(&files);
        Ok::<_, std::io::Error>((state, files, resume))
    };
    if let Some(Loaded { region, index, resume, marks }) = loaded {
        let (store, recovery) = open(Some(index), &dir)?;
        tracing::debug!(?recovery, "opened the events");
        // Index files may reach beyond the checkpoint, but the checkpoint must not reach beyond them.
        if store.frontier().next_position < region.position() {
            tracing::warn!(
                "the checkpoint does not match the index; applying the log from its beginning"
            );
        } else {
            match state_of(region, index, store, marks, Some(resume)) {
                Ok(opened) => return Ok(opened),
                Err(error) => {
                    tracing::warn!(%error, "cannot open the files of stream heads; applying the log from its beginning");
                }
            }
        }
    }
    let (store, _) = open(None, &dir)?;
    Ok(state_of(Region::new(), 0, store, Vec::new(), None).expect("an empty state needs no file"))
}
