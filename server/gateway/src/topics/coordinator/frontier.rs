//! The question what a region holds. The answer covers everything that the region had acknowledged when it was asked.

use anabranch_core::codec::Reader;
use anabranch_core::{Context, RegionName};

use super::question::{Reply, Request, question};
use super::{ANSWER_WITHIN, Trouble};
use crate::Gateway;

/// Answers at the leader, once a quorum has confirmed that it still leads.
pub(super) async fn answer(gateway: &Gateway, from: &str) -> Result<Reply, Trouble> {
    let shard = gateway.first_shard();
    // A node of this region only wants to catch up with its leader.
    if from != gateway.identity().region().as_str() && !shard.speaks_for_region() {
        return Err(Trouble::Elsewhere);
    }
    let before = shard.raft().leadership().borrow().clone();
    // A leader that is ready has applied the entries of earlier terms, and acknowledges only what it has applied.
    if !before.ready
        || shard.raft().read_index(ANSWER_WITHIN).await.is_err()
        || shard.raft().leadership().borrow().term != before.term
    {
        return Err(Trouble::Elsewhere);
    }
    let mut encoded = Vec::new();
    shard.state().frontier().encode(&mut encoded);
    Ok(Reply::Frontier(encoded))
}

/// Asks the leader of a region once. Returns `None` if it does not answer.
pub(in crate::topics) async fn frontier_of(
    gateway: &Gateway,
    region: &RegionName,
) -> Option<Context> {
    let asked = question(gateway, "", Request::Frontier).encode(&[]);
    let reply =
        gateway.coordinate(region, asked, gateway.way_to(region, ANSWER_WITHIN)).await.ok()?;
    let Reply::Frontier(encoded) = serde_json::from_slice(&reply).ok()? else { return None };
    Context::decode(&mut Reader::new(encoded.into())).ok()
}
