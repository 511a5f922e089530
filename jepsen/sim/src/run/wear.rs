//! Damages derived files during a run, and counts how often the run has reached the code for large stores.
//!
//! The damage is not in the plan of faults: no client may notice it. It stops a node only if it hits the heads of
//! purged events. The node then fetches a snapshot from the others.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anabranch_log::disk::Disk;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::cluster::{Cluster, NodeAt, Seat};
use crate::nemesis::{Kind, Nemesis, What};
use crate::world::seeds;

/// Folder within a shard's, ending of the files, and the name under which their damage is counted.
const DERIVED: [(&str, &str, &str); 3] = [
    ("index", ".idx", "a damaged index file"),
    ("index", ".sum", "a damaged summary of the index"),
    ("heads", ".heads", "a damaged file of heads"),
];
/// Chance in each turn that a file of one kind is damaged, on a node that runs and on one that is down.
const WHILE_UP: f64 = 0.05;
const WHILE_DOWN: f64 = 0.3;
/// Chance in each turn that a node with a snapshot is killed, so that its heads can be damaged.
const KILLED: f64 = 0.15;
const PINNED: &str = "a damaged file of heads beside a snapshot";
const DELAYED: &str = "an append that waited for another region";
pub const PURGED: &str = "a purge";
const REUSED: &str = "a part that has outlasted a purge";
const ARCHIVED: &str = "a part in the archive";
const INSTALLED: &str = "an installed snapshot";

pub struct Wear {
    random: SmallRng,
    /// Highest count of each situation, by node and life.
    counts: BTreeMap<(&'static str, NodeAt, u32), u64>,
}

impl Wear {
    pub fn new(seed: u64) -> Self {
        Self { random: seeds::rng(seed, "wear"), counts: BTreeMap::new() }
    }

    /// Flips bits. On a node that is down, also cuts files short and deletes them.
    pub fn damage(&mut self, cluster: &mut Cluster, nemesis: &Nemesis) {
        let plan = nemesis.plan();
        // A node must stop if it can read neither a head nor the events behind it.
        let may_lack_events = cluster.shape().archives
            || plan.active().any(|(_, fault)| fault.what.kind() == Kind::RottenBit);
        for seat in cluster.seats().cloned().collect::<Vec<_>>() {
            let purges = cluster.shape().purges_in(seat.at.0);
            let may_lack_events =
                may_lack_events || (purges && !can_refetch(cluster, nemesis, seat.at));
            let has_snapshot = purges && !seat.storage.snapshot_files().is_empty();
            if has_snapshot && !may_lack_events && seat.serves() && self.random.random_bool(KILLED)
            {
                // The nemesis starts it again.
                cluster.kill(seat.at);
            }
            let is_up = cluster.runs(seat.at);
            let may_lack_events = may_lack_events || (purges && is_up);
            let kinds =
                DERIVED.iter().filter(|(folder, ..)| !(may_lack_events && *folder == "heads"));
            for &(folder, ending, what) in kinds {
                let mut files = seat.storage.snapshot_files();
                let what = if has_snapshot && folder == "heads" { PINNED } else { what };
                files.retain(|file| file.to_string_lossy().ends_with(ending));
                files.extend(seat.storage.files(folder, ending));
                // The start must find the damage. A task that meets it later unwinds, and that ends the simulator.
                let may_flip = !(purges && folder == "heads");
                let count = self.counts.entry((what, seat.at, 0)).or_default();
                if (what == PINNED
                    || self.random.random_bool(if is_up { WHILE_UP } else { WHILE_DOWN }))
                    && let Some(done) = spoil(&seat, &files, is_up, may_flip, &mut self.random)
                {
                    cluster.journal().note(format!("{}: {done}", seat.at));
                    *count += 1;
                }
            }
        }
    }

    /// Returns true if damage that the log cannot repair explains the end of a process.
    pub fn excuses(&self, at: NodeAt, why: &str) -> bool {
        let was_hit = self.counts.get(&(PINNED, at, 0)).is_some_and(|count| *count > 0);
        was_hit && why.contains("did not start") && why.contains("damaged")
    }

