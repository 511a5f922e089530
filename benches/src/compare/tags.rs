//! Measures reads by tag and conditional appends, on a short history and on one that is ten times as long.
//!
//! All stores run at once, and take turns. So the two sizes are measured within seconds of each other.
//! A wrong answer of a store fails the case.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use tokio::time::{Instant, sleep};

use super::history::PAYLOAD;
use super::peer::{Decider, Running, Tagged, ready};
use super::{Run, servers};
use crate::cpu::Stopwatch;

/// Number of clients. Each has its own connection and its own courses.
pub const CLIENTS: u64 = 16;
/// Number of events that a course has in the history. No two of them are in one batch.
pub const PER_COURSE: u64 = 10;
/// Number of events in one append of the history.
const BATCH: u64 = 1_000;
/// Number of events in a batch that belong to a course. The others share one tag.
const COURSES_IN_BATCH: u64 = 100;
/// Number of clients that write the history.
const FILLERS: usize = 4;
/// Most calls of one client in a turn.
const CALLS_MAX: u64 = 120;
/// Step from one course of a client to its next. It is a prime above any number of courses, so all are visited.
const STEP: u64 = 2_654_435_761;
/// Time after the last answer that still counts for the server.
const AFTER: Duration = Duration::from_millis(100);

/// Kind of call that is measured.
#[derive(Debug, Clone, Copy)]
pub enum Call {
    /// Read of a course by its tag.
    Read,
    /// Append to that course, unless it has an event after the cursor of the read.
    Append,
    /// Append with a new tag, unless any event has that tag.
    Claim,
}

impl Call {
    /// All kinds, in the order of a round.
    pub const ALL: [Self; 3] = [Self::Read, Self::Append, Self::Claim];
}

/// Cost of one kind of call in one round.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// Number of calls a second.
    pub rate: f64,
    /// CPU microseconds of the server for each call.
    pub server_us: f64,
}

/// Results of one store with one history.
pub struct Costs {
    /// Name of the store.
    pub name: &'static str,
    /// Number of events in the history.
    pub events: u64,
    /// Costs of each round, for each of [`Call::ALL`].
    pub calls: [Vec<Cost>; 3],
}

impl Run<'_> {
    /// Measures the stores that have tags.
    pub async fn tags(&self) -> anyhow::Result<Vec<Costs>> {
        let mut stores = Vec::new();
        for (nth, events) in (0..).zip([self.events, self.events.saturating_mul(10)]) {
            let batches = events.div_ceil(BATCH).next_multiple_of(PER_COURSE);
            for peer in &self.peers {
                let name = peer.name();
                let place = self.place(name).join(nth.to_string());
                let Some(running) = peer.start_with_tags(&place, nth)? else { continue };
                let began = Instant::now();
                let clients = prepare(running.as_ref(), batches).await.context(name)?;
                let costs = Costs { name, events: batches * BATCH, calls: Default::default() };
                eprintln!("  {name} has {} events after {:.0?}", costs.events, began.elapsed());
                stores.push((running, clients, costs));
            }
        }
        for round in 1..=self.rounds {
            for call in Call::ALL {
                for (running, clients, costs) in &mut stores {
                    let what = format!("{round} {call:?}, {}, {} events", costs.name, costs.events);
                    let cost = turn(running.as_ref(), clients, call).await.context(what.clone())?;
                    eprintln!("  {what:<40} {:>7.0} calls/s {:>8.1} µs", cost.rate, cost.server_us);
                    costs.calls[call as usize].push(cost);
                }
            }
        }
        let mut all = Vec::new();
        for (running, _, costs) in stores {
            servers::kill(&running.pids()?).await?;
            all.push(costs);
        }
        self.clear();
        Ok(all)
    }
}

/// Writes the history, and connects the clients.
async fn prepare(running: &dyn Running, batches: u64) -> anyhow::Result<Vec<Client>> {
    ready(running).await?;
    try_join_all((0..FILLERS as u64).map(|first| fill(running, first..batches))).await?;
    let courses = batches / PER_COURSE * COURSES_IN_BATCH / CLIENTS;
    let mut clients = Vec::new();
    for nth in 0..CLIENTS {
        let mut store = running.decider().await?;
        check_refusals(store.as_mut(), nth).await?;
        clients.push(Client { store, nth, courses, visits: 0, claims: 0, read: Vec::new() });
    }
    Ok(clients)
}

