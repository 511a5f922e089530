//! One shard of this node: its Raft group, the applied state and, while this node leads, the sequencer.
//!
//! ```text
//!  append ──► lead (sequencer) ──► raft ──► apply (machine) ──► state ──► readers, gossip, upkeep
//!  gossip ──► exchange (importer) ──┘
//! ```
//!
//! The crate has five rooms, and each knows only those before it:
//!
//! 1. [`apply`] has the state that all others read, and alone changes it.
//! 2. [`guard`] decides what a leader may write.
//! 3. [`exchange`] talks with other regions.
//! 4. [`lead`] works while this node leads, and alone proposes commands.
//! 5. [`upkeep`] deletes, compacts, archives and repairs in the background.
//!
//! [`Shard`] is the handle of them all. Each room adds its own methods to it.

mod apply;
mod config;
mod exchange;
mod guard;
mod lead;
mod memory;
mod open;
mod upkeep;

use std::sync::{Arc, Weak};

use anabranch_base::env::Clock;
use anabranch_core::import::Held;
use anabranch_core::opaque::Opaque;
use anabranch_core::signing::Scheme;
use anabranch_core::{Context, Digest, Durations, Origin, Region, RegionName, ShardId};
use anabranch_gossip::{Gossip, Source};
use anabranch_log::{Lack, Room};
use anabranch_raft::RaftGroup;
use anabranch_views::aggregates::Aggregates;
use anabranch_views::conflicts::Conflicts;
use anabranch_views::timers::Timers;
pub use apply::base::{Arrival, Arrived, Base};
pub use apply::copies::{find_in_open_copies, named_by};
pub use apply::machine::{saved_state, withheld_on_disk};
pub use apply::missing_payloads::Incomplete;
pub use apply::siblings::Siblings;
pub use apply::state::{Applied, BackupStatus, Integrity, ShardState};
pub use apply::tally::{Tally, Written};
pub use apply::{copies, order, snapshot};
pub use config::{ArchiveTimes, ShardConfig, ShardParts};
pub use exchange::forks::{COMPARE_HEADS, Fork, Heads, compare_with};
pub use exchange::founders::{ask_founders, founders_as_answer};
use exchange::inlet::Inlet;
pub use exchange::payloads::{caution, named_categories, was_holder};
pub use exchange::recall::{DOUBTS_ITS_LOG_FOR, LAST_RECEIVED};
pub use guard::backup_check::{BackupAhead, BackupCheck};
pub use guard::clock_guard::{ClockDoubted, Contradiction};
use guard::evidence::Evidence;
pub use guard::fitness::Forgetful;
pub use guard::node_time::NodeTime;
pub use guard::throttle::{Report, Throttle};
use lead::Job;
pub use lead::append::{AppendError, Appended};
pub use lead::rules::{GroupStep, GroupSteps, converge_rules, group_place};
pub use lead::wishes::Ballot;
use lead::wishes::Wishes;
pub use lead::{SESSIONS_OPEN_WITHIN, changes_home};
pub use memory::ShardMemory;
pub use open::OpenError;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
pub use upkeep::lost_parts::GiveUpError;

/// Handle of one shard. Clones share the shard.
#[derive(Clone)]
pub struct Shard {
    inner: Opaque<Inner>,
}

struct Inner {
    id: ShardId,
    state: Arc<ShardState>,
    raft: RaftGroup,
    log: anabranch_log::Log,
    machine: Arc<apply::machine::Checkpointer>,
    inlet: Arc<Inlet>,
    evidence: Arc<Evidence>,
    wishes: Arc<Wishes>,
    /// Wakes the leader.
    news: Arc<Notify>,
    /// Gossip, for as long as the leader's task runs.
    gossip: Weak<watch::Receiver<Option<Gossip>>>,
    clock: Arc<dyn Clock>,
    /// Monotonic time at which the shard was opened.
    opened: std::time::Duration,
    /// Holds on timers, and the number of their records that were read.
    timer_holds: Mutex<Option<(u64, anabranch_core::timer::holds::Holds)>>,
    scheme: Arc<dyn Scheme>,
    jobs: mpsc::Sender<Job>,
    /// Room for the bytes of the appends that wait in `jobs`.
    room: Arc<Semaphore>,
    throttle: Throttle,
    transfers: exchange::adopt::Transfers,
    stop: watch::Sender<bool>,
    tasks: Mutex<JoinSet<()>>,
    aggregates: Aggregates<ShardState>,
    conflicts: Arc<Conflicts<ShardState>>,
    timers: Arc<Timers>,
}

