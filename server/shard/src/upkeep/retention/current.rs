//! Waits until this region knows that its retention policies are current (ADR 0024).
//!
//! Another region may have raised a limit. Once each member has promised that it wrote nothing more up to some time, all changes
//! of policies up to that time are here.

use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Region;
use anabranch_core::retention::{Record, Scope};
use anabranch_core::{Context, RegionName, Stamp};
use tokio::time::{Instant, timeout};

use super::{APPEND_WITHIN, SWEEP_EVERY};
use crate::Shard;

/// Time for which the promises that other events cause are awaited, before this region asks for some.
const ASK_AFTER: Duration = Duration::from_millis(300);
/// Time after which the log names the regions that a sweep waits for.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// Returns the other members that have not promised `until`.
fn awaited(region: &Region, until: Stamp) -> Vec<RegionName> {
    let own = region.origin().map(|own| &own.region);
    let others = region.members().iter().filter(|name| Some(*name) != own);
    others.filter(|name| region.watermark_of(name) < until).cloned().collect()
}

impl Shard {
    /// Waits until the other members have promised `now_ms`, and the stamps of all events that are here. That lasts as long as
    /// one of them is away. Returns false if this node has stopped leading meanwhile.
    ///
    /// Idle regions make no promises. They answer a record about `scope` that deletes nothing, like any event.
    pub(super) async fn await_current(&self, scope: &Scope, now_ms: u64) -> anyhow::Result<bool> {
        let not_before = Stamp::from_unix_ms(now_ms);
        let until = self.region(Region::last_stamp).max(not_before);
        let term = self.raft().leadership().borrow().term;
        let mut applied = self.state().applied();
        let mut ask_at = Some(Instant::now() + ASK_AFTER);
        let mut warn_at = Some(Instant::now() + WARN_AFTER);
        while !planted::is(Bug::SweepsByStalePolicy) {
            applied.borrow_and_update();
            let regions = self.region(|region| awaited(region, until));
            if regions.is_empty() {
                break;
            }
            if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                for region in regions {
                    tracing::warn!(%region, "retention deletes nothing until this region answers, or is suspended");
                }
            }
            let leads = {
                let leadership = self.raft().leadership();
                let now = leadership.borrow();
                now.ready && now.term == term
            };
            if !leads {
                return Ok(false);
            }
            if ask_at.take_if(|at| *at <= Instant::now()).is_some() {
                let cuts = vec![(scope.clone(), Context::new())];
                let asking = Record::Deleted { not_before, cuts }.event();
                self.append_here(Some(Instant::now() + APPEND_WITHIN), asking.into()).await?;
            }
            let pause = ask_at.map_or(SWEEP_EVERY, |at| at - Instant::now());
            drop(timeout(pause, applied.changed()).await);
        }
        Ok(true)
    }
}
