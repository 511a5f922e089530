//! Tells readers which events are concurrent with those that they read.

use std::time::Duration;

use anabranch_core::ReadOrder;
use anabranch_proto::v1;
use anabranch_views::conflicts::Concurrency;
use anabranch_views::read::Delivered;
use tokio::time::Instant;
use tonic::Status;

use super::outcomes;
use crate::Shards;
use crate::refusal::of_conflict;

/// A read whose events are to name the events that they are concurrent with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Annotating {
    /// Order whose conflicts are wanted; `None` for the outcomes of the events that can lose.
    pub(crate) order: Option<ReadOrder>,
    /// Longest time for finding conflicts among events that were just read.
    pub(crate) within: Duration,
}

impl Annotating {
    /// Returns for each event the events that it is concurrent with, if there are any.
    #[anabranch_base::boxed]
    pub(crate) async fn concurrency(
        self,
        shards: &Shards,
        events: &[Delivered],
    ) -> Result<Vec<Option<v1::Concurrency>>, Status> {
        let deadline = Instant::now() + self.within;
        let found = match self.order {
            Some(order) => {
                let all = vec![true; events.len()];
                outcomes::concurrency(shards, order, events, &all, deadline).await
            }
            None => outcomes::outcomes(shards, events, deadline).await,
        };
        let found = found.map_err(|error| of_conflict(error, self.within))?;
        Ok(found.into_iter().map(|found| found.map(wire)).collect())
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
