//! Upgrades under faults. The law: no node holds anything of a format that it does not read, and nothing is finalized
//! while a node is old or silent.
//!
//! An old node is today's code that reads no format above the floor. `just upgrade-test` runs a real earlier release.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::{Format, Region};
use anabranch_proto::v1::cluster_client::ClusterClient;
use anabranch_proto::v1::events_client::EventsClient;
use anabranch_proto::v1::{AppendRequest, NewEvent, UpgradeRequest};
use anabranch_server::env::{Net, dial};
use anabranch_server::gateway::regions::Goal;
use anabranch_sim::cluster::{API_PORT, Cluster, NodeAt, Shape, region_name};
use anabranch_sim::feature::Features;
use anabranch_sim::journal::Journal;
use anabranch_sim::world::{SimNet, seeds};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const OLD: Format = Format::FLOOR;
const NEW: Format = Format::NEWEST;
/// Seeds of the run with faults.
const SEEDS: Range<u64> = 1..9;
const SETTLE: Duration = Duration::from_secs(4);
const PATIENCE: Duration = Duration::from_secs(60);
const FIRST: NodeAt = NodeAt(0, 0);
/// The only node of the last region.
const FAR: NodeAt = NodeAt(2, 0);
/// Stream that is written only in a finalized log, so that it stands for a feature of the new format.
const LATE: &str = "late-1";

enum Call {
    Append(NewEvent),
    Finalize,
}

impl Call {
    fn append(stream: &str, kind: &str, payload: &str) -> Self {
        Self::Append(NewEvent {
            stream: stream.into(),
            r#type: kind.into(),
            payload: payload.to_owned().into(),
            ..Default::default()
        })
    }

    async fn make(self, channel: Channel) -> Result<(), Status> {
        match self {
            Self::Append(event) => {
                let request = AppendRequest { events: vec![event], ..Default::default() };
                EventsClient::new(channel).append(request).await.map(drop)
            }
            Self::Finalize => ClusterClient::new(channel)
                .upgrade(UpgradeRequest { finalize: true, strict_checks: true })
                .await
                .map(drop),
        }
    }
}

struct Trial {
    cluster: Cluster,
    nodes: Vec<NodeAt>,
    random: SmallRng,
    calls: mpsc::UnboundedSender<LocalBoxFuture<'static, ()>>,
    acknowledged: Vec<String>,
}

impl Trial {
    fn start(seed: u64, guests: &[usize], reads: impl Fn(NodeAt) -> Format) -> Self {
        println!("seed {seed}");
        let shape = Shape {
            nodes: vec![3, 1, 1],
            guests: guests.iter().copied().collect(),
            shards: seed.is_multiple_of(2).then_some(2),
            encrypts: seed % 4 > 1,
            tick: Duration::from_millis(10),
            near: Duration::from_millis(1),
            far: vec![vec![Duration::from_millis(40); 3]; 3],
            sync: Duration::from_millis(1),
            is_cramped: true,
            ..Shape::draw(1, &Features::bare())
        };
        let mut cluster = Cluster::new(seed, shape, false, Journal::new(true)).unwrap();
        cluster.seats().for_each(|seat| *seat.reads.lock() = reads(seat.at));
        let (calls, mut called) = mpsc::unbounded_channel::<LocalBoxFuture<()>>();
        cluster.client_host(0, async move {
            while let Some(call) = called.recv().await {
                tokio::task::spawn_local(call);
            }
            Ok(())
        });
        let nodes = cluster.seats().map(|seat| seat.at).collect();
        let random = seeds::rng(seed, "upgrade");
        let mut trial = Self { cluster, nodes, random, calls, acknowledged: Vec::new() };
        trial.wait(SETTLE);
        trial
    }

    /// Looks at each shard of a node, if it runs.
    fn look<T>(&self, at: NodeAt, look: impl Fn(&Region) -> T) -> Vec<T> {
        let seat = self.cluster.seat(at);
        seat.with(|node| node.shards().values().map(|shard| shard.state().region(&look)).collect())
            .unwrap_or_default()
    }

