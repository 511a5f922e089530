//! Refuses calls while this node could show an empty or a shortened history as the whole one.

use std::time::Duration;

use anabranch_gateway::Gateway;
use anabranch_proto::convert::{refusal_status, refused};
use anabranch_proto::v1::refusal::{NotMember, Reason};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::refusal::not_leader;

/// Longest time that a call waits for a new log to be applied.
const BIRTH_WITHIN: Duration = Duration::from_secs(3);
/// Pause between two looks at a node that has nearly caught up.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Beginning of the paths with which operators find out what is wrong.
const OF_OPERATORS: &str = "/anabranch.v1.Cluster/";
/// Calls by which a recovery or an export gets the events and the settings of a removed region. Of the reads, it answers
/// only those with sources.
const OF_RECOVERY: [&str; 5] = [
    "/anabranch.v1.Events/Read",
    "/anabranch.v1.Access/Explain",
    "/anabranch.v1.Access/List",
    "/anabranch.v1.Classes/Get",
    "/anabranch.v1.Residency/List",
];

/// Checks that the node may answer a call to `path`. Clients take each refusal to another node.
pub(super) async fn check(gateway: &Gateway, path: &str) -> Result<(), Status> {
    if path.starts_with(OF_OPERATORS) {
        return Ok(());
    }
    if !OF_RECOVERY.contains(&path) {
        gateway.check_not_sealed().map_err(refusal_status)?;
    }
    check_history(gateway).await
}

/// Checks that the node has its region's history.
pub(super) async fn check_history(gateway: &Gateway) -> Result<(), Status> {
    let node = gateway.identity().node().0;
    for shard in gateway.shards().iter() {
        // A new voter holds its entries a moment before it has applied them.
        let is_applying = || shard.raft().is_catching_up() && !shard.raft().is_healing();
        if is_applying() {
            let applied = async {
                while is_applying() {
                    sleep(LOOK_EVERY).await;
                }
            };
            let _ = timeout(BIRTH_WITHIN, applied).await;
        }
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

/// Ends a subscription once the region is sealed. The events that came with the seal are not sent.
pub(super) fn until_sealed<T>(
    gateway: &Gateway,
    answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> BoxStream<'static, Result<T, Status>> {
    let gateway = gateway.clone();
    answers
        .map(move |answer| gateway.check_not_sealed().map_err(refusal_status).and(answer))
        .boxed()
}
