//! Runs with clients that set no option. In each region, one pays and retries in other regions, one sells seats, one writes
//! invoices as a member of a group, and two read the payments. The readers and the group move between regions.
//! Two more claim names under `first-writer-wins`, and project the owners.

use std::time::Duration;

use anabranch_client::{
    Append, AppendError, Client, EventId, Expect, From, Member, Message, Order, Policy, ProducerId,
    ReadError, Refusal, event,
};
use anabranch_history::checks::defaults::{BILLED, CLAIMS, PAID, Payments, SEATS};
use anabranch_workload::{Sites, Wanted};
use futures_util::future::join;
use parking_lot::{MappedMutexGuard, MutexGuard};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::hosts::{Shared, Stage};
use super::workloads::{Program, Setup};
use crate::cluster::region_name;
use crate::feature::Feature;
use crate::world::seeds;

/// Average pause between the operations of a client.
const PAUSE: Duration = Duration::from_millis(400);
/// Longest wait for a region.
const PATIENCE: Duration = Duration::from_millis(1_500);
const GROUP: &str = "charging";

/// One client of one region.
struct Actor {
    name: String,
    home: usize,
    /// A client for each region. They share no session.
    clients: Vec<Client>,
    random: SmallRng,
    shared: Shared,
    stages: watch::Receiver<Stage>,
}

/// A row of an outbox.
#[derive(Clone)]
struct Payment {
    stream: String,
    id: EventId,
    text: String,
    made: Instant,
}

/// Returns the program of the clients of a region.
pub(super) fn clients(setup: &Setup<'_>) -> Program {
    let Setup { cluster, features, home, seed, .. } = *setup;
    let (shared, stages) = (setup.shared.clone(), setup.stages.clone());
    let sites = cluster.sites(&Default::default());
    // An id is enough only while its event is on the node's disk.
    let gives_age = features.has(Feature::Archive);
    let actor = move |role: &str| {
        let name = format!("{role}-of-{}", region_name(home));
        let mut random = seeds::rng(seed, &name);
        let client = |home| sites.client(Wanted { home, roams: false, seed: random.random() });
        let clients = (0..sites.regions().len()).map(client).collect();
        Actor { name, home, clients, random, shared: shared.clone(), stages: stages.clone() }
    };
    Box::pin(async move {
        spawn_local(actor("payer").pay(gives_age));
        spawn_local(actor("seller").sell());
        spawn_local(actor("biller").bill());
        spawn_local(actor("claimer").claim());
        spawn_local(actor("projector").project());
        join(
            actor("regional-reader").read(Order::Regional),
            actor("global-reader").read(Order::Global),
        )
        .await;
        Ok(())
    })
}

