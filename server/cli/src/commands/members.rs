//! `anabranch members`.

mod stopping;

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anabranch_client::Channel;
use anabranch_client::wire::cluster_client::ClusterClient;
use anabranch_client::wire::{ChangeMembershipRequest, Member, StatusResponse};
use anabranch_core::RegionName;
use anabranch_gossip::{TlsIdentity, region_server_name};
use anabranch_server::config::{self, Config};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};
use tonic::transport::{ClientTlsConfig, Identity};

use super::connect::{Connect, answered, channel_with, cluster_at};
use super::{Exit, WrongUsage, status};

/// Show or change the voting nodes of a region
///
/// With --config, the command uses the Raft ports and the certificate of that configuration file. Only then can
/// it change the voters. Without --config, it asks the nodes in --endpoint.
///
/// To add a node, start it with `join = true` first, then name it in --voters. It catches up and then
/// votes. A node that is no longer named leaves the region. The region accepts writes during the change.
/// The change is refused unless a majority of the new voters answers.
///
/// To give a node new addresses, write them into `nodes`, restart the node, and name it in --move.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Ids of all nodes that are to vote, separated by commas; without it, the command only shows the nodes
    #[arg(long, value_name = "IDS", value_delimiter = ',', requires = "config")]
    voters: Vec<u64>,
    /// Ids of voters that now run at the addresses in the configuration file, separated by commas
    #[arg(long = "move", value_name = "IDS", value_delimiter = ',')]
    #[arg(requires = "config", conflicts_with = "voters")]
    moved: Vec<u64>,
    /// Ids of nodes that you want to stop, separated by commas; exits with code 1 unless the other voters keep a
    /// majority. With fewer than 3 voters, all others must serve
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    #[arg(requires = "config", conflicts_with_all = ["voters", "moved", "json"])]
    ok_to_stop: Vec<u64>,
    /// Configuration file of a node of the region; it has the addresses of the nodes and the certificate
    #[arg(long, short, env = "ANABRANCH_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Longest time for nodes to catch up, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u64>, default_value_t = 60)]
    within: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Time that the nodes have to agree on a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(10);
const ASK_AGAIN: Duration = Duration::from_millis(300);

/// Shows the members, after a change if one was requested.
pub async fn run(args: Args) -> Result<Exit> {
    if let Some(config) = args.config.as_ref().filter(|_| args.connect.has_endpoint_flag()) {
        check_same_region(config, &args.connect).await?;
    }
    let shards = match &args.config {
        Some(config) if !args.ok_to_stop.is_empty() => {
            let region = Region::read(config)?;
            args.ok_to_stop.iter().try_for_each(|id| member(*id, &region.nodes).map(drop))?;
            stopping::check(&region, &args.ok_to_stop, Duration::from_secs(args.within)).await?;
            return Ok(Exit::Done);
        }
        Some(config) => Region::read(config)?.members(&args).await?,
        None => {
            let answers = status::ask_all(&args.connect).await.into_iter();
            newest(answers.map(|(_, answer)| answer).collect())?
        }
    };
    if let Some(status) = shards.first().filter(|_| matches!(args.voters.len(), 1 | 2)) {
        let region = &status.region;
        eprintln!(
            "warning: region {region} now has fewer than three voters, so it stops if one fails"
        );
    }
    for status in shards {
        let StatusResponse { node, region, nodes, .. } = &status;
        // A change may remove the leader that answers it.
        if args.voters.is_empty()
            && !nodes.is_empty()
            && !nodes.iter().any(|member| member.node == *node)
        {
            bail!("node {node} is not a member of region {region}; ask another node");
        }
        if args.json {
            println!("{}", status::nodes_json(&status));
            continue;
        }
        let table = status::nodes(&status.nodes, status.leader).to_string();
        for line in [status::of_shard(&status), Some(table), status::ask_the_leader(&status)]
            .into_iter()
            .flatten()
        {
            println!("{line}");
        }
    }
    Ok(Exit::Done)
}

/// Refuses an endpoint of another region. The configuration decides, and may come from a variable.
async fn check_same_region(file: &Path, connect: &Connect) -> Result<()> {
    let own = Config::read(file)?.region;
    for (endpoint, answer) in status::ask_all(connect).await {
        if let Some(other) = answer.iter().flatten().find(|status| status.region != own) {
            bail!(WrongUsage(format!(
                "{endpoint} is in region {}, but {} is a configuration of {own}; pass --config of the region that you mean",
                other.region,
                file.display()
            )));
        }
    }
    Ok(())
}

/// Returns the answer with the most information for each shard: the leader's, or else the newest. Ignores nodes
/// that do not answer.
fn newest(answers: Vec<Result<Vec<StatusResponse>>>) -> Result<Vec<StatusResponse>> {
    let (found, mut failed): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    let mut found: Vec<_> = found.into_iter().flatten().flatten().collect();
    found.sort_by_key(|s| (s.shard, Reverse((s.term, s.leader == s.node, s.applied_index))));
    found.dedup_by_key(|status| status.shard);
    if found.is_empty() { failed.remove(0) } else { Ok(found) }
}

/// Region as a configuration file describes it.
pub(super) struct Region {
    pub(super) shards: u16,
    nodes: Vec<config::Member>,
    routes: Vec<config::Route>,
    tls: ClientTlsConfig,
    identity: TlsIdentity,
}

