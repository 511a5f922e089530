//! The drill in which any wall clocks leap, in either direction, and a retention policy is raised during a cut.
//!
//! All events are to stay for a day, and all timers wait for one. The drill lasts minutes, so whatever is deleted or fired is early.

use std::time::Duration;

use anabranch_client::{Client, ProducerId, Rule, Scope, event};
use anabranch_workload::unless_unconfirmed;
use anyhow::{Result, ensure};

use super::hands::Action::*;
use super::operator::Operator;
use crate::world::SimClock;

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Categories whose policy keeps a day from the start, or only after it was raised.
const SENSOR: &str = "sensor";
const RAISED: &str = "gauge";
const ALARM: &str = "till-2";
/// Limit of [`RAISED`] at first. It is raised long before any event has this age.
const BRIEF: Duration = Duration::from_secs(90);

impl Operator {
    /// Lets some clocks leap, restarts nodes, and corrects the clocks.
    pub(super) async fn let_clocks_leap(&self) -> Result<usize> {
        let Self { struck, kept, .. } = *self;
        let client = self.client(struck);
        self.keep(&client, SENSOR, DAY).await?;
        self.keep(&client, RAISED, BRIEF).await?;
        for category in [SENSOR, RAISED] {
            let append = async || Ok(client.append(format!("{category}-1"), event("Read")).await?);
            self.persist("measure", append).await?;
        }
        self.persist("schedule", async || schedule(&client, 1).await).await?;

        let wrong = self.wrong_clocks();
        if wrong.len() > 1 || self.nodes.len() < 3 {
            // Its own timers would wait, or get their delays from a wrong clock.
            self.office.close();
        }
        let is_cut = self.chance(0.6);
        self.act(struck, is_cut.then_some(Cut)).await;
        self.keep(&self.client(kept), RAISED, DAY).await?;
        self.pause(16..18).await;
        let is_stopped = self.chance(0.4);
        // If no node that has kept running is heard, only an implausible downtime can be noticed.
        let is_alone = is_stopped && (is_cut || kept == struck);
        let leap = (if is_alone { 40 * DAY } else { 2 * DAY }).as_millis() as i64;
        let sign = if self.chance(0.6) { 1 } else { -1 };
        self.act(struck, is_stopped.then_some(Stop)).await;
        wrong
            .iter()
            .for_each(|it| it.jump(if self.chance(0.9) { sign * leap } else { -sign * leap }));
        self.act(struck, [Start]).await;
        for node in 0..self.nodes.len() {
            self.pause(3..6).await;
            self.act(struck, self.chance(0.7).then_some(Bounce(node))).await;
        }
        self.rest();
        // A region that is cut off does nothing by itself for two minutes after a start.
        self.pause(135..136).await;
        let is_measured = client.append(format!("{SENSOR}-2"), event("Read")).await.is_ok();
        let scheduled = schedule(&client, 2).await.ok().map(|()| self.true_ms());
        wrong.iter().for_each(SimClock::set_right);
        self.act(struck, [Heal]).await;
        self.pause(20..21).await;
        self.check_nothing_is_early(is_measured, scheduled).await?;
        self.confirm_clocks();
        Ok(struck)
    }

    /// Returns the clocks of one node, of the struck region, of all nodes, or of any of them.
    fn wrong_clocks(&self) -> Vec<SimClock> {
        let own = self.nodes.iter().map(|(seat, _)| seat.clock.clone());
        let all = self.seats.iter().map(|seat| seat.clock.clone());
        if self.chance(0.2) {
            own.skip(self.any_node(self.struck)).take(1).collect()
        } else if self.chance(0.3) {
            own.collect()
        } else if self.chance(0.5) {
            all.collect()
        } else {
            all.filter(|_| self.chance(0.5)).collect()
        }
    }

    async fn keep(&self, client: &Client, category: &str, age: Duration) -> Result<()> {
        let rule = Rule::new(None, Some(age.as_millis() as u64))?;
        let set = async || {
            let set = client.set_retention(Scope::Category(category.into()), rule).await;
            Ok(unless_unconfirmed(set)?)
        };
        self.persist("set a policy", set).await
    }

    fn true_ms(&self) -> u64 {
        anabranch_server::env::Clock::unix_ms(&SimClock::new())
    }

    /// Does what the runbook says once all clocks are right.
    fn confirm_clocks(&self) {
        self.seats.iter().for_each(|seat| seat.confirm_clock());
    }

    /// `scheduled` is the true time at which the second timer was accepted, if it was.
    async fn check_nothing_is_early(
        &self,
        is_measured: bool,
        scheduled: Option<u64>,
    ) -> Result<()> {
        let client = self.client(self.struck);
        let read = async |stream: String| {
            self.persist("read", async || Ok(client.read_stream(&stream).collect().await?)).await
        };
        let streams =
            [(SENSOR, 1), (RAISED, 1)].into_iter().chain(is_measured.then_some((SENSOR, 2)));
        for stream in streams.map(|(category, nth)| format!("{category}-{nth}")) {
            let first = read(stream.clone()).await?.first().map(|it| it.revision);
            ensure!(first == Some(0), "an event of {stream} was deleted early");
        }
        ensure!(read(ALARM.into()).await?.is_empty(), "tomorrow's timer has fired");
        let Some(scheduled) = scheduled else { return Ok(()) };
        let listed =
            self.persist("list", async || Ok(client.timers(Some(ALARM), "").await?)).await?;
        let due_ms = listed.timers.iter().find(|it| it.id == "day-2").map(|it| it.due_unix_ms);
        // The append has taken some seconds, and a node that restarts may not know its downtime.
        let earliest_ms = scheduled + (DAY - BRIEF).as_millis() as u64;
        ensure!(due_ms >= Some(earliest_ms), "a timer is due at {due_ms:?}, before {earliest_ms}");
        Ok(())
    }
}

async fn schedule(client: &Client, nth: u8) -> Result<()> {
    let producer = client.producer_with(ProducerId([8 + nth; 16]), 1, 1);
    producer.append(ALARM, event("Rung").schedule_after(format!("day-{nth}"), DAY)).await?;
    Ok(())
}
