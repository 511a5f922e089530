//! State machine that Raft applies committed commands to, and its checkpoints.

mod bases;
pub(crate) mod compaction;
mod heads;
mod lacking;
mod missing;
mod terms;

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use anabranch_base::keys::Keys;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::order::Mark;
use anabranch_core::region::{Outcome, Region};
use anabranch_core::{Command, ShardId};
use anabranch_log::Log;
use anabranch_log::derived::Checkpoints;
use anabranch_log::derived::heads::{HeadFiles, HeadScrubber};
use anabranch_log::store::Sealing;
use anabranch_raft::{Identity, Machine, MachineFailed, Resume, Snapshots};
pub(crate) use bases::{Pinned, forget_derived, renew_states};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use heads::Heads;
pub use missing::withheld_on_disk;
use parking_lot::Mutex;

use super::adoption::Adoption;
use super::base::Base;
use super::order::{decode_marks, encode_marks};
use super::state::ShardState;
use super::terms::TermStarts;
use crate::{ShardConfig, ShardParts};

/// Applied bytes between two checkpoints while the state is small. A start has to apply at most this much
/// again.
const CHECKPOINT_BYTES: usize = 64 * 1024 * 1024;
/// Multiple of the last checkpoint's size that is added to [`CHECKPOINT_BYTES`]. So writing checkpoints stays
/// a small part of the work, however large the state is.
const CHECKPOINT_SHARE: usize = 2;
/// Bytes that each event counts in addition once heads are on disk. Applying it again takes a look into every file of heads.
const LOOK_UP_BYTES: usize = 256;

/// Applies commands to the shared state.
pub(crate) struct RegionMachine {
    state: Arc<ShardState>,
    identity: Arc<Identity>,
    checkpointer: Arc<Checkpointer>,
    adoption: Adoption,
}

impl RegionMachine {
    pub(crate) fn new(
        state: Arc<ShardState>,
        identity: Arc<Identity>,
        checkpointer: Arc<Checkpointer>,
    ) -> Self {
        state.siblings().note_format(state.region(Region::format));
        Self { state, identity, checkpointer, adoption: Adoption::default() }
    }

    /// Decodes a command. Passing over one that other nodes apply would make the replicas diverge.
    fn understand(&self, bytes: Bytes) -> Result<Command, Box<dyn Error + Send + Sync>> {
        let command = Command::decode(bytes)?;
        if let Command::Finalize { format } = command {
            format.check_readable(self.identity.reads())?;
        }
        Ok(command)
    }

    /// Starts the work that follows an apply and may wait for the disk.
    fn after(&mut self, bytes: usize, events: usize, sealing: Sealing) {
        if let Some((shard, born)) =
            self.state.region(|region| Some((region.origin()?.shard, region.born()?)))
        {
            self.identity.learn(shard, born);
        }
        self.state.siblings().note_format(self.state.region(Region::format));
        if sealing == Sealing::Due {
            let store = self.state.store().clone();
            anabranch_base::env::in_background(move || {
                if let Err(error) = store.seal_applied() {
                    tracing::warn!(%error, "could not write an index file; it will be tried again");
                }
            });
        }
        self.state.tally().applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.checkpointer.heads.spill();
        let look_ups = if self.state.region(Region::heads_dropped_until) > 0 { events } else { 0 };
        let work = bytes + look_ups * LOOK_UP_BYTES;
        let unsaved = self.checkpointer.unsaved_bytes.fetch_add(work, Ordering::Relaxed) + work;
        let written = self.checkpointer.bytes.load(Ordering::Relaxed);
        if unsaved >= CHECKPOINT_BYTES + CHECKPOINT_SHARE * written {
            self.checkpointer.unsaved_bytes.store(0, Ordering::Relaxed);
            self.checkpointer.write_in_background();
        }
    }
}

impl Machine for RegionMachine {
    fn resume(&self) -> Option<Bytes> {
        self.checkpointer.applying.lock().as_ref().map(|at| at.bytes.clone())
    }

    fn keys(&self) -> Option<Arc<Keys>> {
        self.state.keys().cloned()
    }

    fn snapshots(&self) -> Option<Arc<dyn Snapshots>> {
        Some(Arc::clone(&self.checkpointer) as _)
    }

