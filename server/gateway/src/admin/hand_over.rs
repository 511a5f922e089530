//! A region on standby hands all its homes, groups and rights to another region.

use std::time::Duration;

use anabranch_core::refusal::{Inactive, Invalid};
use anabranch_core::region::Region;
use anabranch_core::sequencer::Submission;
use anabranch_core::{Context, Refusal, RegionName, SessionToken};
use anabranch_shard::Shard;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use crate::appends::rights::pass;
use crate::{Admin, Append, Call, Failed, wire};

/// Number of appends that are on their way at the same time.
const AT_ONCE: usize = 64;

impl Admin {
    /// Hands everything to the region `to`, once this node holds what `token` covers. Returns a token that
    /// covers all that this region has written.
    pub(crate) async fn hand_over(
        &self,
        to: &RegionName,
        shard: &Shard,
        token: Bytes,
        within: Duration,
    ) -> Result<Bytes, Failed> {
        let deadline = Instant::now() + within;
        let mut context = wire::read_token(token)?.context;
        loop {
            let held = shard.await_context(&context, deadline).await;
            held.map_err(|missing| Refusal::NotCaughtUp { missing, waited: within })?;
            if shard.region(Region::inactive) != Some(Inactive::Standby) {
                return Err(Refusal::NotNow(Invalid::of("region", "is not on standby")).into());
            }
            let own = self.gateway.identity().region();
            let appends = shard.region(|region| gifts(region, own, to));
            if appends.is_empty() {
                let context = shard.state().frontier();
                return Ok(SessionToken { context }.encode());
            }
            context = self.append_all(shard, appends, within).await?;
        }
    }

    async fn append_all(
        &self,
        shard: &Shard,
        appends: Vec<Append>,
        within: Duration,
    ) -> Result<Context, Failed> {
        // As after the last hop: a gift is this region's own, so it is never carried to another home.
        let call = Call {
            hops: crate::appends::carry::HOPS_MAX,
            ..Call::new(self.gateway.access().own_pass(), Some(within)).checked().to(shard)
        };
        let group = self.gateway.appends();
        let mut appending = stream::iter(appends)
            .map(|append| group.submit(call.clone(), append))
            .buffered(AT_ONCE);
        let mut written = Context::new();
        while let Some(appended) = appending.next().await {
            written.merge(&appended?.token.context);
        }
        Ok(written)
    }
}

/// Returns the next appends. Rights come before homes, because only the home of a counter can pass them on.
fn gifts(region: &Region, own: &RegionName, to: &RegionName) -> Vec<Append> {
    // The heir takes the homes and groups that have arrived since the last hand-over.
    if region.membership().is_leaving(own) {
        return Vec::new();
    }
    let mut rights = region.rights().all(own);
    rights.retain(|(counter, _)| {
        region.homes().of(&counter.stream).is_none_or(|home| home.region == *own)
    });
    if rights.is_empty() {
        let releases = region.releases(own, to);
        let events = releases
            .iter()
            .map(|release| release.event())
            .chain(region.groups().hand_over(own, to, false));
        return events.map(|event| Submission::from(event).into()).collect();
    }
    rights.iter().map(|(counter, held)| pass(counter, *held, to)).collect()
}
