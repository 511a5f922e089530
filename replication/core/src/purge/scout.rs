//! A walk through the global order that finds where gaps must end.
//!
//! The thinner follows the regional order. There, a retained event can be far from its neighbours in the global order.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use super::{Garbage, Source};
use crate::bundle::Bundle;
use crate::command::PlacedBundle;
use crate::context::Context;
use crate::id::{Origin, Seq};
use crate::planted::{self, Bug};

/// Largest number of breaks that wait for the thinner, for each origin. Further ones widen the last, so fewer gaps merge.
const BREAKS_MAX: usize = 1 << 18;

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
    /// True if a retained event of another origin has come since `passed`.
    is_interrupted: bool,
    /// First numbers of the bundles that must not join the gap before them.
    breaks: VecDeque<RangeInclusive<Seq>>,
}

impl Scout {
    pub(super) fn new(horizon: &Context) -> Self {
        let lane = |horizon| Lane { horizon, ..Lane::default() };
        Self { lanes: horizon.iter().map(|(origin, seq)| (origin.clone(), lane(seq))).collect() }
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

    /// Passes the next bundle of the global order. Returns false if it is not known.
    fn step<S: Source>(&mut self, garbage: &Garbage, source: &mut S) -> Result<bool, S::Error> {
        for (origin, lane) in &mut self.lanes {
            if lane.ahead.is_empty() && lane.passed < lane.horizon {
                lane.ahead = source.bundles(origin, lane.passed.next())?.into();
                if lane.ahead.is_empty() {
                    return Ok(false);
                }
            }
        }
        let fronts = self.lanes.iter_mut().filter_map(|(origin, lane)| {
            let bundle = &lane.ahead.front().filter(|_| lane.passed < lane.horizon)?.bundle;
            let place = garbage.places.of(origin, bundle.last(), bundle.stamp());
            Some(((place, bundle.stamp(), origin), lane))
        });
        let Some((_, lane)) = fronts.min_by_key(|(key, _)| *key) else { return Ok(false) };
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
}

impl Lane {
    fn pass(&mut self) -> PlacedBundle {
        let placed = self.ahead.pop_front().expect("the lane was chosen by its next bundle");
        let bundle = &placed.bundle;
        self.passed = bundle.last();
        if std::mem::take(&mut self.is_interrupted) {
            let last = if self.breaks.len() < BREAKS_MAX { None } else { self.breaks.pop_back() };
            let start = last.map_or(bundle.first(), |seqs| *seqs.start());
            self.breaks.push_back(start..=bundle.first());
        }
        placed
    }
}
