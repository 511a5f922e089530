//! Nodes come back with empty disks under their old ids.

use anabranch_server::node::Node;
use anabranch_server::shard::Shard;
use anabranch_sim::cluster::Order;

use super::*;

impl Trial {
    fn lose_disk(&mut self, at: NodeAt) {
        self.stop(&[at]);
        self.cluster.seat(at).storage.lose();
        self.cluster.restart(at);
    }

    fn all_shards(&self, at: NodeAt, holds: impl Fn(&Shard) -> bool) -> bool {
        self.cluster.seat(at).with(|node: &Node| node.shards().values().all(holds)) == Some(true)
    }

    /// Checks that a node has all events at the first moment at which it is ready.
    fn await_healed(&mut self, at: NodeAt) {
        self.until("it is ready", |trial| {
            trial.all_shards(at, |it| it.why_not_healthy().is_none())
        });
        self.assert_whole(at);
    }

    /// Loses one disk after the other, with crashes during the copies. No first disk is left in the end.
    fn lose_each_disk(&mut self) {
        for at in self.nodes.clone() {
            self.append_some(at);
            self.lose_disk(at);
            self.until("it is forgiven", |trial| {
                trial.shows(at, |it| it.raft().is_healing() || it.last_index() > 0)
            });
            for _ in 0..self.random.random_range(0..3) {
                let pause = self.random.random_range(0..400);
                self.wait(Duration::from_millis(pause));
                self.restart(&[at]);
            }
            self.await_healed(at);
        }
        self.restart(&self.nodes.clone());
        self.append_some(self.nodes[0]);
        self.assert_whole(self.nodes[0]);
        assert_eq!(self.cluster.seats().flat_map(|seat| seat.deaths()).next(), None);
    }

    fn set_cut(&self, one: NodeAt, other: NodeAt, is_cut: bool) {
        for (from, to) in [(one, other), (other, one)] {
            if is_cut { self.cluster.cut(from, to) } else { self.cluster.heal(from, to) }
        }
    }
}

#[test]
fn each_disk_is_lost_in_turn_with_shards_and_disk_keys() {
    for_seeds(200..206, |seed| {
        Trial::start_with(seed, 1, |shape| Shape { shards: Some(2), encrypts: true, ..shape })
            .lose_each_disk();
    });
}

#[test]
fn each_disk_is_lost_in_turn_among_purged_logs() {
    for_seeds(210..211, |seed| Trial::purged(seed).lose_each_disk());
}

/// The empty node has forgotten that it has voted for the next leader.
#[test]
fn a_deposed_leader_gets_no_quorum_from_an_empty_node() {
    for_seeds(220..222, |seed| {
        let mut trial =
            Trial::start_with(seed, 1, |shape| Shape { nodes: vec![3], shards: None, ..shape });
        let mut nodes = trial.nodes.clone();
        trial.append_some(nodes[0]);
        nodes.sort_by_key(|at| trial.shows(*at, |it| it.raft().leadership().borrow().mine));
        let [loses, keeps, deposed] = nodes[..] else { unreachable!("there are three") };
        trial.set_cut(deposed, loses, true);
        trial.set_cut(deposed, keeps, true);
        trial.append_some(keeps);
        trial.stop(&[keeps]);
        trial.lose_disk(loses);
        trial.set_cut(deposed, loses, false);
        trial.wait(2 * ELECTION);
        assert!(!trial.try_append(deposed), "a second history is acknowledged");
        let names_recovery =
            |it: &Shard| it.why_withheld().is_some_and(|why| why.contains("`anabranch recover`"));
        assert!(trial.shows(loses, names_recovery));

        trial.set_cut(deposed, keeps, false);
        trial.cluster.restart(keeps);
        trial.await_healed(loses);
    });
}

#[test]
fn a_recovered_region_takes_its_old_ids_back() {
    for_seeds(230..232, |seed| {
        let mut trial = Trial::start(seed, 1);
        trial.strike(&[Fate::Lost]);
        let survivor = trial.stir_and_recover(Scope::Installation);
        let nodes = trial.nodes.clone();
        trial.restart(&nodes);
        trial.append_some(survivor);
        let all = trial.cluster.members(&nodes.iter().copied().collect());
        trial.cluster.seat(survivor).order(Order::Voters(all.clone()));
        trial.until("all vote", |trial| {
            trial.all_shards(survivor, |it| {
                it.raft().status().voters == all && !it.raft().status().changing
            })
        });
        trial.wait(ELECTION);
        trial.lose_disk(survivor);
        trial.await_healed(survivor);
    });
}
