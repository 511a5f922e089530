//! A walk through the global order that finds where gaps must end.
//!
//! The thinner follows the regional order. There, a retained event can be far from its neighbours in the global order.
//! It can even lie outside the ranges that are thinned, so every event out there counts as retained.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};

use super::{Garbage, Source};
use crate::bundle::Bundle;
use crate::command::PlacedBundle;
use crate::context::Context;
use crate::id::{Origin, Seq};
use crate::planted::{self, Bug};
use crate::stamp::Stamp;

/// Largest number of breaks that wait for the thinner, for each origin. Further ones widen the last, so fewer gaps merge.
const BREAKS_MAX: usize = 1 << 18;
/// Number of pages that a skip reads in order, before it begins a binary search.
const PAGES_IN_ORDER: u32 = 2;

/// Place of a bundle in the global order.
type Key = (Stamp, Stamp, Origin);

#[derive(Debug)]
pub(super) struct Scout {
    lanes: BTreeMap<Origin, Lane>,
}

/// Progress in one origin.
#[derive(Debug, Default)]
struct Lane {
    horizon: Seq,
    passed: Seq,
    ahead: VecDeque<PlacedBundle>,
    /// Numbers that are thinned, and not all passed yet.
    thinned: VecDeque<RangeInclusive<Seq>>,
    /// Key of the bundle that begins the first of them, once it was read.
    next_thinned: Option<Key>,
    /// True if a retained event of another origin has come since `passed`.
    is_interrupted: bool,
    /// First numbers of the bundles that must not join the gap before them.
    breaks: VecDeque<RangeInclusive<Seq>>,
}

impl Scout {
    pub(super) fn new(horizon: &Context, ranges: &[Range<Context>]) -> Self {
        let lane = |(origin, horizon): (&Origin, Seq)| {
            let seqs = |range: &Range<Context>| {
                range.start.seq(origin).next()..=range.end.seq(origin).min(horizon)
            };
            let thinned = ranges.iter().map(seqs).filter(|seqs| !seqs.is_empty()).collect();
            (origin.clone(), Lane { horizon, thinned, is_interrupted: true, ..Lane::default() })
        };
        Self { lanes: horizon.iter().map(lane).collect() }
    }

    /// Returns true if no retained event stands between this bundle and the previous one of its origin. It must be asked
    /// about the bundles of an origin in their order.
    pub(super) fn adjoins<S: Source>(
        &mut self,
        bundle: &Bundle,
        garbage: &Garbage,
        source: &mut S,
    ) -> Result<bool, S::Error> {
        if self.lanes.len() == 1 || planted::is(Bug::GapSpansSurvivor) {
            return Ok(true);
        }
        let first = bundle.first();
        while let Some(lane) = self.lanes.get_mut(bundle.origin()) {
            while lane.breaks.front().is_some_and(|seqs| *seqs.end() < first) {
                lane.breaks.pop_front();
            }
            if lane.passed >= first {
                return Ok(!lane.breaks.front().is_some_and(|seqs| seqs.contains(&first)));
            }
            if !self.step(garbage, source)? {
                break;
            }
        }
        Ok(false)
    }

    /// Passes the next bundle of the global order that matters. Returns false if it is not known.
    fn step<S: Source>(&mut self, garbage: &Garbage, source: &mut S) -> Result<bool, S::Error> {
        if self.lanes.values().all(|lane| lane.is_interrupted) {
            self.skip(garbage, source)?;
        }
        for (origin, lane) in &mut self.lanes {
            if !lane.fill(origin, source)? {
                return Ok(false);
            }
        }
        let fronts = self.lanes.iter_mut().filter_map(|(origin, lane)| {
            let bundle = &lane.ahead.front().filter(|_| lane.passed < lane.horizon)?.bundle;
            let place = garbage.places.of(origin, bundle.last(), bundle.stamp());
            Some(((place, bundle.stamp(), origin), lane))
        });
        let Some((_, lane)) = fronts.min_by_key(|(key, _)| *key) else { return Ok(false) };
        if !lane.is_at_thinned() {
            if !lane.pop().bundle.is_gap() && !planted::is(Bug::GapSpansOtherPart) {
                self.lanes.values_mut().for_each(|lane| lane.is_interrupted = true);
            }
            return Ok(true);
        }
        let placed = lane.pass();
        let bundle = &placed.bundle;
        if bundle.last() > lane.horizon
            || garbage.retained(&placed, &bundle.look(), source)?.is_some()
        {
            for (origin, lane) in &mut self.lanes {
                lane.is_interrupted = origin != bundle.origin();
            }
        }
        Ok(true)
    }