impl Shard {
    /// Returns the number of the shard.
    pub fn id(&self) -> ShardId {
        self.inner.id
    }
    /// Returns the state that this node has applied.
    pub fn state(&self) -> &Arc<ShardState> {
        &self.inner.state
    }
    /// Looks at the region as this node has applied it.
    #[inline]
    pub fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T {
        self.inner.state.region(look)
    }
    /// Returns true if this node leads the shard, and is ready to write.
    pub fn leads(&self) -> bool {
        self.raft().leadership().borrow().ready
    }
    /// Returns the aggregates folded from the shard's events.
    pub fn aggregates(&self) -> &Aggregates<ShardState> {
        &self.inner.aggregates
    }
    /// Returns the conflicts between concurrent events of the shard's streams.
    pub fn conflicts(&self) -> &Conflicts<ShardState> {
        &self.inner.conflicts
    }
    /// Returns the timers that wait.
    pub fn timers(&self) -> &Arc<Timers> {
        &self.inner.timers
    }
    /// Returns the throttle for the appends of clients.
    pub fn throttle(&self) -> &Throttle {
        &self.inner.throttle
    }
    /// Returns the shard's Raft group.
    pub fn raft(&self) -> &RaftGroup {
        &self.inner.raft
    }
    /// Returns what gossip serves to other regions.
    pub fn source(&self) -> Arc<dyn Source> {
        let Inner { state, inlet, clock, scheme, raft, .. } = &*self.inner;
        let state = Arc::clone(state);
        let inlet = Arc::clone(inlet);
        let clock = Arc::clone(clock);
        Arc::new(exchange::outlet::Outlet::new(
            state,
            inlet,
            clock,
            Arc::clone(scheme),
            raft.clone(),
        ))
    }
    /// Returns the size in bytes of the shard's log on this node's disk.
    pub fn log_bytes(&self) -> u64 {
        self.inner.log.sizes().local + self.state().store().kept_bytes()
    }

