//! Draws the changes of the regions that an operator makes, one after the other.
//!
//! With an odd seed, one region joins first. Then regions are parked and switched over in turn. The last change
//! depends on the remainder of the seed divided by three: 1 seals a region, and 2 lets a region leave. With 0
//! all regions stay, because some checks are stricter then.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::plan::{CALM_BEFORE, millis};

/// Length of a run for each change. Other faults can hold a command up for about ten seconds.
const SECONDS_EACH: u64 = 15;
/// Number of changes in a short run.
const CHANGES_MIN: u64 = 4;

/// Procedure of an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Procedure {
    /// The region was started as a guest, and joins.
    Join,
    /// The region is cut off and parked. After this time the cut heals, and the region returns.
    Park(Duration),
    /// The region goes on standby. After this time it is promoted.
    SwitchOver(Duration),
    /// The region leaves, and its nodes are stopped.
    Leave,
    /// The region is cut off for this time, so that it has events to lose. Then it is killed and sealed.
    Seal(Duration),
}

/// Change of the regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    /// Earliest time when the change begins, since the beginning of the plan.
    pub at: Duration,
    /// Steps of the change.
    pub procedure: Procedure,
    /// Region that is changed.
    pub region: usize,
    /// Region that the operator asks.
    pub by: usize,
}

/// Draws the changes of a seed for a run of this length, in order.
pub fn changes(seed: u64, regions: usize, lasts: Duration) -> Vec<Change> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let count = (lasts.as_secs() / SECONDS_EACH).max(CHANGES_MIN) as u32;
    // The last change gets more time, so that clients still write after it.
    let step = lasts * 2 / (2 * count + 1);
    let draw = |nth: u32| {
        let time = millis(&mut rng, 1_000, 3_000);
        let is_last = nth + 1 == count;
        let procedure = match seed % 3 {
            1 if is_last => Procedure::Seal(time),
            2 if is_last => Procedure::Leave,
            _ if nth == 0 && seed % 2 == 1 => Procedure::Join,
            _ if nth % 2 == 1 => Procedure::Park(time),
            _ => Procedure::SwitchOver(time),
        };
        let region = rng.random_range(0..regions);
        let by = (region + rng.random_range(1..regions)) % regions;
        let at = CALM_BEFORE + step * nth + millis(&mut rng, 0, 3_000);
        Change { at, procedure, region, by }
    };
    (0..count).map(draw).collect()
}
