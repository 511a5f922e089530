//! The second witness of a node's wall clock: its own past, and the other nodes of its region (ADR 0057).
//!
//! [`clock_guard`](super::clock_guard) protects other regions from a wrong clock. This protects the region's own data.
//! All shards of a node share it.

mod witnesses;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Clock, blocking};
use anabranch_base::utc::utc;
use anabranch_core::planted::{self, Bug};
use anabranch_log::disk::{Disk, OpenMode};
use anabranch_raft::{RaftGroup, TimeAnswer, TimeAsker};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::clock_guard::{ClockDoubted, Reading, WAY};
pub(super) use witnesses::Verdict;
use witnesses::{Past, Told, Witnesses};

/// File in the data directory with the clock's [`Past`].
const CLOCK_FILE: &str = "clock";
/// First and longest pause between two questions. They begin short whenever the leader changes.
const ASK_AFTER: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Time between two writes of the file, while the clock is steady.
const SAVE_EVERY: Duration = Duration::from_secs(600);

/// Judgement of this node's wall clock. The default trusts any clock.
#[derive(Default)]
pub struct NodeTime(Option<Watched>);

struct Watched {
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    allowed: Duration,
    witnesses: Mutex<Witnesses>,
}

impl NodeTime {
    /// Reads the past of the clock from a data directory. Waits for the disk.
    pub fn open(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, drift_max: Duration) -> Self {
        let allowed = drift_max + WAY;
        let witnesses = Witnesses::new(read(&*disk), Reading::of(&*clock), allowed).into();
        Self(Some(Watched { clock, disk, allowed, witnesses }))
    }

    fn with<T>(&self, look: impl FnOnce(&mut Witnesses, Reading) -> T) -> Option<T> {
        let Watched { clock, witnesses, .. } = self.0.as_ref()?;
        let witnesses = &mut *witnesses.lock();
        Some(look(witnesses, Reading::of(&**clock)))
    }

    pub(super) fn verdict(&self) -> Verdict {
        let verdict = self.with(Witnesses::check).filter(|_| !planted::is(Bug::ClockUnwitnessed));
        verdict.unwrap_or(Verdict::Trusted)
    }

    /// Returns true if work that cannot be undone may go by the clock. One that went back does nothing early.
    pub(super) fn is_witnessed(&self) -> bool {
        matches!(self.verdict(), Verdict::Trusted | Verdict::WentBack)
    }

    /// Fails if other nodes contradict the clock, so that this one must not lead.
    pub(super) fn check_not_outvoted(&self) -> Result<(), ClockDoubted> {
        match (self.verdict(), &self.0) {
            (Verdict::Outvoted(by), Some(Watched { allowed, .. })) => {
                Err(ClockDoubted::Outvoted { by, allowed: *allowed })
            }
            _ => Ok(()),
        }
    }

    /// Returns false if other nodes contradict the clock.
    pub fn may_lead(&self) -> bool {
        self.check_not_outvoted().is_ok()
    }

    pub(super) fn hear_regions(&self, now: Reading) {
        self.with(|witnesses, _| witnesses.hear_regions(now));
    }

    /// Takes an operator's word that the clock is right.
    ///
    /// # Errors
    /// Other nodes contradict it.
    pub fn confirm(&self) -> Result<(), ClockDoubted> {
        self.check_not_outvoted()?;
        self.with(Witnesses::confirm);
        Ok(())
    }

    /// Returns the answer to another node.
    pub fn tell(&self) -> Option<Bytes> {
        let Told { unix_ms, is_steady, was_agreed } = self.with(Witnesses::tell)?;
        Some([&unix_ms.to_be_bytes()[..], &[is_steady.into(), was_agreed.into()]].concat().into())
    }

    /// Returns true if the clock needs an operator.
    pub fn is_doubted(&self) -> bool {
        !matches!(self.verdict(), Verdict::Trusted | Verdict::Unheard)
    }

