//! Slows the writers of this region down while another region is too far behind.
//!
//! They may then append half of what that region takes in. So the lag shrinks while they go on.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anabranch_core::RegionName;
use anabranch_core::region::Region;
use anabranch_gossip::Gossip;
use tokio::time::{Instant, sleep};

use super::Links;
use crate::shard::{Shard, Throttle};

/// Events that are granted in each period, even if the other region takes nothing in.
const EVENTS_MIN: u64 = 25;

/// Throttles appends while a member lacks events of this region that are older than `after`. Never returns.
pub async fn throttle_after(after: Duration, shard: Shard, gossip: Gossip) {
    let mut lag = Lag::default();
    loop {
        sleep(Throttle::PERIOD).await;
        let links = Links(gossip.links(shard.id()));
        let Some((written, held)) = shard.state().region(|state| progress(state, &links)) else {
            continue;
        };
        shard.throttle().grant(lag.look(Instant::now(), after, written, held));
    }
}

/// Returns the number of this region's events, and how many of them each member holds. A member without a session
/// is left out: a link that stops must not slow anyone.
fn progress(state: &Region, links: &Links) -> Option<(u64, BTreeMap<RegionName, u64>)> {
    let own = state.origin()?;
    // The others take no events from a parked region.
    let others = state.members().iter().filter(|_| state.is_member());
    let links = others
        .filter_map(|other| links.to_member(state, other))
        .filter(|link| link.connected && link.digest.is_some());
    Some((
        state.frontier().seq(own).0,
        links.map(|link| (link.region.clone(), link.holds.seq(own).0)).collect(),
    ))
}

#[derive(Default)]
struct Lag {
    /// Number of this region's events at each recent look.
    written: VecDeque<(Instant, u64)>,
    /// Number of them that every member should hold by now.
    due: u64,
    held: BTreeMap<RegionName, u64>,
}

impl Lag {
    /// Returns the region that is furthest behind, if any is too far, and the events to grant.
    fn look(
        &mut self,
        now: Instant,
        after: Duration,
        written: u64,
        held: BTreeMap<RegionName, u64>,
    ) -> Option<(RegionName, u64)> {
        self.written.push_back((now, written));
        while let Some((_, due)) = self.written.pop_front_if(|(at, _)| now - *at >= after) {
            self.due = due;
        }
        let before = std::mem::replace(&mut self.held, held);
        // A renewed region counts its events from 0 again.
        let due = self.due.min(written);
        let (region, held) =
            self.held.iter().filter(|(_, held)| **held < due).min_by_key(|(_, held)| **held)?;
        let taken = before.get(region).map_or(0, |before| held.saturating_sub(*before));
        Some((region.clone(), EVENTS_MIN.max(taken / 2)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_that_takes_half_of_the_load_stays_near_and_writers_never_stop() {
        let throttle = Throttle::default();
        let mut lag = Lag::default();
        let mut now = Instant::now();
        let mut written = 0;
        let mut held = 0;
        for _ in 0..1_000 {
            let appended = 100
                * (0..20).filter(|_| throttle.check().map(|()| throttle.count(100)).is_ok()).count()
                    as u64;
            written += appended;
            held = written.min(held + 1_000);
            now += Throttle::PERIOD;
            throttle.grant(lag.look(
                now,
                10 * Throttle::PERIOD,
                written,
                [("us".parse().unwrap(), held)].into(),
            ));
            assert!(appended >= 500 && written - held <= 25_000, "{appended} {written} {held}");
        }
        assert_eq!(held, 1_000_000, "the link is never idle");
        assert_eq!(lag.look(now, Duration::ZERO, written, BTreeMap::new()), None);
    }
}
