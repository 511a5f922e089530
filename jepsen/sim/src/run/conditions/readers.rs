//! Reads and subscriptions by query.

use anabranch_client::{Context, Cursor, Event, EventQuery, From, Order, ReadError};
use anabranch_core::query::{Query, Within};
use anabranch_history::checks::conditions::Reading;
use rand::Rng;
use tokio::time::{Instant, timeout};

use super::{Actor, PAUSE, draw, session};
use crate::cluster::region_name;
use crate::run::READING;
use crate::run::hosts::Stage;

/// Number of queries that each subscriber reads after the faults.
const LAST_READS: usize = 4;

fn is_of_a_client(event: &Event) -> bool {
    !event.kind.starts_with('$')
}

impl Actor {
    fn reading(&self, region: usize, boundary: &(Query, Within), order: Order) -> Reading {
        let (query, within) = boundary.clone();
        let known =
            if order == Order::Regional { session(&self.clients[region]) } else { Context::new() };
        let to = known.clone();
        Reading { region: region_name(region), query, within, known, to, ..Reading::default() }
    }

    /// Reads from a cursor to the end, or a few events only. Returns the next cursor.
    pub(super) async fn read(
        &mut self,
        region: usize,
        boundary: &(Query, Within),
        from: Cursor,
    ) -> Result<Cursor, ReadError> {
        let mut reading = self.reading(region, boundary, from.order);
        reading.from = from.context.clone();
        let limit = if self.random.random_bool(0.1) { self.random.random_range(1..5) } else { 0 };
        let read = self.clients[region].read_query(EventQuery::from(boundary.clone()));
        let read = read.from(From::Cursor(from)).limit(limit).timeout(4 * PAUSE);
        let (events, cursor) = read.collect_with_cursor().await?;
        if limit > 0 && events.len() as u64 == limit {
            reading.to = Context::new();
        }
        reading.to.merge(&cursor.context);
        reading.events = events.into_iter().filter(is_of_a_client).map(|one| one.dot).collect();
        self.decisions().readings.push(reading);
        Ok(cursor)
    }

    /// Reads a query in any direction, once the regions agree. It must show everything up to `end`.
    async fn read_whole(
        &mut self,
        boundary: &(Query, Within),
        end: &Cursor,
    ) -> Result<Reading, ReadError> {
        let mut reading = self.reading(self.home, boundary, end.order);
        let read = self.client().read_query(EventQuery::from(boundary.clone())).order(end.order);
        let events = if self.random.random() {
            read.backwards().collect().await?.into_iter().rev().collect()
        } else {
            read.collect().await?
        };
        reading.to = end.context.clone();
        reading.events = events.into_iter().filter(is_of_a_client).map(|one| one.dot).collect();
        self.decisions().readings.push(reading.clone());
        Ok(reading)
    }

    /// Reads some queries, and at last `boundary`.
    async fn read_last(
        &mut self,
        boundary: &(Query, Within),
        order: Order,
    ) -> Result<Reading, ReadError> {
        let (_, end) = self
            .client()
            .read_all()
            .payloads_required(false)
            .order(order)
            .collect_with_cursor()
            .await?;
        for _ in 0..LAST_READS {
            let other = self.any_boundary();
            self.read_whole(&other, &end).await?;
        }
        self.read_whole(boundary, &end).await
    }

    fn any_boundary(&mut self) -> (Query, Within) {
        let category = draw::category(&mut self.random);
        draw::boundary(&mut self.random, category)
    }

    /// Follows one query through the whole run, and now and then starts again from its cursor.
    pub(super) async fn subscribe(mut self, order: Order) {
        let boundary = self.any_boundary();
        let mut reading = self.reading(self.home, &boundary, order);
        let client = self.client().clone();
        let start = |from| {
            client
                .subscribe_query(EventQuery::from(boundary.clone()))
                .order(order)
                .from(from)
                .start()
        };
        let mut from = From::Start;
        let mut subscription = start(from.clone());
        let mut goal = None;
        loop {
            match timeout(PAUSE, subscription.next_event()).await {
                Ok(Some(Ok(event))) => {
                    reading.events.extend(is_of_a_client(&event).then_some(event.dot));
                }
                // After the faults, a new start would hide a subscription that does not wake.
                Err(_) if self.stage() != Stage::Work || self.random.random_bool(0.95) => {}
                _ => {
                    from = subscription.cursor().map_or(from, From::Cursor);
                    self.pause(PAUSE).await;
                    subscription = start(from.clone());
                }
            }
            if goal.is_none() && self.stage() == Stage::Read {
                let last = self.read_last(&boundary, order).await.unwrap_or_else(|error| {
                    self.shared.lock().unread.push(format!("the {}: {error}", self.name));
                    Reading::default()
                });
                reading.to = last.to;
                goal = Some((last.events, Instant::now() + READING));
            }
            if let Some((due, deadline)) = &goal
                && (due.iter().all(|dot| reading.events.contains(dot))
                    || *deadline < Instant::now())
            {
                break;
            }
        }
        self.decisions().readings.push(reading);
    }
}
