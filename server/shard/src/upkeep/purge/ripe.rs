//! Decides when garbage may go: once it is final, and every region holds it.

use std::time::Duration;

use anabranch_core::Context;
use anabranch_core::atlas::members::Status;
use anabranch_core::purge::Garbage;
use anabranch_core::region::Region;
use tokio::time::Instant;

use crate::apply::state::ShardState;

/// Longest wait of one copy of the garbage. It keeps old heads in memory and on the disk.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// Garbage at one moment, with the end of the final order just before it.
pub(super) struct Known {
    pub garbage: Garbage,
    at: Instant,
    pub final_cut: Context,
}

/// Garbage that waits for other regions. Under load, they never hold the newest events.
#[derive(Default)]
pub(super) struct Ripening(Option<Known>);

impl Ripening {
    /// Returns the newest garbage that may go.
    pub(super) fn take(&mut self, state: &ShardState) -> Option<Known> {
        let final_cut = state.order().cut;
        state.region(|region| {
            let waiting = self.0.take();
            if !may_purge(region) {
                return None;
            }
            let safe = held_by_all(region).meet(&final_cut);
            let is_ripe = |known: &Known| safe.covers(known.garbage.frontier());
            let now = Known { garbage: Garbage::of(region), at: Instant::now(), final_cut };
            if is_ripe(&now) {
                Some(now)
            } else if waiting.as_ref().is_none_or(is_ripe) {
                self.0 = Some(now);
                waiting
            } else {
                self.0 = waiting.filter(|known| known.at.elapsed() < WAIT_MAX);
                None
            }
        })
    }
}

/// Returns true if the members allow a purge. The log does not say what a guest holds.
pub(super) fn may_purge(region: &Region) -> bool {
    region.is_member() && region.membership().with(Status::Guest).next().is_none()
}

/// Returns the events that every region which may still write has confirmed.
fn held_by_all(region: &Region) -> Context {
    let lives = region.writers().map(|name| region.life_of(name));
    lives.filter(|life| *life != region.origin()).fold(region.frontier().clone(), |held, life| {
        let word = region.peers().find(|word| Some(&word.origin) == life);
        word.map_or_else(Context::new, |word| held.meet(&word.frontier))
    })
}
