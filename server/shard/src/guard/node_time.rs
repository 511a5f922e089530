//! The time by which a node stamps, deletes and fires timers (ADR 0057). All shards of a node share it.
//!
//! The node has two times: its wall clock, and the count of the [`keeper`]. If they differ, either may be right. So it stamps
//! by the later one, and deletes and fires by the earlier one, or not at all.
//!
//! [`clock_guard`](super::clock_guard) protects other regions from stamps in the future.

mod keeper;
mod told;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::{Clock, blocking};
use anabranch_base::utc::utc;
use anabranch_core::RegionName;
use anabranch_core::planted::{self, Bug};
use anabranch_log::disk::{Disk, OpenMode};
use anabranch_raft::{RaftGroup, TimeAnswer, TimeAsker};
use bytes::Bytes;
pub(crate) use keeper::Verdict;
use keeper::{Keeper, Teller};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use told::{Past, Told};

use super::clock_guard::{ClockDoubted, Contradiction, ROUND_TRIP_MAX, Reading, WAY};

/// File in the data directory with the clock's [`Past`].
const CLOCK_FILE: &str = "clock";
/// First and longest pause between two questions. They begin short whenever the leader changes.
const ASK_AFTER: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Time between two writes of the file, while the clock is steady.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// Judgement of this node's wall clock. The default trusts any clock.
#[derive(Default)]
pub struct NodeTime(Option<Watched>);

struct Watched {
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    allowed: Duration,
    keeper: Mutex<Keeper>,
}

impl NodeTime {
    /// Reads the past of the clock from a data directory. Waits for the disk.
    pub fn open(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, drift_max: Duration) -> Self {
        let allowed = drift_max + WAY;
        let keeper = Keeper::new(read(&*disk), Reading::of(&*clock), allowed).into();
        Self(Some(Watched { clock, disk, allowed, keeper }))
    }

    fn with<T>(&self, look: impl FnOnce(&mut Keeper, Reading) -> T) -> Option<T> {
        let Watched { clock, keeper, .. } = self.0.as_ref()?;
        let keeper = &mut *keeper.lock();
        Some(look(keeper, Reading::of(&**clock)))
    }

    /// Judges one reading of the clocks. Also returns the counted time, if the wall clock has left it.
    fn judge(&self, now: Reading) -> (Verdict, Option<u64>) {
        let Some(watched) = self.0.as_ref().filter(|_| !planted::is(Bug::ClockUnwitnessed)) else {
            return (Verdict::Trusted, None);
        };
        let keeper = &mut *watched.keeper.lock();
        let verdict = keeper.check(now);
        let has_left = |it: &u64| Duration::from_millis(it.abs_diff(now.unix_ms)) > watched.allowed;
        (verdict, keeper.counted_ms(now).filter(has_left))
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let now = self.0.as_ref().map(|watched| Reading::of(&*watched.clock));
        now.map_or(Verdict::Trusted, |now| self.judge(now).0)
    }

    /// Returns a time that has certainly come, for work that cannot be undone. Returns `None` while that work must wait.
    pub(crate) fn earliest_ms(&self, now: Reading) -> Option<u64> {
        let (verdict, counted) = self.judge(now);
        matches!(verdict, Verdict::Trusted | Verdict::Stepped)
            .then(|| now.unix_ms.min(counted.unwrap_or(u64::MAX)))
    }

    /// Returns the time below which nothing may be stamped, if the wall clock is behind it. Ages and delays count from stamps.
    pub(crate) fn stamps_from_ms(&self, now: Reading) -> Option<u64> {
        let counted = self.judge(now).1.filter(|counted| *counted > now.unix_ms);
        counted.filter(|_| !planted::is(Bug::StampsFollowClockBack))
    }

