//! Applied state of one shard on this node. Readers, gossip and the API share it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::keys::{Keys, Lacking};
use anabranch_core::context::TermStart;
use anabranch_core::opaque::Opaque;
use anabranch_core::order::{Finality, Mark, blocked_by};
use anabranch_core::planted::{self, Bug};
use anabranch_core::region::{Outcome, Region};
use anabranch_core::{Command, Context, Origin, RegionName, subject};
use anabranch_log::derived::heads::{HeadCounts, HeadFiles};
use anabranch_log::store::{Sealing, Store};
use anabranch_views::read::{Listeners, View};
use anabranch_views::twins;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;

use super::base::Base;
use super::missing_payloads::{Incomplete, Missing};
use super::order::{Follower, OrderBoard, OrderView, Pass, Reach};
use super::remedies::LostParts;
use super::siblings::Siblings;
use super::tally::Tally;
use super::terms::TermStarts;

/// State of the scheduled backups, as this node knows it. The default stands for no schedule.
#[derive(Debug, Clone, Default)]
pub struct BackupStatus {
    /// Pause between two runs.
    pub every: Duration,
    /// Time at which the schedule began on this node.
    pub started_ms: Option<u64>,
    /// Time up to which the newest backup reaches.
    pub until_ms: Option<u64>,
    /// First entry of this shard that the next run needs; 0 until that is known.
    pub first_needed: u64,
    /// Reason why the last run has failed.
    pub problem: Option<String>,
    /// True once this process has seen the log continue the backup.
    pub was_continued: bool,
    /// True if the backup has got other entries since.
    pub has_second_writer: bool,
}

/// Findings about the files of one shard.
#[derive(Debug, Clone)]
pub struct Integrity {
    /// End of the last whole pass of the scrub, or else the start of the node.
    pub scrubbed: Instant,
    /// Start of this node's last whole pass over the archive, in Unix milliseconds. Without one, the time at which it was due.
    pub archive_scrubbed_ms: Option<u64>,
    /// Damage that is not repaired: the file, and the reason why it is still damaged.
    pub damage: Option<String>,
}

/// Position up to which this node has applied the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Applied {
    /// Index of the last applied Raft entry; 0 for none.
    pub index: u64,
    /// Next regional position.
    pub position: u64,
}

/// Applied state of a shard. Only the shard's machine changes it.
pub struct ShardState {
    region: Opaque<RwLock<Region>>,
    store: Store,
    head_files: Option<Arc<HeadFiles>>,
    applied: watch::Sender<Applied>,
    finality: RwLock<Arc<Finality>>,
    order: OrderBoard,
    horizon: Mutex<Context>,
    follower: Mutex<Follower>,
    /// Reason why the global order cannot be followed, if it cannot.
    order_stopped: Mutex<Option<String>>,
    listeners: Listeners,
    tally: Tally,
    keys: Option<Arc<Keys>>,
    lacking: Arc<Lacking>,
    /// `None` if the log could not be searched. The region must not be locked after this.
    missing_payloads: Mutex<Option<Missing>>,
    /// The region must not be locked after this.
    terms: Mutex<TermStarts>,
    /// Reason why the last try to use the archive has failed, if it has.
    archive_problem: Mutex<Option<String>>,
    pub(crate) lost_parts: LostParts,
    backup: Mutex<BackupStatus>,
    integrity: Mutex<Integrity>,
    siblings: Siblings,
}

impl ShardState {
    /// Creates the state from a checkpoint of `region` at entry `index`. `store` must be indexed up to that
    /// entry; `marks` are those of the global order.
    pub fn new(region: Region, index: u64, store: Store, marks: Vec<Mark>) -> Self {
        let finality = Arc::new(Finality::of(&region));
        let applied = Applied { index, position: region.position() };
        let order = OrderBoard::new(marks);
        let follower = Mutex::new(Follower::after(order.view()));
        Self {
            region: Opaque::new(RwLock::new(region)),
            store,
            applied: watch::Sender::new(applied),
            finality: RwLock::new(finality),
            order,
            follower,
            horizon: Mutex::default(),
            order_stopped: Mutex::default(),
            listeners: Listeners::default(),
            tally: Tally::default(),
            head_files: None,
            keys: None,
            lacking: Arc::default(),
            missing_payloads: Mutex::new(Some(Missing::default())),
            terms: Mutex::default(),
            archive_problem: Mutex::default(),
            lost_parts: LostParts::default(),
            backup: Mutex::default(),
            integrity: Mutex::new(Integrity {
                scrubbed: Instant::now(),
                archive_scrubbed_ms: None,
                damage: None,
            }),
            siblings: Siblings::default(),
        }
    }

