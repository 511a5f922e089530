//! Faults beyond the fault model: a majority of a region's disks is lost or rolled back, and the nodes start in any order.
//!
//! The region may stop. But the surviving copy stays whole, and no node that can reach it serves a shorter history.
//! `DISASTER_SEEDS=100..500` runs other seeds.

mod adoption;
mod forks;
mod graves;
mod healing;
mod purged;
mod regions;
mod residency;
mod restores;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::planted::Bug;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::{AppendRequest, ListStreamsRequest, NewEvent};
use anabranch_server::env::{Net, dial};
use anabranch_server::node::Scope;
use anabranch_sim::cluster::{API_PORT, Cluster, NodeAt, Shape};
use anabranch_sim::feature::Features;
use anabranch_sim::journal::Journal;
use anabranch_sim::world::{SimNet, seeds};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

const ELECTION: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Lost,
    RolledBack,
}

struct Trial {
    cluster: Cluster,
    nodes: Vec<NodeAt>,
    random: SmallRng,
    calls: mpsc::UnboundedSender<LocalBoxFuture<'static, ()>>,
    /// Streams with an acknowledged event. Each append has a stream of its own.
    acknowledged: BTreeSet<String>,
}

impl Trial {
    /// Starts the region that is struck, and further regions of one node.
    fn start(seed: u64, regions: usize) -> Self {
        Self::start_with(seed, regions, |shape| shape)
    }

    fn start_with(seed: u64, regions: usize, change: impl FnOnce(Shape) -> Shape) -> Self {
        let mut random = seeds::rng(seed, "disaster");
        let mut nodes = vec![1; regions];
        nodes[0] = *[3, 3, 3, 5].choose(&mut random).unwrap();
        let shape = Shape {
            nodes,
            far: vec![vec![Duration::from_millis(20); regions]; regions],
            shards: random.random_bool(0.2).then_some(2),
            encrypts: random.random_bool(0.2),
            tick: Duration::from_millis(5),
            near: Duration::from_millis(1),
            sync: Duration::from_millis(1),
            is_cramped: seed.is_multiple_of(2),
            ..Shape::draw(1, &Features::bare())
        };
        let mut cluster = Cluster::new(seed, change(shape), false, Journal::new(true)).unwrap();
        let (calls, mut called) = mpsc::unbounded_channel::<LocalBoxFuture<()>>();
        cluster.client_host(0, async move {
            while let Some(call) = called.recv().await {
                call.await;
            }
            Ok(())
        });
        let nodes = cluster.region_nodes(0);
        Self { cluster, nodes, random, calls, acknowledged: BTreeSet::new() }
    }

    fn wait(&mut self, lasts: Duration) {
        let until = self.cluster.elapsed() + lasts;
        while self.cluster.elapsed() < until {
            self.cluster.step().unwrap();
        }
    }

