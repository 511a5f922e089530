//! A region as its operator reaches it: at the Raft ports of its nodes, with its certificate.

mod log;

use std::sync::Arc;
use std::time::Duration;

use anabranch_client::wire::cluster_client::ClusterClient;
use anabranch_client::wire::{
    ChangeMembershipRequest, ChangeRegionRequest, ChangeRegionResponse, Member, RegionStatus,
    StatusResponse,
};
use anabranch_client::{Channel, Login};
use anabranch_proto::convert::status_of_all;
use anabranch_server::config::{self, Config};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

pub use self::log::RemoteLog;
use crate::errors::answered;

/// Time that a node has to tell its status.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Time that the nodes have to agree on a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(10);
/// Pause between two looks at the nodes.
pub const ASK_AGAIN: Duration = Duration::from_millis(300);

/// Way to the Raft ports of a region.
#[async_trait::async_trait]
pub trait Dial: Send + Sync {
    /// Connects to the node at an `https` address, for calls that take up to `within`.
    async fn dial(&self, at: &str, within: Duration) -> Result<tonic::transport::Channel>;
}

/// Region as a configuration file describes it.
pub struct Region {
    pub shards: u16,
    pub nodes: Vec<config::Member>,
    routes: Vec<config::Route>,
    dialer: Arc<dyn Dial>,
}

impl Region {
    pub fn new(config: &Config, dialer: Arc<dyn Dial>) -> Self {
        Self {
            shards: config.shards,
            nodes: config.nodes.clone(),
            routes: config.routes.clone(),
            dialer,
        }
    }

    /// Makes these nodes the voters, or tells the region that nodes have `moved` to their configured addresses.
    pub async fn change_voters(
        &self,
        voters: &[u64],
        moved: &[u64],
        within: Duration,
    ) -> Result<()> {
        let named = |ids: &[u64]| ids.iter().map(|id| self.member(*id)).collect::<Result<Vec<_>>>();
        let change =
            ChangeMembershipRequest { shard: 0, voters: named(voters)?, moved: named(moved)? };
        for id in moved {
            self.check_arrived(*id)
                .await
                .with_context(|| format!("node {id} must run at its new address first"))?;
        }
        let at_leader = async |mut cluster: ClusterClient<Channel>, shard| {
            let mut request =
                tonic::Request::new(ChangeMembershipRequest { shard, ..change.clone() });
            request.set_timeout(within);
            cluster.change_membership(request).await
        };
        self.at_each_leader(within, at_leader).await.map(drop)
    }

    /// Asks each shard for a change of the regions.
    pub async fn change_region(
        &self,
        change: &ChangeRegionRequest,
        within: Duration,
    ) -> Result<ChangeRegionResponse> {
        let at_leader = async |mut cluster: ClusterClient<Channel>, shard| {
            let mut request = tonic::Request::new(ChangeRegionRequest { shard, ..change.clone() });
            request.set_timeout(within);
            cluster.change_region(request).await
        };
        let shards = self.at_each_leader(within, at_leader).await?;
        Ok(ChangeRegionResponse { was_so: shards.iter().all(|shard| shard.was_so), ..shards[0] })
    }

    /// Checks that a node answers at its Raft address. A mistyped one could cost the region its majority.
    async fn check_arrived(&self, id: u64) -> Result<()> {
        let at = self.address_of(id)?;
        let shards = ask_shards(&at, self.connect(&at, LEADER_WITHIN)).await?;
        ensure!(shards.iter().all(|status| status.node == id), "another node answers at {at}");
        Ok(())
    }

