//! Cursors across a rollback: notes their stamps when they leave, and checks them when they come back.

use std::sync::Arc;
use std::time::Duration;

use anabranch_base::env::blocking;
use anabranch_core::refusal::WriteLost;
use anabranch_core::{Context, Cursor, Origin, Refusal, RegionName};
use anabranch_log::store::StoreError;
use anabranch_shard::{Heads, Shard};
use anabranch_views::read::{is_surely_intact, last_stamps, replaced};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::reading::NotRead;
use crate::Reads;
use crate::route::{Routed, Way};

/// Way of the question whether another region holds replaced events. A caller waits for its answer.
const COMPARISON: Way = Way { within: Duration::from_secs(2), may_pass_on: true, may_relay: true };

/// Returns a cursor of these shards as it is sent to a caller. A reader does this for its own cursors.
pub fn stamped<'a>(cursor: Cursor, shards: impl IntoIterator<Item = &'a Shard>) -> Cursor {
    let order = cursor.order;
    cursor.with_stamps(shards.into_iter().flat_map(|shard| last_stamps(&**shard.state(), order)))
}

/// Returns the events of a cursor in whose place a shard holds others.
#[anabranch_base::boxed]
pub async fn replaced_in(shard: &Shard, cursor: &Context) -> Result<Vec<WriteLost>, StoreError> {
    if is_surely_intact(&**shard.state(), cursor) {
        return Ok(Vec::new());
    }
    let state = Arc::clone(shard.state());
    let cursor = cursor.clone();
    blocking(move || replaced(&*state, &cursor)).await
}

impl Reads {
    /// Takes a cursor back before the replaced events that it has only passed. Refuses it if its reader was given one, or
    /// if it is of another installation.
    pub async fn resume(&self, shard: &Shard, cursor: &mut Cursor) -> Result<(), NotRead> {
        self.gateway
            .check_installation("cursor", &cursor.context.given().of_shard(shard.id()))
            .await?;
        for replaced in replaced_in(shard, &cursor.context).await? {
            if let Some(given) = replaced.within(&cursor.context.given()) {
                return Err(self.refuse_replaced(shard, given).await.into());
            }
            *cursor = cursor.without(&replaced);
        }
        Ok(())
    }

    #[anabranch_base::boxed]
    pub(crate) async fn refuse_replaced(&self, shard: &Shard, given: WriteLost) -> Refusal {
        let began = Instant::now();
        if self.is_only_branch(shard, &given.first.origin).await {
            return given.into();
        }
        let mut missing = Context::new();
        missing.advance(&given.first.origin, given.last);
        Refusal::NotCaughtUp { missing, waited: began.elapsed() }
    }

    /// Returns true if no other region can hold another history of `origin` than this one. Asks all of them.
    ///
    /// Until then, replaced events are only missing: after a fork, the operator keeps the branch that has them.
    #[anabranch_base::boxed]
    pub async fn is_only_branch(&self, shard: &Shard, origin: &Origin) -> bool {
        let state = shard.state();
        let others: Vec<RegionName> = state.region(|region| {
            let others =
                region.writers().filter(|other| *other != self.gateway.identity().region());
            others.filter(|_| !region.has_ended(origin)).cloned().collect()
        });
        let call = &Heads::question(state, shard.id());
        let agreements = others.iter().map(|other| async move {
            let answer = self.gateway.ask_region(shard, other, call, COMPARISON).await;
            let Ok(Routed::Answered(answer)) = answer else { return false };
            let Ok(theirs) = Heads::decode(answer) else { return false };
            !theirs.contradicted_by(state).await.contains(origin)
        });
        !join_all(agreements).await.contains(&false)
    }
}
