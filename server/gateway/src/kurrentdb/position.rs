//! Positions in `$all`. One number means one place, in whichever region it is used.
//!
//! A position is the *mark* of a log plus the number of an event in that log, from 1. Marks are hashes, spread over the
//! numbers that a double holds exactly. Earlier releases gave out *long* positions, whose marks reach up to 2^63.
//!
//! Programs compare positions with those that they have stored. So an installation that began with long positions keeps them,
//! in all calls, until its operator says otherwise.
//!
//! From low to high, short positions are those of the global order, of first lives, and of later [`lives`].

mod lives;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anabranch_core::planted::{self, Bug};
use anabranch_core::region::Region;
use anabranch_core::{Context, Dot, EventId, Incarnation, Origin, Seq};
use anabranch_views::read::{Snapshot, cut_abroad, cut_at};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

pub use self::lives::GlobalMarks;
use self::lives::{JUMP_MAX, jump_of};
use super::Streams;
use super::error::unreadable;
use crate::Pass;

/// Number of events that a log has room for. Positions of KurrentDB itself are below it.
const EVENTS_MAX: u64 = 1 << 44;
/// End of the whole numbers that a double holds exactly.
const EXACT_END: u64 = 1 << 53;
/// End of the positions of the global order.
const GLOBAL_END: u64 = JUMP_MAX + 3 * EVENTS_MAX;
/// Start of the short positions of later lives.
const LATER_START: u64 = 1 << 52;
/// Number of events by which a log may be ahead of this node. A position beyond that belongs to another log.
const AHEAD_MAX: u64 = 1 << 32;
/// Longest wait for the events or words that a position is about.
const PLACE_WITHIN: Duration = Duration::from_secs(1);

/// Position before the first event of a log. Clients store positions, so marks must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

impl Mark {
    const GLOBAL: Self = Self(EVENTS_MAX);

    fn of(origin: &Origin) -> Self {
        Self(GLOBAL_END + hash_of(origin) % (LATER_START - GLOBAL_END - EVENTS_MAX))
    }

    fn long(origin: &Origin) -> Self {
        Self((2 + hash_of(origin) % ((1 << 19) - 2)) * EVENTS_MAX)
    }

    fn hashed(origin: &Origin, is_long: bool) -> Self {
        if is_long { Self::long(origin) } else { Self::of(origin) }
    }

    /// Returns the second mark that a life gets with its admission, above those of its region's earlier lives.
    fn raised(region: &Region, origin: &Origin, is_long: bool) -> Option<Self> {
        let jump = jump_of(region, origin)?;
        let name = hash_of(&Origin { incarnation: Incarnation(0), ..origin.clone() });
        let short = LATER_START + name % (EXACT_END - LATER_START - JUMP_MAX - EVENTS_MAX) + jump;
        Some(Self(if is_long { (1 << 63) - EXACT_END + short } else { short }))
    }

    fn own(region: &Region, wants_short: bool) -> Option<Self> {
        Some(Self::usual(region, region.origin()?, !wants_short && began_long(region)))
    }

    fn usual(region: &Region, own: &Origin, is_long: bool) -> Self {
        let rises = own.incarnation.has_rising_positions()
            || (!is_long && region.membership().was_renewed(&own.region));
        let raised = Self::raised(region, own, is_long).filter(|_| rises);
        raised.unwrap_or_else(|| Self::hashed(own, is_long))
    }

    /// Returns the number of the event at `position`, if the position counts from this mark.
    fn number_in(self, region: &Region, position: u64) -> Option<u64> {
        position.checked_sub(self.0).filter(|number| *number <= region.position() + AHEAD_MAX)
    }

    /// Returns the position of the event that has `before` events before it.
    pub fn position(self, before: u64) -> u64 {
        self.0 + before + 1
    }
}

fn hash_of(origin: &Origin) -> u64 {
    u128::from_be_bytes(EventId::of_dot(&Dot { origin: origin.clone(), seq: Seq(0) }).0) as u64
}

/// Order that a position counts in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Log {
    Own,
    Global,
    Abroad(Origin),
}

/// Place between two events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub log: Log,
    /// Number of events before it.
    pub events: u64,
}

/// Side of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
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

/// Mark of a regional order that a position counts from.
struct Fit<'a> {
    origin: &'a Origin,
    mark: Mark,
    is_long: bool,
}

fn invalid(position: u64, problem: &str) -> Status {
    Status::invalid_argument(format!(
        "position {position} {problem}; read from the start, or see docs/migrate/kurrentdb.md"
    ))
}

fn not_admitted() -> Status {
    Status::unavailable("this region is not admitted yet, so its positions are not final")
}

fn fit_of(region: &Region, position: u64) -> Result<Option<Fit<'_>>, Status> {
    let mut fits = Vec::new();
    for origin in origins(region) {
        for is_long in [false, true] {
            let raised = Mark::raised(region, origin, is_long);
            let marks = raised.into_iter().chain([Mark::hashed(origin, is_long)]);
            let fitting = marks.filter(|mark| mark.number_in(region, position).is_some());
            fits.extend(fitting.map(|mark| Fit { origin, mark, is_long }));
        }
    }
    // The positions of a life end where those of the next one begin.
    fits.sort_by_key(|fit| fit.mark);
    let Some(last) = fits.pop() else { return Ok(None) };
    if fits.iter().any(|fit| fit.origin.region != last.origin.region || fit.mark == last.mark) {
        return Err(invalid(position, "fits two regions"));
    }
    Ok(Some(last))
}

