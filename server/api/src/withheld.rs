//! Refuses calls while this node could show an empty or a shortened history as the whole one.

use std::time::Duration;

use anabranch_engine::gateway::Gateway;
use anabranch_proto::convert::refused;
use anabranch_proto::v1::refusal::{NotMember, Reason};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::refusal::not_leader;

/// Longest time that a call waits for the first command of a new log.
const BIRTH_WITHIN: Duration = Duration::from_secs(3);
/// Beginning of the paths with which operators find out what is wrong.
const OF_OPERATORS: &str = "/anabranch.v1.Cluster/";

/// Checks that the node may answer a call to `path`. Clients take each refusal to another node.
pub(super) async fn check(gateway: &Gateway, path: &str) -> Result<(), Status> {
    if path.starts_with(OF_OPERATORS) {
        return Ok(());
    }
    let node = gateway.identity().node().0;
    for shard in gateway.shards().iter() {
        if let Some(why) = shard.why_withheld() {
            return Err(refused(Code::Unavailable, why, Reason::NotMember(NotMember { node })));
        }
        if !shard.is_born() && timeout(BIRTH_WITHIN, shard.born()).await.is_err() {
            let why = format!(
                "node {node} holds no log yet: it waits for the other nodes of its region \
                 (docs/runbooks/does-not-start.md)"
            );
            return Err(not_leader(why, None));
        }
    }
    Ok(())
}
