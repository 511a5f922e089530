//! The call by which members end their attempts.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_core::groups::{DELAY_MAX, Outcome, Reason, Receipt};
use anabranch_core::{Context, SessionToken};
use anabranch_proto::convert::invalid;
use anabranch_proto::v1;
use anabranch_proto::v1::settlement::Outcome as Asked;
use bytes::Bytes;
use futures_util::future::join_all;
use tonic::Status;

use crate::appends::validate::at_most;
use crate::wire::read_receipts;
use crate::{Call, Failed, Groups};

const DELAY: &str = "settlements.delay_ms";

/// Settlements by the delay of their retries, in milliseconds. Each delay needs a record of its own.
type ByDelay = BTreeMap<u32, Vec<(Receipt, Outcome)>>;

impl Groups {
    /// Ends the attempts of a member.
    pub async fn settle(
        &self,
        call: Call,
        request: v1::SettleRequest,
    ) -> Result<v1::SettleResponse, Status> {
        let v1::SettleRequest { group, settlements, session_token } = request;
        self.settle_in_shards(call, &group, read(settlements)?, session_token).await
    }

    /// Ends the attempts of a member that runs in this node, and so may give the store's own reasons.
    #[anabranch_base::boxed]
    pub async fn settle_own(
        &self,
        call: Call,
        group: &str,
        ended: Vec<(Bytes, Outcome)>,
    ) -> Result<(), Status> {
        let (receipts, outcomes): (Vec<_>, Vec<_>) = ended.into_iter().unzip();
        let receipts = read_receipts("settlements", receipts).map_err(Failed::from)?;
        let by_delay = ByDelay::from([(0, receipts.into_iter().zip(outcomes).collect())]);
        self.settle_in_shards(call, group, by_delay, Bytes::new()).await.map(drop)
    }

    async fn settle_in_shards(
        &self,
        call: Call,
        group: &str,
        by_delay: ByDelay,
        session_token: Bytes,
    ) -> Result<v1::SettleResponse, Status> {
        // The first shard refuses the receipts that no shard has handed out.
        let shards = self.gateway.shards();
        let mut parts = Vec::new();
        for (delay_ms, mut settled) in by_delay {
            let delay = Duration::from_millis(delay_ms.into());
            for shard in shards.iter().skip(1) {
                let own: Vec<_> =
                    settled.extract_if(.., |(one, _)| one.dot.origin.shard == shard.id()).collect();
                parts.extend((!own.is_empty()).then_some((shard, own, delay)));
            }
            parts.extend((!settled.is_empty()).then_some((shards.first(), settled, delay)));
        }
        if parts.is_empty() {
            parts.push((shards.first(), Vec::new(), Duration::ZERO));
        }
        let (call, session_token) = (&call, &session_token);
        let settle = |(shard, settled, delay)| async move {
            let mut seen =
                self.enter_as_member(shard, &call.pass, group, session_token.clone()).await?;
            let too_late = self.settle_in(shard, call, group, settled, delay, &mut seen).await?;
            Ok::<_, Status>((too_late, seen))
        };
        let mut refused = Vec::new();
        let mut context = Context::new();
        for answer in join_all(parts.into_iter().map(settle).collect::<Vec<_>>()).await {
            let (too_late, seen) = answer?;
            refused.extend(too_late);
            context.merge(&seen);
        }
        Ok(v1::SettleResponse {
            refused: refused.into_iter().map(Into::into).collect(),
            session_token: SessionToken { context }.encode(),
        })
    }
}

fn read(mut settlements: Vec<v1::Settlement>) -> Result<ByDelay, Status> {
    let receipts = settlements.iter_mut().map(|one| std::mem::take(&mut one.receipt)).collect();
    let receipts = read_receipts("settlements", receipts).map_err(Failed::from)?;
    let mut by_delay = ByDelay::new();
    for (receipt, one) in receipts.into_iter().zip(settlements) {
        let outcome = match one.outcome() {
            Asked::Unspecified => return Err(invalid("settlements.outcome", "is missing")),
            Asked::Done | Asked::Park if one.delay_ms > 0 => {
                return Err(invalid(DELAY, "is only for a retry"));
            }
            Asked::Done => Outcome::Done,
            Asked::Retry => Outcome::Retry(Reason::Said(one.reason)),
            Asked::Park => Outcome::Park(Reason::Said(one.reason)),
        };
        at_most(DELAY, "milliseconds", DELAY_MAX.as_millis() as usize, one.delay_ms as usize)
            .map_err(Failed::from)?;
        by_delay.entry(one.delay_ms).or_default().push((receipt, outcome));
    }
    Ok(by_delay)
}