/// Writes one client's share of the batches.
async fn fill(running: &dyn Running, batches: Range<u64>) -> anyhow::Result<()> {
    let mut store = running.decider().await?;
    for batch in batches.step_by(FILLERS) {
        let payloads = random(batch, BATCH as usize * PAYLOAD);
        let every = BATCH / COURSES_IN_BATCH;
        let event = |at: u64| Tagged {
            tag: match at % every {
                0 => course(batch / PER_COURSE * COURSES_IN_BATCH + at / every),
                _ => format!("campus:{}", batch % 64),
            },
            payload: payloads.slice(at as usize * PAYLOAD..(at as usize + 1) * PAYLOAD),
        };
        store.append_all((0..BATCH).map(event).collect()).await?;
    }
    Ok(())
}

/// Fails if the store ignores conditions.
async fn check_refusals(store: &mut dyn Decider, nth: u64) -> anyhow::Result<()> {
    let seat = format!("seat:{nth}");
    let (_, cursor) = store.read(&seat).await?;
    let first = store.append_if(tagged(seat.clone(), 0), Some(cursor.clone())).await?;
    let second = store.append_if(tagged(seat, 1), Some(cursor)).await?;
    ensure!(first && !second, "of two appends with one cursor, only the first must pass");
    let claimed = store.append_if(tagged(course(nth), 2), None).await?;
    ensure!(!claimed, "a condition without a cursor missed the events of {}", course(nth));
    Ok(())
}

async fn turn(running: &dyn Running, clients: &mut [Client], call: Call) -> anyhow::Result<Cost> {
    let server = Stopwatch::start(running.pids()?[0].to_string())?;
    let began = Instant::now();
    let calls = try_join_all(clients.iter_mut().map(|client| client.repeat(call))).await?;
    let calls = calls.iter().sum::<u64>() as f64;
    let rate = calls / began.elapsed().as_secs_f64();
    sleep(AFTER).await;
    Ok(Cost { rate, server_us: server.elapsed()?.as_secs_f64() * 1e6 / calls })
}

struct Client {
    store: Box<dyn Decider>,
    nth: u64,
    /// Number of this client's courses.
    courses: u64,
    /// Number of reads so far. One append follows each.
    visits: u64,
    claims: u64,
    /// Tags and cursors of the reads that wait for their append.
    read: Vec<(String, Bytes)>,
}

impl Client {
    /// Makes the calls of one turn, and returns their number.
    async fn repeat(&mut self, call: Call) -> anyhow::Result<u64> {
        let calls = self.courses.min(CALLS_MAX);
        for _ in 0..calls {
            match call {
                Call::Read => self.read().await?,
                Call::Append => {
                    let (tag, cursor) = self.read.pop().context("no course was read")?;
                    self.append(tag, Some(cursor)).await?;
                }
                Call::Claim => {
                    self.claims += 1;
                    self.append(format!("name:{}-{}", self.nth, self.claims), None).await?;
                }
            }
        }
        Ok(calls)
    }

    async fn read(&mut self) -> anyhow::Result<()> {
        // Clients begin far apart, so that none finds in a cache what another has just read.
        let own = (self.visits * STEP + self.nth * self.courses / CLIENTS) % self.courses;
        let tag = course(own * CLIENTS + self.nth);
        let (found, cursor) = self.store.read(&tag).await?;
        let written = PER_COURSE + self.visits / self.courses;
        ensure!(found == written, "{tag} has {written} events, but a read found {found}");
        self.visits += 1;
        self.read.push((tag, cursor));
        Ok(())
    }

    async fn append(&mut self, tag: String, after: Option<Bytes>) -> anyhow::Result<()> {
        let event = tagged(tag.clone(), self.visits + self.claims);
        ensure!(self.store.append_if(event, after).await?, "{tag} was refused without a cause");
        Ok(())
    }
}

fn course(number: u64) -> String {
    format!("course:{number}")
}

fn tagged(tag: String, seed: u64) -> Tagged {
    Tagged { tag, payload: random(seed, PAYLOAD) }
}

fn random(seed: u64, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    SmallRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes.into()
}