    /// Fails if other nodes contradict the clock, so that this one must not lead.
    pub(crate) fn check_not_outvoted(&self) -> Result<(), ClockDoubted> {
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

    /// Takes an operator's word that the wall clock is right.
    ///
    /// # Errors
    /// A steady clock of another node or region contradicts it.
    pub fn confirm(&self) -> Result<(), ClockDoubted> {
        self.check_not_outvoted()?;
        let Some(Watched { clock, keeper, allowed, .. }) = &self.0 else { return Ok(()) };
        let keeper = &mut *keeper.lock();
        let now = Reading::of(&**clock);
        let by =
            Vec::from_iter(keeper.against(now).filter_map(|(teller, ahead_ms)| match teller {
                Teller::Region(region) => Some(Contradiction { region: region.clone(), ahead_ms }),
                Teller::Node(_) => None,
            }));
        if !by.is_empty() {
            return Err(ClockDoubted::Contradicted { by, allowed: *allowed });
        }
        keeper.confirm(now);
        Ok(())
    }

    /// Returns the answer to another node or region.
    pub fn tell(&self) -> Option<Bytes> {
        self.with(Keeper::tell).map(Told::encode)
    }

    /// Takes such an answer of another region.
    pub(crate) fn hear_region(&self, region: &RegionName, told: &Bytes, round_trip: Duration) {
        if let Some(watched) = &self.0 {
            watched.hear(Teller::Region(region.clone()), Some(told), round_trip);
        }
    }

    /// Returns true if the clock needs an operator.
    pub fn is_doubted(&self) -> bool {
        !matches!(self.verdict(), Verdict::Trusted | Verdict::Unheard | Verdict::Stepped)
    }

    /// Returns what is wrong with this node's clock, or with that of another node.
    pub fn problem(&self) -> Option<String> {
        const WAITS: &str = "so it fires no timers and deletes nothing by age; correct the clock, or run \
                             `anabranch confirm-clock` if it is right";
        let problem = match self.verdict() {
            Verdict::Unheard => return None,
            Verdict::Outvoted(_) => self.check_not_outvoted().err()?.to_string(),
            Verdict::Leapt(to) => {
                format!("this node's wall clock has leapt to {}, {WAITS}", utc(to))
            }
            Verdict::WentBack => format!("this node's wall clock has gone back, {WAITS}"),
            Verdict::Stepped => {
                "this node's wall clock has jumped by less than a minute, so timers may be late by \
                 that much; `anabranch confirm-clock` ends that at once"
                    .to_owned()
            }
            Verdict::Trusted => {
                let node = self.with(|keeper, now| keeper.differing_node(now))??;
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
        let mut saved: Option<(Verdict, Past, Instant)> = None;
        loop {
            let verdict = self.verdict();
            let Some(past) = self.with(|keeper, _| keeper.past()) else { return };
            let is_same = |(before, old, at): &(Verdict, Past, Instant)| {
                std::mem::discriminant(before) == std::mem::discriminant(&verdict)
                    && old.steady_ms <= past.steady_ms
                    && old.leapt_to_ms == past.leapt_to_ms
                    && at.elapsed() < SAVE_EVERY
            };
            if !saved.as_ref().is_some_and(is_same) {
                if let Some(problem) = self.problem() {
                    tracing::error!(problem, "a clock is wrong");
                }
                let disk = Arc::clone(disk);
                let written = blocking(move || write(&*disk, past)).await;
                saved = written.ok().map(|()| (verdict, past, Instant::now()));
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
            self.keeper.lock().set_others(asker.update());
            let hear = |TimeAnswer { node, body, round_trip }| {
                self.hear(Teller::Node(node), body.as_ref(), round_trip);
            };
            asker.ask(hear).await;
            pause = tokio::select! {
                biased;
                Ok(()) = leadership.changed() => ASK_AFTER.0,
                () = sleep(pause) => ASK_AFTER.1.min(2 * pause),
            };
        }
    }

    fn hear(&self, teller: Teller, told: Option<&Bytes>, round_trip: Duration) {
        if round_trip <= ROUND_TRIP_MAX {
            let at = self.clock.monotonic().saturating_sub(round_trip / 2);
            self.keeper.lock().hear(teller, told.and_then(Told::decode), at);
        }
    }
}

/// Returns `None` if the file is missing or damaged.
fn read(disk: &dyn Disk) -> Option<Past> {
    let mut bytes = [0; 24];
    disk.open(Path::new(CLOCK_FILE), OpenMode::Read).ok()?.read_exact_at(0, &mut bytes).ok()?;
    Past::decode(bytes)
}

/// Overwrites the file in place, which also works on a full disk. It is smaller than a sector.
fn write(disk: &dyn Disk, past: Past) -> io::Result<()> {
    let file = disk.open(Path::new(CLOCK_FILE), OpenMode::ReadWrite)?;
    file.write_all_at(0, &[&past.encode()])?;
    file.sync()?;
    disk.sync_dir(Path::new(""))
}
