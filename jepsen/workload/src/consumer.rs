//! Consumers: the members of one consumer group, one in each region. They handle the events of the sets, fail,
//! die, and move the group's home. With an odd seed the group is regional.
//!
//! They keep no ledger. The group's records and their own outputs are in the logs, and are checked there.

use std::time::Duration;

use anabranch_client::{Client, Delivery, Group, Member, Outcome, ReadError, event};
use anabranch_history::said::{CONSUMED, DELAY, DELAYED, GROUP, HANDLED};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::home::Home;

/// Time for an event. It is short, so that faults make members late.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longest pause before a retry. A group with lag hands something out within this time.
const STALLED_AFTER: Duration = Duration::from_secs(64);

struct Consumer {
    client: Client,
    group: Group,
    member: Member,
    rng: SmallRng,
}

/// Runs client `nth` of the region until it is told to stop.
pub(crate) async fn run(mut home: Home, nth: u32) {
    let client = home.client("consumer", nth, false);
    let group = client.group(GROUP);
    let mut consumer =
        Consumer { client, member: group.member(), group, rng: home.rng("consumer", nth) };
    let is_regional = home.plan.seed % 2 == 1;
    let mut has_to_create = home.number == 0;
    while !home.stopped() {
        if has_to_create {
            let create = consumer.group.create().category(CONSUMED).regional(is_regional);
            has_to_create = create.timeout(TIMEOUT).attempts(100).await.is_err();
        } else if consumer.rng.random_bool(0.05) {
            let _ = consumer.group.hand_over(home.name()).await;
        } else if consumer.work().await.is_err() || consumer.member.held() > 0 {
            consumer.member = consumer.group.member();
        }
        home.pause(Duration::from_millis(consumer.rng.random_range(50..600))).await;
    }
    // The lag of a regional group includes other regions, whose members may have stopped.
    if !is_regional {
        home.answer(
            0,
            STALLED_AFTER,
            || "a fetch from a group with lag".to_owned(),
            consumer.get_any(),
        )
        .await;
    }
}

impl Consumer {
    /// Fetches once, and handles the events. Sometimes it leaves them unsettled, as if the member had died.
    async fn work(&mut self) -> Result<(), ReadError> {
        let mut settled = Vec::new();
        for delivery in self.member.fetch(3).await? {
            let outcome = match self.rng.random_range(0..20) {
                0 => return Ok(()),
                1 => Outcome::Retry("by chance".to_owned()),
                2 => delivery.retry_after(DELAY, DELAYED),
                3..8 => Outcome::Done,
                _ => self.produce(&delivery).await,
            };
            settled.push((delivery.receipt, outcome));
        }
        if !settled.is_empty() {
            self.member.settle(&settled).await?;
        }
        Ok(())
    }

    /// Appends the output twice at the same time. Only one of the two may be written.
    async fn produce(&self, delivery: &Delivery) -> Outcome {
        let output = || event(HANDLED).payload(delivery.event.dot.to_string());
        // A stream with the same id is in the same shard.
        let stream = delivery.event.stream.replacen(CONSUMED, "handled", 1);
        let append =
            async || self.client.append(&stream, output()).done(delivery).timeout(TIMEOUT).await;
        let (one, other) = tokio::join!(biased; append(), append());
        if one.is_ok() || other.is_ok() {
            Outcome::Done
        } else {
            Outcome::Retry("no output".to_owned())
        }
    }

    /// Waits until the group hands out an event, or has no lag.
    async fn get_any(&self) -> Result<(), ReadError> {
        while self.group.describe(None).await?.lag_events > 0
            && self.member.fetch(1).await?.is_empty()
        {}
        self.member.leave().await
    }
}
