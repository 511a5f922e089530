//! Runs with shards. Each region has writers, a banker at streams with a home, a member of the one group, and readers of
//! both orders that go on from their cursors in any region.

mod rules;

use std::time::Duration;

use anabranch_client::{
    AppendError, Appended, Client, Event, Expect, Filter, From, HandOver, Order, ReadError, Stamp,
    event,
};
use anabranch_core::event::category;
use anabranch_history::checks::shards::{CARTS, End, INVOICES, Lived, Outcome, Seen, Slice};
use anabranch_workload::{Sites, Wanted};
use futures_util::future::join_all;
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::{SimSites, region_name};
use crate::world::seeds;

const DEFINITION: &str = r#"{"category":"cart","version":1,"fields":{"added":"pn-counter"},"on":{"Added":["added += 1"]}}"#;
const GROUP: &str = "billing";
/// Category with a home.
const ACCOUNTS: &str = "account";
/// Stream that gets an event once all regions have confirmed that home.
const READY: &str = "ready";
const CART_STREAMS: u32 = 30;
const ACCOUNT_STREAMS: u32 = 6;
/// Average pause between the operations of a client.
const PAUSE: Duration = Duration::from_millis(400);

/// One client of one region.
struct Actor {
    role: &'static str,
    home: usize,
    shards: u16,
    sites: SimSites,
    client: Client,
    random: SmallRng,
    shared: Shared,
    stages: watch::Receiver<Stage>,
    pressed: watch::Receiver<bool>,
    appends: u64,
    /// Stamp of its last event.
    last: Stamp,
}

/// Returns the program of the clients of a region. Its tasks read for ever.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, plan, home, seed, .. } = *setup;
    if !plan.lossy().is_empty() {
        // These clients cannot tell which events a region has taken with it. The ordinary clients can.
        return Box::pin(async { Ok(()) });
    }
    let (shared, stages, pressed) =
        (setup.shared.clone(), setup.stages.clone(), setup.pressed.clone());
    if !plan.lost().contains(&home) {
        let unread = Err("no read has ended".to_owned());
        shared.lock().reports.lived.ends.insert(region_name(home), unread);
    }
    let sets_up = (0..).find(|at| !cluster.shape().guests.contains(at)) == Some(home);
    let sites = cluster.sites(&Default::default());
    let shards = cluster.shape().shards.unwrap_or(1);
    let actor = move |role| {
        let mut random = seeds::rng(seed, &format!("{role} of {home}"));
        let client = sites.client(Wanted { home, roams: role == "roamer", seed: random.random() });
        let (sites, shared, stages) = (sites.clone(), shared.clone(), stages.clone());
        Actor {
            role,
            home,
            shards,
            sites,
            client,
            random,
            shared,
            stages,
            pressed: pressed.clone(),
            appends: 0,
            last: Stamp::ZERO,
        }
    };
    Box::pin(async move {
        if sets_up {
            spawn_local(actor("founder").set_up());
        }
        spawn_local(actor("writer").write());
        spawn_local(actor("roamer").write());
        spawn_local(actor("banker").bank());
        spawn_local(actor("operator").change_rules());
        spawn_local(actor("member").consume());
        spawn_local(actor("global subscriber").subscribe(Order::Global));
        spawn_local(actor("regional subscriber").subscribe(Order::Regional));
        spawn_local(actor("global pager").page(Order::Global));
        spawn_local(actor("regional pager").page(Order::Regional));
        spawn_local(actor("closer").close());
        Ok(())
    })
}

fn seen(event: &Event) -> Seen {
    let is_ours = [CARTS, INVOICES, ACCOUNTS].contains(&category(&event.stream));
    Seen {
        dot: event.dot.clone(),
        category: category(&event.stream).to_owned(),
        label: if is_ours {
            String::from_utf8_lossy(&event.payload).into_owned()
        } else {
            String::new()
        },
        stamp: event.stamp,
        position: event.global_position(),
    }
}