    /// Makes a change at the leaders of all shards at the same time. A shard that fails does not stop the others.
    async fn at_each_leader<T>(
        &self,
        within: Duration,
        change: impl AsyncFn(ClusterClient<Channel>, u32) -> Result<tonic::Response<T>, tonic::Status>,
    ) -> Result<Vec<T>> {
        let at_leader = async |shard: u16| {
            let (at, _) = self.leader(shard).await?;
            let changed = change(self.connect(&at, within).await?, shard.into()).await;
            Ok(changed.map_err(|status| not_changed(&at, status))?.into_inner())
        };
        let answers: Vec<Result<T>> = join_all((0..self.shards).map(at_leader)).await;
        let is_partial = answers.iter().any(Result::is_ok);
        let explain = |(shard, answer): (u16, Result<T>)| match answer {
            Err(error) if is_partial => Err(error.context(format!(
                "other shards have the change, but not shard {shard}; run the command again"
            ))),
            answer => answer,
        };
        (0..).zip(answers).map(explain).collect()
    }

    /// Returns the status of each shard, from its leader.
    pub async fn statuses(&self) -> Result<Vec<StatusResponse>> {
        try_join_all((0..self.shards).map(async |shard| Ok(self.leader(shard).await?.1))).await
    }

    /// Returns the address and status of a shard's leader. Any node of the configuration may be down, hang, or
    /// have left the region.
    pub async fn leader(&self, shard: u16) -> Result<(String, StatusResponse)> {
        let until = Instant::now() + LEADER_WITHIN;
        loop {
            let answers = join_all(self.nodes.iter().map(|node| self.ask(node, shard))).await;
            let terms = answers.iter().flatten().map(|(_, status)| status.term);
            let newest = terms.max().unwrap_or_default();
            let leads = |status: &StatusResponse| {
                // A node that was cut off may still believe that it is the leader. Its term is older.
                status.leader == status.node && status.term == newest
            };
            let leader = answers.iter().flatten().find(|(_, status)| leads(status));
            if let Some(leader) = leader {
                return Ok(leader.clone());
            }
            if Instant::now() >= until {
                let said: Vec<_> = answers.iter().map(|answer| self.said(answer)).collect();
                bail!("no leader was found within {LEADER_WITHIN:?}: {}", said.join("; "));
            }
            sleep(ASK_AGAIN).await;
        }
    }

    /// Returns the ids of the nodes that answer, and whose log is not empty.
    pub async fn running_with_a_log(&self) -> Vec<u64> {
        let answers = join_all(self.nodes.iter().map(|node| self.ask(node, 0))).await;
        let running = answers.into_iter().flatten().map(|(_, status)| status);
        running.filter(|status| !status.incarnation.is_empty()).map(|status| status.node).collect()
    }

    /// Returns the address and status of a node.
    pub async fn ask(&self, node: &config::Member, shard: u16) -> Result<(String, StatusResponse)> {
        let at = self.url(node);
        let mut shards = ask_shards(&at, self.connect(&at, LEADER_WITHIN)).await?;
        ensure!(
            shards.len() == usize::from(self.shards),
            "{at} has {} shards, but the configuration says {}",
            shards.len(),
            self.shards
        );
        Ok((at, shards.swap_remove(shard.into())))
    }

    /// Describes the answer of a node that is not the leader.
    fn said(&self, answer: &Result<(String, StatusResponse)>) -> String {
        match answer {
            Err(error) => format!("{error:#}"),
            Ok((_, StatusResponse { node, leader: 0, .. })) => {
                format!("node {node} knows no leader")
            }
            Ok((_, StatusResponse { node, leader, .. })) => {
                let is_known = self.nodes.iter().any(|node| node.id == *leader);
                let unknown = if is_known { "" } else { ", which is not in the configuration" };
                format!("node {node} says that node {leader} is the leader{unknown}")
            }
        }
    }

    /// Connects to a node whose call takes up to `within`.
    pub async fn connect(&self, at: &str, within: Duration) -> Result<ClusterClient<Channel>> {
        self.channel(at, within)
            .await
            .map(|channel| cluster_client(Channel::new(channel, Login::default())))
    }

    /// Does the same as [`connect`](Self::connect), for any service at the Raft port.
    pub async fn channel(&self, at: &str, within: Duration) -> Result<tonic::transport::Channel> {
        self.dialer.dial(at, within).await
    }

