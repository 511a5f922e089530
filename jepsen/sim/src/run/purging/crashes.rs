//! Crashes nodes within purges and installations, and makes them start from their snapshots.
//!
//! These crashes are not in the plan of faults, because they have no time of their own.

use std::collections::BTreeMap;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::cluster::{Cluster, NodeAt};
use crate::world::seeds;
use crate::world::tripwire::{Step, Tripped};

/// Kinds of steps, each with the most moments that pass first, and the name under which its crashes are counted.
const STEPS: [(Step, u32, &str); 5] = [
    (Step::Create, 16, "a crash while a snapshot is written"),
    (Step::Rename, 6, "a crash at a rename in a snapshot"),
    (Step::Sync, 16, "a crash at a sync of a snapshot"),
    (Step::Remove, 8, "a crash while a snapshot is removed"),
    (Step::Shorten, 6, "a crash while the log is shortened"),
];
/// Chance in each turn that the tripwire of a node is set, if it has a snapshot and if it has none.
const WITH_SNAPSHOT: f64 = 0.15;
const WITHOUT_SNAPSHOT: f64 = 0.4;
const REBUILT: &str = "a start from a snapshot without derived files";

pub struct Crashes {
    random: SmallRng,
    /// Number of times that the run has reached each situation.
    pub reached: BTreeMap<&'static str, u64>,
}

impl Crashes {
    pub fn new(seed: u64) -> Self {
        let names = STEPS.iter().map(|(.., name)| *name).chain([REBUILT]);
        Self { random: seeds::rng(seed, "crashes"), reached: names.map(|name| (name, 0)).collect() }
    }

    /// Sets some tripwires if crashes are wanted, and clears the others.
    pub fn arm(&mut self, cluster: &Cluster, is_wanted: bool) {
        for seat in cluster.seats().filter(|seat| cluster.shape().purges_in(seat.at.0)) {
            let has_none = seat.storage.snapshot_files().is_empty();
            let chance = if has_none { WITHOUT_SNAPSHOT } else { WITH_SNAPSHOT };
            let (step, most, _) = *STEPS.choose(&mut self.random).expect("not empty");
            let armed = (step, self.random.random_range(0..most));
            let is_set = is_wanted && self.random.random_bool(chance);
            seat.storage.tripwire.set(is_set.then_some(armed));
        }
    }

    /// Ends the processes that have tripped. The nemesis starts them again.
    pub fn strike(&mut self, cluster: &mut Cluster) {
        let tripped =
            cluster.seats().filter_map(|seat| Some((seat.at, seat.storage.tripwire.take()?)));
        for (at, Tripped { step, words, disk }) in tripped.collect::<Vec<_>>() {
            cluster.kill(at);
            cluster.seat(at).storage.disk.restore(&disk);
            let how = if self.random.random_bool(0.7) {
                cluster.seat(at).storage.disk.crash();
                "loses power"
            } else {
                "is killed"
            };
            cluster.journal().note(format!("{at} {how} {words}"));
            let (.., name) = STEPS.iter().find(|one| one.0 == step).expect("all are listed");
            *self.reached.entry(name).or_default() += 1;
        }
    }

    /// Restarts most nodes that have a snapshot, without their checkpoints, states and indexes. Returns true if it
    /// restarted one.
    pub fn rebuild(&mut self, cluster: &mut Cluster) -> bool {
        let seats = cluster.seats().filter(|seat| seat.serves());
        let purged = seats.filter(|seat| !seat.storage.snapshot_files().is_empty());
        for at in purged.map(|seat| seat.at).collect::<Vec<NodeAt>>() {
            if self.random.random_bool(0.6) {
                cluster.power_off(at);
                cluster.seat(at).storage.lose_checkpoints();
                cluster.seat(at).storage.lose_indexes();
                cluster.restart(at);
                cluster.journal().note(format!("{at} starts without its derived files"));
                *self.reached.entry(REBUILT).or_default() += 1;
            }
        }
        self.reached[REBUILT] > 0
    }
}