    fn all(&self, holds: impl Fn(&Region) -> bool) -> bool {
        self.nodes.iter().all(|at| self.look(*at, &holds).iter().min() == Some(&true))
    }

    fn is_finalized_somewhere(&self) -> bool {
        self.nodes.iter().any(|at| self.look(*at, Region::format).contains(&NEW))
    }

    /// Runs until something is done, and checks the law at every step.
    fn until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.cluster.elapsed() + PATIENCE;
        while !is_done(self) {
            assert!(self.cluster.elapsed() < deadline, "waited in vain until {what}");
            self.cluster.step().unwrap();
            for at in &self.nodes {
                let reads = *self.cluster.seat(*at).reads.lock();
                for (format, has_late) in
                    self.look(*at, |log| (log.format(), log.stream(LATE).is_some()))
                {
                    assert!(
                        format <= reads && (format == NEW || !has_late),
                        "law: {at} holds too much"
                    );
                }
            }
        }
    }

    fn wait(&mut self, lasts: Duration) {
        let end = self.cluster.elapsed() + lasts;
        self.until("the time has passed", |trial| trial.cluster.elapsed() >= end);
    }

    fn send(&self, at: NodeAt, call: Call) -> oneshot::Receiver<Result<(), Status>> {
        let address = format!("{}:{API_PORT}", self.cluster.seat(at).ip);
        let (answer, answered) = oneshot::channel();
        let call = async move {
            let net: Arc<dyn Net> = Arc::new(SimNet::default());
            let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
            // A simulated host whose node has exited does not refuse connections.
            let endpoint = endpoint.connect_timeout(SETTLE);
            let _ = answer.send(call.make(dial(&endpoint, &net, &address)).await);
        };
        self.calls.send(call.boxed_local()).unwrap();
        answered
    }

    fn call(&mut self, at: NodeAt, call: Call) -> Result<(), Status> {
        let mut answered = self.send(at, call);
        self.until("a call is answered", |_| !answered.is_empty());
        answered.try_recv().unwrap()
    }

    fn refuses(&mut self, at: NodeAt, call: Call, naming: &str) {
        let refusal = self.call(at, call).expect_err("law: the call must be refused");
        assert!(refusal.message().contains(naming), "{refusal} does not name {naming}");
    }

    fn append(&mut self) {
        let at = *self.nodes.choose(&mut self.random).unwrap();
        let stream = format!("shop-{}", self.cluster.elapsed().as_millis());
        if self.call(at, Call::append(&stream, "Sold", "{}")).is_ok() {
            self.acknowledged.push(stream);
        }
    }

    fn restart(&mut self, at: NodeAt, reads: Format) {
        if self.random.random() {
            self.cluster.kill(at)
        } else {
            self.cluster.power_off(at)
        }
        *self.cluster.seat(at).reads.lock() = reads;
        self.cluster.restart(at);
    }

    fn stops(&mut self, at: NodeAt, saying: &str) {
        self.until(saying, |trial| {
            trial.cluster.seat(at).ended().is_some_and(|why| why.contains(saying))
        });
    }

    /// Lets an operator in the first region bring the last one to a goal.
    fn change_far(&mut self, goal: Goal) {
        let region: anabranch_core::RegionName = region_name(FAR.0).parse().unwrap();
        let seats: Vec<_> = self.cluster.seats().take(3).cloned().collect();
        for seat in &seats {
            seat.regions.send_replace([(region.clone(), goal.clone())].into());
        }
        self.until("the region has changed", |_| {
            seats.iter().any(|seat| seat.reached.lock().get(&region) == Some(&goal))
        });
    }
}

fn named(NodeAt(region, node): NodeAt) -> String {
    format!("node {} of {}", node + 1, region_name(region))
}

