//! Positions in `$all`. One number means one place, in whichever region it is used.
//!
//! A position is the *mark* of a log plus the number of an event in that log, from 1. Marks are hashes, spread over the
//! numbers that a double holds exactly. Earlier releases gave out *long* positions, whose marks reach up to 2^63.
//!
//! Programs compare positions with those that they have stored. So an installation that began with long positions keeps them,
//! in all calls, until its operator says otherwise.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::region::Region;
use anabranch_core::{Context, Dot, EventId, Origin, Seq};
use anabranch_engine::gateway::Pass;
use anabranch_views::read::{Snapshot, cut_abroad, cut_at};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::KurrentDb;
use super::error::unreadable;

/// Number of events that a log has room for. Positions of KurrentDB itself are below it.
const EVENTS_MAX: u64 = 1 << 44;
/// End of the whole numbers that a double holds exactly.
const EXACT_END: u64 = 1 << 53;
/// Number of events by which a log may be ahead of this node. A position beyond that belongs to another log.
const AHEAD_MAX: u64 = 1 << 32;
/// Longest wait for the events or words that a position is about.
const PLACE_WITHIN: Duration = Duration::from_secs(1);

/// Position before the first event of a log. Clients store positions, so marks must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark(u64);

impl Mark {
    pub(super) const GLOBAL: Self = Self(EVENTS_MAX);

    fn of(origin: &Origin) -> Self {
        Self(2 * EVENTS_MAX + hash_of(origin) % (EXACT_END - 3 * EVENTS_MAX))
    }

    fn long(origin: &Origin) -> Self {
        Self((2 + hash_of(origin) % ((1 << 19) - 2)) * EVENTS_MAX)
    }

    fn own(region: &Region, wants_short: bool) -> Option<Self> {
        region.origin().map(if wants_short || !began_long(region) { Self::of } else { Self::long })
    }

    /// Returns the number of the event at `position`, if the position counts from this mark.
    fn number_in(self, region: &Region, position: u64) -> Option<u64> {
        position.checked_sub(self.0).filter(|number| *number <= region.position() + AHEAD_MAX)
    }

    /// Returns the position of the event that has `before` events before it.
    pub(super) fn position(self, before: u64) -> u64 {
        self.0 + before + 1
    }
}

fn hash_of(origin: &Origin) -> u64 {
    u128::from_be_bytes(EventId::of_dot(&Dot { origin: origin.clone(), seq: Seq(0) }).0) as u64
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

/// Returns true if a release with long positions has founded the installation.
fn began_long(region: &Region) -> bool {
    origins(region).into_iter().any(|origin| origin.incarnation.is_of_early_founder())
}

/// Returns the log that a position counts in, and the number of its event.
fn log_of(region: &Region, position: u64) -> Result<(Log, u64), Status> {
    if position / EVENTS_MAX == 1 {
        return Ok((Log::Global, position - Mark::GLOBAL.0));
    }
    let marks = origins(region)
        .into_iter()
        .flat_map(|origin| [(origin, Mark::of(origin)), (origin, Mark::long(origin))]);
    let fitting = Vec::from_iter(
        marks.filter_map(|(origin, mark)| Some((origin, mark.number_in(region, position)?))),
    );
    let problem = match fitting[..] {
        [(origin, number)] if Some(origin) == region.origin() => return Ok((Log::Own, number)),
        [(origin, number)] => return Ok((Log::Abroad(origin.clone()), number)),
        [] if position < EVENTS_MAX => "was not given out by Anabranch; it may be one of KurrentDB",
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
        let wants_short = self.gateway().settings().kurrentdb_short_positions;
        let mark = self.state().region(|region| Mark::own(region, wants_short));
        mark.ok_or_else(|| Status::unavailable("the region is not born yet"))
    }

    /// Returns the mark for a reader that resumes at `position`. After a long position it gets long ones: read models
    /// ignore events whose position is below their checkpoint.
    pub(super) fn mark_after(&self, position: u64) -> Result<Mark, Status> {
        let long = self.state().region(|region| {
            let is_long = origins(region)
                .into_iter()
                .any(|origin| Mark::long(origin).number_in(region, position).is_some());
            region.origin().filter(|_| is_long).map(Mark::long)
        });
        long.map_or_else(|| self.mark(), Ok)
    }

    /// Returns the place on one side of the event at `position`.
    pub(super) async fn place(&self, position: u64, side: Side) -> Result<Place, Status> {
        let (log, number) = self.state().region(|region| log_of(region, position))?;
        let events = number.saturating_sub(u64::from(side == Side::Before));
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
    use anabranch_views::read::testing::{Site, origin};

    use super::*;

    #[test]
    fn an_installation_of_an_earlier_release_keeps_long_positions_until_it_opts_out() {
        let site = Site::new("eu", &["eu"], 4);
        let marks = site.state.region(|region| [false, true].map(|short| Mark::own(region, short)));
        assert_eq!(marks, [Mark::long(&origin("eu")), Mark::of(&origin("eu"))].map(Some));
    }

    #[test]
    fn positions_that_clients_have_stored_keep_their_meaning() {
        let origin = Origin {
            region: RegionName::new("eu").unwrap(),
            incarnation: Incarnation(7),
            shard: ShardId(0),
        };
        assert_eq!(Mark::long(&origin).position(41), 2_741_249_613_812_989_994);
        assert_eq!(Mark::GLOBAL.position(0), (1 << 44) + 1);
    }
}
