//! Deciders, who read a query and then race for it, and operators, who move homes under them.

use std::time::Duration;

use anabranch_client::{
    Append, AppendError, Appended, Client, Cursor, Doubt, HandOver, Order, Refusal, event,
};
use anabranch_core::query::{Condition, Within};
use anabranch_history::checks::conditions::{Attempt, Outcome, Tagged, label};
use anabranch_history::checks::deletion::TRUNCATED;
use futures_util::future::join_all;
use rand::Rng;
use tokio::time::sleep;

use super::draw::{self, SEATS};
use super::{Actor, PAUSE, session};
use crate::cluster::region_name;
use crate::run::hosts::Stage;

/// Size of a payload. It makes compaction pay.
const PAYLOAD_BYTES: usize = 100;
/// Size of a payload in a large append. Nodes read only parts of such a bundle.
const LARGE_BYTES: usize = 4_000;

impl Actor {
    /// Decides until the faults are over. With `must_succeed`, it goes on until one more condition holds.
    pub(super) async fn decide(mut self, must_succeed: bool) {
        self.decisions().busy.insert(self.name.clone());
        let mut earlier = Vec::new();
        while self.stage() == Stage::Work {
            if self.random.random_bool(0.1) {
                self.delete().await;
            }
            self.race(&mut earlier).await;
            self.pause(PAUSE).await;
        }
        while must_succeed && !self.race(&mut earlier).await {
            if self.stage() != Stage::Rest {
                return;
            }
            self.pause(PAUSE).await;
        }
        self.decisions().busy.remove(&self.name);
    }

