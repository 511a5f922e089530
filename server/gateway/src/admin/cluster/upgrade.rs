//! Finalizes an upgrade (docs/deploy/upgrading.md).

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_core::atlas::members::Status as Part;
use anabranch_core::{Format, Region, ShardId};
use anabranch_proto::Message;
use anabranch_proto::v1::{StatusRequest, StatusResponse, UpgradeRequest, UpgradeResponse};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::survey::sum_up;
use crate::elsewhere::STATUS;
use crate::forward::passed_on;
use crate::refusal::{not_leader, unknown};
use crate::route::{Ask, decoded, other_leader};
use crate::{Admin, Call};

/// Silence after which a node counts as not heard.
const HEARD_WITHIN: Duration = Duration::from_secs(3);
/// Time that a leader has to tell its status.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Pause between two surveys.
const ASK_EVERY: Duration = Duration::from_millis(250);

impl Admin {
    pub(super) async fn upgrade_status(&self) -> UpgradeResponse {
        self.survey(HEARD_WITHIN).await
    }

    /// Asks every shard of every region that is not sealed. Parked regions and guests will read what is written.
    async fn survey(&self, heard_within: Duration) -> UpgradeResponse {
        let identity = self.gateway.identity();
        let mut logs = BTreeSet::new();
        for shard in self.gateway.shards().iter() {
            shard.region(|region| {
                let members = region.membership();
                let names = members.invited().map(|(name, _)| name).chain(members.all());
                let names = names.filter(|name| members.status(name) != Some(Part::Sealed));
                logs.extend(
                    names.chain([identity.region()]).map(|name| (name.clone(), shard.id())),
                );
            });
        }
        let answers = join_all(logs.into_iter().map(|(region, shard)| async move {
            let request = StatusRequest { shard: shard.0.into() }.encode_to_vec();
            let status = self.gateway.call_in(&region, STATUS, request, ANSWER_WITHIN).await;
            (region, status.and_then(decoded::<StatusResponse>))
        }));
        sum_up(&answers.await, identity.reads(), heard_within)
    }

    /// Finalizes the first shard at its leader, and waits until all shards and regions have followed.
    pub(super) async fn finalize(
        &self,
        call: &Call,
        strict_checks: bool,
    ) -> Result<UpgradeResponse, Status> {
        let began = Instant::now();
        // The answer has to reach the caller in time, too.
        let within = call.within.unwrap_or(self.gateway.settings().membership_within) * 9 / 10;
        let shard = self.gateway.shards().get(ShardId(0))?;
        let leadership = shard.raft().leadership();
        if let Some(address) = other_leader(shard).filter(|_| !call.is_forwarded) {
            let left = within.saturating_sub(began.elapsed());
            let request = passed_on(UpgradeRequest { finalize: true, strict_checks }, left);
            let ask = Ask::once("/anabranch.v1.Cluster/Upgrade", request);
            let answer = self.gateway.ask_leader(shard, &address, ask, began + within).await?;
            return decoded(answer);
        }
        self.check_all_nodes().await?;
        if !leadership.borrow().ready {
            return Err(not_leader("this node does not lead the shard", None));
        }
        let format = self.gateway.identity().reads();
        if format >= Format::SAFE_DEFAULTS {
            shard.region(super::checks::has_no_idle_pattern)?;
        }
        if !strict_checks && format >= Format::SAFE_DEFAULTS {
            shard.region(super::checks::before_finalizing)?;
        }
        shard.call_for_format(format);
        loop {
            sleep(ASK_EVERY).await;
            let now = self.upgrade_status().await;
            if now.format >= u32::from(format.0) {
                return Ok(now);
            }
            if began.elapsed() >= within {
                let why = format!("not all regions have format {format} yet; ask again");
                return Err(unknown(why, began.elapsed()));
            }
        }
    }

    /// Refuses unless every node announces the newest format from now on, or that format is decided already.
    async fn check_all_nodes(&self) -> Result<(), Status> {
        let began = Instant::now();
        let state = self.gateway.shards().get(ShardId(0))?.state();
        loop {
            sleep(ASK_EVERY).await;
            let UpgradeResponse { newest, obstacles, .. } = self.survey(began.elapsed()).await;
            if obstacles.is_empty() || newest <= u32::from(state.region(Region::format).0) {
                return Ok(());
            }
            if began.elapsed() >= HEARD_WITHIN {
                let why = format!("format {newest} cannot be finalized: {}", obstacles.join("; "));
                return Err(Status::failed_precondition(why));
            }
        }
    }
}