    fn call<T: 'static>(&mut self, call: impl Future<Output = Option<T>> + 'static) -> Option<T> {
        let (answer, mut answered) = oneshot::channel();
        let call = async move { drop(answer.send(timeout(PATIENCE, call).await)) };
        self.calls.send(call.boxed_local()).unwrap();
        loop {
            self.cluster.step().unwrap();
            if let Ok(answer) = answered.try_recv() {
                return answer.ok().flatten();
            }
        }
    }

    fn address(&self, at: NodeAt) -> String {
        format!("{}:{API_PORT}", self.cluster.seat(at).ip)
    }

    fn try_append(&mut self, at: NodeAt) -> bool {
        let stream = format!("pay-{}", self.cluster.elapsed().as_millis());
        let event =
            NewEvent { stream: stream.clone(), r#type: "Paid".into(), ..Default::default() };
        let request = AppendRequest { events: vec![event], ..Default::default() };
        let address = self.address(at);
        self.call(async move {
            connect(&address).append(request).await.inspect_err(|why| println!("{why}")).ok()
        })
        .is_some()
            && self.acknowledged.insert(stream)
    }

    fn append_some(&mut self, at: NodeAt) {
        self.wait(ELECTION);
        for _ in 0..self.random.random_range(1..6) {
            let until = self.cluster.elapsed() + 3 * PATIENCE;
            while !self.try_append(at) {
                assert!(self.cluster.elapsed() < until, "{at} accepts no appends");
                self.wait(Duration::from_millis(200));
            }
        }
    }

    /// Returns the streams that a node shows, or `None` if it refuses.
    fn read(&mut self, at: NodeAt) -> Option<BTreeSet<String>> {
        let address = self.address(at);
        let request = ListStreamsRequest { prefix: "pay-".into(), ..Default::default() };
        let listed =
            self.call(async move { connect(&address).list_streams(request).await.ok() })?;
        Some(listed.into_inner().streams.into_iter().map(|listed| listed.name).collect())
    }

    fn stop(&mut self, nodes: &[NodeAt]) {
        for at in nodes {
            if self.random.random() { self.cluster.kill(*at) } else { self.cluster.power_off(*at) }
        }
    }

    fn restart(&mut self, nodes: &[NodeAt]) {
        self.stop(nodes);
        nodes.iter().for_each(|at| self.cluster.restart(*at));
    }

    /// Writes events, and lets all nodes but the first one forget some or all of them.
    fn strike(&mut self, fates: &[Fate]) {
        self.nodes.shuffle(&mut self.random);
        let nodes = self.nodes.clone();
        self.append_some(nodes[0]);
        let copy = |at: &NodeAt| self.cluster.seat(*at).storage.disk.fork(0);
        let copies: Vec<_> = nodes.iter().map(copy).collect();
        self.set_isolated(true);
        // The copies will hold elections in these terms again.
        for _ in 0..self.random.random_range(0..3) {
            self.restart(&nodes);
            self.append_some(nodes[0]);
        }
        self.append_some(nodes[0]);
        self.wait(Duration::from_secs(2));
        let keeps_running = self.random.random_bool(0.25);
        self.stop(&nodes[usize::from(keeps_running)..]);
        for (at, copy) in nodes.iter().zip(copies).skip(1) {
            let fate = fates.choose(&mut self.random).unwrap();
            self.cluster.journal().note(format!("the disk of {at}: {fate:?}"));
            match fate {
                Fate::Lost => self.cluster.seat(*at).storage.lose(),
                Fate::RolledBack => self.cluster.seat(*at).storage.set_back(&copy),
            }
        }
    }

    /// Starts nodes in any order, with appends in between. In the end, each has been started.
    fn stir(&mut self) {
        let mut order = self.nodes[1..].to_vec();
        for _ in 0..self.random.random_range(0..4) {
            order.push(*self.nodes[1..].choose(&mut self.random).unwrap());
        }
        if !self.cluster.runs(self.nodes[0]) {
            let nth = self.random.random_range(0..=2 * order.len()).min(order.len());
            order.insert(nth, self.nodes[0]);
        }
        for at in order {
            self.restart(&[at]);
            let pause = self.random.random_range(Duration::ZERO..ELECTION);
            self.wait(pause);
            while self.random.random_bool(0.7) && self.try_append(at) {}
        }
        self.wait(2 * ELECTION);
    }

    /// Checks the guarantee after restarts, and returns the recovered survivor. All nodes of its region are down then.
    fn stir_and_recover(&mut self, scope: Scope) -> NodeAt {
        let saved = self.acknowledged.clone();
        self.stir();
        let nodes = self.nodes.clone();
        for at in &nodes {
            let Some(shown) = self.read(*at) else { continue };
            assert!(shown.is_superset(&self.acknowledged), "{at} shows only {shown:?}");
        }
        let survivor = nodes[0];
        self.stop(&nodes);
        self.cluster.restart(survivor);
        self.wait(ELECTION);
        let kept = self.read(survivor).expect("the survivor can be read alone");
        assert!(kept.is_superset(&saved), "the survivor shows only {kept:?}");
        self.acknowledged = kept;

        self.stop(&[survivor]);
        let recovering = Arc::clone(self.cluster.seat(survivor)).recover(scope);
        self.call(recovering.map(Some)).unwrap().unwrap();
        survivor
    }

    fn assert_whole(&mut self, at: NodeAt) {
        let shown = self.read(at).expect("the node serves");
        assert!(shown.is_superset(&self.acknowledged), "{at} shows only {shown:?}");
    }
}

