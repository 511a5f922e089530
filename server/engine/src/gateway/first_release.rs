//! Refuses the features of release 0.2 while a node is known to run release 0.1.
//!
//! Such a node takes their records for ordinary events, so it would still show what was deleted. Its Raft messages
//! lack the name of the cluster, and its gossip has an older protocol name. Release 0.2 needed no finalizing,
//! so a node that was not heard refuses nothing.

use std::time::Duration;

use anabranch_core::atlas::members::Status;
use anabranch_core::refusal::Invalid;
use anabranch_core::system::SystemStream;
use anabranch_core::{Event, Format, Refusal, Region, RegionName, class, retention};
use anabranch_proto::internal::Call;
use anabranch_proto::{Message, carried, v1};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::Gateway;
use crate::shard::Shard;

/// Time that another region has to name its nodes.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Time for which the other regions are not asked again, once they have named no old node.
const ASK_EVERY: Duration = Duration::from_secs(10);

/// Returns the name of a feature in these events that a node of the installation may lack.
pub(super) fn later_feature(shard: &Shard, events: &[Event]) -> Option<&'static str> {
    let feature = events.iter().find_map(feature_of)?;
    (shard.state().region(Region::format) == Format::BASE).then_some(feature)
}

fn feature_of(event: &Event) -> Option<&'static str> {
    use SystemStream::*;
    match SystemStream::of(&event.stream) {
        None if retention::is_marker(&event.kind) => Some("deleting"),
        None => event.subject().map(|_| "a subject"),
        Some(Retention | Metadata) => Some("retention"),
        Some(Forgotten) => Some("forgetting"),
        Some(Access) => Some("access control"),
        Some(Schema(_)) => Some("a schema"),
        Some(Topic(_) | Partitions) => Some("a topic"),
        Some(Group(_) | Savepoint | Prepared | ProtocolState) => Some("a group or transaction"),
        Some(Home(category)) => class::is_pattern(category).then_some("a default home"),
        // They need a later format, so the sequencer refuses them.
        Some(Residency(_) | Timer) => None,
        // An earlier release stores a hold, and has no timers to fire.
        Some(TimerHolds) => None,
        Some(Regions | Audit | Heartbeat | Definition(_) | Policy(_) | Unknown) => None,
    }
}

impl Gateway {
    /// Refuses a feature if a node runs release 0.1, and names the node.
    pub(super) async fn check_releases(&self, shard: &Shard, feature: &str) -> Result<(), Refusal> {
        let mut old = shard.old_nodes();
        if old.is_empty() && shard.raft().leadership().borrow().mine {
            old = self.old_nodes_elsewhere(shard).await;
        }
        if old.is_empty() {
            return Ok(());
        }
        let problem = format!(
            "{feature} needs release 0.2.0 or later on every node; too old (0.1.0): {}",
            old.join(", ")
        );
        Err(Refusal::NotNow(Invalid::new("events", problem, 0, 0)))
    }

    async fn old_nodes_elsewhere(&self, shard: &Shard) -> Vec<String> {
        let mut links = self.gossip().map(|gossip| gossip.links(shard.id())).unwrap_or_default();
        shard.state().region(|region| {
            links.retain(|link| region.membership().status(&link.region) != Some(Status::Sealed));
        });
        let old = links.iter().filter(|link| link.sessions > 0 && !link.counts_votes);
        let old: Vec<_> = old
            .map(|link| match link.node {
                Some(node) => format!("node {node} of {}", link.region),
                None => format!("a node of {}", link.region),
            })
            .collect();
        let asked_at = &self.inner.no_old_node_at;
        let is_recent = asked_at.lock().is_some_and(|at| at.elapsed() < ASK_EVERY);
        // Release 0.1 cannot read the events of a region that signs.
        if !old.is_empty() || is_recent || shard.state().region(Region::signs) {
            return old;
        }
        let asked = links.iter().map(|link| self.old_nodes_of(shard, &link.region));
        let old: Vec<_> = join_all(asked).await.into_iter().flatten().flatten().collect();
        *asked_at.lock() = old.is_empty().then(Instant::now);
        old
    }

    /// Asks a region, because a session shows only one of its nodes.
    async fn old_nodes_of(&self, shard: &Shard, region: &RegionName) -> Option<Vec<String>> {
        let call = Call { method: "/anabranch.v1.Cluster/Status".to_owned(), ..Call::default() };
        let gossip = self.gossip()?;
        let answer = gossip.ask(region, shard.id(), carried::call(call), ANSWER_WITHIN).await;
        let answer = carried::read_answered(answer.ok()?).ok()?.ok()?;
        let status = v1::StatusResponse::decode(answer).ok()?;
        let old = status.nodes.iter().filter(|node| {
            (1..u32::from(Format::BASE.0)).contains(&node.reads)
                || (node.node == status.node && status.is_of_first_release())
        });
        Some(old.map(|node| format!("node {} of {region}", node.node)).collect())
    }
}

impl Shard {
    /// Names the nodes of this region whose last message was of release 0.1.
    pub(crate) fn old_nodes(&self) -> Vec<String> {
        let identity = self.raft().identity();
        let mut old = identity.of_first_release();
        if !old.is_empty() {
            let group = self.raft().status();
            // A follower hears only its leader, so the others may have been upgraded since.
            let leads = group.leader == Some(identity.node().0);
            old.retain(|node| leads || group.leader == Some(*node));
            old.retain(|node| group.voters.contains_key(node) || group.learners.contains_key(node));
        }
        old.iter().map(|node| format!("node {node} of {}", identity.region())).collect()
    }
}
