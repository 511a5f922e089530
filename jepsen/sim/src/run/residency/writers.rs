//! Writers of marked payloads. They also try the categories from which their region is excluded.

use std::ops::Range;

use anabranch_client::{AppendError, Appended, Dot, NewEvent, Refusal, Regions, event};
use anabranch_core::event::category;
use anabranch_core::subject::SUBJECT;
use anabranch_history::checks::residency::marks::{self, Medium};
use anabranch_history::checks::residency::{MARKED, NUMBER, Outcome, Sent};
use anabranch_proto::{Message, v1};
use rand::Rng;
use rand::seq::IndexedRandom;

use super::rules::{HOMED, HUB, MOVING, OPEN, PAIR, SOLO, ZONE};
use super::{Actor, PAUSE};
use crate::cluster::region_name;
use crate::run::hosts::Stage;

/// Categories that have no home of their own, and whose rules never change.
const STEADY: [&str; 4] = [PAIR, SOLO, ZONE, OPEN];
const ALL: [&str; 9] = [PAIR, PAIR, SOLO, ZONE, OPEN, HOMED, HOMED, HUB, MOVING];

impl Actor {
    /// Appends and deletes until the faults are over. Then it appends until that succeeds, or its home is lost.
    pub(super) async fn write(mut self) {
        self.custody().busy.insert(self.name.clone());
        while self.stage() == Stage::Work {
            if self.random.random_bool(0.15) {
                self.delete().await;
            } else if let Some(streams) = self.streams(&ALL).await {
                let _ = self.append(&streams).await;
            }
            self.pause(PAUSE).await;
        }
        let own = STEADY.into_iter().find(|category| self.holds(category)).unwrap_or(OPEN);
        while self.stays() {
            let is_done = match self.streams(&[own]).await {
                Some(streams) => match self.append(&streams).await {
                    Ok(()) => true,
                    Err(error) => self.is_home_lost(&error).await,
                },
                None => self.is_rule_barred(own).await,
            };
            if is_done {
                break;
            }
            self.pause(PAUSE).await;
            if self.stage() != Stage::Rest {
                return;
            }
        }
        self.custody().busy.remove(&self.name);
    }

    /// Prepares transactions, and decides them in any region. Some stay in doubt.
    pub(super) async fn transact(mut self) {
        self.custody().busy.insert(self.name.clone());
        while self.stage() == Stage::Work {
            self.pause(3 * PAUSE).await;
            let Some(streams) = self.streams(&STEADY).await else { continue };
            let (numbers, events) = self.mark(&streams);
            let name = format!("marked{}", numbers.start);
            for sent in &mut self.custody().sent[numbers.clone()] {
                sent.transaction = Some(name.clone());
            }
            let prepared = self.client.prepare(&name, events).await;
            self.pause(2 * PAUSE).await;
            let region = self.any_region();
            let decider = self.connect(region);
            let outcome = match (prepared, self.random.random_range(0..6)) {
                (Ok(ticket), 0..4) => match decider.commit(&ticket).await {
                    Ok(()) => Outcome::Committed(writer_of(&ticket)),
                    Err(_) => Outcome::Unknown,
                },
                (Ok(ticket), 4) => {
                    let _ = decider.abort(&ticket).await;
                    Outcome::Refused
                }
                _ => Outcome::Refused,
            };
            self.custody().sent[numbers].iter_mut().for_each(|sent| sent.outcome = outcome.clone());
        }
        self.custody().busy.remove(&self.name);
    }

    fn holds(&self, category: &str) -> bool {
        let here = region_name(self.home);
        self.cast.holders(category).is_none_or(|holders| holders.names().any(|name| name == here))
    }

    /// Draws the streams of an append, mostly those that this region holds. Returns `None` unless their rules are seen.
    async fn streams(&mut self, categories: &[&str]) -> Option<Vec<String>> {
        let tries_all = self.random.random_bool(0.2);
        let fit: Vec<_> = categories.iter().filter(|it| tries_all || self.holds(it)).collect();
        let mut streams = Vec::new();
        // Streams with the same id share a shard.
        let id = self.has_shards.then(|| self.random.random_range(0..2));
        for _ in 0..self.random.random_range(1..=3) {
            let category = fit.choose(&mut self.random)?;
            if !self.sees_rule(category).await {
                // The session may have seen lost events.
                self.client = self.connect(self.home);
                return None;
            }
            let id = id.unwrap_or_else(|| self.random.random_range(0..2));
            streams.push(format!("{category}-{id}"));
        }
        Some(streams)
    }