fn connect(address: &str) -> EventsClient<Channel> {
    let net: Arc<dyn Net> = Arc::new(SimNet::default());
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    EventsClient::new(dial(&endpoint, &net, address))
}

fn for_seeds(usual: Range<u64>, trial: impl Fn(u64)) {
    anabranch_sim::bugs::plant(std::env::var("DISASTER_BUG").ok().as_slice()).unwrap();
    let asked = std::env::var("DISASTER_SEEDS").ok().map(|seeds| {
        let (first, end) = seeds.split_once("..").expect("FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    let log = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::ERROR)
        .without_time()
        .with_ansi(false);
    let _logging = tracing::subscriber::set_default(log.with_test_writer().finish());
    // Only the checked build, which has the planted bugs, is fast enough for all seeds.
    let is_soak = cfg!(feature = "planted-bugs");
    let end = if is_soak { usual.end } else { usual.end.min(usual.start + 2) };
    for seed in asked.unwrap_or(usual.start..end) {
        println!("seed {seed}");
        trial(seed);
    }
}

fn check(usual: Range<u64>, fates: &[Fate]) {
    for_seeds(usual, |seed| {
        let mut trial = Trial::start(seed, 1);
        trial.strike(fates);
        let survivor = trial.stir_and_recover(Scope::Installation);
        // The old nodes come back too, although the runbook empties them first.
        trial.restart(&trial.nodes.clone());
        trial.append_some(survivor);
        trial.assert_whole(survivor);
    });
}

#[test]
fn the_last_copy_survives_nodes_with_empty_disks() {
    check(0..4, &[Fate::Lost]);
}

#[test]
fn the_last_copy_survives_nodes_with_older_disks() {
    check(10..18, &[Fate::RolledBack]);
}

#[test]
fn the_last_copy_survives_nodes_of_both_kinds() {
    check(30..34, &[Fate::Lost, Fate::RolledBack]);
}

#[test]
fn an_older_disk_is_not_served_beside_a_survivor_without_a_quorum() {
    // This seed has five nodes.
    for_seeds(47..48, |seed| {
        let mut trial = Trial::start(seed, 1);
        trial.strike(&[Fate::RolledBack]);
        let pair = [trial.nodes[0], trial.nodes[1]];
        trial.restart(&pair);
        trial.wait(2 * ELECTION);
        let shown = trial.read(pair[1]);
        assert!(shown.is_none_or(|shown| shown.is_superset(&trial.acknowledged)));
    });
}

#[test]
fn recovery_keeps_an_event_that_is_newer_than_the_commit_mark() {
    for_seeds(70..72, |seed| {
        let mut trial = Trial::start(seed, 1);
        let nodes = trial.nodes.clone();
        trial.append_some(nodes[0]);
        nodes.iter().for_each(|at| trial.cluster.power_off(*at));
        let recovering = Arc::clone(trial.cluster.seat(nodes[0])).recover(Scope::Installation);
        trial.call(recovering.map(Some)).unwrap().unwrap();
        trial.cluster.restart(nodes[0]);
        trial.append_some(nodes[0]);
        trial.assert_whole(nodes[0]);
    });
}

/// Gives each bug a process, because a planted bug stays.
#[test]
#[cfg_attr(not(feature = "planted-bugs"), ignore = "needs the feature planted-bugs")]
fn every_planted_bug_is_found() {
    for bug in Bug::OF_DISASTERS {
        let mut tests = std::process::Command::new(std::env::current_exe().unwrap());
        let test = if *bug == Bug::ForgivenWithoutQuorum { "deposed" } else { "older_disks" };
        let ran = tests.arg(test).env("DISASTER_BUG", bug.name()).output().unwrap();
        assert!(String::from_utf8_lossy(&ran.stdout).contains("1 failed"), "{bug:?} is not found");
    }
}