    fn adopt(
        &mut self,
        command: Bytes,
        resume: Resume,
    ) -> BoxFuture<'_, Result<Outcome, MachineFailed>> {
        Box::pin(self.adoption.apply(&self.checkpointer, command, resume))
    }

    fn on_installed(&mut self) {
        self.adoption.abandon();
        self.after(0, 0, Sealing::NotDue);
    }

    fn on_new_term(&mut self) {
        self.state.terms().begin_term();
    }

    fn apply(
        &mut self,
        commands: Vec<(u64, Bytes)>,
        resume: &Resume,
    ) -> Result<Vec<Outcome>, MachineFailed> {
        self.adoption.abandon();
        let bytes = commands.iter().map(|(_, bytes)| bytes.len()).sum();
        let decoded = commands.into_iter().map(|(entry, bytes)| match self.understand(bytes) {
            Ok(command) => Ok((entry, Arc::new(command))),
            Err(source) => Err(MachineFailed {
                reason: format!("this release does not understand entry {entry}"),
                source: Some(source),
            }),
        });
        let decoded = decoded.collect::<Result<Vec<_>, _>>()?;
        let before = self.state.region(Region::position);
        let (outcomes, sealing) = self
            .checkpointer
            .between_checkpoints(resume, || self.state.apply(&decoded, resume.index));
        let events = self.state.region(Region::position).saturating_sub(before);
        self.after(bytes, events as usize, sealing);
        Ok(outcomes)
    }
}

/// Writes checkpoints of the applied state, one at a time.
pub(crate) struct Checkpointer {
    name: String,
    pub(crate) state: Arc<ShardState>,
    pub(crate) config: ShardConfig,
    pub(crate) parts: ShardParts,
    pub(crate) log: Log,
    /// Held during a step of upkeep, so that no snapshot is installed in the middle of it.
    pub(crate) upkeep: Mutex<()>,
    pub(crate) heads: Arc<Heads>,
    /// Entry up to which the state is applied. Locked while a batch is applied, and while the state is
    /// copied.
    applying: Mutex<Option<Resume>>,
    writing: AtomicBool,
    /// Size of the last checkpoint that this process wrote.
    bytes: AtomicUsize,
    /// Last entry of that checkpoint.
    entry: AtomicU64,
    /// Last entry of the state that was loaded, or of a later base. That state needs no checkpoint.
    begins_at: AtomicU64,
    /// Bytes of the commands since the last checkpoint or base, with those counted for look-ups.
    unsaved_bytes: AtomicUsize,
    saved_terms: Mutex<TermStarts>,
}

impl Checkpointer {
    pub(crate) fn new(
        config: &ShardConfig,
        parts: &ShardParts,
        log: &Log,
        state: Arc<ShardState>,
        head_files: Arc<HeadFiles>,
        resume: Option<Resume>,
    ) -> Self {
        let applied = resume.as_ref().map_or(0, |at| at.index);
        let this = Self {
            name: name_of(config.shard),
            heads: Arc::new(Heads::new(Arc::clone(&state), head_files)),
            state,
            config: config.clone(),
            // Gossip keeps Raft, which keeps this. With gossip in here, a stopped node would never free its socket.
            parts: ShardParts { gossip: tokio::sync::watch::channel(None).1, ..parts.clone() },
            log: log.clone(),
            upkeep: Mutex::default(),
            begins_at: AtomicU64::new(applied),
            unsaved_bytes: AtomicUsize::new(0),
            applying: Mutex::new(resume),
            writing: AtomicBool::new(false),
            bytes: AtomicUsize::new(0),
            entry: AtomicU64::new(0),
            saved_terms: Mutex::default(),
        };
        if let Err(error) = this.load_lacking(applied) {
            tracing::warn!(%error, "the status shows a missing key only once a reader needs it");
        }
        this.load_missing(applied);
        this.load_terms();
        this
    }

    /// Begins a pass over the files of heads.
    pub(crate) fn scrub_heads(&self) -> HeadScrubber {
        self.heads.files.scrubber()
    }

    /// Applies a batch that ends at `resume`. A checkpoint then has the whole batch or nothing of it.
    fn between_checkpoints<T>(&self, resume: &Resume, apply: impl FnOnce() -> T) -> T {
        let mut at = self.applying.lock();
        // No checkpoint may follow a batch that ends half-way, by unwinding.
        *at = None;
        let applied = apply();
        *at = Some(resume.clone());
        applied
    }

