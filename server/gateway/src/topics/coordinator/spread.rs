//! Waiting until other regions hold what this node holds.

use std::collections::BTreeSet;
use std::time::Duration;

use anabranch_core::event::category;
use anabranch_core::{Context, RegionName};
use tokio::time::{Instant, sleep};

use super::Trouble;
use crate::Gateway;

/// Longest wait, and the pause between two looks at the receipts.
const HELD_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Returns the other members that are known to hold a context, each with all that it holds.
fn holders(gateway: &Gateway, context: &Context) -> Vec<(RegionName, Context)> {
    let shard = gateway.first_shard();
    let mut heard = shard.heard();
    shard.region(|region| {
        heard.retain(|digest| {
            region.membership().is_present(&digest.origin)
                && region.members().contains(&digest.origin.region)
                && digest.frontier.covers(context)
        });
    });
    heard.into_iter().map(|digest| (digest.origin.region, digest.frontier)).collect()
}

/// Returns the number of regions that must hold the records of all these streams.
pub(in crate::topics) fn regions_for<'a>(
    gateway: &Gateway,
    streams: impl IntoIterator<Item = &'a str>,
) -> u32 {
    gateway.region(|region| {
        let regions = |stream| region.retention().topic(category(stream)).settings.regions;
        streams.into_iter().map(regions).max().unwrap_or(1)
    })
}

/// Waits until so many regions, this one included, hold all that this node holds now. Returns false if they do not.
pub(in crate::topics) async fn await_regions(gateway: &Gateway, regions: u32) -> bool {
    if regions <= 1 {
        return true;
    }
    let held = gateway.first_shard().state().frontier();
    let deadline = Instant::now() + HELD_WITHIN;
    while holders(gateway, &held).len() + 1 < regions as usize {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(LOOK_EVERY).await;
    }
    true
}

/// Waits until the homes of the compacted topics among these streams hold all that this region has written.
/// An end offset then covers the staged batches, even if this region is away.
pub(super) async fn await_homes(gateway: &Gateway, streams: &[String]) -> Result<(), Trouble> {
    let log = gateway.first_shard().state();
    let own = gateway.identity().region();
    let homes = || -> BTreeSet<RegionName> {
        log.region(|region| {
            let compacts = |of: &&String| region.retention().topic(category(of)).settings.compacts;
            let homes = streams.iter().filter(compacts).filter_map(|of| region.homes().of(of));
            homes.map(|home| home.region.clone()).filter(|home| home != own).collect()
        })
    };
    let written = of_region(&log.frontier(), own);
    let deadline = Instant::now() + HELD_WITHIN;
    let mut reached = BTreeSet::new();
    while let Some(home) = homes().into_iter().find(|home| !reached.contains(home)) {
        let held = holders(gateway, &written).into_iter().find(|(name, _)| *name == home);
        // The home may have handed a topic over before it got the batches. This node must know that.
        if let Some((_, held)) = held
            && log.await_context(&of_region(&held, &home), deadline).await.is_ok()
        {
            reached.insert(home);
        } else if Instant::now() < deadline {
            sleep(LOOK_EVERY).await;
        } else {
            return Err(Trouble::HomeAway(home));
        }
    }
    Ok(())
}

fn of_region(context: &Context, region: &RegionName) -> Context {
    let own = context.iter().filter(|(origin, _)| origin.region == *region);
    own.map(|(origin, seq)| (origin.clone(), seq)).collect()
}
