//! Waits for a group or a savepoint that was just made at another node. A worker would stop at "does not exist".

use std::time::Duration;

use anabranch_core::region::Region;
use anabranch_core::{Refusal, groups};
use anabranch_proto::convert::refusal_status;
use anabranch_proto::{Message, v1};
use anabranch_shard::Shard;
use anabranch_views::moved::Moved;
use anabranch_views::read::revisions;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::Groups;
use crate::elsewhere::LIST_STREAMS;
use crate::route::decoded;

/// Longest wait for the answers of the regions, and for the records that they have.
const WITHIN: Duration = Duration::from_millis(1_500);

impl Groups {
    /// Waits until the shard has the group, or no region that answers has newer records of it.
    ///
    /// # Errors
    /// `UNAVAILABLE` if such records have not arrived in time.
    pub(crate) async fn await_group(&self, shard: &Shard, name: &str) -> Result<(), Status> {
        let exists = |region: &Region| region.groups().named(name).is_ok();
        // Each fetch comes here.
        if shard.region(exists) {
            return Ok(());
        }
        self.await_arrival(shard, &format!("group {name}"), &groups::stream_of(name), &exists).await
    }

    /// Does the same for anything that `exists` finds, and that has its records in `stream`.
    #[anabranch_base::boxed]
    pub(crate) async fn await_arrival(
        &self,
        shard: &Shard,
        what: &str,
        stream: &str,
        exists: &(dyn Fn(&Region) -> bool + Sync),
    ) -> Result<(), Status> {
        let deadline = Instant::now() + WITHIN;
        let shards = self.gateway.shards();
        let request =
            v1::ListStreamsRequest { prefix: stream.to_owned(), limit: 1, ..Default::default() };
        // This region is asked too, because its leader may be ahead of this node.
        let members = shard.region(|region| region.members().to_vec());
        let mut answers: FuturesUnordered<_> = members
            .iter()
            .map(|region| {
                self.gateway.call_in(region, LIST_STREAMS, request.encode_to_vec(), WITHIN)
            })
            .collect();
        let mut applied: Moved<_> = shards.iter().map(|shard| shard.state().applied()).collect();
        let mut most: u64 = 0;
        loop {
            applied.mark_seen();
            let held = shards.iter().map(|one| one.region(|of| revisions(of, stream)));
            let is_behind = held.sum::<u64>() < most;
            if shard.region(exists) || (answers.is_empty() && !is_behind) {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = sleep_until(deadline) => {
                    let late = Refusal::no_leader(format!("{what} has yet to reach this node"));
                    return if is_behind { Err(refusal_status(late)) } else { Ok(()) };
                }
                Some(answer) = answers.next() => {
                    let page: v1::ListStreamsResponse = answer.and_then(decoded).unwrap_or_default();
                    let listed = page.streams.iter().find(|one| one.name == stream);
                    most = listed.map_or(most, |one| one.events.max(most));
                }
                Ok(()) = applied.changed() => {}
            }
        }
    }
}