fn place_of(region: &Region, position: u64, side: Side) -> Result<Place, Status> {
    let events = |mark: Mark| (position - mark.0).saturating_sub(u64::from(side == Side::Before));
    if let Some(Fit { origin, mark, .. }) = fit_of(region, position)? {
        let is_own = Some(origin) == region.origin() || planted::is(Bug::KurrentDbPositionAsOwn);
        let log = if is_own { Log::Own } else { Log::Abroad(origin.clone()) };
        return Ok(Place { log, events: events(mark) });
    }
    let (mark, kept) = GlobalMarks::of(region).around(position);
    let problem = if position < EVENTS_MAX {
        "was not given out by Anabranch; it may be one of KurrentDB"
    } else if position < GLOBAL_END && kept.is_some_and(|kept| events(mark) > kept) {
        "is of an event that was lost when the installation was restored, or was not final in the backup"
    } else if mark.number_in(region, position).is_some() {
        return Ok(Place { log: Log::Global, events: events(mark) });
    } else if position < GLOBAL_END && !is_admitted(region) {
        return Err(not_admitted());
    } else if position >= GLOBAL_END && region.membership().statuses().count() > 1 {
        // This region cannot tell if it has missed the first words of another one.
        return Err(Status::unavailable(format!(
            "position {position} is of a region that this one has not heard from yet, or of another installation"
        )));
    } else {
        "is of a region that is not known here"
    };
    Err(invalid(position, problem))
}

fn is_admitted(region: &Region) -> bool {
    region.origin().is_some_and(|own| region.membership().is_present(own))
}

impl Streams {
    /// Returns the mark of this region's log.
    pub fn mark(&self) -> Result<Mark, Status> {
        let wants_short = self.gateway.settings().kurrentdb_short_positions;
        let mark = self.gateway.region(|region| Mark::own(region, wants_short));
        mark.ok_or_else(|| Status::unavailable("the region is not born yet"))
    }

    /// Returns the marks of the global order. Only an admitted life knows all restores.
    pub fn global_marks(&self) -> Result<GlobalMarks, Status> {
        let marks =
            self.gateway.region(|region| is_admitted(region).then(|| GlobalMarks::of(region)));
        marks.ok_or_else(not_admitted)
    }

    /// Returns the present incarnation of this region.
    pub fn life(&self) -> Option<Incarnation> {
        self.gateway.region(|region| region.origin().map(|own| own.incarnation))
    }

    /// Returns the mark for a reader that resumes at `position`. Read models ignore events below their checkpoint. So long
    /// positions follow a long one, and no lower ones follow one of this region.
    pub fn mark_after(&self, position: u64) -> Result<Mark, Status> {
        let usual = self.mark()?;
        self.gateway.region(|region| {
            let Some((fit, own)) = fit_of(region, position)?.zip(region.origin()) else {
                return Ok(usual);
            };
            let mark = if fit.is_long { Mark::usual(region, own, true) } else { usual };
            if fit.origin.region != own.region || fit.mark <= mark {
                return Ok(mark);
            }
            match Mark::raised(region, own, fit.is_long) {
                Some(raised) if fit.mark <= raised => Ok(raised),
                _ if fit.origin == own => Ok(fit.mark),
                Some(_) => {
                    Err(invalid(position, "is above those of this region's new incarnation"))
                }
                None => Err(not_admitted()),
            }
        })
    }

    /// Returns the place on one side of the event at `position`.
    pub async fn place(&self, position: u64, side: Side) -> Result<Place, Status> {
        let Place { log, events } =
            self.gateway.region(|region| place_of(region, position, side))?;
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
    pub async fn cut(&self, pass: &Pass, Place { log, events }: Place) -> Result<Context, Status> {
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
        while !self.gateway.region(&test) {
            if !matches!(timeout_at(until, applied.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use anabranch_core::{RegionName, ShardId};
    use anabranch_views::read::testing::{Site, origin};

    use super::*;

    #[test]
    fn an_installation_of_an_earlier_release_keeps_long_positions_until_it_opts_out() {
        let site = Site::new("eu", &["eu"], 4);
        let marks = site.state.region(|region| [false, true].map(|short| Mark::own(region, short)));
        assert_eq!(marks, [Mark::long(&origin("eu")), Mark::of(&origin("eu"))].map(Some));
    }

    #[test]
    fn a_position_of_a_region_that_was_not_heard_yet_may_be_tried_again() {
        let unheard = Origin { incarnation: Incarnation(77), ..origin("us") };
        let position = Mark::of(&unheard).position(3);
        let code = |members| {
            let place = |region: &Region| place_of(region, position, Side::After);
            Site::new("eu", members, 4).state.region(place).unwrap_err().code()
        };
        assert_eq!(code(&["eu", "us"]), tonic::Code::Unavailable);
        assert_eq!(code(&["eu"]), tonic::Code::InvalidArgument);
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
