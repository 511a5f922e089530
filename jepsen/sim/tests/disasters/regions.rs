//! Disasters of one region among three. It was cut off before, so the others lack its newest events.

use anabranch_client::{Client, event};
use anabranch_server::gateway::regions::{Goal, Terms};
use anabranch_sim::cluster::region_name;

use super::*;

pub(super) const OTHERS: [NodeAt; 2] = [NodeAt(1, 0), NodeAt(2, 0)];

impl Trial {
    /// Cuts the first region off from the others, or ends that.
    pub(super) fn set_isolated(&self, is_isolated: bool) {
        let set = if is_isolated { Cluster::cut } else { Cluster::heal };
        for other in self.cluster.shape().all_nodes().filter(|at| at.0 != 0) {
            for at in &self.nodes {
                set(&self.cluster, *at, other);
                set(&self.cluster, other, *at);
            }
        }
    }

    /// Starts the first node of a new incarnation, and asks for its admission. Returns true once it accepts appends.
    pub(super) fn try_renew(&mut self, at: NodeAt) -> bool {
        self.set_isolated(false);
        self.cluster.restart(at);
        self.wait(4 * ELECTION);
        let terms = Terms { lose_payloads: true, ..Terms::default() };
        let goal = (region_name(0).parse().unwrap(), Goal::Rebuild(terms));
        self.cluster.seat(OTHERS[0]).regions.send_replace([goal].into());
        let is_renewed = (0..10).any(|_| {
            self.wait(ELECTION);
            self.try_append(at)
        });
        self.wait(ELECTION);
        is_renewed
    }
}

/// In this seed, older disks elect the same leader in the same term again, and it forgives an empty node.
#[test]
fn blank_entries_do_not_pass_for_the_commands_of_the_survivor() {
    for_seeds(50..51, |seed| {
        let mut trial = Trial::start(seed, 3);
        trial.strike(&[Fate::Lost, Fate::RolledBack, Fate::RolledBack, Fate::RolledBack]);
        trial.stir_and_recover(Scope::Region);
    });
}

#[test]
fn a_recovered_region_brings_its_events_to_the_others_or_stays_out() {
    for_seeds(40..42, |seed| {
        let mut trial = Trial::start(seed, 3);
        trial.strike(&[Fate::Lost, Fate::RolledBack, Fate::RolledBack, Fate::RolledBack]);
        trial.set_isolated(seed % 2 == 0);
        let survivor = trial.stir_and_recover(Scope::Region);
        let elsewhere = trial.read(OTHERS[0]).unwrap();
        // The older disks may have given the numbers of the survivor's events to other events.
        let has_forked = !elsewhere.is_subset(&trial.acknowledged)
            && !elsewhere.is_superset(&trial.acknowledged);
        if trial.try_renew(survivor) {
            trial.acknowledged.extend(elsewhere);
            OTHERS.into_iter().for_each(|at| trial.assert_whole(at));
        } else {
            assert!(has_forked, "the region is not admitted");
            assert!(trial.read(OTHERS[0]).unwrap().is_superset(&elsewhere));
        }
        trial.assert_whole(survivor);
    });
}

#[test]
fn a_removal_that_waits_for_compacted_events_of_the_lost_region_says_so() {
    for_seeds(110..111, |seed| {
        let mut trial = Trial::start_with(seed, 3, |shape| Shape {
            nodes: vec![1, 1, 1],
            shards: None,
            deletes: true,
            is_cramped: false,
            segment_bytes: 64 << 10,
            ..shape
        });
        let lost = trial.nodes[0];
        let [behind, relay] = OTHERS;
        trial.append_some(lost);
        trial.wait(ELECTION);
        // This region imports nothing now, but lets the deletion become final.
        let disk = trial.cluster.seat(behind).storage.disk.clone();
        disk.set_capacity(Some(disk.used()));
        trial.ask_region(0, async |client: Client| {
            for stream in ["gone-1", "kept-1"].into_iter().flat_map(|stream| [stream; 8]) {
                client.append(stream, event("Big").payload(vec![b'.'; 20 << 10])).await.unwrap();
            }
            client.delete("gone-1").await.unwrap();
        });
        trial.wait(ELECTION);
        trial.stop(&[lost]);
        disk.set_capacity(None);
        // Both still have the whole events in memory.
        trial.restart(&OTHERS);
        trial.wait(4 * ELECTION);
        let mut ask = |at, goal: Goal| {
            let before = trial.cluster.journal().text().len();
            let name = region_name(0).parse().unwrap();
            trial.cluster.seat(at).regions.send_replace([(name, goal)].into());
            trial.wait(Duration::from_millis(6_500));
            trial.cluster.seat(at).regions.send_replace([].into());
            trial.cluster.journal().text().split_off(before)
        };
        let remove = || Goal::Remove(Terms::default());

        let said = ask(relay, remove());
        assert!(said.contains("events of r1 have not reached r2"), "{said}");
        let said = ask(behind, remove());
        assert!(said.contains("`anabranch regions lift r1 --from r3`"), "{said}");
        ask(behind, Goal::Lift(Some(region_name(2).parse().unwrap())));
        let said = ask(relay, remove());
        assert!(said.contains("Changed"), "{said}");
    });
}

/// The successor restarts, and its session with the neighbour comes late. It then hears the lost region's last word as news.
#[test]
fn a_lost_region_does_not_answer_because_a_neighbour_repeats_its_last_word() {
    for_seeds(120..122, |seed| {
        let mut trial = Trial::start_with(seed, 3, |shape| Shape {
            nodes: vec![1, 1, 1],
            shards: None,
            ..shape
        });
        let lost = trial.nodes[0];
        let [successor, _] = OTHERS;
        trial.append_some(lost);
        let remove = || [(region_name(0).parse().unwrap(), Goal::Remove(Terms::default()))].into();
        trial.cluster.seat(successor).regions.send_replace(remove());
        trial.wait(PATIENCE);
        let said = trial.cluster.journal().text();
        assert!(said.contains("r1 answers"), "a region that runs is not removed: {said}");

        trial.stop(&[lost, successor]);
        trial.wait(3 * ELECTION);
        trial.cluster.set_delay(1, 2, Duration::from_millis(400 + 100 * (seed % 2)));
        trial.cluster.restart(successor);
        trial.wait(ELECTION);
        trial.cluster.set_distances();
        trial.wait(5 * ELECTION);
        let said = trial.cluster.journal().text().split_off(said.len());
        assert!(said.contains("Changed") && !said.contains("r1 answers"), "{said}");
    });
}
