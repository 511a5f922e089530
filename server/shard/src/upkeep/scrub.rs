//! Reads all of a shard's files in the background, to find damage before a reader does (ADR 0049).

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::planted::{self, Bug};
use anabranch_log::derived::heads::HeadScrubber;
use anabranch_log::derived::{Checkpoint, CheckpointError};
use anabranch_log::store::{ScrubError, Scrubber};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{rest, step};
use crate::apply::machine::Checkpointer;

/// Time from a start to its first pass. Catching up comes first.
const FIRST_AFTER: Duration = Duration::from_secs(5);
/// Most bytes of one turn. There is at most one turn a second.
const TURN_BYTES: usize = 16 * 1024 * 1024;
/// Bytes that a step counts as, however little it has read.
const STEP_BYTES_MIN: usize = 16 * 1024;
/// Longest turn, so that neither a repair nor a stop has to wait.
const TURN_MAX: Duration = Duration::from_secs(1);
/// Longest pause after a step that has to be tried again. It is never longer than the time between two passes.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The schedule of the passes.
pub(crate) struct Scrub {
    machine: Arc<Checkpointer>,
    /// Time of the next step.
    due: Instant,
    pass: Option<Pass>,
    /// Progress in the archive, once it is read from the disk.
    archive: Option<ArchiveScrub>,
}

/// Progress of this node in the archive. It is stored, because a pass there can take longer than a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ArchiveScrub {
    /// Start of the last whole pass in Unix milliseconds, or else the time at which the first one was due.
    since_ms: u64,
    /// Entry at which a pass goes on, if one is unfinished.
    resume: Option<u64>,
}

struct Pass {
    heads: HeadScrubber,
    store: Scrubber,
    began: Instant,
    /// Time in Unix milliseconds at which the pass began, if it reads the archive.
    archive_ms: Option<u64>,
}

impl Scrub {
    pub(crate) fn new(machine: Arc<Checkpointer>) -> Self {
        Self { machine, due: Instant::now() + FIRST_AFTER, pass: None, archive: None }
    }

    /// Reads a part of the shard, if that is due. Returns the damage in it.
    pub(crate) async fn turn(&mut self, leads: bool) -> Vec<ScrubError> {
        let mut found = Vec::new();
        let began = Instant::now();
        let every = self.machine.config.scrub_every;
        // A node may have led only since its last pass began.
        let is_overdue = self.pass.is_none() && self.is_archive_due(leads, every);
        if (began < self.due && !is_overdue) || planted::is(Bug::NeverScrubbed) {
            return found;
        }
        let mut pass = match self.pass.take() {
            Some(pass) => pass,
            None => self.begin(began, leads).await,
        };
        let mut bytes = 0;
        while !pass.is_done() && bytes < TURN_BYTES && began.elapsed() < TURN_MAX {
            let (read, work);
            (pass, read, work) = step(pass, Pass::step).await;
            bytes += read.as_ref().map_or(0, |read| *read).max(STEP_BYTES_MIN);
            match read {
                Ok(_) => {}
                Err(ScrubError::Postponed(why)) => {
                    tracing::warn!(why, "the scrub continues later");
                    self.due = Instant::now() + RETRY_AFTER.min(self.machine.config.scrub_every);
                    break;
                }
                Err(damage) => found.push(damage),
            }
            if !work.is_zero() {
                sleep(rest::usual(work)).await;
            }
        }
        if pass.is_done() {
            self.end(pass).await;
        } else {
            if let Some(known) = self.archive.filter(|_| pass.archive_ms.is_some()) {
                self.note(ArchiveScrub { resume: Some(pass.store.archive_read()), ..known }).await;
            }
            self.pass = Some(pass);
        }
        found
    }

    /// Returns true if this node has to read the archive, because it has not done so `within` this time. All nodes share its
    /// parts, so only a node that `leads` reads them.
    fn is_archive_due(&self, leads: bool, within: Duration) -> bool {
        let Checkpointer { state, parts, .. } = &*self.machine;
        let is_due = |known: ArchiveScrub| {
            let age = Duration::from_millis(parts.clock.unix_ms().abs_diff(known.since_ms));
            known.resume.is_some() || age >= within
        };
        self.archive.is_some_and(is_due)
            && (state.store().has_pointers() || (leads && state.store().has_archive()))
    }

    /// Each start has a pass. That must not download the whole archive each time.
    async fn begin(&mut self, began: Instant, leads: bool) -> Pass {
        let machine = Arc::clone(&self.machine);
        let now_ms = machine.parts.clock.unix_ms();
        if self.archive.is_none() && machine.config.archive.is_some() {
            let of = Arc::clone(&machine);
            let stored = blocking(move || ArchiveScrub::read(&of)).await;
            self.note(stored.unwrap_or(ArchiveScrub { since_ms: now_ms, resume: Some(0) })).await;
        }
        // Half, so that clocks which differ a little do not make a regular pass leave it out.
        let reads = self.is_archive_due(leads, machine.config.scrub_every / 2);
        let resume = self.archive.and_then(|known| known.resume).unwrap_or(0);
        blocking(move || {
            let committed_end = machine.state.applied().borrow().index + 1;
            let store = machine.state.store().scrubber(committed_end, reads).resuming(resume);
            Pass { heads: machine.scrub_heads(), store, began, archive_ms: reads.then_some(now_ms) }
        })
        .await
    }

    async fn end(&mut self, Pass { began, archive_ms, .. }: Pass) {
        self.due = began + self.machine.config.scrub_every;
        self.machine.state.integrity().scrubbed = Instant::now();
        if let Some(since_ms) = archive_ms {
            self.note(ArchiveScrub { since_ms, resume: None }).await;
        }
    }

    async fn note(&mut self, progress: ArchiveScrub) {
        let before = self.archive.replace(progress);
        self.machine.state.integrity().archive_scrubbed_ms = Some(progress.since_ms);
        if before != Some(progress) {
            let machine = Arc::clone(&self.machine);
            // If this fails, the next process reads those parts again.
            blocking(move || progress.write(&machine).is_ok()).await;
        }
    }
}

impl ArchiveScrub {
    fn name(machine: &Checkpointer) -> String {
        format!("scrubbed-archive-{}", machine.config.shard)
    }

    fn read(machine: &Checkpointer) -> Option<Self> {
        let Checkpoint { at, bytes } = machine.parts.checkpoints.latest(&Self::name(machine))?;
        Some(Self { since_ms: at, resume: bytes[..].try_into().ok().map(u64::from_be_bytes) })
    }

    fn write(self, machine: &Checkpointer) -> Result<(), CheckpointError> {
        let resume = self.resume.map(|entry| Bytes::copy_from_slice(&entry.to_be_bytes()));
        machine.parts.checkpoints.put(&Self::name(machine), self.since_ms, resume.as_slice())
    }
}

impl Pass {
    fn is_done(&self) -> bool {
        self.heads.is_done() && self.store.is_done()
    }

    fn step(&mut self) -> Result<usize, ScrubError> {
        if self.heads.is_done() { self.store.step() } else { self.heads.step() }
    }
}
