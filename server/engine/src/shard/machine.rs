//! State machine that Raft applies committed commands to, and its checkpoints.

mod heads;

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use anabranch_base::keys::Keys;
use anabranch_core::codec::{DecodeError, Put, Reader};
use anabranch_core::order::Mark;
use anabranch_core::region::{Outcome, Region};
use anabranch_core::{Command, ShardId};
use anabranch_log::derived::Checkpoints;
use anabranch_log::derived::heads::HeadFiles;
use anabranch_log::store::Sealing;
use anabranch_raft::{Identity, Machine, MachineFailed, Resume};
use bytes::Bytes;
use parking_lot::Mutex;

use super::order::{decode_marks, encode_marks};
use super::state::ShardState;
use heads::Heads;

/// Applied bytes between two checkpoints while the state is small. A start has to apply at most this much
/// again.
const CHECKPOINT_BYTES: usize = 64 * 1024 * 1024;
/// Multiple of the last checkpoint's size that is added to [`CHECKPOINT_BYTES`]. So writing checkpoints stays
/// a small part of the work, however large the state is.
const CHECKPOINT_SHARE: usize = 2;

/// Applies commands to the shared state.
pub(super) struct RegionMachine {
    state: Arc<ShardState>,
    identity: Arc<Identity>,
    checkpointer: Arc<Checkpointer>,
    resume: Option<Bytes>,
    unsaved_bytes: usize,
}

impl RegionMachine {
    pub(super) fn new(
        state: Arc<ShardState>,
        identity: Arc<Identity>,
        checkpointer: Arc<Checkpointer>,
        resume: Option<Bytes>,
    ) -> Self {
        state.siblings().note_format(state.region(Region::format));
        Self { state, identity, checkpointer, resume, unsaved_bytes: 0 }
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
    fn after(&mut self, bytes: usize, sealing: Sealing) {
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
        self.unsaved_bytes += bytes;
        let written = self.checkpointer.bytes.load(Ordering::Relaxed);
        if self.unsaved_bytes >= CHECKPOINT_BYTES + CHECKPOINT_SHARE * written {
            self.unsaved_bytes = 0;
            self.checkpointer.write_in_background();
        }
    }
}

impl Machine for RegionMachine {
    fn resume(&self) -> Option<Bytes> {
        self.resume.clone()
    }

    fn keys(&self) -> Option<Arc<Keys>> {
        self.state.keys().cloned()
    }

    fn apply(
        &mut self,
        commands: Vec<(u64, Bytes)>,
        resume: &Resume,
    ) -> Result<Vec<Outcome>, MachineFailed> {
        let bytes = commands.iter().map(|(_, bytes)| bytes.len()).sum();
        let decoded = commands.into_iter().map(|(entry, bytes)| match self.understand(bytes) {
            Ok(command) => Ok((entry, Arc::new(command))),
            Err(source) => Err(MachineFailed {
                reason: format!("this release does not understand entry {entry}"),
                source: Some(source),
            }),
        });
        let decoded = decoded.collect::<Result<Vec<_>, _>>()?;
        let (outcomes, sealing) = self
            .checkpointer
            .between_checkpoints(resume, || self.state.apply(&decoded, resume.index));
        self.after(bytes, sealing);
        Ok(outcomes)
    }
}

/// Writes checkpoints of the applied state, one at a time.
pub(super) struct Checkpointer {
    name: String,
    /// Name of the checkpoint with the keys that are lacking. A start does not apply their events again.
    lacking_name: String,
    state: Arc<ShardState>,
    checkpoints: Arc<dyn Checkpoints>,
    pub(super) heads: Arc<Heads>,
    /// Entry up to which the state is applied. Locked while a batch is applied, and while the state is
    /// copied.
    applying: Mutex<Option<Resume>>,
    writing: AtomicBool,
    /// Size of the last checkpoint that this process wrote.
    bytes: AtomicUsize,
    /// Last entry of that checkpoint.
    entry: AtomicU64,
}

impl Checkpointer {
    pub(super) fn new(
        shard: ShardId,
        state: Arc<ShardState>,
        checkpoints: Arc<dyn Checkpoints>,
        head_files: Arc<HeadFiles>,
    ) -> Self {
        let lacking_name = format!("lacking-keys-{shard}");
        if let Some(saved) = checkpoints.latest(&lacking_name)
            && let Err(error) = state.lacking().load(&saved.bytes)
        {
            tracing::warn!(%error, "the status shows a missing key only once a reader needs it");
        }
        Self {
            name: name_of(shard),
            lacking_name,
            heads: Arc::new(Heads::new(Arc::clone(&state), head_files)),
            state,
            checkpoints,
            applying: Mutex::new(None),
            writing: AtomicBool::new(false),
            bytes: AtomicUsize::new(0),
            entry: AtomicU64::new(0),
        }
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
    pub(super) fn write_now(&self) {
        let _saving = self.heads.saving.lock();
        let at = self.applying.lock();
        let Some(resume) = at.clone() else { return };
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

    /// Writes a checkpoint, unless the last one holds this applied entry.
    pub(super) fn cover(&self, entry: u64) {
        if self.entry.load(Ordering::Relaxed) < entry {
            self.write_now();
        }
    }

    fn put(&self, at: u64, parts: &[Bytes]) {
        let lacking = self.state.lacking().encode();
        let noted = if lacking.is_empty() {
            Ok(())
        } else {
            self.checkpoints.put(&self.lacking_name, at, &[lacking])
        };
        match noted.and_then(|()| self.checkpoints.put(&self.name, at, parts)) {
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
pub(super) struct Loaded {
    pub(super) region: Region,
    pub(super) index: u64,
    pub(super) resume: Bytes,
    pub(super) marks: Vec<Mark>,
}

/// Loads the newest checkpoint that can be read, if there is one.
pub(super) fn load(shard: ShardId, checkpoints: &dyn Checkpoints) -> Option<Loaded> {
    let checkpoint = checkpoints.latest(&name_of(shard))?;
    let decode = |bytes: Bytes| {
        let mut reader = Reader::new(bytes);
        let resume = reader.slice("resume mark")?;
        let marks = decode_marks(&mut reader)?;
        let region = Region::decode_checkpoint(reader.rest())?;
        Ok::<_, DecodeError>(Loaded { region, index: checkpoint.at, resume, marks })
    };
    match decode(checkpoint.bytes.clone()) {
        Ok(loaded) => Some(loaded),
        Err(error) => {
            tracing::warn!(%shard, %error, "cannot read the checkpoint; applying the log from its beginning");
            None
        }
    }
}

fn name_of(shard: ShardId) -> String {
    format!("region-{shard}")
}
