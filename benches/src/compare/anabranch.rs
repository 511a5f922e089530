//! Anabranch itself, through its own client. A batch is one append to one stream, without expectations and
//! event ids. Replay and subscription use regional order.

use std::path::Path;

use anabranch_client::{
    AppendError, Client, Condition, EventQuery, From, Message, NewEvent, Order, Outcome,
    Subscription, event,
};
use anabranch_core::Cursor;
use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use bytes::Bytes;

use super::peer::{Decider, JOBS, LAG_STREAM, Member, Pair, Peer, Running, Subscriber, Tagged};
use crate::catch_up::{Regions, Sites};
use crate::replay;
use crate::target::Target;
use crate::writers::Writer;

/// First port. The ports for the API, Raft and gossip are 100 apart.
const FIRST_PORT: u16 = 19_100;
/// Stream of the events with tags.
const TAGGED: &str = "school-1";

/// Region of Anabranch.
pub struct Anabranch {
    /// Number of nodes.
    pub nodes: u16,
}

#[async_trait]
impl Peer for Anabranch {
    fn name(&self) -> &'static str {
        if self.nodes == 1 { "Anabranch" } else { "Anabranch ×3" }
    }
    fn nodes(&self) -> u16 {
        self.nodes
    }
    fn missing(&self) -> Option<String> {
        None
    }
    async fn start(&self, folder: &Path) -> anyhow::Result<Box<dyn Running>> {
        Ok(Box::new(Region(Target::start_at(1, self.nodes, folder, FIRST_PORT)?)))
    }
    fn start_with_tags(&self, folder: &Path, nth: u16) -> anyhow::Result<Option<Box<dyn Running>>> {
        if self.nodes > 1 {
            return Ok(None);
        }
        Ok(Some(Box::new(Region(Target::start_at(1, 1, folder, FIRST_PORT + nth)?))))
    }
    fn pairs(&self) -> Vec<Box<dyn Pair>> {
        if self.nodes == 1 { vec![Box::new(TwoRegions)] } else { Vec::new() }
    }
}

/// Two regions of one node each.
struct TwoRegions;

impl Pair for TwoRegions {
    fn name(&self) -> &'static str {
        "Anabranch"
    }
    fn start(&self, folder: &Path) -> anyhow::Result<Box<dyn Sites>> {
        Ok(Box::new(Regions::start(2, folder, FIRST_PORT)?))
    }
}

struct Region(Target);

#[async_trait]
impl Running for Region {
    fn pids(&self) -> anyhow::Result<Vec<u32>> {
        self.0.pids()
    }
    async fn writer(&self) -> anyhow::Result<Box<dyn Writer>> {
        Ok(Box::new(self.0.client(0)?))
    }
    async fn replay(&self) -> anyhow::Result<u64> {
        replay::read(&self.0, Order::Regional).await
    }
    async fn create_group(&self, name: &str) -> anyhow::Result<()> {
        self.0.client(0)?.group(name).create().category(JOBS).await?;
        Ok(())
    }
    async fn member(&self, group: &str) -> anyhow::Result<Box<dyn Member>> {
        Ok(Box::new(self.0.client(0)?.group(group).member()))
    }
    async fn subscriber(&self) -> anyhow::Result<Box<dyn Subscriber>> {
        let client: Client = self.0.client(0)?;
        let category = LAG_STREAM.split('-').next().unwrap_or_default();
        let subscribe = client.subscribe_category(category).order(Order::Regional).from(From::End);
        let mut subscription = subscribe.start();
        loop {
            let message = subscription.next().await.context("the subscription ended")??;
            if matches!(message, Message::CaughtUp) {
                return Ok(Box::new(Subscribed(subscription)));
            }
        }
    }
    async fn leader(&self) -> anyhow::Result<usize> {
        let status = self.0.client(0)?.status().await?;
        let leader = usize::try_from(status.leader)?;
        leader.checked_sub(1).context("no node is the leader")
    }
    async fn decider(&self) -> anyhow::Result<Box<dyn Decider>> {
        Ok(Box::new(self.0.client(0)?))
    }
}

#[async_trait]
impl Decider for Client {
    async fn append_all(&mut self, events: Vec<Tagged>) -> anyhow::Result<()> {
        Self::append(self, TAGGED, events.into_iter().map(new_event).collect::<Vec<_>>()).await?;
        Ok(())
    }
    async fn read(&mut self, tag: &str) -> anyhow::Result<(u64, Bytes)> {
        let read = self.read_query(EventQuery::new(&[], &[tag]));
        let (events, cursor) = read.collect_with_cursor().await?;
        Ok((events.len() as u64, cursor.encode()))
    }
    async fn append_if(&mut self, event: Tagged, after: Option<Bytes>) -> anyhow::Result<bool> {
        let mut condition = Condition::new(EventQuery::new(&[], &[&event.tag]));
        if let Some(cursor) = after {
            condition = condition.after(Cursor::decode(cursor)?);
        }
        match Self::append(self, TAGGED, new_event(event)).condition(condition).await {
            Ok(_) => Ok(true),
            Err(AppendError::Refused(refusal)) if refusal.condition_failed().is_some() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

fn new_event(Tagged { tag, payload }: Tagged) -> NewEvent {
    event("Measured").tag(tag).payload(payload)
}

#[async_trait]
impl Member for anabranch_client::Member {
    async fn fetch(&mut self, most: usize) -> anyhow::Result<Vec<Bytes>> {
        Ok(Self::fetch(self, most).await?.into_iter().map(|one| one.receipt).collect())
    }
    async fn settle(&mut self, receipts: Vec<Bytes>) -> anyhow::Result<()> {
        let done: Vec<_> = receipts.into_iter().map(|receipt| (receipt, Outcome::Done)).collect();
        let refused = Self::settle(self, &done).await?;
        ensure!(refused.is_empty(), "{refused:?}");
        Ok(())
    }
}

struct Subscribed(Subscription);

#[async_trait]
impl Subscriber for Subscribed {
    async fn next(&mut self) -> anyhow::Result<Bytes> {
        loop {
            let message = self.0.next().await.context("the subscription ended")??;
            if let Message::Event(event) = message {
                return Ok(event.payload);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::append::writers;
    use super::super::peer::ready;
    use super::*;
    use crate::target::scratch;
    use crate::writers::{Load, write_by};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn appended_events_reach_subscribers_and_replays() -> anyhow::Result<()> {
        let folder = scratch(None)?;
        let target = Target::here_at(1, 1, folder.path().join("nodes"), TEST_PORT).await?;
        let region = Region(target);
        ready(&region).await?;
        let before = region.replay().await?;
        let mut subscriber = region.subscriber().await?;
        let mut writer = region.writer().await?;
        let payloads = vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")];
        writer.append("other-1", payloads.clone()).await?;
        writer.append(LAG_STREAM, payloads).await?;
        assert_eq!([subscriber.next().await?, subscriber.next().await?], ["a", "b"]);
        assert_eq!(region.replay().await?, before + 4);
        assert_eq!(region.leader().await?, 0);

        let within = Duration::from_secs(60);
        let load = Load { batch: 10, clients: 2, payload: 16, within, at_most: 6 };
        let written = write_by(writers(&region, 2).await?, load).await?;
        assert_eq!(written.events, 6 * 10);
        assert_eq!(region.replay().await?, before + 4 + written.events);
        region.0.end().await;
        Ok(())
    }

    /// First port of this test. Other tests of this package use the usual ports.
    const TEST_PORT: u16 = 19_800;
}