    /// Makes and records an event for each stream.
    fn mark(&self, streams: &[String]) -> (Range<usize>, Vec<(String, NewEvent)>) {
        let sent = &mut self.custody().sent;
        let numbers = sent.len()..sent.len() + streams.len();
        let mut events = Vec::new();
        for (number, stream) in numbers.clone().zip(streams) {
            let is_encrypted = self.has_subjects && number.is_multiple_of(7);
            let new =
                event(MARKED).metadata(NUMBER, number.to_string()).payload(marks::payload(number));
            events.push((
                stream.clone(),
                if is_encrypted { new.metadata(SUBJECT, "kept") } else { new },
            ));
            sent.push(Sent {
                stream: stream.clone(),
                // A client reads the rule in the first shard, so another one may still lack it.
                holders: self.cast.holders(category(stream)).filter(|_| !self.has_shards),
                is_encrypted,
                may_be_forwarded: streams.iter().any(|it| [HOMED, HUB].contains(&category(it)))
                    || (self.has_default_home && category(stream) == MOVING),
                transaction: None,
                outcome: Outcome::Unknown,
                copies: None,
            });
        }
        (numbers, events)
    }

    /// Appends a marked event to each stream, and sometimes repeats that.
    pub(super) async fn append(&self, streams: &[String]) -> Result<(), AppendError> {
        let (numbers, events) = self.mark(streams);
        let wants_two = numbers.start.is_multiple_of(4);
        let request = || {
            let first = self.client.append(&events[0].0, events[0].1.clone()).timeout(5 * PAUSE);
            let all =
                events[1..].iter().fold(first, |all, (stream, new)| all.and(stream, new.clone()));
            if wants_two { all.acknowledge(Regions(2), 3 * PAUSE) } else { all }
        };
        let result = request().await;
        match &result {
            Ok(appended) => self.acknowledged(numbers.start, appended, wants_two),
            Err(AppendError::RegionsShort { appended, .. }) => {
                self.acknowledged(numbers.start, appended, false)
            }
            Err(error) if error.is_refused() => {
                let is_own = |name| STEADY.contains(&name) && self.holds(name);
                if error.withheld().is_some() && streams.iter().all(|it| is_own(category(it))) {
                    self.complain(error);
                }
                self.custody().sent[numbers.clone()]
                    .iter_mut()
                    .for_each(|sent| sent.outcome = Outcome::Refused);
            }
            Err(_) => {}
        }
        if let Ok(Appended { retry_key, .. }) | Err(AppendError::Unknown { retry_key, .. }) =
            &result
            && numbers.start.is_multiple_of(3)
            && let Ok(appended) = request().retry_of(retry_key.clone()).await
        {
            self.acknowledged(numbers.start, &appended, wants_two);
        }
        result.map(drop)
    }

    /// Returns true if the refusal is due to a lost region that keeps the default home. No append can succeed then.
    async fn is_home_lost(&self, error: &AppendError) -> bool {
        let home = match error.refusal() {
            Some(Refusal::HomeUnreachable { home, .. }) => Some(home.region.to_string()),
            // A home that a rule excludes is not even asked.
            Some(Refusal::NotNow(invalid)) if invalid.field == "home" => self.default_home().await,
            _ => None,
        };
        home.is_some_and(|home| self.is_lost_default_home(&home))
    }

    /// Returns true if a category cannot get its rule, because that excludes the default home, which is lost.
    async fn is_rule_barred(&self, category: &str) -> bool {
        let Some((home, holders)) = self.default_home().await.zip(self.cast.holders(category))
        else {
            return false;
        };
        self.is_lost_default_home(&home) && holders.names().all(|holder| holder != home)
    }

    async fn default_home(&self) -> Option<String> {
        Some(self.client.homes().get("*").await.ok()??.home.region)
    }

    fn is_lost_default_home(&self, home: &str) -> bool {
        self.has_default_home
            && self.cast.lost_with_homes.iter().any(|lost| home == region_name(*lost))
    }

    fn acknowledged(&self, first: usize, appended: &Appended, by_two: bool) {
        let sightings = self.sightings.lock();
        for (number, dot) in (first..).zip(appended.dots()) {
            let writer = dot.origin.region.as_str();
            let others = sightings
                .of(number)
                .filter(|(region, medium)| *medium == Medium::Frames && *region != writer);
            let sent = &mut self.custody().sent[number];
            sent.copies = by_two.then_some(1 + others.count());
            sent.outcome = Outcome::Written(dot);
        }
    }

    /// Deletes a stream, which works from any region. The streams with the number 0 stay.
    async fn delete(&mut self) {
        let category = STEADY[self.random.random_range(0..STEADY.len())];
        let deleted = self.client.delete(format!("{category}-1")).timeout(3 * PAUSE).await;
        if let Err(error) = deleted
            && error.withheld().is_some()
        {
            self.complain(&error);
        }
    }

    fn complain(&self, error: &AppendError) {
        self.custody().errors.push(format!("the {} is refused: {error}", self.name));
    }
}

/// Returns the region that writes a transaction. That is the home of its streams, if they have one.
fn writer_of(ticket: &[u8]) -> String {
    let prepare = v1::Dot::decode(ticket).ok().and_then(|dot| Dot::try_from(dot).ok());
    prepare.expect("a ticket is the dot of its prepare").origin.region.to_string()
}
