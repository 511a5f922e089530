//! `anabranch verify`.

mod report;

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_client::wire::StatusRequest;
use anabranch_procedures::verify::{self, Asked, Report};
use anabranch_proto::convert::shard_count;
use anyhow::{Context, Result};
use tonic::metadata::AsciiMetadataValue;

use super::connect::{Connect, answered};
use super::print::clean;
use super::{Exit, WrongUsage, kurrentdb};

/// Check that regions hold the same events
///
/// Give the addresses of one region. Its first node asks the other regions. Or give one address for each region, if no
/// node reaches them all. Regions that have received the same events are compared stream by stream.
///
/// While writes continue, regions rarely hold the same events at the same time. Then the command compares
/// the global order up to the point that is final in all of them, and each region's own events where two
/// regions hold the same number of them. The command also fails if a region reports a fork.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Longest time to wait until all regions hold the same events, in seconds
    #[arg(long, value_name = "SECONDS", value_parser = super::times::seconds::<u64>, default_value_t = 10)]
    wait: u64,
    /// Compare this region with the KurrentDB that it was imported from, instead of with other regions
    #[arg(long, value_name = "esdb://…")]
    from: Option<kurrentdb::Address>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Compares the regions. Waits for a full comparison as long as `args.wait` allows.
pub async fn run(args: Args) -> Result<Exit> {
    if let Some(from) = &args.from {
        return kurrentdb::verify(from, &args.connect.client().await?, args.json).await;
    }
    let (asked, shards) = asked(&args.connect).await?;
    let report = verify::run(&asked, shards, Duration::from_secs(args.wait)).await?;
    if args.json {
        println!("{}", report::as_json(&report))
    } else {
        print(&report)
    }
    Ok(if report.holds() { Exit::Done } else { Exit::Failed })
}

pub(super) fn print(report: &Report) {
    report::as_text(report).lines().for_each(|line| println!("{}", clean(line)));
}

/// Returns the nodes and regions to compare. If the given nodes are all of one region, the regions that they know are
/// among them. Also returns the number of shards.
async fn asked(connect: &Connect) -> Result<(Vec<Asked>, u32)> {
    let endpoints: BTreeSet<&String> = connect.endpoints().iter().collect();
    let mut asked = Vec::new();
    let mut statuses = Vec::new();
    for endpoint in endpoints {
        let mut cluster = connect.cluster(endpoint).await?;
        let status = cluster.status(StatusRequest { shard: 0 }).await;
        statuses.push(status.map_err(|status| answered(endpoint, status))?.into_inner());
        asked.push(Asked { endpoint: endpoint.clone(), cluster, region: None });
    }
    let status = &statuses[0];
    let shards = shard_count(status.shards).into();
    if statuses.iter().any(|other| other.region != status.region) {
        return Ok((asked, shards));
    }
    let (endpoint, cluster) = (asked[0].endpoint.clone(), asked[0].cluster.clone());
    let mut regions = Vec::from_iter(status.regions.iter().map(|it| &it.region));
    if asked.len() > 1 {
        regions.retain(|region| **region != status.region);
    } else if regions.len() < 2 {
        let problem = format!("{endpoint} knows no other region, so there is nothing to compare");
        return Err(WrongUsage(problem).into());
    } else {
        asked.clear();
    }
    for region in regions {
        let region = AsciiMetadataValue::try_from(region).context("read the name of a region")?;
        let (endpoint, cluster) = (endpoint.clone(), cluster.clone());
        asked.push(Asked { endpoint, cluster, region: Some(region) });
    }
    Ok((asked, shards))
}
