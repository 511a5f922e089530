//! `anabranch verify`.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anabranch_client::Channel;
use anabranch_client::wire::cluster_client::ClusterClient;
use anabranch_client::wire::{FingerprintRequest, StatusRequest};
use anabranch_core::compare::{Agreement, Difference, Held, compare, differing_streams};
use anabranch_proto::convert;
use anabranch_proto::convert::shard_count;
use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

use super::connect::{Connect, answered};
use super::print::clean;
use super::{Exit, WrongUsage, kurrentdb};
use report::Report;

/// Pause between two comparisons while regions catch up with each other.
const LOOK_EVERY: Duration = Duration::from_millis(200);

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

/// Region to compare, and the connection to ask it through.
struct Asked {
    endpoint: String,
    cluster: ClusterClient<Channel>,
    /// Region that the node passes the questions on to; `None` if the node itself answers.
    region: Option<AsciiMetadataValue>,
}

impl Asked {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(region) = &self.region {
            request.metadata_mut().insert(convert::REGION, region.clone());
        }
        request
    }

    /// Returns what the region holds now, with details for the streams of `buckets`.
    async fn look(&self, shard: u32, buckets: &[u32]) -> Result<Held> {
        let mut cluster = self.cluster.clone();
        let failed = |status| answered(&self.endpoint, status);
        let request = FingerprintRequest { shard, buckets: buckets.to_vec() };
        let answer = cluster.fingerprint(self.request(request)).await.map_err(failed)?;
        let request = self.request(StatusRequest { shard });
        let status = cluster.status(request).await.map_err(failed)?;
        let held = convert::held(&self.endpoint, answer.into_inner(), status.into_inner());
        held.with_context(|| format!("{} sent an answer that cannot be read", self.endpoint))
    }

    /// Describes a fork that the region's leader knows of.
    async fn fork(&self, shard: u32) -> Result<Option<String>> {
        let mut cluster = self.cluster.clone();
        let failed = |status| answered(&self.endpoint, status);
        let request = self.request(StatusRequest { shard });
        let mut status = cluster.status(request).await.map_err(failed)?.into_inner();
        if status.leader != 0 && status.leader != status.node {
            let mut request = Request::new(StatusRequest { shard });
            request.metadata_mut().insert(convert::REGION, status.region.parse()?);
            status = cluster.status(request).await.map_err(failed)?.into_inner();
        }
        let forked = status.regions.iter().chain(&status.outside).find(|region| region.forked);
        Ok(forked.map(|region| format!("{} reports that {}", status.region, region.problem)))
    }
}

/// Compares the regions. Waits for a full comparison as long as `args.wait` allows.
pub async fn run(args: Args) -> Result<Exit> {
    if let Some(from) = &args.from {
        return kurrentdb::verify(from, &args.connect.client().await?, args.json).await;
    }
    let (asked, shards) = asked(&args.connect).await?;
    let deadline = Instant::now() + Duration::from_secs(args.wait);
    let reports =
        try_join_all((0..shards).map(|shard| compare_shard(&asked, shard, deadline))).await?;
    let report = reports.into_iter().reduce(Report::and).expect("there is a shard");
    if args.json {
        println!("{}", report.as_json())
    } else {
        print!("{}", clean_lines(&report.as_text()))
    }
    Ok(if report.holds() { Exit::Done } else { Exit::Failed })
}

async fn compare_shard(asked: &[Asked], shard: u32, deadline: Instant) -> Result<Report> {
    loop {
        let held = match look(asked, shard, &[]).await {
            // A link between regions may be about to come back.
            Err(_) if asked.iter().any(|it| it.region.is_some()) && Instant::now() < deadline => {
                sleep(LOOK_EVERY).await;
                continue;
            }
            held => held?,
        };
        let compared = compare(&held);
        // Branches of different lengths have no hashes in common that could be compared here.
        if matches!(compared, Ok(Agreement::Partial { .. })) {
            let forks = try_join_all(asked.iter().map(|asked| asked.fork(shard))).await?;
            if let Some(difference) = forks.into_iter().flatten().next() {
                return Ok(Report::Differ { difference, streams: BTreeMap::new() });
            }
        }
        match compared {
            Ok(Agreement::Partial { .. }) if Instant::now() < deadline => sleep(LOOK_EVERY).await,
            Ok(agreement) => return Ok(Report::agree(&held, agreement)),
            Err(difference) => return differ(asked, shard, difference).await,
        }
    }
}

fn clean_lines(text: &str) -> String {
    text.lines().map(|line| clean(line) + "\n").collect()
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

/// Returns what each region holds now, with details for the streams of `buckets`.
async fn look(asked: &[Asked], shard: u32, buckets: &[u32]) -> Result<Vec<Held>> {
    try_join_all(asked.iter().map(|asked| asked.look(shard, buckets))).await
}

async fn differ(asked: &[Asked], shard: u32, difference: Difference) -> Result<Report> {
    let streams = match &difference {
        Difference::Buckets { buckets, .. } => {
            differing_streams(&look(asked, shard, buckets).await?)
        }
        _ => BTreeMap::new(),
    };
    Ok(Report::Differ { difference: difference.to_string(), streams })
}