#[test]
fn an_upgrade_is_finalized_under_faults() {
    for seed in SEEDS {
        let mut trial = Trial::start(seed, &[], |_| OLD);
        let mut order = trial.nodes.clone();
        order.shuffle(&mut trial.random);
        let last = order.pop().unwrap();
        for at in &order {
            trial.restart(*at, NEW);
            trial.append();
        }
        trial.wait(2 * SETTLE);
        trial.refuses(order[1], Call::Finalize, &named(last));
        trial.restart(last, NEW);
        let silent = NodeAt(0, trial.random.random_range(1..3));
        trial.cluster.kill(silent);
        trial.wait(2 * SETTLE);
        trial.refuses(FIRST, Call::Finalize, &named(silent));
        trial.restart(silent, NEW);
        trial.wait(SETTLE);
        assert!(!trial.is_finalized_somewhere());

        // The call is cut off half-way, and two nodes go back just too late.
        drop(trial.send(FIRST, Call::Finalize));
        trial.until("one log is finalized", Trial::is_finalized_somewhere);
        trial.restart(FAR, OLD);
        for at in trial.cluster.region_nodes(0) {
            trial.restart(at, if at == silent { OLD } else { NEW });
        }
        trial.stops(silent, "is finalized at format");
        trial.wait(2 * SETTLE);
        trial.call(NodeAt(1, 0), Call::append(LATE, "Written", "{}")).unwrap();
        (0..5).for_each(|_| trial.append());
        trial.wait(SETTLE);

        trial.restart(silent, NEW);
        trial.restart(FAR, NEW);
        assert!(!trial.acknowledged.is_empty());
        trial.acknowledged.push(LATE.into());
        for stream in trial.acknowledged.clone() {
            let holds = |log: &Region| log.stream(&stream).is_some();
            trial.until(&stream, |trial| {
                trial.nodes.iter().all(|at| trial.look(*at, holds).contains(&true))
            });
        }
    }
}

#[test]
fn a_new_installation_is_finalized_without_an_event_unless_a_node_is_old() {
    assert!(Trial::start(2, &[], |_| NEW).all(|log| log.format() == NEW && log.position() == 0));
    for old in [NodeAt(0, 2), FAR] {
        assert!(
            Trial::start(1, &[], |at| if at == old { OLD } else { NEW })
                .all(|log| log.format() == OLD)
        );
    }
}

#[test]
fn a_region_that_joins_takes_the_format_of_the_members() {
    for format in [OLD, NEW] {
        let mut trial = Trial::start(1, &[FAR.0], |at| if at == FAR { NEW } else { format });
        trial.change_far(Goal::Join(trial.cluster.gossip_of(FAR.0)));
        assert!(trial.all(|log| log.format() == format));
    }
}

#[test]
fn a_parked_region_counts_and_a_sealed_one_does_not() {
    let mut trial = Trial::start(1, &[], |at| if at == FAR { OLD } else { NEW });
    trial.cluster.kill(FAR);
    trial.change_far(Goal::Suspend(Default::default()));
    trial.refuses(FIRST, Call::Finalize, &format!("region {} does not answer", region_name(FAR.0)));
    trial.change_far(Goal::Remove(Default::default()));
    trial.call(FIRST, Call::Finalize).unwrap();
    trial.call(NodeAt(1, 0), Call::append(LATE, "Written", "{}")).unwrap();
}

#[test]
fn a_node_stops_at_an_entry_that_it_does_not_understand() {
    let mut trial = Trial::start(1, &[], |_| NEW);
    trial.cluster.seat(FAR).with(|node| {
        let raft = node.shards().values().next().unwrap().raft();
        drop(raft.propose_in(raft.status().term, Bytes::from_static(&[200])));
    });
    trial.stops(FAR, "does not understand entry");
}

/// A bug stays for the rest of its process, so each one gets a process of its own.
#[cfg(feature = "planted-bugs")]
#[test]
fn planted_bugs_are_found() {
    const BUG: &str = "UPGRADE_BUG";
    if let Ok(bug) = std::env::var(BUG) {
        anabranch_sim::bugs::plant(&[bug]).unwrap();
        return an_upgrade_is_finalized_under_faults();
    }
    for bug in anabranch_core::planted::Bug::OF_UPGRADES {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["planted_bugs_are_found", "--nocapture"]).env(BUG, bug.name());
        let said = child.output().unwrap().stderr;
        assert!(String::from_utf8_lossy(&said).contains("law: "), "{bug:?} was not found");
    }
}
