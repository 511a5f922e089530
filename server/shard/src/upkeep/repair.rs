//! Repairs the damage that a scrub or a reader finds while the shard runs (ADR 0049).
//!
//! A segment of the log is repaired in place, with records of another node. A snapshot can only be replaced as a whole,
//! at a start. For that, the node stops as soon as its region can spare it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::errors::causes;
use anabranch_log::store::{ScrubError, Store};
use anabranch_log::{Log, ReadError, Repair};
use anabranch_raft::restore::committed_index;
use anabranch_raft::{Fetcher, Node, RaftGroup, SupplyError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::scrub::Scrub;
use crate::apply::machine::{Checkpointer, compaction};
use crate::{ShardConfig, ShardParts};

/// Pause between two turns of the scrub, and between two looks for damage that a reader has found.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Longest pause between two tries of a repair. Each try reads the segment.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Most restarts for one damaged snapshot. If no other node has a whole one, serving the rest is better.
const RESTARTS_MAX: u8 = 3;

/// Reason why a segment is still damaged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RepairError {
    #[error("the segment is still being written")]
    Open,
    #[error(transparent)]
    Supply(#[from] SupplyError),
    #[error("failed to write the segment again")]
    Disk(#[from] io::Error),
}

/// Returns the first entry of the segment in which a reader has met damage.
pub(crate) fn met_by_reader(log: &Log) -> Option<u64> {
    if let Some(ReadError::Corrupt { segment, .. }) = log.damage() { Some(segment) } else { None }
}

/// Gets the records that a repair lacks.
pub(crate) async fn supply(
    config: &ShardConfig,
    parts: &ShardParts,
    repair: &mut Repair,
    nodes: &BTreeMap<u64, Node>,
) -> Result<(), SupplyError> {
    let ShardParts { identity, keys, net, tls, .. } = parts.clone();
    Fetcher::new(identity, config.shard, keys, net, tls).supply(repair, nodes).await
}

/// Makes compaction look at all segments again. Another node's records may have payloads that this one has removed.
pub(crate) fn forget_compaction(config: &ShardConfig, parts: &ShardParts) -> io::Result<()> {
    parts.checkpoints.forget(&compaction::name_of(config.shard)).map_err(io::Error::other)
}

/// Repairs the segment that begins with `first`, while other tasks use the log.
pub(crate) async fn repair_segment(
    machine: &Arc<Checkpointer>,
    first: u64,
    nodes: &BTreeMap<u64, Node>,
) -> Result<(), RepairError> {
    let Checkpointer { config, parts, state, log, .. } = &**machine;
    let segment = log.segments_from(first).next().filter(|it| it.first_index == first);
    let Some(segment) = segment.filter(|it| it.end_index > state.store().first_live()) else {
        log.forget_damage(first);
        return Ok(());
    };
    if !segment.sealed {
        log.seal(first);
        return Err(RepairError::Open);
    }
    // Raft may still cut an uncommitted segment.
    if committed_index(log) < segment.end_index - 1 {
        return Err(RepairError::Open);
    }
    let log = log.clone();
    let repair = blocking(move || Repair::of_open(&log, first)).await?;
    let mut repair =
        repair.filter(|it| it.entries().end == segment.end_index).ok_or(RepairError::Open)?;
    supply(config, parts, &mut repair, nodes).await?;
    let machine = Arc::clone(machine);
    Ok(blocking(move || {
        let _no_upkeep = machine.upkeep.lock();
        forget_compaction(&machine.config, &machine.parts)?;
        let finished = machine.state.store().finish_repair(repair);
        machine.state.tally().rewrites.fetch_add(1, Ordering::Relaxed);
        finished.inspect(|()| {
            machine.state.tally().repairs.fetch_add(1, Ordering::Relaxed);
            let file = machine.log.path_of(first);
            tracing::warn!(?file, "repaired a damaged segment; check the disk of this node");
        })
    })
    .await?)
}

/// Returns the name of the checkpoint that makes the next start fetch a snapshot.
pub(crate) fn marker(config: &ShardConfig) -> String {
    format!("damaged-snapshot-{}", config.shard)
}

/// Returns true if that checkpoint names the generation in use.
pub(crate) fn is_marked(config: &ShardConfig, parts: &ShardParts, store: &Store) -> bool {
    parts.checkpoints.latest(&marker(config)).is_some_and(|it| it.at == store.generation())
}

/// Scrubs and repairs until `stop`.
pub(crate) async fn keep(
    machine: Arc<Checkpointer>,
    raft: RaftGroup,
    mut stop: watch::Receiver<bool>,
) {
    let mut scrub = Scrub::new(Arc::clone(&machine));
    let mut damage = Damage { machine, raft, segments: BTreeMap::new(), snapshot: None };
    while timeout(LOOK_EVERY, stop.wait_for(|stop| *stop)).await.is_err() {
        let leads = damage.raft.leadership().borrow().mine;
        scrub.turn(leads).await.into_iter().for_each(|found| damage.note(found));
        damage.note_readers();
        damage.repair_segments().await;
        damage.replace_snapshot().await;
        damage.machine.state.integrity().damage = damage.describe();
    }
}

/// Damage that is not repaired yet.
struct Damage {
    machine: Arc<Checkpointer>,
    raft: RaftGroup,
    /// Segments of the log, by their first entry.
    segments: BTreeMap<u64, Segment>,
    snapshot: Option<Snapshot>,
}

struct Segment {
    finding: String,
    /// Reason why the last try has failed.
    obstacle: Option<String>,
    next_try: Instant,
    pause: Duration,
}

/// Damage that only the snapshot of another node repairs.
struct Snapshot {
    finding: String,
    generation: u64,
    /// The damaged file, if it is known. A part may outlast its generation.
    file: Option<PathBuf>,
    /// Result of [`mark`], once this process has marked it.
    marks: Option<u8>,
}

impl Damage {
    fn note(&mut self, found: ScrubError) {
        let finding = found.to_string();
        match found {
            ScrubError::Segment { first, .. } => {
                self.segments.entry(first).or_insert_with(|| {
                    tracing::warn!(finding, "a segment of the log is damaged");
                    let next_try = Instant::now();
                    Segment { finding, obstacle: None, next_try, pause: LOOK_EVERY / 4 }
                });
            }
            ScrubError::Snapshot { path, .. } => self.need_snapshot(finding, Some(path)),
            ScrubError::Postponed(_) => {}
        }
    }

    fn need_snapshot(&mut self, finding: String, file: Option<PathBuf>) {
        let generation = self.machine.state.store().generation();
        self.snapshot.get_or_insert_with(|| {
            tracing::error!(finding, "only the snapshot of another node can repair this damage");
            Snapshot { finding, generation, file, marks: None }
        });
    }

    fn note_readers(&mut self) {
        let machine = Arc::clone(&self.machine);
        if let Some(error @ ReadError::Corrupt { segment: first, .. }) = machine.log.damage() {
            self.note(ScrubError::Segment { first, path: machine.log.path_of(first), error });
        }
        if let Some(damage) = machine.state.store().kept_damage() {
            let folder = machine.config.dir.join("snapshot");
            self.need_snapshot(format!("{}: {damage}", folder.display()), None);
        }
    }

    async fn repair_segments(&mut self) {
        let now = Instant::now();
        let due = self.segments.iter().filter(|(_, segment)| segment.next_try <= now);
        let Some(first) = due.min_by_key(|(_, segment)| segment.next_try).map(|it| *it.0) else {
            return;
        };
        let status = self.raft.status();
        let nodes = status.learners.into_iter().chain(status.voters).collect();
        let repaired = repair_segment(&self.machine, first, &nodes).await;
        let mut segment = self.segments.remove(&first).expect("it was due");
        let Err(error) = repaired else { return };
        if matches!(error, RepairError::Supply(SupplyError::Purged(_))) {
            self.need_snapshot(segment.finding.clone(), None);
        }
        if !matches!(error, RepairError::Open) {
            let why = causes(&error);
            if segment.obstacle.as_ref() != Some(&why) {
                let finding = &segment.finding;
                tracing::error!(finding, why, "a damaged segment is not repaired yet");
            }
            segment.obstacle = Some(why);
            segment.pause = RETRY_MAX.min(segment.pause * 2);
        }
        segment.next_try = Instant::now() + segment.pause;
        self.segments.insert(first, segment);
    }

    async fn replace_snapshot(&mut self) {
        let store = self.machine.state.store();
        let generation = store.generation();
        if let Some(old) = self.snapshot.take_if(|snapshot| snapshot.generation != generation)
            && old.file.as_ref().is_some_and(|file| store.has_part(file))
        {
            self.snapshot = Some(Snapshot { generation, marks: None, ..old });
        }
        let Some(snapshot) = &mut self.snapshot else { return };
        if snapshot.marks.is_none() && self.raft.status().voters.len() > 1 {
            let machine = Arc::clone(&self.machine);
            snapshot.marks = blocking(move || mark(&machine)).await.ok();
        }
        if snapshot.marks.is_some_and(|marks| marks <= RESTARTS_MAX) {
            let finding = &snapshot.finding;
            let reason = format!(
                "a file is damaged and needs a snapshot; the next start fetches one from another node: {finding}"
            );
            self.raft.fail_if_spared(&reason).await;
        }
    }

    fn describe(&self) -> Option<String> {
        let of_snapshot = self.snapshot.as_ref().map(|snapshot| {
            format!("{}; only the snapshot of another node can replace it", snapshot.finding)
        });
        self.segments.values().next().map_or(of_snapshot, |segment| {
            let obstacle = segment.obstacle.as_deref().unwrap_or("it is being repaired");
            Some(format!("{}; {obstacle}", segment.finding))
        })
    }
}

/// Makes the next start fetch a snapshot. Returns the number of times that this was asked for the generation in use.
pub(crate) fn mark(Checkpointer { config, parts, state, .. }: &Checkpointer) -> io::Result<u8> {
    let generation = state.store().generation();
    let before = parts.checkpoints.latest(&marker(config)).filter(|it| it.at == generation);
    let times = before.and_then(|it| it.bytes.first().copied()).unwrap_or(0).saturating_add(1);
    let marked = parts.checkpoints.put(&marker(config), generation, &[vec![times].into()]);
    marked.map(|()| times).map_err(io::Error::other)
}
