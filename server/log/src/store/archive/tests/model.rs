//! Random orders of publishing, following and removing, with stalled leaders, slow nodes, and a clone of all disks. The
//! law: every object that a node reads exists.

use std::sync::Arc;

use super::node::{Node, Pending};
use super::parts_in;
use crate::archive::MemoryArchive;
use crate::store::{ArchiveError, Published};
use crate::testing::{History, Rng};

/// Time for which replaced objects stay. Beside a clone, each node takes a turn in each unit of time.
const GRACE_MS: u64 = 2;

struct Region {
    history: History,
    nodes: Vec<Node>,
    /// For each node, the upload and the sweep in which it has stalled.
    stalled: Vec<(Option<Pending>, Option<Arc<Published>>)>,
}

impl Region {
    fn new(history: History, nodes: Vec<Node>) -> Self {
        Self { history, stalled: nodes.iter().map(|_| (None, None)).collect(), nodes }
    }

    fn step(&mut self, random: &mut Rng, now_ms: u64) {
        let nth = random.below(self.nodes.len() as u64) as usize;
        let readers = Vec::from_iter(self.nodes.iter().map(Node::reader));
        let (node, (upload, sweep)) = (&mut self.nodes[nth], &mut self.stalled[nth]);
        match random.below(12) {
            0 => (0..15).for_each(|_| self.history.step()),
            1 | 2 if upload.is_none() => {
                node.feed(&self.history);
                node.follow();
            }
            3 | 4 if upload.is_none() => {
                node.feed(&self.history);
                let first = random.below(4) as usize;
                *upload = node.begin(first..first + 2, 2);
            }
            5 | 6 => upload.take().into_iter().for_each(|it| drop(node.finish(it, now_ms))),
            7 => *sweep = node.look().newest,
            8..11 => {
                let swept = sweep
                    .as_ref()
                    .map(|it| node.archiver.sweep(it, &readers, now_ms - GRACE_MS, now_ms));
                assert!(matches!(swept, None | Some(Ok(_) | Err(ArchiveError::Forked { .. }))));
            }
            11 if random.below(3) == 0 => {
                (*upload, *sweep) = (None, None);
                node.restart();
            }
            _ => {}
        }
    }

    /// Lets each node take a whole turn.
    fn turn(&mut self) {
        for (node, (upload, _)) in self.nodes.iter_mut().zip(&mut self.stalled) {
            *upload = None;
            node.feed(&self.history);
            node.follow();
            let found = node.look();
            node.archiver.leave_branches(&found).unwrap();
        }
    }

    fn look_for_objects(&self, archive: &MemoryArchive) {
        for part in self.nodes.iter().flat_map(|node| node.store.kept_parts()) {
            part.object.iter().for_each(|object| object.look_for(archive).unwrap());
        }
    }
}

/// Returns the number of objects that were removed, and true if a region has left its branch.
fn run(seed: u64) -> (usize, bool) {
    let archive = Arc::<MemoryArchive>::default();
    let mut random = Rng(seed);
    let history = History::with_entries(seed, 60);
    let nodes = [2_000, 2_500, 4_000].map(|bytes| Node::new(&archive, &history, bytes));
    let mut regions = vec![Region::new(history, nodes.into())];
    let mut now_ms = GRACE_MS;
    for step in 0..300 {
        if step == 120 && seed.is_multiple_of(2) {
            let mut history = History::with_entries(seed, regions[0].history.entries.len());
            history.events_max += 1;
            let copies = regions[0].nodes.iter().map(|node| node.crashed().unwrap());
            let mut clone = Region::new(history, copies.collect());
            clone.nodes.iter_mut().for_each(|node| node.random += 1 << 120);
            regions.push(clone);
            regions.iter_mut().for_each(Region::turn);
        }
        if step % 15 == 0 {
            if regions.len() > 1 {
                regions.iter_mut().for_each(Region::turn);
            }
            now_ms += 1;
        }
        let nth = random.below(regions.len() as u64) as usize;
        regions[nth].step(&mut random, now_ms);
        regions.iter().for_each(|region| region.look_for_objects(&archive));
    }
    for region in &mut regions {
        region.turn();
        region.nodes.iter().for_each(|node| node.check(&region.history));
    }
    if let [region] = &mut regions[..] {
        // In the end, only the objects in use are left.
        region.nodes[0].publish(0..1, 0);
        region.turn();
        let readers = Vec::from_iter(region.nodes.iter().map(Node::reader));
        let node = &mut region.nodes[0];
        let newest = node.look().newest.unwrap();
        while node.archiver.sweep(&newest, &readers, now_ms, now_ms).unwrap() {}
        assert_eq!(parts_in(&archive).len(), newest.parts.len());
    }
    let has_forked = archive.objects().unwrap().keys().any(|name| name.ends_with("/forked"));
    (archive.removed(), has_forked)
}

#[test]
fn no_object_in_use_is_removed() {
    let seeds = std::env::var("ANABRANCH_SEEDS").map_or(12, |seeds| seeds.parse().unwrap());
    let runs = Vec::from_iter((0..seeds).map(run));
    assert!(runs.iter().any(|(removed, _)| *removed > 0));
    assert!(runs.iter().any(|(_, has_forked)| *has_forked));
}

/// Each bug gets a process.
#[cfg(feature = "planted-bugs")]
#[test]
fn planted_bugs_about_the_archive_are_found() {
    const PLANT: &str = "ANABRANCH_PLANT";
    if let Ok(name) = std::env::var(PLANT) {
        anabranch_core::planted::plant(&[name.parse().unwrap()]);
        return (0..200).map(run).for_each(drop);
    }
    let passes = |bug: &&anabranch_core::planted::Bug| {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        let output = test.arg("planted_bugs_about_the_archive").env(PLANT, bug.name()).output();
        !String::from_utf8_lossy(&output.unwrap().stdout).contains("it is missing")
    };
    let missed = Vec::from_iter(anabranch_core::planted::Bug::OF_ARCHIVE.iter().filter(passes));
    assert!(missed.is_empty(), "not found: {missed:?}");
}
