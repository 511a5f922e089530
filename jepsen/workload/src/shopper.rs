//! Shoppers: they change aggregates through the calls that applications use. They also delete them, retire
//! fields, change the conflict policy, redeem vouchers under a condition, and send requests to two regions.
//!
//! They keep no ledger. The logs are checked at the end.

use std::time::Duration;

use anabranch_client::{Client, Condition, EventId, EventQuery, Policy};
use anabranch_history::checks::baskets::{BASKET, CLAIM, SHOPPED, VOUCHER};
use anabranch_history::defined::{LIST, SPARE, board_fields, own_field};
use anabranch_history::said::{LEFT, SOLD};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::{Map, Value as Json, json};
use tokio::time::{Instant, timeout};

use crate::changer::{self, Typist, operation};
use crate::everywhere::Everywhere;
use crate::home::Home;

/// Longest wait for a region. A shopper goes on while other regions cannot be reached.
const PATIENCE: Duration = Duration::from_millis(800);

struct Shopper {
    home: Home,
    clients: Everywhere,
    rng: SmallRng,
    typist: Typist,
}

/// Runs client `nth` of the region until it is told to stop.
pub(crate) async fn run(home: Home, nth: u32) {
    let clients = Everywhere::new(&home, "shopper", nth);
    let rng = home.rng("shopper", nth);
    let mut shopper = Shopper { home, clients, rng, typist: Typist::default() };
    while !shopper.home.stopped() {
        let _ = timeout(2 * PATIENCE, shopper.turn()).await;
        let pause = Duration::from_millis(shopper.rng.random_range(0..300));
        shopper.home.pause(pause).await;
    }
}

impl Shopper {
    fn client(&self) -> Client {
        self.clients.client(self.home.number).clone()
    }

    async fn turn(&mut self) {
        let client = self.client();
        let category = *SHOPPED.choose(&mut self.rng).expect("not empty");
        // New streams take the place of old ones, so that not all events end up deleted.
        let period = self.home.ledger.now().as_secs() / 8;
        let stream = format!("{category}-{}", period + self.rng.random_range(0..2));
        let Ok(shown) = client.aggregate(&stream).get().await else {
            return self.define(category, 1).await;
        };
        match self.rng.random_range(0..50) {
            0 => self.define(category, shown.version + 1).await,
            1 => {
                let policies = [Policy::FirstWriterWins, Policy::LastWriterWins, Policy::KeepAll];
                let policy = policies.choose_weighted(&mut self.rng, weight).expect("not empty");
                drop(client.set_policy(CLAIM, policy, None).await);
            }
            2 => drop(client.delete(&stream).await),
            3..8 => self.redeem(&stream).await,
            _ => {
                let operations = self.draw(&shown.value);
                self.operate(&stream, operations).await;
            }
        }
    }

    /// Declares a version. Every second one retires a field, and each retires those of the other regions.
    async fn define(&self, category: &str, version: u32) {
        let mut fields = board_fields();
        fields[own_field(self.home.number as u32)] = "pn-counter".into();
        if version % 2 == 1 {
            fields[SPARE] = "flag".into();
        }
        let mut json = json!({ "category": category, "version": version, "fields": fields });
        if category == BASKET {
            json["fields"][LEFT] = "bounded-counter".into();
            json["fields"][SOLD] = "pn-counter".into();
        } else {
            json["losers"] = "ignore".into();
        }
        drop(self.client().define_forced(json.to_string()).await);
    }

    /// Returns operations on an aggregate that has this value.
    fn draw(&mut self, shown: &Map<String, Json>) -> Vec<Json> {
        let rng = &mut self.rng;
        let mut operations = changer::draw(rng, self.home.number);
        if rng.random_bool(0.6) {
            let length = shown[LIST].as_array().map_or(0, Vec::len);
            let name = format!("{:x}", rng.random::<u32>());
            operations.push(self.typist.draw(rng, length, &name));
        }
        let by: i64 = rng.random_range(1..=9);
        let change = |field, verb, by| json!({ "field": field, "do": verb, "by": by });
        operations.extend(match rng.random_range(0..8) {
            0 => vec![change(LEFT, "increment", by)],
            1 => vec![change(LEFT, "spread", by)],
            2 | 3 => vec![change(LEFT, "increment", -1 - by / 3), change(SOLD, "increment", by)],
            _ => Vec::new(),
        });
        operations.retain(|one| one["field"].as_str().is_some_and(|name| shown.contains_key(name)));
        operations
    }

    /// Sends operations. Some go to a second region at the same time, which prepares them against its own state.
    async fn operate(&mut self, stream: &str, operations: Vec<Json>) {
        let id = EventId(self.rng.random());
        let there = self.home.elsewhere(&mut self.rng);
        let there = self.rng.random_bool(0.2).then_some(there);
        let operate = |client: &Client| {
            let operate =
                client.aggregate(stream).operate(operations.iter().cloned().map(operation));
            operate.id(id).timeout(PATIENCE)
        };
        let began = Instant::now();
        let retry = async {
            let client = self.clients.client(there?);
            let event = operate(client).event().await.ok()?;
            // Without its age, a region that has forgotten the first attempt would take it for a new request.
            client
                .append(stream, event.id(id))
                .first_sent(began.elapsed())
                .timeout(PATIENCE)
                .await
                .ok()
        };
        let _ = tokio::join!(biased; operate(&self.client()).into_future(), retry);
    }

    /// Counts a voucher, unless an event has its tag.
    async fn redeem(&mut self, stream: &str) {
        let client = self.client();
        let tag = format!("{VOUCHER}{stream}-{}", self.rng.random_range(0..2));
        let increment = operation(json!({ "field": "tally", "do": "increment", "by": 100 }));
        let Ok(event) = client.aggregate(stream).operate([increment]).event().await else { return };
        let event = event.id(EventId(self.rng.random())).tag(&tag);
        let unless = Condition::new(EventQuery::new(&[], &[&tag]));
        drop(client.append(stream, event).condition(unless).regional_checks(true).await);
    }
}

fn weight(policy: &Policy) -> u32 {
    if *policy == Policy::KeepAll { 1 } else { 3 }
}