impl Region {
    /// Reads the addresses and the certificate of the region.
    pub(super) fn read(config: &Path) -> Result<Self> {
        let config = Config::read(config)?;
        let region = RegionName::new(&config.region)
            .with_context(|| format!("region {:?} of the configuration", config.region))?;
        let read = crate::input::read;
        let tls = ClientTlsConfig::new()
            .identity(Identity::from_pem(read(&config.tls.cert)?, read(&config.tls.key)?))
            .domain_name(region_server_name(&region));
        let identity = TlsIdentity::from_files(&config.tls.ca, &config.tls.cert, &config.tls.key)?
            .trusting(None, config.tls.withdrawn.as_deref())?;
        Ok(Self {
            shards: config.shards,
            nodes: config.nodes,
            routes: config.routes,
            tls,
            identity,
        })
    }

    async fn members(&self, args: &Args) -> Result<Vec<StatusResponse>> {
        if !(args.voters.is_empty() && args.moved.is_empty()) {
            let named = |ids: &[u64]| {
                ids.iter().map(|id| member(*id, &self.nodes)).collect::<Result<Vec<_>>>()
            };
            let change = ChangeMembershipRequest {
                shard: 0,
                voters: named(&args.voters)?,
                moved: named(&args.moved)?,
            };
            for id in &args.moved {
                self.check_arrived(*id)
                    .await
                    .with_context(|| format!("node {id} must run at its new address first"))?;
            }
            let within = Duration::from_secs(args.within);
            self.at_each_leader(within, async |mut cluster, shard| {
                let mut request =
                    tonic::Request::new(ChangeMembershipRequest { shard, ..change.clone() });
                request.set_timeout(within);
                cluster.change_membership(request).await
            })
            .await?;
        }
        self.statuses().await
    }

    /// Checks that a node answers at its Raft address. A mistyped one could cost the region its majority.
    async fn check_arrived(&self, id: u64) -> Result<()> {
        let at = self.address_of(id)?;
        let shards = status::ask(&at, self.connect(&at, LEADER_WITHIN)).await?;
        ensure!(shards.iter().all(|status| status.node == id), "another node answers at {at}");
        Ok(())
    }

    /// Makes a change at the leaders of all shards at the same time. A shard that fails does not stop the others.
    pub(super) async fn at_each_leader<T>(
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
    pub(super) async fn statuses(&self) -> Result<Vec<StatusResponse>> {
        try_join_all((0..self.shards).map(async |shard| Ok(self.leader(shard).await?.1))).await
    }

    /// Returns the address and status of a shard's leader. Any node of the configuration may be down, hang, or
    /// have left the region.
    pub(super) async fn leader(&self, shard: u16) -> Result<(String, StatusResponse)> {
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
    pub(super) async fn running_with_a_log(&self) -> Vec<u64> {
        let answers = join_all(self.nodes.iter().map(|node| self.ask(node, 0))).await;
        let running = answers.into_iter().flatten().map(|(_, status)| status);
        running.filter(|status| !status.incarnation.is_empty()).map(|status| status.node).collect()
    }

    /// Returns the address and status of a node.
    async fn ask(&self, node: &config::Member, shard: u16) -> Result<(String, StatusResponse)> {
        let at = self.url(node);
        let mut shards = status::ask(&at, self.connect(&at, LEADER_WITHIN)).await?;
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
    pub(super) async fn connect(
        &self,
        at: &str,
        within: Duration,
    ) -> Result<ClusterClient<Channel>> {
        self.channel(at, within).await.map(cluster_at)
    }

    /// Does the same as [`connect`](Self::connect), for any service at the Raft port.
    pub(super) async fn channel(
        &self,
        at: &str,
        within: Duration,
    ) -> Result<tonic::transport::Channel> {
        let verifier = self.identity.node_verifier()?;
        channel_with(at, within, |to| Ok(to.tls_config_with_verifier(self.tls.clone(), verifier)?))
            .await
    }

    /// Returns the address of the node with this id.
    pub(super) fn address_of(&self, id: u64) -> Result<String> {
        let node = self.nodes.iter().find(|node| node.id == id);
        Ok(self.url(node.with_context(|| format!("node {id} is not in the configuration file"))?))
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

fn member(id: u64, nodes: &[config::Member]) -> Result<Member> {
    let node = nodes.iter().find(|node| node.id == id);
    let node = node.with_context(|| format!("node {id} is not in the configuration file"))?;
    let raft_address = node.raft.clone();
    let api_address = node.api.clone();
    Ok(Member { node: id, raft_address, api_address })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_moved_is_asked_where_it_is_and_named_as_the_members_have_it() {
        let node = |id: u64, raft: &str| config::Member {
            id,
            api: format!("api-{id}:1"),
            raft: raft.to_owned(),
            gossip: format!("gossip-{id}:1"),
        };
        let moved = config::Route { to: "b:1".to_owned(), via: "c:1".to_owned() };
        let authority = anabranch_gossip::DevCa::generate().unwrap();
        let region = Region {
            shards: 1,
            nodes: vec![node(1, "a:1"), node(2, "b:1")],
            routes: vec![moved],
            tls: ClientTlsConfig::new(),
            identity: authority.identity(&"eu".parse().unwrap(), &[]).unwrap(),
        };
        let urls: Vec<_> = region.nodes.iter().map(|node| region.url(node)).collect();
        assert_eq!(urls, ["https://a:1", "https://c:1"]);
        assert_eq!(member(2, &region.nodes).unwrap().raft_address, "b:1");
        assert!(member(3, &region.nodes).unwrap_err().to_string().contains("node 3"));
    }
}