    /// Returns what is wrong with this node's clock, or with that of another node.
    pub fn problem(&self) -> Option<String> {
        const REMEDY: &str = "correct the clock, or run `anabranch confirm-clock` if it is right";
        let problem = match self.verdict() {
            Verdict::Unheard => return None,
            Verdict::Outvoted(_) => self.check_not_outvoted().err()?.to_string(),
            Verdict::Leapt(to) => format!(
                "this node's wall clock has leapt to {}, so it fires no timers and deletes nothing by age; {REMEDY}",
                utc(to)
            ),
            Verdict::WentBack => {
                format!("this node's wall clock has gone back, so timers may be late; {REMEDY}")
            }
            Verdict::Trusted => {
                let (node, _) = *self.with(|witnesses, now| witnesses.against(now))?.first()?;
                format!("the wall clock of node {node} shows another time")
            }
        };
        Some(format!("{problem} (docs/runbooks/clock.md)"))
    }

    /// Compares the clock with those of the other voters of a group, and saves its past. Never returns.
    #[anabranch_base::boxed]
    pub async fn keep(self: Arc<Self>, raft: RaftGroup) {
        let Some(watched) = &self.0 else { return std::future::pending().await };
        tokio::join!(watched.keep_asking(raft), self.keep_saving(&watched.disk));
    }

    async fn keep_saving(&self, disk: &Arc<dyn Disk>) {
        let mut saved: Option<(Verdict, Instant)> = None;
        loop {
            let verdict = self.verdict();
            let is_same = |(before, at): &(Verdict, Instant)| {
                std::mem::discriminant(before) == std::mem::discriminant(&verdict)
                    && at.elapsed() < SAVE_EVERY
            };
            if !saved.as_ref().is_some_and(is_same)
                && let Some(past) = self.with(|witnesses, _| witnesses.past())
            {
                if let Some(problem) = self.problem() {
                    tracing::error!(problem, "a clock is wrong");
                }
                let disk = Arc::clone(disk);
                let written = blocking(move || write(&*disk, past)).await;
                saved = written.ok().map(|()| (verdict, Instant::now()));
            }
            sleep(ASK_AFTER.1).await;
        }
    }
}

impl Watched {
    async fn keep_asking(&self, raft: RaftGroup) {
        let mut leadership = raft.leadership();
        let mut asker = TimeAsker::new(raft);
        let mut pause = ASK_AFTER.0;
        loop {
            self.witnesses.lock().set_others(asker.update());
            asker.ask(|answer| self.hear(answer)).await;
            pause = tokio::select! {
                biased;
                Ok(()) = leadership.changed() => ASK_AFTER.0,
                () = sleep(pause) => ASK_AFTER.1.min(2 * pause),
            };
        }
    }

    fn hear(&self, TimeAnswer { node, body, round_trip }: TimeAnswer) {
        let told = body.and_then(|body| {
            let (time, &[steady, agreed, ..]) = body.split_first_chunk()? else { return None };
            let unix_ms = u64::from_be_bytes(*time);
            Some(Told { unix_ms, is_steady: steady != 0, was_agreed: agreed != 0 })
        });
        let at = self.clock.monotonic().saturating_sub(round_trip / 2);
        self.witnesses.lock().hear(node, told, at);
    }
}

/// Returns `None` if the file is missing or damaged.
fn read(disk: &dyn Disk) -> Option<Past> {
    let mut bytes = [0; 24];
    disk.open(Path::new(CLOCK_FILE), OpenMode::Read).ok()?.read_exact_at(0, &mut bytes).ok()?;
    let number = |at: usize| bytes[at..].first_chunk().copied().map(u64::from_be_bytes);
    let past = Past { steady_ms: number(0)?, leapt_to_ms: number(8).filter(|to| *to > 0) };
    (encode(past) == bytes).then_some(past)
}

/// Overwrites the file in place, which also works on a full disk. It is smaller than a sector.
fn write(disk: &dyn Disk, past: Past) -> io::Result<()> {
    let file = disk.open(Path::new(CLOCK_FILE), OpenMode::ReadWrite)?;
    file.write_all_at(0, &[&encode(past)])?;
    file.sync()?;
    disk.sync_dir(Path::new(""))
}

/// Returns both times, and a checksum.
fn encode(Past { steady_ms, leapt_to_ms }: Past) -> Vec<u8> {
    let times = [steady_ms, leapt_to_ms.unwrap_or(0)].map(u64::to_be_bytes).concat();
    [&times[..], &blake3::hash(&times).as_bytes()[..8]].concat()
}
