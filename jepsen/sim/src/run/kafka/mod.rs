//! Runs with Kafka's clients. Each region has producers, a member of the one group, a reader, and an operator who moves the group.

mod client;
mod compacted;
mod consumers;
mod producers;
mod wire;

use std::time::Duration;

use anabranch_client::event;
use anabranch_history::checks::deletion::ORDERS;
use anabranch_history::checks::kafka::{Table, Told};
use anabranch_workload::{Sites, Wanted};
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::{KAFKA_PORT, region_name};
use crate::feature::Feature;
use crate::world::seeds;
use client::{CREATE_TOPICS, Client, OFFSET_COMMIT, TOPIC_EXISTS};

const GROUP: &str = "billing";
/// Log topics. The first founder is the home of one, and the last founder that of the other.
const TOPICS: [&str; 2] = ["payments", "refunds"];
const PARTITIONS: i32 = 3;
/// Category topic.
const CATEGORY: &str = ORDERS;
const CATEGORY_PARTITIONS: i32 = 8;
/// Stream with one event for each log topic, written when its home has set everything up.
const READY: &str = "ready";
/// Average pause between the operations of a client.
const PAUSE: Duration = Duration::from_millis(300);

/// One client of one region.
struct Actor {
    role: &'static str,
    home: usize,
    regions: usize,
    founders: Vec<usize>,
    /// True if no offsets are committed during the faults. A commit stores the whole group, which would hide a change that was not stored.
    is_quiet: bool,
    /// True if the global order waits for a lost region, so that the category topic stops growing.
    is_held_back: bool,
    kafka: Client,
    native: anabranch_client::Client,
    random: SmallRng,
    shared: Shared,
    stages: watch::Receiver<Stage>,
    pressed: watch::Receiver<bool>,
}

/// Returns the program of the clients of a region. Its tasks read for ever.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, .. } = *setup;
    // These clients do not check leader epochs. So a region that loses events has none of them, and is not a home.
    let lossy = plan.lossy();
    if lossy.contains(&home) {
        return Box::pin(async { Ok(()) });
    }
    let (shared, stages, pressed) =
        (setup.shared.clone(), setup.stages.clone(), setup.pressed.clone());
    let tls = cluster.shape().is_guarded.then(crate::cluster::tls);
    if !plan.lost().contains(&home) {
        shared.lock().reports.told.ends.insert(region_name(home), Table::new());
    }
    let regions = cluster.shape().regions();
    let unfit = &cluster.shape().guests | &lossy;
    let founders: Vec<_> = (0..regions).filter(|at| !unfit.contains(at)).collect();
    let is_held_back = lossy.iter().any(|at| !plan.parked().contains(at));
    // A region that is lost and never removed may keep the home of all streams.
    let must_succeed =
        plan.lost_with_homes().is_empty() || !setup.features.has(Feature::DefaultHome);
    let lost = plan.lost();
    let stands_in =
        !lost.is_empty() && founders.iter().find(|at| !lost.contains(at)) == Some(&home);
    let seats = cluster.seats().filter(|seat| seat.at.0 == home);
    let nodes: Vec<_> = seats.map(|seat| (seat.ip, KAFKA_PORT).into()).collect();
    let sites = cluster.sites(&Default::default());
    let purges = cluster.shape().reference.is_some();
    let actor = move |role| {
        let name = format!("{}.{role}", region_name(home));
        let mut random = seeds::rng(seed, &name);
        let mut kafka = Client::new(
            name.clone(),
            nodes.clone(),
            tls.clone(),
            seeds::rng(random.random(), &name),
        );
        kafka.leaves = lost.contains(&home);
        Actor {
            role,
            home,
            regions,
            founders: founders.clone(),
            is_held_back,
            is_quiet: seed.is_multiple_of(4),
            kafka,
            native: sites.client(Wanted { home, roams: false, seed: random.random() }),
            random,
            shared: shared.clone(),
            stages: stages.clone(),
            pressed: pressed.clone(),
        }
    };
    let run = async move {
        let mut operator = actor("operator");
        let roles = ["producer", "transactor", "appender", "member"];
        let compacts = seed % 2 == 1;
        let due = roles.into_iter().chain(compacts.then_some("keeper")).filter(|_| must_succeed);
        operator.told().stuck.extend(due.map(|role| (region_name(home), role)));
        operator.set_up(compacts, stands_in).await;
        if compacts {
            spawn_local(actor("keeper").keep_keys());
        }
        let [producer, transactor, appender, member] = roles.map(&actor);
        spawn_local(producer.produce());
        spawn_local(transactor.transact());
        spawn_local(appender.append());
        spawn_local(member.consume());
        spawn_local(operator.move_group());
        if purges {
            spawn_local(actor("eraser").erase());
        }
        actor("reader").read().await
    };
    Box::pin(async move {
        spawn_local(run);
        Ok(())
    })
}

