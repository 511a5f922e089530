//! Waits until a change that takes something away is in force: [`Reach`] says where.
//!
//! The node that the client has called waits, by its own log. So it does not matter who has written the change.

use std::time::Duration;

use anabranch_core::Context;
use anabranch_core::refusal::Unconfirmed;
use anabranch_core::region::Reach;
use anabranch_core::shard::Destination;
use tokio::time::{Instant, timeout_at};

use super::admit::with_margin;
use crate::{Append, Appends, Call};

/// Longest wait, unless the caller gives one. The Rust client gives an attempt 3 s.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(2_500);

/// Regions that an append waits for.
pub struct Confirmation {
    reach: Reach,
    deadline: Instant,
}

impl Appends {
    /// Returns what an append must wait for once it is written, if anything. Call it before.
    pub fn confirmation_of(&self, call: &Call, append: &Append) -> Option<Confirmation> {
        let events = &append.submission.request.events;
        if call.is_forwarded || call.hops > 0 || !events.iter().any(|one| one.is_of_the_store()) {
            return None;
        }
        let reach = self.gateway.region(|region| region.reach_of(events))?;
        let within = with_margin(call.within.unwrap_or(self.gateway.settings().append_within));
        let wait = append.regions_within.unwrap_or(CONFIRMED_WITHIN).min(within);
        Some(Confirmation { reach, deadline: Instant::now() + wait })
    }

    /// Waits until enough regions hold the `written` events of some shards, and returns their number.
    ///
    /// # Errors
    /// The regions that are missing at the deadline.
    #[anabranch_base::boxed]
    pub async fn await_in_force(
        &self,
        Confirmation { reach, deadline }: Confirmation,
        to: Destination,
        written: &Context,
    ) -> Result<u32, Unconfirmed> {
        let mut reached = Vec::new();
        let shards = self.gateway.shards().iter();
        for shard in
            shards.filter(|one| [Destination::Every, Destination::One(one.id())].contains(&to))
        {
            let written = written.of_shard(shard.id());
            let mut applied = shard.state().applied();
            loop {
                applied.borrow_and_update();
                let checked = shard.region(|region| region.check_in_force(reach, &written));
                let unconfirmed = match checked {
                    Ok(regions) => break reached.push(regions),
                    Err(unconfirmed) => unconfirmed,
                };
                if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                    return Err(unconfirmed);
                }
            }
        }
        Ok(reached.into_iter().min().unwrap_or(1))
    }
}