    fn write_in_background(self: &Arc<Self>) {
        if !self.writing.swap(true, Ordering::AcqRel) {
            let checkpointer = Arc::clone(self);
            anabranch_base::env::in_background(move || {
                checkpointer.write_now();
                checkpointer.writing.store(false, Ordering::Release);
            });
        }
    }

    /// Writes a checkpoint and returns when it is written. Batches can be applied while it is encoded and
    /// written.
    pub(crate) fn write_now(&self) {
        let _saving = self.heads.saving.lock();
        let at = self.applying.lock();
        let begins_at = self.begins_at.load(Ordering::Relaxed);
        let Some(resume) = at.clone().filter(|at| at.index > begins_at) else { return };
        let marks = self.state.marks();
        let region = self.state.region(Region::snapshot);
        drop(at);
        if region.heads_apart().is_some_and(|listing| !self.heads.save(listing)) {
            return;
        }
        let mut head = Vec::with_capacity(1024);
        head.put_slice_with_len(&resume.bytes);
        head.put(&encode_marks(&marks));
        let mut parts = vec![head.into()];
        parts.extend(region.encode());
        self.bytes.store(parts.iter().map(Bytes::len).sum(), Ordering::Relaxed);
        self.put(resume.index, &parts);
    }

    fn put(&self, at: u64, parts: &[Bytes]) {
        self.put_missing(at);
        self.put_terms(at);
        match self
            .put_lacking(at, false)
            .and_then(|()| self.parts.checkpoints.put(&self.name, at, parts))
        {
            Ok(()) => {
                self.heads.files.checkpointed();
                self.entry.store(at, Ordering::Relaxed);
                tracing::debug!(checkpoint = self.name, at, "wrote a checkpoint");
            }
            Err(error) => {
                tracing::warn!(%error, "could not write a checkpoint; the next start takes longer");
            }
        }
    }
}

/// Contents of a checkpoint.
pub(crate) struct Loaded {
    pub(crate) region: Region,
    pub(crate) resume: Resume,
    pub(crate) marks: Vec<Mark>,
}

/// Loads the newest checkpoint that can be read, if its entry is `usable`.
pub(crate) fn load(
    shard: ShardId,
    checkpoints: &dyn Checkpoints,
    usable: Range<u64>,
) -> Option<Loaded> {
    let checkpoint =
        checkpoints.latest(&name_of(shard)).filter(|found| usable.contains(&found.at))?;
    let decode = |bytes: Bytes| {
        let mut reader = Reader::new(bytes);
        // A slice would keep the whole checkpoint in memory.
        let bytes = Bytes::copy_from_slice(&reader.slice("resume mark")?);
        let resume = Resume { index: checkpoint.at, bytes };
        let marks = decode_marks(&mut reader)?;
        let region = Region::decode_checkpoint(reader.rest())?;
        Ok::<_, DecodeError>(Loaded { region, resume, marks })
    };
    match decode(checkpoint.bytes.clone()) {
        Ok(loaded) => Some(loaded),
        Err(error) => {
            tracing::warn!(%shard, %error, "cannot read the checkpoint; applying the log from its beginning");
            None
        }
    }
}

/// Returns the newest state that a stopped node has saved before entry `end`, without the heads on its disk, and the last
/// entry in it. `base` is that of its snapshot.
///
/// # Errors
/// The base cannot be decoded.
pub fn saved_state(
    shard: ShardId,
    base: Option<Bytes>,
    checkpoints: &dyn Checkpoints,
    end: u64,
) -> Result<(Region, Option<u64>), DecodeError> {
    let base = base.map(Base::decode_pinned).transpose()?.map(|(base, _)| base);
    let usable = base.as_ref().map_or(0, |base| base.entry + 1)..end;
    Ok(match (load(shard, checkpoints, usable), base) {
        (Some(loaded), _) => (loaded.region, Some(loaded.resume.index)),
        (None, Some(base)) => (Region::decode_checkpoint(base.region)?, Some(base.entry)),
        (None, None) => (Region::new(), None),
    })
}

fn name_of(shard: ShardId) -> String {
    format!("region-{shard}")
}