    /// Returns a node as the region's members have it.
    pub fn member(&self, id: u64) -> Result<Member> {
        let node = self.node(id)?;
        Ok(Member { node: id, raft_address: node.raft.clone(), api_address: node.api.clone() })
    }

    fn node(&self, id: u64) -> Result<&config::Member> {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.with_context(|| format!("node {id} is not in the configuration file"))
    }

    /// Returns the address of the node with this id.
    pub fn address_of(&self, id: u64) -> Result<String> {
        Ok(self.url(self.node(id)?))
    }

    /// Returns the Raft address of a node, as it can be reached from here.
    fn url(&self, node: &config::Member) -> String {
        let route = self.routes.iter().find(|route| route.to == node.raft);
        format!("https://{}", route.map_or(&node.raft, |route| &route.via))
    }
}

/// Returns the error of a change. Without an answer, nobody knows how far the change got.
fn not_changed(at: &str, status: tonic::Status) -> anyhow::Error {
    if anabranch_proto::convert::sources(&status).next().is_none() {
        return answered(at, status);
    }
    answered(at, status).context(
        "the leader was lost during the change, which may be partly made; run the command again",
    )
}

/// Returns the cluster service at the end of a channel.
pub fn cluster_client(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel).max_decoding_message_size(64 * 1024 * 1024)
}

/// Connects to a node and asks for the status of each shard. Returns after [`ANSWER_WITHIN`] at the latest.
pub async fn ask_shards(
    at: &str,
    connecting: impl Future<Output = Result<ClusterClient<Channel>>>,
) -> Result<Vec<StatusResponse>> {
    let asking = async {
        let cluster = &connecting.await?;
        let ask = |request| async move {
            cluster.clone().status(request).await.map(tonic::Response::into_inner)
        };
        status_of_all(ask).await.map_err(|status| answered(at, status))
    };
    in_time(at, asking).await
}

/// Gives a node [`ANSWER_WITHIN`] to answer.
pub async fn in_time<T>(at: &str, asking: impl Future<Output = Result<T>>) -> Result<T> {
    let answer = timeout(ANSWER_WITHIN, asking).await;
    answer.unwrap_or_else(|_| Err(anyhow::anyhow!("{at}: no answer within {ANSWER_WITHIN:?}")))
}

/// Returns what the status says of a region.
pub fn find<'a>(status: &'a StatusResponse, region: &str) -> Option<&'a RegionStatus> {
    all(status).find(|known| known.region == region)
}

/// Returns all regions, also guests and sealed ones.
pub fn all(status: &StatusResponse) -> impl Iterator<Item = &RegionStatus> {
    status.regions.iter().chain(&status.outside)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Nowhere;

    #[async_trait::async_trait]
    impl Dial for Nowhere {
        async fn dial(&self, at: &str, _: Duration) -> Result<tonic::transport::Channel> {
            bail!("{at} is not dialled")
        }
    }

    #[test]
    fn a_node_that_moved_is_asked_where_it_is_and_named_as_the_members_have_it() {
        let node = |id: u64, raft: &str| config::Member {
            id,
            api: format!("api-{id}:1"),
            raft: raft.to_owned(),
            gossip: format!("gossip-{id}:1"),
        };
        let moved = config::Route { to: "b:1".to_owned(), via: "c:1".to_owned() };
        let region = Region {
            shards: 1,
            nodes: vec![node(1, "a:1"), node(2, "b:1")],
            routes: vec![moved],
            dialer: Arc::new(Nowhere),
        };
        let urls: Vec<_> = region.nodes.iter().map(|node| region.url(node)).collect();
        assert_eq!(urls, ["https://a:1", "https://c:1"]);
        assert_eq!(region.member(2).unwrap().raft_address, "b:1");
        assert!(region.member(3).unwrap_err().to_string().contains("node 3"));
    }
}
