//! Reads all of a shard's files in the background, to find damage before a reader does (ADR 0049).

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::planted::{self, Bug};
use anabranch_log::derived::heads::HeadScrubber;
use anabranch_log::store::{ScrubError, Scrubber};
use tokio::time::{Instant, sleep};

use super::machine::Checkpointer;
use super::rest;
use super::upkeep::step;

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
pub(super) struct Scrub {
    machine: Arc<Checkpointer>,
    /// Time of the next step.
    due: Instant,
    pass: Option<Pass>,
}

struct Pass {
    heads: HeadScrubber,
    store: Scrubber,
    began: Instant,
    /// Time in Unix milliseconds at which the pass began, if it reads the archive.
    archive_ms: Option<u64>,
}

impl Scrub {
    pub(super) fn new(machine: Arc<Checkpointer>) -> Self {
        Self { machine, due: Instant::now() + FIRST_AFTER, pass: None }
    }

    /// Reads a part of the shard, if that is due. Returns the damage in it.
    pub(super) async fn turn(&mut self, leads: bool) -> Vec<ScrubError> {
        let mut found = Vec::new();
        let began = Instant::now();
        if began < self.due || planted::is(Bug::NeverScrubbed) {
            return found;
        }
        let machine = Arc::clone(&self.machine);
        let mut pass = match self.pass.take() {
            Some(pass) => pass,
            None => blocking(move || Pass::begin(&machine, began, leads)).await,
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
            self.pass = Some(pass);
        }
        found
    }

    async fn end(&mut self, Pass { began, archive_ms, .. }: Pass) {
        let machine = Arc::clone(&self.machine);
        self.due = began + machine.config.scrub_every;
        machine.state.integrity().scrubbed = Instant::now();
        let Some(unix_ms) = archive_ms else { return };
        // If this fails, the next pass reads the archive again.
        let note = move || machine.parts.checkpoints.put(&name_of(&machine), unix_ms, &[]).is_ok();
        blocking(note).await;
    }
}

/// Returns the name of the checkpoint with the time at which the archive was last read.
fn name_of(machine: &Checkpointer) -> String {
    format!("scrubbed-archive-{}", machine.config.shard)
}

impl Pass {
    /// Each start has a pass. That must not download the whole archive each time. All nodes share its parts, so only a
    /// node that `leads` reads them.
    fn begin(machine: &Checkpointer, began: Instant, leads: bool) -> Self {
        let Checkpointer { state, config, parts, .. } = machine;
        let is_due = |now_ms: &u64| {
            let last = parts.checkpoints.latest(&name_of(machine));
            // Half, so that clocks which differ a little do not make a regular pass leave it out.
            let least = config.scrub_every / 2;
            last.is_none_or(|last| Duration::from_millis(now_ms.abs_diff(last.at)) >= least)
        };
        let reads = state.store().has_pointers() || (leads && state.store().has_archive());
        let archive_ms = reads.then(|| parts.clock.unix_ms()).filter(is_due);
        let committed_end = state.applied().borrow().index + 1;
        let store = state.store().scrubber(committed_end, archive_ms.is_some());
        Self { heads: machine.scrub_heads(), store, began, archive_ms }
    }

    fn is_done(&self) -> bool {
        self.heads.is_done() && self.store.is_done()
    }

    fn step(&mut self) -> Result<usize, ScrubError> {
        if self.heads.is_done() { self.store.step() } else { self.heads.step() }
    }
}
