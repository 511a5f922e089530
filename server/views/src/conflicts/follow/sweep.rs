//! Removes the conflicts that are spent after a purge, so that the list equals one that is built again.

use anabranch_core::Context;
use anabranch_core::event::category;
use anabranch_log::derived::states::States;
use bytes::Bytes;

use super::super::needed::is_spent;
use super::super::rows::{self, Row};
use super::super::{Place, breaches};
use super::Follower;
use crate::follow::{Handler, Pass, PassError};
use crate::read::View;

/// Number of rows in one step.
const STEP_ROWS: usize = if cfg!(test) { 7 } else { 1000 };

/// Sweep that is under way.
pub(super) struct Sweep {
    /// Last purge of the store when the sweep began.
    generation: u64,
    /// Position of the next row.
    next: u64,
    /// Place before the next breach.
    place: Place,
}

impl<V: View> Follower<V> {
    /// Returns true if a row is not listed any more. A category with aggregates keeps its stubs, and so its conflicts.
    pub(super) fn is_gone(&self, row: &Row, horizon: &Context) -> bool {
        horizon.covers_dot(&row.conflict.events.newest())
            && self.view.region(|region| {
                is_spent(&row.conflict, horizon, region.retention().deleted())
                    && !region.has_aggregates(category(&row.conflict.stream))
            })
    }

    /// Makes one step, if the store was purged since the last sweep.
    pub(super) fn sweep(&mut self) -> Result<Pass, PassError> {
        let encode = |generation: u64| Some(Bytes::from(generation.to_be_bytes().to_vec()));
        let generation = self.view.store().purged_in();
        if generation == 0
            || self.walked.events() < self.done.events()
            || self.states.get(&self.keys.swept())? == encode(generation)
        {
            return Ok(Pass::Done);
        }
        let first = Sweep { generation, next: 0, place: Place::before(0) };
        let Sweep { generation, next, place } = self.sweep.take().unwrap_or(first);
        self.flush()?;
        let horizon = self.view.horizon();
        let kept_end = self.view.store().kept_end();
        let mut rows = rows::read(&*self.states, &self.keys, None, next, STEP_ROWS)?;
        rows.retain(|row| row.position < kept_end.min(self.walked.events()));
        let mut breaches = breaches::read(&*self.states, &self.keys, None, place, STEP_ROWS)?;
        breaches.retain(|row| row.before.events() < self.walked.events());
        self.sweep = (rows.len() + breaches.len() > 0).then(|| Sweep {
            generation,
            next: rows.last().map_or(next, |last| last.position + 1),
            place: breaches.last().map_or(place, |last| last.place()),
        });
        let mut changes = Vec::new();
        if self.sweep.is_none() {
            changes.push((self.keys.swept(), encode(generation)));
        }
        for row in rows.iter().filter(|row| self.is_gone(row, &horizon)) {
            changes.push((self.keys.row(row.position), None));
            changes.push((self.keys.of_stream(&row.conflict.stream, row.position), None));
            self.board.change(|found| found.uncount(&row.conflict));
        }
        for row in breaches.iter().filter(|row| self.is_breach_gone(&row.breach)) {
            changes.extend(row.keys(&self.keys).map(|key| (key, None)));
            self.board.change(|found| found.uncount(&row.breach.conflict()));
        }
        // The progress has the counts, so it is in the same write.
        changes.push(self.progress());
        self.share.write(&changes)?;
        Ok(Pass::More)
    }
}
