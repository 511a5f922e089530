//! Tells the throttle of a shard how far the other regions have come.

use std::time::Duration;

use anabranch_core::region::Region;
use anabranch_gossip::Gossip;
use anabranch_shard::{Report, Shard};

use super::Links;

/// Throttles appends, so that no member lacks events of this region that are older than `after`. Never returns.
#[anabranch_base::boxed]
pub async fn throttle_after(after: Duration, shard: Shard, gossip: Gossip) {
    let look = || {
        let links = Links(gossip.links(shard.id()));
        shard.region(|state| progress(state, &links)).unwrap_or_default()
    };
    shard.throttle().run(after, &look).await;
}

/// Returns the number of this region's events, and how many of them each member holds. A member without a session
/// is left out: a link that stops must not slow anyone.
fn progress(state: &Region, links: &Links) -> Option<(u64, Vec<Report>)> {
    let own = state.origin()?;
    // The others take no events from a parked region.
    let others = state.members().iter().filter(|_| state.is_member());
    let links = others
        .filter_map(|other| links.to_member(state, other))
        .filter(|link| link.connected && link.digest.is_some());
    let reports = links.filter_map(|link| {
        let held = link.holds.seq(own).0;
        Some(Report { region: link.region.clone(), held, rtt: link.rtt?, silent: link.silent })
    });
    Some((state.frontier().seq(own).0, reports.collect()))
}