impl Actor {
    fn lived(&self) -> MappedMutexGuard<'_, Lived> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.lived)
    }

    /// Makes a pause. Returns false once the faults are over.
    async fn goes_on(&mut self) -> bool {
        let pause = if *self.pressed.borrow() { PAUSE / 10 } else { PAUSE };
        sleep(pause.mul_f64(self.random.random_range(0.0..2.0))).await;
        *self.stages.borrow() == Stage::Work
    }

    async fn set_up(mut self) {
        let client = self.client.clone();
        let create = || {
            client
                .group(GROUP)
                .create()
                .category(CARTS)
                .timeout(Duration::from_secs(2))
                .attempts(100)
        };
        while client.define(DEFINITION).await.is_err() || create().await.is_err() {
            self.goes_on().await;
        }
        let classes = client.homes();
        while self.goes_on().await {
            if classes.declare(ACCOUNTS, region_name(self.home)).await.is_ok()
                && classes.await_all(ACCOUNTS, PAUSE).await.is_ok_and(|missing| missing.is_empty())
                && client.append(READY, event("Ready")).await.is_ok()
            {
                return;
            }
        }
    }

    async fn append(&mut self, stream: &str, expected: Expect) -> Result<Appended, AppendError> {
        self.appends += 1;
        let label = format!("{}-{}-{}", self.role, self.home, self.appends);
        self.lived().writes.insert(label.clone(), Outcome::Unknown);
        let append = self.client.append(stream, event("Added").payload(label.clone()));
        let result = append.expect(expected).regional_checks(true).await;
        let outcome = match &result {
            Ok(appended) => Outcome::Acknowledged {
                dot: appended.first.clone(),
                after: std::mem::replace(&mut self.last, appended.stamp),
            },
            Err(error) if error.refusal().is_some() => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        self.lived().writes.insert(label, outcome);
        result
    }

    /// Appends to two streams without a pause, so that the second event could overtake its cause.
    async fn write(mut self) {
        while self.goes_on().await {
            let [one, other] =
                [(); 2].map(|()| format!("{CARTS}-{}", self.random.random_range(0..CART_STREAMS)));
            let Ok(first) = self.append(&one, Expect::Any).await else { continue };
            let _ = self.append(&other, Expect::Any).await;
            let since = self.client.read_category(CARTS).from(From::Time(first.stamp.unix_ms()));
            if self.random.random_bool(0.3)
                && let Ok(events) = since.collect().await
            {
                let is_there = events.iter().any(|event| event.dot == first.first);
                self.lived().looks.push((first.first, is_there));
            }
        }
    }

    /// Appends with expected revisions, and sometimes fetches the home.
    async fn bank(mut self) {
        let mut is_ready = false;
        while self.goes_on().await {
            if !is_ready {
                is_ready = self
                    .client
                    .read_stream(READY)
                    .collect()
                    .await
                    .is_ok_and(|events| !events.is_empty());
                continue;
            }
            let stream = format!("{ACCOUNTS}-{}", self.random.random_range(0..ACCOUNT_STREAMS));
            if self.random.random_bool(0.05) {
                let _ = self
                    .client
                    .homes()
                    .hand_over(HandOver::category(ACCOUNTS, region_name(self.home)))
                    .await;
            } else if let Ok(newest) =
                self.client.read_stream(&stream).backwards().limit(1).collect().await
            {
                let last = newest.first().map(|event| event.revision);
                if self
                    .append(&stream, last.map_or(Expect::NoStream, Expect::Revision))
                    .await
                    .is_ok()
                {
                    self.lived().revisions.push((stream, last.map_or(0, |last| last + 1)));
                }
            }
        }
    }

    /// Writes one output for each event, into the stream with the same id.
    async fn consume(mut self) {
        let group = self.client.group(GROUP);
        while self.goes_on().await {
            if self.random.random_bool(0.02) {
                let _ = group.hand_over(&region_name(self.home)).await;
            }
            let member = group.member();
            let credits = [1, 3, 20][self.random.random_range(0..3)];
            let deliveries = member.fetch(credits).await.unwrap_or_default();
            let handle = |delivery: &anabranch_client::Delivery| {
                let output = event("Billed").payload(delivery.event.payload.clone());
                self.client
                    .append(delivery.event.stream.replace(CARTS, INVOICES), output)
                    .done(delivery)
                    .into_future()
            };
            // Only one of two outputs may be written.
            join_all(deliveries.iter().chain(deliveries.first()).map(handle)).await;
            let _ = member.leave().await;
        }
    }

    fn note(&self, event: &Event) {
        if category(&event.stream) != CARTS {
            return;
        }
        self.lived()
            .readers
            .entry((region_name(self.home), self.role))
            .or_default()
            .push(seen(event));
    }

    async fn subscribe(mut self, order: Order) {
        let mut from = From::Start;
        loop {
            // A read of all events takes another way through the node than a read of a category.
            let subscribe = if order == Order::Global || self.home.is_multiple_of(2) {
                self.client.subscribe_all().with_copies()
            } else {
                self.client.subscribe_category(CARTS)
            };
            let mut subscription = subscribe.order(order).from(from.clone()).start();
            while let Some(Ok(event)) = subscription.next_event().await {
                self.note(&event);
            }
            from = subscription.cursor().map_or(from, From::Cursor);
            self.goes_on().await;
        }
    }

    /// Reads a few events at a time, and during the faults each time in another region.
    async fn page(mut self, order: Order) {
        let regions = 0..self.sites.regions().len();
        let clients: Vec<_> = regions
            .clone()
            .map(|home| {
                self.sites.client(Wanted { home, roams: false, seed: self.random.random() })
            })
            .collect();
        let mut from = From::Start;
        loop {
            let (region, limit) = if self.goes_on().await {
                (self.random.random_range(regions.clone()), self.random.random_range(1..30))
            } else {
                (self.home, 1_000)
            };
            let read = if order == Order::Global {
                clients[region].read_all().with_copies()
            } else {
                clients[region].read_category(CARTS)
            };
            let mut events =
                read.order(order).from(from.clone()).limit(limit).timeout(5 * PAUSE).events();
            while let Some(Ok(event)) = events.next().await {
                self.note(&event);
            }
            from = events.cursor().map_or(from, From::Cursor);
        }
    }

    /// Reads the region again and again, because an append with an unknown outcome may be written late.
    async fn close(mut self) -> turmoil::Result {
        self.stages.wait_for(|stage| *stage == Stage::Read).await?;
        loop {
            let end = self.end().await.map_err(|error| error.to_string());
            if let Some(known) = self.lived().ends.get_mut(&region_name(self.home)) {
                *known = end;
            }
            sleep(5 * PAUSE).await;
        }
    }

    async fn end(&mut self) -> Result<End, ReadError> {
        let client = &self.client;
        let global = || client.read_all().with_copies().order(Order::Global);
        let mut end = End { held: client.status().await?.position, ..End::default() };
        for event in global().with_sources().collect().await? {
            end.order.push(seen(&event));
            end.places.extend(event.source.map(|source| source.place));
        }
        let all = client.read_all().with_copies().collect().await?;
        for shard in 0..self.shards {
            end.rules
                .push(rules::in_force(all.iter().filter(|one| one.dot.origin.shard.0 == shard)));
        }
        for nth in 0..8 {
            let is_backwards = nth % 2 == 1;
            let (category, read) = match nth / 2 {
                0 => (
                    Some(ACCOUNTS),
                    client.read_category(ACCOUNTS).with_copies().order(Order::Global),
                ),
                1 => (Some(INVOICES), global().filter(Filter::new().types(["Billed"]))),
                _ => (None, global()),
            };
            let from = self.random.random_range(0..=end.held);
            let limit = self.random.random_range(1..200);
            let read = read.from(From::Position(from)).limit(limit as u64);
            let events = if is_backwards { read.backwards() } else { read }.collect().await?;
            end.slices.push(Slice {
                from,
                is_backwards,
                limit,
                category,
                events: events.iter().map(seen).collect(),
            });
        }
        let mut carts = client.query(CARTS).limit(7).all();
        while let Some(cart) = carts.next().await {
            end.counted += cart?.field("added")?.as_u64().unwrap_or_default();
        }
        let mut conflicts = client.conflicts().order(Order::Global).limit(7);
        loop {
            let page = conflicts.page().await?;
            end.conflicts.extend(page.conflicts.iter().map(|conflict| conflict.id.to_string()));
            let breaches = page.conflicts.iter().filter(|conflict| conflict.is_breach());
            end.breaches.extend(breaches.map(|breach| breach.id.to_string()));
            if !page.more {
                break;
            }
            conflicts = conflicts.after(page.cursor);
        }
        let policies = client.policies("", Order::Global).await?;
        end.conflicts_counted = policies.counts.iter().map(|count| count.conflicts).sum();
        let group = client.group(GROUP).describe(None).await?;
        end.undone = group.lag_events + group.summary.map_or(0, |summary| summary.parked);
        Ok(end)
    }
}
