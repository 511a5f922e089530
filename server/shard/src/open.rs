//! Opens a shard: log, checkpoint, store, Raft and tasks, in this order.

mod repair;
mod resume;

use std::sync::Arc;

use anabranch_core::opaque::Opaque;
use anabranch_core::region::Region;
use anabranch_core::{RegionName, ShardId};
use anabranch_log::Log;
use anabranch_log::store::StoreError;
use anabranch_raft::{GroupConfig, RaftGroup, StartError};
use anabranch_views::aggregates::Aggregates;
use anabranch_views::conflicts::Conflicts;
use anabranch_views::timers::Timers;
use parking_lot::Mutex;
use repair::{repair_for_raft, repaired_log, repaired_state};
use resume::Resumed;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use super::lead::Lead;
use super::upkeep::{Purging, Upkeep};
use super::{Inner, Shard};
use crate::apply::machine::{Checkpointer, RegionMachine};
use crate::apply::order;
use crate::apply::state::ShardState;
use crate::exchange::inlet::Inlet;
use crate::guard::backup_check::BackupCheck;
use crate::guard::evidence::Evidence;
use crate::guard::fitness::Watch;
use crate::guard::room;
use crate::guard::trusted_clock::TrustedClock;
use crate::lead::absent;
use crate::lead::wishes::Wishes;
use crate::{ShardConfig, ShardParts};

/// Number of appends that may wait for the sequencer.
const JOBS_WAITING: usize = 4096;
/// Bytes of the appends that may wait for the sequencer.
const JOBS_BYTES: usize = 64 * 1024 * 1024;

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
        let (log, writer, opened) = repaired_log(&config, &parts)
            .await
            .map_err(|source| OpenError::Log { shard, source })?;
        if let Some(torn) = &opened.torn {
            let bytes = torn.bytes;
            tracing::info!(%shard, bytes, "removed an incomplete end of the log, which held no acknowledged entry");
        }
        let drive = parts.storage.drive(writer);
        drive.map_err(|source| OpenError::Writer { shard, source })?;
        let Resumed { state, head_files, resume } = repaired_state(&config, &parts, &log)
            .await
            .map_err(|source| OpenError::Store { shard, source })?;
        let state =
            Arc::new(state.with_keys(parts.keys.clone()).with_siblings(parts.siblings.clone()));
        let machine = Arc::new(Checkpointer::new(
            &config,
            &parts,
            &log,
            Arc::clone(&state),
            head_files,
            resume,
        ));
        parts.siblings.add(&state);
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
        );
        let net = Arc::clone(&parts.net);
        let tls = parts.tls.clone();
        let raft = tokio::select! {
            biased;
            raft = RaftGroup::start(group, log.clone(), Box::new(region_machine), net, tls) => raft,
            never = repair_for_raft(&machine) => match never {},
        };
        let raft = raft.map_err(|source| OpenError::Raft { shard, source })?;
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
        let news = Arc::new(Notify::new());
        let evidence = Arc::new(Evidence::new(Arc::clone(&parts.time), Arc::clone(&news)));
        let inlet = Inlet::new(Arc::clone(&evidence), Arc::clone(&news), config.memory.imports);
        let inlet = Arc::new(inlet);
        if config.has_backup {
            evidence.set_backup_check(BackupCheck::Pending);
        }
        let wishes = Arc::new(Wishes::default());
        let watch = Watch::new(
            Arc::clone(&parts.clock),
            Arc::clone(&evidence),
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
            machine: Arc::clone(&machine),
            raft: raft.clone(),
            log: log.clone(),
            inlet: Arc::clone(&inlet),
            wishes: Arc::clone(&wishes),
            news: Arc::clone(&news),
            gossip: Arc::new(parts.gossip),
            clock: Arc::clone(&parts.clock),
            seeds: parts.seeds,
            scheme: Arc::clone(&parts.scheme),
            drift_max: config.drift_max,
            jobs: queue,
            stop: stop.subscribe(),
        };
        let gossip = Arc::downgrade(&lead.gossip);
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
        let conflicts = Arc::new(conflicts);
        let (timers, noting) =
            Timers::open(Arc::clone(&state), config.shard, states, stop.subscribe());
        let mut tasks = JoinSet::new();
        tasks.spawn(noting);
        tasks.spawn(finding);
        tasks.spawn(folding);
        tasks.spawn(lead.run());
        tasks.spawn(order::follow(Arc::clone(&state), stop.subscribe()));
        tasks.spawn(Arc::clone(&machine.heads).keep(raft.clone(), stop.subscribe()));
        tasks.spawn(crate::upkeep::repair::keep(
            Arc::clone(&machine),
            raft.clone(),
            stop.subscribe(),
        ));
        tasks.spawn(room::keep(Arc::clone(&machine), raft.clone(), stop.subscribe()));
        let region = parts.identity.region().clone();
        tasks.spawn(absent::keep(region, raft.clone(), stop.subscribe()));
        if config.shard == ShardId(0) {
            tasks
                .spawn(crate::upkeep::states::keep_erasing(Arc::clone(&machine), stop.subscribe()));
        }
        let upkeep = Upkeep {
            shard: config.shard,
            state: Arc::clone(&state),
            checkpoints: parts.checkpoints,
            checkpointer: Arc::clone(&machine),
            every: config.compact_every,
        };
        let clock =
            TrustedClock { clock: Arc::clone(&parts.clock), evidence: Arc::clone(&evidence) };
        let purging = Purging::new(&machine, &raft, &conflicts, clock, stop.subscribe());
        tasks.spawn(upkeep.run(purging, stop.subscribe()));
        let tasks = Mutex::new(tasks);
        let inner = Inner {
            id: config.shard,
            opened: parts.clock.monotonic(),
            timer_holds: Default::default(),
            state,
            raft,
            log,
            machine,
            inlet,
            evidence,
            wishes,
            news,
            gossip,
            clock: parts.clock,
            scheme: parts.scheme,
            jobs,
            room: jobs_room,
            throttle: Default::default(),
            transfers: Default::default(),
            stop,
            tasks,
            aggregates,
            conflicts,
            timers,
        };
        Self { inner: Opaque::new(inner) }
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
                 taken before they join (docs/operate/adding-and-removing-regions.md)"
            );
        }
        Ok(())
    }
}