    /// Returns the size of the records that have moved to the archive.
    pub fn archived_bytes(&self) -> u64 {
        self.inner.log.sizes().archived + self.state().store().archived_bytes()
    }
    /// Returns true if this node has an archive in its configuration.
    pub fn archives(&self) -> bool {
        self.inner.machine.config.archive.is_some()
    }
    /// Returns true if this node encrypts its disk.
    pub fn has_disk_key(&self) -> bool {
        self.inner.machine.config.has_disk_key
    }
    /// Returns the bytes of deleted events that compaction has found, and has yet to free.
    pub fn deleted_bytes(&self) -> u64 {
        self.state().tally().deleted_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns how often this node has waited for the disk to store records of the log, since the node
    /// started.
    pub fn log_syncs(&self) -> u64 {
        self.inner.log.syncs()
    }
    /// Returns how long this node's disk took for each of these syncs.
    pub fn sync_durations(&self) -> &Durations {
        self.inner.log.sync_durations()
    }
    /// Returns how much room this node's disk has for the log.
    pub fn room(&self) -> Room {
        self.inner.log.room()
    }
    /// Returns the reason why this node's log cannot grow; `None` while it can.
    pub fn lack(&self) -> Option<Lack> {
        self.inner.log.lack()
    }
    /// Returns the index of the last entry in this node's log; 0 if there is none. The log knows it at once,
    /// while Raft's own status is empty for a moment after the start.
    pub fn last_index(&self) -> u64 {
        let last = [self.inner.log.last(), self.inner.log.before()];
        last.into_iter().flatten().map(|last| last.index).max().unwrap_or(0)
    }
    /// Returns the index of the first entry that is not purged.
    pub fn first_index(&self) -> u64 {
        self.state().store().first_live().max(1)
    }
    /// Reads entries of the log from `first` on, like [`Log::read`](anabranch_log::Log::read). Returns only
    /// entries that are applied, and so committed. Waits for the disk.
    ///
    /// # Errors
    /// The first entry cannot be read.
    pub fn read_applied(
        &self,
        first: u64,
        max_bytes: usize,
    ) -> Result<Vec<anabranch_log::Record>, anabranch_log::ReadError> {
        let end = self.state().applied().borrow().index + 1;
        if first < end { self.inner.log.read(first..end, max_bytes) } else { Ok(Vec::new()) }
    }
    /// Returns the origins whose bundles are held back now, each with the reason. Only the leader knows them.
    pub fn held(&self) -> Vec<(Origin, String)> {
        self.inner.inlet.held()
    }
    /// Returns the same reasons as types.
    pub fn holds(&self) -> Vec<(Origin, Held)> {
        self.inner.inlet.holds()
    }
    /// Returns what is wrong, if this node leads: why the region writes no events of its own, or why other
    /// regions do not take in yet what it writes. `None` if all is well.
    pub fn trouble(&self) -> Option<String> {
        if let Some(diverged) = self.raft().diverged() {
            return Some(diverged.to_string());
        }
        if let BackupCheck::Ahead(ahead) = self.backup_check() {
            return Some(ahead.to_string());
        }
        let name = self.raft().identity().region();
        let is_new = self.region(|region| {
            region.status().is_none()
                && !region.is_restoring()
                && region.membership().was_admitted(name)
        });
        let waits = "this region was rolled back or rebuilt, and accepts no appends yet";
        match self.inner.inlet.trouble() {
            // A fork forbids the rebuild, and has a remedy of its own.
            None if is_new && !self.forks().is_empty() => Some(waits.to_owned()),
            None if is_new => Some(format!(
                "{waits}; run `anabranch regions rebuild {name}` in another region (docs/runbooks/region-set-back.md)"
            )),
            trouble => trouble,
        }
    }
    /// Returns the newest digest of every other region. On the leader, it may be newer than the one in the
    /// log; on other nodes it is the one in the log.
    pub fn heard(&self) -> Vec<Digest> {
        self.inner.inlet.heard(&self.inner.state)
    }

    /// Asks the leader of the shard to open a ballot for a change of the members. Has an effect only on the
    /// node that leads.
    pub fn call_vote(&self, ballot: Ballot) {
        self.inner.wishes.put(ballot);
        self.inner.news.notify_one();
    }

    /// Asks the leader of the shard to give the log a secret, if it has none. Has an effect only on the node that leads.
    pub fn call_for_secret(&self) {
        self.inner.wishes.put_secret();
        self.inner.news.notify_one();
    }

    /// Forgets why events of a region are held back. With `via`, also takes them from there without signatures. Both
    /// last until the leadership ends. Returns true if any were held back.
    pub fn lift(&self, region: &RegionName, via: Option<&RegionName>) -> bool {
        self.inner.inlet.lift(region, via)
    }

    /// Waits until this node has applied everything in `context`.
    ///
    /// # Errors
    /// The part of `context` that is still missing at the deadline.
    pub async fn await_context(&self, context: &Context, deadline: Instant) -> Result<(), Context> {
        self.inner.state.await_context(context, deadline).await
    }

    /// Stops the shard: takes no more appends, writes a checkpoint and closes the log cleanly. Hand
    /// leadership over before you call it.
    pub async fn shutdown(&self) {
        self.inner.stop.send_replace(true);
        let mut tasks = std::mem::take(&mut *self.inner.tasks.lock());
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(shard = %self.inner.id, %error, "a task of the shard failed");
            }
        }
        self.inner.raft.shutdown().await;
        let machine = Arc::clone(&self.inner.machine);
        let log = self.inner.log.clone();
        anabranch_base::env::blocking(move || {
            // A checkpoint would create the folder again.
            if !log.is_gone() {
                machine.write_now();
            }
            log.close();
        })
        .await;
    }

    /// Closes the log without writing a checkpoint, as if the process had died. Call it after every task of
    /// the node has ended. Returns once the log's writer has ended.
    pub fn abandon(&self) {
        self.inner.log.close();
    }
}

#[cfg(test)]
mod tests;
