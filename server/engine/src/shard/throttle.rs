//! Allowance of events for the clients of this region, while another region cannot keep up with them.

use std::time::Duration;

use anabranch_core::{Refusal, RegionName};
use parking_lot::Mutex;

/// Slows appends down. It is off until something is granted.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Option<Allowance>>);

#[derive(Debug)]
struct Allowance {
    behind: RegionName,
    /// Events that are left. A large append makes a debt.
    events: i64,
}

impl Throttle {
    /// Time between two grants.
    pub const PERIOD: Duration = Duration::from_millis(250);

    /// Grants events for one period, because a region is behind. `None` turns the throttle off.
    pub fn grant(&self, grant: Option<(RegionName, u64)>) {
        let mut allowance = self.0.lock();
        match (&*allowance, &grant) {
            (None, Some((behind, _))) => {
                tracing::warn!(%behind, "appends are slowed down, because a region is behind by more than throttle-after")
            }
            (Some(_), None) => tracing::info!("appends are no longer slowed down"),
            _ => {}
        }
        let debt = allowance.as_ref().map_or(0, |left| left.events.min(0));
        *allowance = grant.map(|(behind, events)| Allowance {
            behind,
            events: debt.saturating_add_unsigned(events),
        });
    }

    /// Refuses if the allowance is used up.
    pub fn check(&self) -> Result<(), Refusal> {
        match &*self.0.lock() {
            Some(Allowance { behind, events: ..=0 }) => Err(Refusal::too_many(
                format!("events that {behind} does not hold yet"),
                Self::PERIOD,
            )),
            _ => Ok(()),
        }
    }

    /// Counts events that were written.
    pub fn count(&self, events: u32) {
        if let Some(left) = &mut *self.0.lock() {
            left.events -= i64::from(events);
        }
    }
}
