//! `anabranch members`.

mod stopping;

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anabranch_client::wire::StatusResponse;
use anabranch_core::RegionName;
use anabranch_gossip::{TlsIdentity, region_server_name};
use anabranch_procedures::region::{Dial, Region};
use anabranch_server::config::Config;
use anyhow::{Context, Result, bail};
use tonic::transport::{ClientTlsConfig, Identity};

use super::connect::{Connect, channel_with};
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

/// Shows the members, after a change if one was requested.
pub async fn run(args: Args) -> Result<Exit> {
    if let Some(config) = args.config.as_ref().filter(|_| args.connect.has_endpoint_flag()) {
        check_same_region(config, &args.connect).await?;
    }
    let shards = match &args.config {
        Some(config) if !args.ok_to_stop.is_empty() => {
            let region = region_of(config)?;
            args.ok_to_stop.iter().try_for_each(|id| region.member(*id).map(drop))?;
            stopping::check(&region, &args.ok_to_stop, Duration::from_secs(args.within)).await?;
            return Ok(Exit::Done);
        }
        Some(config) => {
            let region = region_of(config)?;
            if !(args.voters.is_empty() && args.moved.is_empty()) {
                let within = Duration::from_secs(args.within);
                region.change_voters(&args.voters, &args.moved, within).await?;
            }
            region.statuses().await?
        }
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

/// Reads the addresses and the certificate of a region from the configuration file of one of its nodes.
pub(super) fn region_of(config: &Path) -> Result<Region> {
    let config = Config::read(config)?;
    let region = RegionName::new(&config.region)
        .with_context(|| format!("region {:?} of the configuration", config.region))?;
    let read = crate::input::read;
    let tls = ClientTlsConfig::new()
        .identity(Identity::from_pem(read(&config.tls.cert)?, read(&config.tls.key)?))
        .domain_name(region_server_name(&region));
    let identity = TlsIdentity::from_files(&config.tls.ca, &config.tls.cert, &config.tls.key)?
        .trusting(None, config.tls.withdrawn.as_deref())?;
    Ok(Region::new(&config, Arc::new(Certified { tls, identity })))
}

/// Connections with the certificate of a region.
struct Certified {
    tls: ClientTlsConfig,
    identity: TlsIdentity,
}

#[async_trait::async_trait]
impl Dial for Certified {
    async fn dial(&self, at: &str, within: Duration) -> Result<tonic::transport::Channel> {
        let verifier = self.identity.node_verifier()?;
        channel_with(at, within, |to| Ok(to.tls_config_with_verifier(self.tls.clone(), verifier)?))
            .await
    }
}