    /// Adds what only the base knows. The state must be that of the base, or a later one.
    pub(crate) fn with_base(self, base: &Base) -> Self {
        *self.horizon.lock() = base.horizon.clone();
        *self.follower.lock() = self.follow_from(base, &self.frontier());
        self
    }

    /// Continues the global order from a base, unless this node has followed it further within `held`.
    fn follow_from(&self, base: &Base, held: &Context) -> Follower {
        let own = self.order().cut;
        if !(own.covers(&base.order.cut) && held.covers(&own)) {
            self.order.reset(base.order.clone(), base.marks.clone());
        }
        Follower::after(self.order())
    }

    /// Replaces the state by that of a base. `switch` changes the store, and returns the new region.
    pub(crate) fn replace(
        &self,
        base: &Base,
        switch: impl FnOnce() -> io::Result<Region>,
    ) -> io::Result<()> {
        let mut follower = self.follower.lock();
        let mut region = self.region.write();
        self.raise_horizon(&base.horizon);
        let old = std::mem::replace(&mut *region, switch()?);
        *self.horizon.lock() = base.horizon.clone();
        if old.origin() != region.origin() {
            // A log that was set back may have followed another order.
            self.order.reset(base.order.clone(), base.marks.clone());
        }
        *follower = self.follow_from(base, region.frontier());
        self.keys.iter().for_each(|keys| bury(keys, &region));
        let finality = Arc::new(Finality::of(&region));
        *self.finality.write() = Arc::clone(&finality);
        let applied = Applied { index: base.entry, position: region.position() };
        self.siblings.note(region.newest_stamp());
        self.siblings.note_format(region.format());
        drop(region);
        self.applied.send_replace(applied);
        self.listeners.wake_all(finality);
        Ok(())
    }

    /// Returns a cut of the global order that covers all purged events.
    pub fn horizon(&self) -> Context {
        self.horizon.lock().clone()
    }
    pub(crate) fn raise_horizon(&self, horizon: &Context) {
        self.horizon.lock().merge(horizon);
    }

    /// Makes all later checkpoints leave their heads to files. That changes no answer of the region.
    pub(crate) fn set_heads_apart(&self, table_bytes: usize) {
        let mut region = self.region.write();
        if region.heads_dropped_until() == 0 && region.full_head_tables() == 0 {
            region.limit_head_table(0);
            region.limit_head_table(table_bytes);
        }
    }

    /// Adds the files with the heads that are not in memory.
    pub(crate) fn with_head_files(self, files: &Arc<HeadFiles>) -> Self {
        self.use_head_files(files);
        Self { head_files: Some(Arc::clone(files)), ..self }
    }
    /// Lets the region read the present files. That changes none of its answers.
    pub(crate) fn use_head_files(&self, files: &HeadFiles) {
        // The list is taken under the lock, so that an older one never replaces a newer one.
        let mut region = self.region.write();
        region.use_stored_heads(files.stored());
    }
    /// Returns the counts of the files of heads.
    pub fn head_counts(&self) -> HeadCounts {
        self.head_files.as_deref().map(HeadFiles::counts).unwrap_or_default()
    }

    /// Adds the keys of subjects. They may be older than the log, so they learn whom it has forgotten.
    pub(crate) fn with_keys(self, keys: Option<Arc<Keys>>) -> Self {
        keys.iter().for_each(|keys| bury(keys, &self.region.read()));
        let lacking = keys.as_deref().map(Keys::lacking).unwrap_or_default();
        Self { keys, lacking, ..self }
    }

    /// Adds the other shards of the node.
    pub(crate) fn with_siblings(self, siblings: Siblings) -> Self {
        siblings.note(self.region(Region::newest_stamp));
        Self { siblings, ..self }
    }
    pub fn siblings(&self) -> &Siblings {
        &self.siblings
    }

    /// Returns true if the global order cannot pass an event of this node yet, because this shard could bring an earlier one.
    pub(crate) fn holds_siblings_back(&self) -> bool {
        self.region(Region::watermark) < self.siblings.newest()
            && !planted::is(Bug::IdleShardSilent)
    }

    /// Returns the regions that the global order waits for in this shard. There are none once all events are final.
    pub fn waited_for(&self) -> Vec<RegionName> {
        if self.order_position() < self.region(Region::position) || self.holds_siblings_back() {
            View::waited_for(self)
        } else {
            Vec::new()
        }
    }
    /// Returns the keys of subjects, if the node has a master key.
    pub fn keys(&self) -> Option<&Arc<Keys>> {
        self.keys.as_ref()
    }

