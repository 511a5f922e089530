//! The drill in which wall clocks leap ahead. Nothing may be deleted or fired before its true time.

use std::time::Duration;

use anabranch_client::{ProducerId, Rule, Scope, event};
use anyhow::{Result, ensure};

use super::hands::Action::*;
use super::operator::Operator;

const DAY: Duration = Duration::from_secs(24 * 3_600);
const SENSOR: &str = "sensor-1";
const ALARM: &str = "till-2";

impl Operator {
    /// Sets the clock of one node or of all nodes of a region ahead, restarts nodes, and corrects the clocks.
    pub(super) async fn let_clocks_leap(&self) -> Result<usize> {
        let Self { struck, .. } = *self;
        let client = self.client(struck);
        let rule = Rule::new(None, Some(DAY.as_millis() as u64))?;
        let keep =
            async || Ok(client.set_retention(Scope::Category("sensor".into()), rule).await?);
        self.persist("set a policy", keep).await?;
        self.persist("measure", async || Ok(client.append(SENSOR, event("Measured")).await?))
            .await?;
        let schedule = async || {
            let producer = client.producer_with(ProducerId([9; 16]), 1, 1);
            Ok(producer.append(ALARM, event("Rung").schedule_after("tomorrow", DAY)).await?)
        };
        self.persist("schedule", schedule).await?;

        let has_witnesses = self.nodes.len() > 2 && self.chance(0.6);
        let first = self.any_node(struck);
        let wrong = if has_witnesses { &self.nodes[first..=first] } else { &self.nodes[..] };
        if !has_witnesses {
            // Its own timers would be due by the wrong clock.
            self.office.close();
        }
        if self.chance(0.8) {
            self.act(struck, [Cut]).await;
        }
        self.pause(6..8).await;
        let is_stopped = self.chance(0.5);
        // Without a witness, only an implausible downtime can be noticed.
        let leap = if is_stopped && !has_witnesses { 40 * DAY } else { 2 * DAY };
        self.act(struck, is_stopped.then_some(Stop)).await;
        wrong.iter().for_each(|(seat, _)| seat.clock.jump(leap.as_millis() as i64));
        self.act(struck, [Start]).await;
        for node in 0..self.nodes.len() {
            self.pause(3..6).await;
            self.act(struck, self.chance(0.7).then_some(Bounce(node))).await;
        }
        self.rest();
        // A region that is cut off does nothing by itself for two minutes after a start.
        self.pause(135..136).await;
        if !has_witnesses && self.chance(0.5) {
            drop(client.append(SENSOR, event("Measured")).await);
        }
        wrong.iter().for_each(|(seat, _)| seat.clock.set_right());
        self.act(struck, [Heal]).await;

        let client = self.client(struck);
        let read = async |stream| {
            self.persist("read", async || Ok(client.read_stream(stream).collect().await?)).await
        };
        let measured = read(SENSOR).await?;
        ensure!(measured.first().is_some_and(|it| it.revision == 0), "an event was deleted early");
        ensure!(read(ALARM).await?.is_empty(), "tomorrow's timer has fired");
        Ok(struck)
    }
}
