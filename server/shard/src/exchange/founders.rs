//! The regions that an installation was born with. Votes are counted from these on, so every log must begin
//! with the same ones. A region that joins asks for them before it writes its first entry.

use std::time::Duration;

use anabranch_core::{RegionName, ShardId};
use anabranch_gossip::Gossip;
use anabranch_proto::carried;
use bytes::Bytes;

/// Longest wait for the answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Asks a region for the founders in its log. Returns `None` if it does not answer.
pub async fn ask_founders(
    gossip: &Gossip,
    shard: ShardId,
    region: &RegionName,
) -> Option<Vec<RegionName>> {
    let answer = gossip.ask(region, shard, carried::ask_founders(), ANSWER_WITHIN).await.ok()?;
    let names = carried::read_answered(answer).ok()?.ok()?;
    str::from_utf8(&names).ok()?.split(',').map(|name| RegionName::new(name).ok()).collect()
}

/// Returns the answer to [`ask_founders`].
pub fn founders_as_answer(founders: &[RegionName]) -> Bytes {
    let names: Vec<_> = founders.iter().map(RegionName::as_str).collect();
    carried::answered(Ok(names.join(",").into()))
}
