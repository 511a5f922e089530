//! One region among three lacks events that the others have purged.

mod archive;
mod payloads;

use anabranch_core::ShardId;
use anabranch_core::retention::DELETED;
use anabranch_core::subject::SUBJECT;
use anabranch_log::disk::MemoryDisk;
use anabranch_proto::convert::refusal_of;
use anabranch_proto::v1::refusal::Reason;
use anabranch_server::gateway::regions::{Goal, Terms};
use anabranch_server::shard::Shard;
use anabranch_sim::cluster::region_name;

use super::regions::OTHERS;
use super::*;

impl Trial {
    /// Starts three regions that all purge. Returns copies of the disks of the first one.
    pub(super) fn purging(seed: u64) -> (Self, Vec<MemoryDisk>) {
        Self::purging_with(seed, false)
    }

    fn purging_with(seed: u64, archives: bool) -> (Self, Vec<MemoryDisk>) {
        let mut trial = Self::start_with(seed, 3, |shape| Shape {
            nodes: vec![3, 1, 1],
            reference: Some(3),
            shards: None,
            forgets: true,
            is_cramped: true,
            archives,
            ..shape
        });
        trial.append_some(trial.nodes[0]);
        trial.wait(Duration::from_secs(1));
        let copies = trial.nodes.iter().map(|at| trial.cluster.seat(*at).storage.disk.fork(0));
        let copies = copies.collect();
        (trial, copies)
    }

    pub(super) fn shows(&self, at: NodeAt, holds: impl Fn(&Shard) -> bool) -> bool {
        self.cluster.seat(at).with(|node| holds(&node.shards()[&ShardId(0)])).unwrap_or(false)
    }

    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let until = self.cluster.elapsed() + Duration::from_secs(60);
        while !holds(self) {
            assert!(self.cluster.elapsed() < until, "never happens: {what}");
            self.cluster.step().unwrap();
        }
    }

    /// Stores an event. A deletion need not reach a second region.
    pub(super) fn append_event(&mut self, at: NodeAt, event: NewEvent) {
        let address = self.address(at);
        let request = AppendRequest { events: vec![event], ..Default::default() };
        let append = async move { Some(connect(&address).append(request).await) };
        if let Err(status) = self.call(append).unwrap() {
            let reason = refusal_of(&status).and_then(|refusal| refusal.reason);
            assert!(matches!(reason, Some(Reason::RegionsShort(_))), "{status}");
        }
    }

    /// Writes an event of a subject, and deleted events until the other regions have purged some.
    pub(super) fn purge_after_writes(&mut self, at: NodeAt) {
        let event = |stream: &str, kind: &str, bytes| NewEvent {
            stream: stream.into(),
            r#type: kind.into(),
            payload: vec![1; bytes].into(),
            ..Default::default()
        };
        let metadata = [(SUBJECT.into(), "ada".into())].into();
        self.append_event(at, NewEvent { metadata, ..event("user-1", "Named", 9) });
        let has_purged = |shard: &Shard| !shard.state().store().purged().is_empty();
        for _ in 0..60 {
            (0..20).for_each(|_| self.append_event(at, event("cart-1", "Added", 1_000)));
            self.append_event(at, event("cart-1", DELETED, 0));
            self.wait(Duration::from_millis(500));
            if OTHERS.iter().all(|at| self.shows(*at, has_purged)) {
                return;
            }
        }
        panic!("nothing is purged");
    }

    fn roll_back(&mut self, copies: &[MemoryDisk]) {
        self.stop(&self.nodes.clone());
        for (at, copy) in self.nodes.iter().zip(copies) {
            self.cluster.seat(*at).storage.set_back(copy);
            self.cluster.restart(*at);
        }
    }

    fn ask(&self, goal: Goal) {
        let goal = (region_name(0).parse().unwrap(), goal);
        self.cluster.seat(OTHERS[0]).regions.send_replace([goal].into());
    }

    /// Renews the first region, and checks that all nodes hold the same events and keys, also after a crash.
    fn assert_returns(&mut self) {
        let nodes = self.nodes.clone();
        let is_new = |shard: &Shard| {
            let life = shard.state().region(|region| region.origin().cloned());
            life.is_some_and(|life| life.incarnation.is_of_guest())
                && shard.state().region(|region| region.is_member())
        };
        self.ask(Goal::Rebuild(Terms { lose_payloads: true, ..Terms::default() }));
        self.until("the renewal", |trial| nodes.iter().all(|at| trial.shows(*at, is_new)));
        self.restart(&nodes);
        self.append_some(nodes[0]);
        let all = [&nodes[..], &OTHERS].concat();
        self.until("one global order", |trial| {
            let order = trial
                .cluster
                .seat(OTHERS[0])
                .with(|node| node.shards()[&ShardId(0)].state().order());
            let agrees = |shard: &Shard| {
                let own = shard.state().order();
                own.cut == shard.state().frontier() && Some(own) == order
            };
            all.iter().all(|at| trial.shows(*at, agrees))
        });
        for at in all {
            self.assert_whole(at);
            let has_key =
                |shard: &Shard| shard.state().keys().unwrap().erasures_of("user-1") == Some(0);
            assert!(self.shows(at, has_key), "{at} lacks the key");
            assert_eq!(self.cluster.seat(at).deaths(), [""; 0], "{at}");
        }
    }

    fn assert_keeps_its_log(&mut self) {
        let says_why =
            |shard: &Shard| shard.trouble().is_some_and(|why| why.contains("holds events of r1"));
        self.until("the reason is shown", |trial| {
            trial.nodes.iter().any(|at| trial.shows(*at, says_why))
        });
        self.wait(ELECTION);
        self.assert_whole(self.nodes[0]);
        assert!(!self.try_append(self.nodes[0]));
    }
}