fn now() -> Duration {
    turmoil::sim_elapsed().expect("clients run in the simulation")
}

fn partitions(topics: &[&str], count: i32) -> Table<()> {
    topics
        .iter()
        .flat_map(|&topic| (0..count).map(move |at| ((topic.to_owned(), at), ())))
        .collect()
}

fn each<T, U>(table: &Table<T>, item: impl Fn(&T) -> U) -> Table<U> {
    table.iter().map(|(partition, old)| (partition.clone(), item(old))).collect()
}

impl Actor {
    fn told(&self) -> MappedMutexGuard<'_, Told> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.told)
    }

    fn is_healed(&self) -> bool {
        *self.stages.borrow() != Stage::Work
    }

    /// Notes that this client has succeeded after the faults.
    fn rest(&self) {
        let own = (region_name(self.home), self.role);
        self.told().stuck.retain(|client| *client != own);
    }

    async fn pause(&mut self) {
        let pause = if *self.pressed.borrow() { PAUSE / 10 } else { PAUSE };
        sleep(pause.mul_f64(self.random.random_range(0.0..2.0))).await;
    }

    /// Gives the topics, the transactional ids and the group their homes. Returns when this region knows all of them.
    ///
    /// With `stands_in`, it does the part of a region that has left before it was done.
    async fn set_up(&mut self, compacts: bool, stands_in: bool) {
        let homes = [self.founders[0], self.founders[self.founders.len() - 1]];
        let home = self.home;
        for nth in (0..TOPICS.len()).filter(|nth| homes[*nth] == home) {
            self.set_up_topic(nth, compacts).await;
        }
        loop {
            let events = self.native.read_stream(READY).collect().await.unwrap_or_default();
            let is_ready = |topic: &str| events.iter().any(|event| event.kind == topic);
            match TOPICS.iter().position(|topic| !is_ready(topic)) {
                None => return,
                Some(nth) if stands_in && self.is_healed() => {
                    self.set_up_topic(nth, compacts).await
                }
                Some(_) => self.pause().await,
            }
        }
    }

    async fn set_up_topic(&mut self, nth: usize, compacts: bool) {
        let topic =
            (TOPICS[nth].to_owned(), PARTITIONS, -1_i16, Vec::<()>::new(), Vec::<()>::new());
        let created = self.kafka.insist(&CREATE_TOPICS, &(vec![topic], 4_000, 0_i8)).await;
        assert!(matches!(created, Ok(_) | Err(TOPIC_EXISTS)), "create a topic: {created:?}");
        for region in (nth..self.regions).step_by(TOPICS.len()) {
            self.init(Some(producers::transactional_id(region))).await;
        }
        if nth == 1 && compacts {
            self.create_compacted().await;
        }
        if nth == 0 {
            // The category is a topic only once it has an event.
            while !self.append_one(0).await {
                self.pause().await;
            }
            // A late repeat does no harm, because nobody else commits this partition.
            let unused = (CATEGORY.to_owned(), CATEGORY_PARTITIONS - 1);
            let offsets = Table::from([(unused, (0_i64, String::new()))]);
            let commit = (GROUP.to_owned(), -1, String::new(), -1_i64, offsets);
            self.kafka.insist(&OFFSET_COMMIT, &commit).await.expect("a new group takes a commit");
        }
        while self.native.append(READY, event(TOPICS[nth])).await.is_err() {
            self.pause().await;
        }
    }

    /// Asks for planned moves. All regions together do that about every six seconds.
    async fn move_group(mut self) {
        while !self.is_healed() {
            if self.random.random_ratio(1, 20 * self.regions as u32) {
                let to = region_name(*self.founders.choose(&mut self.random).expect("not empty"));
                let moved =
                    event("GroupMoved").payload(format!(r#"{{"region":"{to}","force":false}}"#));
                let _ = self.native.append(format!("$kafka.home-{GROUP}"), moved).await;
            }
            self.pause().await;
        }
    }
}
