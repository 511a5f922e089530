//! `anabranch members --ok-to-stop`.

use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use anabranch_procedures::region::{ASK_AGAIN, Region};

/// Waits until the region keeps a majority without these nodes, but at most `within`.
pub(super) async fn check(region: &Region, stopping: &[u64], within: Duration) -> Result<()> {
    let until = Instant::now() + within;
    loop {
        let checks = (0..region.shards).map(|shard| check_shard(region, shard, stopping));
        match try_join_all(checks).await {
            Err(_) if Instant::now() < until => sleep(ASK_AGAIN).await,
            Err(refusal) => return Err(refusal),
            Ok(pauses) => {
                if pauses.contains(&true) {
                    eprintln!(
                        "warning: a region with fewer than 3 voters pauses while one of them is down"
                    );
                }
                println!("ok to stop {stopping:?}");
                return Ok(());
            }
        }
    }
}

/// Returns true if the shard will pause, because it has too few voters to lose any.
async fn check_shard(region: &Region, shard: u16, stopping: &[u64]) -> Result<bool> {
    let (_, leader) = region.leader(shard).await?;
    let voters = leader.nodes.iter().filter(|node| node.voter).map(|node| node.node);
    let (leaving, staying): (Vec<u64>, Vec<u64>) = voters.partition(|id| stopping.contains(id));
    let asked = region.nodes.iter().filter(|node| staying.contains(&node.id));
    let answers = join_all(asked.map(|node| region.ask(node, shard))).await;
    let is_serving = |id: &u64| {
        let mut statuses = answers.iter().flatten().map(|(_, status)| status);
        statuses.any(|it| it.node == *id && it.leader != 0 && it.not_ready.is_empty())
    };
    let (serving, down): (Vec<u64>, Vec<u64>) = staying.iter().partition(|id| is_serving(id));
    let count = leaving.len() + staying.len();
    if leaving.is_empty() || 2 * serving.len() > count {
        return Ok(false);
    }
    if !down.is_empty() {
        bail!(
            "without nodes {leaving:?}, the region would have no majority, because nodes {down:?} do not serve"
        );
    }
    if leaving.len() > 1 {
        bail!("without nodes {leaving:?}, the region would have no majority; stop fewer at a time");
    }
    Ok(true)
}
