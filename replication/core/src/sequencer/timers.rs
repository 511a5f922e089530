//! Rules for timers: one region writes the records, and each timer ends once.

use std::collections::BTreeSet;

use super::admit::{Predicted, not_held_by_all};
use super::{Expectation, Expected, Sequencer, Submission};
use crate::class::{Home, Lookup};
use crate::event::{Event, Request, category};
use crate::id::RegionName;
use crate::planted::{self, Bug};
use crate::refusal::{Invalid, Refusal, TimerState, WrongRevision};
use crate::region::Region;
use crate::stamp::Stamp;
use crate::timer::{self, CANCELLED, FIRED, SCHEDULED};

/// Returns the records of timers, each with the stream of its event.
fn records(request: &Request) -> impl Iterator<Item = (&Event, &str)> {
    request.events.iter().filter_map(|event| Some((event, timer::parts(&event.stream)?.0)))
}

impl Region {
    /// Returns true if this region is the one to fire the timers of a stream.
    pub fn fires_timers_of(&self, stream: &str) -> bool {
        let Some(own) = self.origin().filter(|_| self.inactive().is_none()) else { return false };
        match self.homes().of(stream) {
            Some(home) => home.region == own.region,
            None => {
                last_home(self.homes(), stream).is_some_and(|last| self.speaks_for(&last.region))
            }
        }
    }

    /// Returns the region in whose name the timers of a stream are cancelled and fired.
    pub fn home_of_timers<'a>(&'a self, stream: &'a str) -> Option<&'a RegionName> {
        let home = self.homes().of(stream).or_else(|| last_home(self.homes(), stream));
        home.map(|home| &home.region)
    }
}

/// Returns the home that has ended last, for a stream without a home. It keeps the stream's timers.
fn last_home<'a>(homes: &'a impl Lookup, stream: &'a str) -> Option<&'a Home> {
    let ends = homes.concerning(category(stream)).map(|(_, end)| end);
    ends.max_by_key(|end| (end.stamp, &end.by)).map(|end| &end.home)
}

impl Sequencer {
    /// Checks that this region alone writes the timers of a submission. No stream of it has another home.
    pub(super) fn check_timers(
        &self,
        region: &Region,
        submission: &Submission,
    ) -> Result<(), Refusal> {
        let homes = Predicted { overlay: &self.overlay, region };
        for (record, stream) in records(&submission.request) {
            let is_new = record.kind == SCHEDULED;
            if is_new && self.is_tombstoned(region, stream) {
                return Err(Refusal::Tombstoned { stream: stream.to_owned() });
            }
            if homes.home(stream).is_some() {
                self.unconfirmed_for(&homes, stream).map_or(Ok(()), Err)?;
            } else if is_new {
                let (name, own) = (category(stream), &self.own.region);
                let problem = format!(
                    "{stream:.80} has no home, but a timer needs one region that fires it; \
                     declare a home, for example with `anabranch homes declare {name:.80} {own}`"
                );
                return Err(Refusal::NotNow(Invalid::new("events.stream", problem, 0, 0)));
            } else {
                match last_home(&homes, stream) {
                    Some(last) => self.check_last_home(&homes, stream, last)?,
                    // A stream that never had a home has no timers.
                    None if record.stream == timer::stream_of(stream, timer::ANY) => {}
                    None => return Err(TimerState::Unknown.refusal(&record.stream)),
                }
            }
        }
        Ok(())
    }

    fn check_last_home(
        &self,
        homes: &Predicted<'_>,
        stream: &str,
        last: &Home,
    ) -> Result<(), Refusal> {
        let region = homes.region;
        if !region.speaks_for(&last.region) {
            let heir = region.membership().heir(&last.region).unwrap_or(&last.region);
            return Err(if *heir == self.own.region {
                Refusal::no_leader(format!("{heir} takes over once it has heard from all regions"))
            } else {
                let home = Home { region: heir.clone(), epoch: last.epoch };
                Refusal::NotHome { stream: stream.to_owned(), home }
            });
        }
        // A region that lacks one of the ends may take itself for the last home.
        let mut ends = homes.concerning(category(stream));
        ends.find_map(|(name, end)| not_held_by_all(region, name, end)).map_or(Ok(()), Err)
    }

    /// Checks that each record is the next one of its timer, and that no timer fires early.
    ///
    /// The sequencer cannot read how a timer has ended. So it refuses with a wrong revision, which the gateway explains.
    pub(super) fn check_timer_states(
        &self,
        region: &Region,
        request: &Request,
        stamp: Stamp,
    ) -> Result<(), Refusal> {
        let mut named = BTreeSet::new();
        for (record, _) in records(request) {
            if timer::parts(&record.stream).is_some_and(|(_, id)| id == timer::ANY) {
                continue;
            }
            if !named.insert(&record.stream) {
                let (_, id) = timer::parts(&record.stream).unwrap_or_default();
                let problem =
                    format!("have the timer {id} twice, but an append may change it only once");
                return Err(Invalid::new("events", problem, 0, 0).into());
            }
            let is_new = record.kind == SCHEDULED;
            let actual = self.next_revision(region, &record.stream).checked_sub(1);
            let is_unchecked = planted::is(Bug::EndedTimerCancelled)
                && record.kind == CANCELLED
                && actual.is_some();
            if actual != (!is_new).then_some(0) && !is_unchecked {
                let expected = if is_new { Expected::NoStream } else { Expected::Revision(0) };
                let expectation = Expectation { stream: record.stream.clone(), expected };
                let found = vec![WrongRevision { expectation, actual }];
                return Err(Refusal::WrongRevision { found, more: 0 });
            }
            if record.kind == FIRED && record.due_ms(stamp).is_none_or(|due| stamp.unix_ms() < due)
            {
                return Err(Refusal::no_leader("the timer is not due by the leader's clock"));
            }
        }
        Ok(())
    }
}
