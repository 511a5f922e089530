//! Readers that run while logs are purged. Subscribers stay in their region, and see events before a purge. Pagers go
//! from region to region, so slowly that their cursors lie in purged history.

use std::time::Duration;

use anabranch_client::{Client, Code, Cursor, From, Order, ReadError};
use anabranch_history::checks::deletion::{FEW, TRUNCATED};
use anabranch_history::checks::purging::Journey;
use anabranch_history::evidence::Part;
use anabranch_workload::{Sites, Wanted};
use futures_util::future::join_all;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::region_name;
use crate::nemesis::Kind;
use crate::run::hosts::{Shared, Stage};
use crate::run::workloads::{Program, Setup};
use crate::world::seeds;

/// Longest pause of a pager, and the longest wait for a page during the faults.
const PAUSE: Duration = Duration::from_secs(3);
/// Time after which a subscriber begins again from its cursor.
const STAY: Duration = Duration::from_secs(6);
/// Longest wait for the last read.
const LAST_WAIT: Duration = Duration::from_secs(20);

struct Reader {
    journey: Journey,
    cursor: Cursor,
    is_pager: bool,
    /// True if a fault damages a log, so that reads may fail.
    meets_damage: bool,
    clients: Vec<Client>,
    random: SmallRng,
    shared: Shared,
}

/// Returns the program of the readers of a region. They avoid regions that will be lost, with which a cursor is lost too.
pub(in crate::run) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    let lost = plan.unsafe_for_cursors();
    let safe: Vec<_> = (0..cluster.shape().regions()).filter(|at| !lost.contains(at)).collect();
    let is_founder = !cluster.shape().guests.contains(&home);
    let meets_damage = plan.active().any(|(_, fault)| fault.what.kind() == Kind::RottenBit);
    let reader = move |(is_pager, order)| {
        let role = if is_pager { "pager" } else { "subscriber" };
        let name = format!("the {order:?} {role} of {}", region_name(home));
        let mut random = seeds::rng(seed, &name);
        let part = match random.random_range(0..4) {
            0 if is_pager => Part::Category(FEW.to_owned()),
            1 if is_pager => Part::Prefix(TRUNCATED.to_owned()),
            _ => Part::All,
        };
        let regions = safe.iter().filter(|at| is_pager || **at == home);
        let client = |&home| sites.client(Wanted { home, roams: false, seed: random.random() });
        // A guest takes over the regional order of another region.
        let region = (!is_pager && is_founder).then(|| region_name(home));
        Reader {
            journey: Journey { name, region, order, part, events: Vec::new() },
            cursor: Cursor::start(order),
            is_pager,
            meets_damage,
            clients: regions.map(client).collect(),
            random,
            shared: shared.clone(),
        }
    };
    Box::pin(async move {
        let kinds = [Order::Regional, Order::Global].map(|order| [(false, order), (true, order)]);
        let readers = kinds.into_iter().flatten().map(reader);
        let readers = readers.filter(|reader| !reader.clients.is_empty());
        join_all(readers.map(|reader| reader.run(stages.clone()))).await;
        Ok(())
    })
}

impl Reader {
    async fn run(mut self, stages: watch::Receiver<Stage>) {
        while *stages.borrow() != Stage::Read {
            let limit = self.random.random_range(1..12);
            let ended =
                if self.is_pager { self.page(limit, PAUSE).await } else { self.subscribe().await };
            if self.is_pager || ended.is_err() {
                sleep(PAUSE.mul_f64(self.random.random())).await;
            }
            match ended {
                Ok(()) | Err(ReadError::Unavailable { .. } | ReadError::NotCaughtUp { .. }) => {}
                Err(ReadError::Refused { code: Code::DataLoss, .. }) if self.meets_damage => {}
                Err(error) => self.report(&error),
            }
        }
        match self.page(u64::MAX, LAST_WAIT).await {
            Ok(()) => self.shared.lock().reports.readings.journeys.push(self.journey),
            Err(error) => self.report(&error),
        }
    }

    fn report(&self, error: &ReadError) {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let words =
            format!("{} at {now:?}, after {}: {error}", self.journey.name, self.cursor.context);
        self.shared.lock().reports.readings.errors.push(words);
    }

    async fn page(&mut self, limit: u64, wait: Duration) -> Result<(), ReadError> {
        let client = self.clients.choose(&mut self.random).expect("not empty");
        let read = anabranch_workload::probes::read_part(client, &self.journey.part)
            .from(From::Cursor(self.cursor.clone()));
        let mut events = read.limit(limit).timeout(wait).events();
        while let Some(event) = events.next().await {
            self.journey.events.push(event?);
            self.keep(events.cursor());
        }
        self.keep(events.cursor());
        Ok(())
    }

    async fn subscribe(&mut self) -> Result<(), ReadError> {
        let from = From::Cursor(self.cursor.clone());
        let mut subscription = self.clients[0].subscribe_all().with_copies().from(from).start();
        let until = Instant::now() + STAY;
        while let Ok(Some(event)) = timeout_at(until, subscription.next_event()).await {
            self.journey.events.push(event?);
            self.keep(subscription.cursor());
        }
        Ok(())
    }

    fn keep(&mut self, cursor: Option<Cursor>) {
        let Some(cursor) = cursor else { return };
        if self.random.random_ratio(1, 10) {
            self.shared.lock().cursors.push(cursor.clone());
        }
        self.cursor = cursor;
    }
}