    /// Returns the keys that applied events need, and that this node was found to lack.
    pub fn lacking(&self) -> &Lacking {
        &self.lacking
    }
    pub(crate) fn missing_payloads(&self) -> MutexGuard<'_, Option<Missing>> {
        self.missing_payloads.lock()
    }
    pub(crate) fn terms(&self) -> MutexGuard<'_, TermStarts> {
        self.terms.lock()
    }
    /// Returns the categories in which this holder lacks payloads. `None` if that is not known.
    pub fn incomplete(&self) -> Option<Incomplete> {
        let deleted = self.region(|region| region.retention().deleted().clone());
        Some(self.missing_payloads().as_ref()?.incomplete(&deleted))
    }
    /// Returns what this node cannot do with the archive, and why.
    pub fn archive_problem(&self) -> Option<String> {
        self.archive_problem.lock().clone()
    }
    pub(crate) fn set_archive_problem(&self, why: Option<String>) {
        *self.archive_problem.lock() = why;
    }
    /// Returns the state of the backups. The first shard holds it for all.
    pub fn backup(&self) -> MutexGuard<'_, BackupStatus> {
        self.backup.lock()
    }
    /// Returns what the scrub and the readers have found.
    pub fn integrity(&self) -> MutexGuard<'_, Integrity> {
        self.integrity.lock()
    }
    /// Describes a failed backup and a lost object of the archive, if there is either.
    pub fn copies_problem(&self) -> Option<String> {
        let backup = self.backup().problem.as_ref().map(|why| format!("backups fail: {why}"));
        let all: Vec<_> = backup.into_iter().chain(self.store().lost_object()).collect();
        (!all.is_empty()).then(|| format!("{} (docs/runbooks/backups.md)", all.join("; ")))
    }

    /// Gives `look` the region under a read lock, so keep it short. Every event that the region shows can be
    /// read in [`store`](Self::store).
    pub fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T {
        look(&self.region.read())
    }
    /// Returns the events that are applied on this node.
    pub fn frontier(&self) -> Context {
        self.region(|region| region.frontier().clone())
    }
    /// Returns the counts of events written and read, for metrics.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }
    /// Returns the store of the events.
    pub fn store(&self) -> &Store {
        &self.store
    }
    /// Returns a receiver that changes after every applied batch.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.applied.subscribe()
    }
    /// Returns the end of the final part of the global order, as of the last applied batch.
    pub fn finality(&self) -> Arc<Finality> {
        Arc::clone(&self.finality.read())
    }
    /// Returns how far this node has followed the global order.
    pub fn order(&self) -> OrderView {
        self.order.view()
    }
    /// Returns the global position up to which the order is final and this node has followed it.
    pub fn order_position(&self) -> u64 {
        self.order.position()
    }
    /// Returns a receiver that changes with [`order_position`](Self::order_position).
    pub fn order_moved(&self) -> watch::Receiver<u64> {
        self.order.moved()
    }
    /// Returns the last mark of the global order at or before a position; `None` before the first mark.
    pub fn seek_global(&self, position: u64) -> Option<Mark> {
        self.order.mark_at(position)
    }
    /// Returns all marks, for a checkpoint.
    pub fn marks(&self) -> Arc<Vec<Mark>> {
        self.order.marks()
    }
    pub(crate) fn followed(&self) -> (OrderView, Arc<Vec<Mark>>) {
        self.order.followed()
    }
    /// Returns true if everything in `context` is applied here.
    pub fn covers(&self, context: &Context) -> bool {
        self.region(|region| region.frontier().covers(context))
    }

    /// Returns true while a batch is being applied, or waits for those who look at the region.
    #[cfg(test)]
    pub(crate) fn is_applying(&self) -> bool {
        self.region.try_read().is_none()
    }

    /// Waits until everything in `context` is applied here.
    ///
    /// # Errors
    /// The part of `context` that is still missing at the deadline.
    pub async fn await_context(&self, context: &Context, deadline: Instant) -> Result<(), Context> {
        // This is nearly always true, and then no one has to be woken.
        if self.covers(context) {
            return Ok(());
        }
        let mut applied = self.applied();
        loop {
            applied.borrow_and_update();
            if self.covers(context) {
                return Ok(());
            }
            let moved = tokio::time::timeout_at(deadline, applied.changed()).await;
            if !matches!(moved, Ok(Ok(()))) {
                return Err(self.missing(context));
            }
        }
    }

    /// Returns the part of `context` that is not applied here.
    pub fn missing(&self, context: &Context) -> Context {
        self.region(|region| context.beyond(region.frontier()))
    }

    /// Applies one batch of commands, of which the last is entry `index`. Readers see the whole batch or
    /// nothing of it.
    pub fn apply(&self, commands: &[(u64, Arc<Command>)], index: u64) -> (Vec<Outcome>, Sealing) {
        let mut region = self.region.write();
        let mut sealing = Sealing::NotDue;
        let apply = |(entry, command): &(u64, Arc<Command>)| {
            let mut alike = Vec::new();
            let outcome = region.apply_noting(command, &mut alike);
            match &outcome {
                Outcome::Accepted => {
                    if let Some(keys) = &self.keys {
                        keys.apply(command);
                    }
                    self.lacking.note(command, self.keys.as_deref());
                    if !region.residency().is_empty()
                        && let Some(own) = region.origin()
                        && let Some(missing) = &mut *self.missing_payloads()
                    {
                        missing.note(command, &own.region);
                    }
                    if let Command::Local { placed, .. } = &**command {
                        let held_by_all = || region.known_to_all().seq(placed.bundle.origin());
                        self.terms().note(&placed.bundle, held_by_all);
                    }
                    if self.store.applied(*entry, command) == Sealing::Due {
                        sealing = Sealing::Due;
                    }
                    if let Err(error) = twins::pair(&mut region, &self.store, command, &alike) {
                        tracing::warn!(entry, %error, "cannot look for the copies of retried events; readers of this node may get both");
                    }
                }
                Outcome::Refused(refused) => {
                    tracing::warn!(entry, %refused, "a command was refused; its proposer will retry");
                    self.store.passed(*entry);
                }
            }
            outcome
        };
        let outcomes = commands.iter().map(apply).collect();
        self.store.passed(index);
        let finality = Arc::new(Finality::of(&region));
        *self.finality.write() = Arc::clone(&finality);
        let applied = Applied { index, position: region.position() };
        // Before any reader sees these events, and appends their effects to another shard.
        self.siblings.note(region.newest_stamp());
        drop(region);
        self.applied.send_replace(applied);
        self.listeners.wake(commands.iter().map(|(_, command)| &**command), finality);
        (outcomes, sealing)
    }

    /// Returns the reason why events of the log cannot be read on this node, if any reader has met one.
    pub fn unreadable(&self) -> Option<String> {
        let damage = self.store.damage().map(|damage| damage.to_string());
        damage.or_else(|| self.order_stopped.lock().clone())
    }
    /// Sets the reason why the global order cannot be followed, and returns the one before.
    pub(crate) fn set_order_stopped(&self, why: Option<String>) -> Option<String> {
        std::mem::replace(&mut *self.order_stopped.lock(), why)
    }

    /// Follows the global order for one pass, towards its final end.
    ///
    /// # Errors
    /// If the log cannot be read. Try again later.
    pub(crate) fn follow_order(
        &self,
        reach: Reach,
    ) -> Result<Pass, anabranch_log::store::StoreError> {
        let mut follower = self.follower.lock();
        follower.advance(&self.store, &self.finality(), &self.order, reach)
    }
}

