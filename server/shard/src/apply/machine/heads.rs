//! Moves stream heads from memory to files, and keeps the files few and whole (ADR 0039).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anabranch_base::env::{blocking, in_background};
use anabranch_core::region::{Listing, Region};
use anabranch_log::derived::heads::HeadFiles;
use anabranch_raft::RaftGroup;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::apply::state::ShardState;

/// Pause between two looks for files that a reader has found damaged.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause after a merge or a repair has failed.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Writer of a shard's files of heads.
pub(crate) struct Heads {
    state: Arc<ShardState>,
    pub(super) files: Arc<HeadFiles>,
    /// Held from taking a copy of the state until it is on disk. So files and checkpoints follow each other in order.
    pub(crate) saving: Mutex<()>,
    is_spilling: AtomicBool,
    /// Number of full tables when the last file could not be written. The next try waits for one more.
    unwritten: AtomicUsize,
    pub(super) tidying: Mutex<()>,
    is_stopped: AtomicBool,
}

impl Heads {
    pub(super) fn new(state: Arc<ShardState>, files: Arc<HeadFiles>) -> Self {
        Self {
            state,
            files,
            saving: Mutex::default(),
            is_spilling: AtomicBool::new(false),
            unwritten: AtomicUsize::new(0),
            tidying: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Starts to write full tables. Waits for the disk if they fill faster than they are written.
    pub(super) fn spill(self: &Arc<Self>) {
        let full = self.state.region(Region::full_head_tables);
        if full <= self.unwritten.load(Ordering::Relaxed) {
            return;
        }
        if full > 1 {
            drop(self.saving.lock());
        }
        if self.is_spilling.swap(true, Ordering::AcqRel) {
            return;
        }
        let heads = Arc::clone(self);
        in_background(move || {
            let saving = heads.saving.lock();
            let is_saved = heads.goes_on() && heads.save(&heads.state.region(Region::listing));
            heads.is_spilling.store(false, Ordering::Release);
            drop(saving);
            if is_saved {
                heads.tidy();
            }
        });
    }

    /// Writes the changed heads, and returns true if they are durable. The caller holds `saving`.
    pub(super) fn save(&self, listing: &Listing) -> bool {
        if let Err(error) = self.files.add(listing) {
            tracing::warn!(%error, "could not write a file of stream heads; they stay in memory");
            self.unwritten.store(self.state.region(Region::full_head_tables), Ordering::Relaxed);
            return false;
        }
        self.state.use_head_files(&self.files);
        self.unwritten.store(0, Ordering::Relaxed);
        true
    }

    fn goes_on(&self) -> bool {
        !self.is_stopped.load(Ordering::Relaxed)
    }

    /// Merges and repairs files, unless another thread does. Returns false after a failure.
    fn tidy(&self) -> bool {
        let Some(_alone) = self.tidying.try_lock() else { return true };
        while self.goes_on() && self.files.is_untidy() {
            // Closing a removed file frees its space. That must not happen under the region's lock.
            let _old = self.files.stored();
            match self.files.tidy(&|| self.goes_on()) {
                Ok(()) => self.state.use_head_files(&self.files),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => break,
                Err(error) => {
                    tracing::warn!(%error, "could not merge or rebuild files of stream heads; it will be tried again");
                    return false;
                }
            }
        }
        true
    }

    /// Tidies the files until `stop`. Stops the shard if a head is neither in its file nor in the log.
    pub(crate) async fn keep(self: Arc<Self>, raft: RaftGroup, mut stop: watch::Receiver<bool>) {
        let has_failed = Arc::new(AtomicBool::new(false));
        let mut next_try = Instant::now();
        while timeout(LOOK_EVERY, stop.wait_for(|stop| *stop)).await.is_err() {
            if let Some(reason) = self.files.failure() {
                raft.fail(reason);
            } else if has_failed.swap(false, Ordering::Relaxed) {
                next_try = Instant::now() + RETRY_AFTER;
            } else if next_try <= Instant::now() && self.files.is_untidy() {
                let heads = Arc::clone(&self);
                let has_failed = Arc::clone(&has_failed);
                in_background(move || has_failed.store(!heads.tidy(), Ordering::Relaxed));
            }
        }
        self.is_stopped.store(true, Ordering::Relaxed);
        blocking(move || drop(self.tidying.lock())).await;
    }
}
