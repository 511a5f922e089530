//! Compares the events that regions hold.

use std::collections::BTreeMap;
use std::time::Duration;

use anabranch_client::Channel;
use anabranch_client::wire::cluster_client::ClusterClient;
use anabranch_client::wire::{FingerprintRequest, StatusRequest};
use anabranch_core::compare::{Agreement, Difference, Held, compare, differing_streams};
use anabranch_proto::convert;
use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

use crate::errors::answered;
use crate::region::Region;
use crate::steps::ATTEMPT;

/// Pause between two comparisons while regions catch up with each other.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Result of a comparison.
#[derive(Debug)]
pub enum Report {
    /// No contradiction was found.
    Agree {
        agreement: Agreement,
        /// Nodes of the same region, which were compared as if they were regions.
        of_one_region: Vec<String>,
    },
    /// A contradiction was found.
    Differ {
        difference: String,
        /// Streams that differ, each with its number of events at each address.
        streams: BTreeMap<String, Vec<(String, u64)>>,
    },
}

impl Report {
    /// Reports an agreement between `held`.
    pub fn agree(held: &[Held], agreement: Agreement) -> Self {
        let of_same =
            |one: &&Held| held.iter().filter(|other| other.region == one.region).count() > 1;
        let of_one_region = held.iter().filter(of_same).map(|held| held.at.clone()).collect();
        Self::Agree { agreement, of_one_region }
    }

    /// Adds the report about another shard. The first contradiction counts.
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Agree { agreement, of_one_region }, Self::Agree { agreement: also, .. }) => {
                Self::Agree { agreement: agreement.and(also), of_one_region }
            }
            (differ @ Self::Differ { .. }, _) | (_, differ) => differ,
        }
    }

    /// Returns true if something was compared and is equal.
    pub fn holds(&self) -> bool {
        match self {
            Self::Agree { agreement: Agreement::Partial { global, chains }, .. } => {
                *global > 0 || *chains > 0
            }
            Self::Agree { agreement: Agreement::Full { .. }, .. } => true,
            Self::Differ { .. } => false,
        }
    }
}

/// Region to compare, and the connection to ask it through.
pub struct Asked {
    pub endpoint: String,
    pub cluster: ClusterClient<Channel>,
    /// Region that the node passes the questions on to; `None` if the node itself answers.
    pub region: Option<AsciiMetadataValue>,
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

/// Compares the regions in all shards. Waits up to `wait` until they hold the same events.
pub async fn run(asked: &[Asked], shards: u32, wait: Duration) -> Result<Report> {
    let deadline = Instant::now() + wait;
    let reports =
        try_join_all((0..shards).map(|shard| compare_shard(asked, shard, deadline))).await?;
    Ok(reports.into_iter().reduce(Report::and).expect("there is a shard"))
}

/// Compares the nodes of a region with each other and with all other members, through their Raft ports.
/// Returns `None` if there is only one node.
pub async fn through(region: &Region) -> Result<Option<Report>> {
    let (leader, status) = region.leader(0).await?;
    let mut asked = Vec::new();
    for node in &status.nodes {
        let endpoint = region.address_of(node.node)?;
        asked.push(Asked {
            cluster: region.connect(&endpoint, ATTEMPT).await?,
            endpoint,
            region: None,
        });
    }
    let others =
        status.regions.iter().filter(|other| other.region != status.region && !other.parked);
    for other in others {
        let cluster = region.connect(&leader, ATTEMPT).await?;
        asked.push(Asked {
            endpoint: leader.clone(),
            cluster,
            region: Some(other.region.parse()?),
        });
    }
    if asked.len() < 2 {
        return Ok(None);
    }
    run(&asked, region.shards.into(), ATTEMPT / 3).await.map(Some)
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