/// Destroys the keys of the subjects that a region has forgotten.
fn bury(keys: &Keys, region: &Region) {
    for (stream, _) in region.listing().within(subject::STREAM_PREFIX) {
        keys.forget([stream.as_str()]);
    }
}

impl View for ShardState {
    type Applied = Applied;

    fn region<T>(&self, look: impl FnOnce(&Region) -> T) -> T {
        Self::region(self, look)
    }
    fn store(&self) -> &Store {
        Self::store(self)
    }
    fn applied(&self) -> watch::Receiver<Applied> {
        Self::applied(self)
    }
    fn finality(&self) -> Arc<Finality> {
        Self::finality(self)
    }
    fn keys(&self) -> Option<&Arc<Keys>> {
        Self::keys(self)
    }
    fn last_writer(&self) -> Option<Origin> {
        self.terms().origin().cloned()
    }
    fn term_starts(&self, origin: &Origin) -> Vec<TermStart> {
        self.terms().of(origin)
    }
    fn waited_for(&self) -> Vec<RegionName> {
        self.region(|region| blocked_by(region, self.siblings.newest()))
    }
    fn final_position(&self) -> u64 {
        self.order_position()
    }
    fn seek_global(&self, position: u64) -> Option<Mark> {
        Self::seek_global(self, position)
    }
    fn final_cut(&self) -> Context {
        self.order().cut
    }
    fn horizon(&self) -> Context {
        Self::horizon(self)
    }
    fn listeners(&self) -> &Listeners {
        &self.listeners
    }
}
