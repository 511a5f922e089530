//! The lag by which a scaler chooses the number of members.

use std::sync::Arc;

use anabranch_shard::Shard;
use anabranch_views::read::groups::Lag;
use bytes::Bytes;
use tonic::Status;

use super::{LAG_STEPS, named};
use crate::refusal::of_read;
use crate::{Groups, Pass};

impl Groups {
    /// Returns the number of events that wait for members in this region.
    pub async fn lag_here(&self, pass: &Pass, name: &str) -> Result<u64, Status> {
        let mut lag = 0;
        for shard in self.gateway.shards().iter() {
            lag += self.lag_in(shard, pass, name).await?;
        }
        Ok(lag)
    }

    async fn lag_in(&self, shard: &Shard, pass: &Pass, name: &str) -> Result<u64, Status> {
        self.enter_to_look(shard, pass, name, Bytes::new()).await?;
        let state = Arc::clone(shard.state());
        let (group, members) = state.region(|region| {
            named(region, name).map(|group| (group.clone(), region.membership().clone()))
        })?;
        if group.settings().is_paused {
            return Ok(0);
        }
        let here = self.dispatcher_of(&group);
        let lag = pass.account.long_work(move |_| {
            Lag::of_writers(&*state, &group, LAG_STEPS, |writer| {
                *group.decider(writer, &members) == here
            })
        });
        let lag = lag.await.map_err(of_read)?;
        // No member in this region can handle a withheld event.
        Ok(lag.events - lag.withheld)
    }
}