    /// Moves all lanes to the next bundle that is thinned. So the cost of a purge does not follow the rest of history.
    fn skip<S: Source>(&mut self, garbage: &Garbage, source: &mut S) -> Result<(), S::Error> {
        let mut nearest: Option<Key> = None;
        for (origin, lane) in &mut self.lanes {
            let key = lane.key_of_next_thinned(origin, garbage, source)?;
            nearest = nearest.into_iter().chain(key).min();
        }
        let Some(nearest) = nearest else { return Ok(()) };
        for (origin, lane) in &mut self.lanes {
            lane.skip(origin, |bundle| key_of(bundle, garbage) < nearest, source)?;
        }
        Ok(())
    }
}

impl Lane {
    fn is_at_thinned(&self) -> bool {
        self.thinned.front().is_some_and(|seqs| *seqs.start() <= self.passed.next())
    }

    /// Reads ahead if that is needed. Returns false if the source lacks the next bundle.
    fn fill<S: Source>(&mut self, origin: &Origin, source: &mut S) -> Result<bool, S::Error> {
        if self.ahead.is_empty() && self.passed < self.horizon {
            self.ahead = source.bundles(origin, self.passed.next())?.into();
            return Ok(!self.ahead.is_empty());
        }
        Ok(true)
    }

    fn key_of_next_thinned<S: Source>(
        &mut self,
        origin: &Origin,
        garbage: &Garbage,
        source: &mut S,
    ) -> Result<Option<Key>, S::Error> {
        let key = |placed: &PlacedBundle| key_of(&placed.bundle, garbage);
        if self.is_at_thinned() {
            self.fill(origin, source)?;
            return Ok(self.ahead.front().map(key));
        }
        if let Some(seqs) = self.thinned.front().filter(|_| self.next_thinned.is_none()) {
            self.next_thinned = source.bundles(origin, *seqs.start())?.first().map(key);
        }
        Ok(self.next_thinned.clone())
    }

    /// Passes the next bundles that are not thinned, as long as `is_before` holds.
    fn skip<S: Source>(
        &mut self,
        origin: &Origin,
        is_before: impl Fn(&Bundle) -> bool,
        source: &mut S,
    ) -> Result<(), S::Error> {
        let mut last = self.thinned.front().map_or(self.horizon, |seqs| Seq(seqs.start().0 - 1));
        let mut pages = 0;
        while self.passed < last {
            match self.ahead.front() {
                Some(next) if is_before(&next.bundle) => drop(self.pop()),
                Some(_) => break,
                None => {
                    pages += 1;
                    let next = self.passed.next();
                    let from =
                        if pages <= PAGES_IN_ORDER { next } else { Seq(next.0.midpoint(last.0)) };
                    let page = source.bundles(origin, from)?;
                    let Some(first) = page.first().map(|placed| &placed.bundle) else { break };
                    if first.first() <= next || is_before(first) {
                        self.ahead = page.into();
                    } else {
                        last = Seq(first.first().0 - 1);
                    }
                }
            }
        }
        Ok(())
    }

    fn pop(&mut self) -> PlacedBundle {
        let placed = self.ahead.pop_front().expect("the lane was chosen by its next bundle");
        self.passed = placed.bundle.last();
        placed
    }

    /// Passes a bundle that is thinned.
    fn pass(&mut self) -> PlacedBundle {
        let placed = self.pop();
        let bundle = &placed.bundle;
        self.next_thinned = None;
        if self.thinned.front().is_some_and(|seqs| *seqs.end() <= self.passed) {
            self.thinned.pop_front();
        }
        if std::mem::take(&mut self.is_interrupted) {
            let last = if self.breaks.len() < BREAKS_MAX { None } else { self.breaks.pop_back() };
            let start = last.map_or(bundle.first(), |seqs| *seqs.start());
            self.breaks.push_back(start..=bundle.first());
        }
        placed
    }
}

fn key_of(bundle: &Bundle, garbage: &Garbage) -> Key {
    let origin = bundle.origin();
    (garbage.places.of(origin, bundle.last(), bundle.stamp()), bundle.stamp(), origin.clone())
}
