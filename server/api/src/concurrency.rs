//! Tells readers which events are concurrent with those that they read.

use std::time::Duration;

use anabranch_core::ReadOrder;
use anabranch_engine::gateway::Shards;
use anabranch_proto::v1;
use anabranch_views::conflicts::{Asked, Concurrency};
use anabranch_views::read::Delivered;
use tokio::time::Instant;
use tonic::Status;

use super::refusal::of_conflict;

/// A read whose events are to name the events that they are concurrent with.
#[derive(Debug, Clone, Copy)]
pub(super) struct Annotating {
    pub(super) order: ReadOrder,
    /// Longest time for finding conflicts among events that were just read.
    pub(super) within: Duration,
}

impl Annotating {
    /// Returns for each event the events that it is concurrent with, if there are any.
    pub(super) async fn concurrency(
        self,
        shards: &Shards,
        events: &[Delivered],
    ) -> Result<Vec<Option<v1::Concurrency>>, Status> {
        // A shard finds conflicts by its own positions, and knows none of the order over all shards.
        let order = if shards.count() == 1 { self.order } else { ReadOrder::Regional };
        let deadline = Instant::now() + self.within;
        let mut all = vec![None; events.len()];
        for shard in shards.iter() {
            let own =
                events.iter().enumerate().filter(|(_, one)| one.event.origin().shard == shard.id());
            let (places, asked): (Vec<_>, Vec<_>) =
                own.map(|(nth, one)| (nth, asked(one, order))).unzip();
            if asked.is_empty() {
                continue;
            }
            let found = shard.conflicts().concurrency(order, asked, deadline).await;
            let found = found.map_err(|error| of_conflict(error, self.within))?;
            places.into_iter().zip(found).for_each(|(nth, found)| all[nth] = found.map(wire));
        }
        Ok(all)
    }
}

fn asked(delivered: &Delivered, order: ReadOrder) -> Asked {
    let event = &delivered.event;
    let nth = event.source.skipped + event.seq().0 - event.source.bundle().first().0;
    let position =
        delivered.global_position.filter(|_| order == ReadOrder::Global).unwrap_or(event.position);
    Asked {
        stream: event.event.stream.to_string(),
        dot: event.dot(),
        stamp: event.stamp(),
        position,
        bundle_position: position.saturating_sub(nth),
    }
}

fn wire(found: Concurrency) -> v1::Concurrency {
    v1::Concurrency {
        with: found.with.iter().map(Into::into).collect(),
        standing: v1::ConflictStanding::from(found.standing) as i32,
        resolved_by: found.resolved_by.as_ref().map(Into::into),
        cut_short: found.cut_short,
    }
}