#[test]
fn all_nodes_begin_from_the_snapshot_although_they_crash_during_it() {
    for_seeds(0..6, |seed| {
        let (mut trial, mut copies) = Trial::purging(seed);
        let mut nodes = trial.nodes.clone();
        trial.purge_after_writes(nodes[0]);
        if seed % 2 == 1 {
            copies.fill_with(|| MemoryDisk::new(seed));
        }
        trial.roll_back(&copies);
        let adopts = |shard: &Shard| {
            let index = shard.state().applied().borrow().index;
            let last = shard.read_applied(index, 1);
            last.iter().flatten().any(|entry| anabranch_core::Command::is_adopt(&entry.payload))
        };
        trial.until("a chunk is applied", |trial| nodes.iter().any(|at| trial.shows(*at, adopts)));
        let pause = trial.random.random_range(0..200);
        trial.wait(Duration::from_millis(pause));
        nodes.shuffle(&mut trial.random);
        nodes.truncate(trial.random.random_range(1..=3));
        trial.restart(&nodes);
        trial.assert_returns();
    });
}

#[test]
fn the_only_holder_of_events_passes_them_on_before_it_takes_a_snapshot() {
    for_seeds(10..11, |seed| {
        let (mut trial, copies) = Trial::purging(seed);
        trial.purge_after_writes(OTHERS[0]);
        trial.set_isolated(true);
        trial.roll_back(&copies);
        trial.append_some(trial.nodes[0]);
        trial.set_isolated(false);
        trial.assert_returns();
    });
}

#[test]
fn a_fork_within_purged_events_is_not_overwritten() {
    for_seeds(20..21, |seed| {
        let (mut trial, copies) = Trial::purging(seed);
        trial.purge_after_writes(trial.nodes[0]);
        trial.set_isolated(true);
        trial.roll_back(&copies);
        (0..2).for_each(|_| trial.append_some(trial.nodes[0]));
        trial.set_isolated(false);
        trial.assert_keeps_its_log();
    });
}

#[test]
fn a_region_that_cannot_read_up_to_its_seal_stops_writing() {
    for_seeds(30..31, |seed| {
        let (mut trial, _) = Trial::purging(seed);
        trial.set_isolated(true);
        trial.append_some(trial.nodes[0]);
        trial.ask(Goal::Remove(Terms::default()));
        trial.purge_after_writes(OTHERS[0]);
        trial.set_isolated(false);
        trial.assert_keeps_its_log();
    });
}
