//! Positions in `$all`. One number means one place, in whichever region it is used.
//!
//! The upper 19 of its 63 bits are the *mark* of the log that it counts in. The lower 44 count that log's events from 1.
//! Clients add 1 to a position, so the mark cannot be in the lower bits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::region::Region;
use anabranch_core::{Context, Dot, EventId, Origin, Seq};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::KurrentDb;
use super::error::unreadable;
use crate::gateway::Pass;
use crate::views::read::{Snapshot, cut_abroad, cut_at};

const COUNT_BITS: u32 = 44;
const MARKS: u64 = 1 << (63 - COUNT_BITS);
/// Longest wait for the events or words that a position is about.
const PLACE_WITHIN: Duration = Duration::from_secs(1);

/// Name of an order, within a position. Positions of KurrentDB itself have the mark 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark(u64);

impl Mark {
    pub(super) const GLOBAL: Self = Self(1);

    /// Clients store positions, so this must never change.
    pub(super) fn of(origin: &Origin) -> Self {
        let hash =
            u128::from_be_bytes(EventId::of_dot(&Dot { origin: origin.clone(), seq: Seq(0) }).0);
        Self(2 + hash as u64 % (MARKS - 2))
    }

    /// Returns the position of the event that has `before` events before it.
    pub(super) fn position(self, before: u64) -> u64 {
        self.0 << COUNT_BITS | (before + 1)
    }
}

/// Order that a position counts in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Log {
    Own,
    Global,
    Abroad(Origin),
}

/// Place between two events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) log: Log,
    /// Number of events before it.
    pub(super) events: u64,
}

/// Side of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Before,
    After,
}

/// Returns every log that this region has heard of.
pub(super) fn origins(region: &Region) -> BTreeSet<&Origin> {
    let writers = region.frontier().iter().map(|(origin, _)| origin);
    writers.chain(region.peers().map(|word| &word.origin)).chain(region.origin()).collect()
}

fn log_of(region: &Region, position: u64) -> Result<Log, Status> {
    let mark = Mark(position >> COUNT_BITS);
    let marked =
        Vec::from_iter(origins(region).into_iter().filter(|origin| Mark::of(origin) == mark));
    let problem = match marked[..] {
        _ if mark == Mark::GLOBAL => return Ok(Log::Global),
        [origin] if Some(origin) == region.origin() => return Ok(Log::Own),
        [origin] => return Ok(Log::Abroad(origin.clone())),
        [] if mark == Mark(0) => "was not given out by Anabranch; it may be one of KurrentDB",
        [] => "is of a region that is not known here",
        _ => "fits two regions",
    };
    Err(Status::invalid_argument(format!(
        "position {position} {problem}; read from the start, or see docs/kurrentdb.md"
    )))
}

impl KurrentDb {
    /// Returns the mark of this region's log.
    pub(super) fn mark(&self) -> Result<Mark, Status> {
        let mark = self.state().region(|region| region.origin().map(Mark::of));
        mark.ok_or_else(|| Status::unavailable("the region is not born yet"))
    }

    /// Returns the place on one side of the event at `position`.
    pub(super) async fn place(&self, position: u64, side: Side) -> Result<Place, Status> {
        let log = self.state().region(|region| log_of(region, position))?;
        let events = (position % (1 << COUNT_BITS)).saturating_sub(u64::from(side == Side::Before));
        let until = Instant::now() + PLACE_WITHIN;
        match &log {
            Log::Own if !self.await_state(until, |region| region.position() >= events).await => {
                return Err(Status::unavailable(format!(
                    "position {position} is beyond the last event that this node holds"
                )));
            }
            // If that region is silent, its last words must do.
            Log::Abroad(origin) => {
                let has_told = |region: &Region| {
                    region
                        .peers()
                        .any(|word| word.origin == *origin && word.frontier.events() >= events)
                };
                self.await_state(until, has_told).await;
            }
            Log::Own | Log::Global => {}
        }
        Ok(Place { log, events })
    }

    /// Returns events that are before a place in a regional order. Of another region's, it may leave out the last few.
    pub(super) async fn cut(
        &self,
        pass: &Pass,
        Place { log, events }: Place,
    ) -> Result<Context, Status> {
        let state = Arc::clone(self.state());
        let entries = 1..state.applied().borrow().index + 1;
        let cut = match log {
            Log::Global => {
                return Err(Status::invalid_argument(
                    "a position of the global order is only for reads and catch-up subscriptions",
                ));
            }
            Log::Own => {
                pass.account
                    .long_work(move |_| cut_at(state.store(), &Snapshot::of(&*state), events))
                    .await
            }
            Log::Abroad(origin) => {
                pass.account.long_work(move |_| cut_abroad(&*state, &origin, events, entries)).await
            }
        };
        cut.map_err(unreadable)
    }

    /// Waits until the applied state passes a test. Returns false if it has not `until` then.
    pub(super) async fn await_state(&self, until: Instant, test: impl Fn(&Region) -> bool) -> bool {
        let mut applied = self.state().applied();
        while !self.state().region(&test) {
            if !matches!(timeout_at(until, applied.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::{Incarnation, RegionName, ShardId};

    use super::*;

    #[test]
    fn positions_that_clients_have_stored_keep_their_meaning() {
        let origin = Origin {
            region: RegionName::new("eu").unwrap(),
            incarnation: Incarnation(7),
            shard: ShardId(0),
        };
        assert_eq!(Mark::of(&origin).position(41), 2_741_249_613_812_989_994);
        assert_eq!(Mark::GLOBAL.position(0), (1 << 44) + 1);
    }
}