    /// Sends up to three appends with one condition at nearly the same time. Returns true if it held for one.
    async fn race(&mut self, earlier: &mut Vec<(&'static str, Condition)>) -> bool {
        // An old cursor makes the leader search old segments.
        let (category, condition) = if !earlier.is_empty() && self.random.random_bool(0.15) {
            earlier.swap_remove(self.random.random_range(0..earlier.len()))
        } else {
            let category = draw::category(&mut self.random);
            let Some(condition) = self.condition(category).await else { return false };
            earlier.push((category, condition.clone()));
            (category, condition)
        };
        let mut racers = Vec::new();
        for _ in 0..self.random.random_range(1..=3) {
            let region = if self.random.random_bool(0.6) { self.home } else { self.any_region() };
            let mut events = draw::events(&mut self.random, category, &condition.query);
            if self.has_shards {
                draw::confine(&mut events, &condition.within);
            }
            let condition = self.random.random_bool(0.85).then(|| condition.clone());
            // A racer in another region should arrive while that region imports its rival.
            let steps = if region == self.home { 3 } else { 16 };
            racers.push((
                PAUSE / 60 * self.random.random_range(0..steps),
                region,
                events,
                condition,
            ));
        }
        let actor = &*self;
        let appends = racers.into_iter().map(|(delay, region, events, condition)| async move {
            sleep(delay).await;
            let counts = condition.is_some() && region == actor.home;
            matches!(actor.append(region, events, condition).await, Outcome::Acknowledged(_))
                && counts
        });
        join_all(appends).await.contains(&true)
    }

    /// Draws a condition. Its cursor comes from up to two reads, each in any region.
    async fn condition(&mut self, category: &str) -> Option<Condition> {
        let mut boundary = draw::boundary(&mut self.random, category);
        while self.has_shards && !matches!(boundary.1, Within::Stream(_)) {
            boundary = draw::boundary(&mut self.random, category);
        }
        let order = if self.random.random_bool(0.1) { Order::Global } else { Order::Regional };
        let mut cursor = Cursor::start(order);
        for _ in 0..[0, 1, 1, 1, 2][self.random.random_range(0..5)] {
            let region = if self.random.random_bool(0.7) { self.home } else { self.any_region() };
            cursor = self.read(region, &boundary, cursor).await.ok()?;
        }
        let (query, within) = boundary;
        let strict = self.random.random_bool(if self.may_have_home(category) { 0.4 } else { 0.05 });
        Some(Condition { query, after: cursor.context, within, strict })
    }

    async fn append(
        &self,
        region: usize,
        events: Vec<Tagged>,
        condition: Option<Condition>,
    ) -> Outcome {
        let client = &self.clients[region];
        let number = self.decisions().attempts.len();
        let attempt = Attempt {
            region: region_name(region),
            known: session(client),
            events,
            condition,
            outcome: Outcome::Unknown,
            retry_failed: None,
        };
        self.decisions().attempts.push(attempt.clone());
        let result = request(client, number, &attempt).await;
        let outcome = match &result {
            Ok(appended) => Outcome::Acknowledged(appended.first.clone()),
            Err(error) => outcome(error, self.depends_on_homes(&attempt)),
        };
        self.decisions().attempts[number].outcome = outcome.clone();
        if let Ok(Appended { retry_key, .. }) | Err(AppendError::Unknown { retry_key, .. }) = result
            && number.is_multiple_of(5)
            && let Err(error) = request(client, number, &attempt).retry_of(retry_key).await
        {
            let failed = match error {
                AppendError::Unknown { doubt: Doubt::RefusedLater { refusal }, .. } => {
                    refusal.condition_failed()
                }
                other => other.condition_failed(),
            };
            self.decisions().attempts[number].retry_failed = failed.map(|failed| failed.event);
        }
        outcome
    }

    fn may_have_home(&self, name: &str) -> bool {
        self.homed == "*" || name.starts_with(self.homed)
    }

    /// Returns true if some homes of this run make the append impossible.
    fn depends_on_homes(&self, Attempt { events, condition, .. }: &Attempt) -> bool {
        let mut names: Vec<_> = events.iter().map(|event| &event.stream).collect();
        match condition {
            Some(Condition { strict: true, .. }) => return true,
            // The streams of other workloads have their own homes.
            Some(Condition { within: Within::All, .. }) if self.homed == "*" => return true,
            Some(Condition { within: Within::Category(name) | Within::Stream(name), .. }) => {
                names.push(name);
            }
            _ => {}
        }
        names.iter().any(|name| name.starts_with(self.homed))
    }

    async fn delete(&mut self) {
        let category = draw::category(&mut self.random);
        let stream = draw::stream_to_delete(&mut self.random, category);
        if category == TRUNCATED && self.random.random() {
            let before = self.random.random_range(0..20);
            let _ = self.client().truncate(&stream, before).await;
        } else {
            let _ = self.client().delete(stream).timeout(3 * PAUSE).await;
        }
    }

    /// Declares, moves and ends the home. For a moment, one stream may have another home than its category.
    ///
    /// After the faults, from `healed` on, it only ends a default home. Each region must then show that it writes by itself.
    pub(super) async fn move_homes(mut self, healed: Duration) {
        self.decisions().busy.insert(self.name.clone());
        let classes = self.client().homes();
        let here = region_name(self.home);
        let stray = format!("{SEATS}-s0");
        while self.stage() == Stage::Work {
            self.pause(3 * PAUSE).await;
            if self.homed != SEATS && turmoil::sim_elapsed() >= Some(healed) {
                let _ = classes.end(self.homed, None).await;
                continue;
            }
            match self.random.random_range(0..6 * self.clients.len()) {
                0 => drop(classes.end(self.homed, None).await),
                1..4 => {
                    let _ = classes.hand_over(HandOver::category(self.homed, &here)).await;
                    if self.homed == SEATS {
                        let _ = classes.hand_over(HandOver::stream(&stray, &here)).await;
                    }
                }
                _ => drop(classes.declare(self.homed, &here).await),
            }
        }
        self.decisions().busy.remove(&self.name);
    }
}

fn request(client: &Client, number: usize, Attempt { events, condition, .. }: &Attempt) -> Append {
    let bytes = if events.len() == draw::MANY { LARGE_BYTES } else { PAYLOAD_BYTES };
    let new = |nth: usize| {
        let payload = format!("{:bytes$}", label(number, nth));
        event(&events[nth].kind).tags(&events[nth].tags).payload(payload)
    };
    let first = client.append(&events[0].stream, new(0));
    let mut append =
        (1..events.len()).fold(first, |append, nth| append.and(&events[nth].stream, new(nth)));
    if let Some(condition) = condition {
        append = append.condition(condition.clone().into()).regional_checks(true);
    }
    // Most appends give up early, so that a cut does not stop the races.
    if number.is_multiple_of(4) { append } else { append.timeout(3 * PAUSE) }
}

fn outcome(error: &AppendError, depends_on_homes: bool) -> Outcome {
    if let Some(failed) = error.condition_failed() {
        return Outcome::Failed(failed.event);
    }
    match error.refusal() {
        _ if !error.is_refused() => Outcome::Unknown,
        _ if error.retryable() => Outcome::Refused,
        Some(Refusal::WriteLost(_)) => Outcome::Refused,
        Some(Refusal::NotLoggedIn(_) | Refusal::Forgetful { .. }) => Outcome::Forgetful,
        // The streams of the events, or those of the boundary, have two homes.
        Some(Refusal::Invalid(it))
            if depends_on_homes && ["events.stream", "condition.within"].contains(&&*it.field) =>
        {
            Outcome::Refused
        }
        Some(Refusal::NotNow(_) | Refusal::Withheld(_)) if depends_on_homes => Outcome::Refused,
        _ => Outcome::Rejected(error.to_string()),
    }
}