    /// Reads the counts of all running nodes.
    pub fn observe(&mut self, cluster: &Cluster) {
        for seat in cluster.seats() {
            let of_node = seat.with(|node| {
                let shard = node.shards().values().next()?;
                let heads = shard.state().head_counts();
                let store = shard.state().store();
                let parts = store.kept_parts().into_iter();
                let archived = parts.clone().filter(|part| part.is_archived()).count();
                let reused = parts.filter(|part| part.generation < store.generation()).count();
                Some([
                    ("a block of heads read from the disk", heads.blocks_read),
                    ("a merge of files of heads", heads.merges),
                    ("a repair of a file of heads", heads.repairs),
                    ("a repair of a segment", shard.state().tally().repairs()),
                    ("a summary of the index", shard.state().store().index().summaries() as u64),
                    (DELAYED, shard.throttle().delayed()),
                    (PURGED, shard.state().tally().purges()),
                    (REUSED, reused as u64),
                    (ARCHIVED, archived as u64),
                    (INSTALLED, shard.state().tally().snapshots_installed()),
                ])
            });
            for (what, count) in of_node.flatten().into_iter().flatten() {
                let is_possible = match what {
                    DELAYED => cluster.shape().throttle_after.is_some(),
                    PURGED | REUSED | INSTALLED => cluster.shape().reference.is_some(),
                    ARCHIVED => cluster.shape().archives,
                    _ => true,
                };
                if is_possible {
                    let most = self.counts.entry((what, seat.at, seat.lives())).or_default();
                    *most = count.max(*most);
                }
            }
        }
    }

    /// Returns how often the run has reached each situation.
    pub fn reached(&self, cluster: &Cluster) -> BTreeMap<&'static str, u64> {
        let compressed = cluster.seats().map(|seat| seat.storage.compressed() as u64).sum();
        let mut reached = BTreeMap::from([("a compressed segment", compressed)]);
        if cluster.shape().archives && cluster.shape().reference.is_some() {
            let removed = cluster.seat(NodeAt(0, 0)).storage.archive.removed();
            reached.insert("an object removed from the archive", removed as u64);
        }
        for ((what, ..), count) in &self.counts {
            *reached.entry(*what).or_default() += count;
        }
        reached
    }
}

/// Returns true for the first node of a region, if the others keep a quorum with whole disks.
fn can_refetch(cluster: &Cluster, nemesis: &Nemesis, at: NodeAt) -> bool {
    let NodeAt(region, node) = at;
    // A restored node is the only voter at first.
    if cluster.seat(at).restored().is_some() && !nemesis.is_whole(cluster, region) {
        return false;
    }
    let costs_a_voter = nemesis.plan().active().any(|(_, fault)| {
        matches!(fault.what, What::Membership(at) | What::LostDisk(at) if at.0 == region)
    });
    node == 0 && cluster.shape().nodes[region] >= 3 + usize::from(costs_a_voter)
}

/// Damages one of the files, if there is one, and says how.
fn spoil(
    seat: &Seat,
    files: &[PathBuf],
    is_up: bool,
    may_flip: bool,
    random: &mut SmallRng,
) -> Option<String> {
    let disk = &seat.storage.disk;
    let file = files.choose(random)?;
    let content = disk.content(file).filter(|content| !content.is_empty())?;
    let bit = random.random_range(0..content.len() * 8);
    let how = match if is_up { 0 } else { random.random_range(i32::from(!may_flip)..3) } {
        0 => {
            disk.flip_bit(file, bit as u64);
            format!("has bit {bit} flipped")
        }
        1 => {
            disk.set_content(file, &content[..bit / 8]);
            format!("is cut to {} bytes", bit / 8)
        }
        _ => disk.remove(file).ok().map(|()| "is deleted".to_owned())?,
    };
    Some(format!("{} {how}", file.display()))
}
