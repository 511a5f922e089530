//! Reads that see everything that the region has acknowledged, without a session token.
//!
//! Every read includes what its node has applied. So it is enough to hold the call until the node has applied what the
//! leader of each shard has committed.

use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::{Context, Refusal, ShardId};
use anabranch_proto::convert::{LINEARIZABLE, refusal_status};
use anabranch_proto::{Message, v1};
use anabranch_shard::Shard;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::HeaderMap;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::metadata::AsciiMetadataValue;

use crate::Gateway;
use crate::elsewhere::STATUS;
use crate::forward::{passed_on, set_shard};
use crate::route::{Ask, decoded, other_leader};

/// Longest wait for the leaders, and for their entries.
const WITHIN: Duration = Duration::from_secs(2);

/// Returns true if the headers of a call ask for such a read. Generated clients send `false` for an option that is off.
pub fn is_linearizable(headers: &HeaderMap) -> bool {
    headers.get(LINEARIZABLE).is_some_and(|value| !value.as_bytes().eq_ignore_ascii_case(b"false"))
}

impl Gateway {
    /// Waits until this node shows everything that its region had acknowledged when the call came. Another node has `asked` for
    /// the one shard that it expects this node to lead.
    #[anabranch_base::boxed]
    pub async fn await_acknowledged(&self, asked: Option<ShardId>) -> Result<(), Status> {
        let deadline = Instant::now() + WITHIN;
        if let Some(asked) = asked {
            return await_own(self.shards().get(asked)?, deadline).await;
        }
        let shards = self.shards().iter();
        try_join_all(shards.map(|shard| await_leader(self, shard, deadline))).await.map(drop)
    }
}

/// Waits until this node has applied what it has committed, once a quorum has confirmed that it leads.
async fn await_own(shard: &Shard, deadline: Instant) -> Result<(), Status> {
    let committed = shard.raft().read_index(WITHIN).await.map_err(unconfirmed)?;
    let mut applied = shard.state().applied();
    let waiting = applied.wait_for(|applied| applied.index >= committed);
    let is_applied = timeout_at(deadline, waiting).await.is_ok_and(|applied| applied.is_ok());
    if is_applied { Ok(()) } else { Err(unconfirmed("the leader is behind its log")) }
}

/// Waits until this node holds the events that the leader holds after [`await_own`].
async fn await_leader(gateway: &Gateway, shard: &Shard, deadline: Instant) -> Result<(), Status> {
    let Some(address) = other_leader(shard) else { return await_own(shard, deadline).await };
    if planted::is(Bug::LinearizableReadEarly) {
        return Ok(());
    }
    let message = v1::StatusRequest { shard: shard.id().0.into() }.encode_to_vec();
    let mut request = passed_on(Bytes::from(message), WITHIN);
    set_shard(request.metadata_mut(), shard.id());
    request.metadata_mut().insert(LINEARIZABLE, AsciiMetadataValue::from_static("true"));
    let ask = Ask::repeatable(STATUS, request)?;
    let answer = gateway.ask_leader(shard, &address, ask, deadline).await.and_then(decoded);
    let status: v1::StatusResponse = answer.map_err(|status| unconfirmed(status.message()))?;
    let held = Context::try_from(status.frontier.unwrap_or_default())?;
    let waited = shard.await_context(&held, deadline).await;
    waited.map_err(|_| unconfirmed("this node is behind its leader"))
}

fn unconfirmed(why: impl std::fmt::Display) -> Status {
    refusal_status(Refusal::no_leader(format!("a linearizable read is not possible now: {why}")))
}