impl Actor {
    fn payments(&self) -> MappedMutexGuard<'_, Payments> {
        MutexGuard::map(self.shared.lock(), |shared| &mut shared.reports.payments)
    }

    /// Pauses. Returns false once the faults are over, and the client then counts as rested.
    async fn works_on(&mut self) -> bool {
        self.payments().busy.insert(self.name.clone());
        sleep(PAUSE.mul_f64(self.random.random_range(0.0..2.0))).await;
        let works = *self.stages.borrow() == Stage::Work;
        if !works {
            self.payments().busy.remove(&self.name);
        }
        works
    }

    fn any_client(&mut self) -> Client {
        self.clients.choose(&mut self.random).expect("there are regions").clone()
    }

    async fn pay(mut self, gives_age: bool) {
        let here = self.clients[self.home].clone();
        let mut outbox: Vec<Payment> = Vec::new();
        let mut count = 0;
        while self.works_on().await {
            count += 1;
            let new = Payment {
                stream: format!("{PAID}-{}", self.random.random_range(0..4)),
                id: EventId(self.random.random()),
                text: format!("payment {count} of {}", self.name),
                made: Instant::now(),
            };
            let there = self.any_client();
            let batch = |client: &Client, rows: &[Payment]| {
                let append = with_ids(client, rows);
                if gives_age {
                    append.first_sent(rows[0].made.elapsed() + PATIENCE)
                } else {
                    append
                }
            };
            let (rows, one, other) = match self.random.random_range(0..4) {
                0 => {
                    let producer = ProducerId(self.random.random());
                    let [one, other] = [&here, &there].map(|client| {
                        let paid = event("Paid").payload(new.text.clone());
                        client
                            .producer_with(producer, 1, 1)
                            .append(&new.stream, paid)
                            .first_sent(PATIENCE)
                    });
                    (vec![new], one, other)
                }
                // The relay has lost its progress: it sends old rows again, in another batch.
                1 if !outbox.is_empty() => {
                    let start = self.random.random_range(0..outbox.len());
                    let mut rows = Vec::from_iter(outbox[start..].iter().take(2).cloned());
                    let old = batch(&there, &rows[..1]);
                    rows.push(new.clone());
                    outbox.push(new);
                    let all = batch(&here, &rows);
                    (rows, all, old)
                }
                _ => {
                    let rows = vec![new.clone()];
                    outbox.push(new);
                    let (one, other) = (batch(&here, &rows), batch(&there, &rows));
                    (rows, one, other)
                }
            };
            let send = |append: Append| append.timeout(PATIENCE).into_future();
            if join(send(one), send(other)).await.0.is_ok() {
                self.payments().acknowledged.extend(rows.into_iter().map(|row| row.text));
            }
        }
    }

    /// Tries to sell the same seats as the other regions, at about the same time.
    async fn sell(mut self) {
        let client = self.clients[self.home].clone();
        let began = Instant::now();
        while self.works_on().await {
            let seat = format!("{SEATS}-{}", began.elapsed().as_secs());
            let sold =
                client.append(seat, event("Sold")).expect(Expect::NoStream).timeout(PATIENCE).await;
            self.payments().refused_sales +=
                u64::from(matches!(sold, Err(AppendError::Refused(Refusal::NotNow(_)))));
        }
    }

    /// Claims the same names as the other regions, at about the same time.
    async fn claim(mut self) {
        let client = self.clients[self.home].clone();
        let began = Instant::now();
        let mut has_policy = self.home != 0;
        while self.works_on().await {
            if !has_policy {
                let set = client.set_policy(CLAIMS, &Policy::FirstWriterWins, None);
                has_policy = matches!(timeout(2 * PATIENCE, set).await, Ok(Ok(_)));
                continue;
            }
            // Without the policy, a claim is refused.
            let name = format!("{CLAIMS}-{}", began.elapsed().as_secs());
            let claim = client.append(name, event("Claimed").payload(self.name.clone()));
            let _ = claim.expect(Expect::NoStream).timeout(PATIENCE).await;
        }
    }

    /// Subscribes as a projection does.
    async fn project(self) {
        let mut from = From::Start;
        loop {
            let claims = self.clients[self.home].subscribe_category(CLAIMS).without_losers(true);
            let mut claims = claims.from(from.clone()).start();
            while let Some(Ok(message)) = claims.next().await {
                if let Message::Event(claim) = message {
                    let owner = String::from_utf8_lossy(&claim.payload).into_owned();
                    let row = (claim.stream, owner);
                    self.payments().tables.entry(self.name.clone()).or_default().push(row);
                }
            }
            from = claims.cursor().map_or(from, From::Cursor);
            sleep(PATIENCE).await;
        }
    }

    async fn bill(mut self) {
        let client = self.clients[self.home].clone();
        let group = client.group(GROUP);
        let mut member = group.member();
        let mut has_to_create = self.home == 0;
        while self.works_on().await {
            if has_to_create {
                let create = group.create().category(PAID).timeout(2 * PATIENCE).attempts(100);
                has_to_create = create.await.is_err();
            } else if self.random.random_bool(0.05) {
                let _ = timeout(PATIENCE, group.hand_over(&region_name(self.home))).await;
            } else if !matches!(
                timeout(4 * PATIENCE, invoice(&client, &member)).await,
                Ok(Ok(true))
            ) {
                member = group.member();
            }
        }
    }

    /// Reads the payments in pages, each from any region. In the end, it reads all regions to their ends.
    async fn read(mut self, order: Order) {
        let mut from = From::Start;
        self.payments().readers.entry(self.name.clone()).or_default().is_global =
            order == Order::Global;
        while *self.stages.borrow() != Stage::Read {
            let (client, limit) = (self.any_client(), self.random.random_range(1..12));
            self.page(&client, order, &mut from, limit).await;
            sleep(PAUSE.mul_f64(self.random.random_range(0.0..2.0))).await;
        }
        let mut is_complete = true;
        for client in self.clients.clone() {
            is_complete &= self.page(&client, order, &mut from, 100_000).await;
        }
        self.payments().readers.entry(self.name.clone()).or_default().is_complete = is_complete;
    }

    /// Returns true if the region has answered.
    async fn page(&mut self, client: &Client, order: Order, from: &mut From, limit: u64) -> bool {
        // Nodes send all events as whole bundles, and those of a category one by one.
        let read = if self.home.is_multiple_of(2) {
            client.read_category(PAID)
        } else {
            client.read_all().payloads_required(false)
        };
        let limit = if self.home.is_multiple_of(2) { limit } else { 20 * limit };
        let page = read.order(order).from(from.clone()).limit(limit).collect_with_cursor();
        let Ok(Ok((events, cursor))) = timeout(4 * PATIENCE, page).await else { return false };
        *from = From::Cursor(cursor);
        let paid = events.iter().filter(|one| anabranch_core::event::category(&one.stream) == PAID);
        let texts = paid.map(|one| String::from_utf8_lossy(&one.payload).into_owned());
        self.payments().readers.entry(self.name.clone()).or_default().payments.extend(texts);
        true
    }
}

fn with_ids(client: &Client, rows: &[Payment]) -> Append {
    let paid = |row: &Payment| event("Paid").id(row.id).payload(row.text.clone());
    let append = client.append(&rows[0].stream, paid(&rows[0]));
    rows[1..].iter().fold(append, |append, row| append.and(&row.stream, paid(row)))
}

/// Fetches once, and writes an invoice for each payment. Returns true if the member holds nothing afterwards.
async fn invoice(client: &Client, member: &Member) -> Result<bool, ReadError> {
    for delivery in member.fetch(8).await? {
        let stream = delivery.event.stream.replacen(PAID, BILLED, 1);
        let billed = event("Charged").payload(delivery.event.payload.clone());
        if client.append(stream, billed).done(&delivery).timeout(PATIENCE).await.is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}
