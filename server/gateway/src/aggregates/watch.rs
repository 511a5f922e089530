//! Sends an aggregate after each change. A watcher sleeps until its stream, or a rule that it depends on, gets an event.

use anabranch_core::Context;
use anabranch_core::event::category;
use anabranch_proto::convert::refusal_status;
use anabranch_proto::v1;
use anabranch_views::moved::Moved;
use anabranch_views::pace::Pace;
use futures_util::{Stream, stream};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use super::reading::Reading;
use super::{WATCH_EVERY, refused};
use crate::Gateway;

pub(super) struct Watch {
    gateway: Gateway,
    reading: Reading,
    causes: Moved<()>,
    /// Events that this node held when the last of the causes came.
    caused_by: Context,
    /// True if the aggregate cannot change without a further cause. A new definition or finality may take a while.
    is_at_rest: bool,
    /// Progress of all aggregates, while this one is not at rest.
    moved: Option<watch::Receiver<Option<u64>>>,
    pace: Pace,
    told: Option<v1::Aggregate>,
}

impl Watch {
    pub(super) fn of(gateway: Gateway, reading: Reading) -> Self {
        Self {
            causes: reading.shard.aggregates().causes_of(&reading.stream),
            caused_by: reading.shard.state().frontier(),
            is_at_rest: false,
            moved: None,
            pace: Pace::new(WATCH_EVERY),
            told: None,
            gateway,
            reading,
        }
    }

    /// Returns the answers. An error is the last one.
    pub(super) fn answers(self) -> impl Stream<Item = Result<v1::Aggregate, Status>> {
        stream::unfold(Some(self), async |watch| {
            let mut watch = watch?;
            let ended = watch.gateway.clone().ended();
            let answer = tokio::select! {
                biased;
                status = ended => Err(status),
                answer = watch.next() => answer,
            };
            let goes_on = answer.is_ok();
            Some((answer, goes_on.then_some(watch)))
        })
    }

    async fn next(&mut self) -> Result<v1::Aggregate, Status> {
        loop {
            if self.told.is_some() {
                self.sleep().await;
            }
            let now = self.look().await;
            let now = self.gateway.check_not_sealed().map_err(refusal_status).and(now)?;
            if !self.told.as_ref().is_some_and(|told| is_same(told, &now)) {
                self.told = Some(now.clone());
                return Ok(now);
            }
        }
    }

    async fn look(&mut self) -> Result<v1::Aggregate, Status> {
        let Reading { shard, stream, session, within, .. } = &self.reading;
        self.moved.iter_mut().for_each(watch::Receiver::mark_unchanged);
        if self.causes.has_changed() {
            self.causes.mark_seen();
            self.caused_by = shard.state().frontier();
        }
        // Before the read, because a new definition can take over at any moment.
        let (aggregates, deadline) = (shard.aggregates(), Instant::now() + *within);
        aggregates.await_served(category(stream), session, deadline).await.map_err(refused)?;
        let is_building = aggregates.is_building(category(stream));
        let now = self.reading.get_with_room().await?;
        let has_causes = |cut| Context::try_from(cut).is_ok_and(|cut| cut.covers(&self.caused_by));
        self.is_at_rest = !is_building
            && now.cut.clone().is_none_or(has_causes)
            && now.ordered.is_none_or(|of| of.settled_events >= of.tentative_events);
        Ok(now)
    }

    /// Waits until the aggregate may differ from the last look. The senders live as long as the shard.
    async fn sleep(&mut self) {
        let aggregates = self.reading.shard.aggregates();
        match &mut self.moved {
            _ if self.is_at_rest => {
                self.moved = None;
                let _ = self.causes.changed().await;
                self.caused_by = self.reading.shard.state().frontier();
            }
            Some(moved) => _ = moved.changed().await,
            // It may have moved since the last look.
            None => self.moved = Some(aggregates.moved()),
        }
        self.pace.turn().await;
    }
}

fn is_same(told: &v1::Aggregate, now: &v1::Aggregate) -> bool {
    told.value == now.value
        && told.events == now.events
        && told.version == now.version
        && told.absent == now.absent
        && told.ordered == now.ordered
}
